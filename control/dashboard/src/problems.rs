//! Finds and explains the problems in a cluster.

use std::collections::{BTreeMap, HashMap, HashSet};

use jiff::Timestamp;
use serde_json::Value;
use skiff_volume_summary::{Summary, claim_status};

use crate::{
    api::{AUTOSCALERS, CLAIMS, DEPLOYMENTS, INGRESSES, JOBS, NODES, PODS, Resource, SERVICES},
    cache::Collection,
    format,
    object::{
        Object as _, Tone, container_failure, container_statuses, event_time, ingress_rules, is_built_in_dns,
        plain, pod_state, slice_service,
    },
};

/// A pod may take this long to start before that alone is a problem.
const STARTUP_SECONDS: i64 = 30;

pub struct Problem<'a> {
    pub tone: Tone,
    pub resource: &'static Resource,
    pub kind: &'static str,
    pub object: &'a Value,
    pub reason: &'a str,
    pub why: String,
    /// Other pods of the same controller with the same reason.
    pub others: usize,
}

/// Collects problems, one collection at a time.
pub struct Problems<'a> {
    /// The latest warning by the uid of its object.
    warnings: HashMap<&'a str, &'a Value>,
    found: Vec<Problem<'a>>,
}

impl<'a> Problems<'a> {
    pub fn new(warning_events: &'a Collection) -> Self {
        let mut warnings = HashMap::new();
        for event in warning_events.iter() {
            let latest = warnings.entry(event.text("involvedObject.uid")).or_insert(event);
            if event_time(event) > event_time(latest) {
                *latest = event;
            }
        }
        Self {
            warnings,
            found: Vec::new(),
        }
    }

