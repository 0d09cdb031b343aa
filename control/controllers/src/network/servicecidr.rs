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
        self, Client, Error, Key, Object, Outcome, Queue, Wait, Worker, client::api_error, listen,
        resource_of,
    },
};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// How often a terminating range is checked for Services. A listener would add a cost to every write of one.
const IN_USE_PERIOD: Duration = Duration::from_secs(5);
/// How often a refused range is checked again.
const REFUSED_PERIOD: Duration = Duration::from_secs(60);

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    /// The networks of `--cluster-cidr`.
    pod_networks: Vec<IpNet>,
    /// The networks of `--load-balancer-pool`.
    pool_networks: Vec<IpNet>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.service_cidrs.keys();
        worker
            .process(&self.queue, 1, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client, pod_cidr: &str, pool: Option<&Pool>) -> Self {
        let queue = Arc::default();
        listen::own_keys::<ServiceCIDR>(&client.caches, &queue);
        let pod_networks = pod_cidr.split(',').filter_map(|cidr| cidr.parse().ok()).collect();
        let pool = pool.into_iter().flat_map(Pool::ranges);
        let pool_networks = pool
            .flat_map(|(first, last)| Ipv4Subnets::new(first, last, 0).map(IpNet::V4))
            .collect();
        Self {
            pool_networks,
            client,
            queue,
            pod_networks,
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let range = self.client.caches.service_cidrs.get_key(&key);
        let Some(range) = range.filter(|range| range.name() != service_cidr::DEFAULT) else {
            return Ok(None);
        };
        if range.is_terminating() {
            return self.release(&range).await;
        }
        // An accepted range stays so, because Services may depend on it.
        if !is_accepted(&range)
            && let Err(error) = self.check(&networks(&range))
        {
            self.set_ready(&range, "False", "Overlap", &error.to_string())
                .await?;
            return Ok(Some(REFUSED_PERIOD));
        }
        if range.has_finalizer(FINALIZER) {
            let message = "Cluster IPs are allocated from this range";
            self.set_ready(&range, "True", "Configured", message).await?;
        } else {
            let mut new = (*range).clone();
            new.set_finalizer(FINALIZER, true);
            self.client.patch_if_exists(&*range, &new, "").await?;
        }
        Ok(None)
    }

    /// Refuses a range that would hide pods, load balancers or nodes.
    fn check(&self, networks: &[IpNet]) -> Result<(), ranges::Error> {
        let caches = &self.client.caches;
        ranges::check_ordinary(networks)?;
        ranges::check_apart(networks, "pod range", self.pod_networks.iter().copied())?;
        ranges::check_apart(networks, "load balancer pool", self.pool_networks.iter().copied())?;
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
    async fn release(&self, range: &ServiceCIDR) -> Outcome {
        if is_accepted(range)
            && let Some(service) = self.find_user(range).await?
        {
            let message = "Services still have cluster IPs in this range; delete them";
            self.set_ready(range, "False", TERMINATING, message).await?;
            let wait = Wait::of_deletion(&format!(
                "the Service {service}, whose cluster IP is in this range"
            ));
            self.client
                .note_wait(&self.queue, &range.key(), range, Some(wait));
            return Ok(Some(IN_USE_PERIOD));
        }
        let mut new = range.clone();
        new.set_finalizer(FINALIZER, false);
        self.client.patch_if_exists(range, &new, "").await?;
        Ok(None)
    }

    /// Finds a Service with an address that no other range contains.
    async fn find_user(&self, range: &ServiceCIDR) -> Result<Option<Key>, Error> {
        let own = networks(range);
        let others = self.client.caches.service_cidrs.all();
        let staying = others
            .iter()
            .filter(|other| is_accepted(other) && !other.is_terminating());
        let staying = Vec::from_iter(staying.flat_map(|other| networks(other)));
        let has = |all: &[IpNet], ip: &IpAddr| all.iter().any(|network| network.contains(ip));
        let is_only_here = |ip: &IpAddr| has(&own, ip) && !has(&staying, ip);
        for service in self.client.caches.services.all() {
            if service.cluster_ips().iter().any(is_only_here) {
                return Ok(Some(service.key()));
            }
        }
        // The cache may lack a Service that got its address just before the deletion.
        let resource = resource_of::<Service>();
        let live = self.client.api.list(resource, "").await;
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
        &self,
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
            last_transition_time: self.client.time(),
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
        self.client.patch_if_exists(range, &new, "status").await
    }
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
