//! Fits backends into EndpointSlices, changing as few slices as possible.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use k8s_openapi::{
    api::{
        core::v1::Service,
        discovery::v1::{
            Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
        },
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use skiff_objects::ServiceFacts as _;
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;
pub use skiff_protocol::names::service::HEADLESS;

pub use super::backends::MAX_ENDPOINTS;
use super::backends::{self, Backend, Port};
use crate::machinery::{Object, selector::Labels};

/// Label: the controller that manages a slice.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// This controller's value of [`MANAGED_BY`].
pub const MANAGER: &str = "endpointslice-controller.k8s.io";

/// The slices to write and delete.
#[derive(Debug, Default)]
pub struct Plan {
    pub create: Vec<EndpointSlice>,
    pub update: Vec<(Arc<EndpointSlice>, EndpointSlice)>,
    pub delete: Vec<Arc<EndpointSlice>>,
}

/// The address family and ports that all endpoints of a slice share.
pub type Group = (&'static str, Vec<Port>);

/// Plans the slices of a service with a selector. One without endpoints keeps one empty slice per family, so
/// that watchers see "none".
pub fn plan(service: &Service, backends: &[Backend], existing: Vec<Arc<EndpointSlice>>) -> Plan {
    let mut groups: BTreeMap<Group, Vec<Endpoint>> = BTreeMap::new();
    for (group, members) in backends::by_ports(backends) {
        groups.insert(
            group,
            members
                .into_iter()
                .map(|backend| endpoint(service, backend))
                .collect(),
        );
    }
    for family in backends::families(service) {
        if !groups.keys().any(|(f, _)| *f == family) {
            groups.insert((family, Vec::new()), Vec::new());
        }
    }
    arrange(
        &common(service, MANAGER, inherited_labels(service)),
        groups,
        existing,
    )
}

/// Returns the labels that a Service passes on to its slices and its Endpoints.
pub fn inherited_labels(service: &Service) -> Labels {
    let mut labels = service.labels().clone();
    labels.remove(HEADLESS);
    if service.is_headless() {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels
}

/// Builds the metadata of a Service's slices. `owner` has the Service's name, and its deletion deletes them.
pub fn common(owner: &impl Object, manager: &str, mut labels: Labels) -> ObjectMeta {
    labels.insert(SERVICE_NAME.into(), owner.name().into());
    labels.insert(MANAGED_BY.into(), manager.into());
    ObjectMeta {
        generate_name: Some(format!("{}-", owner.name())),
        namespace: owner.metadata().namespace.clone(),
        labels: Some(labels),
        owner_references: Some(vec![owner.controller_reference()]),
        ..ObjectMeta::default()
    }
}

/// Distributes endpoints over slices. Endpoints stay in their slice; new ones fill slices that change anyway,
/// then slices with room, then new slices. A group without endpoints has one empty slice.
pub fn arrange(
    common: &ObjectMeta,
    groups: BTreeMap<Group, Vec<Endpoint>>,
    existing: Vec<Arc<EndpointSlice>>,
) -> Plan {
    let mut plan = Plan::default();
    let mut slices: BTreeMap<Group, Vec<Arc<EndpointSlice>>> = BTreeMap::new();
    let manager = |metadata: &ObjectMeta| metadata.labels.as_ref()?.get(MANAGED_BY).cloned();
    let mut ours = existing;
    ours.retain(|s| manager(&s.metadata) == manager(common));
    ours.sort_by_key(|s| s.key());
    for slice in ours {
        match group_of(&slice).filter(|g| groups.contains_key(g)) {
            Some(group) => slices.entry(group).or_default().push(slice),
            None => plan.delete.push(slice),
        }
    }
    for (group, endpoints) in groups {
        let existing = slices.remove(&group).unwrap_or_default();
        fit(common, &group, endpoints, existing, &mut plan);
    }
    reuse(&mut plan);
    plan
}

/// Turns a create and a delete into one update, so that a Service's only slice keeps its name.
fn reuse(plan: &mut Plan) {
    for old in std::mem::take(&mut plan.delete) {
        match plan
            .create
            .iter()
            .position(|new| new.address_type == old.address_type)
        {
            Some(index) => {
                let new = replacing(&old, plan.create.swap_remove(index));
                plan.update.push((old, new));
            }
            None => plan.delete.push(old),
        }
    }
}

/// Gives `new` the identity of `old`, and its annotations unless `new` sets them.
fn replacing(old: &EndpointSlice, mut new: EndpointSlice) -> EndpointSlice {
    new.metadata = ObjectMeta {
        labels: new.metadata.labels,
        annotations: new
            .metadata
            .annotations
            .or_else(|| old.metadata.annotations.clone()),
        owner_references: new.metadata.owner_references,
        ..old.metadata.clone()
    };
    new
}

fn fit(
    common: &ObjectMeta,
    group: &Group,
    endpoints: Vec<Endpoint>,
    existing: Vec<Arc<EndpointSlice>>,
    plan: &mut Plan,
) {
    let mut wanted: HashMap<String, Endpoint> = endpoints.into_iter().map(|e| (identity(&e), e)).collect();
    let mut kept: Vec<(Arc<EndpointSlice>, Vec<Endpoint>)> = Vec::new();
    for slice in existing {
        let present = slice
            .endpoints
            .iter()
            .flatten()
            .filter_map(|e| wanted.remove(&identity(e)));
        let present = present.collect();
        kept.push((slice, present));
    }
    let mut fresh: Vec<Endpoint> = wanted.into_values().collect();
    fresh.sort_by_key(identity);
    fresh.reverse();
    let changes = |(slice, present): &(Arc<EndpointSlice>, Vec<Endpoint>)| {
        slice.endpoints.as_deref().unwrap_or_default() != present.as_slice()
    };
    kept.sort_by_key(|k| !changes(k));
    for (_, present) in &mut kept {
        while present.len() < MAX_ENDPOINTS
            && let Some(endpoint) = fresh.pop()
        {
            present.push(endpoint);
        }
    }
    // An empty slice stays if it is the only one.
    let mut used = kept.iter().filter(|(_, present)| !present.is_empty()).count();
    for (slice, present) in kept {
        if present.is_empty() && (used > 0 || !fresh.is_empty()) {
            plan.delete.push(slice);
            continue;
        }
        if present.is_empty() {
            used += 1;
        }
        let new = replacing(&slice, slice_of(common, group, present));
        if normalized(&new) != normalized(&slice) {
            plan.update.push((slice, new));
        }
    }
    if used == 0 && fresh.is_empty() {
        plan.create.push(slice_of(common, group, Vec::new()));
    }
    while !fresh.is_empty() {
        let rest = fresh.split_off(fresh.len().saturating_sub(MAX_ENDPOINTS));
        plan.create.push(slice_of(common, group, rest));
    }
}

/// Normalizes a slice for comparison: absent and empty lists are equal.
fn normalized(slice: &EndpointSlice) -> EndpointSlice {
    let mut slice = slice.clone();
    slice.metadata.annotations = slice.metadata.annotations.filter(|a| !a.is_empty());
    slice.endpoints = slice.endpoints.filter(|e| !e.is_empty());
    slice.ports = slice.ports.filter(|p| !p.is_empty());
    slice
}

fn identity(endpoint: &Endpoint) -> String {
    let target = endpoint
        .target_ref
        .as_ref()
        .and_then(|t| t.uid.as_deref())
        .unwrap_or_default();
    format!("{target} {}", endpoint.addresses.join(","))
}

fn group_of(slice: &EndpointSlice) -> Option<Group> {
    let family = ["IPv4", "IPv6"].into_iter().find(|f| *f == slice.address_type)?;
    let port = |p: &EndpointPort| Port {
        name: p.name.clone().unwrap_or_default(),
        protocol: p.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        port: p.port.unwrap_or_default(),
        app_protocol: p.app_protocol.clone(),
    };
    Some((family, slice.ports.iter().flatten().map(port).collect()))
}

fn slice_of(common: &ObjectMeta, (family, ports): &Group, endpoints: Vec<Endpoint>) -> EndpointSlice {
    let port = |p: &Port| EndpointPort {
        name: Some(p.name.clone()),
        protocol: Some(p.protocol.clone()),
        port: Some(p.port),
        app_protocol: p.app_protocol.clone(),
    };
    EndpointSlice {
        metadata: common.clone(),
        address_type: (*family).to_owned(),
        endpoints: Some(endpoints),
        ports: Some(ports.iter().map(port).collect()),
    }
}

/// Returns an endpoint's topology hints, by the Service's topology mode or `trafficDistribution`. An endpoint
/// that is not ready has none.
///
/// Source: Kubernetes, "Service", traffic distribution; KEP-3015 (`PreferSameNode` falls back to the zone).
fn hints(service: &Service, backend: &Backend) -> Option<EndpointHints> {
    if !backend.ready {
        return None;
    }
    if super::zones::is_wanted(service) {
        let name = backend.for_zone.clone()?;
        return Some(EndpointHints {
            for_zones: Some(vec![ForZone { name }]),
            for_nodes: None,
        });
    }
    let wanted = service.spec.as_ref()?.traffic_distribution.as_deref()?;
    let zone = backend.zone.clone().map(|name| vec![ForZone { name }]);
    let node = backend.node.clone().map(|name| vec![ForNode { name }]);
    let hints = EndpointHints {
        for_zones: zone,
        for_nodes: if wanted == "PreferSameNode" { node } else { None },
    };
    (hints != EndpointHints::default()).then_some(hints)
}

fn endpoint(service: &Service, backend: &Backend) -> Endpoint {
    Endpoint {
        addresses: vec![backend.address.clone()],
        conditions: Some(EndpointConditions {
            ready: Some(backend.ready),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: backend.hostname.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.target_ref()),
        zone: backend.zone.clone(),
        hints: hints(service, backend),
        ..Endpoint::default()
    }
}
