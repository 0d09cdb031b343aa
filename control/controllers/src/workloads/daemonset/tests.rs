use std::{collections::HashSet, time::Duration};

use k8s_openapi::api::{
    apps::v1::{ControllerRevision, DaemonSet, DaemonSetStatus},
    core::v1::{Node, Pod},
};
use serde_json::{Value, json};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_resources::kinds::daemon_set::TEMPLATE_GENERATION;

use super::placement::target_node;
use crate::{
    DeleteOptions,
    machinery::{Object, history},
    testing::{Cluster, crash::kill_at_every_write},
};

const LIMIT: Duration = Duration::from_secs(15);

/// Three nodes that run the set `logs` with the image `v1`.
async fn running(strategy: Value) -> Cluster {
    let mut cluster = Cluster::new();
    for node in ["a", "b", "c"] {
        cluster.node(node, "8");
    }
    cluster.start();
    cluster.api.put::<DaemonSet>(json!({
        "metadata": {"namespace": "default", "name": "logs"},
        "spec": {
            "selector": {"matchLabels": {"app": "logs"}},
            "updateStrategy": strategy,
            "template": {
                "metadata": {"labels": {"app": "logs"}},
                "spec": {"schedulerName": "default-scheduler", "terminationGracePeriodSeconds": 30,
                         "containers": [{"name": "logs", "image": "v1"}]},
            },
        },
    }));
    cluster.settle(LIMIT).await;
    cluster
}

fn change_pod_spec(cluster: &Cluster, change: impl FnOnce(&mut Value)) {
    cluster.api.change::<DaemonSet>("default", "logs", |set| {
        change(&mut set["spec"]["template"]["spec"])
    });
}

fn set_image(cluster: &Cluster, image: &str) {
    change_pod_spec(cluster, |spec| spec["containers"][0]["image"] = json!(image));
}

fn is_good(pod: &Pod) -> bool {
    image(pod) != "bad"
}

fn image(pod: &Pod) -> &str {
    pod.spec.as_ref().unwrap().containers[0].image.as_deref().unwrap()
}

/// Each pod as `node=image`, sorted.
fn summary(cluster: &Cluster) -> String {
    let all = cluster.api.all::<Pod>();
    let mut pods: Vec<String> = all
        .iter()
        .map(|p| format!("{}={}", p.node_name(), image(p)))
        .collect();
    pods.sort_unstable();
    pods.join(" ")
}

fn pod_on(cluster: &Cluster, node: &str) -> Option<Pod> {
    cluster
        .api
        .all::<Pod>()
        .into_iter()
        .find(|pod| target_node(pod) == Some(node))
}

fn status(cluster: &Cluster) -> DaemonSetStatus {
    cluster
        .api
        .one::<DaemonSet>("default", "logs")
        .unwrap()
        .status
        .unwrap()
}

fn taint(cluster: &Cluster, node: &str, effect: &str) {
    cluster.api.change::<Node>("", node, |n| {
        n["spec"]["taints"] = json!([{"key": "dedicated", "effect": effect}])
    });
}

#[tokio::test(start_paused = true)]
async fn pods_follow_nodes_taints_and_selectors() {
    let cluster = running(json!({})).await;
    assert_eq!(summary(&cluster), "a=v1 b=v1 c=v1");
    cluster.node("d", "8");
    cluster
        .api
        .change::<Node>("", "d", |n| n["spec"]["unschedulable"] = json!(true));
    taint(&cluster, "a", "NoSchedule");
    taint(&cluster, "b", "NoExecute");
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "a=v1 c=v1 d=v1");
    let status = status(&cluster);
    assert_eq!(
        (
            status.desired_number_scheduled,
            status.number_ready,
            status.number_misscheduled
        ),
        (2, 2, 1)
    );

    change_pod_spec(&cluster, |spec| {
        spec["tolerations"] = json!([{"key": "dedicated", "operator": "Exists"}]);
        spec["nodeSelector"] = json!({"disk": "ssd"});
    });
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "");
    cluster
        .api
        .change::<Node>("", "b", |n| n["metadata"]["labels"]["disk"] = json!("ssd"));
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "b=v1");
}

#[tokio::test(start_paused = true)]
async fn a_broken_template_stops_at_max_unavailable_and_rollback_spares_the_other_pods() {
    let cluster = running(json!({"rollingUpdate": {"maxUnavailable": "50%"}})).await;
    let untouched = pod_on(&cluster, "c");
    set_image(&cluster, "bad");
    cluster.settle_with(LIMIT, is_good).await;
    assert_eq!(summary(&cluster), "a=bad b=bad c=v1");
    let stuck = status(&cluster);
    assert_eq!(
        (stuck.updated_number_scheduled, stuck.number_unavailable),
        (Some(2), Some(2))
    );
    set_image(&cluster, "v1");
    cluster.settle_with(LIMIT, is_good).await;
    assert_eq!(summary(&cluster), "a=v1 b=v1 c=v1");
    assert_eq!(pod_on(&cluster, "c"), untouched);
}

#[tokio::test(start_paused = true)]
async fn surge_keeps_every_node_available() {
    let cluster = running(json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}})).await;
    set_image(&cluster, "bad");
    cluster.settle_with(LIMIT, is_good).await;
    assert_eq!(summary(&cluster), "a=bad a=v1 b=v1 c=v1");
    set_image(&cluster, "v2");
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let mut active = cluster.api.all::<Pod>();
        active.retain(|pod| !pod.is_terminating());
        let served: HashSet<&str> = active
            .iter()
            .filter(|p| p.is_ready())
            .map(|pod| pod.node_name())
            .collect();
        assert!(served.len() == 3 && active.len() <= 4, "{}", summary(&cluster));
        cluster.agents(is_good);
    }
    assert_eq!(summary(&cluster), "a=v2 b=v2 c=v2");
}

