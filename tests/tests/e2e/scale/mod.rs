//! End-to-end tests of scale.

mod ranges;
