//! The claims that follow from the node's configuration. A bound socket protects a port only while its
//! process runs, so these claims hold whether or not anything listens.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::MetadataExt as _,
    time::Duration,
};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use skiff_netns_proxy::{Handover, Protocol};
use skiff_node_client::NodeContext;
use skiff_pod_network::{
    AddressChanges,
    local_addresses::{self, LocalAddresses},
};

use super::{
    OWN, Policy,
    claim::{Claim, Greeting, Purpose, Role},
    table::Table,
};
use crate::{config::Config, context::Context, peers};

/// The API's default port, which is reserved on every node because a server may be started beside it at any
/// time.
const DEFAULT_API_PORT: u16 = 6443;
/// The port at which kube-proxy answers the health checks of load balancers.
pub(crate) const PROXY_HEALTH_PORT: u16 = 10256;
/// The owner of the ports that [`follow_registries`] reserves.
pub(super) const REGISTRIES: &str = "registries";
/// The least time between two lookups of the registries' names.
const LOOKUP_PAUSE: Duration = Duration::from_secs(30);

/// Returns a claim on a TCP port of skiff's own.
pub(super) fn tcp(ip: Option<IpAddr>, port: u16, purpose: Purpose) -> Claim {
    Claim::new(Role::Own(purpose), Protocol::Tcp, ip, port)
}

/// Returns the claims for the ports of a machine's programs: those that pods reach on loopback, and the
/// `registries` that have an address of this machine. A registry usually listens on all addresses, so it
/// could not start beside a listener on any of them.
pub fn for_programs(shared_ports: &[u16], registries: &[(String, u16)]) -> Vec<Claim> {
    let shared = shared_ports
        .iter()
        .map(|port| tcp(None, *port, Purpose::SharedWithPods));
    // If the addresses cannot be read, the port is reserved.
    let is_here = |host: &str| {
        host.parse()
            .is_ok_and(|ip| local_addresses::has(ip).unwrap_or(true))
    };
    let registries = registries.iter().filter(|(host, _)| is_here(host));
    shared
        .chain(registries.map(|(_, port)| registry(*port)))
        .collect()
}

fn registry(port: u16) -> Claim {
    Claim::new(Role::Registry, Protocol::Tcp, None, port)
}

/// Reserves the ports of the configured registries that a name, or an address that appears later, shows to be
/// on this machine. A reservation lasts until the agent ends. Returns when there is no other registry left.
pub(crate) async fn follow_registries(context: &Context) {
    let mut elsewhere = context.config.registries.addresses.clone();
    let mut claims = Vec::new();
    if elsewhere.is_empty() {
        return;
    }
    let changes = AddressChanges::subscribe();
    loop {
        let mut is_certain = changes.is_ok();
        for (host, port) in std::mem::take(&mut elsewhere) {
            match is_on_this_machine(&host).await {
                Ok(true) => claims.push(registry(port)),
                found => {
                    is_certain &= found.is_ok();
                    elsewhere.push((host, port));
                }
            }
        }
        context.ports.claim(REGISTRIES, claims.clone());
        context.commit_ports().await;
        context.ports.changed.notify_one();
        match &changes {
            _ if elsewhere.is_empty() => return,
            Ok(changes) if is_certain => changes.changed().await,
            _ => {}
        }
        tokio::time::sleep(LOOKUP_PAUSE).await;
    }
}

async fn is_on_this_machine(host: &str) -> io::Result<bool> {
    let mut resolved = tokio::net::lookup_host((host, 0)).await?;
    let local = LocalAddresses::read()?;
    Ok(resolved.any(|address| local.contains(address.ip())))
}

/// Returns the claims for skiff's listeners and the machine's programs that the configuration names.
fn configured(config: &Config) -> Vec<Claim> {
    let tunnel = peers::port(&config.data_dir);
    let own = &config.own_ports;
    let mut claims = vec![
        Claim::new(Role::Own(Purpose::Tunnel), Protocol::Udp, None, tunnel),
        tcp(None, tunnel, Purpose::Relay),
        tcp(None, PROXY_HEALTH_PORT, Purpose::ProxyHealth),
    ];
    let servers = own.servers.iter().chain([&DEFAULT_API_PORT]);
    claims.extend(servers.map(|port| tcp(None, *port, Purpose::Api)));
    claims.extend(
        own.kubelet
            .map(|port| tcp(own.kubelet_address, port, Purpose::Kubelet)),
    );
    claims.extend(
        own.forwarder
            .map(|port| tcp(Some(Ipv4Addr::LOCALHOST.into()), port, Purpose::Forwarder)),
    );
    claims.extend(for_programs(
        &config.loopback.shared_ports,
        &config.registries.addresses,
    ));
    claims
}

/// Returns the configured claims, and those for the ports that the running agent has chosen.
pub(super) fn for_agent(config: &Config, node: &NodeContext, kubelet_port: u16) -> Vec<Claim> {
    let mut claims = configured(config);
    claims.push(tcp(
        Some(node.forwarder.ip()),
        node.forwarder.port(),
        Purpose::Forwarder,
    ));
    if kubelet_port != 0 {
        claims.push(tcp(
            config.own_ports.kubelet_address,
            kubelet_port,
            Purpose::Kubelet,
        ));
    }
    claims.extend(
        node.local_server()
            .map(|server| tcp(None, server.port(), Purpose::Api)),
    );
    claims
}

/// Returns the claim for a port of the Ingress, if a flag names it.
pub(crate) fn for_ingress(config: &Config, greeting: Greeting) -> Option<Claim> {
    let ingress = &config.ingress;
    let port = if greeting == Greeting::Tls {
        ingress.https_port
    } else {
        ingress.http_port
    };
    Some(Claim::new(
        Role::ConfiguredIngress(greeting),
        Protocol::Tcp,
        ingress.address,
        port?,
    ))
}

pub(super) fn policy(config: &Config) -> Policy {
    Policy {
        is_local_only: config.loopback.is_local_only,
        registry_services: config.registries.services.clone(),
    }
}

/// Closes inherited listeners on skiff's own ports, which an older agent or one with other flags may have
/// given to a Service.
pub fn release_inherited(config: &Config, handover: &mut Handover) {
    let host = match std::fs::metadata("/proc/self/ns/net") {
        Ok(host) => host,
        Err(error) => {
            tracing::warn!(%error, "cannot identify the network namespace of inherited listeners");
            return;
        }
    };
    let mut table = Table::new(policy(config));
    let mut claims = configured(config);
    // A listener that was there before a registry was configured keeps its port.
    claims.retain(|claim| claim.role != Role::Registry);
    table.set(OWN, claims);
    handover.release(host.ino(), |address| {
        let claim = Claim::new(Role::HostPort, Protocol::Tcp, Some(address.ip()), address.port());
        table.ask("inherited", claim).is_err()
    });
}

/// Returns the ports of the API servers among `slices` that run at one of `own_addresses`.
pub(super) fn server_ports(slices: &[&EndpointSlice], own_addresses: &[IpAddr]) -> BTreeSet<u16> {
    let is_here = |slice: &&&EndpointSlice| {
        let addresses = slice
            .endpoints
            .iter()
            .flatten()
            .flat_map(|endpoint| &endpoint.addresses);
        let mut addresses = addresses.filter_map(|address| address.parse().ok());
        addresses.any(|address| own_addresses.contains(&address))
    };
    let ports = slices
        .iter()
        .filter(is_here)
        .flat_map(|slice| slice.ports.iter().flatten());
    ports.filter_map(|port| port.port?.try_into().ok()).collect()
}
