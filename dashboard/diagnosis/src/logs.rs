//! Reads the end of containers' logs, and finds the lines in them that point to a fault of the cluster's
//! objects.

use std::{collections::HashSet, time::Duration};

use serde_json::{Value, json};
use skiff_objects::PodFacts as _;

use super::{Case, Problem, Report, Text, group_of, policies};
use crate::{
    api::{PODS, url},
    cache::Snapshot,
    object::{Object as _, Tone, pod_state},
};

/// The most logs of troubled containers that one diagnosis reads.
const MAX_LOGS: usize = 20;
/// The most logs of ready containers that one diagnosis reads.
const MAX_READY_LOGS: usize = 20;
const MAX_LINE_CHARS: usize = 300;
/// How much of a long line is kept before its clue.
const CLUE_LEAD_BYTES: usize = 150;
const LOG_POLL: Duration = Duration::from_secs(30);

const UNRESOLVED: &str = "A name did not resolve. Check that a Service of that name exists, and write SERVICE.NAMESPACE for one of another namespace.";
const REFUSED: &str = "A connection was refused. Check the port, and that the Service has ready pods. In a pod, localhost is the pod itself.";

/// Each row has the texts, in lower case, with which common programs and libraries report a fault, and the
/// advice for it.
#[rustfmt::skip]
const CLUES: [(&[&str], &str); 8] = [
    (
        &["is forbidden: user", "403 forbidden"],
        "A request was forbidden. If it went to the API, bind a Role that allows it to the pod's ServiceAccount.",
    ),
    (
        &["401 unauthorized", "authentication failed", "access denied for user", "wrongpass"],
        "A login was refused. Check the Secret's value, also for a final line break, which `echo` adds before `base64`.",
    ),
    (
        &["no such host", "bad address", "nxdomain", "could not resolve host", "could not translate host name", "name or service not known",
            "name does not resolve", "failure in name resolution", "unknownhostexception", "enotfound", "host not found"],
        UNRESOLVED,
    ),
    (
        &["connection refused", "econnrefused"],
        REFUSED,
    ),
    (
        &["read-only file system"],
        "A write went to a read-only mount. Mount an emptyDir or a claim at that path.",
    ),
    (
        &["permission denied"],
        "Access was denied. Check runAsUser and fsGroup against the files' owner and mode, and the capabilities for a port below 1024.",
    ),
    (
        &["no such file or directory"],
        "A file is missing. Check its path. A volume without a subPath hides all that the image has at its mountPath.",
    ),
    (&["exec format error"], "The program is for another processor, or a script lacks its #! line."),
];

/// The reader of troubled containers' logs, which counts what it has read.
pub struct Logs<'a> {
    case: &'a Case<'a>,
    count: usize,
}

impl<'a> Logs<'a> {
    pub fn new(case: &'a Case<'a>) -> Self {
        Self { case, count: 0 }
    }

    /// Adds the last line of a container's log to its problem, and the latest clue. A container that runs
    /// again after a crash has its cause in the `previous` log.
    pub fn quote(&mut self, problem: &mut Problem, status: &Value, previous: bool) {
        self.count += 1;
        let evidence = &self.case.evidence;
        if self.count > MAX_LOGS {
            return evidence.skip("pods/log", &format!("beyond {MAX_LOGS} pods"));
        }
        let option = ("previous", if previous { "true" } else { "" });
        let end = read(self.case, &problem.subject.object, status, option);
        let Some(end) = evidence.read("pods/log", end) else {
            return;
        };
        problem.last_log_line = end["last"].as_str().map(str::to_owned);
        if let Some(advice) = end["advice"].as_str() {
            let advice = dns_setting(&problem.subject.object, advice).unwrap_or(Text::marked(advice));
            problem.related.push(if end["clue"] == end["last"] {
                advice
            } else {
                Text::from(format!("The log has \"{}\". ", end.text("clue"))) + advice
            });
        }
    }
}

