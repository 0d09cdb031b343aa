//! ControllerRevision.

use serde_json::Value;

use crate::{
    Column, Part, Strategy,
    print::{AGE, NAME, column},
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names,
    },
    value::{flag, get, int, list, text},
};

pub(crate) struct ControllerRevision;

impl Strategy for ControllerRevision {
    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        if get(object, "data").is_none() {
            errors.required(&Path::root("data"), "data is mandatory");
        } else if !object["data"].is_object() {
            errors.required(&Path::root("data"), "data must be a valid JSON object");
        }
        errors.not_negative(&Path::root("revision"), int(object, "revision"));
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        errors.immutable_field("data", new, old);
        errors.append(
            self.validate(new)
                .into_iter()
                .filter(|error| error.field != "data"),
        );
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Controller", "string", "The controller that owns the revision."),
            column("Revision", "string", "The number of the revision."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let controller = list(object, "metadata.ownerReferences")
            .iter()
            .find(|o| flag(o, "controller"))
            .map_or_else(
                || "<none>".to_owned(),
                |o| {
                    let group = text(o, "apiVersion")
                        .split_once('/')
                        .map_or("", |(group, _)| group);
                    let kind = text(o, "kind").to_lowercase();
                    let dot = if group.is_empty() { "" } else { "." };
                    format!("{kind}{dot}{group}/{}", text(o, "name"))
                },
            );
        vec![
            controller.into(),
            get(object, "revision").cloned().unwrap_or(0.into()),
        ]
    }
}
