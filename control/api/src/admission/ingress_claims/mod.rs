//! Ranks the new claims of an Ingress behind those that other namespaces already have on the same hosts.
//!
//! A claim is a host, path, default backend or default certificate that an Ingress asks for. Its rank is a
//! time, and the earliest rank wins. The record is the annotation that holds the ranks
//! (`skiff_protocol::ingress::claims`). An Ingress without a conflict gets no record, and no clock is
//! involved. Ingresses of all classes take part, because an administrator may hand any class to the nodes
//! later.
//!
//! Each write compares its new entries with the other namespaces after a read barrier, so writes that follow
//! each other never tie. Concurrent ones rank by the age of their Ingresses. Existing entries keep their
//! ranks, but all are new after a change of class, unless the nodes serve both classes. Because an Ingress
//! without a conflict has no record, tools that compare annotations see no drift.

mod routes;
mod size;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_protocol::ingress::{
    Size,
    claims::{ANNOTATION, Claim, Record},
};
use skiff_resources::{
    Part,
    kinds::ingress::{CLASS_ANNOTATION, class_name},
    value::{has, list, text},
};
use skiff_store::Revision;

pub(super) use self::routes::warnings as route_warnings;
use super::{
    attributes::{Attributes, Operation},
    ingress::{GROUP, is_served},
};
use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// The admission plugin that ranks claims.
#[derive(Default)]
pub(super) struct IngressClaims {
    /// The stored Ingresses by key, as of the last write that claimed something.
    holders: Mutex<HashMap<Bytes, (Revision, Arc<Holder>)>>,
    size_limit: size::SizeLimit,
}

impl IngressClaims {
    /// Replaces the record of an Ingress or a route that is being written. Runs after everything else that
    /// may change the object.
    pub(super) async fn record(&self, attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
        let Attributes { storage, old, .. } = *attributes;
        if attributes.payload.is_some() || !storage.profile().has_additions {
            return Ok(());
        }
        if routes::is_route(attributes.resource) {
            return self.record_route(attributes, object).await;
        }
        if !attributes.resource.is(GROUP, "ingresses") {
            return Ok(());
        }
        self.size_limit.check(attributes, object)?;
        // A write of the status keeps the spec, but can change the class annotation.
        let spec = match (attributes.operation, old) {
            (Operation::Update(Part::Status), Some(old)) => &old["spec"],
            _ => &object["spec"],
        };
        let annotated = object["metadata"]["annotations"][CLASS_ANNOTATION].as_str();
        let class = spec["ingressClassName"].as_str().or(annotated);
        let mut held = HashSet::new();
        let mut before = Record::default();
        if let Some(old) = old
            && (class_name(old) == class
                || is_served(storage, class_name(old))? && is_served(storage, class)?)
        {
            held = claims(&old["spec"]);
            before = record_of(old);
        }

        let (kept, new): (Vec<_>, Vec<_>) = claims(spec).into_iter().partition(|claim| held.contains(claim));
        let mut record = Record::default();
        for claim in kept {
            if let Some(rank) = before.get(claim) {
                record.insert(claim, rank);
            }
        }
        if !new.is_empty() {
            // This member may not have applied the claim of another namespace yet.
            storage.fresh(None).await?;
            let others = self.holders_outside(storage, attributes.namespace)?;
            let mut ranks = ranks_behind(&others, &new, created(old.unwrap_or(object)));
            if !ranks.is_empty() {
                inherit(attributes, &mut ranks)?;
            }
            for (claim, rank) in ranks {
                record.insert(claim, rank);
            }
        }
        write(object, record.to_string());
        Ok(())
    }

    /// Returns the Ingresses of all other namespaces. Parses only the Ingresses that have changed since the
    /// last call.
    fn holders_outside(&self, storage: &Storage, namespace: &str) -> Result<Vec<Arc<Holder>>, Status> {
        let page = storage.scan(skiff_store::key::prefix(GROUP, "ingresses", None))?;
        let own = skiff_store::key::prefix(GROUP, "ingresses", Some(namespace));
        let mut holders = self.holders.lock();
        let mut known = std::mem::take(&mut *holders);
        let mut others = Vec::new();
        for entry in page.entries {
            let current = known.remove(&entry.key);
            let mut current = current.filter(|(revision, _)| *revision == entry.mod_revision);
            if !entry.key.starts_with(&own) {
                // An unreadable Ingress causes no conflict, because no node receives it.
                if current.is_none()
                    && let Ok(ingress) = storage.parse(&entry)
                {
                    current = Some((entry.mod_revision, Arc::new(Holder::new(&ingress))));
                }
                others.extend(current.as_ref().map(|(_, holder)| Arc::clone(holder)));
            }
            holders.extend(current.map(|current| (entry.key, current)));
        }
        Ok(others)
    }
}

