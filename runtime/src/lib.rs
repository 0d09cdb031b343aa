//! OCI runtime: from a bundle to namespaces, a cgroup and a process.
//!
//! The crate has two users. [`cli`] implements runc's command line, as `skiff oci` and as the binary
//! `skiff-oci`; its main path starts at [`cli::main`] in `cli/mod.rs`. The node agent links this library and
//! executes no program to start a container; its main path starts at [`spawner::Spawner::create_pod`] in
//! `spawner/mod.rs`. Both paths lead to `create` in `container/create.rs`. For the agent, three processes
//! work together:
//!
//! ```text
//! agent ──re-execute (or fork)────► spawner (single-threaded)
//!                                      └─fork─► supervisor, one per pod: holds the pod's namespaces, is the parent of
//!                                               its containers, writes their logs (CRI format, rotation), keeps exit codes
//! agent ◄── unix socket in the pod's run directory ──► supervisor
//! ```
//!
//! Supervisors outlive the agent: a new agent finds them by their sockets ([`supervisor::Pod::adopt`]).
//! This crate does not use tokio: spawner and supervisor stay tiny.
//!
//! # Terms
//! - *Creator*: the process that clones a container's first process: a supervisor, or `skiff oci`.
//! - *Gate*: the socket on which a created container waits for its start.
//! - *Notes*: sentences on deviations from the configuration that still leave a working container.
//! - *Spare*: a supervisor that has its namespaces and no pod yet.
//! - *Redirector*: the process that gives a pod on the host's network sockets of another network namespace.
//!
//! # Examples
//! Runs a container in a new pod and waits for its exit. It needs root, or root of a user namespace.
//!
//! ```no_run
//! use oci_spec::runtime::Spec;
//! use rustix::event::{PollFd, PollFlags, poll};
//! use skiff_runtime::{
//!     spawner::Spawner,
//!     supervisor::{Container, Event, RootFs, Sandbox},
//! };
//!
//! fn main() -> std::io::Result<()> {
//!     // This forks, so it must come before the first thread.
//!     let spawner = Spawner::start()?;
//!     let pod = spawner.create_pod(&Sandbox {
//!         dir: "/run/example/pods/demo".into(),
//!         uid: "demo".into(),
//!         hostname: Some("demo".into()),
//!         net: true,
//!         ipc: true,
//!         shared_pid: false,
//!         host_pid: false,
//!         users: None,
//!         sysctls: Vec::new(),
//!         cgroup: None,
//!         resources: None,
//!     })?;
//!
//!     let mut spec = Spec::default();
//!     let mut process = spec.process().clone().unwrap_or_default();
//!     process.set_args(Some(vec!["/bin/true".to_owned()]));
//!     spec.set_process(Some(process));
//!     pod.run(&Container {
//!         id: "main".into(),
//!         spec,
//!         rootfs: RootFs::Dir("/var/lib/example/rootfs".into()),
//!         log: None,
//!         log_max_bytes: 0,
//!         log_files: 1,
//!         stdin: false,
//!         stdin_once: false,
//!         cgroup: None,
//!         labels: Default::default(),
//!     })?;
//!
//!     let events = pod.events()?;
//!     let state = loop {
//!         poll(&mut [PollFd::new(&events, PollFlags::IN)], None)?;
//!         if let Some(Event::Exited(state)) = pod.next_event()? {
//!             break state;
//!         }
//!     };
//!     println!("{:?}", state.exit);
//!     pod.stop()
//! }
//! ```

pub mod apparmor;
mod cgroup;
pub mod cli;
mod container;
mod error;
mod lsm;
mod redirect;
mod rootfs;
mod seccomp;
pub mod spawner;
mod state;
pub mod supervisor;
mod wire;

pub use cgroup::{Available, Version, cgroups_available, cgroups_offered};
pub use lsm::is_selinux_enforcing;
pub use rootfs::{VOLATILE_ROOT, find_layer_user, mount_overlay};
pub use seccomp::{default_seccomp, default_seccomp_for};

/// Version of the runtime-spec this runtime follows.
pub const OCI_VERSION: &str = "1.3.0";
