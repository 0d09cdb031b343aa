//! Tests one rule for all controllers together: namespaces whose writes hang do not change what happens to
//! another's objects.

use std::{collections::BTreeSet, time::Duration};

use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    networking::v1::IngressClass,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use skiff_gateway::{BUILT_IN_CLASS, GROUP};
use skiff_protocol::ingress::class::BUILT_IN_CONTROLLER;
use skiff_protocol::names::ingress::LISTENERS;

use super::{Cluster, MemoryApi, cluster::deployment, leak, owner};
use crate::{
    ResourceName,
    storage::snapshot::{VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent},
};

const HOUR: Duration = Duration::from_secs(3600);
/// More objects of a kind than its controller has workers.
const FLOOD: usize = 34;

/// Stores an object of every kind that a controller acts on. Node `silent` stops its heartbeats, and `gone`
/// does not exist.
fn populate(api: &MemoryApi, namespace: &str, number: usize) {
    let put = |group: &str, plural: &str, name: &str, mut object: Value| {
        object["metadata"]["name"] = json!(format!("{name}-{number}"));
        if plural != "persistentvolumes" {
            object["metadata"]["namespace"] = json!(namespace);
        }
        let version = "v1";
        api.insert(
            leak(ResourceName {
                group,
                version,
                plural,
            }),
            object,
        )
        .unwrap();
    };
    let workload = |name: &str| {
        let mut spec = deployment(&format!("{name}-{number}"), 1, "web")["spec"].take();
        spec["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "alive"});
        json!({"spec": spec})
    };
    let pod = || workload("pod")["spec"]["template"].take();
    put("apps", "deployments", "web", workload("web"));
    put("apps", "statefulsets", "database", workload("database"));
    put("apps", "daemonsets", "daemon", workload("daemon"));
    put("batch", "jobs", "job", workload("job"));
    put("", "pods", "pending", pod());
    for node in ["silent", "gone"] {
        let spec = json!({"nodeName": node, "containers": [], "tolerations": [{"operator": "Exists"}]});
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        put("", "pods", node, json!({"spec": spec, "status": status}));
    }
    let mut orphan = pod();
    orphan["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Service", "name": "none", "uid": "none"}]);
    put("", "pods", "orphan", orphan);
    let ports = json!([{"port": 80, "targetPort": 8080, "protocol": "TCP"}]);
    let selector = json!({"app": format!("web-{number}")});
    put(
        "",
        "services",
        "web",
        json!({"spec": {"type": "LoadBalancer", "selector": selector, "ports": ports}}),
    );
    put(
        "networking.k8s.io",
        "ingresses",
        "web",
        json!({"spec": {"ingressClassName": "skiff"}}),
    );
    let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP"}]);
    put(
        GROUP,
        "gateways",
        "web",
        json!({"spec": {"gatewayClassName": BUILT_IN_CLASS, "listeners": listeners}}),
    );
    put(
        GROUP,
        "httproutes",
        "web",
        json!({"spec": {"parentRefs": [{"name": format!("web-{number}")}]}}),
    );
    put(
        "policy",
        "poddisruptionbudgets",
        "web",
        json!({"spec": {"minAvailable": 1, "selector": {"matchLabels": selector}}}),
    );
    let modes = json!(["ReadWriteOnce"]);
    let size = json!({"storage": "1Gi"});
    put(
        "",
        "persistentvolumeclaims",
        "data",
        json!({"spec": {"accessModes": modes, "resources": {"requests": size}}}),
    );
    let claim = json!({"namespace": namespace, "name": format!("data-{number}")});
    put(
        "",
        "persistentvolumes",
        namespace,
        json!({"spec": {"accessModes": modes, "capacity": size, "claimRef": claim}}),
    );
    put(
        "snapshot.storage.k8s.io",
        "volumesnapshots",
        "monday",
        json!({"spec": {"volumeSnapshotClassName": "skiff", "source": {"persistentVolumeClaimName": "none"}}}),
    );
    put("", "events", "expired", json!({"involvedObject": {}}));
}

/// Lists the fields of a value. Numbers in texts are left out, because UIDs, times and addresses differ
/// between runs.
fn fields(path: &str, value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => object
            .iter()
            .for_each(|(key, value)| fields(&format!("{path}.{key}"), value, found)),
        Value::Array(items) => items.iter().for_each(|item| fields(path, item, found)),
        _ => {
            found.insert(format!("{path}={value}").replace(|c: char| c.is_ascii_digit(), ""));
        }
    }
}

