//! Tests states that a real cluster takes long to reach, against a server with fixed responses.

use kube::client::Body;
use serde_json::{Value, json};
use skiff_protocol::sleep::{CONDITION, SAVED_REPLICAS};

use crate::{api::Api, cache::Cache};

/// Diagnoses a mock server. `answers` maps the last segment of a path to a list, document or text.
pub(super) async fn diagnose_with_remedies(answers: Value) -> Vec<String> {
    diagnose_namespace("", answers).await
}

pub(super) async fn diagnose_namespace(namespace: &str, answers: Value) -> Vec<String> {
    diagnose_target(namespace, None, answers).await
}

/// Diagnoses a namespace or an object. A number among the `answers` is the status of an error.
pub(super) async fn diagnose_target(
    namespace: &str,
    object: Option<(&str, &str)>,
    mut answers: Value,
) -> Vec<String> {
    let group = |name, version, kinds: &[&str]| {
        let entry = |kind: &&str| {
            let plural = match *kind {
                "Ingress" => "ingresses".to_owned(),
                "NetworkPolicy" => "networkpolicies".to_owned(),
                _ => kind.to_lowercase() + "s",
            };
            json!({"resource": plural, "responseKind": {"kind": kind}, "verbs": ["watch"],
            "scope": if *kind == "Namespace" { "Cluster" } else { "Namespaced" }})
        };
        json!({"metadata": {"name": name}, "versions": [{"version": version, "resources": Value::from_iter(kinds.iter().map(entry))}]})
    };
    answers["api"] = json!([group(
        "",
        "v1",
        &[
            "Pod",
            "Service",
            "ConfigMap",
            "Namespace",
            "PersistentVolumeClaim"
        ]
    )]);
    // As in Kubernetes, skiff's own paths are missing unless a test answers them.
    for path in ["health", "members"] {
        if answers[path].is_null() {
            answers[path] = 404.into();
        }
    }
    // Only the tests of policies have answers for these kinds.
    let has_policies = answers["networkpolicies"].is_array();
    let [networking, gateway_api]: [&[&str]; 2] = if has_policies {
        [&["NetworkPolicy", "Ingress"], &["HTTPRoute"]]
    } else {
        [&[], &["Gateway"]]
    };
    answers["apis"] = json!([
        group("networking.k8s.io", "v1", networking),
        group("batch", "v1", &["Job", "CronJob"]),
        group("policy", "v1", &["PodDisruptionBudget"]),
        group("a.test", "v1", &["Widget"]),
        group("gateway.networking.k8s.io", "v1", gateway_api),
        group("apps", "v1", &["Deployment"]),
        group("autoscaling", "v2", &["HorizontalPodAutoscaler"])
    ]);
    let server = tower::service_fn(move |request: http::Request<Body>| {
        let answer = &answers[request.uri().path().rsplit('/').next().unwrap()];
        let status = answer.as_u64().unwrap_or(200) as u16;
        let body = match answer {
            Value::Number(code) => json!({"status": "Failure", "code": code}).to_string(),
            Value::Array(items) => json!({"items": items}).to_string(),
            Value::String(text) => text.clone(),
            document => document.to_string(),
        };
        async move {
            http::Response::builder()
                .status(status)
                .body(Body::from(body.into_bytes()))
        }
    });
    let cache = Cache::new(Api::new(kube::Client::new(server, "")));
    super::once::diagnose(&cache, namespace, object)
        .await
        .unwrap()
        .lines
}

/// Returns the lines of [`diagnose_with_remedies`] without the remedies.
async fn diagnose(answers: Value) -> Vec<String> {
    let mut lines = diagnose_with_remedies(answers).await;
    lines.retain(|line| !line.starts_with("  Try: "));
    lines
}

fn pod(name: &str, owner: &str, status: &Value) -> Value {
    let metadata = json!({"name": name, "uid": name, "labels": {"app": owner}, "ownerReferences": [{"controller": true, "uid": owner}]});
    json!({"metadata": metadata, "status": status})
}

fn service(app: &str) -> Value {
    json!({"metadata": {"name": app}, "spec": {"selector": {"app": app}}})
}

fn condition(kind: &str, reason: &str) -> Value {
    json!({"conditions": [{"type": kind, "status": "False", "reason": reason, "message": "the cause"}]})
}

fn crashing() -> Value {
    json!({"containerStatuses": [{
        "name": "main", "restartCount": 3, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
        "lastState": {"terminated": {"reason": "OOMKilled", "exitCode": 137}},
    }]})
}

