//! Validation of PersistentVolumes, and the rules they share with claims.

use serde_json::Value;

use crate::{
    kinds::pod,
    local_volume::{NODE_LABEL, begins_epoch, is_local},
    quantity::{FORMAT_ERROR, Quantity},
    validate::{
        Errors, Path, fields,
        meta::{self, Scope},
        names, no_backsteps, required_text,
        volume_source::{self, Owner},
    },
    value::{carry, entries, get, has, list, list_mut, remove, same, set, text},
};

/// The volume sources, in the order in which Kubernetes looks for them.
pub(super) const SOURCES: &[&str] = &[
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

/// Validates a new volume.
pub(super) fn create(errors: &mut Errors, object: &Value) {
    meta::object(errors, object, Scope::Cluster, names::dns1123_subdomain);
    volume_spec(
        errors,
        &Path::root("spec"),
        &object["spec"],
        text(object, "metadata.name"),
    );
}

/// Validates a change of a volume.
pub(super) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    meta::update(errors, new, old);
    let before = &old["spec"];
    let mut spec = without_permitted_changes(new["spec"].clone(), before);
    if changes_owner(new, old) {
        carry("nodeAffinity", before, &mut spec);
        carry("local.path", before, &mut spec);
    }
    let spec = &spec;
    if has(before, "volumeAttributesClassName") && !has(spec, "volumeAttributesClassName") {
        errors.forbidden(
            &Path::root("spec.volumeAttributesClassName"),
            "update from non-nil value to nil is forbidden",
        );
    }
    let mut all_sources = sources(spec).chain(sources(before));
    if all_sources
        .any(|(name, _)| has(spec, name) != has(before, name) || !same(get(spec, name), get(before, name)))
    {
        errors.forbidden(
            &Path::root("spec.persistentvolumesource"),
            "spec.persistentvolumesource is immutable after creation",
        );
    }
    for field in ["volumeMode", "nodeAffinity"] {
        if has(before, field) {
            errors.immutable(&Path::root(field), get(spec, field), get(before, field));
        }
    }
}

/// Whether a volume of the built-in provisioner goes to another node, in a later epoch.
fn changes_owner(new: &Value, old: &Value) -> bool {
    let [after, before] = [new, old].map(|volume| &volume["metadata"]["labels"][NODE_LABEL]);
    is_local(old) && after.is_string() && after != before && has(new, "spec.local") && begins_epoch(new, old)
}

/// Undoes the changes that immutable fields allow: a first secret for expansion, and the successor of a beta
/// node label.
fn without_permitted_changes(mut spec: Value, before: &Value) -> Value {
    const SECRET: &str = "csi.controllerExpandSecretRef";
    const TERMS: &str = "nodeAffinity.required.nodeSelectorTerms";
    if !has(before, SECRET) {
        remove(&mut spec, SECRET);
    }
    for (term, old) in list_mut(&mut spec, TERMS).iter_mut().zip(list(before, TERMS)) {
        for (new, old) in list_mut(term, "matchExpressions")
            .iter_mut()
            .zip(list(old, "matchExpressions"))
        {
            if crate::warn::beta_label(text(old, "key")).is_some_and(|(_, successor)| new["key"] == successor)
            {
                set(new, "key", text(old, "key"));
            }
        }
    }
    spec
}

/// Validates `accessModes`. `missing` is the detail of the error for an empty list.
pub(crate) fn access_modes(errors: &mut Errors, path: &Path<'_>, spec: &Value, missing: &str) {
    const MODES: &[&str] = &[
        "ReadOnlyMany",
        "ReadWriteMany",
        "ReadWriteOnce",
        "ReadWriteOncePod",
    ];
    let path = path.field("accessModes");
    let modes: Vec<&str> = list(spec, "accessModes")
        .iter()
        .filter_map(Value::as_str)
        .collect();
    if modes.is_empty() {
        errors.required(&path, missing);
    }
    for mode in modes.iter().filter(|mode| !MODES.contains(mode)) {
        errors.not_supported(&path, mode, MODES);
    }
    if modes.contains(&"ReadWriteOncePod") && modes.iter().any(|mode| MODES[..3].contains(mode)) {
        errors.forbidden(&path, "may not use ReadWriteOncePod with other access modes");
    }
}

/// Validates a size, which must be greater than zero.
pub(crate) fn size(errors: &mut Errors, path: &Path<'_>, value: &Value) {
    match Quantity::from_value(value) {
        Ok(size) if size > Quantity::ZERO => {}
        Ok(size) => errors.invalid(path, size.to_string(), "must be greater than zero"),
        Err(_) => errors.invalid(path, value.clone(), FORMAT_ERROR),
    }
}

/// Validates an optional field that names another object.
pub(crate) fn object_name(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str) {
    fields::name_or_empty(errors, path, object, field, names::dns1123_subdomain);
}

/// Validates `storageClassName` and `volumeMode`.
pub(crate) fn class_and_mode(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    object_name(errors, path, spec, "storageClassName");
    fields::optional_choice(errors, path, spec, "volumeMode", &["Block", "Filesystem"]);
}