/// The claims of a stored Ingress, reduced to their hosts.
struct Holder {
    namespace: String,
    hosts: Vec<String>,
    has_default_certificate: bool,
    /// The highest rank of its claims.
    last_rank: i64,
}

impl Holder {
    fn new(ingress: &Value) -> Self {
        let claims = claims(&ingress["spec"]);
        let hosts = claims.iter().filter_map(|claim| match claim {
            Claim::Host(host) => Some((*host).to_owned()),
            _ => None,
        });
        Self {
            namespace: text(ingress, "metadata.namespace").to_owned(),
            hosts: hosts.collect(),
            has_default_certificate: claims.contains(&Claim::DefaultCertificate),
            last_rank: created(ingress).max(record_of(ingress).last().unwrap_or_default()),
        }
    }
}

/// Passes on the ranks of the same claims in the namespace, so that an Ingress can replace another ahead of
/// waiting Ingresses of other namespaces.
fn inherit(attributes: &Attributes<'_>, ranks: &mut HashMap<Claim<'_>, i64>) -> Result<(), Status> {
    // An unreadable sibling passes on no rank, which leaves the new claims behind the conflicting ones.
    let siblings = attributes
        .storage
        .all(attributes.resource, attributes.namespace)?;
    for sibling in &siblings {
        let held = claims(&sibling["spec"]);
        let mut shared = ranks
            .iter_mut()
            .filter(|(claim, _)| held.contains(*claim))
            .peekable();
        if shared.peek().is_some() && is_served(attributes.storage, class_name(sibling))? {
            let record = record_of(sibling);
            let created = created(sibling);
            for (claim, rank) in shared {
                *rank = record.get(*claim).unwrap_or(created).min(*rank);
            }
        }
    }
    Ok(())
}

/// Returns the `new` claims that overlap a claim of `others`, each with a rank behind all claims that it
/// overlaps.
fn ranks_behind<'a>(others: &[Arc<Holder>], new: &[Claim<'a>], created: i64) -> HashMap<Claim<'a>, i64> {
    // These hold the highest rank of another Ingress on each host, on each wildcard, on the names directly
    // under each domain, on any claim, and on the default certificate.
    let mut on_host: HashMap<&str, Option<i64>> = HashMap::new();
    let mut on_wildcard: HashMap<&str, Option<i64>> = HashMap::new();
    let mut under: HashMap<&str, Option<i64>> = HashMap::new();
    let mut on_anything = None;
    let mut on_everything = None;
    for host in new.iter().filter_map(|claim| host_of(*claim)) {
        on_host.insert(host, None);
        match host.split_once('.') {
            Some(("*", domain)) => under.insert(domain, None),
            Some((_, domain)) => on_wildcard.insert(domain, None),
            None => None,
        };
    }
    for other in others {
        let raise = |rank: Option<&mut Option<i64>>| {
            if let Some(rank) = rank {
                *rank = Some(other.last_rank).max(*rank);
            }
        };
        raise(Some(&mut on_anything));
        raise(other.has_default_certificate.then_some(&mut on_everything));
        for host in &other.hosts {
            raise(on_host.get_mut(host.as_str()));
            match host.split_once('.') {
                Some(("*", domain)) => raise(on_wildcard.get_mut(domain)),
                Some((_, domain)) => raise(under.get_mut(domain)),
                None => {}
            }
        }
    }
    let mut ranks = HashMap::new();
    for claim in new {
        let last = host_of(*claim).map_or(on_anything, |host| {
            let related = match host.split_once('.') {
                Some(("*", domain)) => under[domain],
                Some((_, domain)) => on_wildcard[domain],
                None => None,
            };
            on_host[host].max(related).max(on_everything)
        });
        if let Some(last) = last {
            ranks.insert(*claim, last.max(created).saturating_add(1));
        }
    }
    ranks
}

fn host_of(claim: Claim<'_>) -> Option<&str> {
    match claim {
        Claim::Host(host) | Claim::Exact(host, _) | Claim::Prefix(host, _) | Claim::DefaultBackend(host) => {
            Some(host)
        }
        Claim::DefaultCertificate => None,
    }
}

