//! Settings that are fixed at a cluster's first start, and the values derived from them.

use std::{
    net::{IpAddr, Ipv4Addr, UdpSocket},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use skiff_control::{DualRange, Pool, pod_ranges::PodRange};
use skiff_node_agent::{HostRoutes, virtual_ip};
use skiff_support::versioned::{Format, FormatError};

use crate::{
    cli::{AgentArgs, NodeArgs, ServerArgs},
    join::NodeCredentials,
    paths::Paths,
    ranges::{PODS, SERVICES, choose},
};

/// Settings that stored objects depend on: a later start with different ones would invalidate those objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FixedSettings {
    pub cluster_cidr: DualRange,
    pub service_cidr: DualRange,
    pub cluster_domain: String,
}

/// The settings' file in the data directory.
const FILE: &str = "cluster.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "copy it from another machine of this cluster or from a backup. Or delete it and start a server with the cluster's \
             original --cluster-cidr, --service-cidr and --cluster-domain, or an agent with --join",
};

impl FixedSettings {
    /// Compares the settings with the recorded ones, or records them at the first start.
    pub fn check(args: &ServerArgs, data: &Path) -> Result<Self> {
        let first = Self::read(data)?;
        let known = first.clone().unwrap_or_else(|| Self::proposed(args, data));
        let now = Self {
            cluster_cidr: args.cluster_cidr.map_or(known.cluster_cidr, |cidr| cidr.trunc()),
            service_cidr: args.service_cidr.map_or(known.service_cidr, |cidr| cidr.trunc()),
            cluster_domain: args.cluster_domain.clone().unwrap_or(known.cluster_domain),
        };
        now.validate()?;
        if let Some(mask) = args.node_cidr_mask_size {
            PodRange::new(&now.cluster_cidr.to_string(), mask)
                .with_context(|| format!("--node-cidr-mask-size {mask}"))?;
        }
        for range in args.load_balancer_pool.iter().flat_map(Pool::ranges) {
            ensure!(
                !overlaps(range, now.cluster_cidr.v4) && !overlaps(range, now.service_cidr.v4),
                "--load-balancer-pool has {}-{}, which is inside the cluster (--cluster-cidr {}, --service-cidr {})",
                range.0,
                range.1,
                now.cluster_cidr,
                now.service_cidr
            );
        }
        if let Some(address) = args.virtual_ip {
            ensure!(
                !now.cluster_cidr.v4.contains(&address) && !now.service_cidr.v4.contains(&address),
                "--virtual-ip {address} is inside the cluster (--cluster-cidr {}, --service-cidr {})",
                now.cluster_cidr,
                now.service_cidr
            );
        }
        if let Some(first) = first {
            ensure!(
                first == now,
                "this cluster was started with --cluster-cidr {} --service-cidr {} --cluster-domain {}: give the same, \
                 or start a new one after `skiff down --purge`",
                first.cluster_cidr,
                first.service_cidr,
                first.cluster_domain
            );
            return Ok(now);
        }
        now.record(data)?;
        Ok(now)
    }

    /// Returns the defaults for a data directory without recorded settings. Its ranges avoid the host's networks and name servers,
    /// unless it holds a restored store, whose objects may have addresses of the usual ones.
    pub fn proposed(args: &ServerArgs, data: &Path) -> Self {
        if data.join("store").exists() {
            return Self::default();
        }
        let host = HostRoutes::read().unwrap_or_default();
        let servers = skiff_node_agent::name_servers(Path::new("/etc/resolv.conf"));
        let pick = |candidates: [Ipv4Net; 4], other: Option<DualRange>| {
            // A given range that overlaps the default is reported as an error, not worked around.
            let other = other.map(|other| IpNet::from(other.v4));
            let mut taken: Vec<IpNet> = servers.iter().map(|server| server.ip().into()).collect();
            if choose(candidates, &host, &taken) != candidates[0] {
                taken.extend(other);
            }
            choose(candidates, &host, &taken).into()
        };
        Self {
            cluster_cidr: pick(PODS, args.service_cidr),
            service_cidr: pick(SERVICES, args.cluster_cidr),
            ..Self::default()
        }
    }

    /// Describes how the ranges overlap networks of this host, if they do.
    pub fn overlap(&self) -> Option<String> {
        let host = HostRoutes::read().ok()?;
        host.describe_overlap(ranges(self.cluster_cidr), ranges(self.service_cidr))
    }

