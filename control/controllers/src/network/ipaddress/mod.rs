//! Keeps an IPAddress for each cluster IP of a Service. These objects show the allocation; the API server
//! does not read them.

use std::{fmt, net::IpAddr, sync::Arc, time::Duration};

use k8s_openapi::{
    api::{
        core::v1::Service,
        networking::v1::{IPAddress, IPAddressSpec, ParentReference},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use skiff_objects::ServiceFacts as _;

use crate::{
    DeleteOptions,
    machinery::{self, Client, Key, Object, Outcome, Queue, Worker},
};

const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const ALLOCATOR: &str = "ipallocator.k8s.io";
const FAMILY: &str = "ipaddress.kubernetes.io/ip-family";
/// The retry interval while the IPAddress of the previous Service with that address is being deleted.
const RETRY: Duration = Duration::from_secs(1);

/// An address, and the Service that has or had it.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Claim {
    address: IpAddr,
    service: Key,
}

impl machinery::queue::QueueKey for Claim {
    fn tenant(&self) -> &str {
        &self.service.namespace
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.address, self.service)
    }
}

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Claim>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let caches = &self.client.caches;
        let all = || {
            let services = caches.services.all();
            let objects = caches.ip_addresses.all();
            let recorded = objects.iter().filter_map(|object| recorded(object));
            services
                .iter()
                .flat_map(|service| claims(service))
                .chain(recorded)
                .collect()
        };
        worker
            .process(&self.queue, 8, all, |claim| self.reconcile(claim))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<Claim>> = Arc::new(Queue::default());
        let q = queue.clone();
        client.caches.services.listen(move |old, new| {
            let services = old.into_iter().chain(new);
            services
                .flat_map(|service| claims(service))
                .for_each(|claim| q.add(claim));
        });
        let q = queue.clone();
        client.caches.ip_addresses.listen(move |old, new| {
            let objects = old.into_iter().chain(new);
            objects
                .filter_map(|object| recorded(object))
                .for_each(|claim| q.add(claim));
        });
        Self { client, queue }
    }

    async fn reconcile(&self, claim: Claim) -> Outcome {
        let caches = &self.client.caches;
        let service = caches.services.get_key(&claim.service);
        let is_held = service.is_some_and(|service| claims(&service).contains(&claim));
        let Some(object) = caches.ip_addresses.get("", &claim.address.to_string()) else {
            if is_held {
                self.client.create(&ip_address(&claim)).await?;
            }
            return Ok(None);
        };
        match recorded(&object) {
            Some(recorded) if recorded == claim && !is_held => {
                self.client.delete(&*object, DeleteOptions::default()).await?;
            }
            Some(recorded) if recorded != claim && is_held => return Ok(Some(RETRY)),
            _ => {}
        }
        Ok(None)
    }
}

/// Returns a claim for each cluster IP.
fn claims(service: &Service) -> Vec<Claim> {
    service
        .cluster_ips()
        .into_iter()
        .map(|address| Claim {
            address,
            service: service.key(),
        })
        .collect()
}

/// `None` for an IPAddress that this controller does not manage.
fn recorded(object: &IPAddress) -> Option<Claim> {
    let manager = object.metadata.labels.as_ref()?.get(MANAGED_BY)?;
    let parent = &object.spec.parent_ref;
    let service = Key::new(parent.namespace.clone()?, &parent.name);
    let address = object.name().parse().ok()?;
    (manager == ALLOCATOR).then_some(Claim { address, service })
}

fn ip_address(Claim { address, service }: &Claim) -> IPAddress {
    let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
    let labels = [(MANAGED_BY, ALLOCATOR), (FAMILY, family)];
    IPAddress {
        metadata: ObjectMeta {
            name: Some(address.to_string()),
            labels: Some(labels.map(|(key, value)| (key.into(), value.into())).into()),
            ..ObjectMeta::default()
        },
        spec: IPAddressSpec {
            parent_ref: ParentReference {
                group: None,
                resource: "services".into(),
                namespace: Some(service.namespace.clone()),
                name: service.name.clone(),
            },
        },
    }
}
