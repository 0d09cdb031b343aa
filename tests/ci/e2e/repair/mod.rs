//! Commands that overlap or are interrupted, and the advice of their errors.

mod advice;
mod overlap;
