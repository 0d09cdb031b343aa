//! The PostgreSQL example chart.
