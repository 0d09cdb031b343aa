//! Connections to backends on other nodes: an `Opener` opens them, and a tokio task moves the bytes.

use std::{io, net::SocketAddr, os::fd::OwnedFd, sync::Arc, sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::{net::TcpStream, time::timeout};
use tracing::debug;

use super::{
    Command, Mailbox,
    attempt::{Attempt, BackendConnection, Client, Transport},
    dial::CONNECT_TIMEOUT,
};
use crate::{
    metrics::add,
    port::ConnectionGuard,
    relay::{ByteCounts, has_hung_up},
    remote::{self, Connection, Opener, RemoteStream},
};

/// How often the byte counters of a long-lived connection are updated.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Asks another node for a connection to the backend being tried. A stream is relayed to its end here; a
/// socket, and an attempt that failed, go back to the worker.
pub(super) async fn carry(mut attempt: Box<Attempt>, opener: Arc<dyn Opener>, worker: Arc<Mailbox>) {
    let Some(backend) = attempt.held.as_ref().map(|held| held.load.address) else {
        return;
    };
    let Some(opened) = open(&attempt, &*opener, backend).await else {
        return;
    };
    let socket = match opened {
        Ok(Connection::Stream(stream)) => {
            match (attempt.taken(Transport::Stream(stream)), attempt.client) {
                (Some(dialled), Client::Pending(sender)) => {
                    let _ = sender.send(dialled);
                }
                (
                    Some(BackendConnection {
                        held,
                        transport: Transport::Stream(stream),
                    }),
                    Client::Accepted(client),
                ) => {
                    move_bytes(client, held, stream).await;
                }
                _ => {}
            }
            return;
        }
        Ok(Connection::Socket(socket)) => socket.into_std().map(Into::into),
        Err(error) => Err(error),
    };
    worker.post(Command::Opened(attempt, socket));
}

/// Waits for the connection until the backend's timeout; `None` if the client has left meanwhile.
async fn open(attempt: &Attempt, opener: &dyn Opener, backend: SocketAddr) -> Option<io::Result<Connection>> {
    let mut opening = opener.open(backend, attempt.known_as);
    loop {
        match timeout(CONNECT_TIMEOUT, &mut opening).await {
            Ok(opened) => return Some(opened),
            Err(_) if attempt.client.has_left() => return None,
            Err(_) if attempt.is_late() => return Some(Err(io::ErrorKind::TimedOut.into())),
            Err(_) => {}
        }
    }
}

/// Relays a connection to its end.
pub(super) async fn move_bytes(client: OwnedFd, held: ConnectionGuard, stream: Box<dyn RemoteStream>) {
    let client = match TcpStream::from_std(client.into()) {
        Ok(client) => client,
        Err(error) => {
            debug!(%error, "failed to register a connection with epoll");
            return;
        }
    };
    let moved = ByteCounts::default();
    let mut answered = false;
    let mut count = || {
        let sent = moved.back.swap(0, Relaxed);
        if sent > 0 {
            answered = true;
            held.port.answered(&held.load);
        }
        add(&held.port.metrics.received, moved.forward.swap(0, Relaxed));
        add(&held.port.metrics.sent, sent);
    };
    let mut relay = std::pin::pin!(remote::relay(&client, stream, &moved));
    let outcome = loop {
        match timeout(COUNT_INTERVAL, relay.as_mut()).await {
            Ok(outcome) => break outcome,
            Err(_) => count(),
        }
    };
    count();
    if let Err(error) = outcome {
        // A client that is still connected did not cause the failure.
        if !answered && !has_hung_up(&client) {
            held.port.reset(held.load.address);
        }
        debug!(service = %held.port.service, backend = %held.load.address, %error, "connection broke");
    }
}
