//! PersistentVolume.

pub(super) mod validate;

use serde_json::{Value, json};

use super::pod::{self, resources};
use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column, wide},
    validate::{Errors, Path},
    value::{entries, get, get_mut, has, set, set_default, set_default_text, text},
    warn,
};

/// Finalizer that keeps a volume while it is bound.
pub const PROTECTION_FINALIZER: &str = "kubernetes.io/pv-protection";
/// Keeps a VolumeAttributesClass while a volume or claim names it.
pub const ATTRIBUTES_CLASS_FINALIZER: &str = "kubernetes.io/vac-protection";

pub(crate) struct PersistentVolume;

/// Older objects name their class in this annotation.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

impl Strategy for PersistentVolume {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "volumeMode", "Filesystem");
            set_default_text(spec, "persistentVolumeReclaimPolicy", "Retain");
            resources::canonicalize(spec, &["capacity"]);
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
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::keep_generation(new, old);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate::create(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        validate::update(errors, new, old);
        errors.append(self.validate(new));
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
        let path = Path::root("spec");
        let spec = &object["spec"];
        warn::each(
            &path,
            spec,
            "nodeAffinity.required.nodeSelectorTerms",
            |path, term| warn::node_term(&mut found, path, term),
        );
        // Kubernetes warns about `flocker` and `quobyte` only in pods.
        for (source, _) in entries(spec, "").filter(|(name, _)| !matches!(*name, "flocker" | "quobyte")) {
            warn::removed_source(&mut found, &path, source);
        }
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

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let claim = match get(object, "spec.claimRef") {
            Some(claim) => format!("{}/{}", text(claim, "namespace"), text(claim, "name")),
            None => String::new(),
        };
        vec![
            print::text_or(object, "spec.capacity.storage", "0"),
            print::access_modes(get(object, "spec.accessModes")).into(),
            text(object, "spec.persistentVolumeReclaimPolicy").into(),
            phase(object).into(),
            claim.into(),
            class(object).into(),
            print::text_or(object, "spec.volumeAttributesClassName", "<unset>"),
            text(object, "status.reason").into(),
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
