//! Endpoints: the predecessor of EndpointSlices, one object per Service.

use std::{collections::HashSet, sync::Arc};

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use parking_lot::Mutex;
use skiff_objects::ServiceFacts as _;

use super::{
    backends::{self, Backend, Port},
    listen, pods_of, selector_of, slices,
    trigger::{Triggers, annotate},
};
use crate::{
    DeleteOptions,
    machinery::{self, Caches, Client, Key, Object, Outcome, Queue, Worker, listen::own_keys},
};

/// Annotation: `truncated` when there are more addresses than the object may hold.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
const MAX_ADDRESSES: usize = 1000;

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    triggers: Triggers,
    /// The UIDs of Endpoints whose Service was deleted.
    abandoned: Arc<Mutex<HashSet<String>>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let caches = &self.client.caches;
        let all = || [caches.services.keys(), caches.endpoints.keys()].concat();
        worker
            .process(&self.queue, 16, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
        // This listener is registered first, so that a deletion is recorded before its key is queued.
        let abandoned = track_abandoned(&client.caches);
        listen(&client.caches, &queue);
        own_keys::<Endpoints>(&client.caches, &queue);
        Self {
            client,
            queue,
            triggers: Triggers::default(),
            abandoned,
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let existing = caches.endpoints.get_key(&key);
        let Some(service) = caches.services.get_key(&key) else {
            self.triggers.forget(&key);
            // Endpoints have no owner reference. Those that other clients created may exist before their
            // Service, and must stay.
            let is_due = |e: &Arc<Endpoints>| {
                e.labels().get(MANAGED_BY).is_some_and(|m| m == MANAGER)
                    || self.abandoned.lock().contains(e.uid())
            };
            // The cache may not show yet that the Service was recreated. A live read checks, because nothing
            // could restore a user's Endpoints.
            if let Some(endpoints) = existing.filter(is_due)
                && self
                    .client
                    .live::<Service>(&key.namespace, &key.name)
                    .await?
                    .is_none()
            {
                self.client.delete(&*endpoints, DeleteOptions::default()).await?;
            }
            return Ok(None);
        };
        if selector_of(&service).is_none() {
            return Ok(None);
        }
        let pods = pods_of(caches, &service);
        self.queue.pace(&key, pods.len());
        let backends = backends::for_service(&service, &pods, &|_| None).listed;
        let trigger = self.triggers.next(&service, &pods);
        let Some(mut new) = plan(&service, &backends, existing.as_deref()) else {
            return Ok(None);
        };
        annotate(&mut new.metadata, trigger);
        match existing {
            Some(old) => {
                self.client.patch(&*old, &new, "").await?;
            }
            None => {
                self.client.create(&new).await?;
            }
        }
        Ok(None)
    }
}

/// Returns a set that holds the UID of each Endpoints object from the deletion of its Service until its own
/// deletion.
fn track_abandoned(caches: &Arc<Caches>) -> Arc<Mutex<HashSet<String>>> {
    let abandoned: Arc<Mutex<HashSet<String>>> = Arc::default();
    let uids = abandoned.clone();
    caches.listen::<Service>(move |caches, old, new| {
        if let (Some(service), None) = (old, new) {
            let mut uids = uids.lock();
            if let Some(endpoints) = caches.endpoints.get_key(&service.key()) {
                uids.insert(endpoints.uid().to_owned());
            }
        }
    });
    let uids = abandoned.clone();
    caches.endpoints.listen(move |old, new| {
        if let Some(gone) = old.filter(|old| new.is_none_or(|new| new.uid() != old.uid())) {
            uids.lock().remove(gone.uid());
        }
    });
    abandoned
}

