//! Tests that span several modules.

mod wide;
