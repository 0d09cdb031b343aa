//! StorageClass.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::{
    Column, Part, Strategy,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, fields,
        meta::{self, Scope},
        names,
    },
    value::{entries, flag, get, list, same, set_default, text},
    warn,
};

const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETER_BYTES: usize = 256 * 1024;

/// Whether a class is marked as the default. `annotation` looks up one of its annotations.
pub fn is_default<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> bool {
    [
        "storageclass.kubernetes.io/is-default-class",
        "storageclass.beta.kubernetes.io/is-default-class",
    ]
    .iter()
    .any(|key| annotation(key) == Some("true"))
}

pub(crate) struct StorageClass;

impl Strategy for StorageClass {
    fn default(&self, object: &mut Value) {
        set_default(object, "reclaimPolicy", "Delete");
        set_default(object, "volumeBindingMode", "Immediate");
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        meta::object(errors, object, Scope::Cluster, names::dns1123_subdomain);
        let provisioner = text(object, "provisioner");
        if provisioner.is_empty() {
            errors.required(&Path::root("provisioner"), "");
        } else {
            let problems = names::qualified_name(&provisioner.to_lowercase());
            errors.invalid_each(&Path::root("provisioner"), provisioner, problems);
        }
        parameters(errors, object);
        errors.empty_or_one_of(
            &Path::root("reclaimPolicy"),
            text(object, "reclaimPolicy"),
            &["Delete", "Retain"],
        );
        errors.enumerated(
            &Path::root("volumeBindingMode"),
            get(object, "volumeBindingMode"),
            &["Immediate", "WaitForFirstConsumer"],
        );
        topologies(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        let mut own = Errors::new();
        meta::update(&mut own, new, old);
        for field in ["parameters", "provisioner", "reclaimPolicy"] {
            if !same(get(new, field), get(old, field)) {
                own.forbidden(&Path::root(field), &format!("updates to {field} are forbidden."));
            }
        }
        let mode = "volumeBindingMode";
        own.immutable_field(mode, new, old);
        errors.append(self.validate(new));
        errors.append(own.into_vec());
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::new();
        for (i, term) in list(object, "allowedTopologies").iter().enumerate() {
            for (j, expression) in list(term, "matchLabelExpressions").iter().enumerate() {
                found.extend(warn::node_label(text(expression, "key")).map(|advice| {
                    format!("allowedTopologies[{i}].matchLabelExpressions[{j}].key: {advice}")
                }));
            }
        }
        found
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Provisioner", "string", "The provisioner that creates volumes."),
            column("ReclaimPolicy", "string", "Reclaim policy of new volumes."),
            column("VolumeBindingMode", "string", "When claims are bound."),
            column("AllowVolumeExpansion", "string", "Whether claims may grow."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![
            text(object, "provisioner").into(),
            text(object, "reclaimPolicy").into(),
            text(object, "volumeBindingMode").into(),
            flag(object, "allowVolumeExpansion").into(),
        ]
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let mut row = print::row(self.columns(), object, now, self.own_cells(object, now));
        if is_default(|key| object["metadata"]["annotations"][key].as_str()) {
            row[0] = format!("{} (default)", text(object, "metadata.name")).into();
        }
        row
    }
}

pub(super) fn parameters(errors: &mut Errors, class: &Value) {
    let path = Path::root("parameters");
    if entries(class, "parameters").count() > MAX_PARAMETERS {
        errors.too_long(&path, MAX_PARAMETERS);
        return;
    }
    if class["parameters"].get("").is_some() {
        errors.invalid(&path, "", "field can not be empty.");
    }
    let sizes = entries(class, "parameters").map(|(key, value)| key.len() + text(value, "").len());
    if sizes.sum::<usize>() > MAX_PARAMETER_BYTES {
        errors.too_long(&path, MAX_PARAMETER_BYTES);
    }
}

fn topologies(errors: &mut Errors, class: &Value) {
    let path = Path::root("allowedTopologies");
    let mut terms = BTreeSet::new();
    for (i, term) in list(class, "allowedTopologies").iter().enumerate() {
        let at = path.index(i);
        let at = at.field("matchLabelExpressions");
        let mut requirements = BTreeMap::new();
        for (i, expression) in list(term, "matchLabelExpressions").iter().enumerate() {
            let at = at.index(i);
            let values = topology_values(errors, &at.field("values"), list(expression, "values"));
            fields::name(errors, &at, expression, "key", names::qualified_name);
            let key = text(expression, "key");
            if requirements.insert(key, values).is_some() {
                errors.duplicate(&at.field("key"), key);
            }
        }
        // Kubernetes reports an empty term as a duplicate too.
        if requirements.is_empty() || !terms.insert(requirements) {
            errors.duplicate(&at, "");
        }
    }
}

fn topology_values<'a>(errors: &mut Errors, path: &Path<'_>, values: &'a [Value]) -> BTreeSet<&'a str> {
    if values.is_empty() {
        errors.required(path, "");
    }
    let mut seen = BTreeSet::new();
    for (i, value) in values.iter().filter_map(Value::as_str).enumerate() {
        if !seen.insert(value) {
            errors.duplicate(&path.index(i), value);
        }
    }
    seen
}
