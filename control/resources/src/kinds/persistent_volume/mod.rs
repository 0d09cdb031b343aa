//! PersistentVolume.

pub(super) mod validate;

use serde_json::{Value, json};

use super::pod::{self, resources, warnings::outdated_label};
use crate::{
    Column, FieldError, Part, Strategy, meta,
    print::{self, AGE, NAME, column, wide},
    value::{get, get_mut, has, list, set, set_default, set_default_text, text},
};

/// Finalizer that keeps a volume while it is bound.
pub const PROTECTION_FINALIZER: &str = "kubernetes.io/pv-protection";

pub(crate) struct PersistentVolume;

/// Older objects name their class in this annotation.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

impl Strategy for PersistentVolume {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "volumeMode", "Filesystem");
            set_default_text(spec, "persistentVolumeReclaimPolicy", "Retain");
            if let Some(amounts) = get_mut(spec, "capacity") {
                resources::canonicalize(amounts);
            }
            pod::defaults::volume_source(spec);
        }
        if let Some(status) = get_mut(object, "status") {
            set_default_text(status, "phase", "Pending");
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        set(object, "status", json!({"phase": "Pending"}));
        if let Some(created) = get(object, "metadata.creationTimestamp").cloned() {
            set(object, "status.lastPhaseTransitionTime", created);
        }
        meta::without_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::keep_generation(new, old);
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        validate::create(object)
    }

    fn validate_update(&self, _part: Part, new: &Value, old: &Value) -> Vec<FieldError> {
        validate::update(new, old)
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::from_iter(class_annotation_warning(object));
        if text(object, "spec.persistentVolumeReclaimPolicy") == "Recycle" {
            found.push(
                "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use \
                 dynamic provisioning."
                    .to_owned(),
            );
        }
        let terms = "spec.nodeAffinity.required.nodeSelectorTerms";
        for (i, term) in list(object, terms).iter().enumerate() {
            for (j, expression) in list(term, "matchExpressions").iter().enumerate() {
                let key = text(expression, "key");
                found.extend(outdated_label(key).map(|(since, instead)| {
                    format!("{terms}[{i}].matchExpressions[{j}].key: {key} is deprecated since {since}; use {instead:?} instead")
                }));
            }
        }
        let removed = REMOVED_SOURCES
            .iter()
            .filter(|(name, _)| has(&object["spec"], name));
        found.extend(removed.map(|(name, note)| format!("spec.{name}: {note}")));
        found
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Capacity", "string", "Size of the volume."),
            column("Access Modes", "string", "How it can be mounted."),
            column(
                "Reclaim Policy",
                "string",
                "What becomes of it when its claim goes.",
            ),
            column("Status", "string", "Phase of the volume."),
            column("Claim", "string", "The claim it is bound to."),
            column("StorageClass", "string", "Storage class."),
            column("VolumeAttributesClass", "string", "Volume attributes class."),
            column("Reason", "string", "Why it is in this phase."),
            AGE,
            wide("VolumeMode", "string", "Filesystem or Block."),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let claim = match get(object, "spec.claimRef") {
            Some(claim) => format!("{}/{}", text(claim, "namespace"), text(claim, "name")),
            None => String::new(),
        };
        vec![
            print::name(object),
            print::text_or(object, "spec.capacity.storage", "0"),
            print::access_modes(get(object, "spec.accessModes")).into(),
            text(object, "spec.persistentVolumeReclaimPolicy").into(),
            phase(object).into(),
            claim.into(),
            class(object).into(),
            print::text_or(object, "spec.volumeAttributesClassName", "<unset>"),
            text(object, "status.reason").into(),
            print::age(object, now),
            print::text_or(object, "spec.volumeMode", "<unset>"),
        ]
    }
}

pub(super) fn phase(object: &Value) -> &str {
    if has(object, "metadata.deletionTimestamp") {
        "Terminating"
    } else {
        text(object, "status.phase")
    }
}

/// Returns the StorageClass name of a claim or volume. The annotation overrides the field.
pub fn class(object: &Value) -> &str {
    class_annotation(object).unwrap_or_else(|| text(object, "spec.storageClassName"))
}

/// Returns the value of [`CLASS_ANNOTATION`].
pub fn class_annotation(object: &Value) -> Option<&str> {
    get(object, "metadata.annotations")?
        .get(CLASS_ANNOTATION)?
        .as_str()
}

/// Returns the deprecation warning for an object with [`CLASS_ANNOTATION`].
pub(super) fn class_annotation_warning(object: &Value) -> Option<String> {
    class_annotation(object).map(|_| {
        format!("metadata.annotations[{CLASS_ANNOTATION}]: deprecated since v1.8; use \"storageClassName\" attribute instead")
    })
}

/// Volume sources that Kubernetes has removed, with its warning.
const REMOVED_SOURCES: &[(&str, &str)] = &[
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    (
        "photonPersistentDisk",
        "deprecated in v1.11, non-functional in v1.16+",
    ),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];
