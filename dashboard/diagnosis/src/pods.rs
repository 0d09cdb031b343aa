//! Checks for pods that do not run, are not ready or cannot be reached.

use std::collections::HashMap;

use jiff::Timestamp;
use serde_json::Value;
use skiff_objects::{Conditions as _, ContainerFacts as _, PodFacts as _};
use skiff_protocol::messages::FailedProbe;

use super::{Case, Report, STARTUP_SECONDS, Subject, Text, advice, is_recent, logs::Logs, ports::Ports};
use crate::{
    api::PODS,
    format,
    object::{
        Object as _, Tone, container_failure, container_of, container_statuses, event_time, pod_state,
        pod_status,
    },
    remedies::{self, WarningLifetime, look_up},
};

/// After a run of this length, a kubelet no longer counts an exit as part of a crash loop.
const BACK_OFF_RESET_SECONDS: i64 = 600;

pub fn check(case: &Case, report: &mut Report) {
    let ports = Ports::read(case);
    let mut unused = None;
    let mut groups = HashMap::<_, usize>::new();
    let mut logs = Logs::new(case);
    let mut starting = 0;
    for subject in case.subjects_of(&PODS) {
        let pod = &*subject.object;
        if let Some(pending) = pod.condition_if("PodResizePending", "True") {
            report.add(
                subject,
                Tone::Warn,
                &format!("Resize{}", pending.text("reason")),
                pending.text("message"),
            );
        }
        let fault = ports.fault(pod, &mut unused);
        let crash = container_statuses(pod).find_map(|status| Some((status, crash(case, pod, status)?)));
        // The exit code does not show that an eviction or a deadline ended the pod.
        let was_ended = pod.phase() == "Failed" && !pod.text("status.reason").is_empty();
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
        let group = match (pod.controller(), pod.condition_if("PodScheduled", "False")) {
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
            (Some(fault), _) => {
                let problem = report.add(subject, tone, reason, fault.why);
                problem.remedy = fault.remedy.into();
                problem.service = fault.service;
            }
            (None, None) => {
                let (remedy, why) = explain_wait(case, subject);
                let problem = report.add(subject, tone, reason, why);
                if let Some(remedy) = remedy {
                    problem.remedy = remedy;
                }
                if reason == "Pending" && running_init(pod).is_some() {
                    problem.reason = pod_status(pod).1;
                }
                let is_waiting =
                    |status: &&Value| status.at("state.running").is_object() && !status.is("ready");
                if let Some(status) = container_statuses(pod).find(is_waiting) {
                    logs.quote(problem, status, false);
                }
            }
            (None, Some((status, exit))) => {
                let (cause, why) = explain_exit(case, pod, status, exit);
                let problem = report.add(subject, tone, reason, why);
                problem.remedy = advice::for_exit(subject, status, cause);
                logs.quote(problem, status, status.at("state.running").is_object());
            }
        }
    }
    if case.root.is_some() {
        report.notes.extend(unused.map(Into::into));
    }
    if starting > 0 {
        report.note(format!("Still starting: {}.", format::count(starting, "pod")));
    }
}

/// Names a container at the start of a sentence.
fn title(pod: &Value, status: &Value) -> String {
    let is_init = pod.items("status.initContainerStatuses").contains(status);
    let kind = if is_init { "Init container" } else { "Container" };
    format!("{kind} {}", status.text("name"))
}

/// Returns the exit of a container that has failed or is in a crash loop, also during the loop's runs.
fn crash<'a>(case: &Case, pod: &Value, status: &'a Value) -> Option<&'a Value> {
    if status.int("state.terminated.exitCode") != 0 {
        return Some(status.at("state.terminated"));
    }
    let last = status.at("lastState.terminated");
    let is_looping =
        status.at("state.waiting.reason") == "CrashLoopBackOff" || may_crash_again(case, pod, status);
    (last.is_object() && is_looping).then_some(last)
}

