//! Decides which Ingresses the nodes serve. The servers apply the same rule.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::ResourceExt as _;
use skiff_ingress_rules::class::{CLASS_ANNOTATION, Class, DEFAULT_ANNOTATION, is_built_in};

/// Reads the fields of an IngressClass that the rule needs.
pub(super) fn of(class: IngressClass) -> Class {
    let controller = class.spec.as_ref().and_then(|spec| spec.controller.as_deref());
    Class::new(
        controller,
        class.annotations().get(DEFAULT_ANNOTATION).map(String::as_str),
    )
}

/// Returns whether the nodes serve an Ingress that names this class.
pub(super) fn is_served(named: Option<&str>, classes: &BTreeMap<String, Class>) -> bool {
    is_built_in(named, classes.iter().map(|(name, class)| (name.as_str(), *class)))
}

/// Returns the class that an Ingress names, by its field or else by the legacy annotation.
pub(super) fn name(ingress: &Ingress) -> Option<&String> {
    let named = ingress
        .spec
        .as_ref()
        .and_then(|spec| spec.ingress_class_name.as_ref());
    named.or(ingress.annotations().get(CLASS_ANNOTATION))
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
