//! The containers of a pod or a workload: whose logs are shown, and in which a terminal can start.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use maud::{Html, html};
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;

use super::{Context, widgets, workload::Workload};
use crate::{
    api::{PODS, url},
    logs::{Run, Source, TAIL_LINES},
    object::{Object as _, container_statuses},
};

/// The most pods that a list offers.
const MAX_PODS: usize = 200;
/// The most logs that are followed at once. Each takes a connection to the API server.
const MAX_LOGS: usize = 20;
const ALL_CONTAINERS: &str = "*";

/// Returns the pod itself or the pods of the workload: running ones first, then the newest.
pub fn pods(cx: &Context, object: &Value, workload: Option<Workload>) -> Result<Vec<Arc<Value>>, Html> {
    let Some(workload) = workload else {
        return Ok(vec![Arc::new(object.clone())]);
    };
    let all = cx.list_in(&PODS, object.namespace(), "");
    let is_ours = workload.pod_filter(cx);
    let ours = all.data.iter().filter(|pod| is_ours(pod.at("metadata.labels")));
    let mut pods: Vec<_> = ours
        .filter_map(|pod| all.data.get(pod.namespace(), pod.name()).cloned())
        .collect();
    pods.sort_by_cached_key(|pod| {
        (
            pod.phase() != "Running",
            pod.is_deleting(),
            Reverse(pod.time("metadata.creationTimestamp")),
        )
    });
    widgets::unavailable(&all).map_or(Ok(pods), Err)
}

/// Returns the statuses of all containers, beginning with the one that kubectl would choose.
fn statuses(pod: &Value) -> Vec<&Value> {
    let annotated = &pod.at("metadata.annotations")["kubectl.kubernetes.io/default-container"];
    let first = &pod.at("spec.containers")[0]["name"];
    let mut statuses: Vec<_> = container_statuses(pod)
        .chain(pod.items("status.ephemeralContainerStatuses"))
        .collect();
    statuses.sort_by_key(|status| (status["name"] != *annotated, status["name"] != *first));
    statuses
}

pub fn terminal_button(pods: &[Arc<Value>]) -> Html {
    let shells = pods.iter().take(MAX_PODS).flat_map(|pod| {
        let running = statuses(pod).into_iter().filter(|status| status.at("state.running").is_object());
        running.map(|status| json!({"namespace": pod.namespace(), "pod": pod.name(), "uid": pod.uid(), "container": status["name"]}))
    });
    let shells: Vec<_> = shells.collect();
    html! {
        button data-key="Terminal" data-verb="terminal" data-shells=(json!(shells)) disabled[shells.is_empty()]
            title=[shells.is_empty().then_some("No container is running")] { "Terminal" }
    }
}

/// Returns the logs that the URL chooses, and how many more were left out.
pub fn chosen_logs(cx: &Context, pods: &[Arc<Value>]) -> (Vec<(Source, Run)>, usize) {
    let container = cx.route.get("container");
    let is_previous = !cx.route.get("previous").is_empty();
    let mut logs = Vec::new();
    for pod in pods
        .iter()
        .filter(|pod| ["", pod.name()].contains(&cx.route.get("pod")))
    {
        for (index, status) in statuses(pod).into_iter().enumerate() {
            let is_chosen =
                [ALL_CONTAINERS, status.text("name")].contains(&container) || (container, index) == ("", 0);
            let has_log = status.at("lastState.terminated").is_object()
                || (!is_previous && status.at("state.waiting").is_null());
            if is_chosen && has_log {
                let path = PODS.object(pod.namespace(), pod.name());
                let id = format!("{} {}", pod.uid(), status["restartCount"]);
                logs.push((
                    Source {
                        path,
                        pod: pod.name().into(),
                        container: status.text("name").into(),
                        is_previous,
                    },
                    Run {
                        id,
                        is_running: status.at("state.running").is_object(),
                    },
                ));
            }
        }
    }
    let omitted = logs.drain(MAX_LOGS.min(logs.len())..).count();
    (logs, omitted)
}

/// Renders the Logs tab. The browser fills its `pre` element.
pub fn logs(cx: &Context, pods: &[Arc<Value>], is_workload: bool) -> Html {
    let choice = ["pod", "container", "previous"].map(|name| (name, cx.route.get(name)));
    let source = url(&cx.route.path, choice);
    let [pod, container, previous] = choice.map(|(_, value)| value);
    let (logs, omitted) = chosen_logs(cx, pods);
    let state = match logs
        .iter()
        .filter(|(log, run)| run.is_running && !log.is_previous)
        .count()
    {
        _ if omitted > 0 => format!(
            "Showing {MAX_LOGS} of {} logs; choose a pod for the others",
            MAX_LOGS + omitted
        ),
        _ if pods.is_empty() => "No pods".into(),
        _ if logs.is_empty() && previous.is_empty() => "No such container has started".into(),
        _ if logs.is_empty() => "No previous run".into(),
        0 => "End of log".into(),
        1 => "Following".into(),
        count => format!("Following {count} logs"),
    };
    let offered = || pods.iter().take(MAX_PODS);
    let containers = offered()
        .flat_map(|pod| statuses(pod))
        .map(|status| status.text("name"));
    let default = pods.first().and_then(|pod| statuses(pod).first().copied());
    let default = default.map_or("Default container", |status| status.text("name"));
    let select = |param: &str, label: &str, fixed: &[(&str, &str)], mut names: BTreeSet<_>| {
        let chosen = cx.route.get(param);
        if fixed.iter().all(|(value, _)| *value != chosen) {
            names.insert(chosen);
        }
        html! { select data-key=(param) data-param=(param) aria-label=(label) {
            @for (value, title) in fixed { option value=(value) selected[*value == chosen] { (title) } }
            @for name in names { option selected[name == chosen] { (name) } }
        } }
    };
    html! { section.card.with-times[!cx.route.get("timestamps").is_empty()].with-pods[is_workload && pod.is_empty()].with-containers[container == ALL_CONTAINERS] {
        div.toolbar {
            @if is_workload { (select("pod", "Pod", &[("", "All pods")], offered().map(|pod| pod.name()).collect())) }
            (select("container", "Container", &[(ALL_CONTAINERS, "All containers"), ("", default)], containers.filter(|name| *name != default).collect()))
            (select("previous", "Run", &[("", "Current run"), ("1", "Previous run")], BTreeSet::new()))
            (select("timestamps", "Timestamps", &[("", "No timestamps"), ("1", "Timestamps")], BTreeSet::new()))
            span.muted #log-state role="status" { (state) }
            button data-verb="download" disabled[logs.is_empty()] { "Download" }
        }
        @if !cx.search.is_empty() {
            p.note #log-scope { "The search covers the last " (TAIL_LINES) " lines of each log, and those that follow. Download has all lines." }
        }
        p.note.bad #log-error role="alert" data-keep {}
        pre.log.ansi tabindex="0" data-key=(source) data-log=(source) data-keep {}
    } }
}
