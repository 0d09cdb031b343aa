//! Hands the load balancers over to another controller, such as MetalLB, under `--disable servicelb`.
//!
//! First the addresses that this controller has given are removed, because no node will serve them. Then the
//! *marker*, the Service [`DISABLED_MARKER`], is created to tell the nodes that the built-in load balancer is
//! off. From then on a node's address in a status is another controller's, and stays. A new leader repeats
//! whichever step is unfinished.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service, ServiceStatus};
use skiff_protocol::names::load_balancer::{DISABLED_MARKER, LOOPBACK_ADDRESS};

use super::{is_ours, listed, status};
use crate::{
    DeleteOptions,
    machinery::{Client, Key, Object as _, Outcome, Severity, Wait},
};

/// The interval at which the marker's reconcile checks whether all addresses have been removed.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

pub(super) fn marker_key() -> Key {
    Key::new(DISABLED_MARKER.0, DISABLED_MARKER.1)
}

pub(super) fn is_marker(service: &Service) -> bool {
    (service.namespace(), service.name()) == DISABLED_MARKER
}

/// Remembers that the marker has existed, so that no Service loses its address if a user deletes the marker.
#[derive(Default)]
pub(super) struct Handover(AtomicBool);

impl Handover {
    fn is_done(&self, client: &Client) -> bool {
        let has_marker = client.caches.services.get_key(&marker_key()).is_some();
        self.0.fetch_or(has_marker, Relaxed) || has_marker
    }
}

/// Creates or deletes the marker.
#[expect(clippy::disallowed_fields, reason = "it writes the cluster IP")]
pub(super) async fn reconcile_marker(client: &Client, handover: &Handover, is_enabled: bool) -> Outcome {
    let services = &client.caches.services;
    let is_handed_over = handover.is_done(client);
    match services.get_key(&marker_key()) {
        Some(marker) if is_enabled => client.delete(&*marker, DeleteOptions::default()).await?,
        None if !is_enabled => {
            let has_own = |service: &Service| {
                entries(service).any(|entry| is_own(client, is_handed_over, service, entry))
            };
            if services
                .all()
                .iter()
                .any(|service| is_ours(service) && has_own(service))
            {
                return Ok(Some(RECHECK_DELAY));
            }
            let mut marker = Service::default();
            marker.metadata.namespace = Some(DISABLED_MARKER.0.to_owned());
            marker.metadata.name = Some(DISABLED_MARKER.1.to_owned());
            marker.spec.get_or_insert_default().cluster_ip = Some("None".to_owned());
            client.create(&marker).await?;
        }
        _ => {}
    }
    Ok(None)
}

/// Removes this controller's addresses from `status`, which is a copy of the Service's. Returns the wait of a
/// Service that has no other address.
pub(super) fn withdraw(
    client: &Client,
    handover: &Handover,
    service: &Service,
    status: &mut ServiceStatus,
) -> Option<Wait> {
    let is_handed_over = handover.is_done(client);
    let (own, others): (Vec<_>, Vec<_>) = entries(service)
        .cloned()
        .partition(|entry| is_own(client, is_handed_over, service, entry));
    let has_address = !others.is_empty();
    if !own.is_empty() {
        let addresses = Vec::from_iter(own.into_iter().filter_map(|entry| entry.ip)).join(", ");
        let message = format!("Removed {addresses}, because the built-in load balancer is disabled");
        client.event(service, Severity::Normal, "AddressReleased", message);
        status::set_ingress(status, others);
    }
    if has_address {
        return None;
    }
    let message = "Waiting for another controller to assign an address, because the servers run with --disable servicelb.";
    Some(Wait::new("LoadBalancerDisabled", message.to_owned()).urgent())
}

fn entries(service: &Service) -> impl Iterator<Item = &LoadBalancerIngress> {
    let balancers = service.status.iter().flat_map(|status| &status.load_balancer);
    balancers.flat_map(|balancer| balancer.ingress.iter().flatten())
}

/// Whether this controller has written an entry of a Service's status.
fn is_own(client: &Client, is_handed_over: bool, service: &Service, entry: &LoadBalancerIngress) -> bool {
    let Some(ip) = &entry.ip else {
        return false;
    };
    if ip
        .parse()
        .is_ok_and(|address| status::is_assigned(service, address))
    {
        return true;
    }
    if is_handed_over {
        return false;
    }
    client.caches.nodes.all().iter().any(|node| {
        listed(node).iter().any(|listed| listed.address == *ip)
            || node.annotations().get(LOOPBACK_ADDRESS) == Some(ip)
    })
}
