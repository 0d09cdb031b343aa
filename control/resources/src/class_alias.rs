//! Resolves the name of a StorageClass, which may be an [alias](skiff_protocol::names::class_alias). The API
//! server, the controllers and the commands all use these functions.

use std::sync::Arc;

use serde_json::Value;
use skiff_protocol::names::class_alias::{ANNOTATION, STORAGE, is_on};

use crate::{kinds::persistent_volume, local_volume::PROVISIONER, value::text};

/// The fields of a StorageClass that decide which names lead to it.
pub struct Fields<'a> {
    /// The class's own name.
    pub name: &'a str,
    /// The class's provisioner.
    pub provisioner: &'a str,
    /// The value of [`ANNOTATION`]. It is `false` on a class whose aliases were turned off.
    pub mark: Option<&'a str>,
}

/// A StorageClass in any representation.
pub trait Class {
    /// Returns the fields that the resolution reads.
    fn fields(&self) -> Fields<'_>;
}

impl Class for Value {
    fn fields(&self) -> Fields<'_> {
        Fields {
            name: text(self, "metadata.name"),
            provisioner: text(self, "provisioner"),
            mark: self["metadata"]["annotations"][ANNOTATION].as_str(),
        }
    }
}

impl<C: Class> Class for Arc<C> {
    fn fields(&self) -> Fields<'_> {
        C::fields(self)
    }
}

/// Whether another class can stand in for the class `name`.
pub fn is_alias(name: &str) -> bool {
    STORAGE.contains(&name)
}

/// Returns the class that provisions a new claim for the class `name`: the class of that name, or else the
/// one that stands in for it. Of several that are marked to stand in, the first by name does.
pub fn resolve<'a, C: Class>(name: &str, classes: &'a [C]) -> Option<&'a C> {
    if let Some(class) = classes.iter().find(|class| class.fields().name == name) {
        return Some(class);
    }
    let marked = classes
        .iter()
        .filter(|class| is_alias(name) && is_on(class.fields().mark));
    marked.min_by_key(|class| class.fields().name)
}

/// Returns the class that holds an existing volume of the built-in provisioner with the class name `name`.
///
/// This differs from [`resolve`] once an alias has ended, because the aliases were turned off or another
/// provisioner's class has taken the name. The volume then still belongs to the class that stood in.
pub fn holder<'a, C: Class>(name: &str, classes: &'a [C]) -> Option<&'a C> {
    let is_local = |class: &&C| class.fields().provisioner == PROVISIONER;
    if let Some(class) = resolve(name, classes).filter(is_local) {
        return Some(class);
    }
    let marked = classes
        .iter()
        .filter(is_local)
        .filter(|class| is_alias(name) && class.fields().mark.is_some());
    marked.min_by_key(|class| (!is_on(class.fields().mark), class.fields().name))
}

/// Returns the class name that a new claim needs to get the data of a volume of the built-in provisioner with
/// the class name `name`. That is `name` itself for as long as it leads to that provisioner.
pub fn name_for_copy<'a, C: Class>(name: &'a str, classes: &'a [C]) -> Option<&'a str> {
    match resolve(name, classes) {
        Some(class) if class.fields().provisioner == PROVISIONER => Some(name),
        _ => holder(name, classes).map(|class| class.fields().name),
    }
}

/// Returns the name of the class that provides the storage of a claim which names an alias.
///
/// `is_local` tells whether the PersistentVolume of a name is the built-in provisioner's, and returns `None`
/// if there is no such volume. The volume decides, because a tenant can edit the annotations of a claim.
pub fn provider<C: Class>(
    claim: &Value,
    classes: &[C],
    is_local: impl FnOnce(&str) -> Option<bool>,
) -> Option<String> {
    let name = persistent_volume::class(claim);
    if !is_alias(name) {
        return None;
    }
    let class = match is_local(text(claim, "spec.volumeName")) {
        Some(true) => holder(name, classes),
        Some(false) => None,
        None => resolve(name, classes),
    };
    class.map(|class| class.fields().name.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn class(name: &str, provisioner: &str, mark: Option<&str>) -> Value {
        json!({"metadata": {"name": name, "annotations": {ANNOTATION: mark}}, "provisioner": provisioner})
    }

    #[test]
    fn a_volume_stays_with_the_class_that_stood_in_when_its_alias_ends() {
        let local = |mark| class("local", PROVISIONER, mark);
        let on = local(Some("true"));
        let foreign = class("standard", "other", None);
        let own = class("standard", PROVISIONER, None);
        let second = class("second", PROVISIONER, Some("true"));
        for (classes, resolved, held, copied) in [
            (vec![on.clone()], "local", "local", "standard"),
            (vec![second, on.clone()], "local", "local", "standard"),
            (vec![on.clone(), foreign], "standard", "local", "local"),
            (vec![on.clone(), own], "standard", "standard", "standard"),
            (vec![local(Some("false"))], "", "local", "local"),
            (vec![local(None)], "", "", ""),
        ] {
            let name = |class: Option<&Value>| class.map_or("", |class| class.fields().name).to_owned();
            assert_eq!(name(resolve("standard", &classes)), resolved, "{classes:?}");
            assert_eq!(name(holder("standard", &classes)), held, "{classes:?}");
            assert_eq!(name_for_copy("standard", &classes).unwrap_or_default(), copied);
        }
        assert_eq!(name_for_copy("fast", &[on]), None);
    }

    #[test]
    fn a_static_volume_is_not_provided_by_the_class_that_stands_in() {
        let classes = [class("local", PROVISIONER, Some("true"))];
        let claim = json!({"spec": {"storageClassName": "standard"}});
        for (is_local, expected) in [
            (None, Some("local")),
            (Some(true), Some("local")),
            (Some(false), None),
        ] {
            assert_eq!(provider(&claim, &classes, |_| is_local).as_deref(), expected);
        }
    }
}
