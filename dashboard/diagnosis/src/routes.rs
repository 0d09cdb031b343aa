//! Checks the references, conditions and recent errors of Ingresses, Gateways and their routes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value;
use skiff_objects::{Conditions as _, ServiceFacts as _};
use skiff_protocol::{
    ingress::class::{CLASS_ANNOTATION, Class, has_controller},
    messages::ListenFailure,
    sleep::Reason,
};

use super::{Case, Report, Subject, Text, is_recent};
use crate::{
    api::{INGRESS_CLASSES, INGRESSES, SERVICES},
    format,
    object::{
        GATEWAY_GROUP, Object as _, ROUTE_KINDS, Tone, failed_condition, ingress_rules, is_service_reference,
        namespace_of, plain, sleep_state,
    },
    remedies,
};

/// The share of failed requests from which a route counts as a problem.
const MIN_ERROR_SHARE: f64 = 0.05;

pub fn is_route(subject: &Subject) -> bool {
    subject.resource == INGRESSES
        || (subject.resource.group == GATEWAY_GROUP && ROUTE_KINDS.contains(&&*subject.kind))
}

/// Returns the namespace and name of each Service of an Ingress or a route.
pub fn backends(route: &Value) -> impl Iterator<Item = (&str, &str)> {
    let references = route
        .items("spec.rules")
        .iter()
        .flat_map(|rule| rule.items("backendRefs"));
    let of_route = references
        .filter(|to| is_service_reference(to))
        .map(|to| (namespace_of(route, to), to.text("name")));
    of_route.chain(ingress_rules(route).map(|rule| (route.namespace(), rule.service)))
}

/// Whether a rule that leads to `service` is relevant. The diagnosis of a Service ignores rules that lead to
/// other Services.
fn concerns(case: &Case, service: &str) -> bool {
    case.root
        .is_none_or(|root| root.resource != SERVICES || root.object.key() == service)
}

pub fn check(case: &Case, report: &mut Report) {
    errors(case, report);
    let mut service_names = HashMap::new();
    for subject in &case.subjects {
        if subject.resource == INGRESSES {
            class(case, subject, report);
            references(case, subject, &mut service_names, report);
            report.notes.extend(front_page_only(subject).map(Into::into));
        } else if subject.resource.group == GATEWAY_GROUP {
            conditions(case, subject, report);
        }
    }
}

/// Returns a note if an Ingress serves nothing but the path `/` itself, which is rarely meant.
fn front_page_only(subject: &Subject) -> Option<String> {
    let rules = subject.object.items("spec.rules").iter();
    let paths = Vec::from_iter(rules.flat_map(|rule| rule.items("http.paths")));
    let is_front_page = |path: &&Value| path["path"] == "/" && path["pathType"] == "Exact";
    let has_others = subject.object.at("spec.defaultBackend").is_object() || !paths.iter().all(is_front_page);
    (!paths.is_empty() && !has_others).then(|| {
        format!(
            "{} serves only the path / itself, because its pathType is Exact. Prefix serves the paths below.",
            subject.title(0)
        )
    })
}

/// Reports the first backend of an Ingress that does not exist. `service_names` keeps the enumeration of
/// each namespace's Services for the next Ingress.
fn references(
    case: &Case,
    subject: &Subject,
    service_names: &mut HashMap<String, String>,
    report: &mut Report,
) {
    let ingress = &*subject.object;
    let namespace = subject.object.namespace();
    let Some(services) = case.evidence.list(&SERVICES, namespace) else {
        return;
    };
    for rule in ingress_rules(ingress).filter(|rule| concerns(case, &format!("{namespace}/{}", rule.service)))
    {
        let Some(service) = services.get(namespace, rule.service) else {
            let why = format!("Service {} does not exist.", rule.service);
            let existing = service_names.entry(namespace.into()).or_insert_with(|| {
                let names = services.within(namespace).map(|other| other.name().to_owned());
                format::some_of(&Vec::from_iter(names))
            });
            let template = if existing.is_empty() {
                "Create Service {service} in namespace {namespace}."
            } else {
                "Create Service {service} in namespace {namespace}, or name one that exists there: {existing}."
            };
            let problem = report.add(subject, Tone::Bad, "MissingService", why);
            problem.advise(
                template,
                &[("service", rule.service), ("existing", existing.as_str())],
            );
            return;
        };
        let wanted = rule.port.get("number").unwrap_or(&rule.port["name"]);
        let has_port = service
            .items("spec.ports")
            .iter()
            .any(|port| port["port"] == *wanted || port["name"] == *wanted);
        if !has_port && !service.is_external_name() {
            let why = format!("Service {} has no port {}.", rule.service, plain(wanted));
            let ports = Vec::from_iter(
                service
                    .items("spec.ports")
                    .iter()
                    .map(|port| plain(&port["port"])),
            );
            let problem = report.add(subject, Tone::Bad, "MissingPort", why);
            if !ports.is_empty() {
                problem.advise(
                    "Set the backend's port number to {ports}.",
                    &[("ports", &format::one_of(&ports))],
                );
            }
            return;
        }
    }
}

