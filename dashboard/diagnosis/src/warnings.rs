//! Reports the Warning events that still hold. `remedies` says for each reason how that is decided.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use skiff_protocol::events::LASTS_UNTIL;

use super::{Case, Report, Subject, is_recent, scope};
use crate::{
    object::{Object as _, Tone, event_time},
    remedies::{WarningLifetime, look_up},
};

/// A failure that is repeated gets at least one event in five minutes.
const RETRY_WINDOW: SignedDuration = SignedDuration::from_mins(6);
/// How long something that has happened is shown.
const NEWS_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// The most objects that one diagnosis fetches because an event is about them.
const MAX_FETCHED: usize = 20;
/// The most further warnings that are listed with one problem.
const MAX_RELATED: usize = 3;
const MAX_NOTES: usize = 20;

/// The form in which a warning is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presentation {
    Problem(Tone),
    /// The warning is listed with the problem that its object has already.
    Related,
    Note,
}

pub fn check(case: &Case, report: &mut Report) {
    let mut first_problems = HashMap::new();
    for (index, problem) in report.problems.iter().enumerate() {
        first_problems
            .entry(problem.subject.object.uid().to_owned())
            .or_insert(index);
    }
    // The pods of one controller usually have the same warnings.
    let mut groups = HashMap::<_, usize>::new();
    let mut notes = BTreeMap::new();
    let fetched = fetch_others(case);
    for subject in case.subjects.iter().chain(&fetched) {
        let object = &*subject.object;
        let owner = object.controller().filter(|_| subject.kind == "Pod");
        let group = owner.map_or(object.uid(), |owner| owner.text("uid"));
        for event in latest_by_reason(case.evidence.warnings(object)) {
            let reason = event.text("reason");
            let message = event.text("message");
            let first = first_problems.get(object.uid()).copied();
            let key = (group.to_owned(), reason.to_owned());
            match (showing(subject, &event, first.is_some()), first) {
                (Some(Presentation::Problem(_)), _) if groups.contains_key(&key) => {
                    report.problems[groups[&key]].others += 1
                }
                (Some(Presentation::Problem(tone)), _) => {
                    groups.insert(key, report.problems.len());
                    first_problems
                        .entry(object.uid().into())
                        .or_insert(report.problems.len());
                    report.add(subject, tone, reason, message);
                }
                (Some(Presentation::Related), Some(first)) => {
                    let problem = &mut report.problems[first];
                    if problem.related.len() < MAX_RELATED && !problem.why.contains(message.trim()) {
                        problem.related.push(describe(&event));
                    }
                }
                (Some(Presentation::Note), _) => {
                    // A limit of the node is the same for all its pods.
                    let key = if reason == "LimitsNotEnforced" {
                        (String::new(), key.1)
                    } else {
                        key
                    };
                    notes.entry(key).or_insert((subject, event, 0)).2 += 1;
                }
                _ => {}
            }
        }
        if !first_problems.contains_key(object.uid()) {
            missing_address(case, subject, report);
        }
    }
    for (subject, event, count) in notes.values().take(MAX_NOTES) {
        report
            .notes
            .push(format!("{}: {}", subject.title(count - 1), describe(event)));
    }
    if notes.len() > MAX_NOTES {
        report.notes.push(format!(
            "{} more warnings: see `kubectl events`.",
            notes.len() - MAX_NOTES
        ));
    }
}

fn describe(event: &Value) -> String {
    let reason = event.text("reason");
    let message = event.text("message").trim().trim_end_matches('.');
    format!("{reason:.64}: {message:.1000}. {}", look_up(reason).1)
}

/// Keeps the latest event of each reason among those that have not ended. Those that their writers follow
/// come first.
fn latest_by_reason(mut events: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
    events.retain(|event| is_open(event) != Some(false));
    events.sort_by_key(|event| std::cmp::Reverse((is_open(event), event_time(event))));
    let mut seen = HashSet::new();
    events.retain(|event| seen.insert(event.text("reason").to_owned()));
    events
}

/// Returns whether the fault of an event lasts, if its writer follows it.
fn is_open(event: &Value) -> Option<bool> {
    let until = event.at("metadata.annotations")[LASTS_UNTIL].as_str()?;
    Some(
        until
            .parse()
            .is_ok_and(|until: Timestamp| until > Timestamp::now()),
    )
}

