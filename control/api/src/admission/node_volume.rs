//! NodeRestriction for volumes and claims: a node reports on the directories of its own volumes and on
//! expansions, and changes nothing else.

use serde_json::Value;
use skiff_formats::json::carry;
use skiff_protocol::volume::{MAX_REPORT_BYTES, MEMBER_PREFIX, REPORT_PREFIX, Report};
use skiff_resources::local_volume::{CREATED, FINALIZER, NODE_LABEL};

use crate::storage::meta;

/// Why a node may not make a change to a volume.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the annotation {key} must be a report of at most {MAX_REPORT_BYTES} bytes")]
    InvalidReport { key: String },
    #[error("node \"{node}\" can only change the annotation {key}")]
    BeyondReport { node: String, key: String },
    #[error("node \"{node}\" can only update volumes with the label {NODE_LABEL}={node}")]
    NotOwner { node: String },
    #[error(
        "node \"{node}\" can only add the annotation {CREATED} and remove the finalizer {FINALIZER} of a deleted volume"
    )]
    BeyondOwner { node: String },
}

/// Lets a node that is a member of a volume write its own report. The volume's owner may also do what
/// [`check_owner`] allows.
pub(super) fn check_update(node: &str, new: &Value, old: &Value) -> Result<(), Refusal> {
    let labels = &old["metadata"]["labels"];
    if labels[format!("{MEMBER_PREFIX}{node}")].is_null() {
        return check_owner(node, new, old);
    }
    let key = format!("{REPORT_PREFIX}{node}");
    let mut new = new.clone();
    let mut old = old.clone();
    let [report, before] =
        [&mut new, &mut old].map(|volume| meta::child(&mut volume["metadata"], "annotations").remove(&key));
    if let Some(text) = report.as_ref().and_then(Value::as_str)
        && report != before
        && (text.len() > MAX_REPORT_BYTES || serde_json::from_str::<Report>(text).is_err())
    {
        return Err(Refusal::InvalidReport { key });
    }
    if labels[NODE_LABEL] == node {
        return check_owner(node, &new, &old);
    }
    let is_kept = |field: &str| new["metadata"][field] == old["metadata"][field];
    if is_kept("annotations") && is_kept("finalizers") && protected(&new) == protected(&old) {
        return Ok(());
    }
    Err(Refusal::BeyondReport {
        node: node.into(),
        key,
    })
}

/// Allows two changes: adding [`CREATED`], and removing [`FINALIZER`] from a volume that is being deleted.
fn check_owner(node: &str, new: &Value, old: &Value) -> Result<(), Refusal> {
    if old["metadata"]["labels"][NODE_LABEL] != node {
        return Err(Refusal::NotOwner { node: node.into() });
    }
    let is_created = |volume: &Value| !volume["metadata"]["annotations"][CREATED].is_null();
    let mut finalizers = meta::finalizers(old);
    if meta::deleting(old) && !meta::finalizers(new).contains(&FINALIZER) {
        finalizers.retain(|finalizer| *finalizer != FINALIZER);
    }
    let is_allowed = (is_created(new) || !is_created(old))
        && meta::finalizers(new) == finalizers
        && protected(new) == protected(old);
    if is_allowed {
        return Ok(());
    }
    Err(Refusal::BeyondOwner { node: node.into() })
}

/// The volume without the fields that a node or the server itself may change.
fn protected(volume: &Value) -> Value {
    let mut volume = volume.clone();
    meta::child(&mut volume["metadata"], "annotations").remove(CREATED);
    for field in ["finalizers", "managedFields", "resourceVersion"] {
        meta::metadata(&mut volume).remove(field);
    }
    volume
}

/// Whether a claim changes only in the fields that report an expansion.
pub(super) fn is_expansion(new: &Value, old: &Value) -> bool {
    let mut rest = new.clone();
    for field in [
        "metadata.managedFields",
        "metadata.resourceVersion",
        "status.allocatedResourceStatuses",
        "status.allocatedResources",
        "status.capacity",
        "status.conditions",
    ] {
        carry(field, old, &mut rest);
    }
    rest == *old
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_resources::value::set;

    use super::*;

    #[test]
    fn a_node_marks_and_releases_its_own_volumes_only() {
        let live = json!({
            "metadata": {"name": "v", "labels": {NODE_LABEL: "n1"}, "finalizers": ["other", FINALIZER]},
            "spec": {"persistentVolumeReclaimPolicy": "Retain", "local": {"path": "/v"}}});
        let with = |volume: &Value, path: &str, value: Value| {
            let mut changed = volume.clone();
            set(&mut changed, path, value);
            changed
        };
        let marked = with(&live, "metadata.annotations", json!({CREATED: "true"}));
        assert_eq!(check_update("n1", &marked, &live), Ok(()));
        assert!(check_update("n2", &marked, &live).is_err());
        assert!(check_update("n1", &live, &marked).is_err());

        let deleted = with(&live, "metadata.deletionTimestamp", json!("2026-01-01T00:00:00Z"));
        let release = |volume| with(volume, "metadata.finalizers", json!(["other"]));
        assert_eq!(check_update("n1", &release(&deleted), &deleted), Ok(()));
        assert!(check_update("n1", &release(&live), &live).is_err());

        for (path, value) in [
            ("metadata.finalizers", json!([])),
            ("metadata.labels", json!({NODE_LABEL: "n2"})),
            ("metadata.annotations", json!({"other": "x"})),
            ("metadata.ownerReferences", json!([{"uid": "gone"}])),
            ("spec.persistentVolumeReclaimPolicy", json!("Delete")),
            ("spec.claimRef", json!({"name": "other"})),
        ] {
            let changed = with(&deleted, path, value);
            assert!(check_update("n1", &changed, &deleted).is_err(), "{path}");
        }
    }
}
