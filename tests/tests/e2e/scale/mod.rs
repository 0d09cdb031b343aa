//! End-to-end tests of scale.
