//! ValidatingAdmissionPolicy, MutatingAdmissionPolicy and their bindings.

mod binding;
mod match_resources;
mod rules;
#[cfg(test)]
mod tests;

use serde_json::Value;

pub(crate) use binding::Binding;

use crate::{
    Column, Part, Strategy,
    expression::Scope,
    meta,
    print::{AGE, NAME, column},
    validate::{Errors, Path, expression, fields, meta as metadata, names, required_text},
    value::{get, get_mut, int, list, set, set_default, text},
};

pub(crate) struct Policy {
    pub(crate) mutating: bool,
}

impl Policy {
    /// Sets `status.observedGeneration`. No controller has to: a policy is compiled when it is validated, and
    /// is in force once it is stored. The check of its types is cleared, for a controller to repeat. A
    /// mutating policy has no status.
    fn observe(&self, object: &mut Value) {
        if !self.mutating {
            let generation = int(object, "metadata.generation").unwrap_or(1);
            set(object, "status.observedGeneration", generation);
            if let Some(status) = object["status"].as_object_mut() {
                status.remove("typeChecking");
            }
        }
    }
}

impl Strategy for Policy {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "failurePolicy", "Fail");
            match_resources::default(spec, "matchConstraints");
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::first_generation(object);
        if !self.mutating {
            meta::clear_status(object);
        }
        self.observe(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::count_changes(new, old, &["spec"]);
        if new["metadata"]["generation"] != old["metadata"]["generation"] {
            self.observe(new);
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::extension_object(errors, object, metadata::Scope::Cluster, names::dns1123_subdomain);
        let path = Path::root("spec");
        let spec = &object["spec"];
        let scope = Scope::for_policy(spec);
        errors.enumerated(
            &path.field("failurePolicy"),
            get(spec, "failurePolicy"),
            &["Fail", "Ignore"],
        );
        if let Some(kind) = get(spec, "paramKind") {
            validate_param_kind(errors, &path.field("paramKind"), kind);
        }
        let at = path.field("matchConstraints");
        match get(spec, "matchConstraints") {
            None => errors.required(&at, ""),
            Some(constraints) => {
                match_resources::validate(errors, &at, constraints, self.mutating);
                if list(constraints, "resourceRules").is_empty() {
                    errors.required(&at.field("resourceRules"), "");
                }
            }
        }
        expression::match_conditions(errors, &path, spec, &scope);
        rules::variables(errors, &path, spec, &scope);
        if self.mutating {
            rules::mutations(errors, &path, spec, &scope);
        } else {
            rules::validations(errors, &path, spec, &scope);
            rules::audit_annotations(errors, &path, object, &scope);
            validate_status(errors, &object["status"]);
        }
    }

    fn columns(&self) -> &'static [Column] {
        const PARAM_KIND: Column = column("ParamKind", "string", "The kind of the policy's parameters.");
        const VALIDATING: &[Column] = &[
            NAME,
            column("Validations", "integer", "Number of validations."),
            PARAM_KIND,
            AGE,
        ];
        const MUTATING: &[Column] = &[
            NAME,
            column("Mutations", "integer", "Number of mutations."),
            PARAM_KIND,
            AGE,
        ];
        if self.mutating { MUTATING } else { VALIDATING }
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let rules = list(
            object,
            if self.mutating {
                "spec.mutations"
            } else {
                "spec.validations"
            },
        );
        let param_kind = match get(object, "spec.paramKind") {
            Some(kind) => format!("{}/{}", text(kind, "apiVersion"), text(kind, "kind")),
            None => "<unset>".to_owned(),
        };
        vec![rules.len().into(), param_kind.into()]
    }
}

fn validate_param_kind(errors: &mut Errors, path: &Path<'_>, kind: &Value) {
    let at = path.field("apiVersion");
    let api_version = text(kind, "apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    if api_version.is_empty() {
        errors.required(&at, "");
    } else if version.contains('/') {
        errors.invalid(
            &at,
            api_version,
            &format!("unexpected GroupVersion string: {api_version}"),
        );
    } else {
        if !group.is_empty() {
            errors.invalid_each(&at, group, names::dns1123_subdomain(group));
        }
        errors.invalid_each(&at, version, names::dns1035_label(version));
    }
    required_text(errors, path, kind, "kind");
    let name = text(kind, "kind");
    if !name.is_empty() && !names::dns1035_label(&name.to_lowercase()).is_empty() {
        errors.invalid(
            &path.field("kind"),
            name,
            "may have mixed case, but should otherwise be a DNS-1035 label",
        );
    }
}

fn validate_status(errors: &mut Errors, status: &Value) {
    let path = Path::root("status");
    fields::standard_conditions(errors, &path, status);
    fields::each(
        errors,
        &path,
        status,
        "typeChecking.expressionWarnings",
        |errors, path, warning| {
            required_text(errors, path, warning, "fieldRef");
            required_text(errors, path, warning, "warning");
        },
    );
}
