use std::time::Duration;

use k8s_openapi::api::{
    batch::v1::{Job, JobStatus},
    core::v1::Pod,
};
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;

use super::{
    conditions, pod,
    policy::{self, Action},
    tracker::Tracker,
};
use crate::{
    DeleteOptions,
    machinery::{Key, Object, cache::Cache},
    testing::Cluster,
};

/// Starts the controllers with the Job `j`, whose pods are bound to `n1` and take 30 s to terminate.
fn start(mut spec: Value) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    spec["selector"] = json!({"matchLabels": {"job": "j"}});
    spec["template"] = json!({
        "metadata": {"labels": {"job": "j"}},
        "spec": {"nodeName": "n1", "terminationGracePeriodSeconds": 30, "restartPolicy": "OnFailure", "containers": [{"name": "c"}]},
    });
    cluster
        .api
        .put::<Job>(json!({"metadata": {"namespace": "default", "name": "j"}, "spec": spec}));
    cluster.start();
    cluster
}

/// Lets time pass with a live node. Terminating pods are killed at the end of each second.
async fn wait(cluster: &Cluster, seconds: u32) {
    for _ in 0..seconds {
        pause().await;
        tokio::time::sleep(Duration::from_millis(800)).await;
        cluster.beat("n1");
        for pod in cluster.api.all::<Pod>().iter().filter(|pod| pod.is_terminating()) {
            if !pod.has_ended() {
                exit(cluster, pod, 137);
            }
            delete(cluster, pod, 0);
        }
        pause().await;
    }
}

/// Lets the controllers react.
async fn pause() {
    tokio::time::sleep(Duration::from_millis(100)).await;
}

fn delete(cluster: &Cluster, pod: &Pod, grace_seconds: i64) {
    let options = DeleteOptions {
        grace_seconds: Some(grace_seconds),
        ..DeleteOptions::default()
    };
    cluster.api.remove::<Pod>("default", pod.name(), &options);
}

fn set_container(cluster: &Cluster, pod: &Pod, phase: &str, restarts: i32, state: Value) {
    let container = json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": restarts, "state": state});
    cluster.api.change::<Pod>("default", pod.name(), |pod| {
        pod["status"] = json!({"phase": phase, "containerStatuses": [container]});
    });
}

fn exit(cluster: &Cluster, pod: &Pod, code: i32) {
    let state = json!({"terminated": {"exitCode": code, "finishedAt": cluster.time()}});
    set_container(
        cluster,
        pod,
        if code == 0 { "Succeeded" } else { "Failed" },
        0,
        state,
    );
}

fn active(cluster: &Cluster) -> Vec<Pod> {
    let mut all = cluster.api.all::<Pod>();
    all.retain(|pod| !pod.has_ended() && !pod.is_terminating());
    all
}

fn job(cluster: &Cluster) -> Job {
    cluster.api.one("default", "j").unwrap()
}

fn status(cluster: &Cluster) -> JobStatus {
    job(cluster).status.unwrap_or_default()
}

/// The terminal condition with its reason, and the counters.
fn summary(cluster: &Cluster) -> String {
    let job = job(cluster);
    let status = status(cluster);
    let state = conditions::terminal(&job).map_or("Running", |c| c.reason.as_deref().unwrap());
    format!(
        "{state} {}/{}",
        status.succeeded.unwrap_or(0),
        status.failed.unwrap_or(0)
    )
}

fn set_spec(cluster: &Cluster, field: &str, value: Value) {
    cluster
        .api
        .change::<Job>("default", "j", |job| job["spec"][field] = value);
}

/// Ends pods with the exit code that `code` gives, until the Job finishes or the API dies.
async fn run(cluster: &Cluster, mut code: impl FnMut(&Pod) -> Option<i32>) {
    for _ in 0..200 {
        wait(cluster, 1).await;
        if conditions::is_finished(&job(cluster)) || cluster.api.is_dead() {
            return;
        }
        for pod in active(cluster) {
            code(&pod).into_iter().for_each(|code| exit(cluster, &pod, code));
        }
    }
    panic!("the Job has not finished: {:?}", status(cluster));
}

fn index(pod: &Pod) -> &str {
    &pod.annotations()[pod::INDEX]
}

#[tokio::test(start_paused = true)]
async fn failures_are_retried_with_doubling_delays_up_to_the_limit() {
    let cluster = start(json!({"completions": 1, "backoffLimit": 2}));
    run(&cluster, |_| Some(1)).await;
    assert_eq!(summary(&cluster), "BackoffLimitExceeded 0/3");
    let created = |pod: &Pod| pod.metadata.creation_timestamp.as_ref().unwrap().0.as_second();
    let all = cluster.api.all::<Pod>();
    let delays: Vec<i64> = all
        .windows(2)
        .map(|pair| created(&pair[1]) - pod::finish_time(&pair[0]).as_second())
        .collect();
    assert_eq!(delays, [10, 20]);
}

