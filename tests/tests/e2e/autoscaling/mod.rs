//! End-to-end tests of autoscaling.
