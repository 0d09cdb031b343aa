//! Records which host names of a Gateway's route the Ingresses of other namespaces had first.
//!
//! On a port that a Gateway shares with the Ingress, a route would otherwise take every name that it lists.

use serde_json::Value;
use skiff_ingress_rules::claims::RouteRecord;
use skiff_resources::{Part, Resource, value::list};

use super::{IngressClaims, recorded, write};
use crate::{
    admission::attributes::{Attributes, Operation},
    status::Status,
};

const GROUP: &str = "gateway.networking.k8s.io";

/// Whether the objects of `resource` are routes with host names.
pub(super) fn is_route(resource: &Resource) -> bool {
    let plurals = ["httproutes", "grpcroutes", "tlsroutes"];
    plurals.iter().any(|plural| resource.is(GROUP, plural))
}

fn hostnames(route: &Value) -> impl Iterator<Item = &str> {
    list(route, "spec.hostnames").iter().filter_map(Value::as_str)
}

/// Whether `route` has a host name already, and does not leave it to `rival`.
fn is_ahead(route: &Value, host: &str, rival: &str) -> bool {
    hostnames(route).any(|name| name == host)
        && !RouteRecord::parse(recorded(route)).0.contains(&(host, rival))
}

impl IngressClaims {
    /// Replaces the record of a route. An entry lasts until a write finds that its namespace no longer has the name.
    pub(super) async fn record_route(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let Attributes {
            storage, namespace, ..
        } = *attributes;
        let old = attributes.old.unwrap_or(&Value::Null);
        let has_new_host = hostnames(object).any(|host| hostnames(old).all(|known| known != host));
        if attributes.operation == Operation::Update(Part::Status)
            || !has_new_host && recorded(old).is_empty()
        {
            write(object, recorded(old).to_owned());
            return Ok(());
        }
        // This member may not have applied the Ingress of another namespace yet.
        storage.fresh(None).await?;
        let (rivals, mut record) = (self.holders_outside(storage, namespace)?, RouteRecord::default());
        for host in hostnames(object) {
            let overlapping = rivals
                .iter()
                .filter(|rival| rival.hosts.iter().any(|held| RouteRecord::overlaps(host, held)));
            record
                .0
                .extend(overlapping.map(|rival| (host, rival.namespace.as_str())));
        }
        if !record.0.is_empty() {
            // The siblings include the stored route itself. Any of them passes on its place, so that one route can replace another.
            let (_, siblings) = storage.all(attributes.resource, namespace)?;
            record
                .0
                .retain(|(host, rival)| !siblings.iter().any(|sibling| is_ahead(sibling, host, rival)));
        }
        let text = record.to_string();
        write(object, text);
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
