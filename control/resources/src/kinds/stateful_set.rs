//! StatefulSet.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::{
    deployment::{CONTAINERS, IMAGES, SCALE, at_most_100_percent, is_zero, workload, workload_update},
    persistent_volume_claim::PersistentVolumeClaim,
    pod,
};
use crate::{
    Column, FieldError, Part, ScalePaths, Strategy, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, MAX_ERRORS, Path, count_or_percent, counter, fields,
        meta::{self as metadata, Scope},
        names,
    },
    value::{
        carry, get, get_mut, int, list, list_mut, make_object, same, set, set_default, set_default_text, text,
    },
    warn,
};

pub(crate) struct StatefulSet;

const RETENTION: &str = "persistentVolumeClaimRetentionPolicy";
const RETENTION_FIELDS: [&str; 2] = ["whenDeleted", "whenScaled"];

/// The fields of the spec that an update may change.
const MUTABLE: [&str; 7] = [
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    RETENTION,
    "minReadySeconds",
];

impl Strategy for StatefulSet {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec.template.spec");
        let Some(spec) = get_mut(object, "spec") else {
            return;
        };
        set_default(spec, "replicas", 1);
        set_default(spec, "revisionHistoryLimit", 10);
        set_default(spec, "serviceName", "");
        set_default_text(spec, "podManagementPolicy", "OrderedReady");
        set_default(spec, RETENTION, json!({}));
        if let Some(policy) = get_mut(spec, RETENTION) {
            for field in RETENTION_FIELDS {
                set_default_text(policy, field, "Retain");
            }
        }
        set_default(spec, "updateStrategy", json!({}));
        if let Some(strategy) = get_mut(spec, "updateStrategy") {
            default_update_strategy(strategy);
        }
        pod::defaults::template(spec);
        for claim in list_mut(spec, "volumeClaimTemplates") {
            set(claim, "apiVersion", "v1");
            set(claim, "kind", "PersistentVolumeClaim");
            for field in ["metadata", "spec", "status"] {
                set_default(claim, field, json!({}));
            }
            PersistentVolumeClaim.default(claim);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        set(object, "status", json!({"replicas": 0, "availableReplicas": 0}));
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::count_changes(new, old, &["spec"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate_mutable(errors, object);
        let path = Path::root("spec");
        let spec = &object["spec"];
        fields::name_or_empty(errors, &path, spec, "serviceName", names::dns1123_label);
        errors.append(claim_template_errors(spec).take(MAX_ERRORS));
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        if part == Part::Status {
            let counts = [
                "replicas",
                "readyReplicas",
                "currentReplicas",
                "updatedReplicas",
                "availableReplicas",
            ];
            workload_update(self, errors, part, new, old, &counts);
            return;
        }
        metadata::update(errors, new, old);
        let old_spec = get(old, "spec").unwrap_or(&Value::Null);
        let mut spec = get(new, "spec").cloned().unwrap_or_default();
        for field in MUTABLE {
            carry(field, old_spec, &mut spec);
        }
        if !same(Some(&spec), Some(old_spec)) {
            errors.forbidden(
                &Path::root("spec"),
                "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', \
                 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden",
            );
        }
        validate_mutable(errors, new);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut warnings = pod::warnings::template(object);
        warn::each(
            &Path::root("spec"),
            &object["spec"],
            "volumeClaimTemplates",
            |path, claim| warn::resources(&mut warnings, path, &claim["spec"]),
        );
        if int(object, "spec.revisionHistoryLimit").is_some_and(|limit| limit < 0) {
            warnings.push(
                "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is recommended"
                    .to_owned(),
            );
        }
        warnings
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Ready", "string", "Ready pods out of the desired number."),
            AGE,
            CONTAINERS,
            IMAGES,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let number = |path| int(object, path).unwrap_or_default();
        let (names, images) = print::containers(get(object, "spec.template.spec"));
        vec![
            format!("{}/{}", number("status.readyReplicas"), number("spec.replicas")).into(),
            names.into(),
            images.into(),
        ]
    }

    fn scale(&self) -> Option<ScalePaths<'_>> {
        Some(SCALE)
    }
}

/// Validates all but `serviceName` and the claim templates, which Kubernetes checks only on create.
fn validate_mutable(errors: &mut Errors, object: &Value) {
    // The name is the start of each pod's hostname.
    metadata::object(errors, object, Scope::Namespaced, names::dns1123_label);
    let path = Path::root("spec");
    let spec = get(object, "spec").unwrap_or(&Value::Null);
    let policy = text(spec, "podManagementPolicy");
    if !matches!(policy, "OrderedReady" | "Parallel") {
        let detail = "must be 'OrderedReady' or 'Parallel'";
        errors.invalid(&path.field("podManagementPolicy"), policy, detail);
    }
    if let Some(strategy) = get(spec, "updateStrategy") {
        update_strategy(errors, &path.field("updateStrategy"), strategy);
    }
    for field in RETENTION_FIELDS {
        let value = get(spec, RETENTION).map_or("", |policy| text(policy, field));
        errors.empty_or_one_of(&path.field(RETENTION).field(field), value, &["Retain", "Delete"]);
    }
    counter(errors, &path, spec, "replicas");
    counter(errors, &path, spec, "minReadySeconds");
    errors.not_negative(&Path::root("spec.ordinals.start"), int(spec, "ordinals.start"));
    workload(errors, &with_claim_volumes(object), "StatefulSet");
}

fn default_update_strategy(strategy: &mut Value) {
    // An explicit `type: RollingUpdate` gets no `rollingUpdate`, as in Kubernetes.
    if text(strategy, "type").is_empty() {
        set(strategy, "type", "RollingUpdate");
        set_default(strategy, "rollingUpdate", json!({}));
    }
    if text(strategy, "type") == "RollingUpdate"
        && let Some(rolling) = get_mut(strategy, "rollingUpdate")
    {
        set_default(rolling, "partition", 0);
        set_default(rolling, "maxUnavailable", 1);
    }
}

fn update_strategy(errors: &mut Errors, path: &Path<'_>, strategy: &Value) {
    let at = path.field("rollingUpdate");
    match (text(strategy, "type"), get(strategy, "rollingUpdate")) {
        ("OnDelete" | "RollingUpdate", None) => {}
        ("OnDelete", Some(rolling)) => {
            errors.invalid(
                &at,
                rolling.clone(),
                "only allowed for updateStrategy 'RollingUpdate'",
            );
        }
        ("RollingUpdate", Some(rolling)) => {
            counter(errors, &at, rolling, "partition");
            let at = at.field("maxUnavailable");
            let unavailable = get(rolling, "maxUnavailable");
            count_or_percent(errors, &at, unavailable);
            if is_zero(unavailable) {
                errors.invalid(&at, unavailable.cloned().unwrap_or_default(), "cannot be 0");
            }
            at_most_100_percent(errors, &at, unavailable);
        }
        _ => errors.invalid(path, strategy.clone(), "must be 'RollingUpdate' or 'OnDelete'"),
    }
}

/// Copies the StatefulSet with the volumes that its pods get: one per claim template, then those with other
/// names.
fn with_claim_volumes(object: &Value) -> Value {
    let claims = list(object, "spec.volumeClaimTemplates");
    let claimed = || claims.iter().map(|claim| text(claim, "metadata.name"));
    let names: HashSet<&str> = claimed().collect();
    let others = list(object, "spec.template.spec.volumes")
        .iter()
        .filter(|volume| !names.contains(text(volume, "name")));
    let mut seen = HashSet::new();
    let volumes: Value = claimed()
        .filter(|name| seen.insert(*name))
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .chain(others.cloned())
        .collect();
    let mut object = object.clone();
    set(&mut object, "spec.template.spec.volumes", volumes);
    // The controller also replaces the hostname and the subdomain, so they are not validated.
    for field in ["spec.template.spec.hostname", "spec.template.spec.subdomain"] {
        crate::value::remove(&mut object, field);
    }
    object
}

/// Validates the spec of each claim template as that of a claim.
fn claim_template_errors(spec: &Value) -> impl Iterator<Item = FieldError> {
    let templates = list(spec, "volumeClaimTemplates").iter().enumerate();
    templates.flat_map(|(index, template)| {
        let errors = PersistentVolumeClaim.validate(template).into_iter();
        errors
            .filter(|error| error.field.starts_with("spec"))
            .map(move |error| FieldError {
                field: format!("spec.volumeClaimTemplates[{index}].{}", error.field),
                ..error
            })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaulted(change: impl FnOnce(&mut Value)) -> Value {
        let mut object = json!({
            "metadata": {"namespace": "default", "name": "db", "resourceVersion": "1"},
            "spec": {
                "selector": {"matchLabels": {"app": "db"}},
                "template": {
                    "metadata": {"labels": {"app": "db"}},
                    "spec": {"containers": [
                        {"name": "db", "image": "db", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]},
                },
                "volumeClaimTemplates": [{
                    "metadata": {"name": "data"},
                    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1024Mi"}}},
                }],
            },
        });
        change(&mut object["spec"]);
        StatefulSet.default(&mut object);
        object
    }

    fn fields(errors: Vec<FieldError>) -> Vec<String> {
        errors.into_iter().map(|error| error.field).collect()
    }

    #[test]
    fn defaults_cover_the_strategy_and_the_claim_templates() {
        let object = defaulted(|_| {});
        assert_eq!(StatefulSet.validate(&object), []);
        assert_eq!(
            object["spec"]["updateStrategy"],
            json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 1}})
        );
        let claim = &object["spec"]["volumeClaimTemplates"][0];
        assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "1Gi");
        assert_eq!(claim["status"], json!({"phase": "Pending"}));
        let explicit = defaulted(|spec| spec["updateStrategy"] = json!({"type": "RollingUpdate"}));
        assert_eq!(
            explicit["spec"]["updateStrategy"],
            json!({"type": "RollingUpdate"})
        );
    }

