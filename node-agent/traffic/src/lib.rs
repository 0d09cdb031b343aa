//! The traffic of a node: the pod network, Services, DNS, the Ingress, NetworkPolicies and the paths to other
//! nodes.
//!
//! The main path starts at [`Traffic::new`] and [`Starter::start`], and goes on in `bring_up.rs`. Pods come
//! in at [`Traffic::attach`].
//!
//! ```text
//! API server ──Services, EndpointSlices──► services ──► netns-proxy (listeners, DNS)
//! API server ──coredns-custom────────────► custom_dns ► netns-proxy (DNS)
//! API server ──Ingresses, Secrets────────► ingress ───► skiff-ingress
//! API server ──resolved Gateways─────────► gateway ───► skiff-ingress, netns-proxy (UDP)
//! API server ──Nodes─────────────────────► peers ─────► pod network (tunnel), relay (streams between agents)
//! API server ──policies, pods────────────► policy ────► pod network (rules)
//! claims of all listeners on the host────► ports ─────► netns-proxy (which of them may open), image pulls
//! API server ◄─demands, activity────────── sleep ◄───── netns-proxy (held clients)
//! ```

mod access;
mod annotation;
mod bring_up;
mod challenges;
mod config;
mod context;
mod custom_dns;
mod data_path;
mod earlier_releases;
mod events;
mod gateway;
mod host_ports;
mod http_ports;
mod ingress;
mod mirror;
mod outside;
mod peers;
mod pod_network;
mod policy;
pub mod ports;
mod relay;
mod resolv_conf;
mod services;
mod sleep;
mod status;

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_netns_proxy::{Handover, exposition::Exposition, hold::ActivityGuard, succession};
use skiff_node_client::NodeContext;
use skiff_objects::PodFacts as _;
use skiff_pod_network::{OwnSysctls, PodAddress, PodNetwork};
use skiff_pod_spec::{pod, sysctls};
use skiff_support::{absence::if_present, chain};
use skiff_tasks::Tasks;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::AbortHandle,
};
use tracing::{Instrument as _, warn};

pub use skiff_ingress::{DiskFloor, DiskSpace};

pub use self::{
    config::{Config, IngressConfig, LoopbackConfig, OwnPorts, RegistryConfig},
    data_path::DataPath,
    events::{Finder, Problem, Problems},
    host_ports::{listen_cause, lowest_unprivileged_port},
    pod_network::destroy_network,
    ports::{RegistryServices, own::release_inherited},
    resolv_conf::{ResolvConf, ResolvConfError},
    services::ServiceLinks,
    services::{client_ranges, owner_of},
    status::NetworkStatus,
};
use self::{context::Context, services::host_network};

/// The name of the part that is [loading](skiff_netns_proxy::succession::loading) until the API has listed
/// the Services.
pub const SERVICES: &str = "services";

/// The directory in the agent's run directory that has an entry for each command of `skiff exec`, named by
/// its UID in the pod network.
pub const COMMANDS_DIR: &str = "commands";

/// How long a stopping agent waits for its load balancer addresses to be released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A failure of [`Traffic::attach`].
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// The pod network did not attach the pod's namespace.
    #[error(transparent)]
    Network(skiff_pod_network::Error),
    /// The pod's NetworkPolicies are not in force. All pods that waited for the same update share the cause.
    #[error("network policies")]
    Policies(#[source] Arc<skiff_pod_network::Error>),
}

/// The traffic of this node, as pods and the node's endpoints use it. Cheap to clone.
#[derive(Clone)]
pub struct Traffic {
    context: Arc<Context>,
    services: Arc<services::Table>,
    ingress: Arc<ingress::State>,
    policies: mpsc::UnboundedSender<policy::PodEvent>,
    status: watch::Sender<NetworkStatus>,
}

/// Starts a [`Traffic`]. This is a second step because pods need a `Traffic`, and NetworkPolicies need the
/// pods.
#[must_use]
pub struct Starter {
    traffic: Traffic,
    pod_events: mpsc::UnboundedReceiver<policy::PodEvent>,
}

