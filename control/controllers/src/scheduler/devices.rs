//! Tells a pending pod why a node cannot allocate the devices that it has.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use skiff_protocol::names::device_defects;

use super::work::Work;
use crate::machinery::Severity;

impl Work {
    /// Warns a pod of each of the extended `resources` of which a node has unusable devices.
    pub(super) fn explain_missing_devices(&self, pod: &Pod, resources: &BTreeSet<String>) {
        for resource in resources {
            let message = self.snapshot.existing().find_map(|(node, _)| {
                let name = node.metadata.name.as_deref()?;
                device_defects::explain(name, node.metadata.annotations.as_ref(), resource)
            });
            if let Some(message) = message {
                self.client
                    .event(pod, Severity::Warning, device_defects::REASON, message);
            }
        }
    }
}
