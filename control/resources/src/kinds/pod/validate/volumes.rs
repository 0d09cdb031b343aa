//! Volumes of a pod.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{super::defaults::source_names, env, spec::ids};
use crate::{
    TolerableRule,
    kinds::{cluster_trust_bundle, persistent_volume_claim::validate as claim, pod_certificate_request},
    validate::{
        Errors, Path, fields, file_mode, names, no_backsteps, quantity, required_text, volume_path,
        volume_source::{self, Owner},
    },
    value::{entries, get, has, int, list, text},
};

/// The volumes of a pod by name.
pub(super) struct Volumes<'a> {
    all: BTreeMap<&'a str, &'a Value>,
    valid: BTreeSet<&'a str>,
}

impl Volumes<'_> {
    /// Whether there is one of this name.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.all.contains_key(name)
    }

    /// Requires the name in a mount or device to be that of a valid volume.
    pub(super) fn require(&self, errors: &mut Errors, path: &Path<'_>, name: &str) {
        if name.is_empty() {
            errors.required(path, "");
        }
        if !self.contains(name) {
            errors.not_found(path, name);
        } else if !self.valid.contains(name) {
            errors.invalid_volume(path, name);
        }
    }

    pub(super) fn is_empty_dir(&self, name: &str) -> bool {
        self.all.get(name).is_some_and(|volume| has(volume, "emptyDir"))
    }

    /// Whether it can be a block device.
    pub(super) fn is_claim(&self, name: &str) -> bool {
        self.all
            .get(name)
            .is_some_and(|v| has(v, "persistentVolumeClaim") || has(v, "ephemeral"))
    }
}

/// Checks all volumes and returns them by name.
pub(super) fn volumes<'a>(errors: &mut Errors, path: &Path<'_>, volumes: &'a [Value]) -> Volumes<'a> {
    let mut all = BTreeMap::new();
    let mut valid = BTreeSet::new();
    for (i, volume) in volumes.iter().enumerate() {
        let at = path.index(i);
        let before = errors.reasons().count();
        let name = text(volume, "name");
        fields::name(errors, &at, volume, "name", names::dns1123_label);
        if all.insert(name, volume).is_some() && !name.is_empty() {
            errors.duplicate(&at.field("name"), name);
        }
        source(errors, &at, volume);
        if errors.reasons().count() == before {
            valid.insert(name);
        }
    }
    Volumes { all, valid }
}

/// The order in which Kubernetes looks for a volume's source. It validates the first and refuses the others.
const SOURCE_ORDER: &str = "emptyDir hostPath gitRepo gcePersistentDisk awsElasticBlockStore secret nfs iscsi glusterfs flocker \
    persistentVolumeClaim rbd cinder cephfs quobyte downwardAPI fc flexVolume configMap azureFile vsphereVolume photonPersistentDisk \
    portworxVolume azureDisk storageos projected scaleIO csi ephemeral image";

