//! Tests of the store as a whole.

mod golden;
mod stack;
