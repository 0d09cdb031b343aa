//! A node's second connection: the tunnel for logs and `exec`. The tunnel stays idle, and refuses the
//! server's streams.

use std::{future::poll_fn, net::SocketAddr, sync::Arc};

use anyhow::Result;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use skiff_streaming::tunnel::{PROTOCOL, upgrade_on};
use tokio_rustls::TlsConnector;
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use crate::{
    client::{RETRY_BACKOFF, dial},
    node::Node,
};

/// Opens the tunnel, and leaves a task that keeps it open.
pub async fn start(node: Arc<Node>) {
    let mut socket = open(&node).await;
    tokio::spawn(async move {
        loop {
            let io = socket.compat();
            let mut tunnel = yamux::Connection::new(io, yamux::Config::default(), yamux::Mode::Server);
            while let Some(Ok(_)) = poll_fn(|cx| tunnel.poll_next_inbound(cx)).await {}
            node.fleet
                .stats
                .error(&node.name, &anyhow::anyhow!("the tunnel has closed"));
            socket = Box::pin(open(&node)).await;
        }
    });
}

async fn open(node: &Node) -> TokioIo<Upgraded> {
    let path = format!("/skiff/v1/nodes/{}/tunnel", node.name);
    let mut backoff = RETRY_BACKOFF;
    loop {
        match upgrade(node.fleet.options.server, Arc::clone(&node.client.tls), &path).await {
            Ok(socket) => return socket,
            Err(error) => node.fleet.stats.error(&path, &error),
        }
        tokio::time::sleep(backoff.next_jittered()).await;
    }
}

async fn upgrade(server: SocketAddr, tls: Arc<ClientConfig>, path: &str) -> Result<TokioIo<Upgraded>> {
    let socket = TlsConnector::from(tls)
        .connect(server.ip().into(), dial(server).await?)
        .await?;
    Ok(upgrade_on(socket, &server.to_string(), path, PROTOCOL).await?)
}
