//! Tests that span several modules of the supervisor.

mod compatibility;
