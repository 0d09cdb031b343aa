//! The integration tests of the API server, in one binary so that the server is linked once.
//!
//! A test that changes process-wide state, such as a resource limit, needs a target of its own: see
//! `descriptors.rs` and `streams.rs`.

mod clients;
mod in_process;
mod kube_client;
mod objects;
mod operators;
mod recorded;
mod rules;
mod safety;
mod status;
#[path = "../support/mod.rs"]
mod support;
mod watches;
mod writes;
