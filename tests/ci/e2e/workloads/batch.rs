//! Jobs and CronJobs.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::{
    batch::v1::{CronJob, Job, JobStatus},
    core::v1::Pod,
};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, Role, User, eventually, shell_pod};

use crate::{has, has_columns, same};

skiff_tests::cases! {
    shared:
        an_indexed_job_with_a_sidecar_completes_and_expires,
        a_failure_policy_fails_the_job_and_ends_its_other_pods,
        deleted_pods_count_as_failed_unless_the_job_was_suspended,
        a_cron_job_runs_keeps_its_history_and_can_be_started_by_hand;
    ordinary:
        counts_are_exact_when_the_server_is_killed,
        each_pod_runs_once_when_the_agent_is_killed;
}

/// The Job `j`, whose pods run a shell script.
fn job(cluster: &Cluster, mut spec: Value, script: &str) -> Result<Value> {
    spec["template"]["spec"] = shell_pod("j", &cluster.image("v1")?, script)["spec"].take();
    Ok(json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"}, "spec": spec}))
}

fn wait_status(ns: &Namespace<'_>, what: &str, holds: impl Fn(&JobStatus) -> bool) -> Result<JobStatus> {
    let job = ns.wait::<Job>("j", what, |job| {
        job.and_then(|job| job.status.as_ref()).is_some_and(&holds)
    })?;
    job.and_then(|job| job.status).context("the status")
}

fn wait_condition(ns: &Namespace<'_>, type_: &str) -> Result<JobStatus> {
    wait_status(ns, type_, |status| {
        status.conditions.iter().flatten().any(|c| c.type_ == type_)
    })
}

fn patch(ns: &Namespace<'_>, object: &str, spec: Value) -> Result<String> {
    ns.kubectl(["patch", object, "-p", &json!({"spec": spec}).to_string()])
        .succeeds()
}

fn an_indexed_job_with_a_sidecar_completes_and_expires(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let spec = json!({"completionMode": "Indexed", "completions": 3, "parallelism": 2});
    let mut job = job(cluster, spec, "echo $JOB_COMPLETION_INDEX on $(hostname)")?;
    job["spec"]["template"]["spec"]["initContainers"] =
        json!([{"name": "sidecar", "image": cluster.image("v1")?, "restartPolicy": "Always"}]);
    ns.apply(&[job])?;
    let status = wait_condition(&ns, "Complete")?;
    same(
        (status.completed_indexes.as_deref(), status.failed),
        (Some("0-2"), None),
    )?;
    has(
        &ns.kubectl("logs -l job-name=j -c main").succeeds()?,
        &["0 on j-0", "1 on j-1", "2 on j-2"],
    )?;
    let table = ns
        .kubectl("get jobs --field-selector status.successful=3")
        .succeeds()?;
    has_columns(&table, "NAME,STATUS,COMPLETIONS,DURATION,AGE")?;
    has(&table, &["Complete", "3/3"])?;
    patch(&ns, "job/j", json!({"ttlSecondsAfterFinished": 0}))?;
    ns.wait_gone::<Job>("j")?;
    same(ns.pods("job-name=j")?.len(), 0)
}

fn a_failure_policy_fails_the_job_and_ends_its_other_pods(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let rule = json!({"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}});
    let spec = json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2, "podFailurePolicy": {"rules": [rule]}});
    ns.apply(&[job(
        cluster,
        spec,
        "test $JOB_COMPLETION_INDEX = 0 && exit 42; sleep 1000",
    )?])?;
    let status = wait_condition(&ns, "Failed")?;
    same(
        (status.failed, status.active, status.terminating),
        (Some(2), None, Some(0)),
    )?;
    eventually("the event", || {
        has(
            &ns.kubectl("events --for job/j").succeeds()?,
            &["PodFailurePolicy", "exit code 42"],
        )
    })
}

fn deleted_pods_count_as_failed_unless_the_job_was_suspended(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    // With this policy a pod is counted only when its node has reported a terminal phase.
    let spec = json!({"parallelism": 3, "podReplacementPolicy": "Failed"});
    ns.apply(&[job(cluster, spec, "sleep 1000")?])?;
    wait_status(&ns, "to be ready", |status| status.ready == Some(3))?;
    let pods = ns.pods("job-name=j")?;
    ns.kubectl(["delete", "pod", &pods[0], "--wait=false"])
        .succeeds()?;
    ns.kubectl(["delete", "pod", &pods[1], "--wait=false", "--force"])
        .succeeds()?;
    patch(&ns, "job/j", json!({"suspend": true}))?;
    pods.iter().try_for_each(|pod| ns.wait_gone::<Pod>(pod))?;
    let status = wait_status(&ns, "to count its pods", |status| {
        status.active.is_none()
            && status.terminating == Some(0)
            && status.uncounted_terminated_pods == Some(Default::default())
    })?;
    same(status.failed, Some(2))?;
    has(&ns.kubectl("get job j").succeeds()?, &["Suspended"])
}

fn a_cron_job_runs_keeps_its_history_and_can_be_started_by_hand(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let spec = json!({
        "schedule": "@every 1s", "timeZone": "Asia/Tokyo", "concurrencyPolicy": "Forbid", "successfulJobsHistoryLimit": 1,
        "jobTemplate": {"spec": job(cluster, json!({}), "echo done")?["spec"]},
    });
    ns.apply(&[
        json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "c"}, "spec": spec}),
    ])?;
    eventually("the first Job to be pruned", || {
        has(
            &ns.kubectl("events --for cronjob/c").succeeds()?,
            &["Saw completed job: c-", "Deleted job c-"],
        )
    })?;
    has(&patch(&ns, "cronjob/c", json!({"suspend": true}))?, &["patched"])?;
    ns.wait::<CronJob>("c", "to be idle", |cron| {
        let status = cron.and_then(|cron| cron.status.as_ref());
        status.is_some_and(|status| status.active.is_none() && status.last_successful_time.is_some())
    })?;
    has_columns(
        &ns.kubectl("get cronjobs").succeeds()?,
        "NAME,SCHEDULE,TIMEZONE,SUSPEND,ACTIVE,LAST SCHEDULE,AGE",
    )?;
    patch(&ns, "cronjob/c", json!({"successfulJobsHistoryLimit": 9}))?;
    ns.kubectl("create job j --from=cronjob/c").succeeds()?;
    wait_condition(&ns, "Complete")?;
    same(ns.kubectl("logs job/j").succeeds()?.trim(), "done")?;
    ns.kubectl("delete cronjob c").succeeds()?;
    ns.wait_gone::<Job>("j")
}

