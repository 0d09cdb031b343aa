//! End-to-end tests of scale.

mod connections;
mod ranges;
