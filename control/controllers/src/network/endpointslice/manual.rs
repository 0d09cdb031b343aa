//! Mirrors into EndpointSlices the Endpoints that a user wrote for a Service without a selector, such as one
//! for a database outside the cluster. Proxies read only slices.
//!
//! Source: Kubernetes, "Service", EndpointSlice mirroring; its `endpointslicemirroring` controller.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    core::v1::{EndpointAddress, EndpointPort, Endpoints, Service},
    discovery::v1::{Endpoint, EndpointConditions},
};
use skiff_resources::validate::names;

use super::{
    apply_plan,
    backends::Port,
    queue_slices_of,
    slices::{Group, arrange, common},
    trigger::LAST_CHANGE,
};
use crate::{
    earlier_releases::name_if_valid,
    machinery::{Client, Context, Object, ObjectController, Outcome, listen},
};

const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Label: `true` on Endpoints whose author writes slices too.
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Annotation of Endpoints that are only a leader election lock.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that slices do not inherit.
const UNMIRRORED: [&str; 2] = [LAST_CHANGE, "kubectl.kubernetes.io/last-applied-configuration"];
/// Most addresses of a subset that get into slices.
const MAX_ADDRESSES: usize = 1000;

pub fn controller(client: Client) -> ObjectController<Endpoints> {
    let queue = listen::queue::<Endpoints>(&client.caches);
    listen::own_keys::<Service>(&client.caches, &queue);
    queue_slices_of(MANAGER, &client.caches, &queue);
    ObjectController::new(client, queue, 16, reconcile)
}

async fn reconcile(context: Arc<Context>, endpoints: Arc<Endpoints>) -> Outcome {
    let client = &context.client;
    let caches = &client.caches;
    // The garbage collector deletes the slices of deleted Endpoints.
    if endpoints.is_terminating() {
        return Ok(None);
    }
    let mut existing = caches
        .endpoint_slices
        .owned_by(endpoints.namespace(), endpoints.uid());
    existing.retain(|slice| !caches.endpoint_slices.is_deleting(slice));
    let service = caches.services.get_key(&endpoints.key());
    let groups = if service.is_some_and(|s| is_manual(&s, &endpoints)) {
        groups(&endpoints)
    } else {
        BTreeMap::new()
    };
    let mut common = common(&*endpoints, MANAGER, endpoints.labels().clone());
    let annotations = common.annotations.insert(endpoints.annotations().clone());
    annotations.retain(|key, _| !UNMIRRORED.contains(&key.as_str()));
    apply_plan(client, &arrange(&common, groups, existing)).await?;
    Ok(None)
}

/// Whether this user-written object defines the Service's endpoints.
fn is_manual(service: &Service, endpoints: &Endpoints) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_none_or(BTreeMap::is_empty)
        && endpoints.labels().get(SKIP).is_none_or(|skip| skip != "true")
        && !endpoints.annotations().contains_key(LEADER)
}

fn groups(endpoints: &Endpoints) -> BTreeMap<Group, Vec<Endpoint>> {
    let mut groups: BTreeMap<Group, Vec<Endpoint>> = BTreeMap::new();
    for subset in endpoints.subsets.iter().flatten() {
        let ports: Vec<Port> = subset.ports.iter().flatten().map(port).collect();
        let ready = subset.addresses.iter().flatten().map(|a| (a, true));
        let others = subset.not_ready_addresses.iter().flatten().map(|a| (a, false));
        for (address, ready) in ready.chain(others).take(MAX_ADDRESSES) {
            let family = if address.ip.contains(':') { "IPv6" } else { "IPv4" };
            let group = groups.entry((family, ports.clone())).or_default();
            group.push(endpoint(address, ready));
        }
    }
    groups
}

fn port(port: &EndpointPort) -> Port {
    Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        port: port.port,
        app_protocol: name_if_valid(&port.app_protocol, names::qualified_name),
    }
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            ..EndpointConditions::default()
        }),
        hostname: name_if_valid(&address.hostname, names::dns1123_label),
        node_name: name_if_valid(&address.node_name, names::dns1123_subdomain),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}