#[tokio::test]
async fn problems_are_explained_grouped_and_ranked() {
    let pending = condition("PodScheduled", "Unschedulable");
    let mut starting = pod("c", "c", &json!({"phase": "Pending"}));
    starting["metadata"]["creationTimestamp"] = json!(jiff::Timestamp::now());
    let pods = [
        pod("a1", "a", &pending),
        pod("a2", "a", &pending),
        pod("b", "b", &crashing()),
        starting,
    ];
    let late =
        json!({"reason": "BackupLate", "subject": {"member": 1}, "message": "It is late.", "remedy": ""});
    assert_eq!(
        diagnose(json!({"pods": pods, "services": [service("a"), service("z")], "log": "up\n\x1b[1;31mfull\n\x1b[0m\n", "health": {"findings": [late]}})).await,
        [
            "Pod b: CrashLoopBackOff",
            "  Container main ran out of memory (3 restarts).",
            "  Last log line: full",
            "Pod a1 and 1 more: Unschedulable",
            "  the cause",
            "Service a: NoEndpoints",
            "  Its selector app=a matches 2 pods, but none is ready.",
            "Service z: NoEndpoints",
            "  No pod matches its selector app=z.",
            "Control plane: BackupLate",
            "  It is late.",
            "Still starting: 1 pod.",
        ]
    );
}

#[tokio::test]
async fn a_clue_in_a_log_explains_a_crash_and_is_only_a_note_for_a_ready_pod() {
    let log = "connecting\nwget: bad address 'db'\nfatal\n";
    let lines = diagnose(json!({"pods": [pod("a", "a", &crashing())], "log": log})).await;
    let clue = "has \"wget: bad address 'db'\". A name did not resolve.";
    assert!(
        lines[3].starts_with(&format!("  Also: The log {clue}")),
        "{lines:?}"
    );

    let mut own_resolver = pod("a", "a", &crashing());
    own_resolver["spec"] = json!({"dnsPolicy": "None"});
    let lines = diagnose(json!({"pods": [own_resolver], "log": "é".repeat(400) + " no such host"})).await;
    assert!(lines[3].ends_with("because its dnsPolicy is None."), "{lines:?}");

    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": [{"name": "main", "ready": true, "state": {"running": {}}}]});
    let pods = ["a1", "a2"].map(|name| {
        let mut pod = pod(name, "a", &status);
        pod["metadata"]["namespace"] = "n".into();
        pod
    });
    let lines = diagnose_namespace("n", json!({"pods": pods, "log": log, "n": {}})).await;
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0].starts_with("No problems"), "{lines:?}");
    assert!(
        lines[1].starts_with(&format!("Pod a1 in n is ready, but its log {clue}")),
        "{lines:?}"
    );
}

#[tokio::test]
async fn a_sidecar_that_outlives_its_job_and_a_budget_without_room_are_named() {
    let status = json!({"phase": "Running", "containerStatuses": [
        {"name": "work", "state": {"terminated": {"exitCode": 0}}}, {"name": "shipper", "ready": true, "state": {"running": {}}}]});
    let budget = |name, desired| json!({"metadata": {"name": name}, "status": {"expectedPods": 2, "desiredHealthy": desired}});
    let budgets = [budget("tight", 2), budget("wide", 1)];
    let lines = diagnose(json!({"pods": [pod("a", "a", &status)], "poddisruptionbudgets": budgets})).await;
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(lines[1].contains("while container shipper runs"), "{lines:?}");
    assert!(lines[2].contains("tight needs all of its pods"), "{lines:?}");
}

#[tokio::test]
async fn only_the_first_logs_are_read() {
    let pods = Value::from_iter((0..30).map(|n| pod(&n.to_string(), &n.to_string(), &crashing())));
    let lines = diagnose(json!({"pods": pods, "log": "full"})).await;
    assert_eq!(lines.iter().filter(|line| line.ends_with("full")).count(), 20);
    assert_eq!(lines.last().unwrap(), "Not checked: pods/log (beyond 20 pods).");
}

#[tokio::test]
async fn sleep_is_a_problem_only_when_it_fails() {
    let workload = json!({"metadata": {"name": "a", "annotations": {SAVED_REPLICAS: "1"}},
        "spec": {"replicas": 0, "template": {"metadata": {"labels": {"app": "a"}}}}});
    let autoscaler = json!({"spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}},
        "status": condition("ScalingActive", "FailedGetResourceMetric")});
    let headless =
        json!({"metadata": {"name": "peers"}, "spec": {"clusterIP": "None", "selector": {"app": "a"}}});
    for (reason, expected) in [
        ("Asleep", "No problems"),
        ("Waking", "No problems"),
        ("WakeFailed", "Service a: CannotWake"),
        ("Blocked", "Service a: CannotSleep"),
    ] {
        let mut service = service("a");
        service["status"] = condition(CONDITION, reason);
        let lines = diagnose(json!({"services": [service, headless], "deployments": [workload], "horizontalpodautoscalers": [autoscaler]})).await;
        assert!(lines[0].starts_with(expected), "{lines:?}");
    }
}

#[tokio::test]
async fn a_port_is_blamed_only_on_evidence() {
    let mut pod = pod("a", "a", &json!({"phase": "Running"}));
    pod["spec"] = json!({"containers": [{"ports": [{"name": "web", "containerPort": 80}], "readinessProbe": {"httpGet": {"port": "web"}}}]});
    for (sockets, reason) in [
        (json!(["[::1]:80"]), "LoopbackOnly"),
        (json!(["0.0.0.0:81"]), "WrongPort"),
        (json!([]), "NotListening"),
        (json!(["127.0.0.1:80", "10.42.0.2:80"]), "NotReady"),
        (Value::Null, "NotReady"),
    ] {
        assert_eq!(
            diagnose(json!({"pods": [pod], "listeners": {"a": sockets}})).await[0],
            format!("Pod a: {reason}")
        );
    }
}

