//! Keeps the labels that say which nodes own and hold a volume of the built-in provisioner.
//!
//! Programs such as Velero copy the labels of one PersistentVolume to another, and fail if that write is
//! refused. So the write succeeds, and these labels keep the values that follow from the rest of the volume.

use serde_json::{Map, Value};
use skiff_formats::json::{entries, list, make_object, text};
use skiff_protocol::volume::{MEMBER_PREFIX, PLACEMENT, Status};
use skiff_resources::local_volume::{NODE_LABEL, begins_epoch, is_local, placement};

use super::attributes::Attributes;

/// Sets the owner and member labels of a volume that is created or updated.
pub(super) fn keep(attributes: &Attributes<'_>, volume: &mut Value) {
    // NodeRestriction refuses a node's change of any label, and would take a correction for one.
    if attributes.resource.is("", "persistentvolumes") && attributes.ctx.user.node().is_none() {
        correct(volume, attributes.old);
    }
}

fn correct(new: &mut Value, old: Option<&Value>) {
    if !is_local(old.unwrap_or(new)) {
        return;
    }
    let old = old.unwrap_or(&Value::Null);
    let owner = owner(new, old).map(String::from);
    let mut own = members(new, old, owner.as_deref());
    own.extend(owner.map(|owner| (NODE_LABEL.to_owned(), owner.into())));
    if let Some(labels) = make_object(new, "metadata.labels") {
        labels.retain(|key, _| !key.starts_with(MEMBER_PREFIX));
        labels.extend(own);
    }
}

/// Returns the owner after a write. The label changes with a new epoch, or back to the node of the node
/// affinity, which repairs a label that an earlier release let a program overwrite.
fn owner<'a>(new: &'a Value, old: &'a Value) -> Option<&'a str> {
    let stored = old["metadata"]["labels"][NODE_LABEL].as_str();
    match new["metadata"]["labels"][NODE_LABEL].as_str() {
        Some(sent) if stored.is_none() || begins_epoch(new, old) || is_pinned_to(old, sent) => Some(sent),
        _ => stored,
    }
}

fn is_pinned_to(volume: &Value, node: &str) -> bool {
    list(volume, "spec.nodeAffinity.required.nodeSelectorTerms")
        .iter()
        .flat_map(|term| list(term, "matchExpressions"))
        .filter(|expression| text(expression, "key") == "kubernetes.io/hostname")
        .any(|expression| list(expression, "values") == [node])
}

/// Returns the member labels that follow from the placement. A volume without a placement has none.
fn members(new: &Value, old: &Value, owner: Option<&str>) -> Map<String, Value> {
    if new["metadata"]["annotations"][PLACEMENT].is_null() {
        return Map::new();
    }
    // An unreadable placement neither admits a node nor removes one.
    let Some(placement) = placement(new) else {
        let stored = entries(old, "metadata.labels").filter(|(key, _)| key.starts_with(MEMBER_PREFIX));
        return stored
            .map(|(key, value)| (key.to_owned(), value.clone()))
            .collect();
    };
    let status = Status {
        owner: owner.unwrap_or_default().into(),
        placement,
        ..Status::default()
    };
    let nodes = status.nodes().into_iter().filter(|node| !node.is_empty());
    nodes
        .map(|node| (format!("{MEMBER_PREFIX}{node}"), "".into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_resources::local_volume::PROVISIONER;

    use super::*;

    /// Returns a volume that is pinned to `n1`, with these labels for its owner and its only member.
    fn volume(owner: &str, member: &str, placement: Option<&str>) -> Value {
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "values": ["n1"]}]});
        json!({"metadata": {"labels": {NODE_LABEL: owner, format!("{MEMBER_PREFIX}{member}"): ""},
            "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER, PLACEMENT: placement}},
            "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}})
    }

    #[test]
    fn the_owner_changes_only_in_a_new_epoch_or_to_the_node_of_the_affinity() {
        for (stored, sent, placement, expected) in [
            ("n1", "n2", "{}", "n1"),
            ("n1", "n2", "unreadable", "n1"),
            ("n1", "n2", r#"{"epoch":1}"#, "n2"),
            ("copied", "n1", "{}", "n1"),
            ("copied", "n2", "{}", "copied"),
        ] {
            let mut new = volume(sent, "other", Some(placement));
            correct(&mut new, Some(&volume(stored, stored, Some("{}"))));
            assert_eq!(new, volume(expected, expected, Some(placement)));
        }
    }

    #[test]
    fn a_volume_without_a_placement_has_no_members_and_a_foreign_one_is_left_alone() {
        let mut new = volume("n1", "n2", None);
        let mut foreign = new.clone();
        correct(&mut new, None);
        assert_eq!(new["metadata"]["labels"], json!({NODE_LABEL: "n1"}));
        foreign["metadata"]["annotations"] = json!({});
        let sent = foreign.clone();
        correct(&mut foreign, None);
        assert_eq!(foreign, sent);
    }
}
