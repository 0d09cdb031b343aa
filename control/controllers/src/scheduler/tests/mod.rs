mod affinity;
mod csi;
mod fairness;
mod preemption;
mod resources;
mod volumes;

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::api::core::v1::{Event, Node, Pod};
use serde_json::{Value, json};
use skiff_objects::{Conditions as _, PodFacts as _};

use crate::{DeleteOptions, testing::Cluster};

fn pod(name: &str, cpu: &str, spec: Value) -> Value {
    let mut value = json!({
        "metadata": {"namespace": "default", "name": name, "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
    });
    for (key, field) in spec.as_object().unwrap() {
        value["spec"][key] = field.clone();
    }
    value
}

async fn cluster(nodes: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new();
    for (name, cpu) in nodes {
        cluster.node(name, cpu);
    }
    cluster.start();
    blink().await;
    cluster
}

async fn blink() {
    tokio::time::sleep(Duration::from_millis(5)).await;
}

fn node_of(cluster: &Cluster, pod: &str) -> String {
    cluster
        .api
        .one::<Pod>("default", pod)
        .unwrap()
        .node_name()
        .to_owned()
}

/// Removes a pod without a grace period, as its node does once it has stopped.
fn remove(cluster: &Cluster, pod: &str) {
    let at_once = DeleteOptions {
        grace_seconds: Some(0),
        ..DeleteOptions::default()
    };
    cluster.api.remove::<Pod>("default", pod, &at_once);
}

/// Lists the messages of the events with a reason.
fn events(cluster: &Cluster, reason: &str) -> Vec<String> {
    let all = cluster.api.all::<Event>().into_iter();
    all.filter(|e| e.reason.as_deref() == Some(reason))
        .filter_map(|e| e.message)
        .collect()
}

#[track_caller]
fn assert_refused(cluster: &Cluster, pod: &str, part: &str) {
    let why = refusal(cluster, pod);
    assert!(why.contains(part), "{why}");
}

fn refusal(cluster: &Cluster, pod: &str) -> String {
    let pod: Pod = cluster.api.one("default", pod).unwrap();
    let condition = pod.condition("PodScheduled").unwrap();
    assert_eq!(
        (condition.status.as_str(), condition.reason.as_deref()),
        ("False", Some("Unschedulable"))
    );
    condition.message.clone().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_bound_within_milliseconds_and_the_event_says_where() {
    let cluster = cluster(&[("n1", "2")]).await;
    cluster.api.put::<Pod>(pod("a", "1", json!({})));
    blink().await;
    assert_eq!(node_of(&cluster, "a"), "n1");
    blink().await;
    let event = cluster
        .api
        .all::<Event>()
        .into_iter()
        .find(|e| e.reason.as_deref() == Some("Scheduled"))
        .unwrap();
    assert_eq!(
        event.message.as_deref(),
        Some("Successfully assigned default/a to n1")
    );
    assert_eq!(
        event.source.unwrap().component.as_deref(),
        Some("default-scheduler")
    );
}

#[tokio::test(start_paused = true)]
async fn what_does_not_fit_says_why_and_is_placed_when_there_is_room() {
    let cluster = cluster(&[("n1", "2")]).await;
    cluster.api.put::<Pod>(pod("a", "1500m", json!({})));
    blink().await;
    cluster.api.put::<Pod>(pod("b", "1", json!({})));
    blink().await;
    assert_eq!(
        refusal(&cluster, "b"),
        "0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: 1 No preemption victims \
         found for incoming pod."
    );
    assert_eq!(events(&cluster, "FailedScheduling").len(), 1);
    remove(&cluster, "a");
    tokio::time::sleep(Duration::from_millis(1100)).await;
    assert_eq!(node_of(&cluster, "b"), "n1");
}

#[tokio::test(start_paused = true)]
async fn each_rule_gives_its_reason() {
    let cluster = cluster(&[("n1", "2"), ("n2", "2"), ("n3", "2")]).await;
    cluster.api.change::<Node>("", "n1", |n| {
        n["spec"]["taints"] = json!([{"key": "gpu", "value": "yes", "effect": "NoSchedule"}]);
    });
    cluster
        .api
        .change::<Node>("", "n2", |n| n["spec"]["unschedulable"] = json!(true));
    blink().await;
    cluster
        .api
        .put::<Pod>(pod("a", "1", json!({"nodeSelector": {"disk": "ssd"}})));
    blink().await;
    assert_eq!(
        refusal(&cluster, "a"),
        "0/3 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) had untolerated \
         taint {gpu: yes}, 1 node(s) were unschedulable. preemption: 0/3 nodes are available: 3 Preemption is not \
         helpful for scheduling."
    );
    // A new label on a node makes the pod fit, once its backoff is over.
    cluster
        .api
        .change::<Node>("", "n3", |n| n["metadata"]["labels"]["disk"] = json!("ssd"));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(node_of(&cluster, "a"), "n3");
    let tolerant = json!({"tolerations": [{"key": "gpu", "operator": "Exists"}],
                          "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
                              {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]}}}});
    cluster.api.put::<Pod>(pod("b", "1", tolerant));
    blink().await;
    assert_eq!(node_of(&cluster, "b"), "n1");
}

