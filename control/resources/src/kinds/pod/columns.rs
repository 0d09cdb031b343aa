//! Printer columns of pods. The status column summarizes phase, containers and deletion as kubectl does.

use std::collections::HashSet;

use serde_json::Value;
use skiff_objects::{Conditions as _, ContainerFacts as _, PodFacts as _};

use crate::{
    Column, age,
    print::{self, AGE, NAME, column, wide},
    value::{flag, get, has, int, list, text},
};

pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Ready", "string", "Ready containers of all."),
    column("Status", "string", "What the pod is doing."),
    column(
        "Restarts",
        "string",
        "How often containers were restarted, and when last.",
    ),
    AGE,
    wide("IP", "string", "Address of the pod."),
    wide("Node", "string", "The node it runs on."),
    wide(
        "Nominated Node",
        "string",
        "The node that is being cleared for it.",
    ),
    wide("Readiness Gates", "string", "Readiness gates passed of all."),
];

pub(super) fn cells(pod: &Value, now: i64) -> Vec<Value> {
    let summary = Summary::from_pod(pod);
    let restarts = match summary.last_restart {
        Some(time) if summary.restarts != 0 => {
            format!("{} ({} ago)", summary.restarts, age::human(now - time))
        }
        _ => summary.restarts.to_string(),
    };
    let ip = super::primary_ip(pod);
    vec![
        format!("{}/{}", summary.ready, summary.total).into(),
        summary.reason.into(),
        restarts.into(),
        if ip.is_empty() { "<none>" } else { ip }.into(),
        print::text_or(pod, "spec.nodeName", "<none>"),
        print::text_or(pod, "status.nominatedNodeName", "<none>"),
        readiness_gates(pod).into(),
    ]
}

fn readiness_gates(pod: &Value) -> String {
    let gates = list(pod, "spec.readinessGates");
    if gates.is_empty() {
        return "<none>".to_owned();
    }
    let passed = gates
        .iter()
        .filter(|g| pod.has_condition(text(g, "conditionType"), "True"))
        .count();
    format!("{passed}/{}", gates.len())
}

#[derive(Default)]
struct Summary {
    ready: usize,
    total: usize,
    reason: String,
    restarts: i64,
    last_restart: Option<i64>,
}

impl Summary {
    fn from_pod(pod: &Value) -> Self {
        let mut summary = Self {
            total: pod.long_running_containers().count(),
            reason: match text(pod, "status.reason") {
                "" => pod.phase(),
                reason => reason,
            }
            .to_owned(),
            ..Self::default()
        };
        if pod
            .condition("PodScheduled")
            .is_some_and(|c| c["reason"] == "SchedulingGated")
        {
            "SchedulingGated".clone_into(&mut summary.reason);
        }
        let initializing = summary.init_containers(pod);
        if !initializing || pod.has_condition("Initialized", "True") {
            summary.containers(pod);
        }

        if has(pod, "metadata.deletionTimestamp") {
            if text(pod, "status.reason") == "NodeLost" {
                "Unknown".clone_into(&mut summary.reason);
            } else if !pod.has_ended() {
                "Terminating".clone_into(&mut summary.reason);
            }
        }
        summary
    }

    /// Scans the init containers up to the one in progress. Returns whether one is in progress.
    fn init_containers(&mut self, pod: &Value) -> bool {
        let specs = list(pod, "spec.initContainers");
        let sidecar_specs = specs.iter().filter(|c| c.is_sidecar());
        let sidecar_names: HashSet<&str> = sidecar_specs.map(|c| text(c, "name")).collect();
        // Once the ordinary containers run, only sidecars count.
        let mut sidecars = Self::default();
        for (i, status) in list(pod, "status.initContainerStatuses").iter().enumerate() {
            let sidecar = sidecar_names.contains(text(status, "name"));
            self.count_restarts(status);
            if sidecar {
                sidecars.count_restarts(status);
            }
            let terminated = get(status, "state.terminated");
            let waiting = text(status, "state.waiting.reason");
            if terminated.is_some_and(|t| int(t, "exitCode").unwrap_or_default() == 0) {
                continue;
            }
            if sidecar && flag(status, "started") {
                self.ready += usize::from(flag(status, "ready"));
                continue;
            }
            self.reason = match terminated {
                Some(terminated) => format!("Init:{}", end_reason(terminated)),
                None if !waiting.is_empty() && waiting != "PodInitializing" => format!("Init:{waiting}"),
                None => format!("Init:{i}/{}", specs.len()),
            };
            if pod.has_condition("Initialized", "True") {
                self.restarts = sidecars.restarts;
                self.last_restart = sidecars.last_restart;
            }
            return true;
        }
        self.restarts = sidecars.restarts;
        self.last_restart = sidecars.last_restart;
        false
    }

    fn containers(&mut self, pod: &Value) {
        let mut running = false;
        // The loop runs backwards, because the first container's reason takes precedence.
        for status in list(pod, "status.containerStatuses").iter().rev() {
            self.count_restarts(status);
            let waiting = text(status, "state.waiting.reason");
            if !waiting.is_empty() {
                waiting.clone_into(&mut self.reason);
            } else if let Some(terminated) = get(status, "state.terminated") {
                self.reason = end_reason(terminated);
            } else if flag(status, "ready") && has(status, "state.running") {
                running = true;
                self.ready += 1;
            }
        }
        if self.reason == "Completed" && running {
            let reason = if pod.is_ready() { "Running" } else { "NotReady" };
            reason.clone_into(&mut self.reason);
        }
    }

    fn count_restarts(&mut self, status: &Value) {
        self.restarts += int(status, "restartCount").unwrap_or_default();
        let finished = age::parse(text(status, "lastState.terminated.finishedAt"));
        self.last_restart = self.last_restart.max(finished);
    }
}

/// `Error`, `OOMKilled`, …; without a reason the signal or the exit code.
fn end_reason(terminated: &Value) -> String {
    match text(terminated, "reason") {
        "" => match int(terminated, "signal").unwrap_or_default() {
            0 => format!("ExitCode:{}", int(terminated, "exitCode").unwrap_or_default()),
            signal => format!("Signal:{signal}"),
        },
        reason => reason.to_owned(),
    }
}
