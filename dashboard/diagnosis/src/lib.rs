//! Finds and explains problems, for the dashboard ([`diagnose_namespace`], [`diagnose_object`]) and for
//! `skiff why` ([`diagnose`]).
//!
//! `scope` chooses the objects, and the other modules check them. `warnings` then adds the Warning events
//! that still hold, and `remedies` has the remedy for each reason. The checks read the cache through
//! `evidence`, which starts the fetches that are missing, so a caller repeats the diagnosis until nothing is
//! loading. The dashboard's pages read the cluster through the same [`api`], [`cache`] and [`object`].
//!
//! A *subject* is an object under examination, and the *root* is the one that the user asked about. A *feed*
//! is a cached value that a watch or poll keeps current while it is read.

mod addresses;
mod advice;
pub mod api;
mod binding;
pub mod cache;
mod cluster;
mod deletions;
mod evidence;
pub mod format;
mod health;
mod history;
mod json;
mod logs;
pub mod object;
mod once;
mod other_kinds;
mod outdated;
mod pods;
mod policies;
mod ports;
mod remedies;
mod routes;
mod scope;
pub mod secret_filter;
mod services;
mod text;
mod typos;
mod warnings;
mod workloads;

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;
use skiff_objects::PodFacts as _;

use self::evidence::{Evidence, Listing};
pub use self::{
    once::{Diagnosis, DiagnosisError, diagnose},
    text::{Span, Text},
};
use crate::{
    api::{CLAIMS, NAMESPACES, NODES, PODS, Resource},
    cache::Cache,
    object::{Object as _, Tone},
};

/// An object may take this long to become ready before that alone is a problem.
const STARTUP_SECONDS: i64 = 30;
/// This exceeds the length of skiff's longest event, whose command often comes last.
const MAX_MESSAGE_CHARS: usize = 1200;

/// An object with its kind.
#[derive(Clone)]
pub struct Subject {
    /// The resource that serves the object.
    pub resource: Resource,
    /// The name of the kind, which the items of a list do not carry.
    pub kind: String,
    /// The object as JSON.
    pub object: Arc<Value>,
}

impl Subject {
    /// Names the object, and the number of `others` that share its problem.
    fn title(&self, others: usize) -> String {
        let mut title = format!("{} {}", self.kind, self.object.name())
            .trim_end()
            .to_owned();
        if others > 0 {
            title += &format!(" and {others} more");
        }
        if !self.object.namespace().is_empty() {
            title += &format!(" in {}", self.object.namespace());
        }
        title
    }

    /// Fills the template of a remedy with `values`, and with those that `remedies::TABLE` describes.
    fn fill(&self, template: &str, values: &[(&str, &str)]) -> Text {
        let object = &*self.object;
        let reference = if self.resource.group.contains('.') {
            format!(
                "{}.{}/{}",
                self.resource.plural,
                self.resource.group,
                object.name()
            )
        } else {
            format!("{}/{}", self.kind.to_lowercase(), object.name())
        };
        let node = match object.node_name() {
            _ if self.resource == NODES => object.name(),
            "" => "NODE",
            name => name,
        };
        let claim = if self.resource == CLAIMS {
            object.key()
        } else {
            "CLAIM".into()
        };
        let own = [
            ("object", reference.as_str()),
            ("name", object.name()),
            ("namespace", object.namespace()),
            ("node", node),
            ("claim", claim.as_str()),
        ];
        let template = match object.namespace() {
            "" => template.replace(" -n {namespace}", ""),
            _ => template.to_owned(),
        };
        Text::fill(&template, &[values, &own].concat())
    }

    /// Returns the general remedy for a reason.
    fn remedy(&self, reason: &str) -> Text {
        self.fill(remedies::remedy(reason), &[])
    }
}

/// One thing that is wrong.
pub struct Problem {
    /// The object that has the problem.
    pub subject: Subject,
    /// The severity.
    pub tone: Tone,
    /// The problem in one word, such as `CrashLoopBackOff`.
    pub reason: String,
    /// The explanation.
    pub why: Text,
    /// The advice for fixing the problem.
    pub remedy: Text,
    /// Further findings about the same object, which may be the cause.
    pub related: Vec<Text>,
    /// The last line that the troubled container logged.
    pub last_log_line: Option<String>,
    /// The Service, as `namespace/name`, that a pod's problem breaks although the pod may be ready.
    pub service: Option<String>,
    /// Other pods of the same controller with the same reason.
    pub others: usize,
}

