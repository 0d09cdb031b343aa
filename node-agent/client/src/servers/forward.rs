//! The forwarder, which passes connections from a loopback port to an API server.
//!
//! It copies bytes without inspecting them. TLS is end to end, so client and server authenticate each other.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, Write as _},
    net::{Ipv4Addr, TcpListener as StdTcpListener},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use futures::{
    FutureExt as _,
    stream::{FuturesUnordered, StreamExt as _},
};
use skiff_http::bulk::copy_both_ways;
use skiff_socket::{
    BufferedSocket,
    budget::{DESCRIPTORS, Holder, Pool},
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tracing::warn;

use super::Servers;

/// The ports that the forwarder tries, in descending order, when none is requested. Each cluster on a machine
/// has its own port.
pub const PORTS: std::ops::RangeInclusive<u16> = 6421..=6440;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a server may take to accept before the next one is tried in parallel.
const STAGGER_DELAY: Duration = Duration::from_millis(150);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a server may leave data or a keepalive probe unacknowledged. Without this limit a dead server
/// would go unnoticed: a watch is idle for minutes, and the kernel retransmits for 15 minutes.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(4);

fn parse_port(file: &str) -> Option<u16> {
    file.trim().parse().ok()
}

/// Binds the requested port (0: any), else that of the last run, else a free one. Writes the port to `file`,
/// which stays locked while the returned `File` is open, so a reader can tell whether the port is current.
///
/// # Errors
/// The requested port is in use, or the file cannot be read or written.
pub(crate) fn listen(wanted: Option<u16>, file: &Path) -> anyhow::Result<(StdTcpListener, File)> {
    let mut held = skiff_support::open_private(file).with_context(|| format!("open {file:?}"))?;
    // A reader holds the lock only briefly.
    held.lock().with_context(|| format!("lock {file:?}"))?;
    let mut bytes = Vec::new();
    held.read_to_end(&mut bytes)
        .with_context(|| format!("read {file:?}"))?;
    // Content that is not a port is replaced.
    let before = parse_port(&String::from_utf8_lossy(&bytes));
    let bind = |port| StdTcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let listener = match (wanted, before) {
        (Some(port), _) => bind(port).with_context(|| {
            format!("port {port} of 127.0.0.1 is in use: stop the process that listens on it, or choose another with --forwarder-port")
        })?,
        (None, before) => {
            let tried = before.into_iter().chain(PORTS.rev()).chain([0]);
            let found = tried.map(bind).find_map(Result::ok);
            found.context("no port of 127.0.0.1 is free")?
        }
    };
    let port = listener.local_addr()?.port();
    if before.is_some_and(|before| before != port) {
        warn!(
            ?before,
            port, "the API server forwarder's port changed; update copies of the kubeconfig"
        );
    }
    if before != Some(port) {
        held.rewind()
            .and_then(|()| held.set_len(0))
            .and_then(|()| writeln!(held, "{port}"))
            .with_context(|| format!("write {file:?}"))?;
    }
    Ok((listener, held))
}

pub(super) async fn accept(servers: Arc<Servers>, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                if let Ok(permit) = DESCRIPTORS.take(Pool::Forwarder, Holder::Process, 2) {
                    // The option only lowers the latency.
                    let _ = socket.set_nodelay(true);
                    let forwarding = forward(Arc::clone(&servers), socket);
                    tokio::spawn(forwarding.map(|()| drop(permit)));
                }
            }
            Err(error) => {
                warn!(%error, "the API server forwarder failed to accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Copies the bytes of one connection until either side closes it, or its server fails.
async fn forward(servers: Arc<Servers>, near: TcpStream) {
    // After any failure, the client sees its connection close and tries again.
    let Ok((far, mut lost)) = connect(&servers).await else {
        return;
    };
    tokio::select! {
        _ = copy_both_ways(near, far) => {}
        _ = lost.changed() => {}
    }
}

/// Connects to a server. The receiver is closed when that server fails.
pub(super) async fn connect(servers: &Arc<Servers>) -> io::Result<(BufferedSocket, watch::Receiver<()>)> {
    let refused = || io::Error::new(io::ErrorKind::NotConnected, "no API server accepts connections");
    let (server, socket) = dial(servers).await.ok_or_else(refused)?;
    let lost = servers.subscribe_loss(&server);
    Ok((skiff_socket::settle(socket, DEAD_PEER_TIMEOUT)?, lost))
}

/// Connects to the server that accepts first. The current server has a head start; only the probe changes
/// which server is current.
async fn dial(servers: &Servers) -> Option<(String, TcpStream)> {
    let mut left = servers.all().into_iter();
    let mut trying = FuturesUnordered::new();
    loop {
        if let Some(server) = left.next() {
            trying.push(async {
                let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&server));
                let socket = connecting.await.ok().and_then(Result::ok);
                (server, socket)
            });
        }
        tokio::select! {
            tried = trying.next() => match tried? {
                (server, Some(socket)) => return Some((server, socket)),
                (_, None) => servers.probe_now.notify_one(),
            },
            () = tokio::time::sleep(STAGGER_DELAY), if left.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::RootCertStore;
    use skiff_streaming::Duplex;
    use skiff_tasks::Tasks;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::{
        super::{Connector, TlsSource},
        *,
    };

    /// Starts a forwarder to one server, whose listener the test serves.
    async fn start(dir: &Path, tasks: &Tasks) -> (TcpListener, Connector) {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let tls = skiff_socket::tls::client()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let (_servers, connector) = Servers::start(
            StdTcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap(),
            server.local_addr().unwrap().to_string(),
            dir.join("servers"),
            TlsSource::fixed(tls),
            super::super::ThisMachine {
                lookups: crate::address::tests::LOOKUPS,
                published: None,
            },
            &tokio::runtime::Handle::current(),
            tasks,
        )
        .unwrap();
        (server, connector)
    }

    #[tokio::test]
    async fn the_agent_connects_while_the_port_refuses_clients() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = Tasks::default();
        let (server, connector) = start(dir.path(), &tasks).await;
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = server.accept().await {
                let _ = socket.write_all(b"served").await;
            }
        });
        let through_port = async || answer(TcpStream::connect(connector.address).await.unwrap()).await;
        assert_eq!(through_port().await, "served");
        // Releasing that connection frees a permit, so the pool is filled only afterwards.
        while DESCRIPTORS.held_by(Pool::Forwarder, Holder::Process) > 0 {
            tokio::task::yield_now().await;
        }
        let halves = (0..usize::BITS - 1).rev().map(|bits| 1 << bits);
        let _flood: Vec<_> = halves
            .flat_map(|count| DESCRIPTORS.take(Pool::Forwarder, Holder::Process, count))
            .collect();
        assert_eq!(through_port().await, "");
        assert_eq!(answer(connector.connect().await.unwrap()).await, "served");
    }

    async fn answer(mut socket: impl Duplex) -> String {
        let mut text = String::new();
        socket.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn an_upload_goes_on_when_the_server_takes_nothing_for_long() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = Tasks::default();
        let (server, connector) = start(dir.path(), &tasks).await;
        let mut client = TcpStream::connect(connector.address).await.unwrap();
        let data = vec![7; 16 << 20];
        let sending = async {
            client.write_all(&data).await.unwrap();
            client.shutdown().await.unwrap();
        };
        let taking = async {
            let (mut taken, _) = server.accept().await.unwrap();
            tokio::time::sleep(DEAD_PEER_TIMEOUT * 2).await;
            let mut got = Vec::new();
            taken.read_to_end(&mut got).await.unwrap();
            got.len()
        };
        let ((), got) = tokio::join!(sending, taking);
        assert_eq!(got, data.len());
    }

    #[test]
    fn the_port_file_of_version_1_is_read() {
        assert_eq!(
            parse_port(include_str!("../../../tests/golden/v1/forwarder")),
            Some(6440)
        );
    }

    #[test]
    fn a_port_stays_the_same_and_is_known_by_a_locked_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("forwarder");
        let port = |listener: &StdTcpListener| listener.local_addr().unwrap().port();
        let (first, held) = listen(None, &file).unwrap();
        let chosen = port(&first);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), format!("{chosen}\n"));
        let looks = File::open(&file).unwrap();
        assert!(looks.try_lock_shared().is_err(), "nobody seems to listen");
        drop((first, held));
        assert!(looks.try_lock_shared().is_ok());
        drop(looks);
        let (again, held) = listen(None, &file).unwrap();
        assert_eq!(port(&again), chosen);
        drop(held);
        // Another cluster on this machine gets another port.
        let other = dir.path().join("other");
        let (elsewhere, _held) = listen(None, &other).unwrap();
        assert_ne!(port(&elsewhere), chosen);
        // A saved port that is in use is replaced; a requested one is an error.
        let (moved, _held) = listen(None, &file).unwrap();
        assert_ne!(port(&moved), chosen);
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(text, format!("{}\n", port(&moved)));
        let refusal = listen(Some(chosen), &dir.path().join("third")).unwrap_err();
        assert!(format!("{refusal:#}").contains("--forwarder-port"), "{refusal:#}");
    }
}
