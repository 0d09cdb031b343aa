//! Workloads: their list, and the progress of a rollout.

use jiff::Timestamp;
use maud::{Html, html};
use serde_json::Value;
use skiff_objects::Conditions as _;
use skiff_resources::kinds::cron_job::Schedule;

use super::{
    Context, autoscaler, chart, pod, revisions,
    table::Table,
    widgets::{self, card, fact},
};
use crate::{
    api::{
        AUTOSCALERS, CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, POD_METRICS, PODS, Resource, STATEFUL_SETS,
    },
    cache::{Collection, Lookup},
    format,
    object::{Object as _, Tone, is_asleep, printed, selects},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Deployment,
    StatefulSet,
    DaemonSet,
    Job,
    CronJob,
}

static KINDS: [(Kind, &Resource); 5] = [
    (Kind::Deployment, &DEPLOYMENTS),
    (Kind::StatefulSet, &STATEFUL_SETS),
    (Kind::DaemonSet, &DAEMON_SETS),
    (Kind::Job, &JOBS),
    (Kind::CronJob, &CRON_JOBS),
];

pub fn kind(resource: &Resource) -> Option<Kind> {
    KINDS
        .iter()
        .find(|(_, known)| *known == resource)
        .map(|(kind, _)| *kind)
}

#[derive(Clone, Copy)]
pub struct Workload<'a> {
    pub kind: Kind,
    pub resource: &'a Resource,
    pub object: &'a Value,
}

/// Numbers of pods. A Job's are completions.
struct Replicas {
    desired: i64,
    ready: i64,
    updated: i64,
    existing: i64,
}

impl<'a> Workload<'a> {
    pub fn new(resource: &'a Resource, object: &'a Value) -> Option<Self> {
        let kind = kind(resource)?;
        Some(Self {
            kind,
            resource,
            object,
        })
    }

    fn replicas(self) -> Replicas {
        let fields = match self.kind {
            Kind::DaemonSet => [
                "status.desiredNumberScheduled",
                "status.numberReady",
                "status.updatedNumberScheduled",
                "status.currentNumberScheduled",
            ],
            Kind::Job | Kind::CronJob => [
                "spec.completions",
                "status.succeeded",
                "status.active",
                "status.active",
            ],
            _ => [
                "spec.replicas",
                "status.readyReplicas",
                "status.updatedReplicas",
                "status.replicas",
            ],
        };
        let [desired, ready, updated, existing] = fields.map(|field| self.object.int(field));
        Replicas {
            desired,
            ready,
            updated,
            existing,
        }
    }

    /// Returns the state. kubectl prints one only for a Job.
    pub fn state(self) -> (Tone, String) {
        if self.kind != Kind::Job {
            let (tone, state) = self.derived_state();
            return (tone, state.into());
        }
        let status = printed(&JOBS, self.object, "Status");
        let tone = match &*status {
            "Failed" | "FailureTarget" => Tone::Bad,
            "Running" => Tone::Good,
            _ => Tone::Idle,
        };
        (tone, status)
    }

    fn derived_state(self) -> (Tone, &'static str) {
        let object = self.object;
        let replicas = self.replicas();
        let holds = |condition| object.has_condition(condition, "True");
        match self.kind {
            _ if object.is_deleting() => (Tone::Idle, "Terminating"),
            _ if is_asleep(object) => (Tone::Idle, "Asleep"),
            _ if object.is("spec.suspend") => (Tone::Idle, "Suspended"),
            Kind::CronJob if object.items("status.active").is_empty() => (Tone::Idle, "Scheduled"),
            Kind::CronJob => (Tone::Good, "Running"),
            _ if object.is("spec.paused") => (Tone::Idle, "Paused"),
            _ if holds("ReplicaFailure") || object.has_condition("Progressing", "False") => {
                (Tone::Bad, "Stalled")
            }
            _ if replicas.updated < replicas.existing => (Tone::Warn, "Rolling out"),
            _ if replicas.existing != replicas.desired => (Tone::Warn, "Scaling"),
            _ if replicas.desired == 0 => (Tone::Idle, "No replicas"),
            _ if replicas.ready == 0 => (Tone::Bad, "Unavailable"),
            _ if replicas.ready < replicas.desired => (Tone::Warn, "Degraded"),
            _ => (Tone::Good, "Available"),
        }
    }

