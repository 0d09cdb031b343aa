//! Checks for pods that do not run, are not ready or cannot be reached.

use std::collections::HashMap;

use serde_json::Value;

use super::{Case, Report, is_recent, logs::Logs, ports::Ports};
use crate::{
    api::PODS,
    format,
    object::{Object as _, Tone, container_failure, container_statuses, pod_state},
    remedies::{WarningLifetime, look_up, remedy},
};

pub fn check(case: &Case, report: &mut Report) {
    let ports = Ports::read(case);
    let mut unused = None;
    let mut groups = HashMap::<_, usize>::new();
    let mut logs = Logs::new(case);
    let mut starting = 0;
    for subject in case.of(&PODS) {
        let pod = &*subject.object;
        if let Some(pending) = pod.condition("PodResizePending", "True") {
            report.add(
                subject,
                Tone::Warn,
                &format!("Resize{}", pending.text("reason")),
                pending.text("message"),
            );
        }
        let fault = ports.fault(pod, &mut unused);
        let crash = container_statuses(pod).find_map(|status| Some((status, crash(status)?)));
        // The exit code does not show that an eviction or a deadline ended the pod.
        let was_ended = pod.at("status.phase") == "Failed" && !pod.text("status.reason").is_empty();
        let (tone, reason) = match (pod_state(pod), &fault) {
            ((Tone::Idle, _), _) => continue,
            _ if was_ended => (Tone::Bad, pod.text("status.reason")),
            (_, Some(fault)) => (Tone::Bad, fault.reason),
            ((Tone::Good | Tone::Warn, _), _) if crash.is_some() => (Tone::Warn, "Restarting"),
            ((Tone::Good, _), _) => continue,
            ((_, "Pending" | "NotReady"), _) if case.is_too_new(pod) => {
                starting += 1;
                continue;
            }
            (state, _) => state,
        };
        // Pods without a controller have nothing in common but a scheduling message.
        let group = match (pod.controller(), pod.condition("PodScheduled", "False")) {
            (Some(owner), _) => (owner.text("uid"), reason),
            (None, Some(condition)) => (pod.namespace(), condition.text("message")),
            (None, None) => (pod.uid(), reason),
        };
        if let Some(first) = groups.get(&group) {
            report.problems[*first].others += 1;
            continue;
        }
        groups.insert(group, report.problems.len());
        match (fault, crash) {
            _ if was_ended => {
                report.add(subject, tone, reason, pod.text("status.message"));
            }
            (Some(fault), _) => report.add(subject, tone, reason, fault.why).service = fault.service,
            (None, None) => {
                let (cause, why) = explain_wait(case, pod);
                let problem = report.add(subject, tone, reason, why);
                problem.remedy = cause.map_or(problem.remedy, |cause| remedy(&cause));
                let is_waiting =
                    |status: &&Value| status.at("state.running").is_object() && !status.is("ready");
                if let Some(status) = container_statuses(pod).find(is_waiting) {
                    logs.quote(problem, status, false);
                }
            }
            (None, Some((status, exit))) => {
                let (cause, why) = explain_exit(case, pod, status, exit);
                let problem = report.add(subject, tone, reason, why);
                problem.remedy = remedy(cause);
                logs.quote(problem, status, status.at("state.running").is_object());
            }
        }
    }
    report.notes.extend(unused.filter(|_| case.root.is_some()));
    if starting > 0 {
        report
            .notes
            .push(format!("Still starting: {}.", format::count(starting, "pod")));
    }
}

/// Names a container at the start of a sentence.
fn title(pod: &Value, status: &Value) -> String {
    let is_init = pod.items("status.initContainerStatuses").contains(status);
    let kind = if is_init { "Init container" } else { "Container" };
    format!("{kind} {}", status.text("name"))
}

