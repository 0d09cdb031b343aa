//! The sd_notify(3) protocol, which systemd understands too: reports readiness to the supervisor, and passes
//! it file descriptors to store for the next process.

use std::{
    io,
    os::{fd::OwnedFd, unix::net::UnixDatagram},
    path::Path,
};

use anyhow::Context as _;
use skiff_node_agent::sockets;

/// Sends `READY=1` to the supervisor, if it listens.
pub fn ready() -> io::Result<()> {
    send("READY=1")
}

/// Sets the service's status text; an empty one removes it.
pub fn status(text: &str) -> io::Result<()> {
    send(&format!("STATUS={text}"))
}

/// Sends a notification to the supervisor, if it listens.
pub fn send(text: &str) -> io::Result<()> {
    if let Some(socket) = socket()? {
        socket.send(text.as_bytes())?;
    }
    Ok(())
}

/// Returns a socket connected to `$NOTIFY_SOCKET`, if that is set.
pub fn socket() -> io::Result<Option<UnixDatagram>> {
    let Some(path) = crate::paths::non_empty_variable("NOTIFY_SOCKET") else {
        return Ok(None);
    };
    let socket = UnixDatagram::unbound()?;
    match path.to_str().and_then(|p| p.strip_prefix('@')) {
        Some(name) => {
            use std::os::linux::net::SocketAddrExt;
            socket.connect_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)?;
        }
        None => socket.connect(Path::new(&path))?,
    }
    Ok(Some(socket))
}

/// A notification from a process to its supervisor.
#[derive(Debug, Default)]
pub struct Message {
    pub is_ready: bool,
    /// The text that `systemctl status` is to show.
    pub status: Option<String>,
    /// A file descriptor to store, with its name.
    pub kept: Option<(String, OwnedFd)>,
}

/// Passes a child's message on to this process's supervisor.
pub fn forward(message: Message) -> io::Result<()> {
    if let (Some((name, descriptor)), Some(socket)) = (message.kept, socket()?) {
        sockets::send(socket, &format!("FDSTORE=1\nFDNAME={name}"), descriptor)?;
    }
    if let Some(text) = message.status {
        status(&text)?;
    }
    if message.is_ready { ready() } else { Ok(()) }
}

/// Binds the socket on which a supervisor receives the messages of its children. It does not block.
pub fn listen(path: &Path) -> anyhow::Result<UnixDatagram> {
    crate::paths::remove_stale(path);
    let socket = UnixDatagram::bind(path).with_context(|| format!("listen on {path:?}"))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Receives the next message. It takes one file descriptor per message, as the agent sends them.
pub fn receive(socket: &UnixDatagram) -> io::Result<Message> {
    let (text, descriptor) = sockets::receive(socket)?;
    let has = |wanted| text.lines().any(|line| line == wanted);
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key));
    let name = value("FDNAME=").unwrap_or("stored");
    let stored = if has("FDSTORE=1") { descriptor } else { None };
    Ok(Message {
        is_ready: has("READY=1"),
        status: value("STATUS=").map(str::to_owned),
        kept: stored.map(|descriptor| (name.to_owned(), descriptor)),
    })
}