impl Problem {
    /// Replaces the remedy with a template, as [`Subject::fill`] fills it.
    fn advise(&mut self, template: &str, values: &[(&str, &str)]) {
        self.remedy = self.subject.fill(template, values);
    }
}

/// A remark on a state that is no problem.
pub struct Note {
    /// The remark.
    pub text: Text,
    /// The object whose event or log the text quotes.
    pub quoted: Option<Arc<Value>>,
}

impl<T: Into<Text>> From<T> for Note {
    fn from(text: T) -> Self {
        Self {
            text: text.into(),
            quoted: None,
        }
    }
}

/// The conclusion of a [`Report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    /// There are problems.
    Problems,
    /// No problem was found, but some evidence is missing.
    Incomplete,
    /// No problem was found, but a note tells of a warning that may still hold.
    Warnings,
    /// Everything was checked, and nothing is wrong.
    Healthy,
}

/// The result of one pass over the cached evidence.
#[derive(Default)]
pub struct Report {
    /// The problems that were found.
    pub problems: Vec<Problem>,
    /// Notes on states that look like problems but are harmless.
    pub notes: Vec<Note>,
    /// The evidence that could not be read, each with the cause.
    pub unchecked: Vec<String>,
    /// The evidence that has not arrived yet.
    pub loading: Vec<String>,
    /// Whether evidence that could only add a note has not arrived yet.
    awaits_notes: bool,
    /// Whether a note tells of a warning that may still hold.
    has_warnings: bool,
}

impl Report {
    /// Puts the worst problems first, and causes before symptoms.
    fn ranked(mut self) -> Self {
        self.problems.sort_by_key(|Problem { tone, subject, .. }| {
            (*tone, subject.resource != NODES, subject.resource != PODS)
        });
        self
    }

    /// Whether some evidence has not arrived yet.
    pub fn is_loading(&self) -> bool {
        !self.loading.is_empty()
    }

    /// Draws the conclusion.
    pub fn conclusion(&self) -> Conclusion {
        if !self.problems.is_empty() {
            Conclusion::Problems
        } else if self.is_loading() || !self.unchecked.is_empty() {
            Conclusion::Incomplete
        } else if self.has_warnings {
            Conclusion::Warnings
        } else {
            Conclusion::Healthy
        }
    }

    fn note(&mut self, note: impl Into<Note>) {
        self.notes.push(note.into());
    }

    /// Adds a note that quotes an event or a log of `subject`.
    fn quote(&mut self, subject: &Subject, text: Text) {
        let quoted = Some(subject.object.clone());
        self.notes.push(Note { text, quoted });
    }

    /// Adds a problem that a condition or an event tells of.
    fn add_reported(&mut self, subject: &Subject, tone: Tone, reason: &str, source: &Value) -> &mut Problem {
        self.add(
            subject,
            tone,
            reason,
            remedies::message(reason, source.text("message")),
        )
    }

    fn add(&mut self, subject: &Subject, tone: Tone, reason: &str, why: impl Into<Text>) -> &mut Problem {
        self.problems.push_mut(Problem {
            subject: subject.clone(),
            tone,
            reason: format!("{:.64}", if reason.is_empty() { "NotReady" } else { reason }),
            why: why.into().shorten(MAX_MESSAGE_CHARS),
            remedy: subject.remedy(reason),
            related: Vec::new(),
            last_log_line: None,
            service: None,
            others: 0,
        })
    }
}

type Check = fn(&Case, &mut Report);

/// All checks, in the order in which a request passes the objects.
const CHECKS: &[Check] = &[
    other_kinds::check,
    routes::check,
    services::check,
    workloads::check,
    pods::check,
    logs::check_ready,
    addresses::check,
    policies::check,
    cluster::claims,
    deletions::check,
    cluster::nodes,
    cluster::control_plane,
    warnings::check,
];
/// Those of [`CHECKS`] that can find a problem which breaks a route or a Service.
const TRAFFIC_CHECKS: &[Check] = &[
    routes::check,
    services::check,
    pods::check,
    policies::check,
    deletions::check,
    warnings::check,
];

