//! Stored objects that cannot be read: corrupt, not of their type, nested too deeply, or sealed with a lost
//! key.
//!
//! `codec` refuses to store such an object, but older versions did not. Lists and watches leave it out, GET
//! and updates fail with the remedy, and a delete works on a placeholder. A node asks for placeholders in its
//! lists.
//!
//! A GET succeeds if the only fault is a depth of 124 to 127 levels. A create under the object's name and a
//! delete with the policy `Orphan` get 409. A watch sends `DELETED` if the object was readable before, and
//! when an unreadable Pod is deleted. A collection delete includes the object, unless the selector needs more
//! than its name and namespace.
//!
//! A delete with `ignoreStoreReadErrorWithClusterBreakingPotential` does the same as a plain one, but also
//! needs the verb `unsafe-delete-ignore-read-errors`. It gets 409 if the object is readable, and 422 for a
//! collection, or with a grace period, a propagation policy or preconditions.
//!
//! Each reader fails closed:
//!
//! - For RBAC, the Node authorizer and tokens, the object grants nothing.
//! - A webhook, policy or binding fails all writes that it could apply to, except those of
//!   `admissionregistration.k8s.io`.
//! - A LimitRange, ResourceQuota or PodDisruptionBudget fails the writes or evictions that it could limit.
//! - While a quota counts such an object, no recorded usage of its kind falls. A quota that has recorded none
//!   refuses the writes that it limits.
//! - The objects of a CRD are not served, and stay in the store even if their namespace is deleted.
//! - The Node, claim or volume of a pod with claims fails the pod's eviction, because a volume may have to be
//!   copied first.
//! - Nodes get only the Secrets of Ingresses that name a readable IngressClass. They treat an unreadable Pod,
//!   NetworkPolicy or Ingress as undecodable.
//! - Nothing can be created in such a Namespace, and admission policies fail there.
//! - A Node's name stays taken, and Pod Security takes the node for rootless.

use std::{borrow::Cow, collections::BTreeMap};

use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};
use skiff_resources::Resource;
use skiff_store::Entry;
use tokio::sync::{Mutex, mpsc};

use super::{List, Object, Target, api_version_of, meta};
use crate::{NODE_KEY, status::Status};

/// `Status.reason` of an unreadable object, as in Kubernetes.
const REASON: &str = "StorageReadError";
/// How many objects the warning of a list names.
const MAX_NAMED: usize = 10;

/// The most findings that wait to be reported. Further findings are only logged.
const MAX_FINDINGS: usize = 1024;

/// The unreadable entries that reads have met, with the cause, on their way to an Event.
pub(crate) struct Findings {
    sender: mpsc::Sender<(Entry, String)>,
    receiver: Mutex<mpsc::Receiver<(Entry, String)>>,
}

impl Default for Findings {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_FINDINGS);
        Self {
            sender,
            receiver: Mutex::new(receiver),
        }
    }
}

impl Findings {
    pub(super) fn push(&self, entry: &Entry, why: String) {
        let _ = self.sender.try_send((entry.clone(), why));
    }

    /// Waits for the next finding.
    pub(crate) async fn next(&self) -> Option<(Entry, String)> {
        self.receiver.lock().await.recv().await
    }
}

/// The parts of an object's key.
pub(crate) struct Location<'a> {
    pub(crate) group: &'a str,
    pub(crate) plural: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
}

impl<'a> Location<'a> {
    pub(crate) fn parse(key: &'a [u8]) -> Option<Self> {
        let mut parts = str::from_utf8(key)
            .ok()?
            .strip_prefix("/registry/")?
            .splitn(4, '/');
        let group = parts.next()?;
        let plural = parts.next()?;
        let group = if group == "core" { "" } else { group };
        Some(Self {
            group,
            plural,
            namespace: parts.next()?,
            name: parts.next()?,
        })
    }

    /// The built-in resource in whose shape it is stored; `None` for a custom one.
    pub(crate) fn built_in(&self) -> Option<&'static Resource> {
        let mut rows = skiff_resources::table().iter().map(|row| &**row);
        rows.find(|row| row.is(self.group, self.plural) && row.strategy.is_storage_form())
    }

    pub(crate) fn target(&self, resource: &'a Resource) -> Target<'a> {
        Target::new(resource, self.namespace, self.name)
    }

    fn qualified_name(&self) -> String {
        match self.namespace {
            "" => self.name.to_owned(),
            namespace => format!("{namespace}/{}", self.name),
        }
    }
}

