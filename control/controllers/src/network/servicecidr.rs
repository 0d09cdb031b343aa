//! Accepts added ServiceCIDRs, and keeps each until its last Service is gone.
//!
//! ```text
//! new ─ overlaps nothing ─► finalizer ─► Ready ─ deleted ─► Terminating ─ no Service needs it ─► gone
//! ```
//! The API server allocates only from a range that is ready and not being deleted.

use std::{net::IpAddr, sync::Arc, time::Duration};

use ipnet::{IpNet, Ipv4Subnets};
use k8s_openapi::{
    api::{core::v1::Service, networking::v1::ServiceCIDR},
    apimachinery::pkg::apis::meta::v1::Condition,
};
use skiff_objects::ServiceFacts as _;
use skiff_protocol::names::service_cidr::{self, READY, TERMINATING};
use skiff_resources::value::text;

use crate::{
    Pool,
    lifecycle::node::ranges::{self, PodRange},
    machinery::{
        Client, Context, Error, Key, Object, ObjectController, Outcome, Queue, Wait, client::api_error,
        listen, resource_of,
    },
};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// How often a terminating range is checked for Services. A listener would add a cost to every write of one.
const IN_USE_PERIOD: Duration = Duration::from_secs(5);
/// How often a refused range is checked again.
const REFUSED_PERIOD: Duration = Duration::from_secs(60);

/// The networks of the server's flags, which no range may overlap.
struct Reserved {
    /// The networks of `--cluster-cidr`.
    pods: Vec<IpNet>,
    /// The networks of `--load-balancer-pool`.
    pool: Vec<IpNet>,
}

pub fn controller(client: Client, pod_cidr: &str, pool: Option<&Pool>) -> ObjectController<ServiceCIDR> {
    let queue = listen::queue::<ServiceCIDR>(&client.caches);
    let pods = pod_cidr.split(',').filter_map(|cidr| cidr.parse().ok()).collect();
    let pool = pool.into_iter().flat_map(Pool::ranges);
    let pool = pool
        .flat_map(|(first, last)| Ipv4Subnets::new(first, last, 0).map(IpNet::V4))
        .collect();
    let reserved = Arc::new(Reserved { pods, pool });
    ObjectController::new(client, queue, 1, move |context, range| {
        reconcile(context, range, reserved.clone())
    })
}

async fn reconcile(context: Arc<Context>, range: Arc<ServiceCIDR>, reserved: Arc<Reserved>) -> Outcome {
    let Context { client, queue } = &*context;
    if range.name() == service_cidr::DEFAULT {
        return Ok(None);
    }
    if range.is_terminating() {
        return release(client, queue, &range).await;
    }
    // An accepted range stays so, because Services may depend on it.
    if !is_accepted(&range)
        && let Err(error) = check(client, &reserved, &networks(&range))
    {
        set_ready(client, &range, "False", "Overlap", &error.to_string()).await?;
        return Ok(Some(REFUSED_PERIOD));
    }
    if range.has_finalizer(FINALIZER) {
        let message = "Cluster IPs are allocated from this range";
        set_ready(client, &range, "True", "Configured", message).await?;
    } else {
        let mut new = (*range).clone();
        new.set_finalizer(FINALIZER, true);
        client.patch_if_exists(&*range, &new, "").await?;
    }
    Ok(None)
}

/// Refuses a range that would hide pods, load balancers or nodes.
fn check(client: &Client, reserved: &Reserved, networks: &[IpNet]) -> Result<(), ranges::Error> {
    let caches = &client.caches;
    ranges::check_ordinary(networks)?;
    ranges::check_apart(networks, "pod range", reserved.pods.iter().copied())?;
    ranges::check_apart(networks, "load balancer pool", reserved.pool.iter().copied())?;
    if let Some(namespace) = caches.namespaces.get("", ranges::NAMESPACE) {
        let added = ranges::added(&namespace)?;
        ranges::check_apart(networks, "pod range", added.iter().flat_map(PodRange::networks))?;
    }
    let nodes = caches.nodes.all();
    let addresses = nodes
        .iter()
        .flat_map(|node| &node.status)
        .flat_map(|status| status.addresses.iter().flatten());
    let addresses = addresses.filter_map(|entry| entry.address.parse::<IpAddr>().ok());
    ranges::check_apart(networks, "node address", addresses.map(IpNet::from))
}