#[tokio::test(start_paused = true)]
async fn quick_successes_are_replaced_at_once_and_counted_together_but_the_last_does_not_wait() {
    let cluster = start(json!({"completions": 6}));
    let succeed = async || {
        let [pod] = active(&cluster).try_into().unwrap();
        exit(&cluster, &pod, 0);
        pause().await;
    };
    pause().await;
    succeed().await;
    let first = status(&cluster);
    for _ in 0..3 {
        succeed().await;
    }
    assert_eq!(status(&cluster), first);
    wait(&cluster, 1).await;
    assert_eq!(summary(&cluster), "Running 4/0");
    succeed().await;
    succeed().await;
    assert_eq!(summary(&cluster), "CompletionsReached 6/0");
}

#[tokio::test(start_paused = true)]
async fn container_restarts_count_towards_the_limit() {
    let cluster = start(json!({"completions": 1, "backoffLimit": 2}));
    pause().await;
    set_container(&cluster, &active(&cluster)[0], "Running", 2, json!({}));
    wait(&cluster, 2).await;
    assert_eq!(summary(&cluster), "BackoffLimitExceeded 0/1");
}

#[tokio::test(start_paused = true)]
async fn a_work_queue_starts_no_pods_after_the_first_success() {
    let cluster = start(json!({"parallelism": 2}));
    pause().await;
    exit(&cluster, &active(&cluster)[0], 0);
    wait(&cluster, 1).await;
    assert_eq!(
        (summary(&cluster), active(&cluster).len()),
        ("Running 1/0".into(), 1)
    );
    run(&cluster, |_| Some(1)).await;
    assert_eq!(summary(&cluster), "CompletionsReached 1/1");
}