fn is_within(event: &Value, window: SignedDuration) -> bool {
    event_time(event).is_some_and(|time| Timestamp::now().duration_since(time) < window)
}

fn showing(subject: &Subject, event: &Value, has_problem: bool) -> Option<Presentation> {
    let is_unchanged =
        event.at("involvedObject.resourceVersion") == subject.object.at("metadata.resourceVersion");
    let problem = Presentation::Problem(Tone::Warn);
    match look_up(event.text("reason")).0 {
        WarningLifetime::Followed(tone) if is_open(event) == Some(true) => Some(Presentation::Problem(tone)),
        WarningLifetime::Restated => (!has_problem && is_unhealthy(subject, event)).then_some(problem),
        WarningLifetime::Unhealthy if has_problem => Some(Presentation::Related),
        WarningLifetime::Unhealthy => is_unhealthy(subject, event).then_some(problem),
        WarningLifetime::Retried if !is_within(event, RETRY_WINDOW) => None,
        WarningLifetime::Retried => Some(if has_problem {
            Presentation::Related
        } else {
            problem
        }),
        WarningLifetime::Unchanged if is_unchanged => Some(problem),
        // After a change the fault may be gone, and an older agent does not follow its faults.
        WarningLifetime::Unchanged | WarningLifetime::Followed(_) | WarningLifetime::Limit => {
            Some(Presentation::Note)
        }
        WarningLifetime::Once => is_within(event, NEWS_WINDOW).then_some(Presentation::Note),
    }
}

/// Whether an object is in a bad state that no check reports.
fn is_unhealthy(subject: &Subject, event: &Value) -> bool {
    let object = &*subject.object;
    match &*subject.kind {
        "Service" => lacks_address(object),
        "PersistentVolume" => object.at("status.phase") == "Failed",
        "CronJob" => object.time("status.lastScheduleTime") < event_time(event),
        "ReplicaSet" | "ReplicationController" => {
            object.controller().is_none() && object.condition("ReplicaFailure", "True").is_some()
        }
        _ => false,
    }
}

fn lacks_address(service: &Value) -> bool {
    service.at("spec.type") == "LoadBalancer" && service.items("status.loadBalancer.ingress").is_empty()
}

/// Reports a load balancer that has no address, although no warning says why.
fn missing_address(case: &Case, subject: &Subject, report: &mut Report) {
    let service = &*subject.object;
    let is_waiting = is_recent(service.time("metadata.creationTimestamp"));
    if subject.kind != "Service" || !lacks_address(service) || is_waiting && case.root.is_none() {
        return;
    }
    let why = match service.text("spec.loadBalancerClass") {
        "" => "No ready node has given it an address.".into(),
        class => format!("No controller for its loadBalancerClass {class} has given it an address."),
    };
    report.add(subject, Tone::Warn, "NoAddress", why);
}

/// Fetches the objects of the diagnosed namespace that have a warning, and whose kinds the diagnosis does not
/// list.
fn fetch_others(case: &Case) -> Vec<Subject> {
    let Some(events) = case
        .namespace
        .and_then(|namespace| Some((namespace, case.evidence.all_warnings(namespace)?)))
    else {
        return Vec::new();
    };
    let (namespace, events) = events;
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    for event in events.within(namespace) {
        let about = event.at("involvedObject");
        let group = about
            .text("apiVersion")
            .split_once('/')
            .map_or("", |(group, _)| group);
        let may_last = match look_up(event.text("reason")).0 {
            WarningLifetime::Followed(_) | WarningLifetime::Unchanged | WarningLifetime::Limit => {
                is_open(event) != Some(false)
            }
            _ => is_within(event, NEWS_WINDOW),
        };
        // An event names any object that its writer likes, and a diagnosis has no business with Secrets.
        let is_listed = scope::is_listed((group, about.text("kind"))) || about["kind"] == "Secret";
        if !may_last || is_listed || !seen.insert(about.text("uid")) {
            continue;
        }
        if seen.len() > MAX_FETCHED {
            case.evidence.skip(
                "warnings",
                &format!("beyond {MAX_FETCHED} objects of other kinds"),
            );
            break;
        }
        let subject = case
            .evidence
            .fetch((group, about.text("kind")), event.namespace(), about.text("name"));
        found.extend(subject.filter(|subject| subject.object.uid() == about.text("uid")));
    }
    found
}
