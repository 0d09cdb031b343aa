//! Tests that an object costs what its size suggests.
//!
//! A [`Scenario`] is a few objects that refer to each other. The harness finds their lists and maps in the
//! schemas (`lists`), grows each one and each pair with valid items (`grow`, `rules`), admits the objects
//! (`objects`), and passes them to a *driver*: a function that calls the product's code under a [`Meter`].
//! `search` compares the costs at one size and at ten times that size. If they grow much faster than the
//! size, it keeps growing the lists, and a stated limit must then refuse them before the cost exceeds a
//! budget.
//!
//! `docs/internals/growth.md` describes how to write a driver.

pub mod gateway;
mod grow;
mod lists;
mod meter;
mod objects;
#[cfg(test)]
mod openapi;
mod report;
mod rules;
mod scenario;
mod search;
#[cfg(test)]
mod tests;

pub use meter::Meter;
pub use objects::{Objects, sample, samples};
pub use report::Report;
pub use rules::name;
pub use scenario::Scenario;
