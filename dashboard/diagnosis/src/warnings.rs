//! Reports the Warning events that still hold. `remedies` says for each reason how that is decided.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use skiff_objects::{Conditions as _, ServiceFacts as _};
use skiff_protocol::events::LASTS_UNTIL;

use super::{Case, MAX_MESSAGE_CHARS, Problem, Report, Subject, Text, group_of, is_recent, scope, workloads};
use crate::{
    api::PODS,
    object::{Object as _, Tone, event_time},
    remedies::{self, WarningLifetime, look_up},
};

/// A failure that is repeated gets at least one event in five minutes.
const RETRY_WINDOW: SignedDuration = SignedDuration::from_mins(6);
/// How long something that has happened is shown.
const NEWS_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// The most objects that one diagnosis fetches because an event is about them.
const MAX_FETCHED: usize = 20;
/// The most further warnings that are listed with one problem. The others become notes.
const MAX_RELATED: usize = 5;
/// The most messages of one reason that are shown for an object, such as one for each of its folders.
const MAX_MESSAGES: usize = 5;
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
    let mut counted = HashSet::new();
    let mut listed = HashSet::new();
    let mut notes = BTreeMap::new();
    let fetched = fetch_others(case);
    for subject in case.subjects.iter().chain(&fetched) {
        let object = &*subject.object;
        let group = if subject.resource == PODS {
            group_of(object)
        } else {
            object.uid()
        };
        for event in current(case.evidence.warnings(object)) {
            let reason = event.text("reason").to_owned();
            let message = event.text("message").trim();
            let first = first_problems.get(object.uid()).copied();
            let key = (group, reason.clone());
            let host = match (
                showing(subject, &event, first.is_some()),
                groups.get(&key).copied(),
            ) {
                (None, _) => continue,
                (Some(Presentation::Problem(tone)), None) => {
                    groups.insert(key, report.problems.len());
                    first_problems
                        .entry(object.uid().into())
                        .or_insert(report.problems.len());
                    report.add_reported(subject, tone, &reason, &event);
                    continue;
                }
                (Some(Presentation::Problem(_)), Some(index)) => {
                    if report.problems[index].subject.object.uid() != object.uid() {
                        report.problems[index].others += usize::from(counted.insert((object.uid(), index)));
                        continue;
                    }
                    Some(index)
                }
                (Some(Presentation::Related), _) => first,
                (Some(Presentation::Note), _) => None,
            };
            // A limit of the node is the same for all its pods.
            let key = if is_of_node(&reason) {
                ("", reason, String::new())
            } else {
                (group, reason, message.to_owned())
            };
            if host.is_some_and(|index| attach(&mut report.problems[index], &event)) {
                listed.insert(key);
            } else {
                notes.entry(key).or_insert((subject, event, 0)).2 += 1;
            }
        }
        if !first_problems.contains_key(object.uid()) {
            missing_address(case, subject, report);
        }
    }
    notes.retain(|key, _| !listed.contains(key));
    let mut notes = Vec::from_iter(notes.into_values());
    notes.sort_by_key(|(_, event, _)| !may_hold(event));
    report.has_warnings = notes.iter().any(|(_, event, _)| may_hold(event));
    for (subject, event, count) in notes.iter().take(MAX_NOTES) {
        report.quote(
            subject,
            Text::from(format!("{}: ", subject.title(count - 1))) + describe(subject, event),
        );
    }
    if notes.len() > MAX_NOTES {
        let count = notes.len() - MAX_NOTES;
        report.note(Text::marked(&format!(
            "{count} more warnings: see `kubectl events`."
        )));
    }
}

fn is_of_node(reason: &str) -> bool {
    reason == "LimitsNotEnforced"
}

/// Whether a warning that is shown as a note may describe the present state of its object.
fn may_hold(event: &Value) -> bool {
    let reason = event.text("reason");
    let lifetime = look_up(reason).0;
    matches!(
        lifetime,
        WarningLifetime::Limit | WarningLifetime::Obstacle | WarningLifetime::Unknown
    ) && !is_of_node(reason)
}

/// Lists a warning with a problem of its object. Returns false if the problem has no room for it.
fn attach(problem: &mut Problem, event: &Value) -> bool {
    let reason = event.text("reason");
    let is_restated = problem.reason == reason && look_up(reason).0 == WarningLifetime::Unhealthy;
    if is_restated || problem.why.to_string().contains(event.text("message").trim()) {
        return true;
    }
    if problem.related.len() >= MAX_RELATED {
        return false;
    }
    problem.related.push(describe(&problem.subject, event));
    let has_crashed = matches!(&*problem.reason, "CrashLoopBackOff" | "Error" | "Restarting");
    if has_crashed
        && look_up(reason).0 == WarningLifetime::Obstacle
        && !problem.remedy.to_string().contains(reason)
    {
        let first = Text::from(format!("First do what the warning {reason} says. "));
        problem.remedy = first + problem.remedy.clone();
    }
    true
}

