//! The volume sources of pods and PersistentVolumes that skiff stores but does not mount.

use serde_json::Value;

use super::{Errors, Path, fields, local_path, names, required_text};
use crate::value::{entries, flag, has, int, list, text};

/// The kind of object that has a volume source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Pod,
    PersistentVolume,
}

fn required_fields(kind: &str) -> &'static [&'static str] {
    match kind {
        "awsElasticBlockStore" | "cinder" | "portworxVolume" => &["volumeID"],
        "azureDisk" => &["diskName", "diskURI"],
        "azureFile" => &["secretName", "shareName"],
        "cephfs" => &["monitors"],
        "flexVolume" => &["driver"],
        "gcePersistentDisk" => &["pdName"],
        "gitRepo" => &["repository"],
        "glusterfs" => &["endpoints", "path"],
        "iscsi" => &["targetPortal"],
        "photonPersistentDisk" => &["pdID"],
        "quobyte" => &["volume"],
        "rbd" => &["monitors", "image"],
        "scaleIO" => &["gateway", "system", "volumeName"],
        "vsphereVolume" => &["volumePath"],
        _ => &[],
    }
}

/// Validates the source of type `kind` of the volume `name`, which is at `volume`.
pub(crate) fn check(
    errors: &mut Errors,
    volume: &Path<'_>,
    kind: &str,
    source: &Value,
    owner: Owner,
    name: &str,
) {
    let path = &volume.field(if kind == "gcePersistentDisk" {
        "persistentDisk"
    } else {
        kind
    });
    for field in required_fields(kind) {
        if list(source, field).is_empty() {
            required_text(errors, path, source, field);
        }
    }
    let secret_fields: &[&str] = match (kind, owner) {
        ("cinder" | "storageos", Owner::PersistentVolume) => &["name", "namespace"],
        ("cinder" | "storageos", Owner::Pod) | ("iscsi", Owner::PersistentVolume) => &["name"],
        _ => &[],
    };
    fields::member(errors, path, source, "secretRef", |errors, path, secret| {
        for field in secret_fields {
            required_text(errors, path, secret, field);
        }
    });
    match kind {
        "awsElasticBlockStore" | "gcePersistentDisk" => {
            errors.within(&path.field("partition"), int(source, "partition"), 1, 255)
        }
        "azureDisk" => azure_disk(errors, path, source),
        "azureFile" if source["secretNamespace"] == "" => errors.required(&path.field("secretNamespace"), ""),
        "fc" => fibre_channel(errors, path, source),
        "flexVolume" => flex_options(errors, path, source),
        "flocker" => flocker(errors, path, source),
        "gitRepo" => local_path(errors, &path.field("directory"), text(source, "directory")),
        "glusterfs" => {
            fields::optional_name(errors, path, source, "endpointsNamespace", names::dns1123_label)
        }
        "iscsi" => {
            iscsi(errors, path, source);
            let portal = text(source, "targetPortal");
            if has(source, "initiatorName") && name.len() + portal.len() >= 64 {
                match owner {
                    Owner::Pod => errors.invalid(&volume.field("name"), name, LONG_INTERFACE),
                    Owner::PersistentVolume => {
                        errors.invalid(&path.field("targetportal"), portal, LONG_INTERFACE)
                    }
                }
            }
        }
        "quobyte" => quobyte(errors, path, source),
        "storageos" => {
            fields::name(errors, path, source, "volumeName", names::dns1123_label);
            fields::optional_name(errors, path, source, "volumeNamespace", names::dns1123_label);
        }
        _ => {}
    }
}

/// Validates the name of a driver in `field`.
pub(crate) fn driver(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str) {
    super::required_text(errors, path, object, field);
    fields::max_length(errors, path, object, field, names::LABEL_MAX);
    fields::formatted(errors, path, object, field, |name| {
        names::dns1123_subdomain(&name.to_lowercase())
    });
}

fn azure_disk(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    fields::optional_choice(
        errors,
        path,
        source,
        "cachingMode",
        &["None", "ReadOnly", "ReadWrite"],
    );
    fields::optional_choice(errors, path, source, "kind", &["Dedicated", "Managed", "Shared"]);
    let (prefix, rest) = match text(source, "kind") {
        "Managed" => (
            "/subscriptions/",
            "{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        _ => (
            "https://",
            "{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd",
        ),
    };
    let uri = text(source, "diskURI");
    if !uri.starts_with(prefix) {
        errors.not_supported(&path.field("diskURI"), uri, &[&format!("{prefix}{rest}")]);
    }
}

