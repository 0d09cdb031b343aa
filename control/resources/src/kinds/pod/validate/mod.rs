//! Validation of pods and pod templates.

mod claims;
mod containers;
mod env;
mod os;
mod probes;
mod restart;
mod scheduling;
mod spec;
mod status;
pub(super) mod update;
mod volumes;

use serde_json::Value;

pub(crate) use scheduling::node_selector;
pub(crate) use scheduling::toleration;
pub(crate) use spec::spec;
pub(crate) use volumes::{host_path, nfs};

use super::{annotations, each_container};
use crate::{
    validate::{
        Errors, Path,
        meta::{self, Scope},
        names,
    },
    value::{get, list, text},
};

/// A new pod.
pub(super) fn create(errors: &mut Errors, pod: &Value) {
    whole(errors, pod);
    annotations::match_fields(errors, &Path::root("spec"), pod);
    if !list(pod, "spec.ephemeralContainers").is_empty() {
        errors.forbidden(&Path::root("spec.ephemeralContainers"), "cannot be set on create");
    }
}

/// Validates the rules that hold for every pod, also after an update.
fn whole(errors: &mut Errors, pod: &Value) {
    meta::object(errors, pod, Scope::Namespaced, names::dns1123_subdomain);
    spec(errors, &Path::root("spec"), &pod["spec"]);
    volumes::ephemeral_claim_names(errors, pod);
    annotations::validate(errors, &Path::root("metadata.annotations"), pod);
    // Images are checked only in pods, because a template may hold a placeholder that a tool replaces.
    each_container(&Path::root("spec"), &pod["spec"], |path, container| {
        let image = text(container, "image");
        if image.trim() != image {
            errors.invalid(
                &path.field("image"),
                image,
                "must not have leading or trailing whitespace",
            );
        }
    });
    if !list(pod, "spec.schedulingGates").is_empty() && !text(pod, "spec.nodeName").is_empty() {
        errors.forbidden(
            &Path::root("spec.nodeName"),
            "cannot be set until all schedulingGates have been cleared",
        );
    }
}

/// A pod template.
pub(crate) fn template(errors: &mut Errors, path: &Path<'_>, template: &Value) {
    // Kubernetes leaves `metadata` out of these paths.
    meta::labels_and_annotations(errors, path, get(template, "metadata"));
    annotations::validate(errors, &path.field("annotations"), template);
    let at = path.field("spec");
    annotations::match_fields(errors, &at, template);
    let pod_spec = &template["spec"];
    spec(errors, &at, pod_spec);
    if !list(pod_spec, "ephemeralContainers").is_empty() {
        errors.forbidden(
            &at.field("ephemeralContainers"),
            "ephemeral containers not allowed in pod template",
        );
    }
}
