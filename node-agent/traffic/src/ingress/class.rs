//! Decides which Ingresses the nodes serve. The servers apply the same rule (`is_built_in` in `skiff-resources`).

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::ResourceExt as _;

const BUILT_IN_CLASS: &str = "skiff";
const CONTROLLER: &str = "skiff.dev/ingress";
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// The predecessor of `spec.ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The relevant facts of an IngressClass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Class {
    is_ours: bool,
    is_default: bool,
}

impl Class {
    pub fn of(class: IngressClass) -> Self {
        Self {
            is_default: class
                .annotations()
                .get(DEFAULT_ANNOTATION)
                .is_some_and(|value| value == "true"),
            is_ours: class.spec.and_then(|spec| spec.controller).as_deref() == Some(CONTROLLER),
        }
    }
}

/// Returns the class that an Ingress names, by its field or else by the legacy annotation.
pub(super) fn name(ingress: &Ingress) -> Option<&String> {
    let named = ingress
        .spec
        .as_ref()
        .and_then(|spec| spec.ingress_class_name.as_ref());
    named.or(ingress.annotations().get(CLASS_ANNOTATION))
}

/// Whether an Ingress that names this class is served. None is without the built-in class, and one that names no class only if
/// every default class is ours.
pub(super) fn is_served(named: Option<&str>, classes: &BTreeMap<String, Class>) -> bool {
    let is_ours = |name: &str| classes.get(name).is_some_and(|class| class.is_ours);
    let mut defaults = classes.values().filter(|class| class.is_default).peekable();
    is_ours(BUILT_IN_CLASS)
        && named.map_or_else(
            || defaults.peek().is_some() && defaults.all(|class| class.is_ours),
            is_ours,
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ingress_without_a_class_is_served_only_if_no_other_controller_may_want_it() {
        let served = |classes: &[(&str, bool, bool)]| {
            let classes = classes
                .iter()
                .map(|&(name, is_ours, is_default)| (name.to_owned(), Class { is_ours, is_default }));
            let classes = classes.collect();
            [None, Some("skiff"), Some("other")].map(|named| is_served(named, &classes))
        };
        assert_eq!(
            served(&[("skiff", true, true), ("other", false, false)]),
            [true, true, false]
        );
        assert_eq!(
            served(&[("skiff", true, true), ("other", false, true)]),
            [false, true, false]
        );
        assert_eq!(
            served(&[("skiff", true, false), ("other", true, false)]),
            [false, true, true]
        );
        assert_eq!(served(&[("other", true, true)]), [false; 3], "disabled");
    }
}
