//! Stored objects that cannot be read: corrupt, not of their type, nested too deeply, or sealed with a lost key.
//!
//! `codec` refuses to store such an object, but older versions did not. Lists and watches leave it out, GET and updates
//! fail with the remedy, and a delete works on a placeholder.

use std::{borrow::Cow, collections::BTreeMap};

use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};
use skiff_resources::Resource;
use skiff_store::{Compare, Entry, Op, Txn};

use super::{
    DeleteOptions, Propagation, Registry, RequestContext, Target, allocate::Allocation, api_version_of, meta,
};
use crate::{
    NODE_KEY, admission,
    status::{Status, qualified},
};

/// `Status.reason` of an unreadable object, as in Kubernetes.
const REASON: &str = "StorageReadError";
/// How many objects the warning of a list names.
const NAMED: usize = 10;

/// The parts of an object's key.
pub(super) struct Location<'a> {
    /// The row in whose shape it is stored.
    pub(super) resource: &'static Resource,
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
}

impl<'a> Location<'a> {
    pub(super) fn of(key: &'a [u8]) -> Option<Self> {
        let mut parts = str::from_utf8(key)
            .ok()?
            .strip_prefix("/registry/")?
            .splitn(4, '/');
        let (group, plural) = (parts.next()?, parts.next()?);
        let group = if group == "core" { "" } else { group };
        let mut rows = skiff_resources::table().iter();
        Some(Self {
            resource: rows.find(|row| row.plural == plural && row.group == group)?,
            namespace: parts.next()?,
            name: parts.next()?,
        })
    }

    pub(super) fn target(&self, resource: &'static Resource) -> Target<'a> {
        Target {
            resource,
            namespace: self.namespace,
            name: self.name,
        }
    }

    fn qualified_name(&self) -> String {
        match self.namespace {
            "" => self.name.to_owned(),
            namespace => format!("{namespace}/{}", self.name),
        }
    }
}

/// The error for reading the object under `key`.
pub(super) fn error(key: &[u8], why: &str) -> Status {
    let message = match Location::of(key) {
        Some(at) => {
            let resource = qualified(at.resource);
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
pub(super) fn warning(entries: &[Entry]) -> Option<String> {
    let locations = entries.iter().filter_map(|entry| Location::of(&entry.key));
    let names: Vec<String> = locations.take(NAMED).map(|at| at.qualified_name()).collect();
    let more = match entries.len().saturating_sub(NAMED) {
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

/// The JSON without `metadata.managedFields`, if it has them. Raw values are skipped without a recursion limit.
pub(super) fn without_managed_fields(json: &[u8]) -> Option<Value> {
    let mut object: BTreeMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
    let mut metadata: BTreeMap<String, &RawValue> =
        serde_json::from_str(object.get("metadata")?.get()).ok()?;
    metadata.remove("managedFields")?;
    let metadata = serde_json::value::to_raw_value(&metadata).ok()?;
    object.insert("metadata".into(), &metadata);
    skiff_schema::parse_json(&serde_json::to_vec(&object).ok()?).ok()
}

/// Whether an entry's only fault is that it is too deep for a list or a watch event. Release 0.1.0 stored such objects and served
/// them by name.
pub(super) fn is_readable_alone(resource: &Resource, entry: &Entry) -> bool {
    let ty = skiff_schema::lookup(&api_version_of(resource), &resource.kind);
    resource.strategy.is_storage_form()
        && skiff_schema::verify(&entry.value, ty).is_err()
        && skiff_schema::verify_alone(&entry.value, ty).is_ok()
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

/// Stands for an unreadable object where it must not be taken for absent: its type, name, revision and, if legible, uid.
pub(super) fn placeholder(entry: &Entry) -> Option<Value> {
    let at = Location::of(&entry.key)?;
    let mut object = json!({
        "apiVersion": api_version_of(at.resource),
        "kind": at.resource.kind,
        "metadata": {
            "name": at.name,
            "namespace": at.namespace,
            "resourceVersion": entry.mod_revision.to_string(),
            "uid": uid_in(&entry.value),
        },
    });
    meta::omit_empty(meta::metadata(&mut object));
    if at.resource.kind == "Node" {
        // No key matches this one, so no other machine can join under the name.
        object["metadata"]["annotations"] = json!({NODE_KEY: "unreadable"});
    }
    Some(object)
}

impl Registry {
    /// Plans the deletion of an unreadable object. Its finalizers and grace period are unknown, so it goes at once.
    /// Returns the transaction and the object to answer with.
    pub(super) fn plan_unreadable_delete(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        options: &DeleteOptions,
        entry: &Entry,
    ) -> Result<(Txn, Value), Status> {
        let resource = target.resource;
        let mut object = placeholder(entry).ok_or_else(|| Status::not_found(resource, target.name))?;
        options.preconditions.check(target, &object, entry.mod_revision)?;
        admission::check_unreadable_delete(ctx, resource, &object)?;
        if options.propagation == Some(Propagation::Orphan) {
            let why = "it cannot be read, so it cannot wait for its dependents to be orphaned: remove the ownerReferences \
                       of those that are to stay, then delete it without the Orphan policy";
            return Err(Status::conflict(resource, target.name, why));
        }
        let codec = &self.inner.parts.codec;
        let key = entry.key.clone();
        let mut txn = Txn {
            compare: vec![Compare::At(key.clone(), entry.mod_revision)],
            ops: Vec::new(),
        };
        // The built-in namespaces keep their content, and are created again.
        if resource.kind == "Namespace" && admission::namespace::check_delete(resource, &object).is_ok() {
            terminate_namespace(&mut object);
            txn.ops
                .push(Op::Put(key.clone(), codec.encode(resource, &key, &object)?));
            return Ok((txn, object));
        }
        // Sealing fails when the key is lost, which must not stop the deletion.
        let last = codec.encode(resource, &key, &object).ok();
        txn.ops.push(Op::Delete(key, last));
        let mut allocation = Allocation::default();
        self.release_by_owner(target, &mut allocation)?;
        allocation.into_txn(&mut txn);
        Ok((txn, object))
    }
}

/// Turns a placeholder into a terminating namespace, which its controller empties and removes.
fn terminate_namespace(namespace: &mut Value) {
    let now = meta::rfc3339(meta::now());
    let metadata = meta::metadata(namespace);
    metadata.entry("uid").or_insert_with(|| meta::new_uid().into());
    metadata.insert("creationTimestamp".into(), json!(now));
    metadata.insert("deletionTimestamp".into(), json!(now));
    // Its own Pod Security level is unknown, and its pods can still be updated.
    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    metadata.insert("labels".into(), labels);
    namespace["spec"] = json!({"finalizers": ["kubernetes"]});
    namespace["status"] = json!({"phase": "Terminating"});
}
