//! The flow control objects of every Kubernetes cluster, which the FlowSchemas of charts refer to. Source:
//! the mandatory and suggested configuration of kube-apiserver 1.34.

use serde_json::{Value, json};

/// Name, nominal concurrency shares, lendable percent, queues and hand size.
const QUEUING_LEVELS: [(&str, u32, u32, u32, u32); 6] = [
    ("global-default", 20, 50, 128, 6),
    ("leader-election", 10, 0, 16, 4),
    ("node-high", 40, 25, 64, 6),
    ("system", 30, 33, 64, 6),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
];

/// Returns the built-in PriorityLevelConfigurations and FlowSchemas.
pub fn built_in() -> Vec<Value> {
    let mut objects = levels();
    objects.extend(schemas());
    objects
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn levels() -> Vec<Value> {
    let level = |name, spec| object("PriorityLevelConfiguration", name, spec);
    let limited = |shares: u32, lendable: u32, response: Value| {
        json!({"type": "Limited",
            "limited": {"nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response}})
    };
    let mut levels = vec![
        level("exempt", json!({"type": "Exempt", "exempt": {}})),
        level("catch-all", limited(5, 0, json!({"type": "Reject"}))),
    ];
    levels.extend(QUEUING_LEVELS.map(|(name, shares, lendable, queues, hand_size)| {
        let response = json!({"type": "Queue", "queuing": {"queues": queues, "handSize": hand_size}});
        level(name, limited(shares, lendable, response))
    }));
    levels
}

#[rustfmt::skip]
fn schemas() -> Vec<Value> {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let controllers = user("system:kube-controller-manager");
    let scheduler = user("system:kube-scheduler");
    let system_accounts = json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}});
    let everyone = json!([group("system:unauthenticated"), group("system:authenticated")]);
    let nodes = json!([group("system:nodes")]);

    let leases = |verbs: &[&str]| json!({"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "namespaces": ["*"], "verbs": verbs});
    let anywhere = |group: &str, resources: &[&str]| {
        json!({"apiGroups": [group], "resources": resources, "namespaces": ["*"], "clusterScope": true, "verbs": ["*"]})
    };
    let all = json!({"resourceRules": [anywhere("*", &["*"])], "nonResourceRules": [{"nonResourceURLs": ["*"], "verbs": ["*"]}]});
    let probes = json!({"nonResourceRules": [{"nonResourceURLs": ["/healthz", "/readyz", "/livez"], "verbs": ["get"]}]});
    let elections = json!({"resourceRules": [leases(&["get", "create", "update"])]});
    let heartbeats = json!({"resourceRules": [anywhere("", &["nodes", "nodes/status"]), leases(&["*"])]});

    let rows = [
        ("exempt", "exempt", 1, json!([group("system:masters")]), &all),
        ("probes", "exempt", 2, everyone.clone(), &probes),
        ("system-leader-election", "leader-election", 100, json!([controllers, scheduler, system_accounts]), &elections),
        ("system-node-high", "node-high", 400, nodes.clone(), &heartbeats),
        ("system-nodes", "system", 500, nodes, &all),
        ("kube-controller-manager", "workload-high", 800, json!([controllers]), &all),
        ("kube-scheduler", "workload-high", 800, json!([scheduler]), &all),
        ("kube-system-service-accounts", "workload-high", 900, json!([system_accounts]), &all),
        ("service-accounts", "workload-low", 9000, json!([group("system:serviceaccounts")]), &all),
        ("global-default", "global-default", 9900, everyone.clone(), &all),
        ("catch-all", "catch-all", 10_000, everyone, &all),
    ];
    let schema = |(name, level, precedence, subjects, rule): (&str, &str, u32, Value, &Value)| {
        let mut spec = json!({"priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule]});
        spec["rules"][0]["subjects"] = subjects;
        match level {
            "exempt" => {}
            "workload-high" => spec["distinguisherMethod"] = json!({"type": "ByNamespace"}),
            _ => spec["distinguisherMethod"] = json!({"type": "ByUser"}),
        }
        object("FlowSchema", name, spec)
    };
    rows.map(schema).into()
}
