//! The agent's settings, and the share of them that each part gets.

use std::path::PathBuf;

use skiff_host_paths::HostPaths;
use skiff_pod::cgroup;
use skiff_pod_network::{DualRange, EgressMode, local_addresses};
use skiff_pod_spec::{Capacity, NodeDirs};
use skiff_traffic::{IngressConfig, LoopbackConfig, OwnPorts};

use crate::{
    endpoint::kubelet::KubeletConfig,
    enter::EnteredNamespaces,
    node::{eviction::EvictionConfig, taint::Taint},
};

/// Settings of the agent.
#[derive(Clone, Debug)]
pub struct Config {
    /// Data directory (images, pod volumes, logs): `<data>/agent`.
    pub data_dir: PathBuf,
    /// Run directory (sockets, state of running pods): `<run>/agent`.
    pub run_dir: PathBuf,
    /// Directory for new persistent volumes; `None`: the one given last, or `volumes` in the data directory.
    pub volume_dir: Option<PathBuf>,
    /// Kubeconfig with the node's client certificate.
    pub kubeconfig: PathBuf,
    /// The identifier of the client certificate's key, by which the server recognizes this node.
    pub key: String,
    /// Node name, lower case.
    pub node_name: String,
    /// The node's address; `None`: that of the route to the API server.
    pub node_ip: Option<std::net::IpAddr>,
    /// The node's attachment to the local network, if it is one of several nodes on this machine.
    pub lan: Option<crate::lan::Attachment>,
    /// Labels to register with, beside the well-known ones.
    pub labels: Vec<(String, String)>,
    /// Taints to register with. A Node that exists keeps its own.
    pub taints: Vec<Taint>,
    /// The settings of a node that is a machine of its own.
    pub machine: Option<skiff_host_paths::Machine>,
    /// Cluster domain.
    pub cluster_domain: String,
    /// Address of the cluster DNS service.
    pub cluster_dns: std::net::Ipv4Addr,
    /// The resolver file of pods and of cluster DNS.
    pub resolv_conf: crate::ResolvConf,
    /// The address range of all pods of the cluster.
    pub cluster_cidr: DualRange,
    /// Service addresses.
    pub service_cidr: DualRange,
    /// Addresses of the host that node ports listen on; empty: all.
    pub node_port_addresses: Vec<std::net::IpAddr>,
    /// How the cluster and the machine's loopback reach each other.
    pub loopback: LoopbackConfig,
    /// Largest number of pods.
    pub max_pods: u32,
    /// The loopback port that forwards to a live API server; `None`: the previous one, or a free one.
    pub forwarder_port: Option<u16>,
    /// Ports of an API server that has run on this machine or is configured to. No Service or pod gets them.
    pub server_ports: Vec<u16>,
    /// The way in which pods reach external networks; `None`: the best available mode.
    pub egress: Option<EgressMode>,
    /// Whether all Service traffic passes the userspace proxy, without the kernel path within the node.
    pub userspace_proxy: bool,
    /// The number of nodes from which endpoints are followed on demand; `None`: the default.
    pub on_demand_endpoints: Option<u32>,
    /// The settings of the handover to the next agent.
    pub restart: crate::RestartConfig,
    /// Where the built-in Ingress listens.
    pub ingress: IngressConfig,
    /// Where the kubelet endpoint listens.
    pub kubelet: KubeletConfig,
    /// The devices that pods can request.
    pub devices: skiff_devices::DeviceConfig,
    /// Sysctls that pods may set besides the safe ones; a trailing `*` is a wildcard.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Whether containers without a seccomp profile get `RuntimeDefault`.
    pub seccomp_default: bool,
    /// Whether the swap behaviour is `LimitedSwap`, and not `NoSwap`.
    pub limited_swap: bool,
    /// When pods are evicted to protect the node.
    pub eviction: EvictionConfig,
    /// Registries that may use plain HTTP or an unverified certificate.
    pub insecure_registries: Vec<String>,
    /// Registry mirrors, `(registry, mirror)`.
    pub mirrors: Vec<(String, String)>,
    /// Further mirrors, and the logins and TLS settings of single registries.
    pub registries: skiff_image::Registries,
    /// The Services that may be registries without a verified certificate, as `NAMESPACE/NAME` or
    /// `NAMESPACE/*`.
    pub registry_services: Vec<String>,
    /// The cache that pulls share with the user's other clusters. The agent fills in its eviction floor.
    pub image_cache: Option<skiff_image::UserCache>,
    /// Whether the cluster is deleted after one command, so that its images need not survive a crash.
    pub is_temporary: bool,
    /// The logs of the system pods of a kind cluster; `None` in any other.
    pub system_logs: Option<crate::SystemLogs>,
    /// Carries out the operations of `skiff upgrade`.
    pub upgrades: Option<std::sync::Arc<dyn crate::Upgrades>>,
}

impl Config {
    /// Returns the data and run directories.
    pub fn dirs(&self) -> NodeDirs {
        NodeDirs {
            data: self.data_dir.clone(),
            run: self.run_dir.clone(),
        }
    }

    /// Returns the places of the paths that the node's pods name.
    pub(crate) fn paths(&self) -> HostPaths {
        HostPaths::new(&self.data_dir).with_machine(self.machine.clone())
    }

