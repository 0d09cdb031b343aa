//! The metadata that a write through a subresource cannot change or own. Kubernetes decides both for each
//! kind, and not always alike.

use serde_json::Value;

use crate::{Part, Resource, value::carry};

/// The fields of `metadata` that `ResetObjectMetaForStatus` in Kubernetes resets.
const ATTACHED: &[&str] = &["labels", "annotations", "finalizers", "ownerReferences"];

impl Resource {
    /// Returns the fields of `metadata` that a write of `part` leaves as they are stored.
    pub fn kept_metadata(&self, part: Part) -> &'static [&'static str] {
        match (&*self.kind, part.name()) {
            (_, "status") if self.custom.is_some() => ATTACHED,
            _ if self.custom.is_some() => &[],
            ("Deployment", "status") => &["labels"],
            ("Pod", "status") => &["ownerReferences"],
            ("Pod", "ephemeralcontainers" | "resize")
            | (
                "FlowSchema"
                | "PriorityLevelConfiguration"
                | "ResourceClaim"
                | "ServiceCIDR"
                | "ValidatingAdmissionPolicy"
                | "VolumeAttachment",
                "status",
            ) => ATTACHED,
            _ => &[],
        }
    }

    /// Restores the [`kept_metadata`](Self::kept_metadata).
    pub fn keep_metadata(&self, part: Part, new: &mut Value, old: &Value) {
        for field in self.kept_metadata(part) {
            carry(&format!("metadata.{field}"), old, new);
        }
    }

    /// Returns the paths that a write through `subresource` never owns in the managed fields, in addition to
    /// the part of the object that it does not reach.
    pub fn unowned_fields(&self, subresource: &str) -> &'static [&'static str] {
        match &*self.kind {
            "CertificateSigningRequest" if self.custom.is_none() => match subresource {
                "status" => &["spec", "status.conditions"],
                "approval" => &["spec", "status.certificate"],
                _ => &["spec"],
            },
            _ if subresource != "status" => &[],
            _ if self.custom.is_some() => &["metadata"],
            "Deployment" => &["metadata.labels"],
            "Pod" => &["metadata.deletionTimestamp", "metadata.ownerReferences"],
            "FlowSchema"
            | "PriorityLevelConfiguration"
            | "ValidatingAdmissionPolicy"
            | "VolumeAttachment" => &["metadata"],
            _ => &[],
        }
    }
}
