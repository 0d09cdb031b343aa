//! The identity of a StatefulSet's pod: ordinal, name, hostname and claims.

use std::ops::Range;

use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume},
};

use crate::machinery::{Object, history::REVISION_LABEL, podcontrol};

const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The ordinals that should have a pod.
pub fn ordinals(set: &StatefulSet) -> Range<i64> {
    let start = i64::from(set.spec.ordinals.as_ref().and_then(|o| o.start).unwrap_or(0));
    start..start + i64::from(set.spec.replicas.unwrap_or(1))
}

/// Splits a pod or claim name into its prefix and ordinal. `web-01` has no ordinal: it would share one with
/// `web-1`.
pub fn split(name: &str) -> Option<(&str, i64)> {
    let (prefix, digits) = name.rsplit_once('-')?;
    let ordinal: i64 = digits.parse().ok()?;
    (ordinal.to_string() == digits).then_some((prefix, ordinal))
}

/// The ordinal of a pod that is named after `set`.
pub fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i64> {
    let (prefix, ordinal) = split(pod.name())?;
    (prefix == set.name()).then_some(ordinal)
}

/// The name of the pod with this ordinal.
pub fn pod_name(set: &StatefulSet, ordinal: i64) -> String {
    format!("{}-{ordinal}", set.name())
}

pub fn claim_templates(set: &StatefulSet) -> &[PersistentVolumeClaim] {
    set.spec.volume_claim_templates.as_deref().unwrap_or_default()
}

/// The name of a pod's claim from `template`.
pub fn claim_name(template: &PersistentVolumeClaim, pod_name: &str) -> String {
    format!("{}-{pod_name}", template.name())
}

/// Whether the labels that carry the pod's identity are right.
pub fn has_labels(pod: &Pod, ordinal: i64) -> bool {
    let label = |key| pod.labels().get(key).map(String::as_str);
    label(POD_NAME_LABEL) == Some(pod.name()) && label(POD_INDEX_LABEL) == Some(&ordinal.to_string())
}

/// Sets the labels that carry the pod's identity.
pub fn set_labels(pod: &mut Pod, ordinal: i64) {
    let name = pod.name().to_owned();
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(POD_NAME_LABEL.into(), name);
    labels.insert(POD_INDEX_LABEL.into(), ordinal.to_string());
}

/// Builds the pod with this ordinal from the template of the revision named `revision`.
pub fn new_pod(set: &StatefulSet, ordinal: i64, revision: &str, template: &PodTemplateSpec) -> Pod {
    let name = pod_name(set, ordinal);
    let mut pod = podcontrol::from_template(set, template);
    pod.metadata.name = Some(name.clone());
    set_labels(&mut pod, ordinal);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(REVISION_LABEL.into(), revision.to_owned());

    let spec = pod.spec.get_or_insert_default();
    let claims = claim_templates(set);
    let mut names = std::collections::HashSet::new();
    let claimed = claims
        .iter()
        .filter(|claim| names.insert(claim.name()))
        .map(|claim| Volume {
            name: claim.name().to_owned(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claim_name(claim, &name),
                read_only: None,
            }),
            ..Volume::default()
        });
    let others = spec.volumes.take().into_iter().flatten();
    let others = others.filter(|volume| claims.iter().all(|claim| claim.name() != volume.name));
    let volumes: Vec<Volume> = claimed.chain(others).collect();
    spec.volumes = Some(volumes).filter(|volumes| !volumes.is_empty());
    spec.subdomain = set.spec.service_name.clone().filter(|name| !name.is_empty());
    spec.hostname = Some(name);
    pod
}
