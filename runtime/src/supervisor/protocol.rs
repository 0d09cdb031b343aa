//! The protocol between agent and supervisor: one request, one reply, over [`crate::wire`].
//!
//! Supervisors outlive upgrades, so an agent talks to every version up to its own and refuses newer ones.
//! A supervisor ignores the properties of an OCI configuration that it does not know, so the *agent* checks
//! each request against the version in [`Hello`].
//!
//! To add a request or a field, or to honour another property of the OCI configuration:
//! 1. Raise [`VERSION`].
//! 2. Return it from [`Request::required_version`] when the request uses the addition. A new request or field
//!    does not compile until it is listed there.
//! 3. Omit the field when it is unused (`skip_serializing_if`), which the golden files of version 1 enforce.

use std::{io, ops::Deref, path::Path};

use serde::{Deserialize, Serialize};

use super::{Container, ContainerState, Exec, RootFs};
use crate::error::Failure;

/// Name of the socket in a pod's run directory.
pub(crate) const SOCKET: &str = "supervisor.sock";

/// Name of the state file beside it.
pub(crate) const STATE: &str = "state.json";

/// The version that this binary's supervisors speak, and the newest that its agent accepts.
pub(crate) const VERSION: u32 = 1;

/// Returns the version of a message or a state file that names none.
pub(crate) fn first_version() -> u32 {
    1
}

/// Returns the remedy for anything that a newer version left.
pub(super) fn use_newer() -> String {
    let down = skiff_support::remedy!("down");
    format!("run the newer skiff that started this pod, or stop the pods with its {down} first")
}

/// Refuses a supervisor that is newer than this binary. `source` is the socket or file that gave its version.
pub(super) fn accept(version: u32, source: &Path) -> io::Result<()> {
    if version <= VERSION {
        return Ok(());
    }
    let text = format!(
        "{source:?} belongs to a supervisor with protocol version {version}, but this skiff speaks only up to {VERSION}; {}",
        use_newer()
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, text))
}

/// A request to a supervisor. The sender borrows the container and the exec, whose environments may be large.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) enum Request<C = Box<Container>, E = Box<Exec>> {
    Hello,
    /// From now on this connection carries events only.
    Subscribe,
    Create(C),
    Start(String),
    /// Create and start in one.
    Run(C),
    Kill {
        id: String,
        signal: i32,
        all: bool,
    },
    Remove(String),
    Update {
        id: String,
        resources: serde_json::Value,
    },
    UpdatePod(serde_json::Value),
    List,
    Exec(E),
    KillExec {
        exec: u64,
        signal: i32,
    },
    Attach(String),
    Resize {
        id: String,
        exec: Option<u64>,
        columns: u16,
        rows: u16,
    },
    Stop,
}

impl<C: Deref<Target = Container>, E: Deref<Target = Exec>> Request<C, E> {
    /// The oldest protocol version whose supervisors honour all of this request.
    ///
    /// The patterns name every field on purpose: do not shorten them with `..`.
    pub fn required_version(&self) -> u32 {
        match self {
            Self::Create(container) | Self::Run(container) => {
                let Container {
                    id: _,
                    spec: _,
                    rootfs:
                        RootFs::Dir(_)
                        | RootFs::Overlay {
                            lower: _,
                            upper: _,
                            work: _,
                            userxattr: _,
                        },
                    log: _,
                    log_max_bytes: _,
                    log_files: _,
                    stdin: _,
                    stdin_once: _,
                    cgroup: _,
                    labels: _,
                } = **container;
                1
            }
            Self::Exec(exec) => {
                let Exec {
                    container: _,
                    process: _,
                } = **exec;
                1
            }
            Self::Hello
            | Self::Subscribe
            | Self::Start(_)
            | Self::Kill {
                id: _,
                signal: _,
                all: _,
            }
            | Self::Remove(_)
            | Self::Update { id: _, resources: _ }
            | Self::UpdatePod(_)
            | Self::List
            | Self::KillExec { exec: _, signal: _ }
            | Self::Attach(_)
            | Self::Resize {
                id: _,
                exec: _,
                columns: _,
                rows: _,
            }
            | Self::Stop => 1,
        }
    }
}

/// A supervisor's identity. Every future version must keep these fields, and answer [`Request::Hello`] with
/// them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub pid: u32,
    pub start_time: u64,
    #[serde(default = "first_version")]
    pub protocol: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Hello(Hello),
    State(ContainerState),
    List(Vec<ContainerState>),
    Exec {
        exec: u64,
        pid: u32,
        streams: StreamKinds,
    },
    Streams(StreamKinds),
    Failed(Failure),
}

/// Identifies the streams among the attached file descriptors, which come in this order.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamKinds {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}
