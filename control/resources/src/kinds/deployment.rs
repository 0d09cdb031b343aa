//! Deployment.

use serde_json::{Value, json};

use super::pod;

use crate::{
    Column, Part, ScalePaths, Strategy, meta,
    print::{self, AGE, NAME, column, wide},
    selector::LabelSelector,
    validate::{
        Errors, Path, count_or_percent, counter, labels,
        meta::{self as metadata, Scope},
        names, percent,
    },
    value::{carry, get, get_mut, has, int, make_object, set_default, set_default_text, text},
};

pub(crate) struct Deployment;

/// The replica and selector paths of workloads.
pub(crate) const SCALE: ScalePaths = ScalePaths {
    spec_replicas: "/spec/replicas",
    status_replicas: "/status/replicas",
    selector: "/spec/selector",
};

impl Strategy for Deployment {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec.template.spec");
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "replicas", 1);
            set_default(spec, "revisionHistoryLimit", 10);
            set_default(spec, "progressDeadlineSeconds", 600);
            set_default(spec, "strategy", json!({}));
            if let Some(strategy) = get_mut(spec, "strategy") {
                set_default_text(strategy, "type", "RollingUpdate");
                if text(strategy, "type") == "RollingUpdate" {
                    set_default(strategy, "rollingUpdate", json!({}));
                }
                if let Some(rolling) = get_mut(strategy, "rollingUpdate") {
                    set_default(rolling, "maxUnavailable", "25%");
                    set_default(rolling, "maxSurge", "25%");
                }
            }
            pod::defaults::template(spec);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::clear_status(object);
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        match part {
            Part::Status => {
                carry("metadata.labels", old, new);
                meta::keep_generation(new, old);
            }
            _ => meta::count_changes(new, old, &["spec", "metadata.annotations"]),
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let path = Path::root("spec");
        let spec = &object["spec"];
        counter(errors, &path, spec, "replicas");
        workload(errors, object, "Deployment");
        strategy(errors, &path.field("strategy"), spec);
        counter(errors, &path, spec, "minReadySeconds");
        counter(errors, &path, spec, "revisionHistoryLimit");
        if let Some(deadline) = int(spec, "progressDeadlineSeconds") {
            let at = path.field("progressDeadlineSeconds");
            errors.not_negative(&at, Some(deadline));
            if deadline <= int(spec, "minReadySeconds").unwrap_or_default() {
                errors.invalid(&at, deadline, "must be greater than minReadySeconds");
            }
        }
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        let counts = [
            "replicas",
            "updatedReplicas",
            "readyReplicas",
            "availableReplicas",
            "unavailableReplicas",
        ];
        workload_update(self, errors, part, new, old, &counts);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        workload_warnings(object)
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Ready", "string", "Ready pods of those wanted."),
            column("Up-to-date", "string", "Pods made from the current template."),
            column("Available", "string", "Pods ready for at least minReadySeconds."),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let status = |field: &str| int(object, &format!("status.{field}")).unwrap_or_default();
        let wanted = int(object, "spec.replicas").unwrap_or_default();
        let (names, images) = print::containers(get(object, "spec.template.spec"));
        let selector = LabelSelector::from_object(get(object, "spec.selector")).unwrap_or_default();
        vec![
            format!("{}/{wanted}", status("readyReplicas")).into(),
            status("updatedReplicas").into(),
            status("availableReplicas").into(),
            names.into(),
            images.into(),
            selector.to_string().into(),
        ]
    }

    fn scale(&self) -> Option<ScalePaths<'_>> {
        Some(SCALE)
    }
}

/// The wide columns of kinds with a pod template.
pub(super) const CONTAINERS: Column =
    wide("Containers", "string", "Names of each container in the template.");
pub(super) const IMAGES: Column = wide("Images", "string", "Images of each container in the template.");
pub(super) const SELECTOR: Column = wide("Selector", "string", "Selects the pods.");

/// Validates the fields that Deployments and ReplicaSets share: a selector, and a template that it selects.
pub(super) fn workload(errors: &mut Errors, object: &Value, kind: &str) {
    let path = Path::root("spec");
    let spec = &object["spec"];
    let at = path.field("selector");
    let selector = get(spec, "selector");
    match selector {
        // A DaemonSet without a selector is refused below, because an absent selector does not match the
        // template.
        None if kind == "DaemonSet" => {}
        None => errors.required(&at, ""),
        Some(found) => {
            labels::selector(errors, &at, selector);
            if ["matchLabels", "matchExpressions"].iter().all(|f| {
                get(found, f).is_none_or(|v| {
                    v.as_object().is_none_or(|m| m.is_empty()) && v.as_array().is_none_or(Vec::is_empty)
                })
            }) {
                // Kubernetes says "deployment" for a ReplicaSet too.
                let noun = kind.replace("ReplicaSet", "Deployment").to_lowercase();
                errors.invalid(
                    &at,
                    found.clone(),
                    &format!("empty selector is invalid for {noun}"),
                );
            }
        }
    }
    let Ok(parsed) = LabelSelector::from_object(selector) else {
        errors.invalid(
            &at,
            selector.cloned().unwrap_or_default(),
            "invalid label selector",
        );
        return;
    };
    // An absent selector selects nothing, an empty one everything.
    let is_selected = selector.is_some() && parsed.matches(&spec["template"]);
    replicated_template(errors, spec, is_selected, kind);
}