    /// Whether it replaces its pods when the template changes.
    pub fn rolls_out(self) -> bool {
        !matches!(self.kind, Kind::Job | Kind::CronJob)
    }

    fn template(self) -> &'a Value {
        self.object.at(if self.kind == Kind::CronJob {
            "spec.jobTemplate.spec.template"
        } else {
            "spec.template"
        })
    }

    /// Returns when a CronJob last ran and will run next.
    fn runs(self) -> Html {
        let job = self.object;
        let now = Timestamp::now();
        let last = job.time("status.lastScheduleTime");
        let since = last.or(job.time("metadata.creationTimestamp")).unwrap_or(now);
        let schedule = Schedule::new(job.text("spec.schedule"), job.at("spec.timeZone").as_str(), since);
        let next = match schedule {
            Ok(schedule) if !job.is("spec.suspend") => schedule.next_after(now),
            _ => None,
        };
        html! { div.muted {
            @if let Some(time) = last { span title=(time) { "Last run " (format::age(last)) " ago" } } @else { "No run yet" }
            @if let Some(time) = next { span title=(time) { ", next in " (format::span(time.as_second() - now.as_second())) } }
        } }
    }

    fn progress(self) -> Html {
        let Replicas {
            desired,
            ready,
            updated,
            existing,
        } = self.replicas();
        html! { @if self.kind == Kind::CronJob { code { (self.object.text("spec.schedule")) } (self.runs()) } @else {
            span.gauge {
                (widgets::bar(self.state().0, ready as f64, desired.max(ready) as f64))
                @if self.kind == Kind::Job { (printed(&JOBS, self.object, "Completions")) } @else { (ready) "/" (desired) }
                @if updated < existing { span.muted { (updated) " updated" } }
            }
        } }
    }

    pub fn autoscaler(self, autoscalers: &Collection) -> Option<&Value> {
        let object = self.object;
        let kind = format!("{:?}", self.kind);
        autoscaler::find(autoscalers, object.namespace(), &kind, object.name())
    }

    /// Returns a test for the labels of this workload's pods. A CronJob has those of its Jobs.
    pub fn pod_filter(self, cx: &Context) -> impl Fn(&Value) -> bool + use<> {
        let namespace = self.object.namespace().to_owned();
        let uid = self.object.uid().to_owned();
        let selector = self.object.at("spec.selector").clone();
        let jobs = (self.kind == Kind::CronJob).then(|| cx.list_in(&JOBS, &namespace, "").data);
        move |labels| match &jobs {
            Some(jobs) => jobs
                .find(&namespace, Lookup::Selecting(labels))
                .any(|job| is_controlled_by(job, &uid)),
            None => selects(&selector, labels),
        }
    }

    pub fn children(self, objects: &Collection) -> impl Iterator<Item = &Value> {
        objects
            .iter()
            .filter(move |child| is_controlled_by(child, self.object.uid()))
    }

    pub fn facts(self, cx: &Context) -> Html {
        let object = self.object;
        let autoscalers = cx.list_in(&AUTOSCALERS, self.object.namespace(), "");
        let strategy = object
            .at("spec.strategy.type")
            .as_str()
            .unwrap_or(object.text("spec.updateStrategy.type"));
        let title = match self.kind {
            Kind::CronJob => "Schedule",
            Kind::Job => "Completions",
            _ => "Ready",
        };
        html! {
            (fact(title, self.progress()))
            @if let Some(autoscaler) = self.autoscaler(&autoscalers.data) {
                (fact("Autoscaler", autoscaler::summary(cx, autoscaler)))
            }
            @if let Some(time) = object.time("status.lastSuccessfulTime") { (fact("Last success", format::age(Some(time)) + " ago")) }
            (fact("Strategy", strategy))
            (fact("Images", images(self.template())))
            (fact("Selector", widgets::labels(object.at("spec.selector.matchLabels"))))
        }
    }

    pub fn sections(self, cx: &Context) -> Html {
        let namespace = self.object.namespace();
        let is_ours = self.pod_filter(cx);
        let pods = cx.list_in(&PODS, namespace, "");
        let usage = cx.usage(&POD_METRICS, namespace);
        // A metrics server need not repeat the labels of a pod.
        let is_our_series = |key: &str, labels: &Value| {
            let pod = key
                .split_once('/')
                .and_then(|(namespace, name)| pods.data.get(namespace, name));
            is_ours(pod.map_or(labels, |pod| pod.at("metadata.labels")))
        };
        html! {
            (chart::usage(&usage, is_our_series))
            (card("Pods", pod::table(cx, &pods, namespace, |pod| is_ours(pod.at("metadata.labels")))))
            @if self.rolls_out() { (card("Revisions", revisions::table(cx, self))) }
            (pod::volumes(cx, namespace, self.template(), self.object.items("spec.volumeClaimTemplates")))
        }
    }
}

