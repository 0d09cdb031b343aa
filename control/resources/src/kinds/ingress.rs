//! Ingress and IngressClass.

use std::{collections::BTreeSet, net::IpAddr};

use serde_json::Value;
use skiff_protocol::ingress::class as rules;
pub use skiff_protocol::ingress::class::{
    BUILT_IN_CLASS, BUILT_IN_CONTROLLER, CLASS_ANNOTATION, DEFAULT_ANNOTATION,
};

use super::declared::DeclaredStrategy;
use crate::{
    print::{self, AGE, NAME, column},
    validate::{self, Errors, Path, fields, names},
    value::{get, get_mut, has, int, list, set_default, text},
};

const SPEC: Path<'static> = Path::root("spec");
const MAX_CONTROLLER_BYTES: usize = 250;

/// Whether an IngressClass is marked as the default.
pub fn is_default_class(class: &Value) -> bool {
    rules::marks_default(default_annotation(class))
}

fn default_annotation(class: &Value) -> Option<&str> {
    class["metadata"]["annotations"][DEFAULT_ANNOTATION].as_str()
}

/// Returns the class that an Ingress names, by its field or else by the legacy annotation.
pub fn class_name(ingress: &Value) -> Option<&str> {
    ingress["spec"]["ingressClassName"]
        .as_str()
        .or(class_annotation(ingress))
}

/// An IngressClass as [`is_built_in`] reads it.
#[derive(Clone, Copy, Debug)]
pub struct Class<'a> {
    name: &'a str,
    fields: rules::Class,
}

impl<'a> Class<'a> {
    /// Reads an IngressClass.
    pub fn from_object(class: &'a Value) -> Self {
        Self {
            name: text(class, "metadata.name"),
            fields: rules::Class::new(class["spec"]["controller"].as_str(), |key| {
                class["metadata"]["annotations"][key].as_str()
            }),
        }
    }
}

/// Whether the nodes serve an Ingress that names this class, by
/// [`skiff_protocol::ingress::class::is_built_in`].
pub fn is_built_in(named: Option<&str>, classes: &[Class<'_>]) -> bool {
    rules::is_built_in(named, classes.iter().map(|class| (class.name, class.fields)))
}

pub(crate) const INGRESS: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    status: Some(status),
    validate: ingress,
    warnings,
    columns: &[
        NAME,
        column("Class", "string", "The IngressClass."),
        column("Hosts", "string", "The hosts of the rules."),
        column("Address", "string", "The addresses of the load balancer."),
        column("Ports", "string", "The ports that are served."),
        AGE,
    ],
    cells,
    ..DeclaredStrategy::NAMESPACED
};

pub(crate) const INGRESS_CLASS: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    defaults: |object| {
        if let Some(parameters) = get_mut(object, "spec.parameters") {
            set_default(parameters, "scope", "Cluster");
        }
    },
    validate: |errors, object, _| class(errors, &object["spec"]),
    immutable: &["spec.controller"],
    columns: &[
        NAME,
        column(
            "Controller",
            "string",
            "The controller that implements the class.",
        ),
        column(
            "Parameters",
            "string",
            "The object that configures the controller.",
        ),
        AGE,
    ],
    cells: |object| {
        let parameters = get(object, "spec.parameters").map_or("<none>".to_owned(), |to| {
            let kind = format!("{}.{}", text(to, "kind"), text(to, "apiGroup"));
            format!("{}/{}", kind.trim_end_matches('.'), text(to, "name"))
        });
        vec![text(object, "spec.controller").into(), parameters.into()]
    },
    ..DeclaredStrategy::CLUSTER
};

fn class_annotation(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][CLASS_ANNOTATION].as_str()
}

fn ingress(errors: &mut Errors, object: &Value, old: Option<&Value>) {
    let spec = &object["spec"];
    if list(spec, "rules").is_empty() && !has(spec, "defaultBackend") {
        errors.invalid(
            &SPEC,
            Value::Null,
            "either `defaultBackend` or `rules` must be specified",
        );
    }
    fields::member(errors, &SPEC, spec, "defaultBackend", backend);
    fields::each(errors, &SPEC, spec, "rules", rule);
    fields::each(errors, &SPEC, spec, "tls", |errors, path, tls| {
        fields::each(errors, path, tls, "hosts", |errors, path, name| {
            host(errors, path, text(name, ""))
        });
        fields::optional_name(errors, path, tls, "secretName", names::dns1123_subdomain);
    });
    fields::optional_name(errors, &SPEC, spec, "ingressClassName", names::dns1123_subdomain);
    if let (None, Some(annotated), Some(class)) =
        (old, class_annotation(object), get(spec, "ingressClassName"))
        && class.as_str() != Some(annotated)
    {
        let why = "must match `ingressClassName` when both are specified";
        errors.invalid(&Path::root("annotations").field(CLASS_ANNOTATION), annotated, why);
    }
}

fn host(errors: &mut Errors, path: &Path<'_>, host: &str) {
    let domain = host.strip_prefix("*.").unwrap_or(host);
    if domain.contains('*') {
        let why = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain";
        errors.invalid(path, host, why);
    } else {
        errors.invalid_each(path, host, names::dns1123_subdomain(domain));
    }
}

fn not_an_address(errors: &mut Errors, path: &Path<'_>, name: &Value) {
    let name = text(name, "");
    if name.parse::<IpAddr>().is_ok() {
        errors.invalid(path, name, "must be a DNS name, not an IP address");
    }
}

