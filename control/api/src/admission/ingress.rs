//! Admission of Ingresses (Kubernetes' `DefaultIngressClass`), and warnings about what the nodes ignore.

use std::cmp::Reverse;

use serde_json::Value;
use skiff_formats::json::entries;
use skiff_protocol::ingress::{
    annotations::{self, Effect},
    nginx, traefik,
};
use skiff_protocol::names::class_alias;
use skiff_resources::{
    Resource,
    kinds::ingress::{BUILT_IN_CLASS, BUILT_IN_CONTROLLER, Class, class_name, is_built_in, is_default_class},
    value::{set, text},
};

use super::{default_class, ingress_claims::route_warnings, middlewares};
use crate::{status::Status, storage::Storage};

pub(super) const GROUP: &str = "networking.k8s.io";
/// The most annotation warnings. With names of usual length, this many fit the limit on the warnings of a
/// response.
const MAX_WARNINGS: usize = 40;

/// Gives a new Ingress that names no class the default class. A third-party default comes first, whatever its
/// age.
pub(super) fn assign_class(storage: &Storage, resource: &Resource, object: &mut Value) -> Result<(), Status> {
    if !resource.is(GROUP, "ingresses") || class_name(object).is_some() {
        return Ok(());
    }
    let newest =
        |is_default: fn(&Value) -> bool| default_class::newest(storage, GROUP, "ingressclasses", is_default);
    let third_party =
        newest(|class| is_default_class(class) && class["spec"]["controller"] != BUILT_IN_CONTROLLER)?;
    if let Some(class) = third_party.or(newest(is_default_class)?) {
        set(object, "spec.ingressClassName", class);
    }
    Ok(())
}

/// Whether the nodes serve an Ingress that names this class.
pub(super) fn is_served(storage: &Storage, class: Option<&str>) -> Result<bool, Status> {
    let row = storage.built_in(GROUP, "ingressclasses")?;
    // An unreadable class is left out, as it is from the lists that the nodes read.
    let classes = storage.all(row, "")?;
    let classes: Vec<_> = classes.iter().map(|class| Class::from_object(class)).collect();
    Ok(is_built_in(class, &classes))
}

/// Returns the warnings for a write of an Ingress, an IngressClass or a route.
pub(super) fn warnings(
    storage: &Storage,
    resource: &Resource,
    object: &Value,
) -> Result<Vec<String>, Status> {
    if resource.is(GROUP, "ingressclasses")
        && object["metadata"]["annotations"]
            .get(nginx::DEFAULTS_ANNOTATION)
            .is_some_and(|value| value != nginx::DEFAULTS)
    {
        return Ok(vec![format!(
            "annotation {:?} is ignored unless it is {:?}",
            nginx::DEFAULTS_ANNOTATION,
            nginx::DEFAULTS
        )]);
    }
    if !resource.is(GROUP, "ingresses") {
        return Ok(route_warnings(resource, object));
    }
    // An IngressClass is the only sign of an ingress controller.
    if storage
        .all(storage.built_in(GROUP, "ingressclasses")?, "")?
        .is_empty()
    {
        let warning = "no IngressClass exists: an Ingress has no effect until a controller is installed, or the servers run without `--disable ingress`";
        return Ok(vec![warning.to_owned()]);
    }
    if !is_served(storage, class_name(object))? {
        return Ok(Vec::from_iter(missing_class_warning(storage, object)));
    }
    let mut warnings = Vec::new();
    let named = object["metadata"]["annotations"][traefik::ANNOTATION].as_str();
    if let Some(named) = named.filter(|named| !named.trim().is_empty()) {
        warnings.extend(middlewares::warning(
            storage,
            text(object, "metadata.namespace"),
            named,
        )?);
    }
    warnings.extend(annotation_warnings(object));
    Ok(warnings)
}

/// Warns of an Ingress whose class does not exist. Some controllers need no class, so this is no error.
fn missing_class_warning(storage: &Storage, ingress: &Value) -> Option<String> {
    let name =
        class_name(ingress).filter(|name| storage.peek(GROUP, "ingressclasses", "", name).is_none())?;
    let other_way = if class_alias::is_ingress(name) {
        ", or start the server with --class-aliases"
    } else {
        ""
    };
    Some(format!(
        "IngressClass {name:?} does not exist, so the built-in Ingress does not serve this one: install its controller, \
         or use the class {BUILT_IN_CLASS:?}{other_way}"
    ))
}

/// Warns about the unimplemented annotations of other controllers, starting with the annotations that close
/// routes.
fn annotation_warnings(ingress: &Value) -> Vec<String> {
    let all: Vec<_> = entries(ingress, "metadata.annotations")
        .map(|(key, value)| (key, value.as_str().unwrap_or_default()))
        .collect();
    let mut found = annotations::review(all.into_iter());
    found.retain(|(key, _)| !nginx::is_implemented(key) && *key != traefik::ANNOTATION);
    // Charts repeat a setting for several controllers, and the copy for ingress-nginx has the effect.
    let has_working_twin = |key: &str| {
        let twin = format!("nginx.{key}");
        nginx::is_implemented(&twin) && ingress["metadata"]["annotations"].get(&twin).is_some()
    };
    found.retain(|(key, effect)| *effect != Effect::Ignored || !has_working_twin(key));
    found.sort_by_key(|(_, effect)| Reverse(*effect));
    let describe = |(key, effect): &(&str, Effect)| {
        let scope = match effect {
            Effect::Ignored => return format!("annotation {key:?} is ignored by the built-in Ingress"),
            Effect::RestrictsRoutes => "routes",
            Effect::RestrictsHosts => "hosts",
        };
        format!(
            "annotation {key:?} may restrict access and is not supported: the {scope} of this Ingress answer 403"
        )
    };
    let mut warnings: Vec<String> = found.iter().take(MAX_WARNINGS).map(describe).collect();
    if found.len() > MAX_WARNINGS {
        warnings.push(format!(
            "{} more annotations are not supported",
            found.len() - MAX_WARNINGS
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copy_of_an_annotation_that_works_gets_no_warning() {
        let mut ingress =
            json!({"metadata": {"annotations": {"ingress.kubernetes.io/ssl-redirect": "true"}}});
        assert_eq!(annotation_warnings(&ingress).len(), 1);
        ingress["metadata"]["annotations"]["nginx.ingress.kubernetes.io/ssl-redirect"] = json!("true");
        assert_eq!(annotation_warnings(&ingress), [""; 0]);
    }

    #[test]
    fn warnings_are_bounded_and_begin_with_access_rules() {
        let mut ingress =
            json!({"metadata": {"annotations": {"nginx.org/policies": "a", "example.com/x": "b"}}});
        for number in 0..100 {
            ingress["metadata"]["annotations"][format!("haproxy.org/x{number}")] = json!("c");
        }
        let warnings = annotation_warnings(&ingress);
        assert!(warnings[0].contains("nginx.org/policies") && warnings[0].ends_with("403"));
        assert!(warnings[1].contains("is ignored"));
        assert_eq!(
            warnings[MAX_WARNINGS..],
            ["61 more annotations are not supported"]
        );
    }
}