fn sources(spec: &Value) -> impl Iterator<Item = (&'static str, &Value)> {
    SOURCES
        .iter()
        .filter_map(move |&name| Some((name, get(spec, name)?)))
}

fn volume_spec(errors: &mut Errors, path: &Path<'_>, spec: &Value, volume_name: &str) {
    access_modes(errors, path, spec, "");
    capacity(errors, &path.field("capacity"), &spec["capacity"]);
    let policy_path = path.field("persistentVolumeReclaimPolicy");
    let policy = text(spec, "persistentVolumeReclaimPolicy");
    errors.one_of(&policy_path, policy, &["Delete", "Recycle", "Retain"]);
    if let Some(affinity) = get(spec, "nodeAffinity") {
        let at = path.field("nodeAffinity.required");
        match get(affinity, "required") {
            Some(selector) => pod::validate::node_selector(errors, &at, selector),
            None => errors.required(&at, "must specify required node constraints"),
        }
    }
    source(errors, path, spec, volume_name);
    let host_path = text(spec, "hostPath.path");
    if policy == "Recycle"
        && !host_path.is_empty()
        && host_path.split('/').all(|part| matches!(part, "" | "."))
    {
        errors.forbidden(&policy_path, "may not be 'recycle' for a hostPath mount of '/'");
    }
    class_and_mode(errors, path, spec);
    if let Some(name) = spec["volumeAttributesClassName"].as_str() {
        if name.is_empty() {
            errors.required(
                &path.field("volumeAttributesClassName"),
                "an empty string is disallowed",
            );
        }
        object_name(errors, path, spec, "volumeAttributesClassName");
        if !has(spec, "csi") {
            errors.required(
                &path.field("csi"),
                "has to be specified when using volumeAttributesClassName",
            );
        }
    }
}

/// Validates the `inlineVolumeSpec` of a VolumeAttachment.
pub(crate) fn inline_spec(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    const CONTEXT: &str = "in the context of inline volumes";
    access_modes(errors, path, spec, "");
    fields::forbid(
        errors,
        path,
        spec,
        &["claimRef", "capacity", "nodeAffinity", "storageClassName"],
        &format!("may not be specified {CONTEXT}"),
    );
    for (field, only) in [
        ("persistentVolumeReclaimPolicy", "Retain"),
        ("volumeMode", "Filesystem"),
    ] {
        if get(spec, field).is_some_and(|value| value != only) {
            errors.forbidden(&path.field(field), &format!("may only be {only} {CONTEXT}"));
        }
    }
    if !has(spec, "csi") {
        errors.required(&path.field("csi"), &format!("has to be specified {CONTEXT}"));
    }

    source(errors, path, spec, "");
}

fn capacity(errors: &mut Errors, path: &Path<'_>, capacity: &Value) {
    let count = entries(capacity, "").count();
    if count == 0 {
        errors.required(path, "");
    }
    if count > 1 || !has(capacity, "storage") {
        errors.not_supported_value(path, capacity, &["storage"]);
    }
    for (name, value) in entries(capacity, "") {
        size(errors, &path.key(name), value);
    }
}

fn source(errors: &mut Errors, path: &Path<'_>, spec: &Value, volume_name: &str) {
    let mut sources = sources(spec);
    let Some((name, source)) = sources.next() else {
        errors.required(path, "must specify a volume type");
        return;
    };
    let at = path.field(name);
    match name {
        "hostPath" => pod::validate::host_path(errors, &at, source),
        "nfs" => pod::validate::nfs(errors, &at, source),
        "csi" => csi(errors, &at, source),
        "local" => {
            if required_text(errors, &at, source, "path") {
                no_backsteps(errors, &at.field("path"), text(source, "path"));
            }
            if !has(spec, "nodeAffinity") {
                errors.required(&path.field("nodeAffinity"), "Local volume requires node affinity");
            }
        }
        _ => volume_source::check(errors, path, name, source, Owner::PersistentVolume, volume_name),
    }
    for (extra, source) in sources {
        // Kubernetes accepts `flexVolume` after another source.
        if extra == "flexVolume" {
            volume_source::check(errors, path, extra, source, Owner::PersistentVolume, volume_name);
        } else {
            let shown = if extra == "cephfs" { "cephFS" } else { extra };
            errors.forbidden(&path.field(shown), "may not specify more than 1 volume type");
        }
    }
}

fn csi(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    volume_source::driver(errors, path, source, "driver");
    required_text(errors, path, source, "volumeHandle");
    for (field, secret) in entries(source, "") {
        // Kubernetes does not check `nodeStageSecretRef`.
        if field.ends_with("SecretRef") && field != "nodeStageSecretRef" && !secret.is_null() {
            let at = path.field(field);
            fields::name(errors, &at, secret, "name", names::dns1123_subdomain);
            fields::name(errors, &at, secret, "namespace", names::dns1123_label);
        }
    }
}
