//! Unmodified client libraries.

mod dashboard;
mod election;
mod kube_rs;
mod python;
mod why;