fn rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    fields::member(errors, path, rule, "host", |errors, path, name| {
        not_an_address(errors, path, name);
        host(errors, path, text(name, ""));
    });
    fields::member(errors, path, rule, "http", |errors, path, http| {
        if list(http, "paths").is_empty() {
            errors.required(&path.field("paths"), "");
        }
        fields::each(errors, path, http, "paths", route);
    });
}

fn route(errors: &mut Errors, path: &Path<'_>, route: &Value) {
    const TYPES: [&str; 3] = ["Exact", "ImplementationSpecific", "Prefix"];
    let Some(kind) = route["pathType"].as_str() else {
        errors.required(&path.field("pathType"), "pathType must be specified");
        return;
    };
    let at = path.field("path");
    let url = text(route, "path");
    let is_literal = matches!(kind, "Exact" | "Prefix");
    if !TYPES.contains(&kind) {
        errors.not_supported(&path.field("pathType"), kind, &TYPES);
    } else if !url.starts_with('/') && (is_literal || !url.is_empty()) {
        errors.invalid(&at, url, "must be an absolute path");
    }
    if is_literal {
        for part in ["//", "/./", "/../", "%2f", "%2F"] {
            if url.contains(part) {
                errors.invalid(&at, url, &format!("must not contain '{part}'"));
            }
        }
        for end in ["/..", "/."] {
            if url.ends_with(end) {
                errors.invalid(&at, url, &format!("cannot end with '{end}'"));
            }
        }
    }
    backend(errors, &path.field("backend"), &route["backend"]);
}

fn backend(errors: &mut Errors, path: &Path<'_>, backend: &Value) {
    match (get(backend, "resource"), get(backend, "service")) {
        (Some(_), Some(_)) => errors.invalid(path, "", "cannot set both resource and service backends"),
        (None, None) => errors.invalid(path, "", "resource or service backend is required"),
        (Some(resource), None) => reference(errors, &path.field("resource"), resource),
        (None, Some(service)) => {
            let at = path.field("service");
            fields::name(errors, &at, service, "name", names::dns1123_label);
            match (
                text(service, "port.name"),
                int(service, "port.number").unwrap_or_default(),
            ) {
                ("", 0) => errors.required(path, "port name or number is required"),
                ("", number) => validate::port(errors, &at.field("port.number"), number),
                (name, 0) => errors.invalid_each(&at.field("port.name"), name, names::port_name(name)),
                _ => errors.invalid(path, "", "cannot set both port name & port number"),
            }
        }
    }
}

fn reference(errors: &mut Errors, path: &Path<'_>, reference: &Value) {
    fields::optional_name(errors, path, reference, "apiGroup", names::dns1123_subdomain);
    fields::name(errors, path, reference, "kind", names::path_segment);
    fields::name(errors, path, reference, "name", names::path_segment);
}

fn status(errors: &mut Errors, object: &Value) {
    let path = Path::root("status.loadBalancer");
    let balancer = &object["status"]["loadBalancer"];
    fields::each(errors, &path, balancer, "ingress", |errors, path, point| {
        fields::member(errors, path, point, "ip", |errors, path, ip| {
            validate::ip(errors, path, text(ip, ""))
        });
        fields::member(errors, path, point, "hostname", not_an_address);
        fields::optional_name(errors, path, point, "hostname", names::dns1123_subdomain);
    });
}

fn warnings(object: &Value) -> Vec<String> {
    if class_annotation(object).is_none() || has(object, "spec.ingressClassName") {
        return Vec::new();
    }
    vec![format!(
        "annotation {CLASS_ANNOTATION:?} is deprecated, please use 'spec.ingressClassName' instead"
    )]
}

fn cells(object: &Value) -> Vec<Value> {
    let hosts = list(object, "spec.rules")
        .iter()
        .filter_map(|rule| rule["host"].as_str());
    let hosts: Vec<String> = hosts.map(str::to_owned).collect();
    let addresses: BTreeSet<&str> = list(object, "status.loadBalancer.ingress")
        .iter()
        .filter_map(|point| point["ip"].as_str().or(point["hostname"].as_str()))
        .collect();
    let ports = if list(object, "spec.tls").is_empty() {
        "80"
    } else {
        "80, 443"
    };
    vec![
        print::text_or(object, "spec.ingressClassName", "<none>"),
        print::first_three(&hosts, "*").into(),
        Vec::from_iter(addresses).join(",").into(),
        ports.into(),
    ]
}

fn class(errors: &mut Errors, spec: &Value) {
    fields::max_length(errors, &SPEC, spec, "controller", MAX_CONTROLLER_BYTES);
    fields::name(errors, &SPEC, spec, "controller", names::domain_prefixed_path);
    fields::member(errors, &SPEC, spec, "parameters", |errors, path, parameters| {
        reference(errors, path, parameters);
        fields::supported(errors, path, parameters, "scope", &["Cluster", "Namespace"]);
        let at = path.field("namespace");
        match (text(parameters, "scope"), has(parameters, "namespace")) {
            ("Namespace", false) => errors.required(&at, "`parameters.scope` is set to 'Namespace'"),
            ("Cluster", true) => errors.forbidden(&at, "`parameters.scope` is set to 'Cluster'"),
            _ => fields::optional_name(errors, path, parameters, "namespace", names::dns1123_label),
        }
    });
}
