//! Decides which volumes of the built-in provisioner have a backup of their own that a schedule keeps
//! current. `skiff backup` saves the files of the others, and `skiff status` names them.

use std::path::Path;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use serde_json::Value;
use skiff_control::snapshot;
use skiff_formats::json::text;
use skiff_protocol::{
    names::local_volume::{CREATED, NODE_LABEL},
    volume::{Status, Task, json_awaits_confirmation},
};
use skiff_resources::local_volume::is_local;
use skiff_volume_plan::summary::failures;

const STORE_PREFIX: &str = "/registry/core/persistentvolumes/";
const SYSTEM_NAMESPACE_KEY: &str = "/registry/core/namespaces//kube-system";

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
    /// Whether it has such a backup, and a schedule that is neither late, nor failing, nor on hold.
    pub is_current: bool,
}

impl Coverage {
    /// Judges a PersistentVolume. Returns `None` for one of another provisioner, and for one whose files are
    /// about to be deleted with their claim. A cluster that `awaits_confirmation` takes no volume backups.
    pub fn from_volume(volume: &Value, awaits_confirmation: bool, now: Timestamp) -> Option<Self> {
        let metadata = &volume["metadata"];
        let spec = &volume["spec"];
        let is_released = volume["status"]["phase"] == "Released";
        if !is_local(volume) || (is_released && spec["persistentVolumeReclaimPolicy"] == "Delete") {
            return None;
        }
        let name = text(metadata, "name").to_owned();
        let node = text(&metadata["labels"][NODE_LABEL], "").to_owned();
        let reference = &spec["claimRef"];
        let claim = match reference["namespace"].as_str().zip(reference["name"].as_str()) {
            Some((namespace, claim)) if !is_released => format!("{namespace}/{claim}"),
            _ => name.clone(),
        };
        // Records that cannot be read prove no backup, and neither does a schedule that has not run yet.
        let annotations = serde_json::from_value(metadata["annotations"].clone()).ok();
        let status = annotations.and_then(|annotations| Status::from_annotations(&node, &annotations).ok());
        let status = status.filter(|status| status.placement.settings.backup_repository.is_some());
        let backed_up = status
            .as_ref()
            .and_then(|status| Some(status.last_backup()?.time));
        // The controller sets a deadline only for a claim with a valid schedule.
        let is_on_schedule = status.is_some_and(|status| {
            status
                .placement
                .backup_deadline
                .is_some_and(|deadline| now <= deadline)
                && failures(&status, Task::Backup).next().is_none()
        });
        Some(Self {
            name,
            claim,
            node,
            is_created: !metadata["annotations"][CREATED].is_null(),
            backed_up,
            is_current: backed_up.is_some() && is_on_schedule && !awaits_confirmation,
        })
    }

    /// Judges the PersistentVolumes of a snapshot.
    pub fn in_snapshot(file: &Path) -> Result<Vec<Self>> {
        let namespaces = snapshot::values(file, SYSTEM_NAMESPACE_KEY)?;
        let namespace = namespaces.get(SYSTEM_NAMESPACE_KEY.as_bytes());
        let awaits_confirmation = namespace.is_some_and(|value| json_awaits_confirmation(value));
        let now = Timestamp::now();
        let mut all = Vec::new();
        for (key, value) in snapshot::values(file, STORE_PREFIX)? {
            let volume = serde_json::from_slice(&value).with_context(|| format!("parse {key:?}"))?;
            all.extend(Self::from_volume(&volume, awaits_confirmation, now));
        }
        Ok(all)
    }

    /// Whether the volume has files, and no current backup of its own.
    pub fn is_unprotected(&self) -> bool {
        self.is_created && !self.is_current
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_protocol::{
        names::local_volume::PROVISIONER,
        volume::{PLACEMENT, REPORT_PREFIX, UNCONFIRMED_RESTORE},
    };

    use super::*;

    const SCHEDULED: &str =
        r#"{"settings": {"backupRepository": "nas"}, "backupDeadline": "2200-01-01T00:00:00Z"}"#;
    const DONE: &str =
        r#"{"backup": {"order": "1", "snapshot": "f", "time": "2026-01-01T00:00:00Z", "addedBytes": 0}}"#;

    fn judge(volume: &Value) -> Option<Coverage> {
        Coverage::from_volume(volume, false, Timestamp::now())
    }

    fn volume(placement: &str, report: &str) -> Value {
        let report_key = format!("{REPORT_PREFIX}a");
        let annotations = json!({"pv.kubernetes.io/provisioned-by": PROVISIONER, CREATED: "1", PLACEMENT: placement, report_key: report});
        json!({"metadata": {"name": "pvc-1", "labels": {NODE_LABEL: "a"}, "annotations": annotations},
            "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "ns", "name": "db"}}})
    }

    #[test]
    fn only_a_finished_backup_with_a_working_schedule_protects_a_volume() {
        let unscheduled = r#"{"settings": {"backupRepository": "nas"}}"#;
        let late = SCHEDULED.replace("2200", "2020");
        let mut failed: Value = serde_json::from_str(DONE).unwrap();
        failed["failures"] = json!({"backup": {"id": "2", "message": "full", "isPermanent": true}});
        let failed = failed.to_string();
        for (placement, report, is_unprotected) in [
            (SCHEDULED, DONE, false),
            (unscheduled, DONE, true),
            (&late, DONE, true),
            (SCHEDULED, &failed, true),
            (SCHEDULED, "{}", true),
            (SCHEDULED, "{", true),
            ("{}", DONE, true),
            ("{", DONE, true),
        ] {
            let coverage = judge(&volume(placement, report)).unwrap();
            assert_eq!(coverage.claim, "ns/db");
            assert_eq!(coverage.is_unprotected(), is_unprotected, "{placement} {report}");
        }
        assert!(judge(&volume(SCHEDULED, &failed)).unwrap().backed_up.is_some());
    }

    #[tokio::test]
    async fn the_volumes_of_a_snapshot_are_found_and_unprotected_until_a_restore_is_confirmed() {
        use skiff_store::{Config, Op, Store, Txn, key};
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(Config::new(dir.path().join("store"))).await.unwrap();
        let put = |resource: &str, name: &str, object: Value| {
            let value = skiff_store::Value {
                bytes: object.to_string().into(),
                revision_at: None,
            };
            Op::Put(key::object("", resource, "", name), value)
        };
        for is_pending in [false, true] {
            let annotations = is_pending.then(|| json!({UNCONFIRMED_RESTORE: "true"}));
            let txn = Txn {
                compare: Vec::new(),
                ops: vec![
                    put("persistentvolumes", "pvc-1", volume(SCHEDULED, DONE)),
                    put("persistentvolumes", "static", json!({})),
                    put(
                        "namespaces",
                        "kube-system",
                        json!({"metadata": {"annotations": annotations}}),
                    ),
                ],
            };
            store.commit(txn).await.unwrap();
            let file = dir.path().join(format!("snapshot-{is_pending}"));
            store.snapshot().save(&file).unwrap();
            let found = Coverage::in_snapshot(&file).unwrap();
            assert!(matches!(&found[..], [one] if one.name == "pvc-1"), "{found:?}");
            assert_eq!(found[0].is_unprotected(), is_pending);
        }
        store.close().await.unwrap();
    }

    #[test]
    fn a_volume_without_a_claim_counts_only_if_it_is_retained() {
        let mut volume = volume("{}", "{}");
        volume["status"]["phase"] = "Released".into();
        assert!(judge(&volume).is_none());
        volume["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
        assert_eq!(judge(&volume).unwrap().claim, "pvc-1");
    }
}
