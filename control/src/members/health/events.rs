//! The findings about the control plane as Events in `kube-system`. Nodes and claims have Events of their
//! own.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use serde_json::json;
use skiff_api::{Registry, RequestContext, Target, registry::Patch};
use skiff_auth::User;
use skiff_health::{Health, Reason, Subject};
use skiff_protocol::events::{Destination, EventQueue, Occurrence, Severity, Write, WriteError};
use skiff_resources::{Part, Resource};
use tokio::time::Instant;

const NAMESPACE: &str = "kube-system";
/// The kind and the name of the involved object, which the API does not serve.
const KIND: &str = "ControlPlane";
const NAME: &str = "skiff";
const COMPONENT: &str = "skiff-server";
/// The interval at which the Event of a lasting finding is repeated, so that it does not expire.
const REPEAT_INTERVAL: Duration = Duration::from_mins(10);
/// The limit of [`EventQueue::reserve`], which nothing here calls.
const MAX_LAG: usize = 64;

/// An Event that is due.
#[derive(Debug, PartialEq)]
pub(super) struct Notice {
    severity: Severity,
    reason: String,
    message: String,
}

/// A finding of the latest check.
struct Tracked {
    message: String,
    /// Whether the check before had the finding too.
    is_confirmed: bool,
    /// The time of its latest Event from this member.
    recorded: Option<Instant>,
}

/// Decides which Events are due. A finding gets a Warning once two checks in a row have it, so that the
/// restart of a server causes none, and a Normal Event when it ends.
#[derive(Default)]
pub(super) struct Tracker(BTreeMap<(Reason, Subject), Tracked>);

impl Tracker {
    /// Takes the result of a check. Only the leader warns.
    pub fn observe(&mut self, health: &Health, is_leader: bool, now: Instant) -> Vec<Notice> {
        // No Event can be written without a quorum, and the findings that are missing then have not ended.
        if health.quorum.is_none() {
            return Vec::new();
        }
        let mut earlier = std::mem::take(&mut self.0);
        let mut notices = Vec::new();
        for finding in health.findings.iter().filter(|it| !it.subject.is_object()) {
            let key = (finding.reason.clone(), finding.subject.clone());
            let before = earlier.remove(&key);
            let mut tracked = Tracked {
                message: finding.message.clone(),
                is_confirmed: before.is_some(),
                recorded: before.and_then(|before| before.recorded),
            };
            let is_due = tracked.recorded.is_none_or(|time| now - time >= REPEAT_INTERVAL);
            if is_leader && tracked.is_confirmed && is_due {
                tracked.recorded = Some(now);
                notices.push(Notice {
                    severity: Severity::Warning,
                    reason: finding.reason.to_string(),
                    message: format!("{} {}", finding.message, finding.remedy),
                });
            }
            self.0.insert(key, tracked);
        }
        for ((reason, _), ended) in earlier {
            if ended.recorded.is_some() {
                notices.push(Notice {
                    severity: Severity::Normal,
                    reason: "Resolved".into(),
                    message: format!("{reason} has ended. It was: {}", ended.message),
                });
            }
        }
        notices
    }

    /// Whether a finding waits for its second check.
    pub fn has_unconfirmed(&self) -> bool {
        self.0.values().any(|tracked| !tracked.is_confirmed)
    }
}

/// Writes the Events in the background.
pub(super) struct Recorder {
    registry: Registry,
    queue: EventQueue<QueuedEvent>,
}

impl Recorder {
    pub fn new(registry: Registry) -> Self {
        Self {
            registry,
            queue: EventQueue::new(MAX_LAG, Arc::default()),
        }
    }

    pub fn record(&self, notice: &Notice) {
        let occurrence = Occurrence {
            object: KIND,
            namespace: NAMESPACE,
            name: NAME,
            field_path: "",
            severity: notice.severity,
            reason: &notice.reason,
            message: &notice.message,
            at: Timestamp::now(),
        };
        self.queue.record(&occurrence, || QueuedEvent {
            registry: self.registry.clone(),
            severity: notice.severity,
            reason: notice.reason.clone(),
        });
    }

    /// Writes Events until the future is dropped.
    pub async fn run(&self) {
        self.queue.run().await;
    }
}

struct QueuedEvent {
    registry: Registry,
    severity: Severity,
    reason: String,
}

impl QueuedEvent {
    fn resource(&self) -> Result<&Resource, WriteError> {
        self.registry
            .built_in("", "events")
            .map_err(|_| WriteError::NoAnswer)
    }
}

fn context() -> RequestContext {
    let user = User::authenticated("system:apiserver", &["system:masters"]);
    RequestContext::internal(user, COMPONENT)
}

impl Destination for QueuedEvent {
    async fn create(&self, write: &Write) -> Result<(), WriteError> {
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"namespace": NAMESPACE, "name": write.name},
            "involvedObject": {"kind": KIND, "namespace": NAMESPACE, "name": NAME},
            "type": format!("{:?}", self.severity), "reason": self.reason, "message": write.message,
            "count": write.count, "source": {"component": COMPONENT},
            "firstTimestamp": format!("{:.0}", write.first), "lastTimestamp": format!("{:.0}", write.last),
        });
        let context = context();
        let created = self.registry.create(&context, self.resource()?, NAMESPACE, event);
        created
            .await
            .map(drop)
            .map_err(|status| WriteError::Status(status.code))
    }

    async fn update(&self, write: &Write) -> Result<(), WriteError> {
        let target = Target::new(self.resource()?, NAMESPACE, &write.name);
        let last = format!("{:.0}", write.last);
        let body = json!({"count": write.count, "message": write.message, "lastTimestamp": last});
        let patch = Patch::merge(&body);
        let context = context();
        let patched = self.registry.patch(&context, &target, Part::Main, &patch);
        patched
            .await
            .map(drop)
            .map_err(|status| WriteError::Status(status.code))
    }
}

#[cfg(test)]
mod tests {
    use skiff_health::{Finding, Quorum};

    use super::*;

    fn health(subjects: &[Subject]) -> Health {
        let finding = |subject: &Subject| Finding {
            reason: Reason::MemberDown,
            subject: subject.clone(),
            message: String::new(),
            remedy: String::new(),
        };
        Health {
            quorum: Some(Quorum {
                members: Vec::new(),
                tolerated_failures: 0,
            }),
            findings: subjects.iter().map(finding).collect(),
        }
    }

    #[test]
    fn the_leader_warns_of_a_finding_that_lasts_and_tells_of_its_end() {
        let down = health(&[Subject::Member(2), Subject::Node("has its own events".into())]);
        let well = health(&[]);
        let leaderless = Health {
            quorum: None,
            findings: Vec::new(),
        };
        let start = Instant::now();
        let mut tracker = Tracker::default();
        for (minute, health, is_leader, expected) in [
            (0, &down, true, ""),
            (1, &well, true, ""),
            (2, &down, true, ""),
            (3, &down, false, ""),
            (4, &down, true, "MemberDown"),
            (5, &leaderless, false, ""),
            (13, &down, true, ""),
            (14, &down, true, "MemberDown"),
            (15, &well, true, "Resolved"),
            (16, &well, true, ""),
        ] {
            let notices = tracker.observe(health, is_leader, start + Duration::from_mins(minute));
            let reasons = String::from_iter(notices.into_iter().map(|notice| notice.reason));
            assert_eq!(reasons, expected, "at minute {minute}");
        }
    }
}
