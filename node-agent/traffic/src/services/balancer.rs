//! Tells the `loadbalancer` controller, by annotations of the Node, which LoadBalancer services this node can
//! listen for, which addresses of the pool it cannot get packets for, and which `externalIPs` it can serve.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use skiff_protocol::names::load_balancer::{
    LOCAL_ADDRESSES, LOOPBACK_ADDRESS, LOWEST_PORT, MISSING_ADDRESSES, SERVED,
};
use tokio::sync::watch;

use super::{
    convert::{self, NodeLocation},
    machine::Machine,
};
use crate::{
    annotation::{self, Annotations},
    context::Context,
    lowest_unprivileged_port,
};

/// A machine with more addresses lists none, because every node receives every Node.
const MAX_LOCAL_ADDRESSES: usize = 128;

/// Returns the lowest port that the agent and its pods may bind in the host's network namespace.
pub(super) fn lowest_port(context: &Context) -> u16 {
    if context.config.rootless {
        lowest_unprivileged_port()
    } else {
        0
    }
}

/// The services that this node can listen for.
#[derive(Default)]
pub(super) struct Balancers {
    /// UIDs by service name.
    served: BTreeMap<String, String>,
    /// The addresses of the pool that the machine neither has nor can announce, by service name.
    missing: BTreeMap<String, IpAddr>,
    /// The names of the services that have `externalIPs`.
    with_external_ips: BTreeSet<String>,
    annotations: watch::Sender<Option<Annotations>>,
}

impl Balancers {
    /// Starts the task that writes the annotations.
    pub fn start(context: &Arc<Context>) -> Self {
        let balancers = Self::default();
        annotation::publish(context, balancers.annotations.subscribe(), Annotations::clone);
        balancers
    }

    /// Records the UID of a service that can be served, or that it cannot.
    pub fn set(&mut self, name: &str, uid: Option<String>) {
        match uid {
            Some(uid) => self.served.insert(name.to_owned(), uid),
            None => self.served.remove(name),
        };
    }

    /// Records whether packets for a service's address from the pool can arrive at this node.
    pub async fn check_pool_address(
        &mut self,
        context: &Context,
        name: &str,
        service: Option<&Service>,
        location: &NodeLocation,
    ) {
        self.missing.remove(name);
        let from_pool = service.filter(|service| convert::is_from_pool(service));
        let address = from_pool.and_then(|service| convert::balancer_addresses(service).next());
        let Some(IpAddr::V4(address)) = address.filter(|ip| !location.machine.has(*ip)) else {
            return;
        };
        let can_announce = match context.network_now() {
            _ if context.config.rootless || location.is_excluded => false,
            // The announcer reports its own failures, so they are no reason for a second warning.
            Some(network) => network.is_on_link(address).await.unwrap_or(true),
            None => true,
        };
        if !can_announce {
            self.missing.insert(name.to_owned(), address.into());
        }
    }

    /// Records whether a service has `externalIPs`.
    pub fn note_external_ips(&mut self, name: &str, service: Option<&Service>) {
        if service.is_some_and(|service| convert::external_ips(service).next().is_some()) {
            self.with_external_ips.insert(name.to_owned());
        } else {
            self.with_external_ips.remove(name);
        }
    }

    /// Returns the value of [`LOCAL_ADDRESSES`]. A machine without any address has failed to list them.
    fn local_addresses(&self, machine: &Machine) -> Option<String> {
        if self.with_external_ips.is_empty() || !(1..=MAX_LOCAL_ADDRESSES).contains(&machine.ranges.len()) {
            return None;
        }
        let ranges: BTreeSet<_> = machine.ranges.iter().map(ToString::to_string).collect();
        Some(Vec::from_iter(ranges).join(","))
    }

    /// Publishes the recorded services in the Node's annotations.
    pub fn publish(&self, context: &Context, machine: &Machine) {
        let uids: Vec<&str> = self.served.values().map(String::as_str).collect();
        let missing: BTreeSet<_> = self.missing.values().map(IpAddr::to_string).collect();
        let missing = Vec::from_iter(missing).join(",");
        let new = Some(
            [
                (MISSING_ADDRESSES, Some(missing).filter(|list| !list.is_empty())),
                (LOCAL_ADDRESSES, self.local_addresses(machine)),
                (SERVED, Some(uids.join(","))),
                (LOWEST_PORT, Some(lowest_port(context).to_string())),
                (
                    LOOPBACK_ADDRESS,
                    context.config.loopback.published_at.map(|ip| ip.to_string()),
                ),
            ]
            .into(),
        );
        self.annotations
            .send_if_modified(|known| std::mem::replace(known, new) != *known);
    }
}
