//! Enforces the Pod Security labels of a namespace (Kubernetes, "Pod Security Admission").

use serde_json::Value;
use skiff_objects::containers;
use skiff_resources::{
    Resource,
    security::{Policy, Standard},
};

use super::{attributes::Attributes, rootless};
use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// The keys of the annotations in the audit log.
const ENFORCED_KEY: &str = "pod-security.kubernetes.io/enforce-policy";
const VIOLATIONS_KEY: &str = "pod-security.kubernetes.io/audit-violations";

/// Refuses a pod that violates the enforced level. Annotates the audit event of a pod or pod template, and
/// returns the warnings about it.
pub(super) fn check(attributes: &Attributes<'_>, new: &Value) -> Result<Vec<String>, Status> {
    let Attributes {
        storage,
        ctx,
        resource,
        old,
        ..
    } = *attributes;
    if resource.custom.is_some() {
        return Ok(Vec::new());
    }
    if resource.is("", "namespaces") {
        return check_namespace(storage, resource, new, old);
    }
    let is_pod = resource.is("", "pods");
    let pod = match (&*resource.group, &*resource.plural) {
        ("", "pods") => new,
        ("", "podtemplates") => &new["template"],
        ("batch", "cronjobs") => &new["spec"]["jobTemplate"]["spec"]["template"],
        _ => &new["spec"]["template"],
    };
    // An update of a pod is checked only if it changes the containers or their images.
    let is_known = is_pod && old.is_some_and(|old| images(old) == images(new));
    if !pod["spec"].is_object() || is_known {
        return Ok(Vec::new());
    }
    let Some(namespace) = storage.try_peek("", "namespaces", "", meta::namespace(new))? else {
        return Ok(Vec::new());
    };
    let (policy, _) = Policy::from_namespace(&namespace);
    if let Some(broken) = violations(storage, &policy.audit, pod) {
        ctx.annotations
            .add(VIOLATIONS_KEY, &format!("would violate {broken}"));
    }
    if is_pod {
        ctx.annotations.add(ENFORCED_KEY, &policy.enforce.to_string());
        if let Some(broken) = violations(storage, &policy.enforce, pod) {
            let why = format!("violates {broken}");
            return Err(Status::forbidden(resource, meta::name(new), &why));
        }
    }
    let broken = violations(storage, &policy.warn, pod);
    Ok(Vec::from_iter(
        broken.map(|broken| format!("would violate {broken}")),
    ))
}

/// Describes the violations of a pod or a template. The standards let a pod with `hostUsers: false` run as
/// root and unmask `/proc`, which is safe only in a user namespace of its own. A rootless node has none for
/// a pod that an agent of 0.5.0 or earlier starts or has started, and such a pod can get more containers.
fn violations(storage: &Storage, standard: &Standard, pod: &Value) -> Option<String> {
    let found = standard.violations(pod);
    if found.is_some() || !rootless::asks_for_own_users(&pod["spec"]) {
        return found;
    }
    let mut sharing = pod.clone();
    sharing["spec"]["hostUsers"] = true.into();
    let broken = standard.violations(&sharing)?;
    rootless::may_run_rootless(storage, &pod["spec"]).then(|| {
        format!("{broken}; hostUsers: false does not allow this, because a rootless node could get the pod")
    })
}

/// Returns the containers of a pod with their images.
fn images(pod: &Value) -> Vec<(&Value, &Value)> {
    containers::LISTS
        .iter()
        .filter_map(|list| pod["spec"][list].as_array())
        .flatten()
        .map(|container| (&container["name"], &container["image"]))
        .collect()
}

/// Refuses invalid labels, and warns about existing pods that violate the new level.
fn check_namespace(
    storage: &Storage,
    resource: &Resource,
    new: &Value,
    old: Option<&Value>,
) -> Result<Vec<String>, Status> {
    let (policy, errors) = Policy::from_namespace(new);
    let (before, known) = old.map_or_else(|| (policy, Vec::new()), Policy::from_namespace);
    // Labels that were already invalid do not block other changes.
    if !errors.is_empty() && errors != known {
        return Err(Status::invalid(resource, meta::name(new), &errors));
    }
    if !policy.enforce.may_be_stricter_than(&before.enforce) {
        return Ok(Vec::new());
    }
    // An unreadable pod costs only its warning.
    let pods = storage.all(storage.built_in("", "pods")?, meta::name(new))?;
    Ok(policy
        .enforce
        .violations_of_all(meta::name(new), pods.iter().map(|pod| &**pod)))
}