#[tokio::test(start_paused = true)]
async fn on_delete_updates_only_deleted_pods() {
    let cluster = running(json!({"type": "OnDelete"})).await;
    set_image(&cluster, "v2");
    cluster.api.remove::<Pod>(
        "default",
        pod_on(&cluster, "b").unwrap().name(),
        &DeleteOptions::default(),
    );
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "a=v1 b=v2 c=v1");
}

#[tokio::test(start_paused = true)]
async fn the_younger_of_two_pods_on_a_node_is_deleted() {
    let cluster = running(json!({})).await;
    let first = pod_on(&cluster, "a").unwrap();
    cluster.api.put::<Pod>(json!({
        "metadata": {"namespace": "default", "name": "extra", "labels": first.labels()}, "spec": first.spec,
    }));
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "a=v1 b=v1 c=v1");
    assert_eq!(pod_on(&cluster, "a"), Some(first));
}

#[tokio::test(start_paused = true)]
async fn failed_pods_are_replaced_with_a_doubling_delay() {
    let cluster = running(json!({})).await;
    let mut failed = HashSet::new();
    for _ in 0..200 {
        if let Some(pod) = pod_on(&cluster, "a")
            && failed.insert(pod.uid().to_owned())
        {
            cluster.api.change::<Pod>("default", pod.name(), |p| {
                p["status"] = json!({"phase": "Failed"})
            });
        }
        cluster.agents(|_| false);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Within 20 s the first pod is replaced at 0, 1, 3, 7 and 15 s.
    assert_eq!(failed.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn killed_after_any_write_a_rollout_ends_the_same() {
    for rolling in [json!({"maxUnavailable": 1}), json!({"maxSurge": 1})] {
        let (pods, revisions, _) = kill_at_every_write(
            async || running(json!({"rollingUpdate": rolling})).await,
            |cluster| set_image(cluster, "v2"),
            |cluster| {
                (
                    summary(cluster),
                    cluster.api.all::<ControllerRevision>().len(),
                    status(cluster),
                )
            },
        )
        .await;
        assert_eq!((pods.as_str(), revisions), ("a=v2 b=v2 c=v2", 2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_surge_removes_outdated_pods_from_nodes_that_take_no_new_one() {
    let cluster = running(json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}})).await;
    cluster.api.change::<Node>("", "c", |node| {
        node["spec"]["taints"] = json!([{"key": "k", "effect": "NoSchedule"}]);
    });
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "a=v1 b=v1 c=v1");
    set_image(&cluster, "v2");
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "a=v2 b=v2");
}

#[tokio::test(start_paused = true)]
async fn a_toleration_of_the_template_keeps_its_place_and_loses_its_limit() {
    let cluster = running(json!({})).await;
    let forever =
        json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"});
    change_pod_spec(&cluster, |spec| {
        spec["tolerations"] = json!([forever]);
        spec["tolerations"][0]["tolerationSeconds"] = json!(5);
    });
    cluster.settle(LIMIT).await;
    assert_eq!(json!(pod_on(&cluster, "a"))["spec"]["tolerations"][0], forever);
}

#[tokio::test(start_paused = true)]
async fn new_pods_wait_for_min_ready_seconds_and_the_history_keeps_its_limit() {
    let cluster = running(json!({"rollingUpdate": {"maxUnavailable": "100%"}})).await;
    cluster.api.change::<DaemonSet>("default", "logs", |set| {
        set["metadata"]["annotations"] =
            json!({TEMPLATE_GENERATION: "2", "kubernetes.io/change-cause": "why"});
        set["spec"]["minReadySeconds"] = json!(20);
        set["spec"]["revisionHistoryLimit"] = json!(0);
        set["spec"]["template"]["spec"]["containers"][0]["image"] = json!("v2");
    });
    cluster.settle(Duration::from_secs(5)).await;
    assert_eq!(
        json!(status(&cluster)),
        json!({"desiredNumberScheduled": 3, "currentNumberScheduled": 3, "updatedNumberScheduled": 3,
            "numberMisscheduled": 0, "numberReady": 3, "numberUnavailable": 3, "observedGeneration": 2})
    );
    tokio::time::sleep(Duration::from_secs(21)).await;
    assert_eq!(status(&cluster).number_available, Some(3));

    let [revision] = cluster.api.all::<ControllerRevision>().try_into().unwrap();
    assert_eq!(revision.annotations()["kubernetes.io/change-cause"], "why");
    let pod = pod_on(&cluster, "a").unwrap();
    assert_eq!(pod.labels()["pod-template-generation"], "2");
    assert_eq!(
        revision.name(),
        format!("logs-{}", pod.labels()["controller-revision-hash"])
    );
}

#[tokio::test(start_paused = true)]
async fn a_taken_revision_name_counts_as_a_collision() {
    let cluster = running(json!({})).await;
    let mut template = cluster.api.all::<DaemonSet>().remove(0).spec.template;
    template.spec.as_mut().unwrap().containers[0].image = Some("v2".into());
    let taken = format!("logs-{}", history::hash(&template, None));
    cluster
        .api
        .put::<ControllerRevision>(json!({"metadata": {"namespace": "default", "name": taken}, "data": {}}));
    set_image(&cluster, "v2");
    cluster.settle(LIMIT).await;
    assert_eq!(status(&cluster).collision_count, Some(1));
    assert_eq!(summary(&cluster), "a=v2 b=v2 c=v2");
}
