//! APIService: a group and version that another server serves.

use serde_json::Value;
use skiff_objects::Conditions as _;

use crate::{
    Column, Part, Strategy, meta,
    print::{AGE, NAME, column},
    validate::{self, Errors, Path, meta::Scope, names},
    value::{flag, get, get_mut, int, list, set_default, text},
};

/// Whether skiff itself serves this group and version. No APIService can take it over.
pub fn is_built_in(group: &str, version: &str) -> bool {
    let mut rows = crate::table().iter();
    rows.any(|row| row.group == group && row.version == version)
}

/// The `Available` condition of an APIService.
pub fn available(object: &Value) -> Option<&Value> {
    object.condition("Available")
}

pub(crate) struct ApiService;

impl Strategy for ApiService {
    fn default(&self, object: &mut Value) {
        if let Some(service) = get_mut(object, "spec.service") {
            set_default(service, "port", 443);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::clear_status(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::keep_generation(new, old);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate::meta::extension_object(errors, object, Scope::Cluster, names::path_segment);
        identity(errors, object);
        backend(errors, &object["spec"]);
        let conditions = Path::root("status.conditions");
        for (index, condition) in list(object, "status.conditions").iter().enumerate() {
            let status = text(condition, "status");
            let known = ["True", "False", "Unknown"];
            errors.one_of(&conditions.index(index).field("status"), status, &known);
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Service", "string", "The Service that serves the API, or Local."),
            column("Available", "string", "Whether the API can be reached."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let service = match get(object, "spec.service") {
            Some(service) => format!("{}/{}", text(service, "namespace"), text(service, "name")),
            None => "Local".to_owned(),
        };
        let state = match available(object).map(|found| (text(found, "status"), text(found, "reason"))) {
            None => "Unknown".to_owned(),
            Some((status, reason)) if status == "True" || reason.is_empty() => status.to_owned(),
            Some((status, reason)) => format!("{status} ({reason})"),
        };
        vec![service.into(), state.into()]
    }
}

/// Validates the name, group, version and priorities.
fn identity(errors: &mut Errors, object: &Value) {
    let path = Path::root("spec");
    let spec = &object["spec"];
    let group = text(spec, "group");
    let version = text(spec, "version");
    let expected = format!("{version}.{group}");
    for field in ["metadata.generateName", "metadata.name"] {
        let name = text(object, field);
        if !name.is_empty() && name != expected {
            let detail = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
            errors.invalid(&Path::root(field), name, &detail);
        }
    }
    if !group.is_empty() {
        errors.invalid_each(&path.field("group"), group, names::dns1123_subdomain(group));
    } else if version != "v1" {
        errors.required(&path.field("group"), "only v1 may have an empty group");
    }
    errors.invalid_each(&path.field("version"), version, names::dns1035_label(version));
    for (field, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = int(spec, field).unwrap_or_default();
        if !(1..=max).contains(&priority) {
            let detail = format!("must be positive and less than {max}");
            errors.invalid(&path.field(field), priority, &detail);
        }
    }
}

/// Validates the Service and how its certificate is verified.
fn backend(errors: &mut Errors, spec: &Value) {
    let path = Path::root("spec");
    let has_bundle = !text(spec, "caBundle").is_empty();
    let insecure = flag(spec, "insecureSkipTLSVerify");
    let insecure_path = path.field("insecureSkipTLSVerify");
    let Some(service) = get(spec, "service") else {
        if has_bundle {
            errors.invalid_without_value(
                &path.field("caBundle"),
                "local APIServices may not have a caBundle",
            );
        }
        if insecure {
            errors.invalid(
                &insecure_path,
                true,
                "local APIServices may not have insecureSkipTLSVerify",
            );
        }
        return;
    };
    if is_built_in(text(spec, "group"), text(spec, "version")) {
        errors.forbidden(
            &path.field("service"),
            "a built-in group and version cannot be served by a Service",
        );
    }
    validate::webhook::service(errors, &path.field("service"), service);
    if insecure && has_bundle {
        errors.invalid(&insecure_path, true, "may not be true if caBundle is present");
    }
}