/// Removes the finalizer of a terminating range, unless a Service needs the range.
async fn release(client: &Client, queue: &Queue<Key>, range: &ServiceCIDR) -> Outcome {
    if is_accepted(range)
        && let Some(service) = find_user(client, range).await?
    {
        let message = "Services still have cluster IPs in this range; delete them";
        set_ready(client, range, "False", TERMINATING, message).await?;
        let wait = Wait::for_deletion(&format!(
            "the Service {service}, whose cluster IP is in this range"
        ));
        client.note_wait(queue, &range.key(), range, Some(wait));
        return Ok(Some(IN_USE_PERIOD));
    }
    let mut new = range.clone();
    new.set_finalizer(FINALIZER, false);
    client.patch_if_exists(range, &new, "").await?;
    Ok(None)
}

/// Finds a Service with an address that no other range contains.
async fn find_user(client: &Client, range: &ServiceCIDR) -> Result<Option<Key>, Error> {
    let own = networks(range);
    let others = client.caches.service_cidrs.all();
    let staying = others
        .iter()
        .filter(|other| is_accepted(other) && !other.is_terminating());
    let staying = Vec::from_iter(staying.flat_map(|other| networks(other)));
    let has = |all: &[IpNet], ip: &IpAddr| all.iter().any(|network| network.contains(ip));
    let is_only_here = |ip: &IpAddr| has(&own, ip) && !has(&staying, ip);
    for service in client.caches.services.all() {
        if service.cluster_ips().iter().any(is_only_here) {
            return Ok(Some(service.key()));
        }
    }
    // The cache may lack a Service that got its address just before the deletion.
    let resource = resource_of::<Service>();
    let live = client.api.list(resource, "").await;
    let live = live.map_err(api_error("list", resource, "", ""))?;
    let user = live
        .iter()
        .find(|service| service.cluster_ips().iter().any(is_only_here));
    Ok(user.map(|service| {
        Key::new(
            text(service, "metadata.namespace"),
            text(service, "metadata.name"),
        )
    }))
}

async fn set_ready(
    client: &Client,
    range: &ServiceCIDR,
    status: &str,
    reason: &str,
    message: &str,
) -> Result<(), Error> {
    let mut new = range.clone();
    let conditions = new
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    let mut ready = Condition {
        type_: READY.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: client.time(),
        observed_generation: None,
    };
    match conditions.iter_mut().find(|known| known.type_ == READY) {
        Some(known) => {
            if known.status == status {
                ready.last_transition_time = known.last_transition_time.clone();
            }
            *known = ready;
        }
        None => conditions.push(ready),
    }
    client.patch_if_exists(range, &new, "status").await
}

fn networks(range: &ServiceCIDR) -> Vec<IpNet> {
    let cidrs = range.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    cidrs.filter_map(|cidr| cidr.parse().ok()).collect()
}

fn is_accepted(range: &ServiceCIDR) -> bool {
    let mut conditions = range
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|one| service_cidr::shows_acceptance(&one.type_, &one.status, &one.reason))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn a_range_that_would_hide_a_load_balancer_or_a_node_is_refused() {
        let mut cluster = Cluster::new();
        cluster.pool = Some("192.0.2.10-192.0.2.20".parse().unwrap());
        cluster.node("n1", "8");
        cluster
            .api
            .change::<k8s_openapi::api::core::v1::Node>("", "n1", |node| {
                node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "198.51.100.7"}]);
            });
        let cases = [
            ("pool", "192.0.2.16/28", "load balancer pool"),
            ("node", "198.51.100.0/24", "node address"),
            ("free", "192.0.2.32/28", "Cluster IPs are allocated"),
        ];
        for (name, cidr, _) in cases {
            cluster
                .api
                .put::<ServiceCIDR>(json!({"metadata": {"name": name}, "spec": {"cidrs": [cidr]}}));
        }
        cluster.start();
        cluster.settle(Duration::from_secs(30)).await;
        for (name, _, message) in cases {
            let range = cluster.api.one::<ServiceCIDR>("", name).unwrap();
            assert_eq!(is_accepted(&range), name == "free", "{range:?}");
            assert!(json!(range.status).to_string().contains(message), "{range:?}");
        }
    }
}
