//! End-to-end tests of ingress.