/// Returns the claims of a spec. The agent derives the same ones (`ingress/source.rs`).
fn claims(spec: &Value) -> HashSet<Claim<'_>> {
    let rules = list(spec, "rules");
    let tls = list(spec, "tls");
    let size = Size {
        rules: rules.len(),
        paths: rules.iter().map(|rule| list(rule, "http.paths").len()).sum(),
        tls_entries: tls.len(),
        tls_hosts: tls.iter().map(|entry| list(entry, "hosts").len()).sum(),
    };
    let mut claims = HashSet::new();
    if size.exceeded_limit().is_some() {
        return claims;
    }
    let hosts = rules.iter().map(|rule| text(rule, "host"));
    for host in hosts.chain(rules.is_empty().then_some("")) {
        claims.insert(Claim::Host(host));
        claims.extend(has(spec, "defaultBackend").then_some(Claim::DefaultBackend(host)));
    }
    for rule in rules {
        for route in list(rule, "http.paths") {
            let path = Some(text(route, "path")).filter(|path| !path.is_empty());
            let host = text(rule, "host");
            let path = path.unwrap_or("/");
            claims.insert(match text(route, "pathType") {
                "Exact" => Claim::Exact(host, path),
                _ => Claim::Prefix(host, path),
            });
        }
    }
    for entry in tls.iter().filter(|entry| !text(entry, "secretName").is_empty()) {
        let hosts = list(entry, "hosts");
        if hosts.is_empty() && claims.contains(&Claim::Host("")) {
            claims.insert(Claim::DefaultCertificate);
        }
        claims.extend(hosts.iter().filter_map(Value::as_str).map(Claim::Host));
    }
    claims
}

fn created(ingress: &Value) -> i64 {
    let time = text(ingress, "metadata.creationTimestamp").parse::<jiff::Timestamp>();
    time.map(|time| time.as_second()).unwrap_or_default()
}

fn record_of(ingress: &Value) -> Record {
    Record::parse(recorded(ingress))
}

fn recorded(object: &Value) -> &str {
    meta::annotation(object, ANNOTATION)
}

fn write(object: &mut Value, record: String) {
    let metadata = meta::metadata(object);
    let mut annotations = match metadata.remove("annotations") {
        Some(Value::Object(annotations)) => annotations,
        _ => serde_json::Map::new(),
    };
    annotations.remove(ANNOTATION);
    if !record.is_empty() {
        annotations.insert(ANNOTATION.to_owned(), record.into());
    }
    if !annotations.is_empty() {
        metadata.insert("annotations".to_owned(), annotations.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the rank that `claim` gets beside an Ingress with `spec` that was created at second 100.
    fn rank(spec: Value, claim: Claim<'_>, created: i64) -> Option<i64> {
        let other = json!({"metadata": {"creationTimestamp": "1970-01-01T00:01:40Z"}, "spec": spec});
        ranks_behind(&[Arc::new(Holder::new(&other))], &[claim], created).remove(&claim)
    }

    #[test]
    fn a_claim_is_late_only_if_it_overlaps_one_of_another_namespace() {
        for (held, claimed, is_late) in [
            ("a.test", "a.test", true),
            ("a.test", "*.test", true),
            ("*.test", "a.test", true),
            ("*.test", "*.test", true),
            ("", "", true),
            ("a.test", "b.test", false),
            ("*.test", "a.b.test", false),
            ("*.a.test", "*.test", false),
            ("", "a.test", false),
            ("a.test", "", false),
        ] {
            for spec in [
                json!({"rules": [{"host": held}]}),
                json!({"rules": [{"host": "x.y.example"}], "tls": [{"secretName": "s", "hosts": [held]}]}),
            ] {
                let rank = rank(spec, Claim::Prefix(claimed, "/"), 7);
                assert_eq!(rank, is_late.then_some(101), "{held} {claimed}");
            }
        }
        let default = json!({"defaultBackend": {}, "tls": [{"secretName": "s"}]});
        assert_eq!(rank(default, Claim::Host("a.test"), 100), Some(101));
        let named = json!({"rules": [{"host": "a.test"}]});
        assert_eq!(rank(named, Claim::DefaultCertificate, 200), Some(201));
    }

    #[test]
    fn an_ingress_that_is_too_large_to_serve_claims_nothing() {
        let rules = |count| json!({"rules": vec![json!({"host": "a.test"}); count]});
        assert_eq!(claims(&rules(1000)).len(), 1);
        assert_eq!(claims(&rules(1001)).len(), 0);
    }
}
