use std::time::Duration;

use k8s_openapi::api::{
    apps::v1::{ControllerRevision, StatefulSet, StatefulSetStatus},
    core::v1::{PersistentVolumeClaim, Pod},
};
use serde_json::{Value, json};
use skiff_objects::Conditions as _;

use super::identity;
use crate::{
    DeleteOptions,
    machinery::Object,
    testing::{Cluster, crash::kill_at_every_write},
};

const LIMIT: Duration = Duration::from_secs(15);

/// The set `db` with three replicas of the image `v1`. Its pods are bound by name, so their claims need no
/// volumes.
fn stateful_set(spec: &Value) -> Value {
    let mut set = json!({
        "metadata": {"namespace": "default", "name": "db"},
        "spec": {
            "replicas": 3, "serviceName": "peers", "selector": {"matchLabels": {"app": "db"}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
            "template": {
                "metadata": {"labels": {"app": "db"}},
                "spec": {"nodeName": "n1", "terminationGracePeriodSeconds": 30, "containers": [{"name": "db", "image": "v1"}]},
            },
        },
    });
    merge(&mut set, spec);
    set
}

fn merge(set: &mut Value, spec: &Value) {
    for (field, value) in spec.as_object().unwrap() {
        set["spec"][field] = value.clone();
    }
}

fn with_claims(when_scaled: &str, when_deleted: &str) -> Value {
    json!({
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": when_scaled, "whenDeleted": when_deleted},
    })
}

fn started(spec: &Value) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.start();
    cluster.api.put::<StatefulSet>(stateful_set(spec));
    cluster
}

async fn running(spec: Value) -> Cluster {
    let cluster = started(&spec);
    cluster.settle(LIMIT).await;
    cluster
}

fn change(cluster: &Cluster, spec: Value) {
    cluster
        .api
        .change::<StatefulSet>("default", "db", |set| merge(set, &spec));
}

fn set_image(cluster: &Cluster, image: &str) {
    cluster.api.change::<StatefulSet>("default", "db", |set| {
        set["spec"]["template"]["spec"]["containers"][0]["image"] = json!(image);
    });
}

fn image(pod: &Pod) -> &str {
    pod.spec.as_ref().unwrap().containers[0].image.as_deref().unwrap()
}

/// Each pod as `name=image`, with `!` if it is terminating.
fn summary(cluster: &Cluster) -> String {
    let describe = |p: &Pod| {
        format!(
            "{}={}{}",
            p.name(),
            image(p),
            if p.is_terminating() { "!" } else { "" }
        )
    };
    let pods: Vec<String> = cluster.api.all::<Pod>().iter().map(describe).collect();
    pods.join(" ")
}

fn claims(cluster: &Cluster) -> Vec<String> {
    let claims = cluster.api.all::<PersistentVolumeClaim>();
    claims.iter().map(|claim| claim.name().to_owned()).collect()
}

fn revisions(cluster: &Cluster) -> Vec<i64> {
    let all = cluster.api.all::<ControllerRevision>();
    let mut numbers: Vec<i64> = all.iter().filter_map(|r| r.revision).collect();
    numbers.sort_unstable();
    numbers
}

fn status(cluster: &Cluster) -> StatefulSetStatus {
    cluster
        .api
        .one::<StatefulSet>("default", "db")
        .unwrap()
        .status
        .unwrap()
}

fn remove_pod(cluster: &Cluster, name: &str) {
    cluster
        .api
        .remove::<Pod>("default", name, &DeleteOptions::default());
}

