//! Cluster access for rootless pods with `hostNetwork`.
//!
//! An ordinary user cannot add routes to the host, so the runtime gives such a pod sockets of the pod
//! network. Where it cannot, the pod still has the agent's loopback forwarder as its API server, and cluster
//! DNS on a loopback address. `resolv.conf` cannot name a port for glibc, musl or Go, so where port 53 needs
//! privilege, the names are also kept in the pod's `/etc/hosts`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_netns_proxy::dns::{Dns, ServiceRecord};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::pod;
use skiff_support::chain;
use skiff_tasks::offload::{Lane, in_place};
use tokio::sync::{Notify, oneshot};
use tracing::warn;

use super::balancer::lowest_port;
use crate::{context::Context, host_ports::low_port_advice};

/// How long a `hostNetwork` pod waits for the pod network. The pod must also run on a node that has none.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(5);

const ROUTES_INTERVAL: Duration = Duration::from_secs(10);

const DNS_PORT: u16 = 53;
/// Tried in order.
const DNS_PORTS: [u16; 4] = [DNS_PORT, 10_053, 20_053, 61_053];

/// Whether a pod is on the network of a host that has no route to the cluster.
pub(crate) fn is_outside(context: &Context, pod: &Pod) -> bool {
    context.config.rootless && pod.uses_host_network()
}

/// Gives a rootless `hostNetwork` pod as much cluster access as possible, and emits an event for each limit.
pub(crate) async fn attach(
    context: &Arc<Context>,
    requests: &Requests,
    pod: &Pod,
    dir: &Path,
    mut obstacle: Option<String>,
) -> io::Result<()> {
    let limited = |text| context.node.events.warn_pod(pod, "HostNetworkLimited", text);
    if !is_outside(context, pod) {
        return Ok(());
    }
    // The advice for the lowest port cures the others too.
    if let Some(port) = lowest_declared_port(pod).filter(|port| *port < lowest_port(context)) {
        limited(format!(
            "This hostNetwork pod cannot listen on port {port}: {}.",
            low_port_advice(port)
        ));
    }
    if obstacle.is_none() {
        requests
            .keeper
            .get_or_init(|| tokio::spawn(keep_attached(Arc::clone(context))));
        match tokio::time::timeout(NETWORK_TIMEOUT, context.network()).await {
Ok(network) => obstacle = network.attach_host().await.err().map(|error| chain(&error)),
Err(_) => limited("This hostNetwork pod may not reach cluster IPs or pod IPs until the node's pod network is up.".into()),
}
    }
    let Some(obstacle) = obstacle else { return Ok(()) };
    limited(format!(
        "This hostNetwork pod on a rootless node cannot connect to cluster IPs or pod IPs: {obstacle}. It reaches the API server at \
         KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT, and Services by their node ports."
    ));
    adapt_names(context, requests, pod, dir).await
}

/// Returns the lowest port that a pod declares. Those of ordinary init containers count, because they too
/// listen on the host.
fn lowest_declared_port(pod: &Pod) -> Option<u16> {
    let containers = pod.init_and_main_containers();
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| u16::try_from(port.container_port).ok())
        .min()
}

/// Attaches the host's stand-in once the network is up, and follows the host's routes.
#[tracing::instrument(name = "host network", skip_all)]
async fn keep_attached(context: Arc<Context>) {
    let network = context.network().await;
    loop {
        if let Err(error) = network.attach_host().await {
            warn!(
                error = chain(&error),
                "hostNetwork pods may not reach the cluster"
            );
        }
        tokio::time::sleep(ROUTES_INTERVAL).await;
    }
}

/// Makes the name files in `dir`, just written, work without cluster IPs. Waits for the first list of
/// services.
async fn adapt_names(context: &Context, requests: &Requests, pod: &Pod, dir: &Path) -> io::Result<()> {
    let resolv_conf = dir.join("resolv.conf");
    let text = in_place(|| fs::read_to_string(&resolv_conf))?;
    let cluster_dns = context.config.cluster_dns;
    if !text.lines().any(|line| names_server(line, cluster_dns)) {
        return Ok(());
    }
    let path = dir.join("etc-hosts");
    let file = HostsFile {
        base: in_place(|| fs::read_to_string(&path))?,
        namespace: pod::namespace(pod).to_owned(),
        written: String::new(),
    };
    let (reply, server) = oneshot::channel();

    requests.waiting.lock().push(Request { path, file, reply });
    requests.arrived.notify_one();
    let server = server.await.map_err(io::Error::other)?;
    let host = context.config.resolv_conf.name_servers();
    in_place(|| fs::write(resolv_conf, redirect(&text, cluster_dns, server, &host)))
}

fn names_server(line: &str, server: Ipv4Addr) -> bool {
    line.strip_prefix("nameserver ")
        .and_then(|rest| rest.parse().ok())
        == Some(server)
}

