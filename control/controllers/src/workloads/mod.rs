//! Controllers of the kinds that run pods, and of the autoscalers and disruption budgets that act on them.

pub mod autoscaler;
pub mod cronjob;
pub mod daemonset;
pub mod deployment;
pub mod disruption;
pub mod job;
pub mod jobttl;
pub mod replicaset;
pub mod replicationcontroller;
pub mod statefulset;
