//! Chooses the objects of a diagnosis.

use std::collections::HashSet;

use serde_json::Value;
use skiff_objects::PodFacts as _;

use super::{Subject, evidence::Evidence, ports, routes};
use crate::{
    api::SERVICES,
    cache::Lookup,
    object::{GATEWAY_GROUP, Object as _, ROUTE_KINDS, Tone, namespace_of, pod_state},
};

/// A route can name any number of namespaces, and each costs watches.
pub const MAX_NAMESPACES: usize = 16;

type GroupKind = (&'static str, &'static str);
const POD: GroupKind = ("", "Pod");
pub const SERVICE: GroupKind = ("", "Service");
pub const NAMESPACE: GroupKind = ("", "Namespace");
const NODE: GroupKind = ("", "Node");
const CLAIM: GroupKind = ("", "PersistentVolumeClaim");
const JOB: GroupKind = ("batch", "Job");
const CRON_JOB: GroupKind = ("batch", "CronJob");
const INGRESS: GroupKind = ("networking.k8s.io", "Ingress");
pub const API_SERVICE: GroupKind = ("apiregistration.k8s.io", "APIService");
const AUTOSCALER: GroupKind = ("autoscaling", "HorizontalPodAutoscaler");
const BUDGET: GroupKind = ("policy", "PodDisruptionBudget");
const GATEWAY: GroupKind = (GATEWAY_GROUP, "Gateway");
const WORKLOADS: [GroupKind; 3] = [
    ("apps", "Deployment"),
    ("apps", "StatefulSet"),
    ("apps", "DaemonSet"),
];

fn all_routes(evidence: &Evidence, namespace: &str, wanted: impl Fn(&Value) -> bool) -> Vec<Subject> {
    let kinds = ROUTE_KINDS.map(|kind| (GATEWAY_GROUP, kind));
    let kinds = [INGRESS].into_iter().chain(kinds);
    kinds
        .flat_map(|kind| evidence.find(kind, namespace, Lookup::All))
        .filter(|route| wanted(&route.object))
        .collect()
}

/// Returns the kinds that a diagnosis of a namespace lists.
fn listed_kinds() -> impl Iterator<Item = GroupKind> {
    let gateway_api = ROUTE_KINDS.into_iter().chain(["ListenerSet", "BackendTLSPolicy"]);
    [
        NODE, POD, SERVICE, CLAIM, JOB, CRON_JOB, AUTOSCALER, BUDGET, GATEWAY,
    ]
    .into_iter()
    .chain(WORKLOADS)
    .chain([INGRESS])
    .chain(gateway_api.map(|kind| (GATEWAY_GROUP, kind)))
}

/// The kinds that only a diagnosis of all namespaces lists.
const CLUSTER_KINDS: [GroupKind; 2] = [NAMESPACE, API_SERVICE];

/// Whether a diagnosis of all namespaces watches the objects of this group and kind.
pub fn is_listed(kind: (&str, &str)) -> bool {
    listed_kinds().chain(CLUSTER_KINDS).any(|listed| listed == kind)
}

pub fn everything(evidence: &Evidence, namespace: &str) -> Vec<Subject> {
    let cluster_kinds = if namespace.is_empty() {
        &CLUSTER_KINDS[..]
    } else {
        &[]
    };
    // A live namespace is no subject, because its tenants may not read its events, which are in `default`.
    let own = evidence.fetch(NAMESPACE, "", namespace);
    let kinds = listed_kinds().chain(cluster_kinds.iter().copied());
    kinds
        .flat_map(|kind| evidence.find(kind, namespace, Lookup::All))
        .chain(own.filter(|own| own.object.is_deleting()))
        .collect()
}

/// Returns the objects whose problems can break a route or a Service. A pod's can only while it runs.
pub fn traffic(evidence: &Evidence, namespace: &str) -> Vec<Subject> {
    let mut subjects = evidence.find(POD, namespace, Lookup::All);
    subjects.retain(|pod| ports::are_checked(&pod.object));
    subjects.extend(evidence.find(SERVICE, namespace, Lookup::All));
    subjects.extend(all_routes(evidence, namespace, |_| true));
    subjects
}