fn source(errors: &mut Errors, path: &Path<'_>, volume: &Value) {
    let mut sources: Vec<&str> = source_names(volume).collect();
    sources.sort_by_key(|name| SOURCE_ORDER.split(' ').position(|known| known == *name));
    let mut sources = sources.into_iter();
    let Some(first) = sources.next() else {
        errors.required(path, "must specify a volume type");
        return;
    };
    for extra in sources {
        // Kubernetes misspells these two sources in this error.
        let shown = match extra {
            "cephfs" => "cephFS",
            "downwardAPI" => "downwarAPI",
            _ => extra,
        };
        errors.forbidden(&path.field(shown), "may not specify more than 1 volume type");
    }
    let at = path.field(first);
    let Some(source) = get(volume, first) else {
        return;
    };
    ids(errors, &at, source, &["defaultUser"]);
    match first {
        "emptyDir" => {
            errors.within(&at.field("mode"), int(source, "mode"), 0, 0o1777);
            if let Some(limit) = get(source, "sizeLimit") {
                let at = at.field("sizeLimit");
                if text(limit, "").starts_with('-') {
                    errors.forbidden(&at, "SizeLimit field must be a valid resource quantity");
                } else {
                    quantity::amount(errors, &at, limit);
                }
            }
        }
        "hostPath" => host_path(errors, &at, source),
        "secret" => {
            required_text(errors, &at, source, "secretName");
            files(errors, &at, source);
        }
        "configMap" => {
            required_text(errors, &at, source, "name");
            files(errors, &at, source);
        }
        "downwardAPI" => {
            file_mode(errors, &at.field("defaultMode"), int(source, "defaultMode"));
            downward(errors, &at, source);
        }
        "projected" => projected(errors, &at, source),
        "persistentVolumeClaim" => {
            required_text(errors, &at, source, "claimName");
        }
        "nfs" => nfs(errors, &at, source),
        "csi" => {
            volume_source::driver(errors, &at, source, "driver");
            if has(source, "nodePublishSecretRef")
                && required_text(errors, &at, source, "nodePublishSecretRef.name")
            {
                let name = text(source, "nodePublishSecretRef.name");
                errors.invalid_each(&at.field("name"), name, names::dns1123_subdomain(name));
            }
        }
        "image" => {
            required_text(errors, &at, source, "reference");
            errors.enumerated(
                &at.field("pullPolicy"),
                get(source, "pullPolicy"),
                &["Always", "IfNotPresent", "Never"],
            );
        }
        "ephemeral" => match get(source, "volumeClaimTemplate") {
            Some(template) => claim::template(errors, &at.field("volumeClaimTemplate"), template),
            None => errors.required(&at.field("volumeClaimTemplate"), ""),
        },
        _ => volume_source::check(errors, path, first, source, Owner::Pod, text(volume, "name")),
    }
}

/// Validates the names `<pod>-<volume>` that the claims of a pod's generic ephemeral volumes get.
pub(super) fn ephemeral_claim_names(errors: &mut Errors, pod: &Value) {
    let path = Path::root("spec.volumes");
    let pod_name = text(pod, "metadata.name");
    let volumes = list(pod, "spec.volumes");
    let field = "persistentVolumeClaim.claimName";
    let claimed: BTreeMap<&str, usize> = volumes
        .iter()
        .enumerate()
        .filter_map(|(i, volume)| Some((get(volume, field)?.as_str()?, i)))
        .collect();
    for (i, volume) in volumes.iter().enumerate().filter(|(_, v)| has(v, "ephemeral")) {
        let name = text(volume, "name");
        let claim = skiff_objects::ephemeral_claim_name(pod_name, name);
        for problem in names::dns1123_subdomain(&claim) {
            let detail = format!("PVC name {claim:?}: {problem}");
            errors.invalid(&path.index(i).field("name"), name, &detail);
        }
        if let Some(&other) = claimed.get(claim.as_str()) {
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.invalid(&path.index(other).field(field), claim, detail);
        }
    }
}

/// Validates an NFS volume source.
pub(crate) fn nfs(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    required_text(errors, path, source, "server");
    required_text(errors, path, source, "path");
    if !text(source, "path").starts_with('/') {
        errors.invalid(
            &path.field("path"),
            text(source, "path"),
            "must be an absolute path",
        );
    }
}

/// A path on the host.
pub(crate) fn host_path(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    if required_text(errors, path, source, "path") {
        no_backsteps(errors, &path.field("path"), text(source, "path"));
    }
    errors.enumerated(
        &path.field("type"),
        get(source, "type"),
        &[
            "",
            "BlockDevice",
            "CharDevice",
            "Directory",
            "DirectoryOrCreate",
            "File",
            "FileOrCreate",
            "Socket",
        ],
    );
}

