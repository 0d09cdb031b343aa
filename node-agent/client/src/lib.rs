//! The node agent's connection to the API servers: the node's identity, failover between servers, retries and
//! events.
//!
//! [`NodeContext::connect`] is the main path. The other parts of the agent share the [`NodeContext`] that it
//! returns.

mod address;
pub mod connection;
pub mod endpoints;
pub mod events;
pub mod items;
pub mod readiness;
pub mod retry;
mod server_release;
mod servers;
mod thread;

use std::{
    fs::File,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context as _;
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use skiff_streaming::transfer::Transfers;
use skiff_tasks::Tasks;
use tokio::sync::{Notify, watch};
use tracing::{Instrument as _, info_span};

pub use self::{address::AddressLookups, servers::FORWARDER_PORTS};
use self::{
    address::{AddressFinder, host_and_port},
    connection::Transport,
    events::Recorder,
    readiness::Readiness,
    servers::{NodeIdentity, Servers, ThisMachine, listen},
};

/// Settings of the connection.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's name, in lower case.
    pub node_name: String,
    /// The kubeconfig with the node's client certificate. The list of servers and the forwarder's port are
    /// saved beside it.
    pub kubeconfig: PathBuf,
    /// The fingerprint of the client certificate's key, by which the server knows this node.
    pub key: String,
    /// The address that the node publishes, which the machine need not have; `None`: the source address of
    /// the route to the API server.
    pub node_ip: Option<IpAddr>,
    /// The address that the Node's status shows in place of `node_ip`. Only other programs use it.
    pub alias: Option<IpAddr>,
    /// Whether the node also needs an IPv6 address.
    pub is_dual_stack: bool,
    /// The loopback port that leads to a healthy API server; `None`: the previous one, or a free one.
    pub forwarder_port: Option<u16>,
    /// The lookups of this machine's addresses.
    pub lookups: AddressLookups,
}

/// This node as a client of the API.
pub struct NodeContext {
    /// The node's name.
    pub name: String,
    /// The API client, with the node's credentials.
    pub client: Client,
    /// The recorder of the node's events.
    pub events: Recorder,
    /// This node's Node object as last seen; `None` until the API has answered.
    pub object: watch::Sender<Option<Arc<Node>>>,
    /// The reasons why the node is not Ready, as far as they concern its lists and watches.
    pub readiness: Readiness,
    /// The loopback address that leads to a healthy API server.
    pub forwarder: SocketAddr,
    /// The number of nodes in the cluster, which spaces the health checks of servers.
    pub node_count: watch::Sender<u32>,
    /// Changes whenever the kubeconfig gets another certificate.
    pub renewals: watch::Receiver<u64>,
    /// Is notified of each 401 response from a server.
    pub unauthorized: Arc<Notify>,
    /// The settings for tunnels and packet streams to the API server.
    pub uplink: skiff_streaming::tunnel::Config,
    /// The streams for bulk data to and from other nodes.
    pub transfers: Arc<Transfers>,
    transport: Arc<Transport>,
    config: Config,
    address_finder: AddressFinder,
    /// The node's local addresses; the first is the primary one.
    host_ips: watch::Sender<Vec<IpAddr>>,
    /// The API server that this node joined.
    server: http::Uri,
    /// The file that holds the forwarder's port. It stays locked while that port is current.
    port_file: File,
}

