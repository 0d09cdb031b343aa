//! A pod as the StatefulSet and DaemonSet plans see it.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use skiff_objects::{Conditions as _, PodFacts as _};

use super::{Caches, Object, history::REVISION_LABEL, pods};

/// A pod and its state at one moment. A terminating or terminal pod is neither ready nor available.
#[derive(Clone, Debug)]
pub struct Replica {
    pub pod: Arc<Pod>,
    /// Whether the pod's deletion has begun, even if the watch has not shown that yet.
    pub terminating: bool,
    /// Whether the pod's Ready condition is true.
    pub ready: bool,
    /// Whether the pod has been ready for `minReadySeconds`.
    pub available: bool,
    /// Like `ready`, but also true while the pod terminates. The owner's status counts these pods.
    pub counts_as_ready: bool,
    /// Like `available`, but also true while the pod terminates.
    pub counts_as_available: bool,
    /// The time until a ready pod becomes available.
    pub available_in: Option<Duration>,
}

impl Replica {
    /// Observes `pod` at `now`.
    pub fn new(caches: &Caches, pod: Arc<Pod>, min_ready_seconds: Option<i32>, now: Timestamp) -> Self {
        let terminating = caches.pods.is_deleting(&pod);
        let ready = !pod.has_ended() && pod.is_ready();
        let availability = if ready {
            pods::Summary::from_pod(&pod).availability(min_ready_seconds.unwrap_or(0), now)
        } else {
            Ok(false)
        };
        Self {
            pod,
            terminating,
            ready: ready && !terminating,
            available: availability == Ok(true) && !terminating,
            counts_as_ready: ready,
            counts_as_available: availability == Ok(true),
            available_in: availability.err(),
        }
    }

    /// The value of its revision label, or empty.
    pub fn revision(&self) -> &str {
        self.pod.labels().get(REVISION_LABEL).map_or("", String::as_str)
    }
}

/// Counts items for a status field.
pub fn count<T>(items: impl Iterator<Item = T>) -> i32 {
    i32::try_from(items.count()).unwrap_or(i32::MAX)
}

/// Omits zero, as Kubernetes does in optional status fields.
pub fn non_zero(number: i32) -> Option<i32> {
    (number != 0).then_some(number)
}