/// Validates `spec.template` of a kind whose pods run until they are deleted.
pub(super) fn replicated_template(errors: &mut Errors, spec: &Value, is_selected: bool, kind: &str) {
    let at = Path::root("spec.template");
    let template = &spec["template"];
    if !is_selected {
        errors.invalid(
            &at.field("metadata").field("labels"),
            get(template, "metadata.labels").cloned().unwrap_or_default(),
            "`selector` does not match template `labels`",
        );
    }
    pod::validate::template(errors, &at, template);
    let at = at.field("spec");
    let restart = text(template, "spec.restartPolicy");
    if matches!(restart, "OnFailure" | "Never") {
        errors.not_supported(&at.field("restartPolicy"), restart, &["Always"]);
    }
    if has(template, "spec.activeDeadlineSeconds") {
        errors.forbidden(
            &at.field("activeDeadlineSeconds"),
            &format!("activeDeadlineSeconds in {kind} is not Supported"),
        );
    }
}

/// Validates an update of a Deployment or ReplicaSet: of its status, with these counts, or of the object,
/// whose selector is immutable.
pub(super) fn workload_update(
    kind: &dyn Strategy,
    errors: &mut Errors,
    part: Part,
    new: &Value,
    old: &Value,
    counts: &[&str],
) {
    if part == Part::Status {
        metadata::status_update(errors, new, old);
        status(errors, new, counts);
        collision_count(errors, new, old);
        return;
    }
    metadata::update(errors, new, old);
    errors.immutable_field("spec.selector", new, old);
    errors.append(kind.validate(new));
}

/// Returns the warnings about the name and the template of a Deployment or ReplicaSet.
pub(super) fn workload_warnings(object: &Value) -> Vec<String> {
    super::job::name_warning(object)
        .into_iter()
        .chain(pod::warnings::template(object))
        .collect()
}

/// Validates the counts in a status.
fn status(errors: &mut Errors, object: &Value, fields: &[&str]) {
    let path = Path::root("status");
    let number = |field: &str| get(object, "status").and_then(|s| int(s, field));
    for field in fields
        .iter()
        .chain(&["observedGeneration", "collisionCount", "terminatingReplicas"])
    {
        errors.not_negative(&path.field(field), number(field));
    }
    let total = number("replicas").unwrap_or_default();
    for field in fields {
        if *field == "replicas" || *field == "unavailableReplicas" {
            continue;
        }
        let part = number(field).unwrap_or_default();
        if part > total {
            errors.invalid(&path.field(field), part, "cannot be greater than status.replicas");
        }
    }
    let ready = number("readyReplicas").unwrap_or_default();
    let available = number("availableReplicas").unwrap_or_default();
    if available > ready {
        errors.invalid(
            &path.field("availableReplicas"),
            available,
            "cannot be greater than readyReplicas",
        );
    }
}

fn strategy(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let at = path.field("rollingUpdate");
    match text(spec, "strategy.type") {
        "Recreate" if has(spec, "strategy.rollingUpdate") => {
            errors.forbidden(&at, "may not be specified when strategy `type` is 'Recreate'")
        }
        "Recreate" => {}
        "RollingUpdate" => {
            let Some(rolling) = get(spec, "strategy.rollingUpdate") else {
                errors.required(&at, "this should be defaulted and never be nil");
                return;
            };
            let unavailable = get(rolling, "maxUnavailable");
            let surge = get(rolling, "maxSurge");
            count_or_percent(errors, &at.field("maxUnavailable"), unavailable);
            count_or_percent(errors, &at.field("maxSurge"), surge);
            if is_zero(unavailable) && is_zero(surge) {
                errors.invalid(
                    &at.field("maxUnavailable"),
                    unavailable.cloned().unwrap_or_default(),
                    "may not be 0 when `maxSurge` is 0",
                );
            }
            at_most_100_percent(errors, &at.field("maxUnavailable"), unavailable);
        }
        other => errors.not_supported(path, other, &["Recreate", "RollingUpdate"]),
    }
}

/// Whether a count or percentage is zero.
pub(super) fn is_zero(value: Option<&Value>) -> bool {
    value.and_then(Value::as_i64).or_else(|| percent(value)) == Some(0)
}

/// Refuses a percentage above 100.
pub(super) fn at_most_100_percent(errors: &mut Errors, path: &Path<'_>, value: Option<&Value>) {
    if percent(value).is_some_and(|p| p > 100) {
        errors.invalid(
            path,
            value.cloned().unwrap_or_default(),
            "must not be greater than 100%",
        );
    }
}

/// Refuses a status update that lowers `collisionCount`.
pub(super) fn collision_count(errors: &mut Errors, new: &Value, old: &Value) {
    let path = "status.collisionCount";
    if int(new, path) < int(old, path) {
        errors.invalid(
            &Path::root(path),
            int(new, path).unwrap_or_default(),
            "cannot be decremented",
        );
    }
}
