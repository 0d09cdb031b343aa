//! Writes `status.loadBalancer.ingress` of the Ingresses that the nodes serve.
//!
//! Each node publishes its listeners in an annotation of its Node. All Ingresses get the same list, so one reconcile covers them all.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::{
    core::v1::Node,
    networking::v1::{Ingress, IngressClass, IngressLoadBalancerIngress, IngressPortStatus},
};
use parking_lot::Mutex;
use serde::Deserialize;
use skiff_ingress_rules::class::{BUILT_IN_CLASS, CLASS_ANNOTATION, Class, DEFAULT_ANNOTATION, is_built_in};
use skiff_names::ingress::LISTENERS;

use crate::{
    machinery::{self, Client, Object, Outcome, Queue, Worker},
    network::loadbalancer,
};

/// Every node receives every status, so its size must not grow with the cluster.
const MAX_ADDRESSES: usize = 64;
/// The pause after a reconcile that wrote, so that nodes which start to listen together cause few writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
const KEY: &str = "all";

type Addresses = Arc<[IngressLoadBalancerIngress]>;

/// The value of a Node's [`LISTENERS`] annotation.
#[derive(Deserialize)]
struct Listeners {
    http: Option<SocketAddr>,
    https: Option<SocketAddr>,
}

/// The controller.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<&'static str>>,
    /// The status last given to each Ingress, by uid, to tell it from another controller's when the class changes.
    written: Mutex<HashMap<String, Addresses>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        worker
            .process(&self.queue, 1, || vec![KEY], |_| self.reconcile())
            .await;
    }
}

impl Controller {
    /// Registers its listeners.
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<&'static str>> = Arc::new(Queue::default());
        let q = queue.clone();
        client.caches.ingresses.listen(move |old, new| {
            let [old, new] = [old, new].map(|one| one.map(|one| (one.uid(), class_name(one), status(one))));
            if old != new {
                q.add(KEY);
            }
        });
        let q = queue.clone();
        client.caches.ingress_classes.listen(move |_, _| q.add(KEY));
        let q = queue.clone();
        client.caches.nodes.listen(move |old, new| {
            let [old, new] = [old, new].map(|node| node.map(|node| listeners(node)).unwrap_or_default());
            if old != new {
                q.add(KEY);
            }
        });
        Self {
            client,
            queue,
            written: Mutex::default(),
        }
    }

    async fn reconcile(&self) -> Outcome {
        let caches = &self.client.caches;
        let ingresses = caches.ingresses.all();
        if ingresses.is_empty() {
            self.written.lock().clear();
            return Ok(None);
        }
        let classes = caches.ingress_classes.all();
        let classes: Vec<_> = classes
            .iter()
            .map(|object| (object.name(), class(object)))
            .collect();
        let is_disabled = classes.iter().all(|(name, _)| *name != BUILT_IN_CLASS);
        let (addresses, none) = (addresses(&caches.nodes.all()), Addresses::default());
        let mut before = std::mem::take(&mut *self.written.lock());
        let (mut outcome, mut wrote) = (Ok(None), false);
        for ingress in ingresses {
            let (named, current) = (class_name(&ingress), status(&ingress));
            let previous = before.remove(ingress.uid());
            let is_served = is_built_in(named, classes.iter().copied());
            let is_stale =
                previous.as_deref() == Some(current) || is_disabled && named == Some(BUILT_IN_CLASS);
            let wanted = match (is_served, is_stale) {
                (true, _) => &addresses,
                (false, true) => &none,
                (false, false) => continue,
            };
            let mut given = is_served.then(|| wanted.clone());
            if **wanted != *current {
                let mut new = (*ingress).clone();
                let balancer = new
                    .status
                    .get_or_insert_default()
                    .load_balancer
                    .get_or_insert_default();
                balancer.ingress = (!wanted.is_empty()).then(|| wanted.to_vec());
                wrote = true;
                if let Err(error) = self.client.patch(&*ingress, &new, "status").await {
                    (outcome, given) = (Err(error), previous);
                }
            }
            self.written
                .lock()
                .extend(given.map(|given| (ingress.uid().to_owned(), given)));
        }
        if wrote {
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
        outcome
    }
}

fn class(class: &IngressClass) -> Class {
    let controller = class.spec.as_ref().and_then(|spec| spec.controller.as_deref());
    Class::new(
        controller,
        class.annotations().get(DEFAULT_ANNOTATION).map(String::as_str),
    )
}

fn class_name(ingress: &Ingress) -> Option<&str> {
    let named = ingress
        .spec
        .as_ref()
        .and_then(|spec| spec.ingress_class_name.as_ref());
    named
        .or(ingress.annotations().get(CLASS_ANNOTATION))
        .map(String::as_str)
}

fn status(ingress: &Ingress) -> &[IngressLoadBalancerIngress] {
    let balancer = ingress
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    balancer
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default()
}

/// Returns where clients reach a node's listeners; nothing for a node that is not Ready or that load balancers exclude.
fn listeners(node: &Node) -> Vec<SocketAddr> {
    let published = node.annotations().get(LISTENERS);
    let Some(Ok(Listeners { http, https })) = published.map(|json| serde_json::from_str(json)) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for ip in loadbalancer::addresses(node)
        .into_iter()
        .filter_map(|ip| ip.parse::<IpAddr>().ok())
    {
        for listener in http.into_iter().chain(https) {
            if !listener.ip().is_unspecified() {
                found.push(SocketAddr::new(listener.ip().to_canonical(), listener.port()));
            } else if listener.is_ipv6() || ip.is_ipv4() {
                found.push(SocketAddr::new(ip, listener.port()));
            }
        }
    }
    found
}

fn addresses(nodes: &[Arc<Node>]) -> Addresses {
    let mut ports: BTreeMap<IpAddr, BTreeSet<u16>> = BTreeMap::new();
    for listener in nodes.iter().flat_map(|node| listeners(node)) {
        ports.entry(listener.ip()).or_default().insert(listener.port());
    }
    let port = |port: u16| IngressPortStatus {
        port: port.into(),
        protocol: "TCP".into(),
        error: None,
    };
    let entry = |(ip, ports): (IpAddr, BTreeSet<u16>)| IngressLoadBalancerIngress {
        ip: Some(ip.to_string()),
        ports: Some(ports.into_iter().map(port).collect()),
        hostname: None,
    };
    ports.into_iter().take(MAX_ADDRESSES).map(entry).collect()
}