    fn validate(&self) -> Result<()> {
        let Self {
            cluster_cidr,
            service_cidr,
            ..
        } = self;
        ensure!(
            cluster_cidr.v4.prefix_len() <= 24,
            "--cluster-cidr {cluster_cidr} is smaller than one node's /24"
        );
        ensure!(
            service_cidr.v4.prefix_len() <= 28,
            "--service-cidr {service_cidr} has fewer than 16 addresses"
        );
        ensure!(
            !cluster_cidr.overlaps(*service_cidr),
            "--cluster-cidr {cluster_cidr} and --service-cidr {service_cidr} overlap"
        );
        ensure!(
            cluster_cidr.v6.is_some() == service_cidr.v6.is_some(),
            "--cluster-cidr {cluster_cidr} and --service-cidr {service_cidr}: give both an IPv6 range, or neither"
        );
        if let Some((pods, services)) = cluster_cidr.v6.zip(service_cidr.v6) {
            let nodes = 24 - cluster_cidr.v4.prefix_len();
            ensure!(
                pods.prefix_len() + nodes <= 64,
                "--cluster-cidr {cluster_cidr}: the IPv6 range (a /64 per node) fits fewer nodes than the IPv4 \
                 range (a /24 per node); make it a /{}",
                64 - nodes
            );
            // As in Kubernetes, the range may have up to 2^20 addresses.
            ensure!(
                (108..=124).contains(&services.prefix_len()),
                "--service-cidr {service_cidr}: the IPv6 range must be between a /108 and a /124"
            );
        }
        Ok(())
    }

    /// Saves the settings, for later starts to compare with.
    pub fn record(&self, data: &Path) -> Result<()> {
        let path = data.join(FILE);
        skiff_control::pki::write_private(&path, &FORMAT.encode(self))?;
        Ok(())
    }

    /// Reads the settings of the first start, or those that the server sent when this node joined. Returns `None` if there are neither.
    pub fn read(data: &Path) -> Result<Option<Self>, FormatError> {
        FORMAT.read(&data.join(FILE))
    }

    /// Fails if an agent's flags differ from its server's settings.
    pub fn check_agent_args(&self, args: &AgentArgs) -> Result<()> {
        let agrees = args
            .cluster_cidr
            .is_none_or(|cidr| cidr.trunc() == self.cluster_cidr)
            && args
                .service_cidr
                .is_none_or(|cidr| cidr.trunc() == self.service_cidr)
            && args
                .cluster_domain
                .as_ref()
                .is_none_or(|domain| *domain == self.cluster_domain);
        ensure!(
            agrees,
            "the server has --cluster-cidr {} --service-cidr {} --cluster-domain {}: leave these options out, the agent \
             learns them when it joins",
            self.cluster_cidr,
            self.service_cidr,
            self.cluster_domain
        );
        Ok(())
    }

    /// Copies the settings into a server's arguments.
    pub fn apply_to(&self, args: &mut ServerArgs) {
        args.cluster_cidr = Some(self.cluster_cidr);
        args.service_cidr = Some(self.service_cidr);
        args.cluster_domain = Some(self.cluster_domain.clone());
    }
}

/// Whether a range, given by its first and last address, overlaps a network.
fn overlaps((first, last): (Ipv4Addr, Ipv4Addr), network: Ipv4Net) -> bool {
    first <= network.broadcast() && network.network() <= last
}

impl Default for FixedSettings {
    fn default() -> Self {
        Self {
            cluster_cidr: PODS[0].into(),
            service_cidr: SERVICES[0].into(),
            cluster_domain: "cluster.local".into(),
        }
    }
}

/// Returns the cluster DNS address: by convention the tenth of the Service CIDR.
pub fn dns_address(service_cidr: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(service_cidr.network().to_bits() + 10)
}

/// Returns the source address of the route to `to`, at which peers reach this machine: never a virtual IP. Sends nothing.
pub fn address_towards(to: IpAddr) -> Option<IpAddr> {
    route_source(to).and_then(virtual_ip::own_address)
}

/// Whether an interface of this machine has `address`.
pub fn is_assigned(address: IpAddr) -> bool {
    route_source(address) == Some(address)
}

fn route_source(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        std::net::Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|a| !a.is_unspecified())
}

/// Returns the source address of the default route, or loopback on a machine without a network.
pub fn default_address() -> IpAddr {
    // 192.0.2.1 is reserved for documentation (RFC 5737); only its route is looked up.
    address_towards(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1))).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

pub fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("read the host name")?;
    Ok(name.to_string_lossy().into_owned())
}

/// Returns the node name: the given one, else the one it joined with, else the host name as a DNS name.
pub fn node_name(given: Option<&str>, paths: &Paths) -> Result<String> {
    let known = || {
        NodeCredentials::load(paths)
            .ok()
            .flatten()
            .map(|joined| joined.node)
    };
    let name = match given.map(str::to_owned).or_else(known) {
        Some(name) => name,
        None => host_name()?.to_lowercase().replace('_', "-"),
    };
    let valid = !name.is_empty()
        && name.len() <= 63
        && name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.')
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.ends_with(|c: char| c.is_ascii_alphanumeric());
    ensure!(
        valid,
        "{name:?} is not a valid node name: use at most 63 lower-case letters, digits, '-' and '.'; give --node-name"
    );
    Ok(name)
}

