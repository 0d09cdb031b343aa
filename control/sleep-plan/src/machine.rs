//! The transitions of one Service.
//!
//! ```text
//!                  idle            still idle          demand
//! Awake, Blocked ───────► Draining ──────────► Asleep ───────► Waking ──► WakeFailed, Stopped
//!       ▲                    │ demand                             │ a pod is ready  │
//!       └────────────────────┴────────────────────────────────────┴─────────────────┘
//! ```
//!
//! The withdrawal lasts from Draining until the old pods terminate. An earlier wake waits for that, because
//! their deletion may already be on its way.

use std::time::Duration;

use skiff_protocol::sleep::Reason::{self, *};

use crate::{Record, ServiceChange, Transition};

/// How long a wake waits for a scale-down, which an ordered StatefulSet or an operator can prolong without
/// limit.
const SCALE_DOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a wake waits for the workloads' controllers to observe it.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval during that wait, because custom workloads are not watched.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(100);

/// The observed state of a Service, its workloads and its pods.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The stored state.
    pub reason: Option<Reason>,
    /// The time in that state.
    pub elapsed: Duration,
    /// The Service's wake timeout.
    pub wake_timeout: Duration,
    /// The Service's state while it runs: Awake, Blocked, Unsupported, or `None` without the annotation.
    pub resting: Option<Reason>,
    /// Whether the Service's endpoints are withdrawn.
    pub is_withdrawn: bool,
    /// Whether the Service could not go to sleep now, for example because another Service selects its pods.
    pub must_wake: bool,
    /// Whether any workload has saved replicas.
    pub has_saved: bool,
    /// Whether any workload has replicas.
    pub has_replicas: bool,
    /// Whether a user removed the replicas of all workloads.
    pub is_stopped: bool,
    /// Whether the workloads' controllers have acted on the current replicas.
    pub is_observed: bool,
    /// Whether there is a pod that is not terminating.
    pub has_pods: bool,
    /// Whether a pod is ready and not terminating.
    pub has_ready_pod: bool,
    /// Whether every pod has an error that waiting will not cure.
    pub cannot_start: bool,
}

/// The next state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The condition's reason.
    pub reason: Option<Reason>,
    /// Whether the endpoints stay withdrawn.
    pub is_withdrawn: bool,
    /// Whether the saved replicas are restored in the same transaction.
    pub restores: bool,
    /// The time after which the step may differ without any other change.
    pub again: Option<Duration>,
}

impl Step {
    fn to(reason: impl Into<Option<Reason>>) -> Self {
        Self {
            reason: reason.into(),
            ..Self::default()
        }
    }

    /// Returns the transaction for the Service of this name, revision and record.
    pub fn transition(
        self,
        name: &str,
        revision: u64,
        record: Option<Record>,
        detail: Option<String>,
    ) -> Transition {
        let mut record = match self.reason {
            Some(Asleep | Waking) => record,
            _ => None,
        };
        let mut transition = Transition::default();
        if let Some(record) = &mut record {
            if !self.is_withdrawn {
                record.withdrawal = None;
            }
            if self.restores {
                transition.restore.clone_from(&record.workloads);
            }
        }
        transition.services.push(ServiceChange {
            name: name.into(),
            revision,
            reason: self.reason,
            detail,
            record,
            footprint: None,
        });
        transition
    }
}

/// Returns the leader's next step. The step abandons a drain, so the leader must not call this during its own
/// drain.
pub fn step(facts: &Facts) -> Step {
    let is_enabled = matches!(facts.resting, Some(Awake | Blocked));
    let has_slept = matches!(facts.reason, Some(Asleep | Waking));
    let is_withdrawn = has_slept && facts.is_withdrawn && (facts.has_pods || !facts.is_observed);
    let is_disturbed = facts.must_wake || facts.has_replicas || (facts.has_pods && !is_withdrawn);
    if facts.reason == Some(Asleep) && is_enabled && facts.has_saved && !is_disturbed {
        return Step {
            is_withdrawn,
            ..Step::to(Asleep)
        };
    }
    let waited = if facts.reason == Some(Waking) {
        facts.elapsed
    } else {
        Duration::ZERO
    };
    if is_withdrawn {
        let is_overdue = waited >= SCALE_DOWN_TIMEOUT;
        let is_cancelled = !facts.has_saved && (facts.is_observed || waited >= OBSERVE_TIMEOUT);
        return Step {
            is_withdrawn: !(is_overdue && is_cancelled),
            restores: is_overdue && facts.has_saved,
            again: Some(OBSERVE_INTERVAL),
            ..Step::to(Waking)
        };
    }
    if has_slept && facts.has_saved {
        return Step {
            restores: true,
            ..Step::to(Waking)
        };
    }
    let failure = if facts.has_ready_pod {
        None
    } else if facts.is_stopped && !facts.has_pods {
        Some(Stopped)
    } else if has_slept && !facts.cannot_start && waited < facts.wake_timeout {
        return Step {
            again: Some(facts.wake_timeout - waited),
            ..Step::to(Waking)
        };
    } else {
        (has_slept || facts.cannot_start || facts.reason == Some(WakeFailed)).then_some(WakeFailed)
    };
    match failure {
        Some(failure) if is_enabled => Step::to(failure),
        _ => Step::to(facts.resting),
    }
}

/// Returns the step that a server takes on a permitted demand to wake, if any. `elapsed` is the time in the
/// state.
pub fn on_demand(reason: Reason, is_withdrawn: bool, elapsed: Duration) -> Option<Step> {
    let restores = match reason {
        Draining => return Some(Step::to(Awake)),
        Asleep => !is_withdrawn,
        // The leader should have restored the replicas by now. It may lag, or be in backoff after a refusal.
        Waking if elapsed >= 2 * SCALE_DOWN_TIMEOUT => true,
        _ => return None,
    };
    Some(Step {
        is_withdrawn,
        restores,
        ..Step::to(Waking)
    })
}