    /// Returns the problems, worst first.
    pub fn finish(mut self) -> Vec<Problem<'a>> {
        self.found.sort_by_key(|problem| problem.tone);
        self.found
    }

    fn add(
        &mut self,
        (resource, kind): (&'static Resource, &'static str),
        object: &'a Value,
        (tone, reason): (Tone, &'a str),
        why: String,
    ) {
        self.found.push(Problem {
            tone,
            resource,
            kind,
            object,
            reason,
            why,
            others: 0,
        });
    }

    fn warning(&self, object: &Value) -> Option<&'a str> {
        self.warnings.get(object.uid()).map(|event| event.text("message"))
    }

    pub fn nodes(&mut self, nodes: &'a Collection) {
        for node in nodes.iter() {
            for condition in node.items("status.conditions") {
                let state = match (condition.text("type"), condition["status"] == "True") {
                    ("Ready", false) => (Tone::Bad, "NotReady"),
                    (kind, true) if kind.ends_with("Pressure") || kind == "NetworkUnavailable" => {
                        (Tone::Warn, kind)
                    }
                    _ => continue,
                };
                self.add(
                    (&NODES, "Node"),
                    node,
                    state,
                    condition.text("message").to_owned(),
                );
            }
        }
    }

    pub fn pods(&mut self, pods: &'a Collection, now: Timestamp) {
        let mut groups = BTreeMap::<(&str, &str), usize>::new();
        for pod in pods.iter() {
            let (tone, reason) = pod_state(pod);
            let is_new = || {
                pod.time("metadata.creationTimestamp")
                    .is_some_and(|time| now.as_second() - time.as_second() < STARTUP_SECONDS)
            };
            if tone > Tone::Warn || (matches!(reason, "Pending" | "NotReady") && is_new()) {
                continue;
            }
            let owner = pod
                .controller()
                .map_or(pod.namespace(), |owner| owner.text("uid"));
            // Pods without a controller have nothing in common but a scheduling message.
            let group = match (pod.controller(), pod.condition("PodScheduled", "False")) {
                (Some(_), _) => (owner, reason),
                (None, Some(condition)) => (owner, condition.text("message")),
                (None, None) => (pod.uid(), reason),
            };
            if let Some(first) = groups.get(&group) {
                self.found[*first].others += 1;
                continue;
            }
            groups.insert(group, self.found.len());
            let why = explain_pod(pod, self.warning(pod));
            self.add((&PODS, "Pod"), pod, (tone, reason), why);
        }
    }

    /// Reports Services without ready endpoints, and Ingresses that name a missing Service.
    pub fn routing(
        &mut self,
        ingresses: &'a Collection,
        services: &'a Collection,
        slices: &Collection,
        pods: &Collection,
    ) {
        let is_ready = |endpoint: &Value| endpoint.at("conditions.ready") != false;
        let served = slices
            .iter()
            .filter(|slice| slice.items("endpoints").iter().any(is_ready));
        let served: HashSet<String> = served.map(slice_service).collect();
        for service in services.iter() {
            let needs_endpoints = service.at("spec.type") != "ExternalName" && !is_built_in_dns(service);
            if needs_endpoints && !served.contains(&service.key()) {
                self.add(
                    (&SERVICES, "Service"),
                    service,
                    (Tone::Warn, "NoEndpoints"),
                    explain_service(service, pods),
                );
            }
        }
        for ingress in ingresses.iter() {
            if let Some(rule) =
                ingress_rules(ingress).find(|rule| services.get(ingress.namespace(), rule.service).is_none())
            {
                let why = format!("Service {} does not exist.", rule.service);
                self.add(
                    (&INGRESSES, "Ingress"),
                    ingress,
                    (Tone::Bad, "MissingService"),
                    why,
                );
            }
        }
    }

    pub fn claims(&mut self, claims: &'a Collection) {
        for claim in claims.iter() {
            // Without a warning, a pending claim is waiting for its first pod.
            match (claim.text("status.phase"), self.warning(claim)) {
                ("Pending", Some(why)) => self.add(
                    (&CLAIMS, "Volume claim"),
                    claim,
                    (Tone::Warn, "Pending"),
                    why.into(),
                ),
                ("Lost", _) => self.add(
                    (&CLAIMS, "Volume claim"),
                    claim,
                    (Tone::Bad, "Lost"),
                    "Its volume is gone.".into(),
                ),
                _ => {
                    for problem in Summary::of(&claim_status(claim), Timestamp::now()).problems {
                        self.add(
                            (&CLAIMS, "Volume claim"),
                            claim,
                            (Tone::Warn, problem.reason),
                            problem.message,
                        );
                    }
                }
            }
        }
    }

    /// Reports the failure conditions of controllers.
    pub fn controllers(
        &mut self,
        deployments: &'a Collection,
        jobs: &'a Collection,
        autoscalers: &'a Collection,
    ) {
        for (kind, objects, condition, status, tone) in [
            (
                (&DEPLOYMENTS, "Deployment"),
                deployments,
                "ReplicaFailure",
                "True",
                Tone::Bad,
            ),
            (
                (&DEPLOYMENTS, "Deployment"),
                deployments,
                "Progressing",
                "False",
                Tone::Bad,
            ),
            ((&JOBS, "Job"), jobs, "Failed", "True", Tone::Bad),
            (
                (&AUTOSCALERS, "Autoscaler"),
                autoscalers,
                "AbleToScale",
                "False",
                Tone::Warn,
            ),
            (
                (&AUTOSCALERS, "Autoscaler"),
                autoscalers,
                "ScalingActive",
                "False",
                Tone::Warn,
            ),
        ] {
            for object in objects.iter() {
                // An autoscaler is paused on purpose while its target is scaled to zero.
                let found = object.condition(condition, status);
                if let Some(found) = found.filter(|found| found["reason"] != "ScalingDisabled") {
                    self.add(
                        kind,
                        object,
                        (tone, found.text("reason")),
                        found.text("message").to_owned(),
                    );
                }
            }
        }
    }
}