fn is_controlled_by(object: &Value, uid: &str) -> bool {
    object.controller().is_some_and(|owner| owner["uid"] == uid)
}

pub fn images(template: &Value) -> Html {
    html! { @for container in template.items("spec.containers") { code.chip { (container.text("image")) } } }
}

pub fn page(cx: &Context) -> Html {
    let feeds = KINDS.map(|(kind, resource)| (kind, resource, cx.list(resource)));
    let autoscalers = cx.list(&AUTOSCALERS);
    let matches = |row: &Workload| {
        cx.finds(row.object, || {
            vec![row.resource.plural.to_string(), row.state().1]
        })
    };
    let all = feeds.iter().flat_map(|(kind, resource, feed)| {
        feed.data.iter().map(|object| Workload {
            kind: *kind,
            resource,
            object,
        })
    });
    let rows: Vec<_> = all.filter(matches).collect();
    let scaling = |row: Workload| {
        html! { @if let Some(autoscaler) = row.autoscaler(&autoscalers.data) {
            a href=(cx.href(&AUTOSCALERS, autoscaler)) { (autoscaler::replica_range(autoscaler)) }
            @if let Some(metric) = autoscaler::metrics(autoscaler).next() { span.muted { " " (metric.progress()) } }
        } }
    };
    let table = Table::new(cx, |row: Workload| row.object)
        .name(|row| cx.link_to(row.resource, row.object))
        .when(cx.namespace.is_empty(), Table::namespace)
        .text("Kind", |row| format!("{:?}", row.kind))
        .state("Status", |row| row.state())
        .column(
            "Ready",
            |row| (row.replicas().ready, String::new()),
            Workload::progress,
        )
        .column(
            "Autoscaler",
            |row| {
                (
                    i64::from(row.autoscaler(&autoscalers.data).is_none()),
                    String::new(),
                )
            },
            scaling,
        )
        .age();
    let state = if rows.is_empty() {
        widgets::unavailable(&feeds[0].2)
    } else {
        None
    };
    html! {
        (widgets::heading("Workloads", "Deployments, StatefulSets, DaemonSets, Jobs and CronJobs"))
        section.card {
            (state.unwrap_or_else(|| table.render(rows, "workloads")))
            (widgets::omissions(feeds.iter().map(|(_, resource, feed)| (&*resource.plural, feed))))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollout_lasts_until_the_old_pods_are_gone() {
        for ([existing, updated, ready], expected) in [
            ([3, 1, 2], "Rolling out"),
            ([3, 2, 3], "Rolling out"),
            ([1, 1, 1], "Scaling"),
            ([2, 2, 1], "Degraded"),
            ([2, 2, 2], "Available"),
        ] {
            let status = json!({"replicas": existing, "updatedReplicas": updated, "readyReplicas": ready});
            let object = &json!({"spec": {"replicas": 2}, "status": status});
            assert_eq!(
                Workload {
                    kind: Kind::Deployment,
                    resource: &DEPLOYMENTS,
                    object
                }
                .state()
                .1,
                expected
            );
        }
    }
}
