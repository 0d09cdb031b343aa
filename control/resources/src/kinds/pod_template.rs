//! PodTemplate.

use serde_json::Value;

use super::pod;
use crate::{
    Column, Part, Strategy, meta,
    print::{self, NAME, column},
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names,
    },
    value::{get, make_object},
};

pub(crate) struct PodTemplate;

impl Strategy for PodTemplate {
    fn default(&self, object: &mut Value) {
        make_object(object, "template.spec");
        pod::defaults::template(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::first_generation(object);
    }

    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        meta::count_changes(new, old, &["template"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        pod::validate::template(errors, &Path::root("template"), &object["template"]);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        pod::warnings::template_at(object, "template")
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Containers", "string", "Names of each container in the template."),
            column("Images", "string", "Images of each container in the template."),
            column("Pod Labels", "string", "Labels of the template."),
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let (names, images) = print::containers(get(object, "template.spec"));
        let labels = print::labels(get(object, "template.metadata.labels"));
        vec![names.into(), images.into(), labels.into()]
    }
}