/// Returns the exit of a container that has failed or is in a crash loop, also during the loop's short runs.
fn crash(status: &Value) -> Option<&Value> {
    let last = status.at("lastState.terminated");
    let is_between_crashes = status.int("restartCount") > 1
        && last.int("exitCode") != 0
        && is_recent(status.time("state.running.startedAt"));
    if status.int("state.terminated.exitCode") != 0 {
        Some(status.at("state.terminated"))
    } else {
        (last.is_object() && (is_between_crashes || status.at("state.waiting.reason") == "CrashLoopBackOff"))
            .then_some(last)
    }
}

/// Returns the reason whose remedy applies to a crash, and the explanation.
fn explain_exit(case: &Case, pod: &Value, status: &Value, exit: &Value) -> (&'static str, String) {
    // Repeated events are throttled, so the event for a killed container may be from an earlier run.
    let was_stopped = matches!(exit.int("exitCode"), 0 | 137 | 143) && exit["reason"] != "OOMKilled";
    let is_fatal = |event: &Value| {
        was_stopped && event["reason"] == "Unhealthy" && !event.text("message").starts_with("Readiness")
    };
    let probe = case.evidence.warning_that(pod, is_fatal);
    let how = match exit.text("reason") {
        "OOMKilled" => "ran out of memory".to_owned(),
        _ => format!("exited with code {}", exit.int("exitCode")),
    };
    let restarts = format::count(status.int("restartCount") as usize, "restart");
    let cause = match exit.text("reason") {
        _ if probe.is_some() => "Unhealthy",
        "OOMKilled" => "OOMKilled",
        "StartError" => "StartError",
        _ if exit.int("exitCode") == 0 => "Completed",
        _ => "Error",
    };
    let message = probe.as_deref().unwrap_or(exit).text("message");
    (
        cause,
        format!("{} {how} ({restarts}). {message}", title(pod, status)),
    )
}

/// Explains why a pod is not ready. Also returns a reason, if its remedy fits better than that of the pod's
/// state.
fn explain_wait(case: &Case, pod: &Value) -> (Option<String>, String) {
    let is_cause = |event: &Value| {
        matches!(
            look_up(event.text("reason")).0,
            WarningLifetime::Unhealthy | WarningLifetime::Restated | WarningLifetime::Retried
        )
    };
    let event = case.evidence.warning_that(pod, is_cause).unwrap_or_default();
    let warning = event["message"].as_str();
    if let Some(status) = container_statuses(pod).find(|status| container_failure(status).is_some()) {
        let message = status.at("state.waiting.message").as_str().or(warning);
        return (
            None,
            format!("{}: {}", title(pod, status), message.unwrap_or("waiting")),
        );
    }
    let message = |kind| pod.condition(kind, "False")?["message"].as_str();
    if let Some(known) = pod.at("status.message").as_str().or(message("PodScheduled")) {
        return (None, known.into());
    }
    if let Some(warning) = warning {
        return (Some(event.text("reason").into()), warning.into());
    }
    let scheduler = pod.text("spec.schedulerName");
    if pod.text("spec.nodeName").is_empty() && !matches!(scheduler, "" | "default-scheduler") {
        return (
            Some("UnknownScheduler".into()),
            format!("It waits for the scheduler {scheduler}, which has not looked at it."),
        );
    }
    let is_running = |status: &&Value| status.at("state.running").is_object() && !status.is("ready");
    if let Some(init) = pod.items("status.initContainerStatuses").iter().find(is_running) {
        let age = format::age(init.time("state.running.startedAt"));
        return (
            None,
            format!(
                "Its init container {} has not finished after {age}.",
                init.text("name")
            ),
        );
    }
    let statuses = pod.items("status.containerStatuses");
    let in_state = |state: &str| statuses.iter().find(|status| status["state"][state].is_object());
    if let (Some(done), Some(running)) = (in_state("terminated"), in_state("running"))
        && pod.at("spec.restartPolicy") != "Always"
    {
        let done = done.text("name");
        let running = running.text("name");
        let why =
            format!("Container {done} has finished, but the pod cannot while container {running} runs.");
        return (Some("SidecarRuns".into()), why);
    }
    (
        None,
        message("Ready")
            .unwrap_or("No reason has been reported yet.")
            .into(),
    )
}
