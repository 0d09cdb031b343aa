//! DaemonSet.

use serde_json::{Value, json};

use super::{
    deployment::{
        CONTAINERS, IMAGES, SELECTOR, at_most_100_percent, collision_count, is_zero, workload,
        workload_update,
    },
    pod,
};
use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, count_or_percent, counter,
        meta::{self as metadata, Scope},
        names,
    },
    value::{get, get_mut, int, make_object, same, set, set_default, set_default_text, text},
};

pub(crate) struct DaemonSet;

/// Annotation that counts the changes of a DaemonSet's pod template.
pub const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

const STATUS_NUMBERS: [&str; 9] = [
    "currentNumberScheduled",
    "numberMisscheduled",
    "desiredNumberScheduled",
    "numberReady",
    "observedGeneration",
    "updatedNumberScheduled",
    "numberAvailable",
    "numberUnavailable",
    "collisionCount",
];

impl Strategy for DaemonSet {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec.template.spec");
        // The annotation is set here so that the writer owns it, as in Kubernetes. It gets its real value
        // after admission.
        if object["metadata"]["annotations"][TEMPLATE_GENERATION].is_null() {
            set_template_generation(object, 0);
        }
        let Some(spec) = get_mut(object, "spec") else {
            return;
        };
        set_default(spec, "revisionHistoryLimit", 10);
        set_default(spec, "updateStrategy", json!({}));
        if let Some(strategy) = get_mut(spec, "updateStrategy") {
            set_default_text(strategy, "type", "RollingUpdate");
            if text(strategy, "type") == "RollingUpdate" {
                set_default(strategy, "rollingUpdate", json!({}));
                if let Some(rolling) = get_mut(strategy, "rollingUpdate") {
                    set_default(rolling, "maxUnavailable", 1);
                    set_default(rolling, "maxSurge", 0);
                }
            } else if let Some(rolling) = get_mut(strategy, "rollingUpdate") {
                // Kubernetes' internal type cannot omit these two fields, so they default to zero.
                set_default(rolling, "maxUnavailable", 0);
                set_default(rolling, "maxSurge", 0);
            }
        }
        pod::defaults::template(spec);
    }

    fn prepare_create(&self, object: &mut Value) {
        let status = json!({"currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0});
        set(object, "status", status);
        meta::first_generation(object);
        set_template_generation(object, template_generation(object));
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::count_changes(new, old, &["spec"]);
        let changed = !same(get(new, "spec.template"), get(old, "spec.template"));
        set_template_generation(new, template_generation(old).saturating_add(changed.into()));
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let path = Path::root("spec");
        let spec = get(object, "spec").unwrap_or(&Value::Null);
        workload(errors, object, "DaemonSet");
        counter(errors, &path, spec, "minReadySeconds");
        let at = path.field("updateStrategy");
        match text(spec, "updateStrategy.type") {
            "OnDelete" => {}
            "RollingUpdate" => {
                let rolling = get(spec, "updateStrategy.rollingUpdate").unwrap_or(&Value::Null);
                rolling_update(errors, &at.field("rollingUpdate"), rolling);
            }
            other => errors.not_supported(&at, other, &["RollingUpdate", "OnDelete"]),
        }
        counter(errors, &path, spec, "revisionHistoryLimit");
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        if part != Part::Status {
            workload_update(self, errors, part, new, old, &[]);
            return;
        }
        metadata::status_update(errors, new, old);
        let status = get(new, "status").unwrap_or(&Value::Null);
        for field in STATUS_NUMBERS {
            counter(errors, &Path::root("status"), status, field);
        }
        collision_count(errors, new, old);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        pod::warnings::template(object)
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Desired", "integer", "Nodes that should run the pod."),
            column(
                "Current",
                "integer",
                "Nodes that should run the pod and have one.",
            ),
            column("Ready", "integer", "Nodes with a ready pod."),
            column(
                "Up-to-date",
                "integer",
                "Nodes with a pod of the current template.",
            ),
            column(
                "Available",
                "integer",
                "Nodes with a pod ready for at least minReadySeconds.",
            ),
            column("Node Selector", "string", "The nodeSelector of the template."),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let number = |path| int(object, path).unwrap_or_default().into();
        let (names, images) = print::containers(get(object, "spec.template.spec"));
        vec![
            number("status.desiredNumberScheduled"),
            number("status.currentNumberScheduled"),
            number("status.numberReady"),
            number("status.updatedNumberScheduled"),
            number("status.numberAvailable"),
            print::labels(get(object, "spec.template.spec.nodeSelector")).into(),
            names.into(),
            images.into(),
            print::label_selector(get(object, "spec.selector")).into(),
        ]
    }
}

fn template_generation(object: &Value) -> i64 {
    let annotation = get(object, "metadata.annotations").and_then(|all| all.get(TEMPLATE_GENERATION));
    let number = annotation.and_then(|value| value.as_str()?.parse().ok());
    number.unwrap_or(1).max(1)
}

fn set_template_generation(object: &mut Value, generation: i64) {
    if let Some(annotations) = make_object(object, "metadata.annotations") {
        annotations.insert(TEMPLATE_GENERATION.to_owned(), generation.to_string().into());
    }
}

/// Requires exactly one of `maxUnavailable` and `maxSurge` to be non-zero.
fn rolling_update(errors: &mut Errors, path: &Path<'_>, rolling: &Value) {
    for field in ["maxUnavailable", "maxSurge"] {
        count_or_percent(errors, &path.field(field), get(rolling, field));
        at_most_100_percent(errors, &path.field(field), get(rolling, field));
    }
    let surge = get(rolling, "maxSurge");
    match (is_zero(get(rolling, "maxUnavailable")), is_zero(surge)) {
        (true, true) => errors.required(&path.field("maxUnavailable"), "cannot be 0 when maxSurge is 0"),
        (false, false) => errors.invalid(
            &path.field("maxSurge"),
            surge.cloned().unwrap_or_default(),
            "may not be set when maxUnavailable is non-zero",
        ),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(rolling: Value) -> Value {
        let mut object = json!({
            "metadata": {"namespace": "default", "name": "logs"},
            "spec": {
                "selector": {"matchLabels": {"app": "logs"}},
                "updateStrategy": {"rollingUpdate": rolling},
                "template": {"metadata": {"labels": {"app": "logs"}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}},
            },
        });
        DaemonSet.default(&mut object);
        DaemonSet.prepare_create(&mut object);
        object
    }

    #[test]
    fn exactly_one_of_surge_and_unavailable_is_non_zero() {
        let messages = |rolling| -> Vec<String> {
            let errors = DaemonSet.validate(&created(rolling));
            errors.into_iter().map(|error| error.message).collect()
        };
        assert!(messages(json!({})).is_empty());
        assert!(messages(json!({"maxSurge": "10%", "maxUnavailable": 0})).is_empty());
        assert_eq!(
            messages(json!({"maxSurge": 1})),
            ["Invalid value: 1: may not be set when maxUnavailable is non-zero"]
        );
        assert_eq!(
            messages(json!({"maxUnavailable": "0%"})),
            ["Required value: cannot be 0 when maxSurge is 0"]
        );
    }

    #[test]
    fn the_template_generation_counts_only_template_changes() {
        let old = created(json!({}));
        let mut new = old.clone();
        new["spec"]["minReadySeconds"] = json!(5);
        DaemonSet.prepare_update(Part::Main, &mut new, &old);
        assert_eq!(
            (template_generation(&new), int(&new, "metadata.generation")),
            (1, Some(2))
        );
        new["spec"]["template"]["spec"]["containers"][0]["image"] = json!("v2");
        DaemonSet.prepare_update(Part::Main, &mut new, &old);
        assert_eq!(template_generation(&new), 2);
    }
}
