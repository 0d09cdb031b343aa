//! Runs the pods of a node: sandboxes, containers, environment, probes and cgroups.
//!
//! The main path starts at [`Pods::start`] in `manager.rs`, and continues with `Worker::run` in
//! `worker/mod.rs`. A pod's *view* is its state on this node (`model.rs`), a *plan* is the actions that
//! follow from the view, and an *instance* is one run of a container.
//!
//! ```text
//! API server ──watch pods of this node──► manager ──► one worker per pod
//!                                                        │ plan: pod + view + now → actions, status
//!                  image, volumes, container, probe ◄────┤
//!                  runtime supervisor, pod network ◄─────┘──► publish: status patches, final delete
//! ```

mod admit;
mod allocation;
mod arrivals;
pub mod cgroup;
mod cgroup_update;
mod cleanup;
mod confine;
mod container;
mod context;
mod debounce;
mod discard;
mod env;
mod etc;
pub mod exec;
mod failure;
mod fd;
#[cfg(test)]
mod growth;
mod handle;
mod instance_files;
mod lifecycle;
mod manager;
mod memory_limit;
mod message;
pub mod model;
pub mod offline;
mod plan;
pub mod pressure;
mod probe;
pub mod processes;
mod publish;
pub mod quiesce;
mod redirect;
mod resize;
mod restore;
mod runtime_class;
mod sandbox;
pub mod saved;
mod shared;
mod status;
pub mod supervisors;
mod sysctls;
mod system;
mod terminations;
pub mod trial;
mod users;
mod worker;

pub use self::{
    admit::is_namespaced,
    context::{Config, Dependencies},
    etc::default_resolv_conf,
    fd::Fd,
    handle::Handle,
    instance_files::{discard, discard_instance},
    manager::Pods,
    probe::refused,
    quiesce::{PausedPods, QuiesceError},
    runtime_class::HANDLERS as RUNTIME_HANDLERS,
    shared::{PodState, PodWorker},
    status::starting_reason,
    system::SystemPod,
};
