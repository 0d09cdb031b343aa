use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, Node, Pod};
use serde_json::{Value, json};
use skiff_objects::Conditions as _;

use super::{cidr::Allocator, plan::is_evicting, ranges::PodRange};
use crate::{machinery::Object, testing::Cluster};

fn taints(cluster: &Cluster, node: &str) -> Vec<String> {
    let node: Node = cluster.api.one("", node).unwrap();
    let taints = node.spec.unwrap().taints.unwrap_or_default();
    let mut taints: Vec<String> = taints
        .into_iter()
        .map(|t| format!("{}:{}", t.key, t.effect))
        .collect();
    taints.sort();
    taints
}

fn ready(cluster: &Cluster, node: &str) -> (String, String) {
    let node: Node = cluster.api.one("", node).unwrap();
    let conditions = node.status.unwrap().conditions.unwrap();
    let ready = conditions.into_iter().find(|c| c.type_ == "Ready").unwrap();
    (ready.status, ready.reason.unwrap())
}

fn pod(name: &str, node: &str, tolerations: Value) -> Value {
    json!({
        "metadata": {"namespace": "default", "name": name},
        "spec": {"nodeName": node, "containers": [{"name": "c"}], "tolerations": tolerations},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

async fn pass(cluster: &Cluster, seconds: u64, beating: &[&str]) {
    for _ in 0..seconds {
        tokio::time::sleep(Duration::from_secs(1)).await;
        beating.iter().for_each(|n| cluster.beat(n));
    }
}

#[test]
fn every_node_gets_a_range_of_its_own_and_keeps_it() {
    let node = |cidrs: &[&str]| {
        let node = json!({"metadata": {"name": "old"}, "spec": {"podCIDR": cidrs[0], "podCIDRs": cidrs}});
        std::sync::Arc::new(serde_json::from_value::<Node>(node).unwrap())
    };
    let range = |cidr, mask| PodRange::new(cidr, mask).unwrap();
    let mut allocator = Allocator::default();
    let known = [node(&["10.42.0.64/26"])];
    let ranges = [range("10.42.0.0/22", 24), range("10.50.0.0/24", 26)];
    for (name, cidr) in [("a", "1"), ("a", "1"), ("b", "2"), ("c", "3")] {
        assert_eq!(
            allocator.take(name, &ranges[..1], || known.to_vec()).unwrap(),
            [format!("10.42.{cidr}.0/24")]
        );
    }
    assert_eq!(allocator.take("d", &ranges[..1], || known.to_vec()), None);
    assert_eq!(
        allocator.take("d", &ranges, || known.to_vec()).unwrap(),
        ["10.50.0.0/26"]
    );
    allocator.release("b");
    assert_eq!(
        allocator.take("e", &ranges, || known.to_vec()).unwrap(),
        ["10.42.2.0/24"]
    );

    // The mask was changed from 24 to 26.
    let both = [range("10.42.0.0/22,fd00:42:0:4000::/60", 26)];
    let known = [node(&["10.42.0.0/24", "fd00:42:0:4000::/64"])];
    let cidrs = Allocator::default().take("a", &both, || known.to_vec());
    assert_eq!(cidrs.unwrap(), ["10.42.1.0/26", "fd00:42:0:4001::/64"]);
}

#[test]
fn the_nodes_are_read_again_only_after_a_change_that_was_not_an_allocation() {
    let node = |name: &str, cidr: &str| {
        let node = json!({"metadata": {"name": name}, "spec": {"podCIDR": cidr, "podCIDRs": [cidr]}});
        std::sync::Arc::new(serde_json::from_value::<Node>(node).unwrap())
    };
    let ranges = [PodRange::new("10.42.0.0/16", 24).unwrap()];
    let a = node("a", "10.42.0.0/24");
    let manual = node("manual", "10.42.1.0/25");
    let mut allocator = Allocator::default();
    assert_eq!(allocator.take("a", &ranges, Vec::new).unwrap(), ["10.42.0.0/24"]);
    allocator.observe(None, Some(&a));
    assert_eq!(
        allocator.take("b", &ranges, || panic!("read")).unwrap(),
        ["10.42.1.0/24"]
    );

    allocator.observe(None, Some(&manual));
    let again = allocator.take("b", &ranges, || vec![a.clone(), manual.clone()]);
    assert_eq!(again.unwrap(), ["10.42.2.0/24"]);
    allocator.observe(Some(&manual), None);
    assert_eq!(
        allocator.take("c", &ranges, || vec![a]).unwrap(),
        ["10.42.1.0/24"]
    );

    // The write of `c` may still succeed.
    allocator.observe(None, Some(&manual));
    allocator.observe(Some(&manual), None);
    assert_eq!(allocator.take("d", &ranges, Vec::new).unwrap(), ["10.42.3.0/24"]);
}

/// Starts a cluster of nodes `n0`, `n1`, ..., and returns their names.
fn nodes(count: usize) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::new();
    let names: Vec<String> = (0..count).map(|number| format!("n{number}")).collect();
    names.iter().for_each(|name| cluster.node(name, "8"));
    cluster.start();
    (cluster, names)
}

/// Lets time pass in which `alive` renew their leases, and returns how many nodes have a NoExecute taint
/// then.
async fn evicting_after(cluster: &Cluster, seconds: u64, alive: &[String]) -> usize {
    for _ in 0..seconds / 5 {
        alive.iter().for_each(|name| cluster.beat(name));
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    cluster
        .api
        .all::<Node>()
        .iter()
        .filter(|node| is_evicting(node))
        .count()
}

#[tokio::test(start_paused = true)]
async fn failed_nodes_are_tainted_at_a_rate_that_falls_when_most_have_failed() {
    let (mut cluster, names) = nodes(60);
    assert_eq!(evicting_after(&cluster, 45, &names[10..]).await, 1);
    assert_eq!(evicting_after(&cluster, 40, &names[10..]).await, 5);
    assert_eq!(evicting_after(&cluster, 50, &names[10..]).await, 10);
    assert_eq!(evicting_after(&cluster, 250, &names[40..]).await, 12);
    assert_eq!(evicting_after(&cluster, 60, &[]).await, 0);
    // The first node to return does not have the others evicted.
    cluster.api.change::<Node>("", "n59", |n| {
        n["status"]["conditions"] = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady"}]);
    });
    assert_eq!(evicting_after(&cluster, 35, &names[59..]).await, 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_small_cluster_stops_evicting_when_most_nodes_fail_unless_they_are_a_whole_zone() {
    let (mut cluster, names) = nodes(5);
    assert_eq!(evicting_after(&cluster, 200, &names[3..]).await, 0);
    for name in &names[..3] {
        cluster.api.change::<Node>("", name, |n| {
            n["metadata"]["labels"]["topology.kubernetes.io/zone"] = json!("a")
        });
    }
    assert_eq!(evicting_after(&cluster, 45, &names[3..]).await, 3);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_gives_every_node_the_whole_grace_period() {
    let (mut cluster, names) = nodes(3);
    cluster.api.put::<Pod>(pod("a", "n0", json!([])));
    evicting_after(&cluster, 10, &names).await;
    cluster.stop().await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    cluster.start();
    assert_eq!(evicting_after(&cluster, 35, &names[1..]).await, 0);
    assert_eq!(evicting_after(&cluster, 60, &names).await, 0);
    assert!(cluster.api.one::<Pod>("default", "a").unwrap().is_ready());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_tainted_its_pods_not_ready_and_evicted_when_their_time_is_up() {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.node("n2", "8");
    cluster.start();
    let seconds = |s: i64| json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "tolerationSeconds": s}]);
    cluster.api.put::<Pod>(pod("soon", "n1", seconds(30)));
    cluster
        .api
        .put::<Pod>(pod("never", "n1", json!([{"operator": "Exists"}])));
    cluster.api.put::<Pod>(pod("other", "n2", json!([])));
    pass(&cluster, 60, &["n1", "n2"]).await;
    assert_eq!(ready(&cluster, "n1"), ("True".into(), "KubeletReady".into()));
    assert!(taints(&cluster, "n1").is_empty());
    assert_eq!(
        cluster
            .api
            .one::<Node>("", "n1")
            .unwrap()
            .spec
            .unwrap()
            .pod_cidr
            .unwrap(),
        "10.42.0.0/24"
    );
    assert_eq!(
        cluster
            .api
            .one::<Node>("", "n2")
            .unwrap()
            .spec
            .unwrap()
            .pod_cidr
            .unwrap(),
        "10.42.1.0/24"
    );

    pass(&cluster, 45, &["n2"]).await;
    assert_eq!(
        ready(&cluster, "n1"),
        ("Unknown".into(), "NodeStatusUnknown".into())
    );
    let unreachable = [
        "node.kubernetes.io/unreachable:NoExecute",
        "node.kubernetes.io/unreachable:NoSchedule",
    ];
    assert_eq!(taints(&cluster, "n1"), unreachable);
    let is_ready = |name: &str| cluster.api.one::<Pod>("default", name).unwrap().is_ready();
    assert_eq!(
        (is_ready("soon"), is_ready("never"), is_ready("other")),
        (false, false, true)
    );

    pass(&cluster, 30, &["n2"]).await;
    let names: Vec<String> = cluster
        .api
        .all::<Pod>()
        .iter()
        .map(|p| p.name().to_owned())
        .collect();
    assert_eq!(names, ["never", "other"]);

    // The agent reports Ready again, and the taints are removed.
    cluster.beat("n1");
    cluster.api.change::<Node>("", "n1", |n| {
        n["status"]["conditions"] = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady"}]);
    });
    pass(&cluster, 2, &["n1", "n2"]).await;
    assert!(taints(&cluster, "n1").is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn when_no_node_is_ready_nobody_is_evicted() {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.node("n2", "8");
    cluster.start();
    cluster.api.put::<Pod>(pod("a", "n1", json!([])));
    // The second node stops its heartbeats somewhat later.
    pass(&cluster, 10, &["n2"]).await;
    pass(&cluster, 120, &[]).await;
    assert_eq!(ready(&cluster, "n1").0, "Unknown");
    assert_eq!(
        taints(&cluster, "n1"),
        ["node.kubernetes.io/unreachable:NoSchedule"]
    );
    assert_eq!(cluster.api.all::<Pod>().len(), 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn cordon_and_pressure_become_taints_and_pods_of_a_removed_node_go() {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.node("n2", "8");
    cluster.start();
    cluster.api.change::<Node>("", "n1", |n| {
        n["spec"]["unschedulable"] = json!(true);
        n["spec"]["taints"] = json!([{"key": "mine", "effect": "NoSchedule"}]);
    });
    cluster.api.change::<Node>("", "n1", |n| {
        n["status"]["conditions"] = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady"},
                                           {"type": "DiskPressure", "status": "True"}]);
    });
    pass(&cluster, 1, &[]).await;
    assert_eq!(
        taints(&cluster, "n1"),
        [
            "mine:NoSchedule",
            "node.kubernetes.io/disk-pressure:NoSchedule",
            "node.kubernetes.io/unschedulable:NoSchedule"
        ]
    );
    cluster.api.change::<Node>("", "n1", |n| {
        n["spec"]["unschedulable"] = json!(false);
        n["status"]["conditions"][1]["status"] = json!("False");
    });
    pass(&cluster, 1, &[]).await;
    assert_eq!(taints(&cluster, "n1"), ["mine:NoSchedule"]);

    cluster.api.put::<Pod>(pod("a", "n2", json!([])));
    cluster
        .api
        .remove::<Node>("", "n2", &crate::DeleteOptions::default());
    pass(&cluster, 30, &["n1"]).await;
    assert_eq!(
        cluster.api.all::<Pod>().len(),
        1,
        "the node may be about to register again"
    );
    pass(&cluster, 40, &["n1"]).await;
    assert!(cluster.api.all::<Pod>().is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_comes_or_goes_is_told_of_once() {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.start();
    pass(&cluster, 90, &["n1"]).await;
    let uid = cluster.api.one::<Node>("", "n1").unwrap().uid().to_owned();
    cluster
        .api
        .remove::<Node>("", "n1", &crate::DeleteOptions::default());
    pass(&cluster, 1, &[]).await;
    let mut events = cluster.api.all::<Event>();
    events.retain(|e| e.involved_object.name.as_deref() == Some("n1"));
    events.sort_by_key(|e| e.first_timestamp.clone());
    let told: Vec<_> = events
        .iter()
        .map(|e| {
            (
                e.reason.as_deref().unwrap(),
                e.message.as_deref().unwrap(),
                e.count,
            )
        })
        .collect();
    assert_eq!(
        told,
        [
            (
                "RegisteredNode",
                "Node n1 event: Registered Node n1 in Controller",
                Some(1)
            ),
            (
                "RemovingNode",
                "Node n1 event: Removing Node n1 from Controller",
                Some(1)
            ),
        ]
    );
    assert!(
        events
            .iter()
            .all(|e| e.involved_object.uid.as_deref() == Some(&*uid))
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn each_adverse_condition_has_its_taint() {
    let (mut cluster, _) = nodes(1);
    for (kind, status, taint) in [
        ("MemoryPressure", "True", "memory-pressure"),
        ("PIDPressure", "True", "pid-pressure"),
        ("NetworkUnavailable", "True", "network-unavailable"),
        ("Ready", "False", "not-ready"),
    ] {
        cluster.api.change::<Node>("", "n0", |node| {
            let mut conditions = vec![json!({"type": kind, "status": status})];
            if kind != "Ready" {
                conditions.push(json!({"type": "Ready", "status": "True"}));
            }
            node["status"]["conditions"] = conditions.into();
        });
        pass(&cluster, 1, &[]).await;
        let mut found = taints(&cluster, "n0");
        found.retain(|taint| taint.ends_with(":NoSchedule"));
        assert_eq!(found, [format!("node.kubernetes.io/{taint}:NoSchedule")]);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn excluded_nodes_do_not_count_as_a_disruption() {
    let (mut cluster, names) = nodes(5);
    for name in &names[..2] {
        cluster.api.change::<Node>("", name, |node| {
            node["metadata"]["labels"]["node.kubernetes.io/exclude-disruption"] = json!("");
        });
    }
    assert_eq!(evicting_after(&cluster, 200, &names[3..]).await, 3);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_deprecated_labels_name_a_zone_too() {
    for key in ["region", "zone"] {
        let (mut cluster, names) = nodes(5);
        for name in &names[..3] {
            cluster.api.change::<Node>("", name, |node| {
                node["metadata"]["labels"][format!("failure-domain.beta.kubernetes.io/{key}")] = json!("a");
            });
        }
        assert_eq!(evicting_after(&cluster, 200, &names[3..]).await, 3);
        cluster.stop().await;
    }
}
