//! Counts the containers that have ended, for the kubelet's metric of them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_pod_spec::pod::{self, Kind};

use crate::model::Termination;

/// The values of the labels `container_type`, `exit_code` and `reason`.
pub type TerminationLabels = (&'static str, i32, String);

#[derive(Debug, Default)]
pub(crate) struct Terminations(Mutex<BTreeMap<TerminationLabels, u64>>);

impl Terminations {
    /// Counts the end of the pod's container `name`.
    pub fn count(&self, pod: &Pod, name: &str, ended: &Termination) {
        let Some((kind, _)) = pod::container(pod, name) else {
            return;
        };
        let kind = match kind {
            Kind::Init | Kind::Sidecar => "init_container",
            Kind::Main => "container",
            Kind::Ephemeral => "ephemeral_container",
        };
        *self
            .0
            .lock()
            .entry((kind, ended.code, ended.reason.clone()))
            .or_default() += 1;
    }

    pub fn counts(&self) -> BTreeMap<TerminationLabels, u64> {
        self.0.lock().clone()
    }
}
