//! Counts the containers that have ended, for the kubelet's metric of them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use skiff_pod_spec::pod::Kind;

use crate::model::Ended;

/// The values of the labels `container_type`, `exit_code` and `reason`.
pub type TerminationLabels = (&'static str, i32, String);

#[derive(Debug, Default)]
pub(crate) struct Terminations(Mutex<BTreeMap<TerminationLabels, u64>>);

impl Terminations {
    pub fn count(&self, kind: Kind, ended: &Ended) {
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
