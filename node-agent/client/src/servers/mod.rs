//! Failover between API servers. The agent and clients on this machine use a loopback address, which forwards
//! to a healthy server.
//!
//! ```text
//! kubectl ──127.0.0.1:6440──► forwarder ──┬──TLS, end to end──► the current server
//! API client, tunnel ─────────────────────┘
//! probe: GET /readyz ──► on failure: a server that is ready
//! EndpointSlices of the service `kubernetes` ──► the server list, saved for the next start; the cluster's CAs
//! ```
//! When a server stops responding, its connections are closed, and their clients reconnect to another server.
//! A server on this machine is preferred, and is used again when it recovers.

mod connector;
mod forward;
mod identity;
mod probe;
mod socket;
mod timeout;
mod tls_source;

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::StreamExt as _;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Api, Client, runtime::watcher};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use skiff_protocol::names::pki::AUTHORITIES;
use skiff_support::AtomicFile;
use skiff_tasks::Tasks;
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{Notify, watch},
};
use tracing::{info, warn};

use crate::AddressLookups;

pub(crate) use connector::Connector;
pub use forward::PORTS as FORWARDER_PORTS;
pub(crate) use forward::listen;
pub(crate) use identity::NodeIdentity;
pub(crate) use tls_source::TlsSource;

/// The name that every API server's certificate has.
const SERVER_NAME: &str = "kubernetes";

/// The list of API servers, and the one in use.
pub(crate) struct Servers {
    /// All servers as `host:port`, with the kubeconfig's server first.
    known: Mutex<Vec<String>>,
    current: watch::Sender<String>,
    /// The server on this machine.
    local: Option<String>,
    machine: ThisMachine,
    /// The forwarder's listening address, which the forwarder must not forward to.
    forwarder_address: String,
    /// One sender per server. Each connection to a server holds a receiver, and is closed when the sender is
    /// dropped.
    connections: Mutex<HashMap<String, watch::Sender<()>>>,
    probe: probe::TlsSettings,
    probe_timeout: timeout::ProbeTimeout,
    /// The CAs to trust, as the cluster announces them.
    authorities: watch::Sender<Option<String>>,
    /// Is notified when a connection attempt fails, so that the current server is probed at once.
    probe_now: Notify,
    /// Is notified when the server list changes.
    list_changed: Notify,
    /// Is notified when the server on this machine is used again.
    failed_back: Notify,
    cache: PathBuf,
    node_count: watch::Sender<u32>,
}

impl Servers {
    /// Starts the forwarder on `listener`. `first` is the server of the kubeconfig; the other servers of the
    /// last run are read from `cache`. The returned connector reaches the forwarder without its port.
    /// The probes run on `probing`, where a busy agent does not take its own delay for the server's.
    pub(crate) fn start(
        listener: std::net::TcpListener,
        first: String,
        cache: PathBuf,
        tls: TlsSource,
        machine: ThisMachine,
        probing: &Handle,
        tasks: &Tasks,
    ) -> io::Result<(Arc<Self>, Connector)> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let address = listener.local_addr()?;
        let mut known = vec![first.clone()];
        known.extend(read(&cache).into_iter().filter(|server| *server != first));
        let servers = Arc::new(Self {
            known: Mutex::new(known),
            local: machine.runs(&first).then(|| first.clone()),
            machine,
            current: watch::Sender::new(first),
            forwarder_address: address.to_string(),
            connections: Mutex::default(),
            probe: probe::TlsSettings {
                tls,
                name: ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?,
            },
            probe_timeout: timeout::ProbeTimeout::default(),
            authorities: watch::Sender::new(None),
            probe_now: Notify::new(),
            list_changed: Notify::new(),
            failed_back: Notify::new(),
            node_count: watch::Sender::new(1),
            cache,
        });
        let accepting = forward::accept(Arc::clone(&servers), listener);
        tasks.spawn_until_stop(accepting);
        let _entered = probing.enter();
        tasks.spawn_until_stop(probe::run(Arc::clone(&servers)));
        Ok((Arc::clone(&servers), Connector { servers, address }))
    }

    /// Returns a receiver of the CAs to trust; `None` until the cluster announces them.
    pub(crate) fn authorities(&self) -> watch::Receiver<Option<String>> {
        self.authorities.subscribe()
    }

    /// Returns the sender for the number of nodes, which spaces the health checks.
    pub(crate) fn node_count(&self) -> watch::Sender<u32> {
        self.node_count.clone()
    }

    /// Keeps the server list and the CAs up to date.
    pub(crate) async fn follow(self: Arc<Self>, client: Client) {
        let slices: Api<EndpointSlice> = Api::namespaced(client, "default");
        let config = watcher::Config::default().labels("kubernetes.io/service-name=kubernetes");
        let mut slices = crate::retry::watch(slices, config);
        let mut by_name = std::collections::BTreeMap::new();
        let mut listing = None;
        while let Some(event) = slices.next().await {
            if let watcher::Event::InitApply(slice) | watcher::Event::Apply(slice) = &event {
                self.note_authorities(slice);
            }
            match event {
                watcher::Event::Init => listing = Some(std::collections::BTreeMap::new()),
                watcher::Event::InitApply(slice) => {
                    let list = listing.get_or_insert_default();
                    list.insert(slice.metadata.name.clone(), addresses(&slice));
                }
                watcher::Event::InitDone => by_name = listing.take().unwrap_or_default(),
                watcher::Event::Apply(slice) => {
                    by_name.insert(slice.metadata.name.clone(), addresses(&slice));
                }
                watcher::Event::Delete(slice) => {
                    by_name.remove(&slice.metadata.name);
                }
            }
            if listing.is_none() {
                self.update_list(by_name.values().flatten().cloned().collect());
            }
        }
    }

    fn note_authorities(&self, slice: &EndpointSlice) {
        let annotations = slice.metadata.annotations.as_ref();
        if let Some(announced) = annotations.and_then(|all| all.get(AUTHORITIES)) {
            self.authorities.send_if_modified(|known| {
                let changes = known.as_ref() != Some(announced);
                *known = Some(announced.clone());
                changes
            });
        }
    }

    fn update_list(&self, servers: Vec<String>) {
        if servers.is_empty() {
            return;
        }
        let mut known = self.known.lock();
        let mut now = vec![known[0].clone()];
        now.extend(
            servers
                .into_iter()
                .filter(|server| *server != known[0] && !self.is_local_alias(server)),
        );
        if *known == now {
            return;
        }
        info!(servers = ?now, "API server list changed");
        known.clone_from(&now);
        drop(known);
        self.list_changed.notify_one();
        if let Err(error) = skiff_tasks::offload::in_place(|| write(&self.cache, &now)) {
            warn!(%error, path = ?self.cache, "failed to save the API server list");
        }
    }

    /// Whether this is the server of this machine under another of its addresses.
    fn is_local_alias(&self, server: &str) -> bool {
        let port = |server: &str| server.rsplit_once(':').map(|(_, port)| port.to_owned());
        let local = self.local.as_deref();
        local.is_some_and(|local| port(local) == port(server))
            && (self.machine.publishes(server) || self.machine.runs(server))
    }

    /// Returns all servers, the current one first.
    fn all(&self) -> Vec<String> {
        let current = self.current.borrow().clone();
        let known = self.known.lock();
        let others = known.iter().filter(|server| **server != current);
        let all = std::iter::once(&current).chain(others);
        all.filter(|server| **server != self.forwarder_address)
            .cloned()
            .collect()
    }

    /// Switches to `server`. Connections to the previous server stay open until it fails.
    fn use_server(self: &Arc<Self>, server: &str) {
        let before = self.current.send_replace(server.to_owned());
        if before == server {
            return;
        }
        info!(from = %before, to = server, "using another API server");
        let sender = self.connections.lock().get(&before).cloned();
        if let Some(sender) = sender {
            tokio::spawn(probe::run_for_connections(Arc::clone(self), before, sender));
        }
    }

    /// Returns a receiver to hold for the lifetime of a connection to `server`. It is closed when the server
    /// fails.
    fn subscribe_loss(self: &Arc<Self>, server: &str) -> watch::Receiver<()> {
        let mut connections = self.connections.lock();
        if let Some(sender) = connections.get(server) {
            return sender.subscribe();
        }
        let (sender, receiver) = watch::channel(());
        connections.insert(server.to_owned(), sender.clone());
        // The current server is probed anyway.
        if *self.current.borrow() != server {
            tokio::spawn(probe::run_for_connections(
                Arc::clone(self),
                server.to_owned(),
                sender,
            ));
        }
        receiver
    }

    /// Closes the connections to a server.
    fn disconnect(&self, server: &str) {
        self.connections.lock().remove(server);
    }
}

