//! ReplicationController: a ReplicaSet whose selector is a label map, and may change.

use serde_json::Value;

use super::{
    deployment::{self, SCALE},
    pod,
    replica_set::{self, ReplicaSet},
};
use crate::{
    Column, Part, ScalePaths, Strategy, print,
    selector::LabelSelector,
    validate::{
        Errors, Path, counter,
        meta::{self as metadata, Scope},
        names,
    },
    value::{entries, get, get_mut, has, make_object, set, set_default},
};

pub(crate) struct ReplicationController;

impl Strategy for ReplicationController {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec");
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "replicas", 1);
            if has(spec, "template") {
                make_object(spec, "template.spec");
            }
            pod::defaults::template(spec);
        }
        const LABELS: &str = "spec.template.metadata.labels";
        for path in ["spec.selector", "metadata.labels"] {
            if is_empty(object, path) && !is_empty(object, LABELS) {
                let labels = get(object, LABELS).cloned();
                set(object, path, labels);
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        ReplicaSet.prepare_create(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        ReplicaSet.prepare_update(part, new, old);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let path = Path::root("spec");
        let spec = &object["spec"];
        counter(errors, &path, spec, "minReadySeconds");
        if is_empty(spec, "selector") {
            errors.required(&path.field("selector"), "");
        }
        counter(errors, &path, spec, "replicas");
        if has(spec, "template") {
            let is_selected = LabelSelector::from_map(&spec["selector"]).matches(&spec["template"]);
            deployment::replicated_template(errors, spec, is_selected, "ReplicationController");
        } else {
            errors.required(&path.field("template"), "");
        }
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        if part == Part::Status {
            errors.append(ReplicaSet.validate_update(part, new, old));
            return;
        }
        metadata::update(errors, new, old);
        errors.append(self.validate(new));
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        ReplicaSet.field(object, path)
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        ReplicaSet.warnings(object)
    }

    fn columns(&self) -> &'static [Column] {
        ReplicaSet.columns()
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        replica_set::cells(object, print::labels(get(object, "spec.selector")))
    }

    fn scale(&self) -> Option<ScalePaths<'_>> {
        Some(SCALE)
    }
}

fn is_empty(object: &Value, map: &str) -> bool {
    entries(object, map).next().is_none()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn defaulted(spec: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        ReplicationController.default(&mut object);
        object
    }

    fn template(app: &str) -> Value {
        json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
    }

    #[test]
    fn selector_and_labels_default_to_the_template_labels_and_the_selector_may_change() {
        let old = defaulted(json!({"template": template("a")}));
        assert_eq!(old["spec"]["selector"], json!({"app": "a"}));
        assert_eq!(old["metadata"]["labels"], json!({"app": "a"}));
        assert_eq!(ReplicationController.cells(&old, 0)[7], "app=a");
        let new = defaulted(json!({"template": template("b")}));
        assert_eq!(ReplicationController.validate_update(Part::Main, &new, &old), []);
    }

    #[test]
    fn selector_and_template_are_required_and_must_match() {
        let fields = |spec| -> Vec<String> {
            let errors = ReplicationController.validate(&defaulted(spec));
            errors.into_iter().map(|error| error.field).collect()
        };
        assert_eq!(fields(json!({})), ["spec.selector", "spec.template"]);
        for selector in [json!({"app": "b"}), json!({"not a key": "a"})] {
            assert_eq!(
                fields(json!({"selector": selector, "template": template("a")})),
                ["spec.template.metadata.labels"]
            );
        }
    }
}
