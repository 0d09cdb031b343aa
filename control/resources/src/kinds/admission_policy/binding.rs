//! ValidatingAdmissionPolicyBinding and MutatingAdmissionPolicyBinding.

use std::collections::HashSet;

use serde_json::Value;

use super::match_resources;
use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, fields, labels,
        meta::{self as metadata, Scope},
        names,
    },
    value::{get, get_mut, list, text},
};

pub(crate) struct Binding {
    pub(crate) mutating: bool,
}

impl Strategy for Binding {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, "spec") {
            match_resources::default(spec, "matchResources");
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::first_generation(object);
    }

    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        meta::count_changes(new, old, &["spec"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::extension_object(errors, object, Scope::Cluster, names::dns1123_subdomain);
        let path = Path::root("spec");
        let spec = &object["spec"];
        fields::name(errors, &path, spec, "policyName", names::dns1123_subdomain);
        if let Some(reference) = get(spec, "paramRef") {
            validate_param_ref(errors, &path.field("paramRef"), reference);
        }
        if let Some(resources) = get(spec, "matchResources") {
            match_resources::validate(errors, &path.field("matchResources"), resources, self.mutating);
        }
        if !self.mutating {
            validate_actions(
                errors,
                &path.field("validationActions"),
                list(spec, "validationActions"),
            );
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("PolicyName", "string", "The policy that is bound."),
            column("ParamRef", "string", "The parameters that configure it."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let params = get(object, "spec.paramRef").map_or_else(
            || "<unset>".to_owned(),
            |reference| match (text(reference, "namespace"), text(reference, "name")) {
                (_, "") => print::label_selector(get(reference, "selector")),
                ("", name) => format!("*/{name}"),
                (namespace, name) => format!("{namespace}/{name}"),
            },
        );
        vec![text(object, "spec.policyName").into(), params.into()]
    }
}

fn validate_param_ref(errors: &mut Errors, path: &Path<'_>, reference: &Value) {
    match (text(reference, "name"), get(reference, "selector")) {
        ("", None) => errors.required(path, "one of name or selector must be specified"),
        ("", selector) => labels::selector(errors, &path.field("selector"), selector),
        (name, None) => errors.invalid_each(&path.field("name"), name, names::path_segment(name)),
        _ => {
            for field in ["name", "selector"] {
                errors.forbidden(&path.field(field), "name and selector are mutually exclusive");
            }
        }
    }
    fields::choice(
        errors,
        path,
        reference,
        "parameterNotFoundAction",
        &["Deny", "Allow"],
    );
}

fn validate_actions(errors: &mut Errors, path: &Path<'_>, actions: &[Value]) {
    let mut seen = HashSet::new();
    for (index, action) in actions.iter().filter_map(Value::as_str).enumerate() {
        errors.enumerated(&path.index(index), actions.get(index), &["Audit", "Deny", "Warn"]);
        if !seen.insert(action) {
            errors.duplicate(&path.index(index), action);
        }
    }
    if seen.contains("Deny") && seen.contains("Warn") {
        errors.invalid(path, actions, "must not contain both Deny and Warn");
    }
    if actions.is_empty() {
        errors.required(path, "at least one validation action is required");
    }
}
