//! The settings and services that all pods of a node share.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Pod;
use skiff_devices::Devices;
use skiff_image_pull::Puller;
use skiff_node_client::NodeContext;
use skiff_pod_network::PodAddress;
use skiff_pod_spec::{Capacity, NodeDirs, PodDirs, downward::Facts};
use skiff_runtime::spawner::Spawner;
use skiff_traffic::{ResolvConf, Traffic};
use skiff_volume::Volumes;
use tokio::sync::watch;

use crate::{allocation::Allocations, cgroup, etc, pressure::Condition};

/// The remedy for what a rootless node cannot do.
pub(crate) const USE_A_ROOT_NODE: &str = "use a node that runs as root (`sudo skiff install`)";

/// Settings of a node's pods.
#[derive(Clone, Debug)]
pub struct Config {
    /// The agent's directories.
    pub dirs: NodeDirs,
    /// The places of the node's paths.
    pub paths: skiff_host_paths::HostPaths,
    /// The first process of a node that has a PID namespace of its own.
    pub node_init: Option<u32>,
    /// Whether the agent runs in a user namespace.
    pub rootless: bool,
    /// Whether the agent's user namespace maps only one user ID.
    pub single_id: bool,
    /// Whether the cluster is closed to the network.
    pub is_closed: bool,
    /// The cgroup controllers that pods can be limited with.
    pub cgroups: cgroup::Support,
    /// The machine's resources.
    pub capacity: Capacity,
    /// The cluster's DNS domain.
    pub cluster_domain: String,
    /// The address of the cluster DNS Service.
    pub cluster_dns: Ipv4Addr,
    /// The resolver file that pods start from.
    pub resolv_conf: ResolvConf,
    /// The sysctls that pods may set beside the safe ones; a trailing `*` matches any suffix.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Whether containers without a seccomp profile get `RuntimeDefault`.
    pub seccomp_default: bool,
    /// Whether the cluster is kind's, and has pods that only stand for a part of skiff.
    pub has_system_pods: bool,
}

/// The other parts of the agent that pods depend on.
pub struct Dependencies {
    /// The API connection.
    pub node: Arc<NodeContext>,
    /// The process that starts supervisors.
    pub spawner: Spawner,
    /// The source of images.
    pub puller: Puller,
    /// The pod network and Services.
    pub traffic: Traffic,
    /// The node's devices.
    pub devices: Devices,
    /// The node's volumes.
    pub volumes: Volumes,
}

pub(crate) struct Context {
    pub config: Config,
    pub node: Arc<NodeContext>,
    pub spawner: Spawner,
    pub puller: Puller,
    pub traffic: Traffic,
    pub volumes: Volumes,
    pub devices: Devices,
    /// The resources and host ports that pods hold.
    pub allocations: Allocations,
    pub terminations: crate::terminations::Terminations,
    pub debouncer: crate::debounce::Debouncer,
    /// The pressure conditions that are true.
    pub pressure: watch::Sender<BTreeSet<Condition>>,
    /// Whether the host is shutting down.
    pub is_shutting_down: watch::Sender<bool>,
    /// TLS for HTTPS probes, which accept any certificate.
    pub probe_tls: Arc<rustls::ClientConfig>,
}

impl Context {
    /// Returns the node's facts for the downward API.
    pub fn facts(&self, pod_ips: Vec<IpAddr>) -> Facts {
        Facts::new(
            &self.node.name,
            self.node.host_ips(),
            pod_ips,
            &self.config.capacity,
        )
    }

    /// Returns the machine's resources, with no more pods than the node has addresses for.
    pub fn usable_capacity(&self) -> Capacity {
        let addresses = self
            .traffic
            .network_now()
            .map_or(u32::MAX, |network| network.pod_capacity());
        Capacity {
            pods: self.config.capacity.pods.min(addresses),
            ..self.config.capacity.clone()
        }
    }

    /// Returns the hostname of a pod.
    pub fn hostname(&self, pod: &Pod) -> String {
        etc::hostname(pod, &self.node.name, &self.config.cluster_domain)
    }

    /// Writes a pod's `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`.
    pub fn write_etc(&self, dirs: &PodDirs, pod: &Pod, ip: Option<PodAddress>) -> io::Result<()> {
        let resolv_conf = self.config.resolv_conf.read().map_err(io::Error::other)?;
        let cluster = etc::Cluster {
            domain: &self.config.cluster_domain,
            dns: self.config.cluster_dns,
            host_resolv_conf: resolv_conf.as_deref(),
            host_hosts: &etc::read_host_file(self.config.paths.locate("/etc/hosts".as_ref())),
            node_name: &self.node.name,
        };
        etc::write(&dirs.data, pod, ip, &cluster)
    }
}
