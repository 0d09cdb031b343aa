//! Explains why a pending claim binds to none of the PersistentVolumes of its class.

use serde_json::Value;

use super::Case;
use crate::{
    cache::Lookup,
    object::{Object as _, plain, selects},
};

const VOLUME: (&str, &str) = ("", "PersistentVolume");
/// The most volumes that one claim's problem names.
const MAX_NAMED: usize = 3;

/// Returns a sentence for each of the first unbound volumes that a claim names, or that have its class.
pub fn volume_mismatches(case: &Case, claim: &Value) -> Vec<String> {
    let candidates = match claim.text("spec.volumeName") {
        "" => Lookup::UnboundInClass(claim.text("spec.storageClassName")),
        name => Lookup::Named(name),
    };
    let volumes = case.evidence.list_kind(VOLUME, "");
    let sentences = volumes.find("", candidates).filter_map(|volume| {
        let obstacle = obstacle(claim, volume)?;
        Some(format!("PersistentVolume {} {obstacle}.", volume.name()))
    });
    sentences.take(MAX_NAMED).collect()
}

fn obstacle(claim: &Value, volume: &Value) -> Option<String> {
    let offered = volume.items("spec.accessModes");
    let owner = volume.at("spec.claimRef");
    let selector = claim.at("spec.selector");
    let is_owner = owner["name"] == claim.name()
        && owner["namespace"] == claim.namespace()
        && volume.at("status.phase") != "Released";
    let differs = |field: &&str| volume.text(field) != claim.text(field);
    Some(if owner.is_object() && !is_owner {
        let namespace = owner.text("namespace");
        let name = owner.text("name");
        format!(
            "is {} for the claim {namespace}/{name}, which its claimRef names",
            volume.text("status.phase")
        )
    } else if let Some(mode) = claim
        .items("spec.accessModes")
        .iter()
        .find(|mode| !offered.contains(mode))
    {
        format!("lacks the access mode {}", plain(mode))
    } else if volume.quantity("spec.capacity.storage") < claim.quantity("spec.resources.requests.storage") {
        format!("has only {}", volume.text("spec.capacity.storage"))
    } else if let Some(field) = ["spec.storageClassName", "spec.volumeMode"]
        .into_iter()
        .find(differs)
    {
        format!("has another {field}")
    } else if selector.is_object() && !selects(selector, volume.at("metadata.labels")) {
        "lacks the labels of the claim's selector".into()
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_obstacle_is_named() {
        let claim = json!({"metadata": {"name": "c", "namespace": "n"},
            "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}});
        let fitting = json!({"spec": {"accessModes": ["ReadWriteMany"], "capacity": {"storage": "1Gi"}}});
        assert_eq!(obstacle(&claim, &fitting), None);
        for (field, value, expected) in [
            (
                "accessModes",
                json!(["ReadWriteOnce"]),
                "lacks the access mode ReadWriteMany",
            ),
            ("capacity", json!({"storage": "900Mi"}), "has only 900Mi"),
            (
                "claimRef",
                json!({"name": "old", "namespace": "n"}),
                "the claim n/old",
            ),
            ("volumeMode", json!("Block"), "another spec.volumeMode"),
        ] {
            let mut volume = fitting.clone();
            volume["spec"][field] = value;
            assert!(obstacle(&claim, &volume).unwrap().contains(expected), "{field}");
        }
    }
}
