//! Decides whether a pull may take the server at an address for a registry, when no certificate vouches for
//! that server.
//!
//! Everything that the cluster serves counts as a tenant's, unless `--registry-service` allows it. On this
//! machine the table and the proxy know who listens. For the addresses of other nodes, the Services tell.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use skiff_pod_network::local_addresses;
use skiff_support::chain;

use super::{FILE, Policy, RegistryServices, claim::Role, file::Saved, rules::Request, table::Table};
use crate::{
    context::Context,
    services::{
        self,
        claims::{Place, is_exposed_at},
    },
};

/// How long a pull waits for the first lists of Nodes and Services.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a pull does not use a server.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum UntrustedRegistry {
    /// The cluster itself serves the address.
    #[error(
        "a Service, pod, Ingress or Gateway of the cluster listens there, and no certificate shows that it is the registry; \
         if it is, start the node with --registry-service NAMESPACE/NAME; if the registry is a program of a node's machine, \
         give that node --insecure-registry HOST:PORT, which keeps the port for it"
    )]
    Tenant,
    /// The facts are not available.
    #[error("cannot tell whether a Service of the cluster listens there: {0}")]
    Unknown(String),
}

/// The listeners of the cluster that pulls trust.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Trust {
    pub services: RegistryServices,
    /// The hosts of the Ingress that belong to the namespaces of `services`.
    pub ingress_hosts: BTreeSet<String>,
}

impl Trust {
    fn allows(&self, request: &Request, host: &str) -> bool {
        match request.claim.role {
            Role::Own(_) | Role::Registry => true,
            Role::Ingress(_) | Role::ConfiguredIngress(_) => self.ingress_hosts.contains(host),
            role => self.services.allows(&request.owner, role),
        }
    }

    /// Checks an address of this machine. `is_served` says whether a listener of the cluster may get the
    /// connection, or is `None` if that is unknown. A claim alone proves nothing, because a program of the
    /// machine may have been on the port first.
    pub fn check_local(
        &self,
        table: &Table,
        host: &str,
        address: SocketAddr,
        is_served: Option<bool>,
    ) -> Result<(), UntrustedRegistry> {
        let holders = table.granted_on(address.port());
        let holders: Vec<_> = holders
            .filter(|held| {
                held.claim.covers(address.ip()) && !matches!(held.claim.role, Role::Own(_) | Role::Registry)
            })
            .collect();
        let are_allowed = holders.iter().all(|held| self.allows(held, host));
        let is_trusted = match is_served {
            Some(false) => true,
            // A listener that has closed may have no claim any more.
            Some(true) => are_allowed && !holders.is_empty(),
            None => are_allowed,
        };
        if is_trusted {
            Ok(())
        } else {
            Err(UntrustedRegistry::Tenant)
        }
    }

    /// Checks an address that is not this machine's.
    pub fn check_remote<'a>(
        &self,
        table: &Table,
        services: impl Iterator<Item = &'a Service>,
        host: &str,
        address: SocketAddr,
        place: Place<'_>,
    ) -> Result<(), UntrustedRegistry> {
        // Every node serves the Ingress and the Gateways, so this node's claims stand for those of the
        // others.
        let is_there = |held: &&Request| match held.claim.role {
            Role::PoolGateway => held.claim.covers(address.ip()),
            Role::Gateway(_) | Role::Ingress(_) | Role::ConfiguredIngress(_) => place.has_node_ports(),
            _ => false,
        };
        let mut shared = table.granted_on(address.port()).filter(is_there);
        let mut exposed = services.filter(|service| is_exposed_at(service, address, place));
        let is_allowed = |service: &Service| {
            self.services
                .allows_service(&service.namespace().unwrap_or_default(), &service.name_any())
        };
        if !matches!(place, Place::Pod)
            && shared.all(|held| self.allows(held, host))
            && exposed.all(is_allowed)
        {
            Ok(())
        } else {
            Err(UntrustedRegistry::Tenant)
        }
    }
}

/// Checks the server at `address`, which a URL calls `host`, for connections that began at `since` or later.
pub(crate) async fn check_registry(
    context: &Context,
    services: &services::Table,
    host: &str,
    address: SocketAddr,
    since: Instant,
) -> Result<(), UntrustedRegistry> {
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    let ip = address.ip();
    let ports = &context.ports;
    let is_local = is_local(address)?;
    if is_local {
        let mut is_served = None;
        if let Some(proxy) = context.proxy() {
            // An open port of the HTTP proxy is checked first, because it is noted as closed before it stops
            // being open.
            is_served =
                Some(context.http_ports.serves(address).await || proxy.may_have_accepted(address, since));
        }
        let state = ports.state.lock();
        state
            .trust()
            .check_local(&state.table, host, address, is_served)?;
    }
    // In a node of `skiff up --nodes`, a loopback port without a listener leads to the machine. The switch
    // reserves the same registries.
    let leads_to_switch = context
        .config
        .machine
        .as_ref()
        .is_some_and(|machine| ip.is_loopback() || ip == machine.address());
    let is_reserved = || ports.registry_ports().contains(&address.port());
    if is_local && (!leads_to_switch || is_reserved()) {
        return Ok(());
    }
    let mut nodes = context.nodes.subscribe();
    let having = async {
        services.listed().await;
        let nodes = nodes.wait_for(Option::is_some).await.ok()?;
        Some(Vec::from_iter(
            nodes.iter().flatten().filter(|node| node.has(ip)).cloned(),
        ))
    };
    let having = tokio::time::timeout(LIST_TIMEOUT, having).await.ok().flatten();
    let having = having
        .ok_or_else(|| UntrustedRegistry::Unknown("the node has not reached the API yet".to_owned()))?;
    let config = &context.config;
    let network = context.network_now();
    let is_pod = config.cluster_cidr.contains(ip)
        || network.as_ref().is_some_and(|network| network.is_pod_address(ip));
    let is_service =
        config.service_cidr.contains(ip) || network.is_some_and(|network| network.is_service_address(ip));
    let place = if leads_to_switch {
        Place::Switch
    } else if !having.is_empty() {
        Place::Nodes(&having)
    } else if !config.rootless && is_pod {
        Place::Pod
    } else if !config.rootless && is_service {
        Place::ClusterIp
    } else {
        Place::Other
    };
    let all = services.all();
    let state = ports.state.lock();
    state
        .trust()
        .check_remote(&state.table, all.iter().map(AsRef::as_ref), host, address, place)
}

fn is_local(address: SocketAddr) -> Result<bool, UntrustedRegistry> {
    if address.ip().is_loopback() || address.ip().is_unspecified() {
        return Ok(true);
    }
    local_addresses::has(address.ip())
        .map_err(|error| UntrustedRegistry::Unknown(format!("list this machine's addresses: {error}")))
}

/// Checks a server on this machine for another process than the agent, by the holders that the agent has
/// saved in `data_dir`. Blocks.
///
/// # Errors
/// An object of the cluster holds the port and is not allowed, or the file cannot be read.
pub fn check_saved_registry(
    data_dir: &Path,
    host: &str,
    address: SocketAddr,
) -> Result<(), UntrustedRegistry> {
    if !is_local(address)? {
        return Ok(());
    }
    let saved =
        Saved::read(&data_dir.join(FILE)).map_err(|error| UntrustedRegistry::Unknown(chain(&error)))?;
    let saved = saved.unwrap_or_default();
    let mut table = Table::new(Policy::default());
    saved.restore(&mut table);
    saved.trust.check_local(&table, host, address, None)
}
