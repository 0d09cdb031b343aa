//! The delay before a failed pod is replaced: 10 s, doubling with each further failure up to 10 minutes.

use std::{collections::BTreeSet, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use skiff_objects::PodFacts as _;

use super::pod;
use crate::machinery::{Object, remaining};

const FIRST_DELAY: Duration = Duration::from_secs(10);
const MAX_DELAY: Duration = Duration::from_mins(10);
/// The number of failures at which the delay reaches its maximum.
const MAX_FAILURES: usize = 7;

/// The time left to wait after `failures` in a row, the last of them at `last`.
pub fn delay(failures: usize, last: Timestamp, now: Timestamp) -> Option<Duration> {
    let doublings = failures.min(MAX_FAILURES).checked_sub(1)?;
    let delay = skiff_support::backoff::delay(FIRST_DELAY, MAX_DELAY, doublings as u32);
    remaining(last, delay.as_secs().cast_signed(), now)
}

/// The latest failures of a Job since its last success.
#[derive(Clone, Default)]
pub struct Streak {
    last_success: Option<Timestamp>,
    /// Finish time and pod uid.
    failures: BTreeSet<(Timestamp, String)>,
}

impl Streak {
    /// Records a pod if it has finished. Idempotent, and independent of the order of pods.
    pub fn record(&mut self, spec: &JobSpec, pod: &Pod) {
        // The controller removes the finalizer before it deletes a pod; such a pod has not failed.
        let was_removed = pod.is_terminating() && !pod::is_tracked(pod);
        if pod.phase() == "Succeeded" {
            self.last_success = self.last_success.max(Some(pod::finish_time(pod)));
        } else if pod::has_failed(spec, pod)
            && !was_removed
            && self.failures.iter().all(|(_, uid)| uid != pod.uid())
        {
            self.failures.insert((pod::finish_time(pod), pod.uid().into()));
        }
        self.failures.retain(|(time, _)| Some(*time) >= self.last_success);
        if self.failures.len() > MAX_FAILURES {
            self.failures.pop_first();
        }
    }

    /// The time left before the Job may create pods again.
    pub fn delay(&self, now: Timestamp) -> Option<Duration> {
        delay(self.failures.len(), self.failures.last()?.0, now)
    }
}
