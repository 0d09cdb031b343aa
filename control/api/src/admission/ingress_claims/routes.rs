//! Records which host names of a Gateway's route the Ingresses of other namespaces had first.
//!
//! On a port that a Gateway shares with the Ingress, a route would otherwise take every name that it lists.

use serde_json::Value;
use skiff_protocol::ingress::claims::RouteRecord;
use skiff_resources::{
    Part, Resource,
    value::{list, text},
};

use super::{IngressClaims, recorded, write};
use crate::{
    admission::attributes::{Attributes, Operation},
    status::Status,
    storage::Storage,
};

const GROUP: &str = "gateway.networking.k8s.io";

/// Whether the objects of `resource` are routes with host names.
pub(super) fn is_route(resource: &Resource) -> bool {
    let plurals = ["httproutes", "grpcroutes", "tlsroutes"];
    plurals.iter().any(|plural| resource.is(GROUP, plural))
}

/// Returns the host names of a route in `namespace`. One that lists none has those of the listeners that it
/// refers to.
fn hostnames(storage: &Storage, namespace: &str, route: &Value) -> Vec<String> {
    let own = list(route, "spec.hostnames");
    if !own.is_empty() {
        return own.iter().filter_map(Value::as_str).map(str::to_owned).collect();
    }
    let mut inherited = Vec::new();
    for reference in list(route, "spec.parentRefs") {
        let plural = match text(reference, "kind") {
            "ListenerSet" => "listenersets",
            _ => "gateways",
        };
        let namespace = reference["namespace"].as_str().unwrap_or(namespace);
        let key = skiff_store::key::object(GROUP, plural, namespace, text(reference, "name"));
        // An unreadable parent has no listeners, like one that does not exist yet.
        let Some(parent) = storage
            .store()
            .get(&key)
            .and_then(|entry| storage.parse(&entry).ok())
        else {
            continue;
        };
        let section = text(reference, "sectionName");
        let listeners = list(&parent, "spec.listeners").iter();
        let selected = listeners.filter(|listener| section.is_empty() || listener["name"] == section);
        inherited.extend(selected.filter_map(|listener| listener["hostname"].as_str().map(str::to_owned)));
    }
    inherited
}

impl IngressClaims {
    /// Replaces the record of a route. An entry lasts until a write finds that its namespace no longer has
    /// the name.
    pub(super) async fn record_route(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let storage = attributes.storage;
        let namespace = attributes.namespace;
        let old = attributes.old.unwrap_or(&Value::Null);
        let [hosts, known] = [&*object, old].map(|route| hostnames(storage, namespace, route));
        let has_new_host = hosts.iter().any(|host| !known.contains(host));
        if attributes.operation == Operation::Update(Part::Status)
            || !has_new_host && recorded(old).is_empty()
        {
            write(object, recorded(old).to_owned());
            return Ok(());
        }
        // This member may not have applied the Ingress of another namespace yet.
        storage.fresh(None).await?;
        let others = self.holders_outside(storage, namespace)?;
        let mut record = RouteRecord::default();
        for host in hosts.iter().map(String::as_str) {
            let overlapping = others
                .iter()
                .filter(|other| other.hosts.iter().any(|held| RouteRecord::overlaps(host, held)));
            record
                .0
                .extend(overlapping.map(|other| (host, other.namespace.as_str())));
        }
        if !record.0.is_empty() {
            // The siblings include the stored route itself. Any of them passes on its place, so that one
            // route can replace another.
            for sibling in storage.all(attributes.resource, namespace)? {
                let held = hostnames(storage, namespace, &sibling);
                let late = RouteRecord::parse(recorded(&sibling));
                record
                    .0
                    .retain(|entry| late.0.contains(entry) || held.iter().all(|host| host != entry.0));
            }
        }
        write(object, record.to_string());
        Ok(())
    }
}

/// Tells the writer of a route which of its host names stay with an Ingress.
pub(in crate::admission) fn warnings(resource: &Resource, object: &Value) -> Vec<String> {
    if !is_route(resource) {
        return Vec::new();
    }
    let mut hosts: Vec<_> = RouteRecord::parse(recorded(object)).0.into_iter().collect();
    hosts.dedup_by_key(|(host, _)| *host);
    let describe = |(host, namespace): (&str, &str)| {
        format!(
            "an Ingress of namespace {namespace:?} had {host:?}, or a name that overlaps it, first; it keeps its names on the ports of the built-in Ingress"
        )
    };
    hosts.into_iter().map(describe).collect()
}