/// Returns the object to write, or `None` if it is up to date.
fn plan(service: &Service, backends: &[Backend], existing: Option<&Endpoints>) -> Option<Endpoints> {
    let family = backends::families(service)[0];
    let publish_all = service
        .spec
        .as_ref()
        .is_some_and(|s| s.publish_not_ready_addresses == Some(true));
    // Terminating pods are left out, unless the Service publishes unready addresses.
    let shown = backends
        .iter()
        .filter(|b| b.family == family && (publish_all || !b.terminating));
    let headless = service.is_headless();
    let has_ports = service
        .spec
        .iter()
        .flat_map(|s| &s.ports)
        .any(|ports| !ports.is_empty());
    let shown = shown.filter(|b| (headless && !has_ports) || !b.ports.is_empty());
    let mut by_address: Vec<&Backend> = shown.collect();
    by_address.sort_by(|a, b| (!a.ready, &a.address).cmp(&(!b.ready, &b.address)));
    let truncated = by_address.len() > MAX_ADDRESSES;
    by_address.truncate(MAX_ADDRESSES);

    let some = |members: &[&Backend], is_ready: bool| {
        let members = members.iter().filter(|backend| backend.ready == is_ready);
        Some(members.map(|backend| address(backend)).collect::<Vec<_>>()).filter(|list| !list.is_empty())
    };
    let subset = |((_, ports), members): ((_, Vec<Port>), Vec<&Backend>)| EndpointSubset {
        addresses: some(&members, true),
        not_ready_addresses: some(&members, false),
        ports: Some(ports.iter().map(port).collect::<Vec<_>>()).filter(|p| !p.is_empty()),
    };
    let subsets: Vec<EndpointSubset> = backends::by_ports(by_address).into_iter().map(subset).collect();

    let mut labels = slices::inherited_labels(service);
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    let mut new = existing.cloned().unwrap_or_default();
    new.metadata.name.clone_from(&service.metadata.name);
    new.metadata.namespace.clone_from(&service.metadata.namespace);
    new.metadata.labels = Some(labels);
    new.subsets = Some(subsets);
    let annotations = new.metadata.annotations.get_or_insert_default();
    if truncated {
        annotations.insert(OVER_CAPACITY.into(), "truncated".into());
    } else {
        annotations.remove(OVER_CAPACITY);
    }
    if existing.is_some_and(|e| normal(e) == normal(&new)) {
        return None;
    }
    Some(new)
}

fn normal(endpoints: &Endpoints) -> Endpoints {
    let mut endpoints = endpoints.clone();
    endpoints.subsets = endpoints.subsets.filter(|s| !s.is_empty());
    endpoints.metadata.annotations = endpoints.metadata.annotations.filter(|a| !a.is_empty());
    endpoints
}

fn port(port: &Port) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()).filter(|n| !n.is_empty()),
        protocol: Some(port.protocol.clone()),
        port: port.port,
        app_protocol: port.app_protocol.clone(),
    }
}

fn address(backend: &Backend) -> EndpointAddress {
    EndpointAddress {
        hostname: backend.hostname.clone(),
        ip: backend.address.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.target_ref()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Api, machinery::Recorder, testing::Cluster};

    #[test]
    fn endpoints_over_the_capacity_are_truncated_and_marked() {
        let service: Service =
            serde_json::from_value(json!({"spec": {"ports": [{"port": 80, "targetPort": 80}]}})).unwrap();
        let pod = |number: usize| {
            let ip = format!("10.0.{}.{}", number / 250, number % 250 + 1);
            let status = json!({"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}]});
            Arc::new(serde_json::from_value(json!({"spec": {"containers": []}, "status": status})).unwrap())
        };
        for (count, mark) in [(MAX_ADDRESSES, None), (MAX_ADDRESSES + 1, Some("truncated"))] {
            let pods = Vec::from_iter((0..count).map(pod));
            let endpoints = plan(
                &service,
                &backends::for_service(&service, &pods, &|_| None).listed,
                None,
            )
            .unwrap();
            assert_eq!(
                endpoints.annotations().get(OVER_CAPACITY).map(String::as_str),
                mark
            );
            let listed = endpoints.subsets.unwrap().remove(0).not_ready_addresses;
            assert_eq!(listed.unwrap().len(), MAX_ADDRESSES);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn endpoints_stay_if_only_the_cache_lacks_their_service() {
        let cluster = Cluster::new();
        let object = json!({"metadata": {"namespace": "default", "name": "web"}});
        cluster.api.put::<Service>(object.clone());
        let endpoints = cluster.api.put::<Endpoints>(object);
        // No watch feeds these caches.
        let api: Arc<dyn Api> = cluster.api.clone();
        let caches = Arc::new(Caches::default());
        caches.endpoints.written(&json!(endpoints)).unwrap();
        assert!(caches.endpoints.get_key(&endpoints.key()).is_some());
        let recorder = Recorder::new(cluster.clock.clone(), Arc::default());
        let controller = Controller::new(Client::new(MANAGER, api, caches, recorder, cluster.clock.clone()));
        controller.abandoned.lock().insert(endpoints.uid().to_owned());
        controller.reconcile(endpoints.key()).await.unwrap();
        assert_eq!(cluster.api.all::<Endpoints>().len(), 1);
    }
}