/// Requires the `path` of a file in a volume.
fn file_path(errors: &mut Errors, path: &Path<'_>, file: &Value) {
    if required_text(errors, path, file, "path") {
        volume_path(errors, &path.field("path"), text(file, "path"));
    }
}

/// `items` and modes of secrets and config maps.
fn files(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    file_mode(errors, &path.field("defaultMode"), int(source, "defaultMode"));
    fields::each(errors, path, source, "items", |errors, at, item| {
        required_text(errors, at, item, "key");
        file_path(errors, at, item);
        file_mode(errors, &at.field("mode"), int(item, "mode"));
        ids(errors, at, item, &["user"]);
    });
}

fn downward(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    for file in list(source, "items") {
        // Kubernetes names no index here.
        file_path(errors, path, file);
        match (get(file, "fieldRef"), get(file, "resourceFieldRef")) {
            (Some(field), other) => {
                env::field_ref(errors, &path.field("fieldRef"), field, env::Exposure::File);
                if other.is_some() {
                    errors.invalid(
                        path,
                        "resource",
                        "fieldRef and resourceFieldRef can not be specified simultaneously",
                    );
                }
            }
            (None, Some(resource)) => {
                env::resource_ref(
                    errors,
                    &path.field("resourceFieldRef"),
                    resource,
                    env::Exposure::File,
                );
            }
            (None, None) => errors.required(path, "one of fieldRef and resourceFieldRef is required"),
        }
        file_mode(errors, &path.field("mode"), int(file, "mode"));
        ids(errors, path, file, &["user"]);
    }
}

fn projected(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    file_mode(errors, &path.field("defaultMode"), int(source, "defaultMode"));
    let sources = path.field("sources");
    let mut paths = BTreeSet::new();
    for (i, source) in list(source, "sources").iter().enumerate() {
        let at = sources.index(i);
        let mut found = 0;
        for (name, source) in entries(source, "").filter(|(_, v)| !v.is_null()) {
            found += 1;
            let at = at.field(name);
            // The path of a service-account token may collide with another; that only gets a warning.
            let files_of_source = list(source, "items")
                .iter()
                .chain((name == "clusterTrustBundle").then_some(source));
            let credentials =
                ["credentialBundlePath", "keyPath", "certificateChainPath"].map(|field| text(source, field));
            for file in files_of_source.map(|file| text(file, "path")).chain(credentials) {
                if !file.is_empty() && !paths.insert(file) {
                    let is_object = matches!(name, "secret" | "configMap")
                        && text(source, "name").len() <= names::SUBDOMAIN_MAX;
                    let shown = if is_object { text(source, "name") } else { file };
                    errors.under_rule(TolerableRule::DuplicateProjectedPath, |errors| {
                        errors.invalid(path, shown, "conflicting duplicate paths");
                    });
                }
            }
            match name {
                "secret" | "configMap" => {
                    required_text(errors, &at, source, "name");
                    files(errors, &at, source);
                }
                "downwardAPI" => downward(errors, &at, source),
                "serviceAccountToken" => {
                    token(errors, &at, source);
                    file_path(errors, path, source);
                }
                "clusterTrustBundle" => {
                    cluster_trust_bundle::projection(errors, &at, source);
                    file_path(errors, &at, source);
                }
                "podCertificate" => pod_certificate_request::projection(errors, &at, source),
                _ => {}
            }
        }
        if found > 1 {
            errors.forbidden(&at, "may not specify more than 1 volume type per source");
        }
    }
}

fn token(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    ids(errors, path, source, &["user"]);
    let seconds = int(source, "expirationSeconds").unwrap_or_default();
    if seconds < 600 {
        errors.invalid(
            &path.field("expirationSeconds"),
            seconds,
            "may not specify a duration less than 10 minutes",
        );
    }
    if seconds > 1 << 32 {
        errors.invalid(
            &path.field("expirationSeconds"),
            seconds,
            "may not specify a duration larger than 2^32 seconds",
        );
    }
}
