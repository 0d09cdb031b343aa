//! This machine's node: its name, and the configuration of its agent.

pub mod image_cache;
pub mod readiness;
pub mod volumes;

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use ipnet::Ipv4Net;

use crate::{
    host::host_name,
    join::NodeCredentials,
    paths::Paths,
    settings::{FixedSettings, NodeArgs, ProxyMode, SwapBehavior, agent_range, values::dns_label},
};

/// Checks the settings of a node against its machine, and returns the registries of `--private-registry`.
pub fn check_settings(node: &NodeArgs) -> anyhow::Result<skiff_image::Registries> {
    node.resolv_conf().read()?;
    image_cache::from_environment()?;
    let trusted = node.ingress.config().trusted_proxies;
    if !trusted.is_empty() {
        let local = skiff_node_agent::local_addresses::LocalAddresses::read()?;
        if let Some(own) = local
            .stable()
            .find(|ip| trusted.iter().any(|range| range.contains(ip)))
        {
            eprintln!(
                "skiff: warning: --ingress-trusted-proxy includes {own}, from which this node's pods connect, so each of them can \
                 claim any client address; name only the proxy, and let one on this machine connect to 127.0.0.1"
            );
        }
    }
    crate::private_registry::read(node.private_registry.as_deref())
}

/// Refuses the labels with which the API would not let a node register.
pub fn check_labels<'a>(keys: impl Iterator<Item = &'a String>) -> Result<()> {
    for key in keys {
        ensure!(
            !skiff_control::is_restricted_node_label(key),
            "a node may not give itself the label {key}: set it with `kubectl label node`"
        );
    }
    Ok(())
}

/// Returns the cluster DNS address: by convention the tenth of the Service CIDR.
fn dns_address(service_cidr: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(service_cidr.network().to_bits() + 10)
}

/// Returns the node name: the given one, else the one it joined with, else the host name as a DNS name.
pub fn name(given: Option<&str>, paths: &Paths) -> Result<String> {
    let name = if let Some(name) = given {
        name.to_owned()
    } else if let Some(joined) = NodeCredentials::load_unless_corrupt(paths)? {
        joined.node
    } else {
        host_name()?.to_lowercase().replace('_', "-")
    };
    // A dot may stand wherever a hyphen may.
    ensure!(
        dns_label(&name.replace('.', "-")).is_ok(),
        "{name:?} is not a valid node name: use at most 63 lower-case letters, digits, '-' and '.'; give --node-name"
    );
    Ok(name)
}

/// Returns the agent's settings without those that only a running agent needs: its name, its key, its
/// loopback settings, its mounts, and the registries file.
pub fn agent_config(paths: &Paths, node: &NodeArgs, fixed: &FixedSettings) -> skiff_node_agent::Config {
    skiff_node_agent::Config {
        data_dir: paths.data.join("agent"),
        run_dir: paths.run.join("agent"),
        volume_dir: node.volume_dir.clone(),
        kubeconfig: paths.node_kubeconfig(),
        key: String::new(),
        node_name: String::new(),
        node_ip: node.node_ip,
        lan: crate::topology::attachment(paths),
        labels: node.node_label.clone(),
        taints: node.node_taint.clone(),
        machine: None,
        cluster_domain: fixed.cluster_domain.clone(),
        cluster_dns: dns_address(fixed.service_cidr.v4),
        resolv_conf: node.resolv_conf(),
        cluster_cidr: agent_range(fixed.cluster_cidr),
        service_cidr: agent_range(fixed.service_cidr),
        node_port_addresses: node.node_port_address.clone(),
        loopback: skiff_node_agent::LoopbackConfig::default(),
        max_pods: node.max_pods,
        forwarder_port: node.forwarder_port,
        server_ports: Vec::new(),
        egress: node.egress.mode(),
        userspace_proxy: node.proxy_mode == Some(ProxyMode::Userspace),
        on_demand_endpoints: node.on_demand_endpoints,
        restart: skiff_node_agent::RestartConfig::default(),
        ingress: node.ingress.config(),
        kubelet: node.kubelet.config(),
        devices: node.devices.config(),
        allowed_unsafe_sysctls: node.allowed_unsafe_sysctls.clone(),
        seccomp_default: node.seccomp_default.unwrap_or(true),
        limited_swap: node.swap_behavior == Some(SwapBehavior::LimitedSwap),
        eviction: skiff_node_agent::EvictionConfig {
            hard: node.eviction_hard.clone().unwrap_or_default(),
            transition_period: node
                .eviction_pressure_transition_period
                .unwrap_or(skiff_node_agent::EvictionConfig::DEFAULT_TRANSITION_PERIOD),
        },
        insecure_registries: node.insecure_registry.clone(),
        registry_services: node.registry_service.clone(),
        mirrors: node.registry_mirror.clone(),
        registries: skiff_image::Registries::default(),
        image_cache: None,
        is_temporary: false,
        upgrades: None,
        system_logs: None,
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
        let name = |given| name(given, &paths);
        assert_eq!(name(Some("n-1.example")).unwrap(), "n-1.example");
        assert!(name(Some("N1")).is_err());
        assert!(name(Some("-n")).is_err());
        assert_ne!(name(None).unwrap(), "known");
        let identity = pki::Identity {
            certificate_pem: String::new(),
            key_pem: rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .serialize_pem(),
        };
        let server = pki::ServerEndpoint::only("https://127.0.0.1:6443");
        let kubeconfig = pki::kubeconfig("", &[server], pki::CLUSTER, "system:node:known", &identity);
        pki::write_private(&paths.node_kubeconfig(), &kubeconfig).unwrap();
        assert_eq!(name(None).unwrap(), "known");
        assert_eq!(name(Some("new")).unwrap(), "new");
    }

    #[test]
    fn dns_is_the_tenth_service_address() {
        assert_eq!(
            dns_address("10.96.0.0/16".parse().unwrap()),
            Ipv4Addr::new(10, 96, 0, 10)
        );
    }
}
