//! Workload kinds, quota and scheduling.

mod batch;
mod budget;
mod canonical;
mod daemonset;
pub mod postgres;
mod quota;
mod scheduling;
mod statefulset;
