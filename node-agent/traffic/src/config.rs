//! Settings of a node's traffic.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use skiff_pod_network::{DualRange, EgressMode, MachineRoute};

use crate::{RegistryServices, ResolvConf};

/// Settings of the pod network, Services and the Ingress.
#[derive(Clone, Debug)]
pub struct Config {
    /// The agent's data directory.
    pub data_dir: PathBuf,
    /// The eviction thresholds of the data directory's file system.
    pub disk_floor: Arc<dyn skiff_ingress::DiskFloor>,
    /// The agent's run directory.
    pub run_dir: PathBuf,
    /// Whether the agent runs in a user namespace.
    pub rootless: bool,
    /// The cluster's DNS domain.
    pub cluster_domain: String,
    /// The address of the cluster DNS Service.
    pub cluster_dns: Ipv4Addr,
    /// The resolver file whose name servers cluster DNS forwards to.
    pub resolv_conf: ResolvConf,
    /// Whether cluster DNS also follows the ConfigMap `coredns`, as in a kind cluster.
    pub has_corefile: bool,
    /// The addresses of all pods of the cluster.
    pub cluster_cidr: DualRange,
    /// The addresses of Services.
    pub service_cidr: DualRange,
    /// The host addresses that node ports listen on; empty: all.
    pub node_port_addresses: Vec<IpAddr>,
    /// The egress mode; `None`: the best available one.
    pub egress: Option<EgressMode>,
    /// Whether all Service traffic passes the userspace proxy, without the kernel path within the node.
    pub userspace_proxy: bool,
    /// The number of nodes from which endpoints are followed on demand; `None`: the default.
    pub on_demand_endpoints: Option<u32>,
    /// Where the built-in Ingress listens.
    pub ingress: IngressConfig,
    /// On a node of `skiff up --nodes`, the source address that all external clients appear to have.
    pub router: Option<IpAddr>,
    /// On a node of a kind cluster, the two addresses of each node. The switch serves its load balancers.
    pub aliases: Option<skiff_pod_network::aliases::Aliases>,
    /// On a node of `skiff up --nodes`, the route lookup that finds the machine's address.
    pub machine: Option<Arc<MachineRoute>>,
    /// The ports of skiff's other listeners.
    pub own_ports: OwnPorts,
    /// How the cluster and the machine's loopback reach each other.
    pub loopback: LoopbackConfig,
    /// The registries that no certificate vouches for.
    pub registries: RegistryConfig,
}

/// The registries that a node pulls from over plain HTTP, or without verifying a certificate.
#[derive(Clone, Debug, Default)]
pub struct RegistryConfig {
    /// The hosts and ports that the node's settings name.
    pub addresses: Vec<(String, u16)>,
    /// The objects of the cluster that may be such registries.
    pub services: RegistryServices,
}

/// How the cluster and the machine's loopback reach each other. By default they do not.
#[derive(Clone, Debug, Default)]
pub struct LoopbackConfig {
    /// The loopback address at which load balancers and host ports listen, instead of the node's addresses.
    pub published_at: Option<IpAddr>,
    /// Whether a listener on any other than a loopback address is refused, even if a manifest names that
    /// address.
    pub is_local_only: bool,
    /// Whether load balancers also listen on 127.0.0.1, where the port is free there.
    pub balances_localhost: bool,
    /// The TCP ports of the machine's loopback that pods reach.
    pub shared_ports: Vec<u16>,
}

/// The configured ports of skiff's other listeners, which no Service or pod gets.
#[derive(Clone, Debug)]
pub struct OwnPorts {
    /// The ports of an API server that has run on this machine or is configured to.
    pub servers: Vec<u16>,
    /// The forwarder's loopback port, if one is configured.
    pub forwarder: Option<u16>,
    /// The address of the kubelet endpoint; `None`: all.
    pub kubelet_address: Option<IpAddr>,
    /// The preferred port of the kubelet endpoint; `None` if it is off.
    pub kubelet: Option<u16>,
}

/// Where the built-in Ingress listens.
#[derive(Clone, Debug, Default)]
pub struct IngressConfig {
    /// The host address to listen on; `None`: all.
    pub address: Option<IpAddr>,
    /// The HTTP port; `None`: 80 if permitted, else 8080.
    pub http_port: Option<u16>,
    /// The HTTPS port; `None`: 443 if permitted, else 8443.
    pub https_port: Option<u16>,
    /// The clients whose forwarded headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether the trusted proxies name their clients with the PROXY protocol.
    pub proxy_protocol: bool,
    /// The default wait for response headers; `None`: the proxy's.
    pub response_timeout: Option<Duration>,
    /// How long an unused connection to a backend is kept; `None`: as long as the proxy does by default.
    pub backend_idle_timeout: Option<Duration>,
    /// Whether to log each request.
    pub access_log: bool,
}