/// The input of the checks.
struct Case<'a> {
    evidence: Evidence<'a>,
    subjects: Vec<Subject>,
    /// The object that the user asked about.
    root: Option<&'a Subject>,
    /// The namespace that is diagnosed as a whole; empty for all.
    namespace: Option<&'a str>,
}

impl Case<'_> {
    fn subjects_of(&self, resource: &Resource) -> impl Iterator<Item = &Subject> {
        self.subjects
            .iter()
            .filter(move |subject| subject.resource == *resource)
    }

    /// Whether the user asked about this object.
    fn is_root(&self, object: &Value) -> bool {
        self.root.is_some_and(|root| root.object.uid() == object.uid())
    }

    /// Whether a pod is too new to count as a problem. No pod is excused when the user asks about one object.
    fn is_too_new(&self, pod: &Value) -> bool {
        self.root.is_none() && is_starting(pod, pod.time("metadata.creationTimestamp"))
    }

    fn check(mut self, checks: &[Check]) -> Report {
        history::forget(&mut self);
        let mut report = Report::default();
        for check in checks {
            check(&self, &mut report);
        }
        (report.unchecked, report.loading) = self.evidence.gaps();
        report
    }
}

/// Returns the UID of a pod's controller, or its own if it has none. The pods of one controller usually have
/// the same faults.
fn group_of(pod: &Value) -> &str {
    pod.controller().map_or(pod.uid(), |owner| owner.text("uid"))
}

fn is_recent(time: Option<Timestamp>) -> bool {
    time.is_some_and(|time| Timestamp::now().duration_since(time).as_secs() < STARTUP_SECONDS)
}

/// Whether a start at `since` is within the time that the pod's probes allow.
fn is_starting(pod: &Value, since: Option<Timestamp>) -> bool {
    let allowed = pod.init_and_main_containers().map(|container| {
        let probe = &container["startupProbe"];
        let startup =
            probe.int("initialDelaySeconds") + probe.int("periodSeconds") * probe.int("failureThreshold");
        startup.max(container.int("readinessProbe.initialDelaySeconds") + STARTUP_SECONDS)
    });
    since.is_some_and(|time| {
        Timestamp::now().duration_since(time).as_secs() < allowed.max().unwrap_or(STARTUP_SECONDS)
    })
}

/// Diagnoses the nodes and one namespace, or all for an empty one. The worst problems come first, and causes
/// before symptoms.
pub fn diagnose_namespace(cache: &Cache, namespace: &str) -> Report {
    let evidence = Evidence::new(cache, Listing::covering(namespace));
    let mut subjects = scope::everything(&evidence, namespace);
    subjects.extend(other_kinds::suspects(&evidence, namespace));
    let case = Case {
        evidence,
        subjects,
        root: None,
        namespace: Some(namespace),
    };
    case.check(CHECKS).ranked()
}

/// Finds the problems of [`diagnose_namespace`] that break a route or a Service, in the same order. It does
/// not look for the others.
pub fn diagnose_traffic(cache: &Cache, namespace: &str) -> Report {
    let evidence = Evidence::new(cache, Listing::covering(namespace));
    let subjects = scope::traffic(&evidence, namespace);
    let case = Case {
        evidence,
        subjects,
        root: None,
        namespace: None,
    };
    case.check(TRAFFIC_CHECKS).ranked()
}

/// Diagnoses an object and those that it depends on, from symptom to cause.
pub fn diagnose_object(cache: &Cache, root: &Subject) -> Report {
    if root.resource == NAMESPACES {
        return diagnose_namespace(cache, root.object.name());
    }
    let evidence = Evidence::new(cache, Listing::PerNamespace);
    let subjects = scope::follow(&evidence, root);
    Case {
        evidence,
        subjects,
        root: Some(root),
        namespace: None,
    }
    .check(CHECKS)
}

#[cfg(test)]
mod cause_tests;
#[cfg(test)]
mod remedy_tests;
#[cfg(test)]
mod rule_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod verdict_tests;
