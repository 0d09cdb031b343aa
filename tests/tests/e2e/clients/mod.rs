//! Client libraries as they come.

mod dashboard;
mod election;
mod kube_rs;
mod python;
