//! Decides which Ingresses the nodes serve. The servers apply the same rule.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::ResourceExt as _;
use skiff_protocol::ingress::{
    class::{CLASS_ANNOTATION, Class, is_alias, is_built_in},
    nginx,
};
use skiff_protocol::names::class_alias;

/// The fields of an IngressClass that routing depends on.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Summary {
    pub rule: Class,
    pub has_nginx_defaults: bool,
}

/// All classes, by name.
pub(crate) type Classes = BTreeMap<String, Summary>;

pub(crate) fn summarize(class: IngressClass) -> Summary {
    let controller = class.spec.as_ref().and_then(|spec| spec.controller.as_deref());
    let annotation = |key: &str| class.annotations().get(key).map(String::as_str);
    Summary {
        rule: Class::new(controller, annotation),
        has_nginx_defaults: annotation(nginx::DEFAULTS_ANNOTATION) == Some(nginx::DEFAULTS),
    }
}

/// Returns whether the nodes serve an Ingress that names this class.
pub(crate) fn is_served(named: Option<&str>, classes: &Classes) -> bool {
    is_built_in(
        named,
        classes.iter().map(|(name, class)| (name.as_str(), class.rule)),
    )
}

/// Returns [`is_served`] for a pass over many Ingresses, of which most name the same class as the one before.
pub(super) fn served_filter<'a>(classes: &'a Classes) -> impl FnMut(Option<&'a str>) -> bool {
    let mut last = (None, is_served(None, classes));
    move |named| {
        if last.0 != named {
            last = (named, is_served(named, classes));
        }
        last.1
    }
}

/// Returns whether an Ingress that names this class gets the defaults of ingress-nginx.
pub(super) fn has_nginx_defaults(named: Option<&str>, classes: &Classes) -> bool {
    let rules = classes.iter().map(|(name, class)| (name.as_str(), class.rule));
    if named == Some(class_alias::NGINX) && is_alias(class_alias::NGINX, rules) {
        return true;
    }
    classes.iter().any(|(name, class)| {
        class.has_nginx_defaults && named.map_or(class.rule.is_default, |named| named == name)
    })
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
            let classes = classes.iter().map(|&(name, is_ours, is_default)| {
                (
                    name.to_owned(),
                    Summary {
                        rule: Class {
                            is_ours,
                            is_default,
                            ..Class::default()
                        },
                        has_nginx_defaults: false,
                    },
                )
            });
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
