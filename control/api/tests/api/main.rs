//! The integration tests of the API server, in one binary so that the server is linked once.
//!
//! A test that changes process-wide state, such as a resource limit, needs a target of its own: see
//! `descriptors.rs` and `streams.rs`.
//!
//! The tests start a server on loopback with a store in a temporary directory. They use plain HTTP requests
//! or, in `kube_client`, the `kube` client. `cargo test --workspace --test api operators::webhooks` runs one
//! module. `tests/golden/v1` holds objects, Secrets, keys, allocation records and a token as release 0.1.0
//! wrote them.
//!
//! `clients`, `objects` and `writes` cover the behaviour that kubectl, client-go, kube-rs and the Python
//! client depend on. The modules `kubectl` and `clients` of `tests/ci/e2e` run real clients. The example
//! `serve` serves an empty cluster for trying one by hand.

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