/// Replaces the cluster's name server in a `resolv.conf` by `local`. Resolvers that skip an address with a
/// port go on to the host's servers.
fn redirect(text: &str, cluster_dns: Ipv4Addr, local: Option<SocketAddr>, host: &[SocketAddr]) -> String {
    let servers: Vec<String> = match local {
        Some(local) if local.port() == DNS_PORT => vec![local.ip().to_string()],
        _ => {
            let host = host.iter().map(|server| match server {
                SocketAddr::V6(server) if server.scope_id() != 0 => {
                    format!("{}%{}", server.ip(), server.scope_id())
                }
                _ => server.ip().to_string(),
            });
            local.iter().map(ToString::to_string).chain(host).collect()
        }
    };
    let asks_the_host = local.is_none_or(|local| local.port() != DNS_PORT);
    let line = |line: &str| {
        if names_server(line, cluster_dns) {
            servers
                .iter()
                .map(|server| format!("nameserver {server}\n"))
                .collect()
        } else if asks_the_host && line.starts_with("options ") {
            // The host's servers may fail on the cluster's search domains, and musl gives up at the first
            // failure.
            line.replace("ndots:5", "ndots:1") + "\n"
        } else {
            format!("{line}\n")
        }
    };
    text.lines().map(line).collect()
}

/// Pods that wait for their names.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    waiting: Mutex<Vec<Request>>,
    pub arrived: Notify,
    /// The task that keeps the host's stand-in attached. The first redirected pod starts it.
    keeper: OnceLock<tokio::task::JoinHandle<()>>,
}

#[derive(Debug)]
struct Request {
    path: PathBuf,
    file: HostsFile,
    /// Receives the address of cluster DNS on the host's loopback.
    reply: oneshot::Sender<Option<SocketAddr>>,
}

/// A pod's `/etc/hosts`.
#[derive(Debug)]
struct HostsFile {
    /// Its text without services.
    base: String,
    namespace: String,
    written: String,
}

impl HostsFile {
    /// Rewrites the file in place, because containers have it bind-mounted.
    fn update(
        &mut self,
        path: &Path,
        records: &BTreeMap<String, ServiceRecord>,
        domain: &str,
    ) -> io::Result<()> {
        let file = fs::File::options().write(true).open(path)?;
        let text = format!(
            "{}\n# Cluster services.\n{}",
            self.base,
            entries(records, &self.namespace, domain)
        );
        if text != self.written {
            // Padded first, so that a reader never sees the rest of an old line.
            let padding = "\n".repeat(self.written.len().saturating_sub(text.len()));
            file.write_all_at([&*text, &padding].concat().as_bytes(), 0)?;
            file.set_len(text.len() as u64)?;
            self.written = text;
        }
        Ok(())
    }
}

/// Returns hosts(5) lines with every name that the search list of a pod in `own` namespace would complete.
fn entries(records: &BTreeMap<String, ServiceRecord>, own: &str, domain: &str) -> String {
    let mut text = String::new();
    for (key, record) in records {
        let Some((namespace, service)) = key.split_once('/') else {
            continue;
        };
        let members = record.endpoints.iter();
        let addresses = record.addresses.iter().copied();
        let addresses = addresses.chain(members.clone().map(|member| member.address));
        let named = members
            .filter_map(|member| Some((format!("{}.{service}", member.host.as_ref()?), member.address)));
        let all: BTreeSet<(String, IpAddr)> = addresses
            .map(|ip| (service.to_owned(), ip))
            .chain(named)
            .collect();
        for (name, ip) in all {
            let _ = write!(
                text,
                "{ip}\t{name}.{namespace}.svc.{domain} {name}.{namespace}.svc {name}.{namespace}"
            );
            if namespace == own {
                let _ = write!(text, " {name}");
            }
            text.push('\n');
        }
    }
    text
}

/// Serves names to the pods that have asked for them.
#[derive(Default)]
pub(super) struct Names {
    server: Option<SocketAddr>,
    files: Arc<Files>,
    lacks_records: bool,
}

/// The hosts files. They are written on a blocking thread, so that a hung disk does not hold up Services and
/// DNS.
#[derive(Default)]
struct Files {
    known: Mutex<BTreeMap<PathBuf, HostsFile>>,
    /// The work of the next write. Changes during a write are merged here, so at most one more waits.
    next: Mutex<Option<Update>>,
    lane: Lane,
}

#[derive(Default)]
struct Update {
    requests: Vec<Request>,
    records: BTreeMap<String, ServiceRecord>,
}

impl Files {
    /// Applies the next update, and then answers its pods. Blocks.
    fn write(&self, server: Option<SocketAddr>, domain: &str) {
        let mut known = self.known.lock();
        let Update { requests, records } = self.next.lock().take().unwrap_or_default();
        let mut replies = Vec::new();
        for Request { path, file, reply } in requests {
            known.insert(path, file);
            replies.push(reply);
        }
        known.retain(|path, file| match file.update(path, &records, domain) {
            // The pod is gone.
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => {
                warn!(?path, %error, "failed to write service names for a hostNetwork pod");
                true
            }
            Ok(()) => true,
        });
        for reply in replies {
            let _ = reply.send(server);
        }
    }

