//! EndpointSlice and Endpoints: the addresses behind a service.
//!
//! [`backends`] turns a Service and its pods into endpoints; [`slices`] fits those into EndpointSlices with
//! as few changes as possible, and [`mirror`] writes them as one Endpoints object for older clients. For a
//! Service without a selector, users write either slices or an Endpoints object, which [`manual`] mirrors
//! into slices.

pub mod backends;
pub mod manual;
pub mod mirror;
pub mod slices;
#[cfg(test)]
mod tests;
mod trigger;
mod withdrawal;
mod zones;

use std::sync::Arc;

use futures::future::try_join_all;
use k8s_openapi::api::{
    core::v1::{Pod, Service},
    discovery::v1::EndpointSlice,
};
use skiff_objects::ServiceFacts as _;
use skiff_protocol::names::{endpoint_slice::SERVICE_NAME, topology::ZONE};

use crate::{
    DeleteOptions,
    machinery::{self, Caches, Client, Error, Key, Object, Outcome, Queue, Wait, Worker, pods, selector},
};
use slices::{MANAGED_BY, MANAGER, Plan};
use trigger::{Triggers, annotate};

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    triggers: Triggers,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.services.keys();
        worker
            .process(&self.queue, 16, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
        listen(&client.caches, &queue);
        zones::listen(&client.caches, &queue);
        queue_slices_of(MANAGER, &client.caches, &queue);
        Self {
            client,
            queue,
            triggers: Triggers::default(),
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        // The garbage collector deletes the slices of a deleted Service.
        let Some(service) = caches.services.get_key(&key) else {
            self.triggers.forget(&key);
            return Ok(None);
        };
        if selector_of(&service).is_none() {
            return Ok(None);
        }
        let existing = caches
            .endpoint_slices
            .owned_by(service.namespace(), service.uid());
        let ours = existing
            .into_iter()
            .filter(|s| !caches.endpoint_slices.is_deleting(s))
            .collect();
        let zone = |node: &str| {
            let node = caches.nodes.get("", node)?;
            node.labels().get(ZONE).cloned()
        };
        let pods = pods_of(caches, &service);
        self.queue.pace(&key, pods.len());
        let mut backends = backends::for_service(&service, &pods, &zone);
        if zones::is_wanted(&service) {
            zones::assign(&caches.nodes.all(), &mut backends.listed);
        }
        let mut plan = withdrawal::plan(caches, &service, backends.listed, ours);
        if service.is_terminating() {
            // The garbage collector may be deleting the Service's slices.
            plan.create.clear();
        } else {
            plan.delete.extend(self.strays(&service).await?);
        }
        let trigger = self.triggers.next(&service, &pods);
        let updated = plan.update.iter_mut().map(|(_, new)| new);
        for slice in updated.chain(&mut plan.create) {
            annotate(&mut slice.metadata, trigger);
        }
        let applied = apply_plan(&self.client, &plan).await;
        let mut wait = Wait::from_failure(
            "FailedToUpdateEndpointSlices",
            "write the EndpointSlices",
            &applied,
        );
        if wait.is_none() && !backends.is_complete {
            let message = "The Service has too many ports to list all of its pods as endpoints, so some get no traffic.";
            wait = Some(Wait::new("EndpointsLeftOut", message.into()).urgent());
        }
        self.client.note_wait(&self.queue, &key, &*service, wait);
        applied.map(|()| None)
    }

    /// Returns the Service's slices that have no owner, such as those of an earlier Service of this name.
    /// Their addresses would get traffic forever.
    async fn strays(&self, service: &Service) -> Result<Vec<Arc<EndpointSlice>>, Error> {
        let namespace = service.namespace();
        let name = service.name();
        let strays = self.client.caches.endpoint_slices.orphans(namespace, |labels| {
            labels.get(SERVICE_NAME).is_some_and(|s| s == name)
                && labels.get(MANAGED_BY).is_some_and(|m| m == MANAGER)
        });
        if !strays.is_empty() {
            // The cache may not show yet that the Service is orphaning these slices.
            let live = self.client.live::<Service>(namespace, name).await?;
            if live.is_none_or(|live| live.is_terminating()) {
                return Err(Error::Wait("the service is being deleted"));
            }
        }
        Ok(strays)
    }
}

/// Queues the Service of a slice that `manager` manages when another client changes or deletes the slice.
fn queue_slices_of(manager: &'static str, caches: &Caches, queue: &Arc<Queue<Key>>) {
    let queue = queue.clone();
    caches.endpoint_slices.listen(move |old, new| {
        for slice in [old, new].into_iter().flatten() {
            if slice.labels().get(MANAGED_BY).is_some_and(|m| m == manager)
                && let Some(service) = slice.labels().get(SERVICE_NAME)
            {
                queue.add(Key::new(slice.namespace(), service));
            }
        }
    });
}

async fn apply_plan(client: &Client, plan: &Plan) -> Result<(), Error> {
    let updates = plan.update.iter().map(|(old, new)| client.patch(&**old, new, ""));
    try_join_all(updates).await?;
    try_join_all(plan.create.iter().map(|slice| client.create(slice))).await?;
    let deletes = plan
        .delete
        .iter()
        .map(|slice| client.delete(&**slice, DeleteOptions::default()));
    try_join_all(deletes).await?;
    Ok(())
}

/// Queues the services that a change of a service or a pod touches.
fn listen(caches: &Arc<Caches>, queue: &Arc<Queue<Key>>) {
    machinery::listen::own_keys::<Service>(caches, queue);
    let q = queue.clone();
    caches.listen::<Pod>(move |caches, old, new| {
        let Some(pod) = new.or(old) else { return };
        if let (Some(old), Some(new)) = (old, new)
            && !backends::differ(old, new)
        {
            return;
        }
        if !old.into_iter().chain(new).any(|pod| pods::has_address(pod)) {
            return;
        }
        let relabelled = old.filter(|old| old.labels() != pod.labels());
        for labels in relabelled.into_iter().chain([pod]).map(|pod| pod.labels()) {
            for service in caches.services.with_any(pod.namespace(), labels) {
                if selector_of(&service).is_some_and(|wanted| selector::matches_map(wanted, labels)) {
                    q.add(service.key());
                }
            }
        }
    });
}

/// Returns the selector of a Service whose endpoints this controller manages.
fn selector_of(service: &Service) -> Option<&std::collections::BTreeMap<String, String>> {
    if service.is_external_name() {
        return None;
    }
    service.spec.as_ref()?.selector.as_ref().filter(|s| !s.is_empty())
}

/// Returns the selected pods that have an address.
fn pods_of(caches: &Caches, service: &Service) -> Vec<Arc<Pod>> {
    let Some(wanted) = selector_of(service) else {
        return Vec::new();
    };
    caches
        .pods
        .with_all_where(service.namespace(), wanted, |pod| pod.has_address)
}