/// Notes the clues that ready pods have logged within the last minute. A ready pod may well survive its
/// errors, so these are no problems, and a log that cannot be read is not missed. The logs of a whole cluster
/// would be too many.
pub fn check_ready(case: &Case, report: &mut Report) {
    if case.namespace == Some("") {
        return;
    }
    let mut owners = HashSet::new();
    let ready = case.subjects_of(&PODS).filter(|subject| {
        let pod = &*subject.object;
        pod_state(pod).0 == Tone::Good && owners.insert(group_of(pod))
    });
    let containers = ready.flat_map(|subject| {
        let statuses = subject.object.items("status.containerStatuses").iter();
        statuses.map(move |status| (subject, status))
    });
    for (subject, status) in containers.take(MAX_READY_LOGS) {
        let end = read(case, &subject.object, status, ("sinceSeconds", "60"));
        report.awaits_notes |= end.is_loading();
        if let Some(advice) = end.data["advice"].as_str() {
            let title = subject.title(0);
            let clue = end.data.text("clue");
            let policy = (advice == REFUSED)
                .then(|| policies::egress_limit(case, &subject.object))
                .flatten();
            let advice = policy
                .or(dns_setting(&subject.object, advice))
                .unwrap_or(Text::marked(advice));
            report.quote(
                subject,
                Text::from(format!("{title} is ready, but its log has \"{clue}\". ")) + advice,
            );
        }
    }
}

/// Returns better advice for a name that did not resolve, if the pod does not use the cluster's DNS.
fn dns_setting(pod: &Value, advice: &str) -> Option<Text> {
    let setting = match pod.text("spec.dnsPolicy") {
        _ if advice != UNRESOLVED => return None,
        policy @ ("None" | "Default") => format!("its dnsPolicy is {policy}"),
        "ClusterFirst" if pod.uses_host_network() => {
            "it has hostNetwork without the dnsPolicy ClusterFirstWithHostNet".into()
        }
        _ => return None,
    };
    Some(format!("A name did not resolve. The pod does not use the cluster's DNS, because {setting}.").into())
}

/// Reads the end of a container's log with one more parameter, and keeps what [`summarize`] returns.
fn read(case: &Case, pod: &Value, status: &Value, option: (&str, &str)) -> Snapshot<Value> {
    let query = [
        ("container", status.text("name")),
        option,
        ("tailLines", "10"),
        ("limitBytes", "65536"),
    ];
    let path = url(
        &format!("{}/log", PODS.object(pod.namespace(), pod.name())),
        query,
    );
    let run = format!("{} {}", pod.uid(), status.int("restartCount"));
    case.evidence.cache.excerpt(&path, &run, LOG_POLL, summarize)
}

/// Returns the `last` line of a log, and the latest line that is a `clue` with its `advice`.
fn summarize(log: &str) -> Option<Value> {
    let lines = log.lines().rev().map(without_colours);
    let lines = Vec::from_iter(lines.filter(|line| !line.trim().is_empty()));
    let shorten = |line: &str| format!("{:.MAX_LINE_CHARS$}", line.trim());
    let found = lines.iter().find_map(|line| {
        let lower = line.to_ascii_lowercase();
        let position = |texts: &[&str]| texts.iter().find_map(|text| lower.find(text));
        let (at, advice) = CLUES
            .iter()
            .find_map(|(texts, advice)| Some((position(texts)?, advice)))?;
        let mut start = line.floor_char_boundary(at.saturating_sub(CLUE_LEAD_BYTES));
        if start > 0 {
            // The filter for Secrets would not recognize the rest of a password.
            start += line[start..at].find(char::is_whitespace).unwrap_or(at - start);
        }
        Some((shorten(&line[start..]), advice))
    });
    let (clue, advice) = found.unzip();
    Some(json!({"last": lines.first().map(|line| shorten(line)), "clue": clue, "advice": advice}))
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
