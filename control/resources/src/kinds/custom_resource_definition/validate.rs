//! Validation of a CustomResourceDefinition.

use serde_json::Value;

use crate::{
    Part,
    custom::is_established,
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names,
    },
    value::{flag, get, has, list, text},
};

pub(super) fn definition(errors: &mut Errors, crd: &Value) {
    metadata::object(errors, crd, Scope::Cluster, names::dns1123_subdomain);
    let (name, group, plural) = (
        text(crd, "metadata.name"),
        text(crd, "spec.group"),
        text(crd, "spec.names.plural"),
    );
    if name != format!("{plural}.{group}") {
        errors.invalid(
            &Path::root("metadata.name"),
            name,
            "must be spec.names.plural+\".\"+spec.group",
        );
    }
    // Its objects would share their keys with the built-in ones.
    if crate::table().iter().any(|resource| resource.is(group, plural)) {
        errors.invalid(
            &Path::root("metadata.name"),
            name,
            "is the name of a built-in resource",
        );
    }
    if !group.contains('.') {
        errors.invalid(
            &Path::root("spec.group"),
            group,
            "should be a domain with at least one dot",
        );
    }
    errors.one_of(
        &Path::root("spec.scope"),
        text(crd, "spec.scope"),
        &["Cluster", "Namespaced"],
        true,
    );
    for field in ["plural", "singular", "kind", "listKind"] {
        let value = text(&crd["spec"]["names"], field);
        errors.invalid_each(
            &Path::root("spec.names").field(field),
            value,
            names::dns1035_label(&value.to_lowercase()),
        );
    }
    let (path, versions) = (Path::root("spec.versions"), list(crd, "spec.versions"));
    if versions.iter().filter(|version| flag(version, "storage")).count() != 1 {
        errors.invalid(
            &path,
            versions.len(),
            "must have exactly one version marked as storage version",
        );
    }
    for (index, version) in versions.iter().enumerate() {
        let (path, name) = (path.index(index), text(version, "name"));
        errors.invalid_each(&path.field("name"), name, names::dns1035_label(name));
        if !has(version, "schema.openAPIV3Schema") {
            errors.required(&path.field("schema.openAPIV3Schema"), "");
        }
    }
}

pub(super) fn update(errors: &mut Errors, part: Part, new: &Value, old: &Value) {
    metadata::update(errors, new, old);
    if part == Part::Status {
        return;
    }
    definition(errors, new);
    if is_established(old) {
        for field in ["spec.scope", "spec.names.kind"] {
            errors.immutable(&Path::root(field), get(new, field), get(old, field));
        }
    }
}
