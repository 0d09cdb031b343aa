//! The settings of a node.

use std::{net::IpAddr, path::PathBuf};

use skiff_node_agent::{EgressMode, ResolvConf};

use super::{DeviceArgs, IngressArgs, KubeletArgs};
use crate::settings::{
    key::settings,
    values::{
        absolute, absolute_or_empty, duration, item, label, mirror, registry, registry_service, sysctls,
    },
};

/// How pods reach the world.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Egress {
    /// The first that works of masquerade (as root), sockets and pasta
    #[default]
    Auto,
    /// Userspace NAT through the agent's sockets
    Sockets,
    /// Masqueraded by the kernel; needs root
    Masquerade,
    /// Userspace NAT by pasta
    Pasta,
}

impl Egress {
    /// Returns the selected egress mode; `None` for `auto`.
    pub fn mode(self) -> Option<EgressMode> {
        match self {
            Self::Auto => None,
            Self::Sockets => Some(EgressMode::Sockets),
            Self::Masquerade => Some(EgressMode::Masquerade),
            Self::Pasta => Some(EgressMode::Pasta),
        }
    }
}

/// The data path of Service traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ProxyMode {
    /// The kernel forwards within the node, and the userspace proxy everything else
    #[default]
    Auto,
    /// The userspace proxy forwards everything
    Userspace,
}

/// The kubelet's `memorySwap.swapBehavior`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum SwapBehavior {
    NoSwap,
    LimitedSwap,
}

settings! {
    #[derive(Default)]
    pub struct NodeArgs {
        /// Name of this node [default: the host name]
        #[arg(long, value_name = "NAME")]
        pub node_name: Option<String> => Stored,
        /// Address at which other machines reach this node [default: the one that the server on this machine
        /// advertises, or that of the route to the server]
        #[arg(long, value_name = "ADDRESS")]
        pub node_ip: Option<IpAddr> => Remembered,
        /// Label of this node, key=value
        #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label)]
        pub node_label: Vec<(String, String)> => Remembered,
        /// Taint to register this node with, such as gpu=true:NoSchedule; use `kubectl taint` for a node that
        /// exists
        #[arg(long, value_name = "KEY=VALUE:EFFECT", value_delimiter = ',', value_parser = item::<skiff_node_agent::Taint>)]
        pub node_taint: Vec<skiff_node_agent::Taint> => Remembered,
        /// Listen only on loopback, as `skiff up` does without --lan
        #[arg(long)]
        pub local_only: bool => Remembered,
        /// Let the cluster's administrator replace this machine's binary with `skiff upgrade`
        #[arg(long)]
        pub allow_upgrades: bool => Remembered,
        /// TCP port on this machine's loopback that pods reach at host.skiff.internal
        #[arg(long, value_name = "PORT", value_delimiter = ',', value_parser = item::<std::num::NonZeroU16>)]
        pub host_loopback_port: Vec<std::num::NonZeroU16> => Remembered,
        /// Address of this machine that node ports listen on [default: all, or loopback in a closed cluster]
        #[arg(long, default_value_if("local_only", "true", "127.0.0.1"), value_name = "ADDRESS", value_delimiter = ',', value_parser = item::<IpAddr>)]
        pub node_port_address: Vec<IpAddr> => Remembered(Address),
        /// Maximum number of pods on this node
        #[arg(long, default_value_t = 250, value_name = "N")]
        pub max_pods: u32 => Remembered,
        /// Loopback port that forwards to a healthy API server; 0: any free one [default: the previous one,
        /// else 6440 or the next free one below]
        #[arg(long, value_name = "PORT")]
        pub forwarder_port: Option<u16> => Remembered,
        /// Directory for new persistent volumes, on another disk for example; remembered for later starts
        /// [default: agent/volumes in the data directory]
        #[arg(long, value_name = "DIR", value_parser = absolute)]
        pub volume_dir: Option<PathBuf> => Stored,
        /// Resolver file that pods get their search domains from, and cluster DNS its name servers; '' for
        /// none [default: /etc/resolv.conf]
        #[arg(long, value_name = "FILE", value_parser = absolute_or_empty)]
        resolv_conf: Option<PathBuf> => Remembered,
        /// How pod traffic leaves the cluster
        #[arg(long, value_name = "WAY", default_value = "auto")]
        pub egress: Egress => Remembered,
        /// How Service traffic reaches its backends [default: auto]
        #[arg(long, value_name = "MODE")]
        pub proxy_mode: Option<ProxyMode> => Remembered,
        /// Cluster size from which this node receives the endpoints only of the Services that it uses
        /// [default: 50]
        #[arg(long, value_name = "NODES")]
        pub on_demand_endpoints: Option<u32> => Remembered,
        /// Unsafe sysctls that pods may set, separated by commas; may end in a wildcard (kernel.msg*)
        #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = sysctls)]
        pub allowed_unsafe_sysctls: Vec<String> => Remembered,
        /// Whether containers without a seccomp profile get RuntimeDefault; false leaves them unconfined
        /// [default: true]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
        pub seccomp_default: Option<bool> => Remembered,
        /// Whether containers of Burstable pods may swap, in proportion to their memory requests [default:
        /// NoSwap]
        #[arg(long, value_name = "BEHAVIOR")]
        pub swap_behavior: Option<SwapBehavior> => Remembered,
        /// Evict pods below these levels, such as 'memory.available<500Mi,nodefs.available<10%'; '' evicts
        /// none [default: 100Mi of memory; 5% of the disk, its inodes and the PIDs, but at most 1Gi, 10000
        /// and 500]
        #[arg(long, value_name = "THRESHOLDS")]
        pub eviction_hard: Option<skiff_node_agent::Thresholds> => Remembered,
        /// How long a pressure condition stays after its cause has gone [default: 30s]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        pub eviction_pressure_transition_period: Option<std::time::Duration> => Remembered,
        /// How long open connections go on after a restart or an upgrade of the agent; 0s turns graceful
        /// restarts off [default: 10m]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        pub drain_timeout: Option<std::time::Duration> => Remembered,
        /// Registry (host or host:port) that may use plain HTTP or an unverified certificate
        #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = registry)]
        pub insecure_registry: Vec<String> => Remembered,
        /// Mirror of a registry (* for all), tried before it: a host, host:port or a URL, with or without a
        /// path
        #[arg(long, value_name = "REGISTRY=MIRROR", value_parser = mirror)]
        pub registry_mirror: Vec<(String, String)> => Remembered,
        /// Service of the cluster that pulls may use as a registry without a verified certificate;
        /// NAMESPACE/* for all of a namespace
        #[arg(long, value_name = "NAMESPACE/NAME", value_delimiter = ',', value_parser = registry_service)]
        pub registry_service: Vec<String> => Remembered,
        /// Mirrors, logins and certificates of registries, as in k3s's registries.yaml
        #[arg(long, value_name = "FILE", value_parser = absolute)]
        pub private_registry: Option<PathBuf> => Remembered(File),
    }
    sections {
        pub ingress: IngressArgs,
        pub kubelet: KubeletArgs,
        pub devices: DeviceArgs,
    }
}

impl NodeArgs {
    /// Returns the resolver file of the node.
    pub fn resolv_conf(&self) -> ResolvConf {
        ResolvConf::new(self.resolv_conf.as_deref())
    }
}
