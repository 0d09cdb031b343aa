//! The start of a client connection: finds its protocol by its port and its SNI.

use std::{io, net::SocketAddr, sync::Arc};

use rustls::server::{Accepted, Acceptor};
use skiff_netns_proxy::relay::abort;
use skiff_socket::budget::Permit;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, timeout_at},
};
use tokio_rustls::server::StartHandshake;
use tracing::debug;

use super::{Client, OpenRequest, Worker, http, proxy_protocol, server::Membership, socket::ClientSocket};
use crate::{
    config::MAX_HEADER_BYTES,
    peer::{Peer, is_in},
    request::stream,
    routing::{Handshake, Transport},
};

/// The size of one read of a ClientHello, enough for a post-quantum key share.
const HELLO_READ_BYTES: usize = 4096;

/// Serves an accepted connection on the current thread, which must be `worker`'s.
pub(super) async fn serve(
    worker: Arc<Worker>,
    mut stream: TcpStream,
    remote: SocketAddr,
    membership: Membership,
    permit: Permit,
) {
    let serving = async {
        let local = stream.local_addr()?;
        let local = SocketAddr::new(local.ip().to_canonical(), local.port());
        let withheld = &worker.proxy.config.withheld;
        let is_withheld = withheld.refuses(None, skiff_netns_proxy::Protocol::Tcp, || Ok(local));
        let transport = match worker.proxy.ports.transport(local) {
            Some(transport) if !is_withheld => transport,
            _ => {
                abort(&stream);
                return Ok(());
            }
        };
        let proxy = &worker.proxy;
        let sender = remote.ip().to_canonical();
        let (address, permit) = if proxy.config.proxy_protocol && is_in(&proxy.config.trusted_proxies, sender)
        {
            // The future is boxed, so that no connection keeps the header's buffer.
            Box::pin(proxy_protocol::accept(
                proxy,
                &membership.signals,
                &mut stream,
                sender,
                permit,
            ))
            .await?
        } else {
            (sender, permit)
        };
        let peer = Peer::new(
            address,
            local,
            transport == Transport::Tls,
            &worker.proxy.config.trusted_proxies,
        );
        let client = Client::new(worker, peer, membership, permit);
        let socket = ClientSocket::new(stream, Arc::clone(&client));
        // The TLS and TCP futures are boxed, so that plain HTTP connections do not carry their state.
        match transport {
            Transport::Http => http::serve(&client, socket).await,
            Transport::Tls => Box::pin(serve_tls(&client, socket)).await,
            Transport::Tcp => match client.worker.proxy.ports.handshake(local, "")? {
                Handshake::Forward(target) => {
                    let open = OpenRequest::stream(&client);
                    Box::pin(stream::forward(open, target, socket, Vec::new())).await
                }
                // The port has just changed its protocol.
                _ => Ok(()),
            },
        }
    };
    if let Err(error) = serving.await {
        debug!(%remote, ?error, "client connection failed");
    }
}

async fn serve_tls(client: &Arc<Client>, mut socket: ClientSocket) -> io::Result<()> {
    let deadline = Instant::now() + client.worker.timeouts().tls_handshake;
    let (hello, received) = limited(client, deadline, read_hello(&mut socket)).await?;
    let handshake = client.worker.proxy.ports.handshake(
        client.peer.local,
        hello.client_hello().server_name().unwrap_or_default(),
    )?;
    let accept = |socket, config| {
        limited(
            client,
            deadline,
            StartHandshake::from_parts(hello, socket).into_stream(config),
        )
    };
    match handshake {
        Handshake::Https(config, session) => {
            drop(received);
            let secured = accept(socket, config).await?;
            client.begin_session(session);
            http::serve(client, secured).await
        }
        Handshake::Terminate(config, target) => {
            let secured = accept(socket, config).await?;
            let open = OpenRequest::stream(client);
            Box::pin(stream::forward(open, target, secured, Vec::new())).await
        }
        Handshake::Forward(target) => {
            let open = OpenRequest::stream(client);
            Box::pin(stream::forward(open, target, socket, received)).await
        }
    }
}

/// Runs a step of the handshake until `deadline` or an eviction. Boxed, so that its buffers do not last for
/// the connection.
fn limited<T>(
    client: &Client,
    deadline: Instant,
    step: impl Future<Output = io::Result<T>>,
) -> impl Future<Output = io::Result<T>> {
    Box::pin(async move {
        tokio::select! {
            outcome = timeout_at(deadline, step) => outcome?,
            () = client.closed() => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    })
}

/// Returns the ClientHello, and every byte that was read for it.
async fn read_hello(socket: &mut ClientSocket) -> io::Result<(Accepted, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut received = Vec::new();
    let mut buffer = [0; HELLO_READ_BYTES];
    while received.len() < MAX_HEADER_BYTES {
        let mut new = match socket.read(&mut buffer).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => &buffer[..count],
        };
        received.extend(new);
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(Some(hello)) => return Ok((hello, received)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                socket.write_all(&bytes).await?;
                return Err(io::Error::other(error));
            }
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}