/// Returns the agent's settings without those that only a running agent needs: its name, its key, its use of loopback, and the
/// registries file.
pub fn agent_config(paths: &Paths, node: &NodeArgs, fixed: &FixedSettings) -> skiff_node_agent::Config {
    skiff_node_agent::Config {
        data_dir: paths.data.join("agent"),
        run_dir: paths.run.join("agent"),
        volume_dir: node.volume_dir.clone(),
        kubeconfig: paths.node_kubeconfig(),
        key: String::new(),
        node_name: String::new(),
        node_ip: node.node_ip,
        lan: crate::local_nodes::attachment(paths),
        labels: node.node_label.clone(),
        taints: node.node_taint.clone(),
        cluster_domain: fixed.cluster_domain.clone(),
        cluster_dns: dns_address(fixed.service_cidr.v4),
        cluster_cidr: ranges(fixed.cluster_cidr),
        service_cidr: ranges(fixed.service_cidr),
        node_port_addresses: node.node_port_address.clone(),
        loopback: skiff_node_agent::LoopbackConfig::default(),
        max_pods: node.max_pods,
        forwarder_port: node.forwarder_port,
        server_ports: Vec::new(),
        egress: node.egress.mode(),
        userspace_proxy: node.proxy_mode == crate::cli::ProxyMode::Userspace,
        on_demand_endpoints: node.on_demand_endpoints,
        restart: skiff_node_agent::RestartConfig::default(),
        ingress: node.ingress.config(),
        kubelet: node.kubelet.config(),
        devices: node.devices.config(),
        allowed_unsafe_sysctls: node.allowed_unsafe_sysctls.clone(),
        seccomp_default: node.seccomp_default.unwrap_or(true),
        limited_swap: node.swap_behavior == Some(crate::cli::SwapBehavior::LimitedSwap),
        eviction: skiff_node_agent::EvictionConfig {
            hard: node.eviction_hard.clone().unwrap_or_default(),
            transition_period: node
                .eviction_pressure_transition_period
                .unwrap_or(skiff_node_agent::EvictionConfig::DEFAULT_TRANSITION_PERIOD),
        },
        insecure_registries: node.insecure_registry.clone(),
        mirrors: node.registry_mirror.clone(),
        registries: skiff_image::Registries::default(),
    }
}

/// Converts a range to the agent's type; the agent shares no code with the control plane.
fn ranges(range: DualRange) -> skiff_node_agent::DualRange {
    skiff_node_agent::DualRange {
        v4: range.v4,
        v6: range.v6,
    }
}

#[cfg(test)]
mod tests {
    use skiff_control::pki;

    use super::*;

    #[test]
    fn a_node_keeps_its_name_and_has_that_of_its_host_at_first() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::resolve(Some(dir.path().into()), Some("/tmp/r".into())).unwrap();
        let name = |given| node_name(given, &paths);
        assert_eq!(name(Some("n-1.example")).unwrap(), "n-1.example");
        assert!(name(Some("N1")).is_err());
        assert!(name(Some("-n")).is_err());
        assert_ne!(name(None).unwrap(), "known");
        let identity = pki::Identity {
            certificate_pem: String::new(),
            key_pem: rcgen::KeyPair::generate().unwrap().serialize_pem(),
        };
        let place = pki::ServerEndpoint::only("https://127.0.0.1:6443");
        let kubeconfig = pki::kubeconfig("", &[place], pki::CLUSTER, "system:node:known", &identity);
        pki::write_private(&paths.node_kubeconfig(), &kubeconfig).unwrap();
        assert_eq!(name(None).unwrap(), "known");
        assert_eq!(name(Some("new")).unwrap(), "new");
    }

    #[test]
    fn the_second_family_has_room_for_every_node_and_comes_with_both_ranges() {
        let check = |pods: &str, services: &str| {
            let fixed = FixedSettings {
                cluster_cidr: pods.parse().unwrap(),
                service_cidr: services.parse().unwrap(),
                ..FixedSettings::default()
            };
            fixed.validate().map_err(|error| error.to_string())
        };
        let (pods, services) = ("10.42.0.0/16,fd00:42::/56", "10.43.0.0/16,fd00:43::/112");
        assert_eq!(check(pods, services), Ok(()));
        assert!(check(pods, "10.43.0.0/16").is_err_and(|text| text.contains("or neither")));
        assert!(
            check("10.42.0.0/16,fd00:42::/57", services).is_err_and(|text| text.contains("make it a /56"))
        );
        assert!(check(pods, "10.43.0.0/16,fd00:43::/64").is_err_and(|text| text.contains("/108")));
        assert!(check(pods, "10.43.0.0/16,fd00:42::/112").is_err_and(|text| text.contains("overlap")));
    }

    #[test]
    fn dns_is_the_tenth_service_address() {
        assert_eq!(
            dns_address("10.96.0.0/16".parse().unwrap()),
            Ipv4Addr::new(10, 96, 0, 10)
        );
    }
}