#[tokio::test(start_paused = true)]
async fn the_pod_failure_policy_ignores_failures_or_fails_the_job() {
    let rule = |action, code| json!({"action": action, "onExitCodes": {"operator": "In", "values": [code]}});
    let rules = [rule("Ignore", 7), rule("FailJob", 42)];
    let cluster = start(json!({"completions": 1, "backoffLimit": 0, "podFailurePolicy": {"rules": rules}}));
    let mut codes = [7, 7, 42].into_iter();
    run(&cluster, |_| codes.next()).await;
    assert_eq!(summary(&cluster), "PodFailurePolicy 0/1");
    let message = conditions::terminal(&job(&cluster))
        .unwrap()
        .message
        .clone()
        .unwrap();
    assert!(
        message.ends_with("failed with exit code 42 matching FailJob rule at index 1"),
        "{message}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_replacement_policy_decides_whether_a_terminating_pod_is_replaced() {
    for (policy, replacements) in [("TerminatingOrFailed", 1), ("Failed", 0)] {
        let mut cluster = start(json!({"completions": 1, "podReplacementPolicy": policy}));
        pause().await;
        delete(&cluster, &active(&cluster)[0], 30);
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(
            (active(&cluster).len(), status(&cluster).terminating),
            (replacements, Some(1))
        );
        run(&cluster, |_| Some(0)).await;
        assert_eq!(summary(&cluster), "CompletionsReached 1/1");
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn suspending_deletes_pods_without_failures_and_restarts_the_deadline() {
    let cluster = start(json!({"completions": 2, "parallelism": 2, "activeDeadlineSeconds": 10}));
    wait(&cluster, 8).await;
    set_spec(&cluster, "suspend", json!(true));
    wait(&cluster, 20).await;
    assert!(cluster.api.all::<Pod>().is_empty());
    set_spec(&cluster, "suspend", json!(false));
    wait(&cluster, 8).await;
    assert_eq!(
        (summary(&cluster), active(&cluster).len()),
        ("Running 0/0".into(), 2)
    );
    wait(&cluster, 4).await;
    assert_eq!(summary(&cluster), "DeadlineExceeded 0/2");
}

#[tokio::test(start_paused = true)]
async fn an_indexed_job_shrinks_and_grows() {
    let cluster = start(json!({"completionMode": "Indexed", "completions": 4, "parallelism": 4}));
    pause().await;
    exit(&cluster, &active(&cluster)[3], 0);
    for (size, indexes, succeeded) in [(4, "012", Some(1)), (2, "01", None), (4, "0123", None)] {
        set_spec(&cluster, "completions", json!(size));
        set_spec(&cluster, "parallelism", json!(size));
        wait(&cluster, 2).await;
        assert_eq!(active(&cluster).iter().map(index).collect::<String>(), indexes);
        assert_eq!(
            (status(&cluster).succeeded, status(&cluster).failed),
            (succeeded, None)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_of_another_controller_is_left_alone() {
    let cluster = start(json!({"completions": 1, "managedBy": "example.com/queue"}));
    wait(&cluster, 1).await;
    assert!(job(&cluster).status.is_none() && active(&cluster).is_empty());
}

#[tokio::test(start_paused = true)]
async fn pods_lose_the_finalizer_however_the_job_is_deleted() {
    for (propagation, left) in [("Background", 0), ("Foreground", 0), ("Orphan", 2)] {
        let mut cluster = start(json!({"parallelism": 2}));
        wait(&cluster, 1).await;
        cluster.stop().await;
        let options = DeleteOptions {
            propagation: Some(propagation),
            ..DeleteOptions::default()
        };
        cluster.api.remove::<Job>("default", "j", &options);
        cluster.start();
        wait(&cluster, 3).await;
        let pods = cluster.api.all::<Pod>();
        assert!(cluster.api.all::<Job>().is_empty(), "{propagation}");
        assert!(
            pods.len() == left && !pods.iter().any(pod::is_tracked),
            "{propagation}"
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn orphans_are_adopted_and_relabelled_pods_released() {
    let cluster = start(json!({"completions": 1}));
    pause().await;
    let name = active(&cluster)[0].name().to_owned();
    for (field, value, is_owned) in [("ownerReferences", json!([]), true), ("labels", json!({}), false)] {
        cluster
            .api
            .change::<Pod>("default", &name, |pod| pod["metadata"][field] = value);
        wait(&cluster, 1).await;
        let pod = cluster.api.one::<Pod>("default", &name).unwrap();
        assert_eq!(
            (pod.controller().is_some(), pod::is_tracked(&pod)),
            (is_owned, is_owned)
        );
    }
    assert_eq!(active(&cluster).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_pod_that_was_never_bound_fails_and_is_counted() {
    let cluster = start(json!({"completions": 1, "podReplacementPolicy": "Failed"}));
    pause().await;
    let pod = &active(&cluster)[0];
    cluster
        .api
        .change::<Pod>("default", pod.name(), |pod| pod["spec"]["nodeName"] = Value::Null);
    delete(&cluster, pod, 0);
    pause().await;
    assert_eq!(
        (summary(&cluster), cluster.api.all::<Pod>().len()),
        ("Running 0/1".into(), 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_finished_job_and_its_pods_are_deleted_after_the_ttl_despite_a_restart() {
    for writes in 1..8 {
        let mut cluster = start(json!({"completions": 1, "ttlSecondsAfterFinished": 5}));
        run(&cluster, |_| Some(0)).await;
        wait(&cluster, 3).await;
        assert!(!job(&cluster).is_terminating());
        cluster.api.die_after(Some(writes));
        wait(&cluster, 3).await;
        cluster.restart().await;
        wait(&cluster, 3).await;
        assert!(cluster.api.all::<Job>().is_empty() && cluster.api.all::<Pod>().is_empty());
        cluster.stop().await;
    }
}

/// Kills the controllers after each write in turn. Pods that have finished by then are deleted while there is
/// no leader.
async fn assert_exact(
    spec: Value,
    code: fn(&Pod, usize) -> Option<i32>,
    expected: &str,
    expected_exits: usize,
) {
    for writes in 1.. {
        let mut cluster = start(spec.clone());
        cluster.api.die_after(Some(writes));
        let mut exits = 0;
        let mut code = |pod: &Pod| code(pod, exits).inspect(|_| exits += 1);
        run(&cluster, &mut code).await;
        let survived = !cluster.api.is_dead();
        for pod in cluster.api.all::<Pod>().iter().filter(|pod| pod.has_ended()) {
            delete(&cluster, pod, 0);
        }
        cluster.restart().await;
        run(&cluster, &mut code).await;
        assert_eq!(
            (summary(&cluster).as_str(), exits),
            (expected, expected_exits),
            "killed after {writes} writes"
        );
        assert!(!cluster.api.all::<Pod>().iter().any(pod::is_tracked));
        cluster.stop().await;
        if survived {
            assert!(writes > 10);
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn killed_after_any_write_it_counts_each_pod_once() {
    let spec = json!({"completions": 3, "parallelism": 2});
    assert_exact(
        spec,
        |_, exits| Some((exits == 1).into()),
        "CompletionsReached 3/1",
        4,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn killed_after_any_write_it_keeps_the_failure_count_of_each_index() {
    let spec =
        json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 1});
    assert_exact(
        spec,
        |pod, _| Some((index(pod) == "1").into()),
        "FailedIndexes 1/2",
        3,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn killed_after_any_write_it_does_not_count_pods_that_the_success_policy_ends() {
    let policy = json!({"rules": [{"succeededIndexes": "0"}]});
    let spec =
        json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3, "successPolicy": policy});
    assert_exact(
        spec,
        |pod, _| (index(pod) == "0").then_some(0),
        "SuccessPolicy 1/0",
        1,
    )
    .await;
}

#[test]
fn counted_pods_are_read_only_once() {
    let cache = Cache::<Pod>::default();
    let tracker = Tracker::default();
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "j", "controller": true});
    for i in 1..=100 {
        let pod = json!({
            "metadata": {"namespace": "n", "name": format!("p{i}"), "resourceVersion": i.to_string(), "ownerReferences": [owner]},
            "status": {"phase": if i <= 3 { "Running" } else { "Succeeded" }},
        });
        tracker.add(&cache.written(&pod).unwrap());
    }
    let read = || tracker.pods(&Key::new("n", "j"), &cache).len();
    assert_eq!([read(), read()], [100, 3]);
}

#[test]
fn a_failure_rule_matches_by_container_exit_code_or_condition() {
    let container = |name: &str, code: i32| {
        json!({"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": code}}})
    };
    let status = json!({"containerStatuses": [container("a", 1), container("b", 2)],
        "conditions": [{"type": "DisruptionTarget", "status": "True"}]});
    let pod: Pod = serde_json::from_value(json!({"status": status})).unwrap();
    let codes = |name: &str, operator: &str| json!({"onExitCodes": {"containerName": name, "operator": operator, "values": [1]}});
    let condition =
        |type_: &str, status: &str| json!({"onPodConditions": [{"type": type_, "status": status}]});
    for (mut rule, expected) in [
        (codes("a", "In"), Action::FailIndex),
        (codes("b", "In"), Action::Count),
        (codes("a", "NotIn"), Action::Count),
        (codes("b", "NotIn"), Action::FailIndex),
        (condition("DisruptionTarget", "True"), Action::FailIndex),
        (condition("DisruptionTarget", "False"), Action::Count),
        (condition("Other", "True"), Action::Count),
    ] {
        rule["action"] = json!("FailIndex");
        let spec =
            serde_json::from_value(json!({"template": {}, "podFailurePolicy": {"rules": [rule]}})).unwrap();
        assert_eq!(policy::action(&spec, &pod), expected, "{rule}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_index_keeps_its_failure_counts_and_too_many_failed_indexes_fail_the_job() {
    let ignore = json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": [7]}});
    let cluster = start(
        json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2,
        "backoffLimitPerIndex": 1, "maxFailedIndexes": 0, "podFailurePolicy": {"rules": [ignore]}}),
    );
    let mut codes = [7, 1, 1].into_iter();
    let mut last = Value::Null;
    run(&cluster, |pod| {
        if index(pod) == "0" {
            return None;
        }
        last = json!(pod.metadata);
        codes.next()
    })
    .await;
    assert_eq!(summary(&cluster), "MaxFailedIndexesExceeded 0/3");
    assert_eq!(status(&cluster).failed_indexes.as_deref(), Some("1"));
    assert_eq!(last["labels"]["batch.kubernetes.io/job-completion-index"], "1");
    assert_eq!(
        last["annotations"],
        json!({"batch.kubernetes.io/job-completion-index": "1", "batch.kubernetes.io/job-index-failure-count": "1",
            "batch.kubernetes.io/job-index-ignored-failure-count": "1"})
    );
}

#[tokio::test(start_paused = true)]
async fn enough_successes_complete_a_job_and_its_status_says_when() {
    let policy = json!({"rules": [{"succeededCount": 2}]});
    let cluster = start(
        json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3, "successPolicy": policy}),
    );
    let started = cluster.time();
    wait(&cluster, 2).await;
    assert_eq!(status(&cluster).active, Some(3));
    run(&cluster, |pod| (index(pod) != "1").then_some(0)).await;
    assert_eq!(summary(&cluster), "SuccessPolicy 2/0");
    let status = json!(status(&cluster));
    assert_eq!(status["completedIndexes"], "0,2");
    assert_eq!(status["startTime"], started);
    let completed = status["completionTime"].as_str().unwrap();
    assert!(completed > started.as_str());
    assert_eq!(
        status["conditions"][1],
        json!({"type": "Complete", "status": "True", "reason": "SuccessPolicy", "message": "Matched rules at index 0",
            "lastProbeTime": completed, "lastTransitionTime": completed})
    );
}