    fn is_unused(&self) -> bool {
        // A write holds `known`, and takes `next` under it.
        let known = self.known.try_lock();
        known.is_some_and(|known| known.is_empty() && self.next.lock().is_none())
    }
}

impl Names {
    /// Whether a pod has or awaits a hosts file. Unlike a DNS query, such a file cannot ask for endpoints on
    /// demand.
    pub fn is_used(&self) -> bool {
        self.lacks_records || !self.files.is_unused()
    }

    /// Answers waiting pods, and rewrites all files if the services have `changed`. `records` returns `None`
    /// while some are incomplete.
    pub async fn update(
        &mut self,
        context: &Context,
        queue: &Requests,
        dns: &Dns,
        changed: bool,
        records: impl FnOnce() -> Option<BTreeMap<String, ServiceRecord>>,
    ) {
        let requests = std::mem::take(&mut *queue.waiting.lock());
        if self.server.is_none() && !requests.is_empty() {
            self.server = listen(context, dns).await;
        }
        let server = self.server;
        if server.is_some_and(|server| server.port() == DNS_PORT) && self.files.is_unused() {
            for request in requests {
                let _ = request.reply.send(server);
            }
            return;
        }
        if requests.is_empty() && (!changed || self.files.is_unused()) {
            return;
        }
        let Some(records) = records() else {
            queue.waiting.lock().extend(requests);
            if !self.lacks_records {
                self.lacks_records = true;
                queue.arrived.notify_one();
            }
            return;
        };
        self.lacks_records = false;
        let mut next = self.files.next.lock();
        if next.is_none() {
            let files = Arc::clone(&self.files);
            let domain = context.config.cluster_domain.clone();
            let lane = files.lane.clone();
            tokio::spawn(async move { lane.run(move || files.write(server, &domain)).await });
        }
        let update = next.get_or_insert_default();
        update.requests.extend(requests);
        update.records = records;
    }
}

/// Serves cluster DNS on a loopback address made of the forwarder's port, which is unique on the host and
/// survives restarts.
async fn listen(context: &Context, dns: &Dns) -> Option<SocketAddr> {
    let host = context.network_now()?.host();
    let [high, low] = context.node.forwarder.port().to_be_bytes();
    for port in DNS_PORTS {
        if let Ok(address) = dns.listen_also(&host, ([127, 53, high, low], port).into()).await {
            return Some(address);
        }
    }
    warn!(ports = ?DNS_PORTS, "no free port for cluster DNS on the host's loopback");
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_low_port_of_an_ordinary_init_container_is_reported() {
        let container = |port: u16| serde_json::json!({"name": "c", "ports": [{"containerPort": port}]});
        let spec = serde_json::json!({"initContainers": [container(80)], "containers": [container(8080)]});
        let pod = serde_json::from_value(serde_json::json!({"spec": spec})).unwrap();
        assert_eq!(lowest_declared_port(&pod), Some(80));
    }

    #[test]
    fn the_hosts_servers_follow_a_local_one_that_needs_a_port() {
        let text = "search n.svc.cluster.local\nnameserver 10.96.0.10\noptions ndots:5\n";
        let host = ["192.0.2.53:53", "[fe80::1%2]:53"].map(|server| server.parse().unwrap());
        let with = |local: &str| redirect(text, Ipv4Addr::new(10, 96, 0, 10), local.parse().ok(), &host);
        assert_eq!(with("127.53.0.1:53"), text.replace("10.96.0.10", "127.53.0.1"));
        assert_eq!(
            with("127.53.0.1:10053"),
            "search n.svc.cluster.local\nnameserver 127.53.0.1:10053\nnameserver 192.0.2.53\nnameserver fe80::1%2\noptions ndots:1\n"
        );
    }

    #[test]
    fn the_hosts_file_follows_services_and_has_short_names_for_its_own_namespace() {
        let plain = ServiceRecord {
            addresses: vec![[10, 96, 0, 1].into()],
            ..ServiceRecord::default()
        };
        let member = skiff_netns_proxy::dns::Endpoint {
            host: Some("db-0".into()),
            address: [10, 244, 0, 2].into(),
            ports: Vec::new(),
        };
        let headless = ServiceRecord {
            endpoints: vec![member],
            ..ServiceRecord::default()
        };
        let mut records = BTreeMap::from([("a/web".to_owned(), plain), ("b/db".to_owned(), headless)]);
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let mut file = HostsFile {
            base: "127.0.0.1 localhost\n".into(),
            namespace: "a".into(),
            written: String::new(),
        };
        let mut written = |records: &_| {
            file.update(&path, records, "c").unwrap();
            fs::read_to_string(&path).unwrap()
        };
        let web = "127.0.0.1 localhost\n\n# Cluster services.\n10.96.0.1\tweb.a.svc.c web.a.svc web.a web\n";
        let db =
            "10.244.0.2\tdb.b.svc.c db.b.svc db.b\n10.244.0.2\tdb-0.db.b.svc.c db-0.db.b.svc db-0.db.b\n";
        assert_eq!(written(&records), [web, db].concat());
        records.remove("b/db");
        assert_eq!(written(&records), web);
    }
}
