//! Decides which volumes of the built-in provisioner have a backup of their own. `skiff backup` saves the
//! files of the others, and `skiff status` names them.

use std::path::Path;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use serde_json::Value;
use skiff_control::snapshot;
use skiff_protocol::{
    names::local_volume::{CREATED, NODE_LABEL},
    volume::Status,
};
use skiff_resources::local_volume::is_local;

const STORE_PREFIX: &str = "/registry/core/persistentvolumes/";

/// A volume whose files the cluster is meant to keep.
#[derive(Debug)]
pub struct Coverage {
    /// The name of its PersistentVolume.
    pub name: String,
    /// `NAMESPACE/NAME` of its claim, or the volume's name if it has no claim.
    pub claim: String,
    pub node: String,
    /// Whether its node has reported that it has created the files.
    pub is_created: bool,
    /// The time of its latest backup in a repository.
    pub backed_up: Option<Timestamp>,
}

impl Coverage {
    /// Judges a PersistentVolume. Returns `None` for one of another provisioner, and for one whose files are
    /// about to be deleted with their claim.
    pub fn of(volume: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let metadata = &volume["metadata"];
        let spec = &volume["spec"];
        let is_released = volume["status"]["phase"] == "Released";
        if !is_local(volume) || (is_released && spec["persistentVolumeReclaimPolicy"] == "Delete") {
            return None;
        }
        let name = text(&metadata["name"]);
        let node = text(&metadata["labels"][NODE_LABEL]);
        let reference = &spec["claimRef"];
        let claim = match reference["namespace"].as_str().zip(reference["name"].as_str()) {
            Some((namespace, claim)) if !is_released => format!("{namespace}/{claim}"),
            _ => name.clone(),
        };
        // Records that cannot be read prove no backup, and neither does a schedule that has not run yet.
        let annotations = serde_json::from_value(metadata["annotations"].clone()).ok();
        let status = annotations.and_then(|annotations| Status::of_volume(&node, &annotations).ok());
        let backed_up = status
            .filter(|status| status.placement.settings.backup_repository.is_some())
            .and_then(|status| Some(status.last_backup()?.time));
        Some(Self {
            name,
            claim,
            node,
            is_created: !metadata["annotations"][CREATED].is_null(),
            backed_up,
        })
    }

    /// Judges the PersistentVolumes of a snapshot.
    pub fn in_snapshot(file: &Path) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for (key, value) in snapshot::values(file, STORE_PREFIX)? {
            let volume = serde_json::from_slice(&value).with_context(|| format!("parse {key:?}"))?;
            all.extend(Self::of(&volume));
        }
        Ok(all)
    }

    /// Whether the volume has files, and no backup of its own.
    pub fn is_unprotected(&self) -> bool {
        self.is_created && self.backed_up.is_none()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_protocol::{
        names::local_volume::PROVISIONER,
        volume::{PLACEMENT, REPORT_PREFIX},
    };

    use super::*;

    fn volume(placement: &str, report: &str) -> Value {
        let report_key = format!("{REPORT_PREFIX}a");
        let annotations = json!({"pv.kubernetes.io/provisioned-by": PROVISIONER, CREATED: "1", PLACEMENT: placement, report_key: report});
        json!({"metadata": {"name": "pvc-1", "labels": {NODE_LABEL: "a"}, "annotations": annotations},
            "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "ns", "name": "db"}}})
    }

    #[test]
    fn only_a_finished_backup_in_a_repository_protects_a_volume() {
        let repository = r#"{"settings": {"backupRepository": "nas"}}"#;
        let done =
            r#"{"backup": {"order": "1", "snapshot": "f", "time": "2026-01-01T00:00:00Z", "addedBytes": 0}}"#;
        for (placement, report, is_unprotected) in [
            (repository, done, false),
            (repository, "{}", true),
            (repository, "{", true),
            ("{}", done, true),
            ("{", done, true),
        ] {
            let coverage = Coverage::of(&volume(placement, report)).unwrap();
            assert_eq!(coverage.claim, "ns/db");
            assert_eq!(coverage.is_unprotected(), is_unprotected, "{placement} {report}");
        }
    }

    #[tokio::test]
    async fn the_volumes_of_a_snapshot_are_found() {
        use skiff_store::{Config, Op, Store, Txn, key};
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Config::new(dir.path().join("store"))).await.unwrap();
        let put = |name: &str, object: Value| {
            let value = skiff_store::Value {
                bytes: object.to_string().into(),
                revision_at: None,
            };
            Op::Put(key::object("", "persistentvolumes", "", name), value)
        };
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![put("pvc-1", volume("{}", "{}")), put("static", json!({}))],
        };
        store.commit(txn).await.unwrap();
        let file = dir.path().join("snapshot");
        store.snapshot().save(&file).unwrap();
        store.close().await.unwrap();
        let found = Coverage::in_snapshot(&file).unwrap();
        assert!(matches!(&found[..], [one] if one.name == "pvc-1"), "{found:?}");
    }

    #[test]
    fn a_volume_without_a_claim_counts_only_if_it_is_retained() {
        let mut volume = volume("{}", "{}");
        volume["status"]["phase"] = "Released".into();
        assert!(Coverage::of(&volume).is_none());
        volume["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
        assert_eq!(Coverage::of(&volume).unwrap().claim, "pvc-1");
    }
}
