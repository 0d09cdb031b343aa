//! End-to-end tests of monitoring.