/// Lets the controllers work while no pod starts or stops.
async fn without_agents() {
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn only_canonical_numbers_are_ordinals() {
    assert_eq!(identity::split("a-b-10"), Some(("a-b", 10)));
    for name in ["db", "db-", "db-01", "db-+1", "db-x"] {
        assert_eq!(identity::split(name), None, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn ordered_pods_start_and_stop_one_at_a_time() {
    let cluster = started(&json!({}));
    cluster.settle_with(LIMIT, |pod| pod.name() != "db-1").await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1");
    cluster.settle(LIMIT).await;
    let spec = cluster.api.one::<Pod>("default", "db-2").unwrap().spec.unwrap();
    assert_eq!(
        (spec.hostname.unwrap(), spec.subdomain.unwrap()),
        ("db-2".into(), "peers".into())
    );
    change(&cluster, json!({"replicas": 0}));
    without_agents().await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1 db-2=v1!");
}

#[tokio::test(start_paused = true)]
async fn parallel_pods_do_not_wait_and_follow_the_start_ordinal() {
    let cluster = started(&json!({"podManagementPolicy": "Parallel", "ordinals": {"start": 5}}));
    without_agents().await;
    assert_eq!(summary(&cluster), "db-5=v1 db-6=v1 db-7=v1");
    change(&cluster, json!({"ordinals": {"start": 7}}));
    without_agents().await;
    assert_eq!(summary(&cluster), "db-5=v1! db-6=v1! db-7=v1 db-8=v1 db-9=v1");
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_replaced_only_once_it_is_gone() {
    let cluster = running(json!({})).await;
    let uid = || {
        cluster
            .api
            .one::<Pod>("default", "db-1")
            .unwrap()
            .uid()
            .to_owned()
    };
    let first = uid();
    remove_pod(&cluster, "db-1");
    without_agents().await;
    assert_eq!(uid(), first);
    cluster.settle(LIMIT).await;
    let second = uid();
    assert_ne!(second, first);
    // A pod that its node rejected is replaced after a delay.
    cluster
        .api
        .change::<Pod>("default", "db-1", |p| p["status"] = json!({"phase": "Failed"}));
    without_agents().await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1 db-2=v1");
    cluster
        .until("a new pod", LIMIT, |api| {
            api.one::<Pod>("default", "db-1").is_some_and(|p| p.is_ready())
        })
        .await;
    assert_ne!(uid(), second);
}

#[tokio::test(start_paused = true)]
async fn the_next_pod_waits_for_min_ready_seconds() {
    let cluster = started(&json!({"minReadySeconds": 8}));
    cluster.settle(Duration::from_secs(2)).await;
    assert_eq!(summary(&cluster), "db-0=v1");
    assert_eq!(
        (
            status(&cluster).ready_replicas,
            status(&cluster).available_replicas
        ),
        (Some(1), Some(0))
    );
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1");
}

#[tokio::test(start_paused = true)]
async fn pods_below_the_partition_keep_the_current_revision() {
    let cluster = running(json!({"updateStrategy": {"rollingUpdate": {"partition": 2}}})).await;
    set_image(&cluster, "v2");
    remove_pod(&cluster, "db-0");
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1 db-2=v2");
    let canary = status(&cluster);
    assert_eq!(
        (canary.current_replicas, canary.updated_replicas),
        (Some(2), Some(1))
    );
    change(
        &cluster,
        json!({"updateStrategy": {"rollingUpdate": {"partition": 0}}}),
    );
    without_agents().await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1! db-2=v2");
    cluster.settle(LIMIT).await;
    assert_eq!(status(&cluster).current_revision, canary.update_revision);
}

#[tokio::test(start_paused = true)]
async fn a_broken_template_stops_at_max_unavailable_and_rolls_back() {
    let strategy = json!({"rollingUpdate": {"maxUnavailable": "90%"}});
    let cluster = running(json!({"podManagementPolicy": "Parallel", "updateStrategy": strategy})).await;
    let untouched = cluster.api.one::<Pod>("default", "db-0");
    set_image(&cluster, "bad");
    cluster.settle_with(LIMIT, |pod| image(pod) != "bad").await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=bad db-2=bad");
    set_image(&cluster, "v1");
    cluster.settle_with(LIMIT, |pod| image(pod) != "bad").await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1 db-2=v1");
    assert_eq!(cluster.api.one::<Pod>("default", "db-0"), untouched);
    assert_eq!(revisions(&cluster), [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn on_delete_updates_only_deleted_pods_and_history_keeps_revisions_in_use() {
    let cluster = running(json!({"updateStrategy": {"type": "OnDelete"}, "revisionHistoryLimit": 1})).await;
    for image in ["v2", "v3", "v4"] {
        set_image(&cluster, image);
        without_agents().await;
    }
    remove_pod(&cluster, "db-0");
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "db-0=v4 db-1=v1 db-2=v1");
    assert_eq!(revisions(&cluster), [1, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_recreated_set_adopts_its_pods_without_restarting_them() {
    let cluster = running(json!({})).await;
    let uids = || -> Vec<String> {
        cluster
            .api
            .all::<Pod>()
            .iter()
            .map(|p| p.uid().to_owned())
            .collect()
    };
    let before = uids();
    let orphan = DeleteOptions {
        propagation: Some("Orphan"),
        ..DeleteOptions::default()
    };
    cluster.api.remove::<StatefulSet>("default", "db", &orphan);
    cluster.settle(LIMIT).await;
    cluster.api.put::<StatefulSet>(stateful_set(&json!({})));
    cluster.settle(LIMIT).await;
    assert_eq!(uids(), before);
    assert_eq!(
        (status(&cluster).updated_replicas, revisions(&cluster)),
        (Some(3), vec![1])
    );
}

#[tokio::test(start_paused = true)]
async fn a_taken_revision_name_counts_as_a_collision() {
    let taken = status(&running(json!({})).await).update_revision;
    let mut cluster = Cluster::new();
    cluster
        .api
        .put::<ControllerRevision>(json!({"metadata": {"namespace": "default", "name": taken}, "data": {}}));
    cluster
        .api
        .put::<StatefulSet>(stateful_set(&json!({"replicas": 0})));
    cluster.start();
    without_agents().await;
    assert_eq!(status(&cluster).collision_count, Some(1));
    assert_ne!(status(&cluster).update_revision, taken);
}

#[tokio::test(start_paused = true)]
async fn claims_follow_the_retention_policy() {
    for (when_scaled, when_deleted, after_scaling, after_deletion) in [
        ("Retain", "Retain", 3, 3),
        ("Delete", "Retain", 1, 1),
        ("Retain", "Delete", 3, 0),
        ("Delete", "Delete", 1, 0),
    ] {
        let cluster = running(with_claims(when_scaled, when_deleted)).await;
        let before = cluster
            .api
            .one::<PersistentVolumeClaim>("default", "data-db-0")
            .unwrap();
        remove_pod(&cluster, "db-0");
        change(&cluster, json!({"replicas": 1}));
        cluster.settle(LIMIT).await;
        assert_eq!(
            claims(&cluster).len(),
            after_scaling,
            "{when_scaled} {when_deleted}"
        );
        assert_eq!(cluster.api.all::<PersistentVolumeClaim>()[0].uid(), before.uid());
        cluster
            .api
            .remove::<StatefulSet>("default", "db", &DeleteOptions::default());
        cluster.settle(LIMIT).await;
        assert_eq!(
            claims(&cluster).len(),
            after_deletion,
            "{when_scaled} {when_deleted}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_to_retain_protects_claims_without_a_pod() {
    let cluster = running(with_claims("Retain", "Delete")).await;
    for spec in [json!({"replicas": 1}), with_claims("Retain", "Retain")] {
        change(&cluster, spec);
        cluster.settle(LIMIT).await;
    }
    cluster
        .api
        .remove::<StatefulSet>("default", "db", &DeleteOptions::default());
    cluster.settle(LIMIT).await;
    assert_eq!(claims(&cluster), ["data-db-0", "data-db-1", "data-db-2"]);
}

#[tokio::test(start_paused = true)]
async fn no_pod_is_created_on_a_terminating_claim() {
    let cluster = running(with_claims("Retain", "Retain")).await;
    let set_finalizers = |list: Value| {
        cluster
            .api
            .change::<PersistentVolumeClaim>("default", "data-db-2", |c| c["metadata"]["finalizers"] = list);
    };
    set_finalizers(json!(["example.com/hold"]));
    cluster
        .api
        .remove::<PersistentVolumeClaim>("default", "data-db-2", &DeleteOptions::default());
    remove_pod(&cluster, "db-2");
    cluster.settle(LIMIT).await;
    assert_eq!(summary(&cluster), "db-0=v1 db-1=v1");
    set_finalizers(json!([]));
    cluster.settle(LIMIT).await;
    assert_eq!(
        (summary(&cluster).as_str(), claims(&cluster).len()),
        ("db-0=v1 db-1=v1 db-2=v1", 3)
    );
}

#[tokio::test(start_paused = true)]
async fn killed_after_any_write_a_rollout_with_scale_down_ends_the_same() {
    let (pods, claims, revisions, _) = kill_at_every_write(
        async || running(with_claims("Delete", "Retain")).await,
        |cluster| {
            set_image(cluster, "v2");
            change(cluster, json!({"replicas": 2}));
        },
        |cluster| {
            (
                summary(cluster),
                claims(cluster),
                revisions(cluster),
                status(cluster),
            )
        },
    )
    .await;
    assert_eq!(pods, "db-0=v2 db-1=v2");
    assert_eq!(
        (claims, revisions),
        (vec!["data-db-0".into(), "data-db-1".into()], vec![1, 2])
    );
}

#[tokio::test(start_paused = true)]
async fn a_scale_down_that_waits_deletes_no_claim() {
    let cluster = running(with_claims("Delete", "Retain")).await;
    remove_pod(&cluster, "db-0");
    cluster.settle_with(LIMIT, |_| false).await;
    change(&cluster, json!({"replicas": 2}));
    without_agents().await;
    remove_pod(&cluster, "db-2");
    cluster.settle_with(LIMIT, |_| false).await;
    assert_eq!(claims(&cluster).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn claims_stay_with_the_controller_that_their_template_names() {
    let mut spec = with_claims("Delete", "Delete");
    spec["volumeClaimTemplates"][0]["metadata"]["ownerReferences"] = json!([{"apiVersion": "example.org/v1", "kind": "StatefulSet", "name": "db", "uid": "other", "controller": true}]);
    let cluster = running(spec).await;
    cluster
        .api
        .remove::<StatefulSet>("default", "db", &DeleteOptions::default());
    cluster.settle(LIMIT).await;
    assert_eq!(claims(&cluster).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_terminating_pod_counts_while_it_is_ready() {
    let cluster = running(json!({})).await;
    remove_pod(&cluster, "db-0");
    without_agents().await;
    let status = status(&cluster);
    assert_eq!(
        [
            status.ready_replicas,
            status.available_replicas,
            status.current_replicas
        ],
        [Some(3), Some(3), Some(2)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_default_or_zero_value_in_the_template_starts_no_rollout() {
    let cluster = running(json!({})).await;
    cluster.api.change::<StatefulSet>("default", "db", |set| {
        merge(
            &mut set["spec"]["template"],
            &json!({"dnsPolicy": "ClusterFirst", "hostPID": false}),
        );
    });
    cluster.settle(LIMIT).await;
    assert_eq!(revisions(&cluster), [1]);
}

#[tokio::test(start_paused = true)]
async fn sleep_deletes_no_claim_whatever_the_retention_policy() {
    let cluster = running(with_claims("Delete", "Delete")).await;
    let before = claims(&cluster);
    assert!(!before.is_empty());
    cluster.api.change::<StatefulSet>("default", "db", |set| {
        set["metadata"]["annotations"][skiff_protocol::sleep::SAVED_REPLICAS] = json!("3");
        set["spec"]["replicas"] = json!(0);
    });
    cluster.settle(LIMIT).await;
    assert_eq!((summary(&cluster), claims(&cluster)), (String::new(), before));
}

#[tokio::test(start_paused = true)]
async fn pods_are_labelled_with_their_identity_and_the_status_counts_them() {
    let cluster = running(json!({})).await;
    let status = status(&cluster);
    assert_eq!((status.replicas, status.observed_generation), (3, Some(1)));
    let pod: Pod = cluster.api.one("default", "db-2").unwrap();
    assert_eq!(
        json!(pod.labels()),
        json!({"app": "db", "apps.kubernetes.io/pod-index": "2", "statefulset.kubernetes.io/pod-name": "db-2",
            "controller-revision-hash": status.update_revision})
    );
}