/// A [`Traffic`] that has been started.
#[must_use]
pub struct Running {
    bring_up: AbortHandle,
    released: oneshot::Receiver<()>,
}

impl Starter {
    /// Starts the watches, and brings the network up in the background. `local_pods` returns the pods of this
    /// node, which are all of them once `are_pods_listed`. `handover` has the listeners of the previous
    /// agent.
    pub fn start(
        self,
        local_pods: impl Fn() -> Vec<Arc<Pod>> + Send + Sync + 'static,
        are_pods_listed: impl Fn() -> bool + Send + Sync + 'static,
        handover: Handover,
    ) -> Running {
        let Traffic {
            context,
            services,
            ingress,
            status,
            ..
        } = self.traffic;
        let reporter = Arc::clone(&context);
        context.tasks.spawn_until_stop(async move {
            let file = reporter.config.data_dir.join("open-events.json");
            match reporter
                .problems
                .report(reporter.node.client.clone(), &file)
                .await {}
        });
        let reserving = Arc::clone(&context);
        context
            .tasks
            .spawn_until_stop(async move { ports::own::follow_registries(&reserving).await });
        let local_pods = Arc::new(local_pods);
        let releasing = Arc::clone(&context);
        let pods = Arc::clone(&local_pods);
        context.tasks.spawn_until_stop(async move {
            host_ports::release_remembered(&releasing, are_pods_listed, &*pods).await;
        });
        policy::start(Arc::clone(&context), move || local_pods(), self.pod_events);
        let (outputs, outputs_up) = watch::channel(None);
        let released = services::start(Arc::clone(&context), Arc::clone(&services), outputs_up);
        let bring_up = bring_up::run(Arc::clone(&context), status, outputs, handover, services, ingress);
        Running {
            bring_up: context.tasks.spawn(bring_up),
            released,
        }
    }
}

impl Running {
    /// Waits briefly, after [`Tasks::stop`], until this node's load balancer addresses are released. Other
    /// nodes then take them over at once, and not only when their leases expire.
    pub async fn finish(self) {
        self.bring_up.abort();
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, self.released).await;
    }
}

impl Traffic {
    /// Creates the traffic of a node, which does nothing until it is started. `kubelet_port` is the port that
    /// the kubelet endpoint has bound.
    pub fn new(config: Config, node: Arc<NodeContext>, kubelet_port: u16, tasks: &Tasks) -> (Self, Starter) {
        let (policies, pod_events) = mpsc::unbounded_channel();
        let traffic = Self {
            context: Arc::new(Context {
                ports: Arc::new(ports::Ports::for_agent(&config, &node, kubelet_port)),
                kubelet_port,
                config,
                problems: Problems::new(&node.name),
                node,
                tasks: tasks.clone(),
                network: watch::Sender::new(None),
                proxy: OnceLock::new(),
                lacks_policies: Arc::default(),
                nodes: watch::Sender::default(),
                service_addresses: watch::Sender::default(),
                http_ports: http_ports::HttpPorts::default(),
            }),
            services: Arc::default(),
            ingress: Arc::default(),
            policies,
            status: watch::Sender::default(),
        };
        (traffic.clone(), Starter { traffic, pod_events })
    }

    /// Returns the parts that carry connections, if the network is up.
    pub fn data_path(&self) -> Option<DataPath> {
        Some(DataPath {
            network: self.network_now()?,
            proxy: self.context.proxy().cloned(),
            http: self.ingress.proxy().cloned(),
        })
    }

    /// Returns a receiver of the network's state.
    pub fn status(&self) -> watch::Receiver<NetworkStatus> {
        self.status.subscribe()
    }

    /// Waits until the pod network is up, and returns it.
    pub async fn network(&self) -> Arc<PodNetwork> {
        self.context.network().await
    }