#[tokio::test(start_paused = true)]
async fn gated_pods_and_those_of_other_schedulers_are_left_alone() {
    let cluster = cluster(&[("n1", "2")]).await;
    cluster
        .api
        .put::<Pod>(pod("gated", "1", json!({"schedulingGates": [{"name": "x/y"}]})));
    cluster
        .api
        .put::<Pod>(pod("foreign", "1", json!({"schedulerName": "mine"})));
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert_eq!(
        (node_of(&cluster, "gated"), node_of(&cluster, "foreign")),
        (String::new(), String::new())
    );
    cluster.beat("n1");
    cluster.api.change::<Node>("", "n1", |n| {
        n["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
    });
    blink().await;
    cluster
        .api
        .change::<Pod>("default", "gated", |p| p["spec"]["schedulingGates"] = json!([]));
    blink().await;
    assert_eq!(node_of(&cluster, "gated"), "n1");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_claims_a_device_waits() {
    let cluster = cluster(&[("n1", "2")]).await;
    let claim = json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "none"}]});
    cluster.api.put::<Pod>(pod("a", "1", claim));
    blink().await;
    let why = refusal(&cluster, "a");
    assert!(
        why.starts_with("0/1 nodes are available: 1 cannot allocate all claims."),
        "{why}"
    );
}

