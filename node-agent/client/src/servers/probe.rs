//! Health checks of the current server. A stopped or partitioned server still accepts connections, so it is sent requests.

use std::{sync::Arc, time::Duration};

use futures::stream::{FuturesUnordered, StreamExt as _};
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::{
    net::TcpStream,
    sync::{Notify, watch::Sender},
};
use tokio_rustls::TlsConnector;

use super::{Servers, TlsSource};

/// The shortest interval between two probes of a healthy server.
const MIN_INTERVAL: Duration = Duration::from_millis(300);
/// The interval per node in a large cluster, so that all agents together send about 500 probes a second.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(2);
/// Failover must leave time to renew the node's lease.
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// How long a probe may take before all servers are probed. That includes the current one, which may only be slow.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
/// How long to wait for the first healthy response when all servers are probed.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the server on this machine is probed while another one is in use.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(5);

type ProbeConnection = SendRequest<Empty<bytes::Bytes>>;

/// The TLS settings of probes.
pub(super) struct TlsSettings {
    pub(super) tls: TlsSource,
    /// The name in the servers' certificates.
    pub(super) name: ServerName<'static>,
}

/// Probes the current server until cancelled, and fails over when it does not respond.
pub(super) async fn run(servers: Arc<Servers>) {
    loop {
        let current = servers.current.borrow().clone();
        // With no other server to fail over to, probing is pointless.
        if servers.all() == [current.as_str()] {
            servers.list_changed.notified().await;
            continue;
        }
        tokio::select! {
            () = wait_for_failure(&servers, &current, &servers.probe_now) => {}
            local = wait_for_local(&servers, &current) => {
                servers.use_server(local);
                servers.failed_back.notify_one();
                continue;
            }
        }
        // The first server to respond wins. The current one is probed first, and stays if it is merely slow.
        let mut race: FuturesUnordered<_> = servers
            .all()
            .into_iter()
            .map(|server| {
                let settings = &servers.probe;
                async move {
                    let mut connection = connect(&server, settings).await?;
                    Some((readiness(&mut connection).await?, server))
                }
            })
            .collect();
        let mut refusing = Vec::new();
        let first = async {
            while let Some(answer) = race.next().await {
                match answer {
                    Some((StatusCode::OK, server)) => return Some(server),
                    Some((StatusCode::UNAUTHORIZED, server)) => refusing.push(server),
                    _ => {}
                }
            }
            None
        };
        let ready = tokio::time::timeout(FAILOVER_TIMEOUT, first).await.ok().flatten();
        if let Some(server) = ready.or_else(|| last_resort(refusing, &current))
            && server != current
        {
            servers.disconnect(&current);
            servers.use_server(&server);
        }
        drop(race);
        tokio::time::sleep(PROBE_TIMEOUT / 4).await;
    }
}

/// Picks one of the servers that refuse this node's certificate, preferring `current`. They still renew one that is not valid yet.
fn last_resort(refusing: Vec<String>, current: &str) -> Option<String> {
    refusing.into_iter().min_by_key(|server| server != current)
}

/// Probes a server other than the current one while it has connections, and closes them when it does not respond.
pub(super) async fn run_for_connections(servers: Arc<Servers>, server: String, sender: Sender<()>) {
    let mut current = servers.current.subscribe();
    // Failed connection attempts wake only the probe of the current server.
    let probe_now = Notify::new();
    tokio::select! {
        () = wait_for_failure(&servers, &server, &probe_now) => servers.disconnect(&server),
        () = sender.closed() => servers.connections.lock().retain(|_, sender| sender.receiver_count() > 0),
        _ = current.wait_for(|current| *current == server) => {}
    }
}

/// Returns the server on this machine once it is ready while another one is in use.
async fn wait_for_local<'a>(servers: &'a Servers, current: &str) -> &'a str {
    let Some(local) = servers.local.as_deref().filter(|local| *local != current) else {
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(FAILBACK_INTERVAL).await;
        let probe = async {
            is_ready(&mut connect(local, &servers.probe).await?)
                .await
                .then_some(())
        };
        if let Ok(Some(())) = tokio::time::timeout(PROBE_TIMEOUT, probe).await {
            return local;
        }
    }
}

/// Returns when a server times out or is not ready. A notification of `probe_now` triggers a probe at once.
async fn wait_for_failure(servers: &Servers, server: &str, probe_now: &Notify) {
    let connecting = tokio::time::timeout(PROBE_TIMEOUT, connect(server, &servers.probe));
    let Ok(Some(mut connection)) = connecting.await else {
        return;
    };
    loop {
        if !matches!(
            tokio::time::timeout(PROBE_TIMEOUT, is_ready(&mut connection)).await,
            Ok(true)
        ) {
            return;
        }
        let interval = INTERVAL_PER_NODE * *servers.node_count.borrow();
        tokio::select! {
            () = tokio::time::sleep(interval.clamp(MIN_INTERVAL, MAX_INTERVAL)) => {}
            () = probe_now.notified() => {}
        }
    }
}

async fn connect(server: &str, settings: &TlsSettings) -> Option<ProbeConnection> {
    let tcp = TcpStream::connect(server).await.ok()?;
    let mut config = (*settings.tls.get()).clone();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let tls = TlsConnector::from(Arc::new(config))
        .connect(settings.name.clone(), tcp)
        .await
        .ok()?;
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls))
        .await
        .ok()?;
    tokio::spawn(connection);
    Some(sender)
}

async fn is_ready(connection: &mut ProbeConnection) -> bool {
    readiness(connection).await == Some(StatusCode::OK)
}

async fn readiness(connection: &mut ProbeConnection) -> Option<StatusCode> {
    let request = Request::get("/readyz")
        .header(header::HOST, super::SERVER_NAME)
        .body(Empty::new())
        .ok()?;
    connection.ready().await.ok()?;
    let response = connection.send_request(request).await.ok()?;
    let status = response.status();
    // Drains the body, so that the connection can be reused.
    http_body_util::BodyExt::collect(response.into_body())
        .await
        .ok()?;
    Some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_all_servers_refuse_leaves_only_a_failed_one() {
        let pick = |current| last_resort(vec!["a".into(), "b".into()], current);
        assert_eq!(pick("b").as_deref(), Some("b"));
        assert_eq!(pick("failed").as_deref(), Some("a"));
    }
}