    /// Returns the pod network if it is up.
    pub fn network_now(&self) -> Option<Arc<PodNetwork>> {
        self.context.network_now()
    }

    /// Attaches the network namespace of a pod once the network is up, and returns its addresses. An attached
    /// pod keeps its addresses. For a new pod, the call returns when its NetworkPolicies are in force. An
    /// adopted pod still has its rules, and does not wait for the API.
    ///
    /// # Errors
    /// The pod has no address, or its rules are not in force. It must not run containers, and the caller
    /// retries.
    pub async fn attach(&self, pod: &Pod, netns: OwnedFd, is_new: bool) -> Result<PodAddress, AttachError> {
        let mut own = OwnSysctls::default();
        for sysctl in sysctls::from_pod(pod) {
            match sysctl.network_path() {
                Some(path) if sysctl.configures_interfaces() => own.of_interfaces.push((path, sysctl.value)),
                path => own.already_set.extend(path),
            }
        }
        let attached = self.network().await.attach_with(pod::uid(pod), netns, own).await;
        let address = attached.map_err(AttachError::Network)?;
        for ip in address.all() {
            skiff_socket::budget::note_pod(ip, pod::namespace(pod));
        }
        self.services
            .sleepers
            .note_pod(pod::uid(pod), pod::namespace(pod), Some(address.all().collect()));
        let (uid, namespace) = (pod::uid(pod), pod::namespace(pod));
        services::redirects::add_pod(&self.context, &self.services, uid, namespace, address).await;
        if is_new {
            let isolated = policy::isolate(&self.policies, address).await;
            isolated.map_err(AttachError::Policies)?;
        }
        Ok(address)
    }

    /// Closes the host ports of a pod and [frees its addresses](Self::free_addresses).
    pub async fn detach(&self, pod: &Pod) {
        host_ports::close(&self.context, pod).await;
        if pod.uses_host_network() {
            return;
        }
        self.services
            .sleepers
            .note_pod(pod::uid(pod), pod::namespace(pod), None);
        self.free_addresses(pod::uid(pod)).await;
    }

    /// Frees the addresses of the pod with this UID, if it has any. If the network is not up, they are freed
    /// once it is.
    pub async fn free_addresses(&self, pod_uid: &str) {
        self.services.redirects.forget_pod(pod_uid);
        let is_up = self.network_now().is_some();
        let context = Arc::clone(&self.context);
        let uid = pod_uid.to_owned();
        let free = async move {
            if let Err(error) = context.network().await.detach(&uid).await {
                warn!(error = chain(&error), "failed to detach a pod from the network");
            }
        };
        let freed = tokio::spawn(free.in_current_span());
        if is_up {
            let _ = freed.await;
        }
    }

    /// Listens on the host ports of a pod; `None` if it has none. The task retries ports that are taken, and
    /// ends when it has all.
    pub fn open_host_ports(&self, pod: &Arc<Pod>, address: PodAddress) -> Option<AbortHandle> {
        host_ports::open(&self.context, pod, address)
    }

    /// Checks that a pull may take the server at `address` for the registry `host`, although no certificate
    /// vouches for it. The check covers connections that began at `since` or later.
    ///
    /// # Errors
    /// The server may be an object of the cluster that the administrator has not allowed.
    pub async fn check_registry(
        &self,
        host: &str,
        address: SocketAddr,
        since: Instant,
    ) -> Result<(), ports::UntrustedRegistry> {
        ports::check_registry(&self.context, &self.services, host, address, since).await
    }

