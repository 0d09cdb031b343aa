//! Checks for pods that do not run, are not ready or cannot be reached.

use std::{collections::HashMap, time::Duration};

use serde_json::Value;

use super::{Case, Report, is_recent, ports::Ports};
use crate::{
    api::{PODS, url},
    format,
    object::{Object as _, Tone, container_failure, container_statuses, pod_state},
};

/// The most logs that one diagnosis reads.
const MAX_LOGS: usize = 20;
const MAX_LINE_CHARS: usize = 300;
const LOG_POLL: Duration = Duration::from_secs(30);

pub fn check(case: &Case, report: &mut Report) {
    let (ports, mut unused) = (Ports::read(case), None);
    let (mut groups, mut logs, mut starting) = (HashMap::<_, usize>::new(), 0, 0);
    for subject in case.of(&PODS) {
        let pod = &*subject.object;
        let fault = ports.fault(pod, &mut unused);
        let crash = container_statuses(pod).find_map(|status| Some((status, crash(status)?)));
        // The exit code does not show that an eviction or a deadline ended the pod.
        let was_ended = pod.at("status.phase") == "Failed" && !pod.text("status.reason").is_empty();
        let (tone, reason) = match (pod_state(pod), &fault) {
            ((Tone::Idle, _), _) => continue,
            _ if was_ended => (Tone::Bad, pod.text("status.reason")),
            (_, Some((reason, _))) => (Tone::Bad, *reason),
            ((Tone::Good | Tone::Warn, _), _) if crash.is_some() => (Tone::Warn, "Restarting"),
            ((Tone::Good, _), _) => continue,
            ((_, "Pending" | "NotReady"), _) if case.excuses(pod) => {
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
            (Some((_, why)), _) => {
                report.add(subject, tone, reason, why);
            }
            (None, None) => {
                report.add(subject, tone, reason, explain_wait(case, pod));
            }
            (None, Some((status, exit))) => {
                let problem = report.add(subject, tone, reason, explain_exit(case, pod, status, exit));
                logs += 1;
                if logs <= MAX_LOGS {
                    problem.last_log_line = last_log_line(case, pod, status);
                } else {
                    case.evidence.skip("pods/log", &format!("beyond {MAX_LOGS} pods"));
                }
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

fn explain_exit(case: &Case, pod: &Value, status: &Value, exit: &Value) -> String {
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
    format!(
        "Container {} {how} ({restarts}). {}",
        status.text("name"),
        probe.as_deref().unwrap_or(exit).text("message")
    )
}

fn explain_wait(case: &Case, pod: &Value) -> String {
    let event = case.evidence.warning(pod).unwrap_or_default();
    let warning = event["message"].as_str();
    if let Some(status) = container_statuses(pod).find(|status| container_failure(status).is_some()) {
        let message = status.at("state.waiting.message").as_str().or(warning);
        return format!(
            "Container {}: {}",
            status.text("name"),
            message.unwrap_or("waiting")
        );
    }
    let message = |kind| pod.condition(kind, "False")?["message"].as_str();
    let known = pod
        .at("status.message")
        .as_str()
        .or(message("PodScheduled"))
        .or(warning)
        .or(message("Ready"));
    known.unwrap_or("No reason has been reported yet.").to_owned()
}

fn last_log_line(case: &Case, pod: &Value, status: &Value) -> Option<String> {
    let previous = if status.at("state.running").is_object() {
        "true"
    } else {
        ""
    };
    let query = [
        ("container", status.text("name")),
        ("previous", previous),
        ("tailLines", "5"),
        ("limitBytes", "65536"),
    ];
    let path = url(
        &format!("{}/log", PODS.object(pod.namespace(), pod.name())),
        query,
    );
    let run = format!("{} {}", pod.uid(), status.int("restartCount"));
    let line = case.evidence.cache.excerpt(&path, &run, LOG_POLL, |text| {
        let line = text
            .lines()
            .rev()
            .map(without_colours)
            .find(|line| !line.trim().is_empty());
        Some(
            line.map(|line| format!("{:.MAX_LINE_CHARS$}", line.trim()))
                .into(),
        )
    });
    case.evidence.read("pods/log", line)?.as_str().map(str::to_owned)
}

/// Drops the escape sequences of a line, and all control characters but tabs.
fn without_colours(line: &str) -> String {
    struct Text(String);
    impl vte::Perform for Text {
        fn print(&mut self, character: char) {
            self.0.push(character);
        }

        fn execute(&mut self, byte: u8) {
            if byte == b'\t' {
                self.0.push('\t');
            }
        }
    }
    let mut text = Text(String::new());
    vte::Parser::new().advance(&mut text, line.as_bytes());
    text.0
}
