//! Asks the switch for its state, and enters a node's namespaces.

use std::{
    fs::File,
    io::{self, BufReader},
    os::unix::{fs::MetadataExt as _, net::UnixStream},
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::socket::{getsockopt, sockopt::PeerCredentials},
    unistd::{geteuid, sethostname},
};

use super::{Answer, Report};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A failed exchange with the switch.
#[derive(Debug, thiserror::Error)]
pub enum SwitchError {
    /// The switch does not run, or does not answer.
    #[error("ask the nodes' switch")]
    Ask(#[source] io::Error),
    /// The switch could not apply the topology.
    #[error("the nodes' switch failed: {0}")]
    Apply(String),
    /// The topology lacks the node.
    #[error("this node is stopped")]
    Disconnected,
    /// The switch has exited since its answer, or the kernel refused.
    #[error("enter the node's namespaces")]
    Enter(#[source] io::Error),
}

/// Makes the switch at `socket` apply the current topology, and returns its state. Blocks.
///
/// # Errors
/// Fails with `Ask` or `Apply`. Calling it again is harmless.
pub fn sync(socket: &Path) -> Result<Report, SwitchError> {
    ask(socket).map(|(_, report)| report)
}

/// Like [`sync`], and also returns the switch's PID.
fn ask(socket: &Path) -> Result<(i32, Report), SwitchError> {
    let exchange = || -> io::Result<(i32, Answer)> {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let pid = getsockopt(&stream, PeerCredentials)?.pid();
        Ok((pid, serde_json::from_reader(BufReader::new(stream))?))
    };
    let (pid, answer) = exchange().map_err(SwitchError::Ask)?;
    Ok((pid, answer.map_err(SwitchError::Apply)?))
}

/// A node's place at the switch.
#[derive(Clone, Debug)]
pub struct Attachment {
    /// The switch's socket.
    pub socket: PathBuf,
    /// The node's number.
    pub number: u8,
    /// The host name of the node's processes.
    pub host_name: String,
    /// The two addresses of each node, if the cluster is in the network `kind`.
    pub aliases: Option<super::Aliases>,
    /// Whether the node's loopback is closed to the machine's, as that of a kind node is.
    pub has_own_loopback: bool,
}

impl Attachment {
    /// Moves the calling process, which must have one thread, into the node's namespaces. An ordinary user
    /// has UID 0 afterwards.
    ///
    /// # Errors
    /// After an error the process may be in some of the namespaces, and should exit.
    pub fn enter(&self) -> Result<(), SwitchError> {
        self.enter_all_but_network()?.enter()
    }

    /// Like [`Self::enter`], but the process still has one thread afterwards, and the machine's network.
    pub(crate) fn enter_all_but_network(&self) -> Result<NodeNetwork, SwitchError> {
        let (switch, report) = ask(&self.socket)?;
        let &(descriptor, inode) = report
            .namespaces
            .get(&self.number)
            .ok_or(SwitchError::Disconnected)?;
        let enter = || -> io::Result<NodeNetwork> {
            let path = PathBuf::from(format!("/proc/{switch}/fd/{descriptor}"));
            let namespace = open_namespace(&path, inode)?;
            if !geteuid().is_root() {
                let user = File::open(format!("/proc/{switch}/ns/user"))?;
                setns(user, CloneFlags::CLONE_NEWUSER)?;
            }
            unshare(CloneFlags::CLONE_NEWUTS)?;
            sethostname(&self.host_name)?;
            nix::sys::prctl::set_dumpable(true)?;
            Ok(NodeNetwork {
                namespace,
                path,
                inode,
                has_own_loopback: self.has_own_loopback,
            })
        };
        enter().map_err(SwitchError::Enter)
    }
}

/// The network namespace of a node, which the process has yet to enter.
pub(crate) struct NodeNetwork {
    pub namespace: File,
    /// The switch's descriptor of the namespace.
    path: PathBuf,
    inode: u64,
    has_own_loopback: bool,
}

impl NodeNetwork {
    /// Moves the calling process, which must have one thread, into the namespace. If the node has its own
    /// loopback, a second thread stays on the machine.
    pub fn enter(self) -> Result<(), SwitchError> {
        let enter = || {
            if self.has_own_loopback {
                super::machine_thread::start()?;
            }
            setns(&self.namespace, CloneFlags::CLONE_NEWNET)?;
            // The next switch finds the namespaces through this process, if it was inside before this switch
            // exited.
            open_namespace(&self.path, self.inode).map(drop)
        };
        enter().map_err(SwitchError::Enter)
    }
}

fn open_namespace(path: &Path, inode: u64) -> io::Result<File> {
    let file = File::open(path)?;
    if file.metadata()?.ino() != inode {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(file)
}
