//! Finds the policies that keep the built-in Ingress or Gateway from a route's backends, or from the server
//! of its `auth-url`.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_protocol::{
    gateway,
    ingress::{
        identity::{AUTH_URL, CONTROLLER, STAND_INS, StandIn},
        nginx,
    },
    names::cluster_dns::service_of,
};
use skiff_resources::{
    kinds::ingress::{BUILT_IN_CLASS, Class, class_name, is_built_in},
    network_policy::{End, ProxyFacts, Scope, port_number},
};

use super::{Targets, add_rule, bare_namespace, has_peer, has_policies, isolating, names, objects, peer};
use crate::{
    Case, Report, Subject, Text,
    api::{INGRESS_CLASSES, INGRESSES, PODS, SERVICES},
    cache::Lookup,
    group_of,
    object::{Object as _, Tone, ingress_rules, is_service_reference, namespace_of},
    routes,
    scope::{self, MAX_NAMESPACES, NAMESPACE, SERVICE},
};

/// The names of the policies that keep the proxy from a port, and the remedy.
type Obstacle = (String, Text);

/// The obstacles that have been looked for, by the namespace of the sender's stand-in and the target.
#[derive(Default)]
struct Obstacles(HashMap<(&'static str, Targets), Option<Obstacle>>);

impl Obstacles {
    /// Returns what keeps the proxy, as `sender`, from a port of a Service.
    fn find(&mut self, case: &Case, service: &Value, port: &Value, sender: &StandIn) -> Option<Obstacle> {
        let mut ports = service.items("spec.ports").iter();
        let port =
            ports.find(|own| own["protocol"] == "TCP" && (own["port"] == *port || own["name"] == *port))?;
        let key = (sender.namespace, Targets::new(service, [port]));
        let known = self.0.entry(key);
        known
            .or_insert_with(|| obstacle(case, service, port, sender))
            .clone()
    }
}

/// Returns `namespace/name` of the Services that were checked as backends.
pub fn check(case: &Case, report: &mut Report) -> HashSet<String> {
    let services: HashMap<_, _> = case
        .subjects_of(&SERVICES)
        .map(|service| (service.object.key(), &service.object))
        .collect();
    let mut routed = HashSet::new();
    let mut auth_namespaces = HashSet::new();
    let mut obstacles = Obstacles::default();
    for route in case.subjects.iter().filter(|subject| routes::is_route(subject)) {
        let mut seen = HashSet::new();
        for (key, port) in backends(route) {
            if let Some(service) = services.get(&key)
                && seen.insert((key.clone(), port))
                && is_checked(case, route, service)
            {
                routed.insert(key);
                if let Some((policies, remedy)) = obstacles.find(case, service, port, &CONTROLLER) {
                    let proxy = if route.resource == INGRESSES {
                        "Ingress"
                    } else {
                        "Gateway"
                    };
                    let why = format!(
                        "{policies} does not admit the built-in {proxy} to Service {}.",
                        service.name()
                    );
                    report.add(route, Tone::Bad, "BlockedByPolicy", why).remedy = remedy;
                }
            }
        }
        if let Some((namespace, name, port)) = auth_service(route) {
            if auth_namespaces.len() == MAX_NAMESPACES && !auth_namespaces.contains(&namespace) {
                let cause = format!("beyond {MAX_NAMESPACES} namespaces");
                case.evidence.skip("authentication servers", &cause);
                continue;
            }
            check_auth_service(case, route, (&namespace, &name), port, &mut obstacles, report);
            auth_namespaces.insert(namespace);
        }
    }
    routed
}

/// Returns `namespace/name` and the port, by number or name, of each Service that a route reaches over TCP.
/// Datagrams keep the addresses of their clients.
fn backends(route: &Subject) -> Vec<(String, &Value)> {
    let object = &*route.object;
    let rules = object.items("spec.rules").iter();
    let of_route = rules
        .flat_map(|rule| rule.items("backendRefs"))
        .filter(|to| is_service_reference(to) && !route.kind.starts_with("UDP"))
        .map(|to| (namespace_of(object, to), to.text("name"), &to["port"]));
    let of_ingress = ingress_rules(object).map(|rule| {
        let port = rule.port.get("number").unwrap_or(&rule.port["name"]);
        (object.namespace(), rule.service, port)
    });
    let all = of_route.chain(of_ingress);
    Vec::from_iter(all.map(|(namespace, name, port)| (format!("{namespace}/{name}"), port)))
}

/// Returns the namespace, the name and the port of the Service that an Ingress's `auth-url` may name.
fn auth_service(route: &Subject) -> Option<(String, String, u16)> {
    if route.resource != INGRESSES {
        return None;
    }
    let annotation = format!("{}auth-url", nginx::PREFIX);
    let text = route.object.at("metadata.annotations")[&annotation].as_str()?;
    let url = url::Url::parse(text.split('$').next()?).ok()?;
    let host = url.host_str()?;
    // The cluster's domain is not known here, so any is taken for it.
    let domain = host.split_once(".svc.").map_or("", |(_, domain)| domain);
    let (key, _) = service_of(host, route.object.namespace(), domain.trim_end_matches('.'))?;
    let (namespace, name) = key.split_once('/')?;
    Some((namespace.into(), name.into(), url.port_or_known_default()?))
}

fn check_auth_service(
    case: &Case,
    ingress: &Subject,
    (namespace, name): (&str, &str),
    port: u16,
    obstacles: &mut Obstacles,
    report: &mut Report,
) {
    let found = case
        .evidence
        .find_if_permitted(SERVICE, namespace, Lookup::Named(name));
    let Some(service) = found
        .first()
        .filter(|service| is_checked(case, ingress, &service.object))
    else {
        return;
    };
    let is_own = namespace == ingress.object.namespace();
    let sender = if is_own { &CONTROLLER } else { &AUTH_URL };
    if let Some((policies, remedy)) = obstacles.find(case, &service.object, &port.into(), sender) {
        let why = format!(
            "{policies} does not admit the requests of its auth-url to {}.",
            service.title(0)
        );
        report.add(ingress, Tone::Bad, "BlockedByPolicy", why).remedy = remedy;
    }
}

/// Whether the Service's namespace has policies, and skiff's proxy serves the route.
fn is_checked(case: &Case, route: &Subject, service: &Value) -> bool {
    if !has_policies(case, service.namespace()) {
        return false;
    }
    if route.resource == INGRESSES {
        let named = class_name(&route.object);
        return serves_class(case, named).unwrap_or(named.is_none_or(|name| name == BUILT_IN_CLASS));
    }
    let mut parents = route.object.items("status.parents").iter();
    parents.any(|parent| parent["controllerName"] == gateway::CONTROLLER)
}

/// Returns whether the nodes serve an IngressClass, or `None` if the classes cannot be read.
fn serves_class(case: &Case, named: Option<&str>) -> Option<bool> {
    let classes = case.evidence.list(&INGRESS_CLASSES, "")?;
    Some(is_built_in(
        named,
        &Vec::from_iter(classes.iter().map(Class::from_object)),
    ))
}

/// Returns one pod of each controller behind a Service. Without pods, as during sleep, returns the templates.
fn samples(case: &Case, service: &Value) -> Vec<Arc<Value>> {
    let pods = case.evidence.list(&PODS, service.namespace()).unwrap_or_default();
    let mut groups = HashSet::new();
    let selected = pods
        .find(service.namespace(), Lookup::PodsBehind(service))
        .filter(|pod| groups.insert(group_of(pod).to_owned()));
    let selected = Vec::from_iter(selected.cloned());
    if !selected.is_empty() {
        return selected;
    }
    let workloads = scope::workloads_of(&case.evidence, service).into_iter();
    Vec::from_iter(workloads.map(|workload| Arc::new(workload.object.at("spec.template").clone())))
}

/// Evaluates the policies for the proxy, as `sender`, and an entry of a Service's `ports`.
fn obstacle(case: &Case, service: &Value, port: &Value, sender: &StandIn) -> Option<Obstacle> {
    samples(case, service).iter().find_map(|pod| {
        let policies = isolating(case, service.namespace(), pod, "Ingress");
        let first = policies.first()?;
        let declared = pod.pod_ports();
        let named_ports: BTreeMap<_, _> = declared
            .filter(|port| port["protocol"] == "TCP")
            .filter_map(|port| Some((port["name"].as_str()?.to_owned(), port.int("containerPort"))))
            .collect();
        let number = port_number(&port["targetPort"], &named_ports)?;
        let namespaces = if has_peer(&policies, "namespaceSelector") {
            let all = case.evidence.list_kind(NAMESPACE, "");
            Vec::from_iter(
                STAND_INS
                    .iter()
                    .filter_map(|pod| all.get("", pod.namespace).cloned()),
            )
        } else {
            Vec::new()
        };
        let facts = ProxyFacts {
            namespaces: &namespaces,
            // An unreadable class is reported as unchecked, and raises no alarm here.
            serves_class: &|name| serves_class(case, Some(name)).unwrap_or(true),
            in_pod_range: pod.text("status.podIP").parse().ok(),
        };
        if facts.in_pod_range.is_none() && has_peer(&policies, "ipBlock") {
            return None;
        }
        let scope = Scope {
            namespace: bare_namespace(service.namespace()),
            policies: objects(&policies),
        };
        let target = End {
            address: None,
            pod: Some((&scope, pod.at("metadata.labels"))),
        };
        if facts.admits(sender.identity, &target, number, &named_ports) {
            return None;
        }
        let rule = json!({"from": [peer(sender.namespace, sender.labels)], "ports": [{"port": number}]});
        Some((names(&policies), add_rule(first, "ingress", &rule)))
    })
}