impl NodeContext {
    /// Reads the kubeconfig, and starts the forwarder, the event writer and certificate renewal. Does not
    /// wait for a server.
    ///
    /// # Errors
    /// The kubeconfig is unusable, there is no route to its server, or the forwarder cannot listen.
    pub async fn connect(config: Config, tasks: &Tasks) -> anyhow::Result<Arc<Self>> {
        let (identity, api) = NodeIdentity::open(config.kubeconfig.clone(), config.node_name.clone()).await?;
        let server = api.cluster_url.clone();
        let address_finder = AddressFinder::new(&config);
        let host_ips = address_finder.at_start(&server)?;
        let (listener, port_file) = listen(
            config.forwarder_port,
            &config.kubeconfig.with_file_name("forwarder"),
        )
        .context("listen for connections to the API servers")?;
        let cache = config.kubeconfig.with_file_name("servers");
        let runtime = thread::start(tasks).await;
        let runtime = runtime.context("start the thread of the API connection")?;
        let (servers, connector) = Servers::start(
            listener,
            authority(&server)?,
            cache,
            identity.tls(),
            ThisMachine {
                lookups: config.lookups,
                published: config.node_ip,
            },
            &runtime,
            tasks,
        )
        .context("listen for connections to the API servers")?;
        let transport = connector.transport(identity.tls(), &runtime, tasks);
        let client = transport.client();
        let uplink = connector.tunnel(identity.tls(), config.node_name.clone());
        let context = Arc::new(Self {
            name: config.node_name.clone(),
            events: Recorder::start(&transport, &config.node_name, tasks),
            object: watch::Sender::new(None),
            readiness: Readiness::default(),
            forwarder: connector.address,
            node_count: servers.node_count(),
            renewals: identity.renewals(),
            unauthorized: Arc::clone(&transport.unauthorized),
            transfers: Arc::new(Transfers::new(uplink.clone())),
            uplink,
            address_finder,
            host_ips: watch::Sender::new(host_ips),
            transport: Arc::clone(&transport),
            port_file,
            client,
            config,
            server,
        });
        let renewal = identity.run(transport, servers.authorities());
        tasks.spawn_until_stop(renewal.instrument(info_span!("certificate_renewal")));
        let server_list = servers.follow(context.client.clone());
        tasks.spawn_until_stop(server_list.instrument(info_span!("server_list")));
        tasks.spawn_until_stop(server_release::check(Arc::clone(&context)));
        Ok(context)
    }

    /// Runs `work` until the stop on the thread of the API connection, where it waits for no work on pods. It
    /// must neither block nor compute for long, and must use the client that it is given.
    pub fn spawn_urgent<F>(&self, tasks: &Tasks, work: impl FnOnce(Client) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.transport.spawn_urgent(tasks, work);
    }

    /// Returns the file that is locked while this agent runs the forwarder.
    pub fn port_file(&self) -> &File {
        &self.port_file
    }

    /// Returns the path of the node's kubeconfig.
    pub fn kubeconfig(&self) -> &Path {
        &self.config.kubeconfig
    }

    /// Returns the fingerprint of the node's key.
    pub fn key(&self) -> &str {
        &self.config.key
    }

    /// Returns the address at which other machines reach the node. It is [`Self::host_ip`], except behind
    /// NAT: the machine then does not have it, so it must be neither bound nor dialled here.
    pub fn published_ip(&self) -> IpAddr {
        self.config.node_ip.unwrap_or_else(|| self.host_ip())
    }

    /// Returns the form in which the Node's status shows an address of the node.
    pub fn shown_ip(&self, ip: IpAddr) -> IpAddr {
        match self.config.alias {
            Some(alias) if self.config.node_ip == Some(ip) => alias,
            _ => ip,
        }
    }

    /// Returns the node's current primary local address.
    pub fn host_ip(&self) -> IpAddr {
        self.host_ips()[0]
    }

    /// Returns the primary address and, in a dual-stack cluster, that of the other family if the node has
    /// one.
    pub fn host_ips(&self) -> Vec<IpAddr> {
        self.host_ips.borrow().clone()
    }

    /// Returns a receiver that changes with [`Self::host_ips`].
    pub fn addresses(&self) -> watch::Receiver<Vec<IpAddr>> {
        self.host_ips.subscribe()
    }

    /// Refreshes the host's addresses, and returns whether they changed. A configured address that the
    /// machine has had stays.
    pub fn refresh_addresses(&self) -> bool {
        // Having no route to the server for the moment is not an address change.
        let Ok(now) = self.address_finder.current(&self.server) else {
            return false;
        };
        self.host_ips.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        })
    }

    /// Returns the API server's address, if its name resolves.
    pub async fn server_address(&self) -> Option<IpAddr> {
        let (host, port) = host_and_port(&self.server);
        let mut found = tokio::net::lookup_host((host, port)).await.ok()?;
        found.next().map(|address| address.ip())
    }

    /// Returns the API server's address if it runs on this machine, in which case the kubeconfig names a
    /// loopback address.
    pub fn local_server(&self) -> Option<SocketAddr> {
        let (host, port) = host_and_port(&self.server);
        let ip: IpAddr = host.parse().ok()?;
        ip.is_loopback().then(|| SocketAddr::new(ip, port))
    }
}

/// Returns `host:port` of a URL.
fn authority(url: &http::Uri) -> anyhow::Result<String> {
    let host = url.host().context("the API server's address has no host")?;
    Ok(format!("{host}:{}", url.port_u16().unwrap_or(443)))
}