/// The error for reading the object under `key`.
pub(crate) fn error(key: &[u8], why: &str) -> Status {
    let message = match Location::parse(key) {
        Some(at) => {
            let resource = format!("{}.{}", at.plural, at.group);
            let resource = resource.trim_end_matches('.');
            let flag = if at.namespace.is_empty() { "" } else { " -n " };
            format!(
                "{resource} \"{}\" is stored but cannot be read: {why}. To remove it: kubectl delete {resource} {}{flag}{}",
                at.qualified_name(),
                at.name,
                at.namespace
            )
        }
        None => format!("{} cannot be read: {why}", String::from_utf8_lossy(key)),
    };
    Status::new(500, REASON, message)
}

/// The warning of a list that has left these entries out.
pub(crate) fn warning(entries: &[Entry]) -> Option<String> {
    let locations = entries.iter().filter_map(|entry| Location::parse(&entry.key));
    let names: Vec<String> = locations.take(MAX_NAMED).map(|at| at.qualified_name()).collect();
    let more = match entries.len().saturating_sub(MAX_NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!names.is_empty()).then(|| {
        format!(
            "stored objects that cannot be read are left out: {}{more}; get one by name for the cause and the remedy",
            names.join(", ")
        )
    })
}

/// The JSON without `metadata.managedFields`, if it has them. Raw values are skipped without a recursion
/// limit.
pub(crate) fn without_managed_fields(json: &[u8]) -> Option<Value> {
    let mut object: BTreeMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
    let mut metadata: BTreeMap<String, &RawValue> =
        serde_json::from_str(object.get("metadata")?.get()).ok()?;
    metadata.remove("managedFields")?;
    let metadata = serde_json::value::to_raw_value(&metadata).ok()?;
    object.insert("metadata".into(), &metadata);
    skiff_schema::parse_json(&serde_json::to_vec(&object).ok()?).ok()
}

/// The uid in JSON that is well-formed, however deep.
fn uid_in(json: &[u8]) -> Option<Cow<'_, str>> {
    #[derive(Deserialize)]
    struct Object<'a> {
        #[serde(borrow)]
        metadata: Metadata<'a>,
    }
    #[derive(Deserialize)]
    struct Metadata<'a> {
        #[serde(borrow)]
        uid: Cow<'a, str>,
    }
    Some(serde_json::from_slice::<Object<'_>>(json).ok()?.metadata.uid)
}

/// Stands for an unreadable object where it must not be taken for absent: its type, name, revision and, if
/// legible, uid.
pub(crate) fn placeholder(resource: &Resource, entry: &Entry) -> Option<Value> {
    let at = Location::parse(&entry.key)?;
    let resource = at.built_in().unwrap_or(resource);
    let mut object = json!({
        "apiVersion": api_version_of(resource),
        "kind": resource.kind,
        "metadata": {
            "name": at.name,
            "namespace": at.namespace,
            "resourceVersion": entry.mod_revision.to_string(),
            "uid": uid_in(&entry.value),
        },
    });
    meta::omit_empty(meta::metadata(&mut object));
    if resource.is("", "nodes") {
        // No key matches this one, so no other machine can join under the name.
        object["metadata"]["annotations"] = json!({NODE_KEY: "unreadable"});
    }
    Some(object)
}

/// Adds marked placeholders of the objects that a list has left out, so that a node does not take them for
/// deleted.
pub(crate) fn add_placeholders(resource: &Resource, list: &mut List) {
    for entry in &list.unreadable {
        let Some(mut object) = placeholder(resource, entry) else {
            continue;
        };
        // The node closes the hosts and paths of an Ingress, as far as they are legible.
        if resource.is("networking.k8s.io", "ingresses")
            && let Ok(stored) = skiff_schema::parse_json(&entry.value)
            && skiff_schema::verify(stored["spec"].to_string().as_bytes(), None).is_ok()
        {
            object["spec"] = stored["spec"].clone();
            let annotations = BTreeMap::<String, String>::deserialize(&stored["metadata"]["annotations"]);
            object["metadata"]["annotations"] = json!(annotations.ok());
        }
        object[skiff_formats::decode::PLACEHOLDER_FIELD] = true.into();
        list.items.push(Object {
            entry: entry.clone(),
            bytes: super::codec::serialize(&object),
        });
    }
}