/// Returns `root` and all objects that it depends on.
pub fn follow(evidence: &Evidence, root: &Subject) -> Vec<Subject> {
    let object = &*root.object;
    let mut subjects = vec![root.clone()];
    let mut namespaces = HashSet::from([object.namespace().to_owned()]);
    let mut named = |kind: (&str, &str), namespace: &str, name: &str| {
        if namespaces.len() == MAX_NAMESPACES && !namespaces.contains(namespace) {
            evidence.skip("references", &format!("beyond {MAX_NAMESPACES} namespaces"));
            return Vec::new();
        }
        namespaces.insert(namespace.into());
        evidence.find(kind, namespace, Lookup::Named(name))
    };
    if (&*root.resource.group, &*root.kind) == GATEWAY {
        let is_attached =
            |route: &Value| parents(route).any(|parent| parent == (object.namespace(), object.name()));
        subjects.extend(all_routes(evidence, object.namespace(), is_attached));
    }
    let mut seen: HashSet<_> = subjects
        .iter()
        .map(|subject| subject.object.uid().to_owned())
        .collect();
    let mut next = 0;
    while let Some(subject) = subjects.get(next) {
        let found = dependencies(evidence, subject, &mut named);
        subjects.extend(
            found
                .into_iter()
                .filter(|found| seen.insert(found.object.uid().into())),
        );
        next += 1;
    }
    // A Service's routes are added last, so that their other Services are not followed.
    if root.resource == SERVICES {
        let leads_here = |route: &Value| {
            routes::backends(route).any(|backend| backend == (object.namespace(), object.name()))
        };
        subjects.extend(all_routes(evidence, object.namespace(), leads_here));
    }
    subjects
}

fn parents(route: &Value) -> impl Iterator<Item = (&str, &str)> {
    let gateways = route
        .items("spec.parentRefs")
        .iter()
        .filter(|parent| matches!(parent.text("kind"), "" | "Gateway"));
    gateways.map(|parent| (namespace_of(route, parent), parent.text("name")))
}

/// Returns the workloads whose pods a Service selects, even while they have none.
pub fn workloads_of(evidence: &Evidence, service: &Value) -> Vec<Subject> {
    WORKLOADS
        .map(|kind| evidence.find(kind, service.namespace(), Lookup::WorkloadsBehind(service)))
        .concat()
}

/// Returns the group and kind of an autoscaler's target, and its name.
pub fn scale_target(autoscaler: &Value) -> ((&str, &str), &str) {
    let target = autoscaler.at("spec.scaleTargetRef");
    let (group, _) = target.text("apiVersion").split_once('/').unwrap_or_default();
    ((group, target.text("kind")), target.text("name"))
}

fn dependencies(
    evidence: &Evidence,
    subject: &Subject,
    mut named: impl FnMut((&str, &str), &str, &str) -> Vec<Subject>,
) -> Vec<Subject> {
    let object = &*subject.object;
    let namespace = subject.object.namespace();
    let owned = |kind| evidence.find(kind, namespace, Lookup::OwnedBy(object.uid()));
    match (&*subject.resource.group, &*subject.kind) {
        _ if routes::is_route(subject) => {
            let references = routes::backends(object)
                .map(|to| (SERVICE, to))
                .chain(parents(object).map(|to| (GATEWAY, to)));
            references
                .flat_map(|(kind, (namespace, name))| named(kind, namespace, name))
                .collect()
        }
        SERVICE => [
            workloads_of(evidence, object),
            evidence.find(POD, namespace, Lookup::PodsBehind(object)),
        ]
        .concat(),
        kind @ ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet") => {
            let mut found = evidence.find(POD, namespace, Lookup::SelectedBy(object.at("spec.selector")));
            let mut autoscalers = evidence.find(AUTOSCALER, namespace, Lookup::Scaling(object.name()));
            autoscalers.retain(|autoscaler| scale_target(&autoscaler.object).0 == kind);
            found.extend(autoscalers);
            found
        }
        JOB | ("", "ReplicationController") => owned(POD),
        CRON_JOB => owned(JOB),
        // With a pool, a Service holds the Gateway's address.
        GATEWAY => owned(SERVICE),
        AUTOSCALER => named(scale_target(object).0, namespace, scale_target(object).1),
        POD => {
            let claims = object.claim_names().map(|name| (CLAIM, name));
            let node = (pod_state(object).0 != Tone::Good).then(|| (NODE, object.node_name().into()));
            let references = claims.chain(node).filter(|(_, name)| !name.is_empty());
            references
                .flat_map(|(kind, name)| named(kind, namespace, &name))
                .collect()
        }
        _ if subject.resource.is_custom() && !namespace.is_empty() => WORKLOADS
            .into_iter()
            .chain([SERVICE, JOB, POD])
            .flat_map(owned)
            .collect(),
        _ => Vec::new(),
    }
}