    /// Returns whether the cluster may have a NetworkPolicy.
    pub fn has_policies(&self) -> bool {
        !self
            .context
            .lacks_policies
            .load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Evaluates the NetworkPolicies again, because the labels of a local pod may have changed.
    pub fn note_relabelled(&self) {
        let _ = self.policies.send(policy::PodEvent::Relabelled);
    }

    /// Returns whether a Service that wakes from sleep selects the pod.
    pub fn is_waking(&self, pod: &Pod) -> bool {
        self.services.is_waking(pod)
    }

    /// Returns the images that sleeping Services need to wake.
    pub fn sleeping_images(&self) -> impl Iterator<Item = String> + use<> {
        self.services.sleeping_images().into_iter()
    }

    /// Returns the service link variables of a pod. Waits for the first list of Services.
    pub async fn service_links(&self, pod: &Pod) -> ServiceLinks {
        services::links(&self.context, &self.services, pod).await
    }

    /// Returns the [files](skiff_pod_network::stand_in_files) by which a rootless `hostNetwork` pod reaches
    /// the cluster; `None` for other pods.
    pub fn stand_in_files(&self, pod: &Pod) -> Option<(PathBuf, PathBuf)> {
        host_network::is_outside(&self.context, pod)
            .then(|| skiff_pod_network::stand_in_files(&pod_network::dir(&self.context.config)))
    }

    /// Creates the [stand-in files](Self::stand_in_files) for a rootless `hostNetwork` pod, and emits events
    /// about its limits. If there is an `obstacle` to redirecting its sockets, changes the `resolv.conf` and
    /// `etc-hosts` that were just written to `dir` instead, which waits for the first list of Services.
    ///
    /// # Errors
    /// The files in `dir` cannot be read or written.
    pub async fn attach_host_network(
        &self,
        pod: &Pod,
        dir: &Path,
        obstacle: Option<String>,
    ) -> io::Result<()> {
        host_network::attach(&self.context, &self.services.host_pods, pod, dir, obstacle).await
    }

    /// Removes the pod network of a node that has lost its name, after its pods. The next Node of this
    /// machine gets other ranges.
    pub async fn leave(&self) {
        if let Some(network) = self.network_now()
            && let Err(error) = network.destroy().await
        {
            warn!(%error, "failed to remove the pod network");
            return;
        }
        let path = pod_network::ranges_file(&self.context.config.run_dir);
        if let Err(error) = if_present(std::fs::remove_file(&path)) {
            warn!(%error, ?path, "failed to remove the saved podCIDRs");
        }
    }

    /// Returns the JSON of the node's `/services` path.
    pub async fn services_report(&self) -> Value {
        let reports = match self.context.proxy() {
            Some(proxy) => proxy.report().await,
            None => Vec::new(),
        };
        let ports = reports.iter().map(|port| services::report(&self.services, port));
        json!({ "ports": ports.collect::<Vec<_>>() })
    }

    /// Returns the JSON of [`skiff_protocol::sleep::ACTIVITY_PATH`]. It is empty while the kernel may have an
    /// earlier agent's rules.
    pub async fn activity_report(&self, asked: &BTreeMap<String, Option<String>>) -> Value {
        let proxy = match self.context.proxy() {
            Some(proxy) if !succession::loading_parts().borrow().contains(&SERVICES) => proxy,
            _ => return json!({}),
        };
        let routes_applied = self.services.routes_applied();
        json!(sleep::activity::report(&self.services.sleepers, proxy, asked, routes_applied).await)
    }

    /// Keeps the Services that have this pod and port as an endpoint awake, until the result is dropped.
    pub fn keep_pod_awake(&self, namespace: &str, pod: &str, port: u16) -> Vec<ActivityGuard> {
        self.services.sleepers.keep_awake(namespace, pod, port)
    }

    /// Returns the JSON of the node's `/ingress` path.
    pub fn ingress_report(&self) -> Value {
        self.ingress.report()
    }

    /// Returns the metrics of the proxy, the pod network, the relay and the Ingress.
    pub async fn metrics(&self) -> Exposition {
        let mut metrics = match self.context.proxy() {
            Some(proxy) => proxy.metrics().await,
            None => Exposition::default(),
        };
        metrics.append(skiff_pod_network::metrics());
        metrics.append(relay::metrics());
        metrics.append(self.ingress.metrics());
        metrics
    }
}
