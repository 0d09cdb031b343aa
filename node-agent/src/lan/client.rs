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
}

impl Attachment {
    /// Moves the calling process, which must have one thread, into the node's namespaces. An ordinary user
    /// has UID 0 afterwards.
    ///
    /// # Errors
    /// After an error the process may be in some of the namespaces, and should exit.
    pub fn enter(&self) -> Result<(), SwitchError> {
        let (switch, report) = ask(&self.socket)?;
        let &(descriptor, inode) = report
            .namespaces
            .get(&self.number)
            .ok_or(SwitchError::Disconnected)?;
        let open_network = || {
            let file = File::open(format!("/proc/{switch}/fd/{descriptor}"))?;
            if file.metadata()?.ino() != inode {
                return Err(io::Error::from(io::ErrorKind::NotFound));
            }
            Ok(file)
        };
        let enter = || -> io::Result<()> {
            let network = open_network()?;
            if !geteuid().is_root() {
                let user = File::open(format!("/proc/{switch}/ns/user"))?;
                setns(user, CloneFlags::CLONE_NEWUSER)?;
            }
            setns(network, CloneFlags::CLONE_NEWNET)?;
            unshare(CloneFlags::CLONE_NEWUTS)?;
            sethostname(&self.host_name)?;
            // The next switch finds the namespaces through this process, if it was inside before this switch
            // exited.
            nix::sys::prctl::set_dumpable(true)?;
            open_network().map(drop)
        };
        enter().map_err(SwitchError::Enter)
    }
}