/// Recognises the addresses of this machine.
pub(crate) struct ThisMachine {
    pub lookups: AddressLookups,
    /// The configured address, which a NAT may map to this machine.
    pub published: Option<IpAddr>,
}

impl ThisMachine {
    /// Whether a server (`host:port`) is on this machine. A virtual IP does not count, because it moves. A
    /// failed lookup only costs the server its preference.
    fn runs(&self, server: &str) -> bool {
        let mut addresses = server.to_socket_addrs().into_iter().flatten();
        addresses.any(|address| matches!((self.lookups.has_own)(address.ip()), Ok(true)))
    }

    /// Whether a server (`address:port`) has the address that this machine publishes.
    fn publishes(&self, server: &str) -> bool {
        server
            .parse()
            .is_ok_and(|address: SocketAddr| Some(address.ip()) == self.published)
    }
}

/// Returns `host:port` of each endpoint of a slice; none if its port is out of range.
fn addresses(slice: &EndpointSlice) -> Vec<String> {
    let port = slice
        .ports
        .iter()
        .flatten()
        .find_map(|port| port.port)
        .unwrap_or(443);
    let Ok(port) = u16::try_from(port) else {
        return Vec::new();
    };
    slice
        .endpoints
        .iter()
        .flatten()
        .filter_map(|endpoint| endpoint.addresses.first())
        .map(|address| match address.parse() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{address}:{port}"),
        })
        .collect()
}

fn read(cache: &Path) -> Vec<String> {
    // Without the cache, the node begins with its configured server, which lists the others.
    let text = std::fs::read_to_string(cache).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            warn!(?cache, %error, "cannot read the cached list of servers");
        }
        String::new()
    });
    text.lines()
        .map(str::to_owned)
        .filter(|line| !line.is_empty())
        .collect()
}

fn write(cache: &Path, servers: &[String]) -> io::Result<()> {
    AtomicFile::new(cache).unsynced().write(servers.join("\n") + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_list_of_version_1_is_read_whole_and_written_unchanged() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/v1/servers");
        let servers = read(&golden);
        assert_eq!(servers.len(), 3);
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path().join("servers");
        write(&copy, &servers).unwrap();
        assert_eq!(std::fs::read(copy).unwrap(), std::fs::read(golden).unwrap());
    }

    #[test]
    fn a_port_that_is_out_of_range_names_no_server() {
        let with_port = |port: i32| {
            let slice = serde_json::json!({"endpoints": [{"addresses": ["::1"]}], "ports": [{"port": port}]});
            addresses(&serde_json::from_value(slice).unwrap())
        };
        assert_eq!(with_port(6443), ["[::1]:6443"]);
        assert_eq!(with_port(65_536 + 6443), [""; 0]);
    }
}