/// Explains why a pod is not running and ready.
pub fn explain_pod(pod: &Value, warning: Option<&str>) -> String {
    if let Some(status) = container_statuses(pod).find(|status| container_failure(status).is_some()) {
        let (name, waiting) = (status.text("name"), status.at("state.waiting"));
        let exit = match waiting.text("reason") {
            "" => status.at("state.terminated"),
            "CrashLoopBackOff" => status.at("lastState.terminated"),
            _ => &Value::Null,
        };
        if exit.is_null() {
            return format!(
                "Container {name}: {}",
                waiting["message"].as_str().or(warning).unwrap_or("waiting")
            );
        }
        let how = match exit.text("reason") {
            "OOMKilled" => "ran out of memory".to_owned(),
            _ => format!("exited with code {}", exit.int("exitCode")),
        };
        let restarts = format::count(status.int("restartCount") as usize, "restart");
        return format!("Container {name} {how} ({restarts}). {}", exit.text("message"));
    }
    let message = |kind| {
        pod.condition(kind, "False")
            .and_then(|condition| condition["message"].as_str())
    };
    let known = pod
        .at("status.message")
        .as_str()
        .or(message("PodScheduled"))
        .or(warning)
        .or(message("Ready"));
    known.unwrap_or("No reason has been reported yet.").to_owned()
}

fn explain_service(service: &Value, pods: &Collection) -> String {
    let selector: Vec<_> = service.entries("spec.selector").collect();
    if selector.is_empty() {
        return "It has no selector, and no EndpointSlice with a ready address.".into();
    }
    let is_selected = |pod: &&Value| {
        pod.namespace() == service.namespace()
            && selector
                .iter()
                .all(|(key, value)| pod.at("metadata.labels")[*key] == **value)
    };
    let terms: Vec<_> = selector
        .iter()
        .map(|(key, value)| format!("{key}={}", plain(value)))
        .collect();
    match pods.iter().filter(is_selected).count() {
        0 => format!("No pod matches its selector {}.", terms.join(",")),
        count => format!(
            "Its selector {} matches {}, but none is ready.",
            terms.join(","),
            format::count(count, "pod")
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn collection(objects: impl IntoIterator<Item = Value>) -> Collection {
        let mut collection = Collection::default();
        objects.into_iter().for_each(|object| collection.insert(object));
        collection
    }

    fn pod(name: &str, owner: &str, status: Value) -> Value {
        let metadata = json!({
            "name": name, "labels": {"app": owner}, "creationTimestamp": Timestamp::UNIX_EPOCH,
            "ownerReferences": [{"controller": true, "uid": owner}],
        });
        json!({"metadata": metadata, "status": status})
    }

    #[test]
    fn problems_are_explained_grouped_and_ranked() {
        let pending = json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no CPU"}]});
        let crashing = json!({"containerStatuses": [{
            "name": "main", "restartCount": 3, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"reason": "OOMKilled", "exitCode": 137}},
        }]});
        let pods = collection([
            pod("a1", "a", pending.clone()),
            pod("a2", "a", pending),
            pod("b", "b", crashing),
            pod("starting", "c", json!({"phase": "Pending"})),
        ]);
        let services = collection(
            ["a", "z"].map(|app| json!({"metadata": {"name": app}, "spec": {"selector": {"app": app}}})),
        );
        let none = Collection::default();
        let mut problems = Problems::new(&none);
        problems.pods(&pods, Timestamp::UNIX_EPOCH);
        problems.routing(&none, &services, &none, &pods);
        let problems = problems.finish();
        let found: Vec<_> = problems
            .iter()
            .map(|p| (p.reason, p.others, p.why.trim()))
            .collect();
        let expected = [
            (
                "CrashLoopBackOff",
                0,
                "Container main ran out of memory (3 restarts).",
            ),
            ("Unschedulable", 1, "no CPU"),
            (
                "NoEndpoints",
                0,
                "Its selector app=a matches 2 pods, but none is ready.",
            ),
            ("NoEndpoints", 0, "No pod matches its selector app=z."),
        ];
        assert_eq!(found, expected);
    }
}