/// Explains an Ingress that has no address.
fn class(case: &Case, subject: &Subject, report: &mut Report) {
    let ingress = &*subject.object;
    if !ingress.items("status.loadBalancer.ingress").is_empty() {
        return;
    }
    let Some(classes) = case.evidence.list(&INGRESS_CLASSES, "") else {
        return;
    };
    let named = ingress.at("spec.ingressClassName").as_str();
    let named = named.or(ingress.at("metadata.annotations")[CLASS_ANNOTATION].as_str());
    let rules = Vec::from_iter(classes.iter().map(|class| {
        let annotation = |key: &str| class.at("metadata.annotations")[key].as_str();
        (
            class.name(),
            Class::new(class.at("spec.controller").as_str(), annotation),
        )
    }));
    if !has_controller(named, rules.iter().copied()) {
        let why = match named {
            Some(name) => {
                format!("Its IngressClass {name} does not exist, and no controller has given it an address.")
            }
            None => "It names no IngressClass, and none is the default.".into(),
        };
        report.add(subject, Tone::Bad, "UnknownClass", why);
    } else if case.root.is_some() || !is_recent(ingress.time("metadata.creationTimestamp")) {
        // A missing address is only a note, because not every Ingress controller publishes one.
        report.note(format!(
            "Ingress {} has no address. Check that the controller of its class runs.",
            ingress.name()
        ));
    }
}

fn conditions(case: &Case, subject: &Subject, report: &mut Report) {
    let object = &*subject.object;
    let parents = subject.object.items("status.parents");
    let is_waiting = case.root.is_none() && is_recent(object.time("metadata.creationTimestamp"));
    let mut statuses = object
        .items("status.listeners")
        .iter()
        .chain(parents)
        .chain(object.items("status.ancestors"))
        .chain([&object["status"]]);
    match statuses.find_map(|status| Some((status, failed_condition(status)?))) {
        Some((_, condition)) if is_waiting && condition["reason"] == "Pending" => {}
        Some((status, condition)) => {
            let place = match (status.text("name"), status.text("parentRef.name")) {
                ("", "") => String::new(),
                ("", parent) => format!("On {parent}: "),
                (listener, _) => format!("Listener {listener}: "),
            };
            let reason = condition.text("reason");
            let why = Text::from(place) + remedies::message(reason, condition.text("message"));
            report.add(subject, Tone::Bad, reason, why);
        }
        None if is_route(subject) && parents.is_empty() && !is_waiting => {
            let why = "No Gateway has accepted it. Check its parentRefs.";
            report.add(subject, Tone::Warn, "NotAttached", why);
        }
        None => partly_open_listeners(subject, report),
    }
}

/// Reports the listeners that only some nodes serve. Their true condition tells of the failure.
fn partly_open_listeners(subject: &Subject, report: &mut Report) {
    let listeners = subject.object.items("status.listeners").iter();
    let conditions = listeners.flat_map(|listener| listener.items("conditions"));
    for condition in conditions.filter(|condition| condition["type"] == "Programmed") {
        if ListenFailure::find(condition.text("message")).is_some() {
            report.add_reported(subject, Tone::Warn, "PortUnavailable", condition);
        }
    }
}

fn errors(case: &Case, report: &mut Report) {
    const WHAT: &str = "route errors";
    let routes = case.subjects.iter().filter(|subject| is_route(subject));
    let routes: HashMap<_, _> = routes
        .map(|route| ((&*route.kind, route.object.key()), route))
        .collect();
    if routes.is_empty() {
        return;
    }
    let nodes = case
        .evidence
        .read("route errors from nodes", case.evidence.cache.nodes())
        .unwrap_or_default();
    let ready = nodes.iter().filter(|node| node.is_ready());
    let answers = case
        .evidence
        .ask_nodes(WHAT, ready.map(|node| (node.name(), "ingress".into())).collect());
    let mut sums = BTreeMap::<_, (f64, f64)>::new();
    for entry in answers.iter().flat_map(|answer| answer.items("routes")) {
        if entry["recentErrors"].is_null() {
            case.evidence.skip(WHAT, "a node's version is too old");
        }
        let key = ["ingress", "service", "host", "path"].map(|field| entry.text(field));
        let sum = sums
            .entry((entry["kind"].as_str().unwrap_or("Ingress"), key))
            .or_default();
        sum.0 += entry.int("recentErrors") as f64;
        sum.1 += entry.int("recentResponses") as f64;
    }
    // The monitors of a sleeping Service get errors by design.
    let sleeping = case
        .subjects_of(&SERVICES)
        .filter(|service| matches!(sleep_state(&service.object), Some((Reason::Asleep, _))));
    let sleeping: BTreeSet<_> = sleeping.map(|service| service.object.key()).collect();
    for ((kind, [owner, service, host, path]), (errors, responses)) in sums {
        let total = responses.max(errors).max(1.0);
        if errors / total >= MIN_ERROR_SHARE
            && concerns(case, service)
            && !sleeping.contains(service)
            && let Some(route) = routes.get(&(kind, owner.into()))
        {
            let host = if host.is_empty() { "*" } else { host };
            let to = service
                .split_once('/')
                .map_or(String::new(), |(_, name)| format!(" to Service {name}"));
            let why = format!(
                "{errors} of {} for {host}{path}{to} failed in the last 30 s.",
                format::count(total as usize, "request")
            );
            let is_mostly_failing = errors * 2.0 >= total;
            let tone = if is_mostly_failing { Tone::Bad } else { Tone::Warn };
            let problem = report.add(route, tone, "RouteErrors", why);
            if let Some((namespace, name)) = service.split_once('/') {
                problem.remedy = Text::fill(
                    "Check the Service's pods with `skiff why service/{name} -n {namespace}`, and read their logs.",
                    &[("name", name), ("namespace", namespace)],
                );
            }
        }
    }
}
