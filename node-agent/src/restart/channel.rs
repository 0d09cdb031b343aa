//! The connection between a retired process and its successor, which may be of another release.
//!
//! Messages on a `SOCK_SEQPACKET` socket: the old process sends each descriptor with its name, and then
//! `end`. The new one sends `loaded`. The old one closes the connection when it has stopped reading the
//! sockets.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd as _, OwnedFd},
        unix::net,
    },
    path::Path,
    time::Duration,
};

use skiff_netns_proxy::succession::sockets;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, Interest},
    net::{UnixListener, UnixStream},
};

const SOCKET: &str = "handover.sock";
const END: &str = "end";
const LOADED: &[u8] = b"loaded";
/// How long a predecessor may be silent while it passes its sockets.
const TIMEOUT: Duration = Duration::from_secs(10);

type PassedSockets = Vec<(String, OwnedFd)>;

/// Returns an address that is short enough whatever the directory's path.
fn address(dir: &File) -> io::Result<SockAddr> {
    SockAddr::unix(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()))
}

fn check_user(peer: impl AsFd) -> io::Result<()> {
    if rustix::net::sockopt::socket_peercred(peer)?.uid != rustix::process::geteuid() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(())
}

pub(super) fn listen(dir: &Path) -> io::Result<UnixListener> {
    // If an old socket stays, binding fails.
    let _ = fs::remove_file(dir.join(SOCKET));
    let socket = Socket::new(Domain::UNIX, Type::SEQPACKET.nonblocking(), None)?;
    socket.bind(&address(&File::open(dir)?)?)?;
    socket.listen(8)?;
    UnixListener::from_std(OwnedFd::from(socket).into())
}

/// Passes the sockets, and waits until the successor has loaded.
pub(super) async fn offer(mut successor: UnixStream) -> io::Result<UnixStream> {
    check_user(&successor)?;
    for offered in sockets::offered()? {
        let (name, socket) = offered?;
        successor
            .async_io(Interest::WRITABLE, || sockets::send(&successor, &name, &socket))
            .await?;
    }
    successor.write_all(END.as_bytes()).await?;
    successor.read_exact(&mut [0; LOADED.len()]).await?;
    Ok(successor)
}

/// Fetches the sockets of the process that waits in `dir`, if one does. Blocks; the returned connection does
/// not.
pub(super) fn connect(dir: &Path) -> io::Result<Option<(net::UnixStream, PassedSockets)>> {
    let socket = Socket::new(Domain::UNIX, Type::SEQPACKET, None)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    match File::open(dir).and_then(|dir| socket.connect(&address(&dir)?)) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
            ) =>
        {
            return Ok(None);
        }
        connected => connected?,
    }
    check_user(&socket)?;
    let mut passed = Vec::new();
    loop {
        match sockets::receive(&socket)? {
            (name, Some(file)) => passed.push((name, file)),
            (text, None) if text == END => break,
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
    socket.set_nonblocking(true)?;
    Ok(Some((OwnedFd::from(socket).into(), passed)))
}

pub(super) async fn report_loaded(predecessor: &mut UnixStream) {
    // A failure is ignored, because a predecessor that has exited has stopped too.
    let _ = predecessor.write_all(LOADED).await;
}

/// Waits until the predecessor has stopped reading the sockets. Cancel-safe.
pub(super) async fn stopped(predecessor: &mut UnixStream) {
    while predecessor.read_u8().await.is_ok() {}
}