fn describe(subject: &Subject, event: &Value) -> Text {
    let reason = event.text("reason");
    let message = remedies::message(reason, event.text("message").trim().trim_end_matches('.'));
    Text::from(format!("{reason:.64}: ")) + message.shorten(MAX_MESSAGE_CHARS) + ". " + subject.remedy(reason)
}

/// Keeps the events that have not ended, with those that their writers follow first. A later event replaces
/// an earlier one of its reason, unless each tells of a lasting fault of its own.
fn current(mut events: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
    events.retain(|event| is_open(event) != Some(false));
    events.sort_by_key(|event| std::cmp::Reverse((is_open(event), event_time(event))));
    let mut seen = HashMap::<_, HashSet<_>>::new();
    events.retain(|event| {
        let limit = if is_open(event) == Some(true) || may_hold(event) {
            MAX_MESSAGES
        } else {
            1
        };
        let messages = seen.entry(event.text("reason").to_owned()).or_default();
        messages.len() < limit && messages.insert(event.text("message").to_owned())
    });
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
    let reason = event.text("reason");
    match look_up(reason).0 {
        WarningLifetime::Limit if is_of_node(reason) => Some(Presentation::Note),
        WarningLifetime::Followed(tone) if is_open(event) == Some(true) => Some(Presentation::Problem(tone)),
        WarningLifetime::Restated if has_problem => None,
        WarningLifetime::Limit | WarningLifetime::Obstacle if has_problem => Some(Presentation::Related),
        WarningLifetime::Limit | WarningLifetime::Obstacle => Some(Presentation::Note),
        // A writer that follows a fault knows better than the table whether it lasts.
        _ if is_open(event) == Some(true) => Some(problem),
        WarningLifetime::Unknown if has_problem => Some(Presentation::Related),
        WarningLifetime::Unknown if is_unhealthy(subject, event) => Some(problem),
        WarningLifetime::Restated => is_unhealthy(subject, event).then_some(problem),
        WarningLifetime::Unhealthy if has_problem => Some(Presentation::Related),
        WarningLifetime::Unhealthy => is_unhealthy(subject, event).then_some(problem),
        WarningLifetime::Retried if !is_within(event, RETRY_WINDOW) => None,
        WarningLifetime::Retried => Some(if has_problem {
            Presentation::Related
        } else {
            problem
        }),
        WarningLifetime::Unchanged if is_unchanged => Some(problem),
        // After a change the fault may be gone, and an agent of 0.5.0 does not follow all its faults.
        WarningLifetime::Unchanged | WarningLifetime::Followed(_) | WarningLifetime::Unknown => {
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
        "Ingress" => object.items("status.loadBalancer.ingress").is_empty(),
        "Gateway" => object.items("status.addresses").is_empty(),
        "PersistentVolume" => object.at("status.phase") == "Failed",
        "CronJob" => object.time("status.lastScheduleTime") < event_time(event),
        "ReplicaSet" | "ReplicationController" => {
            object.controller().is_none() && object.has_condition("ReplicaFailure", "True")
        }
        "VolumeSnapshot" => !object.is("status.readyToUse"),
        _ => workloads::lacks_pods(subject),
    }
}

fn lacks_address(service: &Value) -> bool {
    service.is_load_balancer() && service.items("status.loadBalancer.ingress").is_empty()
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
    let known = HashSet::<_>::from_iter(case.subjects.iter().map(|subject| subject.object.uid()));
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    for event in events.within(namespace) {
        let about = event.at("involvedObject");
        let group = about
            .text("apiVersion")
            .split_once('/')
            .map_or("", |(group, _)| group);
        let may_last = match look_up(event.text("reason")).0 {
            WarningLifetime::Retried
            | WarningLifetime::Once
            | WarningLifetime::Restated
            | WarningLifetime::Unhealthy => is_open(event).unwrap_or(is_within(event, NEWS_WINDOW)),
            _ => is_open(event) != Some(false),
        };
        // An event names any object that its writer likes, and a diagnosis has no business with Secrets.
        let is_listed = scope::is_listed((group, about.text("kind"))) || about["kind"] == "Secret";
        if !may_last || is_listed || known.contains(about.text("uid")) || !seen.insert(about.text("uid")) {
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