    fn aliases(&self) -> Option<crate::lan::Aliases> {
        self.lan.as_ref()?.aliases
    }

    pub(crate) fn client(&self) -> skiff_node_client::Config {
        skiff_node_client::Config {
            node_name: self.node_name.clone(),
            kubeconfig: self.kubeconfig.clone(),
            key: self.key.clone(),
            node_ip: self.node_ip,
            alias: self
                .aliases()
                .zip(self.node_ip)
                .map(|(aliases, ip)| aliases.to_published(ip)),
            is_dual_stack: self.cluster_cidr.v6.is_some(),
            forwarder_port: self.forwarder_port,
            lookups: skiff_node_client::AddressLookups {
                has_own: local_addresses::has_own,
                towards: local_addresses::towards,
                default_v4: || Ok(local_addresses::default_address()?.ip),
                default_v6: || local_addresses::towards(local_addresses::ELSEWHERE_V6),
            },
        }
    }

    pub(crate) fn images(&self, entered: EnteredNamespaces) -> skiff_image::Config {
        let sharing = if entered.rootless {
            skiff_image::LoginSharing::Nothing
        } else {
            skiff_image::LoginSharing::RootOwned
        };
        skiff_image::Config {
            dir: self.data_dir.join("images"),
            insecure_registries: self.insecure_registries.clone(),
            mirrors: self.mirrors.clone(),
            registries: self.registries.clone(),
            user_xattr: entered.rootless,
            user_files: skiff_image::UserFiles::from_environment(entered.user, sharing),
            user_cache: self.user_cache(),
            is_temporary: self.is_temporary,
        }
    }

    /// Returns the image cache with the node's eviction floor; `None` if that floor cannot be found out.
    fn user_cache(&self) -> Option<skiff_image::UserCache> {
        let mut cache = self.image_cache.clone()?;
        let mut dirs = self.data_dir.ancestors();
        let dir = dirs.find(|dir| nix::sys::statvfs::statvfs(*dir).is_ok())?;
        cache.eviction_floor = self.eviction.hard.floor(dir).bytes;
        Some(cache)
    }

    /// Returns the registries that no certificate vouches for, and the Services that may be such.
    pub fn unverified_registries(&self) -> skiff_traffic::RegistryConfig {
        skiff_traffic::RegistryConfig {
            addresses: skiff_image::unverified_addresses(
                &self.insecure_registries,
                &self.mirrors,
                &self.registries,
            ),
            services: skiff_traffic::RegistryServices(self.registry_services.clone()),
        }
    }

    pub(crate) fn traffic(&self, entered: EnteredNamespaces) -> skiff_traffic::Config {
        skiff_traffic::Config {
            data_dir: self.data_dir.clone(),
            disk_floor: std::sync::Arc::new(self.eviction.hard.clone()),
            run_dir: self.run_dir.clone(),
            // One of several nodes on a machine is root in its own network namespace.
            rootless: entered.rootless && self.lan.is_none(),
            cluster_domain: self.cluster_domain.clone(),
            cluster_dns: self.cluster_dns,
            resolv_conf: self.resolv_conf.clone(),
            has_corefile: self.system_logs.is_some(),
            cluster_cidr: self.cluster_cidr,
            service_cidr: self.service_cidr,
            node_port_addresses: self.node_port_addresses.clone(),
            egress: self.egress,
            userspace_proxy: self.userspace_proxy,
            on_demand_endpoints: self.on_demand_endpoints,
            ingress: self.ingress.clone(),
            router: self
                .lan
                .as_ref()
                .and(self.node_ip)
                .and_then(crate::lan::router_of),
            aliases: self.aliases(),
            machine: None,
            loopback: self.loopback.clone(),
            registries: self.unverified_registries(),
            own_ports: OwnPorts {
                servers: self.server_ports.clone(),
                forwarder: self.forwarder_port,
                kubelet_address: self.kubelet.address,
                kubelet: self.kubelet.preferred_port(),
            },
        }
    }

    pub(crate) fn volumes(
        &self,
        entered: EnteredNamespaces,
        capacity: Capacity,
        paths: HostPaths,
        host_mounts: Option<skiff_volume::HostMounts>,
    ) -> skiff_volume::Config {
        skiff_volume::Config {
            dirs: self.dirs(),
            paths,
            host_mounts: host_mounts.map(Into::into),
            rootless: entered.rootless,
            capacity,
        }
    }

    pub(crate) fn pods(
        &self,
        entered: EnteredNamespaces,
        capacity: Capacity,
        cgroups: cgroup::Support,
        node_init: Option<u32>,
    ) -> skiff_pod::Config {
        skiff_pod::Config {
            paths: self.paths(),
            node_init,
            dirs: self.dirs(),
            rootless: entered.rootless,
            single_id: entered.single_id,
            is_closed: self.loopback.is_local_only,
            cgroups,
            capacity,
            cluster_domain: self.cluster_domain.clone(),
            cluster_dns: self.cluster_dns,
            resolv_conf: self.resolv_conf.clone(),
            allowed_unsafe_sysctls: self.allowed_unsafe_sysctls.clone(),
            seccomp_default: self.seccomp_default,
            has_system_pods: self.system_logs.is_some(),
        }
    }
}