    #[test]
    fn invalid_fields_are_named() {
        for (field, value, expected) in [
            ("podManagementPolicy", json!("x"), "spec.podManagementPolicy"),
            ("serviceName", json!("a.b"), "spec.serviceName"),
            ("ordinals", json!({"start": -1}), "spec.ordinals.start"),
            (
                "updateStrategy",
                json!({"type": "OnDelete", "rollingUpdate": {}}),
                "spec.updateStrategy.rollingUpdate",
            ),
            (
                "updateStrategy",
                json!({"rollingUpdate": {"maxUnavailable": "0%"}}),
                "spec.updateStrategy.rollingUpdate.maxUnavailable",
            ),
            (
                "volumeClaimTemplates",
                json!([]),
                "spec.template.spec.containers[0].volumeMounts[0].name",
            ),
            (
                "volumeClaimTemplates",
                json!([{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]),
                "spec.volumeClaimTemplates[0].spec.resources[storage]",
            ),
        ] {
            let object = defaulted(|spec| spec[field] = value);
            assert_eq!(fields(StatefulSet.validate(&object)), [expected]);
        }
    }

    #[test]
    fn an_update_may_not_change_identity_or_storage() {
        let old = defaulted(|_| {});
        let errors = |new: Value| fields(StatefulSet.validate_update(Part::Main, &new, &old));
        assert!(errors(defaulted(|spec| spec["ordinals"] = json!({"start": 2}))).is_empty());
        assert_eq!(
            errors(defaulted(|spec| spec["serviceName"] = json!("other"))),
            ["spec"]
        );
        let larger = defaulted(|spec| {
            spec["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] = json!("2Gi");
        });
        assert_eq!(errors(larger), ["spec"]);
    }
}
