//! The listener: accepts connections, does the TLS handshake, and passes each HTTP request to the filters.

mod metered;
mod node_socket;

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd as _, AsRawFd as _},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use rustix::process::{Resource, getrlimit};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::SetOnce,
    time::{Instant, timeout_at},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::task::TaskTracker;

use metered::MeteredStream;
use node_socket::NodeSocket;

use crate::{
    app::App,
    budget::unauthenticated::{HTTP1_BUFFER, HTTP2_WINDOW},
    connection::{
        anonymous::{AnonymousConnections, Slot},
        backlog::Backlogs,
        shards,
        timeouts::{Activity, RequestGuard},
    },
    filters::{self, Peer},
    handlers::stream::leader::{Client, RelayedConnection},
    members::BoxStream,
    tunnels::holding,
};

/// The TCP keepalive settings, which detect within a minute that a client or member has lost power or
/// network. A connection that is only read would otherwise stay open forever.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);
/// Limit on the path, query and headers of an HTTP/2 request: as much as HTTP/1 takes.
const HTTP2_HEADERS: u32 = HTTP1_BUFFER as u32;
/// Concurrent requests on one HTTP/2 connection. A client may cancel them all at once, as gRPC does when a
/// shared deadline expires.
const HTTP2_STREAMS: u32 = 250;
/// Limit on unsent TLS records, which connections cannot share. It takes a tunnel's frame in one write. Half
/// the size costs 10 % more CPU on large responses; more saves nothing.
const TLS_BUFFER: usize = skiff_http::bulk::TLS_BYTES;
/// Limit on the bytes that the kernel has yet to send to a node. On a slow link, the answer to a heartbeat
/// queues behind them.
const NODE_UNSENT: u32 = 32 << 10;
/// The flow-control window for the body of a node's request.
const NODE_STREAM_WINDOW: u32 = 128 << 10;
// A subscription to endpoints may be as large as any body, and the agent gives it 15 s. That must be enough
// at a round trip of half a second.
const _: () = assert!(crate::request::body::LIMIT / NODE_STREAM_WINDOW as usize <= 24);
/// The flow-control window of a node's connection. A request that waits for seats leaves its body unread. The
/// window covers an agent's 16 ordinary requests, its Events, which are small, and its few urgent requests,
/// so those cannot keep the body of a heartbeat from being sent.
const NODE_CONNECTION_WINDOW: u32 = 32 * NODE_STREAM_WINDOW;
/// Pause after an accept that failed, or found too few descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// File descriptors reserved for the store, which needs one for its next file, and for this server's outgoing
/// connections.
const RESERVED_FDS: u64 = 64;
/// Upper bound of [`connection_share`], for hosts whose descriptor limit would allow more connections than
/// their memory.
const MAX_CONNECTION_SHARE: u64 = 16_384;

/// Returns how many connections one tenant may have, and all anonymous clients together: a quarter of the
/// descriptors.
pub(crate) fn connection_share() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit / 4).min(MAX_CONNECTION_SHARE) as usize
}

