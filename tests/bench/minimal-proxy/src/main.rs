//! The least reverse proxy that hyper allows. Its rate is the most that the Ingress can reach on hyper.
//!
//! Each client connection has one backend connection of its own, and messages pass unchanged. There are no
//! routes, forwarding headers, timeouts, retries, pools or counters. The threads, the allocator and the TLS
//! library are those of the Ingress. `tests/bench/ingress` runs this program.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, thread};

use anyhow::Result;
use clap::Parser;
use hyper::{client, server, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
};
use tokio_rustls::TlsAcceptor;

#[global_allocator]
static ALLOCATOR: skiff_allocator::Allocator = skiff_allocator::Allocator;

/// The least reverse proxy that hyper allows.
#[derive(Parser)]
struct Options {
    /// The address for plain HTTP.
    #[arg(long)]
    http: SocketAddr,
    /// The address for HTTPS.
    #[arg(long)]
    https: SocketAddr,
    /// The certificate for HTTPS, in PEM.
    #[arg(long)]
    certificate: PathBuf,
    /// The certificate's private key, in PEM.
    #[arg(long)]
    key: PathBuf,
    /// The backends, which get the connections in turn.
    #[arg(required = true)]
    backends: Vec<SocketAddr>,
}

fn main() -> Result<()> {
    let options = Options::parse();
    skiff_allocator::use_mimalloc();
    let tls = acceptor(&options)?;
    let threads = thread::available_parallelism()?.get();
    let start_worker = |_| Builder::new_multi_thread().worker_threads(1).enable_io().build();
    let workers = (0..threads).map(start_worker).collect::<Result<Vec<_>, _>>()?;
    workers[0].block_on(async {
        tokio::try_join!(
            accept(options.http, None, &workers, &options.backends),
            accept(options.https, Some(tls), &workers, &options.backends),
        )
    })?;
    Ok(())
}

fn acceptor(options: &Options) -> Result<TlsAcceptor> {
    let chain = vec![CertificateDer::from_pem_file(&options.certificate)?];
    let config = ServerConfig::builder_with_provider(skiff_socket::tls::ring_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(&options.key)?)?;
    Ok(Arc::new(config).into())
}

/// Gives the connections to `address` to the workers in turn.
async fn accept(
    address: SocketAddr,
    tls: Option<TlsAcceptor>,
    workers: &[Runtime],
    backends: &[SocketAddr],
) -> Result<()> {
    let listener = TcpListener::bind(address).await?;
    for (worker, &backend) in workers.iter().cycle().zip(backends.iter().cycle()) {
        let socket = listener.accept().await?.0.into_std()?;
        let tls = tls.clone();
        // The load generator reports failed requests, so the task's error is not needed.
        worker.spawn(async move {
            socket.set_nodelay(true)?;
            let socket = TcpStream::from_std(socket)?;
            match tls {
                Some(tls) => forward(tls.accept(socket).await?, backend).await,
                None => forward(socket, backend).await,
            }
        });
    }
    Ok(())
}

/// Forwards the requests of one client connection.
#[expect(clippy::disallowed_methods, reason = "this measures hyper alone")]
async fn forward(stream: impl AsyncRead + AsyncWrite + Unpin, backend: SocketAddr) -> Result<()> {
    let socket = TcpStream::connect(backend).await?;
    socket.set_nodelay(true)?;
    // Copying a small message and sending it in one piece is cheaper than a vectored write.
    let (sender, connection) = client::conn::http1::Builder::new()
        .writev(false)
        .handshake(TokioIo::new(socket))
        .await?;
    tokio::spawn(connection);
    let sender = Mutex::new(sender);
    let service = service_fn(|request| sender.lock().send_request(request));
    server::conn::http1::Builder::new()
        .writev(false)
        .serve_connection(TokioIo::new(stream), service)
        .await?;
    Ok(())
}
