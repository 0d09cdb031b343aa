//! Routes the accepted ServiceCIDRs. They are watched only once a Service has a cluster IP outside the first
//! range, so most clusters pay nothing for them.

use std::{collections::BTreeSet, time::Duration};

use ipnet::IpNet;
use k8s_openapi::api::{core::v1::Service, networking::v1::ServiceCIDR};
use kube::ResourceExt as _;
use skiff_objects::ServiceFacts as _;
use skiff_pod_network::PodNetwork;
use skiff_protocol::names::service_cidr;
use skiff_support::chain;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};

use super::ServiceCache;
use crate::{context::Context, mirror::Mirror};

/// The longest time for which the first list holds up the changes of Services.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Ranges {
    /// The accepted networks of each ServiceCIDR; `None` until they are needed.
    mirror: Option<Mirror<ServiceCIDR, Vec<IpNet>>>,
    /// Whether the mirror has a change that is yet to be routed.
    is_outdated: bool,
    retry: Option<Instant>,
}

impl Ranges {
    /// Waits until [`Self::update`] has work. The call can be cancelled.
    pub async fn changed(&mut self) {
        let Some(mirror) = &mut self.mirror else {
            return std::future::pending().await;
        };
        tokio::select! {
            () = mirror.changed() => {}
            () = sleep_until(self.retry.unwrap_or_else(Instant::now)), if self.retry.is_some() => {}
        }
        self.retry = None;
        self.is_outdated = true;
    }

    /// Starts the watch if it is needed, and routes what has changed. The Services that this may affect are
    /// added to `dirty`.
    pub async fn update(
        &mut self,
        context: &Context,
        network: &PodNetwork,
        cache: &ServiceCache,
        dirty: &mut BTreeSet<String>,
    ) {
        let is_outside = |service: &Service| {
            let first = context.config.service_cidr;
            service
                .cluster_ips()
                .into_iter()
                .any(|address| !first.contains(address))
        };
        if self.mirror.is_none() {
            let has_saved = !network.added_service_ranges().is_empty();
            let mut changed = dirty.iter().filter_map(|name| cache.services.get(name));
            if !has_saved && !changed.any(|service| is_outside(service)) {
                return;
            }
            self.mirror = Some(Mirror::all(context.node.client.clone(), accepted_networks));
            if !has_saved {
                // The wait only spares the first Service an event about its address.
                let _ = timeout(LIST_TIMEOUT, self.changed()).await;
            }
        }
        if !std::mem::take(&mut self.is_outdated) {
            return;
        }
        let Some(known) = self.mirror.as_ref().and_then(|mirror| mirror.store.listed()) else {
            return;
        };
        let ranges = Vec::from_iter(BTreeSet::from_iter(known.values().flatten().copied()));
        if ranges == network.added_service_ranges() {
            return;
        }
        info!(?ranges, "the added Service ranges have changed");
        if let Err(error) = network.set_added_service_ranges(ranges).await {
            warn!(error = chain(&error), "failed to route the added Service ranges");
            self.retry = Some(Instant::now() + RETRY_DELAY);
            return;
        }
        let affected = cache.services.iter().filter(|(_, service)| is_outside(service));
        dirty.extend(affected.map(|(name, _)| name.clone()));
    }
}

fn accepted_networks(range: ServiceCIDR) -> Vec<IpNet> {
    let mut conditions = range
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let is_accepted =
        conditions.any(|one| service_cidr::shows_acceptance(&one.type_, &one.status, &one.reason));
    if !is_accepted || range.name_any() == service_cidr::DEFAULT {
        return Vec::new();
    }
    let cidrs = range.spec.and_then(|spec| spec.cidrs).into_iter().flatten();
    cidrs.filter_map(|cidr| cidr.parse().ok()).collect()
}