fn fibre_channel(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let at = path.field("targetWWNs");
    let targets = list(source, "targetWWNs");
    match (targets, list(source, "wwids")) {
        ([], []) => {
            errors.required(&at, "must specify either targetWWNs or wwids, but not both");
            return;
        }
        ([], _) => return,
        (_, []) => {}
        _ => errors.invalid(
            &at,
            targets,
            "targetWWNs and wwids can not be specified simultaneously",
        ),
    }
    match int(source, "lun") {
        None => errors.required(&path.field("lun"), "lun is required if targetWWNs is specified"),
        lun => errors.within(&path.field("lun"), lun, 0, 255),
    }
}

fn flex_options(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    for (key, _) in entries(source, "options") {
        let domain = key.split('/').next().unwrap_or_default().to_lowercase();
        let mut labels = domain.rsplit('.');
        if let (Some("io"), Some("kubernetes" | "k8s")) = (labels.next(), labels.next()) {
            errors.invalid(
                &path.field("options").key(key),
                key,
                "kubernetes.io and k8s.io namespaces are reserved",
            );
        }
    }
}

fn flocker(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let name = text(source, "datasetName");
    match (name, text(source, "datasetUUID")) {
        ("", "") => errors.required(path, "one of datasetName and datasetUUID is required"),
        ("", _) | (_, "") => {}
        _ => errors.invalid(
            path,
            "resource",
            "datasetName and datasetUUID can not be specified simultaneously",
        ),
    }
    if name.contains('/') {
        errors.invalid(&path.field("datasetName"), name, "must not contain '/'");
    }
}

const LONG_INTERFACE: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";

fn iscsi(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    fields::name(errors, path, source, "iqn", iscsi_name);
    errors.within(&path.field("lun"), int(source, "lun"), 0, 255);
    if (flag(source, "chapAuthDiscovery") || flag(source, "chapAuthSession")) && !has(source, "secretRef") {
        errors.required(&path.field("secretRef"), "");
    }
    if let Some(name) = source["initiatorName"].as_str() {
        errors.invalid_each(&path.field("initiatorname"), name, iscsi_name(name));
    }
}

fn iscsi_name(name: &str) -> Vec<String> {
    let is_id =
        |length: usize| name.len() == 4 + length && name.bytes().skip(4).all(|b| b.is_ascii_alphanumeric());
    let is_valid = match name.get(..3) {
        Some("iqn") => is_iqn(name),
        Some("eui") => is_id(16),
        Some("naa") => is_id(32),
        _ => return vec!["must be valid format starting with iqn, eui, or naa".into()],
    };
    Vec::from_iter((!is_valid).then(|| "must be valid format".into()))
}

/// Whether a name has the form `iqn.YYYY-MM.AUTHORITY:TARGET`.
fn is_iqn(name: &str) -> bool {
    const START: &str = "iqn.0000-00.";
    let Some((authority, target)) = name.get(START.len()..).and_then(|rest| rest.split_once(':')) else {
        return false;
    };
    name.bytes()
        .zip(START.bytes())
        .all(|(b, form)| b == form || form == b'0' && b.is_ascii_digit())
        && !authority.is_empty()
        && authority
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
        && !target.is_empty()
        && !target
            .bytes()
            .any(|b| b.is_ascii_whitespace() || b",;*&$|".contains(&b))
}

fn quobyte(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    const FORM: &str = "must be a host:port pair or multiple pairs separated by commas";
    let has_port = |pair: &str| {
        pair.rsplit_once(':')
            .is_some_and(|(host, _)| !host.contains(':') || host.starts_with('[') && host.ends_with(']'))
    };
    match text(source, "registry") {
        "" => errors.required(&path.field("registry"), FORM),
        _ if text(source, "tenant").len() > 64 => errors.required(
            &path.field("tenant"),
            "must be a UUID and may not exceed a length of 64 characters",
        ),
        registry if !registry.split(',').all(has_port) => {
            errors.invalid(&path.field("registry"), registry, FORM)
        }
        _ => {}
    }
}