/// Serves the connections of a listener until the server stops.
pub(crate) async fn accept(listener: TcpListener, acceptor: TlsAcceptor, app: Arc<App>, tasks: TaskTracker) {
    let stop = app.stop.clone();
    let anonymous = AnonymousConnections::new(connection_share());
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
            Ok((stream, peer)) if is_reserved(&stream) => {
                drop(stream);
                tracing::warn!(%peer, "refused a connection: too many open files; raise `ulimit -Hn`");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
            Ok((stream, peer)) => {
                let (slot, evicted) = anonymous.add();
                let connection = Box::pin(connection(stream, peer, slot, acceptor.clone(), app.clone()));
                app.shards.serve(tasks.track_future(async move {
                    evicted.run_until_cancelled(connection).await;
                }));
            }
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Whether a connection has one of the reserved descriptors. The kernel always allocates the lowest free one.
fn is_reserved(stream: &std::net::TcpStream) -> bool {
    let number = u64::try_from(stream.as_raw_fd()).unwrap_or_default();
    let limit = getrlimit(Resource::Nofile).current;
    limit.is_some_and(|limit| number + RESERVED_FDS >= limit)
}

async fn connection(
    stream: std::net::TcpStream,
    peer: SocketAddr,
    slot: Slot,
    acceptor: TlsAcceptor,
    app: Arc<App>,
) {
    let mut tls = match handshake(stream, &slot, &acceptor, app.timeouts.handshake).await {
        Ok(tls) => Box::new(tls),
        Err(error) => {
            tracing::debug!(%peer, %error, "TLS handshake failed");
            return;
        }
    };
    let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let mut remote = Peer::new(certificate, peer);
    remote.relay_as = Some(Client {
        address: peer.ip(),
        certificate: certificate.map(|der| der.clone().into_owned()),
    });
    let remote = Arc::new(remote);
    tls.get_mut().0.peer = Some(remote.clone());
    let Some(members) = remote.member(&app).and(app.members.as_ref()) else {
        let stream: BoxStream = if remote.is_node() {
            let (socket, session) = tls.get_ref();
            if session.alpn_protocol() == Some(b"h2") {
                // Without this option the kernel only buffers more.
                let _ = socket2::SockRef::from(&socket.stream).set_tcp_notsent_lowat(NODE_UNSENT);
            }
            Box::new(NodeSocket::new(tls))
        } else {
            tls
        };
        serve(stream, remote, Some(slot), app).await;
        return;
    };
    // A member's connection moves to its own runtime, because Raft's messages must not wait behind clients.
    let same = app.clone();
    let moved = async move {
        if let Err(error) = register_here(&mut tls.get_mut().0.stream) {
            tracing::debug!(%peer, %error, "a member's connection is polled among those of clients");
        }
        serve(tls, remote, Some(slot), same).await;
    };
    shards::run_on(members.runtime(), Box::pin(moved)).await;
}

async fn handshake(
    stream: std::net::TcpStream,
    slot: &Slot,
    acceptor: &TlsAcceptor,
    timeout: Duration,
) -> io::Result<TlsStream<MeteredStream>> {
    let stream = TcpStream::from_std(stream)?;
    // These options fail only on a connection that is already broken, which the handshake reports.
    let _ = stream.set_nodelay(true);
    let _ = socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
    let stream = MeteredStream::new(stream, slot.meter());
    let handshake = acceptor.accept_with(stream, |tls| tls.set_buffer_limit(Some(TLS_BUFFER)));
    tokio::time::timeout(timeout, handshake).await?
}

/// Moves a socket from the runtime that polls it to the caller's runtime.
fn register_here(stream: &mut TcpStream) -> io::Result<()> {
    *stream = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

/// Serves a client that another member relays, for as long as the relaying server is a member.
fn serve_relayed(RelayedConnection(client, upgraded): RelayedConnection, member: Arc<Peer>, app: &Arc<App>) {
    let remote = Arc::new(Peer::new(
        client.certificate.as_ref(),
        SocketAddr::new(client.address, 0),
    ));
    let same = app.clone();
    app.shards.serve(async move {
        // The upgrade fails only if the client has left.
        let Ok(io) = upgraded.await else { return };
        let serving = Box::pin(serve(Box::new(TokioIo::new(io)), remote, None, same.clone()));
        tokio::select! {
            () = serving => {}
            () = member.revoked(&same) => {}
        }
    });
}

/// Answers the requests of a connection until it ends.
async fn serve(stream: BoxStream, remote: Arc<Peer>, slot: Option<Slot>, app: Arc<App>) {
    let peer = remote.address;
    let stop = app.stop.clone();
    let revoking = app.clone();
    let key = remote.clone();
    let meter = slot.as_ref().map(Slot::meter);
    let timeouts = app.timeouts;
    let activity = Activity::new(slot);
    let backlogs = Arc::new(Backlogs::default());
    let requests = activity.clone();
    let responses = backlogs.clone();
    let is_used = Arc::new(SetOnce::new());
    let used = is_used.clone();
    let first_request_end = Instant::now() + timeouts.first_request;
    let service = service_fn(move |request| {
        if !used.initialized() {
            // Only this closure sets the value.
            let _ = used.set(());
        }
        let app = app.clone();
        let remote = remote.clone();
        let responses = responses.clone();
        let mut guard = RequestGuard::new(requests.clone());
        let meter = meter.as_ref().filter(|meter| meter.is_anonymous()).cloned();
        async move {
            if let Some(meter) = &meter {
                meter.settle();
            }
            // The future is boxed, or its memory would stay with the connection, which a watch keeps open for
            // hours.
            let mut answer = Box::pin(filters::handle(app.clone(), request, &remote, &mut guard)).await;
            if answer.status() == http::StatusCode::SWITCHING_PROTOCOLS {
                remote.is_upgraded.store(true, Ordering::Relaxed);
            }
            if let Some(relayed) = answer.extensions_mut().remove::<RelayedConnection>() {
                serve_relayed(relayed, remote, &app);
            }
            if let Some(meter) = &meter {
                meter.count_unsent(answer.body_mut());
            }
            Ok::<_, std::convert::Infallible>(responses.send(answer, guard))
        }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(HTTP1_BUFFER)
        .header_read_timeout(timeouts.request_head);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(HTTP2_STREAMS)
        .max_pending_accept_reset_streams(HTTP2_STREAMS as usize)
        .initial_stream_window_size(HTTP2_WINDOW)
        .max_header_list_size(HTTP2_HEADERS)
        .keep_alive_interval(Duration::from_secs(30));
    if key.is_node() {
        builder
            .http2()
            .initial_stream_window_size(NODE_STREAM_WINDOW)
            .initial_connection_window_size(NODE_CONNECTION_WINDOW);
    }
    // The socket keeps the connection's place in its tenant's budget, also once it is upgraded.
    let socket = holding(stream, activity.clone());
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(socket), service);
    let mut connection = std::pin::pin!(connection);
    // A client cannot tell whether a request on a new connection was carried out, so it could not repeat one
    // that crosses the closing.
    let mut stopped = std::pin::pin!(async {
        stop.cancelled().await;
        // The future is boxed, because every connection would otherwise have room for it.
        let _ = Box::pin(timeout_at(first_request_end, is_used.wait())).await;
    });
    let mut is_closing = false;
    let ended = loop {
        let period = if is_closing {
            timeouts.linger
        } else {
            timeouts.idle
        };
        tokio::select! {
            ended = &mut connection => break ended,
            // Open watches would keep sending data to a client whose access is revoked.
            () = key.revoked(&revoking) => return,
            () = backlogs.stalled_for(timeouts.unread) => {
                tracing::debug!(%peer, "closed a connection with an unread response");
                return;
            }
            () = &mut stopped, if !is_closing => {}
            () = activity.idle_for(period) => {
                if is_closing {
                    tracing::debug!(%peer, "closed an idle connection");
                    return;
                }
            }
        }
        connection.as_mut().graceful_shutdown();
        is_closing = true;
    };
    if let Err(error) = ended {
        tracing::trace!(%peer, %error, "connection ended");
    }
}