#[tokio::test(start_paused = true)]
async fn host_ports_affinity_and_spread_are_kept() {
    let cluster = cluster(&[("n1", "8"), ("n2", "8")]).await;
    let port = json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]});
    for name in ["p1", "p2", "p3"] {
        cluster.api.put::<Pod>(pod(name, "0", port.clone()));
        blink().await;
    }
    assert_ne!(node_of(&cluster, "p1"), node_of(&cluster, "p2"));
    assert!(refusal(&cluster, "p3").contains("2 node(s) didn't have free ports for the requested pod ports"));

    let term = |app: &str| {
        json!({"requiredDuringSchedulingIgnoredDuringExecution": [
            {"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"}]})
    };
    let labelled = |mut p: Value, app: &str| {
        p["metadata"]["labels"] = json!({"app": app});
        p
    };
    // The first pod of a group with affinity to itself may go anywhere.
    let together = |name: &str| {
        labelled(
            pod(name, "1", json!({"affinity": {"podAffinity": term("db")}})),
            "db",
        )
    };
    cluster.api.put::<Pod>(together("t1"));
    blink().await;
    cluster.api.put::<Pod>(together("t2"));
    blink().await;
    assert_eq!(node_of(&cluster, "t1"), node_of(&cluster, "t2"));

    let apart = |name: &str| {
        labelled(
            pod(name, "1", json!({"affinity": {"podAntiAffinity": term("lone")}})),
            "lone",
        )
    };
    for name in ["l1", "l2", "l3"] {
        cluster.api.put::<Pod>(apart(name));
        blink().await;
    }
    assert_ne!(node_of(&cluster, "l1"), node_of(&cluster, "l2"));
    assert!(refusal(&cluster, "l3").contains("2 node(s) didn't match pod anti-affinity rules"));

    let spread = |name: &str| {
        let constraint = json!([{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
                                 "labelSelector": {"matchLabels": {"app": "even"}}}]);
        labelled(
            pod(name, "100m", json!({"topologySpreadConstraints": constraint})),
            "even",
        )
    };
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for i in 0..6 {
        let name = format!("s{i}");
        cluster.api.put::<Pod>(spread(&name));
        blink().await;
        *counts.entry(node_of(&cluster, &name)).or_default() += 1;
    }
    assert_eq!(counts.into_values().collect::<Vec<_>>(), [3, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_needs_another_is_placed_soon_after_it_and_not_tried_for_any_other() {
    let cluster = cluster(&[("n1", "8")]).await;
    let beside = |app: &str| {
        json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"}]}}})
    };
    cluster.api.put::<Pod>(pod("follower", "1", beside("cache")));
    blink().await;
    assert!(refusal(&cluster, "follower").contains("1 node(s) didn't match pod affinity rules"));
    for name in ["a", "b", "c"] {
        cluster.api.put::<Pod>(pod(name, "1", json!({})));
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let events = cluster.api.all::<Event>();
    let tried = events
        .iter()
        .find(|e| e.reason.as_deref() == Some("FailedScheduling"));
    assert_eq!(tried.unwrap().count, Some(1));

    let mut cache = pod("cache", "1", json!({}));
    cache["metadata"]["labels"] = json!({"app": "cache"});
    cluster.api.put::<Pod>(cache);
    blink().await;
    assert_eq!(node_of(&cluster, "follower"), "n1");

    // A label that is added later works too, after the backoff of one second.
    cluster.api.put::<Pod>(pod("late", "1", beside("db")));
    blink().await;
    cluster
        .api
        .change::<Pod>("default", "a", |a| a["metadata"]["labels"]["app"] = json!("db"));
    blink().await;
    assert_eq!(node_of(&cluster, "late"), "");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(node_of(&cluster, "late"), "n1");
}

#[tokio::test(start_paused = true)]
async fn many_pods_are_spread_evenly_and_bound_in_few_calls() {
    let names: Vec<String> = (0..100).map(|i| format!("n{i}")).collect();
    let nodes: Vec<(&str, &str)> = names.iter().map(|n| (n.as_str(), "16")).collect();
    let mut cluster = Cluster::new();
    for (name, cpu) in &nodes {
        cluster.node(name, cpu);
    }
    for i in 0..1000 {
        let mut p = pod(&format!("p{i}"), "100m", json!({}));
        p["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": "Thing", "name": "t", "uid": "t", "controller": true}]);
        cluster.api.put::<Pod>(p);
    }
    let started = std::time::Instant::now();
    cluster.start();
    // The kind of the pods' owner is unknown, so the garbage collector leaves them alone.
    cluster
        .until("all bound", Duration::from_secs(30), |api| {
            api.all::<Pod>().iter().all(|p| !p.node_name().is_empty())
        })
        .await;
    eprintln!(
        "1000 pods on 100 nodes: {:?} in all, {} calls of bind",
        started.elapsed(),
        cluster.api.binds()
    );
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for pod in cluster.api.all::<Pod>() {
        *counts.entry(pod.node_name().to_owned()).or_default() += 1;
    }
    assert_eq!(counts.len(), 100);
    assert!(counts.values().all(|n| *n == 10), "{counts:?}");
    assert!(cluster.api.binds() <= 20, "{} calls", cluster.api.binds());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn more_pods_than_the_queue_of_events_holds_all_get_their_event() {
    const PODS: usize = 4500;
    let mut cluster = Cluster::new();
    for number in 0..50 {
        cluster.node(&format!("n{number}"), "16");
    }
    for number in 0..PODS {
        cluster
            .api
            .put::<Pod>(pod(&format!("p{number}"), "1m", json!({})));
    }
    cluster.api.delay_writes("default", Duration::from_millis(10));
    cluster.start();
    // The clock is paused, so this time passes only when the controllers are idle.
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(events(&cluster, "Scheduled").len(), PODS);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_trickle_of_stored_events_delays_a_binding_for_at_most_a_minute() {
    let mut cluster = Cluster::new();
    for number in 0..30 {
        cluster.node(&format!("n{number}"), "16");
    }
    for number in 0..2600 {
        cluster
            .api
            .put::<Pod>(pod(&format!("p{number}"), "1m", json!({})));
    }
    cluster.api.delay_writes("default", Duration::from_secs(5));
    cluster.start();
    let waiting = || {
        let all = cluster.api.all::<Pod>();
        all.iter().filter(|pod| pod.node_name().is_empty()).count()
    };
    tokio::time::sleep(Duration::from_secs(55)).await;
    assert_ne!(waiting(), 0);
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(waiting(), 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn sampling_a_large_cluster_uses_every_node_and_honours_preferences() {
    let names: Vec<String> = (0..230).map(|number| format!("n{number:03}")).collect();
    let cluster = cluster(&names.iter().map(|name| (name.as_str(), "1")).collect::<Vec<_>>()).await;
    let preference = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n229"]}]});
    let affinity =
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": preference}]});
    cluster.api.put::<Pod>(pod(
        "choosy",
        "1",
        json!({"affinity": {"nodeAffinity": affinity}}),
    ));
    blink().await;
    assert_eq!(node_of(&cluster, "choosy"), "n229");
    for name in &names[1..] {
        cluster.api.put::<Pod>(pod(name, "1", json!({})));
    }
    blink().await;
    assert!(names[1..].iter().all(|pod| !node_of(&cluster, pod).is_empty()));
    cluster.api.put::<Pod>(pod("late", "1", json!({})));
    blink().await;
    assert_refused(&cluster, "late", "230 Insufficient cpu");
}

#[tokio::test(start_paused = true)]
async fn match_label_keys_count_once_whether_or_not_the_api_server_has_merged_them() {
    let merged = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["web"]}]});
    // The last pod has been relabelled since it was created.
    for (selector, app, node) in [
        (json!({}), "web", ""),
        (json!({}), "other", "n1"),
        (merged.clone(), "web", ""),
        (merged, "other", ""),
    ] {
        let cluster = cluster(&[("n1", "4")]).await;
        cluster.api.put::<Pod>(pod("first", "1", json!({})));
        blink().await;
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": selector, "matchLabelKeys": ["app"]});
        let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        let mut second = pod("second", "1", json!({"affinity": apart}));
        second["metadata"]["labels"]["app"] = json!(app);
        cluster.api.put::<Pod>(second);
        blink().await;
        assert_eq!(node_of(&cluster, "second"), node, "{selector} {app}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_names_its_action_and_the_pods_generation() {
    let cluster = cluster(&[("a", "1")]).await;
    cluster.api.put::<Pod>(pod("large", "2", json!({})));
    blink().await;
    let pod: Pod = cluster.api.one("default", "large").unwrap();
    assert_eq!(
        pod.condition("PodScheduled").unwrap().observed_generation,
        Some(1)
    );
    let actions: Vec<_> = cluster
        .api
        .all::<Event>()
        .into_iter()
        .filter_map(|e| e.action)
        .collect();
    assert_eq!(actions, ["Scheduling"]);
}