/// Runs the controllers for two minutes, and returns the fields of the objects of `blue`. The names of
/// `neighbours` sort first.
async fn outcome(neighbours: &[usize]) -> BTreeSet<String> {
    let mut cluster = Cluster::new();
    cluster.has_gateway = true;
    cluster.pool = Some("192.0.2.0/24".parse().unwrap());
    let api = cluster.api.clone();
    api.install::<VolumeSnapshot>(true);
    api.install::<VolumeSnapshotContent>(false);
    api.install::<VolumeSnapshotClass>(false);
    api.put::<Namespace>(json!({"metadata": {"name": "kube-system"}}));
    api.put::<IngressClass>(
        json!({"metadata": {"name": "skiff"}, "spec": {"controller": BUILT_IN_CONTROLLER}}),
    );
    for name in ["alive", "silent"] {
        cluster.node(name, "1");
    }
    api.change::<Node>("", "alive", |node| {
        node["metadata"]["annotations"] = json!({LISTENERS: r#"{"http": "0.0.0.0:80"}"#});
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "198.51.100.1"}]);
        node["status"]["allocatable"]["pods"] = json!("1000");
    });
    for (number, count) in neighbours.iter().enumerate() {
        let name = format!("amber-{number}");
        api.put::<Namespace>(json!({"metadata": {"name": name}}));
        api.delay_writes(&name, HOUR);
        (0..*count).for_each(|number| populate(&api, &name, number));
    }
    // The node controller has 128 workers for such pods.
    for number in 0..neighbours.len().min(1) * 130 {
        api.put::<k8s_openapi::api::core::v1::Pod>(json!({
            "metadata": {"namespace": "amber-0", "name": format!("more-{number}")},
            "spec": {"nodeName": "silent", "containers": []},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        }));
    }
    api.put::<Namespace>(json!({"metadata": {"name": "blue"}}));
    populate(&api, "blue", 0);
    tokio::time::sleep(2 * HOUR).await;

    cluster.start();
    for _ in 0..12 {
        tokio::time::sleep(Duration::from_secs(10)).await;
        cluster.beat("alive");
        cluster.agents(|pod| {
            pod.metadata.namespace.as_deref() == Some("blue")
                && pod.spec.as_ref().unwrap().node_selector.is_some()
        });
    }
    cluster.stop().await;
    let mut found = BTreeSet::new();
    for (resource, object) in api.state.lock().objects.values() {
        let name = object["metadata"]["name"].as_str().unwrap();
        // Other Events depend on the order in which controllers run.
        if owner(object) == "blue" && (resource.plural != "events" || name.starts_with("expired")) {
            let name = name.split('-').next().unwrap();
            fields(&format!("{}/{name}", resource.plural), object, &mut found);
        }
    }
    found
}

#[tokio::test(start_paused = true)]
async fn namespaces_whose_writes_hang_change_nothing_for_another() {
    let alone = outcome(&[]).await;
    let has = |prefix: &str| alone.iter().any(|field| field.starts_with(prefix));
    for done in [
        "deployments/web.status.readyReplicas",
        "pods/pending.spec.nodeName",
        "pods/silent.status.conditions.status=\"False\"",
        "services/web.status.loadBalancer.ingress.ip",
        "ingresses/web.status.loadBalancer.ingress.ip",
        "services/gateway.status.loadBalancer.ingress.ip",
        "gateways/web.status.conditions",
        "httproutes/web.status.parents",
        "volumesnapshots/monday.status.error",
        "persistentvolumes/blue.status.phase=\"Bound\"",
    ] {
        assert!(has(done), "{done} is missing in {alone:#?}");
    }
    for deleted in ["pods/gone", "pods/orphan", "events/expired"] {
        assert!(!has(deleted), "{deleted} is left");
    }
    for seed in 0..2 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut neighbours = vec![FLOOD];
        neighbours.extend((0..2 * seed).map(|_| random.random_range(1..10)));
        let beside = outcome(&neighbours).await;
        let differences = Vec::from_iter(alone.symmetric_difference(&beside));
        assert!(differences.is_empty(), "seed {seed}: {differences:#?}");
    }
}