/// Whether a running container has crashed, and has not yet clearly outlasted that run. A single failure at
/// the start does not count, because many programs exit until their database is up.
fn may_crash_again(case: &Case, pod: &Value, status: &Value) -> bool {
    let last = status.at("lastState.terminated");
    let Some(started) = status.time("state.running.startedAt") else {
        return false;
    };
    // The container has ended with its node.
    if !last.is_object() || matches!(last.text("reason"), "ContainerStatusUnknown" | "Unknown") {
        return false;
    }
    let last_run = last.time("finishedAt").zip(last.time("startedAt"));
    let last_run = last_run.map(|(end, start)| end.duration_since(start).as_secs());
    let last_run = last_run
        .filter(|seconds| (0..BACK_OFF_RESET_SECONDS).contains(seconds))
        .unwrap_or(0);
    let is_repeated = status.int("restartCount") > 1;
    let is_back_off =
        |event: &Value| event["reason"] == "BackOff" && container_of(event) == Some(status.text("name"));
    let is_looping = is_repeated && case.evidence.warning_that(pod, is_back_off).is_some();
    if !is_looping && (was_stopped(last) || last_run < STARTUP_SECONDS) {
        return is_repeated && last.int("exitCode") != 0 && is_recent(Some(started));
    }
    Timestamp::now().duration_since(started).as_secs() < 2 * last_run + STARTUP_SECONDS
}

/// Whether an exit may have been asked for, by a probe or by a change of the pod.
fn was_stopped(exit: &Value) -> bool {
    matches!(exit.int("exitCode"), 0 | 137 | 143) && exit["reason"] != "OOMKilled"
}

/// Returns the reason whose remedy applies to a crash, and the explanation.
fn explain_exit(case: &Case, pod: &Value, status: &Value, exit: &Value) -> (&'static str, String) {
    // Repeated events are throttled, so the event for a killed container may be from an earlier run.
    let is_fatal = |event: &Value| {
        let probe = FailedProbe::find(event.text("message"));
        was_stopped(exit)
            && event["reason"] == "Unhealthy"
            && probe.is_some_and(|probe| probe.stops_container())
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

/// Returns the status of the init container whose exit the pod waits for. It does not wait for a sidecar's.
fn running_init(pod: &Value) -> Option<&Value> {
    let is_sidecar = |status: &Value| {
        let mut specs = pod.items("spec.initContainers").iter();
        specs.any(|spec| spec["name"] == status["name"] && spec.is_sidecar())
    };
    let mut statuses = pod.items("status.initContainerStatuses").iter();
    statuses.find(|status| status.at("state.running").is_object() && !is_sidecar(status))
}

/// Explains why a pod is not ready. Also returns a remedy, if one fits better than that of the pod's state.
fn explain_wait(case: &Case, subject: &Subject) -> (Option<Text>, Text) {
    let pod = &*subject.object;
    // A warning from before the first running container started, such as a failed mount, has been overcome.
    let started = container_statuses(pod)
        .filter_map(|status| status.time("state.running.startedAt"))
        .min();
    let is_cause = |event: &Value| {
        let is_failure = matches!(
            look_up(event.text("reason")).0,
            WarningLifetime::Unhealthy | WarningLifetime::Restated | WarningLifetime::Retried
        );
        is_failure && (event["reason"] == "Unhealthy" || event_time(event) >= started)
    };
    let event = case.evidence.warning_that(pod, is_cause).unwrap_or_default();
    let warning = event["message"].as_str();
    if let Some(status) = container_statuses(pod).find(|status| container_failure(status).is_some()) {
        let message = status
            .at("state.waiting.message")
            .as_str()
            .or(warning)
            .unwrap_or("waiting");
        let why = Text::from(format!("{}: ", title(pod, status)))
            + remedies::message(status.text("state.waiting.reason"), message);
        return (advice::for_waiting(subject, status, message), why);
    }
    let message = |kind| pod.condition_if(kind, "False")?["message"].as_str();
    if let Some(known) = pod.at("status.message").as_str().or(message("PodScheduled")) {
        return (None, known.into());
    }
    if let Some(init) = running_init(pod) {
        let age = format::age(init.time("state.running.startedAt"));
        let why = format!(
            "Its init container {} has not finished after {age}.",
            init.text("name")
        );
        return (Some(advice::for_running_init(case, subject, init)), why.into());
    }
    if let Some(warning) = warning {
        let reason = event.text("reason");
        let exact = advice::for_warning(subject, reason, warning);
        let remedy = exact.unwrap_or_else(|| subject.remedy(reason));
        return (Some(remedy), remedies::message(reason, warning));
    }
    let scheduler = pod.text("spec.schedulerName");
    if pod.node_name().is_empty() && !matches!(scheduler, "" | "default-scheduler") {
        let why = format!("It waits for the scheduler {scheduler}, which has not looked at it.");
        return (Some(subject.remedy("UnknownScheduler")), why.into());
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
        let template =
            "If {container} is a sidecar, move it to initContainers and give it `restartPolicy: Always`.";
        return (
            Some(subject.fill(template, &[("container", running)])),
            why.into(),
        );
    }
    (
        None,
        message("Ready")
            .unwrap_or("No reason has been reported yet.")
            .into(),
    )
}
