//! Tests that a cause stays while it recurs, and goes when it is fixed.

use serde_json::{Value, json};
use skiff_protocol::messages::{FailedProbe, UnexpectedJob};

use crate::{
    object::MANUAL_RUN,
    tests::{ago, diagnose_namespace},
};

fn event(reason: &str, message: impl ToString, age: i64) -> Value {
    json!({"metadata": {"namespace": "n", "name": reason}, "reason": reason, "message": message.to_string(), "lastTimestamp": ago(age),
        "involvedObject": {"uid": "u", "fieldPath": "spec.containers{c}", "resourceVersion": "1"}})
}

/// Returns a ready pod that has run for `running` seconds, after a run of `previous` seconds that ended 10 s
/// earlier.
fn restarted(running: i64, previous: i64, exit_code: i64) -> Value {
    let last = json!({"exitCode": exit_code, "startedAt": ago(running + 10 + previous), "finishedAt": ago(running + 10)});
    json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [
            {"name": "c", "ready": true, "restartCount": 2, "state": {"running": {"startedAt": ago(running)}}, "lastState": {"terminated": last}}]}})
}

async fn diagnose(pod: Value, events: &[Value]) -> String {
    diagnose_namespace("n", json!({"pods": [pod], "events": events, "log": ""}))
        .await
        .join("\n")
}

#[tokio::test]
async fn a_crash_loop_is_reported_until_a_run_clearly_outlasts_the_previous_one() {
    let back_off = [event("BackOff", "Back-off restarting failed container c", 3000)];
    for exit_code in [0, 1] {
        for period in [1, 45, 500] {
            for (running, is_reported) in [(0, true), (period, true), (2 * period + 40, false)] {
                let text = diagnose(restarted(running, period, exit_code), &back_off).await;
                assert_eq!(
                    text.contains("Restarting"),
                    is_reported,
                    "{period} {running}: {text}"
                );
            }
        }
    }
    // Neither a restart from outside nor the end of a long run is a crash loop.
    for (previous, events) in [(45, &[][..]), (700, &back_off)] {
        let text = diagnose(restarted(40, previous, 137), events).await;
        assert!(text.starts_with("No problems"), "{text}");
    }
}

#[tokio::test]
async fn a_first_crash_counts_unless_it_was_at_the_start_and_the_end_of_a_node_never_does() {
    for (previous, restarts, reason, is_reported) in [
        (45, 1, "Error", true),
        (2, 1, "Error", false),
        (45, 2, "ContainerStatusUnknown", false),
    ] {
        let mut pod = restarted(20, previous, 1);
        let status = &mut pod["status"]["containerStatuses"][0];
        status["restartCount"] = restarts.into();
        status["lastState"]["terminated"]["reason"] = reason.into();
        let text = diagnose(pod, &[event("BackOff", "Back-off", 3000)]).await;
        assert_eq!(text.contains("Restarting"), is_reported, "{text}");
    }
}

#[tokio::test]
async fn a_clue_begins_with_a_whole_word() {
    let log = format!("{} a connection refused\nfatal", "password".repeat(50));
    let lines = diagnose_namespace("n", json!({"pods": [restarted(5, 5, 1)], "log": log})).await;
    assert!(
        lines.concat().contains("The log has \"a connection refused\""),
        "{lines:?}"
    );
}

#[tokio::test]
async fn a_warning_from_before_the_current_run_is_not_shown() {
    for reason in [
        "FailedMount",
        "FailedAttachVolume",
        "FailedCreatePodSandBox",
        "ImageNotResolved",
        "RegistryUnavailable",
    ] {
        for (age, is_shown) in [(100, false), (0, true)] {
            let text = diagnose(restarted(5, 5, 1), &[event(reason, "the cause", age)]).await;
            assert_eq!(text.contains(reason), is_shown, "{text}");
        }
    }
    let mut pulling = restarted(0, 0, 0);
    pulling["status"] = json!({"containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "ErrImagePull", "message": "no"}}}]});
    let text = diagnose(pulling, &[event("FailedMount", "the cause", 5)]).await;
    assert!(
        text.contains("ErrImagePull") && !text.contains("FailedMount"),
        "{text}"
    );
}

#[tokio::test]
async fn only_a_probe_that_stops_containers_explains_an_exit() {
    for (kind, is_cause) in [("Liveness", true), ("Readiness", false)] {
        let message = format!(
            "(combined from similar events): {}",
            FailedProbe {
                kind,
                result: "failed: no"
            }
        );
        let text = diagnose(restarted(5, 5, 137), &[event("Unhealthy", message, 0)]).await;
        assert_eq!(text.contains("Try: Check the probe"), is_cause, "{text}");
    }
}

#[tokio::test]
async fn a_job_that_a_user_has_started_is_no_problem_of_its_cron_job() {
    let cron_job = json!({"metadata": {"name": "c", "namespace": "n", "uid": "u", "resourceVersion": "1"}});
    let job = |annotations| json!([{"metadata": {"name": "j", "namespace": "n", "uid": "j", "annotations": annotations}}]);
    for (jobs, is_shown) in [
        (job(json!({})), true),
        (job(json!({MANUAL_RUN: "manual"})), false),
        (json!([]), false),
    ] {
        let answers = json!({"cronjobs": [cron_job], "jobs": jobs, "events": [event("UnexpectedJob", UnexpectedJob("j"), 0)]});
        let text = diagnose_namespace("n", answers).await.join("\n");
        assert_eq!(text.contains("UnexpectedJob"), is_shown, "{text}");
    }
}