pub(super) fn ago(seconds: i64) -> Value {
    json!(jiff::Timestamp::now() - jiff::SignedDuration::from_secs(seconds))
}

#[tokio::test]
async fn a_failure_counts_until_a_success_replaces_it() {
    let job = |(name, outcome, age)| {
        let owners = json!([{"controller": true, "kind": "CronJob", "name": "cron"}]);
        json!({"metadata": {"name": name, "uid": name, "creationTimestamp": ago(age), "ownerReferences": owners},
            "status": {"conditions": [{"type": outcome, "status": "True", "reason": outcome}]}})
    };
    let runs = [
        ("old", "Failed", 300),
        ("retried", "Complete", 200),
        ("new", "Failed", 100),
    ];
    let status = json!({"phase": "Failed", "reason": "Evicted", "message": "no disk", "containerStatuses": [{"state": {"terminated": {"exitCode": 137}}}]});
    let cron = json!({"metadata": {"name": "cron"}, "status": {"lastSuccessfulTime": ago(190)}});
    let lines = diagnose(json!({"cronjobs": [cron], "jobs": runs.map(job), "pods": runs.map(|run| pod(run.0, run.0, &status))})).await;
    assert_eq!(lines, ["Pod new: Evicted", "  no disk", "Job new: Failed", "  "]);
}

#[tokio::test]
async fn a_slow_start_is_no_problem_and_a_stuck_deletion_is() {
    let mut slow = pod(
        "a",
        "a",
        &json!({"phase": "Running", "containerStatuses": [{"state": {"running": {"startedAt": ago(60)}}}]}),
    );
    slow["metadata"]["creationTimestamp"] = ago(60);
    slow["spec"] = json!({"containers": [{"startupProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 10, "failureThreshold": 30}}]});
    let stuck =
        json!({"metadata": {"name": "b", "deletionTimestamp": ago(7200), "finalizers": ["a.test/hold"]}});
    assert_eq!(
        diagnose(json!({"pods": [slow, stuck], "services": [service("a")], "listeners": {"a": []}})).await,
        [
            "Pod b: Terminating",
            "  Its deletion was due 2h ago. Its finalizers: a.test/hold.",
            "Still starting: 1 pod."
        ]
    );
}

#[tokio::test]
async fn unused_ports_are_tolerated_and_bounded() {
    let pod = pod(
        "a",
        "a",
        &json!({"conditions": [{"type": "Ready", "status": "True"}]}),
    );
    let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "a"}}, "endpoints": vec![json!({"targetRef": {"name": "a"}}); 1000],
        "ports": Value::from_iter((80..3000).map(|port| json!({"port": port, "protocol": "TCP"})))});
    let lines = diagnose(json!({"pods": [pod], "services": [service("a")], "endpointslices": [slice], "listeners": {"a": ["0.0.0.0:80"]}})).await;
    assert!(
        lines[0].starts_with("The diagnosis is incomplete") && lines[1].contains("beyond 32 Services"),
        "{lines:?}"
    );
}

#[tokio::test]
async fn a_fault_of_a_pool_address_is_shown_for_as_long_as_its_condition_and_needs_no_event() {
    use skiff_protocol::names::load_balancer::{PORTS_REFUSED, UNREACHABLE};

    for (kind, reason) in [
        (UNREACHABLE, "AddressUnreachable"),
        (PORTS_REFUSED, "PortNotAllocated"),
    ] {
        let fault = json!({"type": kind, "status": "True", "reason": reason, "message": "the cause"});
        let mut service = json!({"metadata": {"name": "a", "uid": "u"}, "spec": {"type": "LoadBalancer"},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}, "conditions": [fault]}});
        let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "a"}}, "endpoints": [{}]});
        let event = json!({"reason": reason, "message": "the cause", "lastTimestamp": ago(1), "involvedObject": {"kind": "Service", "uid": "u"}});
        for events in [json!([]), json!([event])] {
            let lines =
                diagnose(json!({"services": [service], "endpointslices": [slice], "events": events})).await;
            assert_eq!(lines, [&format!("Service a: {reason}"), "  the cause"]);
        }
        service["status"]["conditions"] = json!([]);
        let lines =
            diagnose(json!({"services": [service], "endpointslices": [slice], "events": [event]})).await;
        assert!(lines[0].starts_with("No problems"), "{lines:?}");
    }
}

#[tokio::test]
async fn the_service_of_a_gateway_needs_no_endpoints() {
    let service =
        json!({"metadata": {"name": "a", "annotations": {skiff_protocol::gateway::SERVICE_ANNOTATION: "1"}}});
    let lines = diagnose(json!({"services": [service]})).await;
    assert!(lines[0].starts_with("No problems"), "{lines:?}");
}