fn counts_are_exact_when_the_server_is_killed(user: User) -> Result<()> {
    const COMPLETIONS: i32 = 30;
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    ns.apply(&[job(
        &cluster,
        json!({"completions": COMPLETIONS, "parallelism": 3}),
        "true",
    )?])?;
    for succeeded in [3, 12] {
        wait_status(&ns, "to progress", |status| status.succeeded >= Some(succeeded))?;
        let server = cluster.processes_with(Role::Server).pop().context("a server")?;
        server.kill();
        eventually("the server to be back", || {
            ensure!(!server.is_alive(), "the killed server still runs");
            cluster.kubectl("get --raw /readyz").succeeds()
        })?;
    }
    let status = wait_condition(&ns, "Complete")?;
    same((status.succeeded, status.failed), (Some(COMPLETIONS), None))?;
    let pods = ns.kubectl("get pods -o jsonpath={.items[*].status.phase}{.items[*].metadata.finalizers}");
    same(pods.succeeds()?, ["Succeeded"; COMPLETIONS as usize].join(" "))
}

fn each_pod_runs_once_when_the_agent_is_killed(user: User) -> Result<()> {
    const COMPLETIONS: usize = 24;
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    ns.apply(&[job(
        &cluster,
        json!({"completions": COMPLETIONS, "parallelism": 6}),
        "echo ran",
    )?])?;
    let logs = cluster.data_dir().join("agent/logs");
    for started in [2, 9, 16] {
        let agent = eventually("more pods to start", || {
            ensure!(std::fs::read_dir(&logs)?.count() >= started, "too few logs");
            cluster.processes_with(Role::Agent).pop().context("an agent")
        })?;
        agent.kill();
    }
    let status = wait_condition(&ns, "Complete")?;
    same(
        (status.succeeded, status.failed),
        (Some(COMPLETIONS as i32), None),
    )?;
    // A second run would append to the log of the first.
    let output = eventually("the logs", || ns.kubectl("logs -l job-name=j").succeeds())?;
    same(output.lines().count(), COMPLETIONS)?;
    eventually("the pods' files to be removed", || {
        same(
            std::fs::read_dir(cluster.data_dir().join("agent/pods"))?.count(),
            0,
        )
    })
}
