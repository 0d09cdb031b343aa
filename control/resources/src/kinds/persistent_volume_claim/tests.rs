use super::*;
use crate::kinds::persistent_volume::CLASS_ANNOTATION;

fn claim(phase: &str, change: impl FnOnce(&mut Value)) -> Value {
    let mut claim = json!({
        "metadata": {"namespace": "default", "name": "data", "resourceVersion": "1"},
        "spec": {"accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem", "resources": {"requests": {"storage": "3Gi"}}},
        "status": {"phase": phase, "capacity": {"storage": "1Gi"}},
    });
    change(&mut claim);
    claim
}

/// Returns the fields that an update is refused for.
fn refused(old: &Value, change: impl FnOnce(&mut Value)) -> Vec<String> {
    let mut new = old.clone();
    change(&mut new);
    PersistentVolumeClaim.prepare_update(Part::Main, &mut new, old);
    let errors = crate::earlier_releases::ratchet::update(&PersistentVolumeClaim, Part::Main, &new, old);
    errors.into_iter().map(|error| error.field).collect()
}

#[test]
fn only_a_bound_claim_changes_size_and_never_down_to_its_capacity() {
    let resize = |phase, size: &str| {
        refused(&claim(phase, |_| {}), |c| {
            set(c, "spec.resources.requests.storage", size)
        })
    };
    assert_eq!(resize("Pending", "4Gi"), ["spec"]);
    assert!(resize("Bound", "4Gi").is_empty());
    assert!(resize("Bound", "2Gi").is_empty());
    assert_eq!(resize("Bound", "1Gi"), ["spec.resources.requests.storage"]);
}

#[test]
fn the_class_can_be_set_once_and_must_agree_with_the_annotation() {
    let class = |name: &'static str| move |c: &mut Value| set(c, "spec.storageClassName", name);
    assert!(refused(&claim("Pending", |_| {}), class("a")).is_empty());
    assert_eq!(refused(&claim("Pending", class("")), class("a")), ["spec"]);
    let annotated = claim("Pending", |c| {
        set(c, "metadata.annotations", json!({CLASS_ANNOTATION: "a"}))
    });
    assert!(refused(&annotated, class("a")).is_empty());
    assert_eq!(refused(&annotated, class("b")), ["spec"]);
    assert_eq!(
        refused(&annotated, |c| set(c, "metadata.annotations", json!({}))),
        [format!("metadata.annotations.{CLASS_ANNOTATION}")]
    );
}

#[test]
fn a_claim_that_only_an_older_release_accepted_can_be_updated() {
    let old = claim("Pending", |c| {
        set(c, "spec.storageClassName", "Not_Valid");
        set(
            c,
            "spec.dataSource",
            json!({"kind": "PersistentVolumeClaim", "name": "other"}),
        );
    });
    assert_eq!(PersistentVolumeClaim.validate(&old).len(), 1);
    assert!(
        refused(&old, |c| set(
            c,
            "metadata.finalizers",
            json!([PROTECTION_FINALIZER])
        ))
        .is_empty()
    );
}

#[test]
fn a_data_source_is_mirrored_or_dropped() {
    let created = |kind: &str| {
        let mut new = claim("Pending", |c| {
            set(c, "spec.dataSource", json!({"kind": kind, "name": "a"}))
        });
        PersistentVolumeClaim.prepare_create(&mut new);
        (has(&new, "spec.dataSource"), has(&new, "spec.dataSourceRef"))
    };
    assert_eq!(created("PersistentVolumeClaim"), (true, true));
    assert_eq!(created("Secret"), (false, false));
}
