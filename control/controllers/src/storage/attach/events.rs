//! Records events about attachments on pods, with the reasons and messages that Kubernetes uses.

use k8s_openapi::api::{core::v1::Node, storage::v1::VolumeAttachment};

use super::{
    demand::{Demand, Need},
    plan,
};
use crate::machinery::{Client, Object, Severity, remaining};

/// How long an attacher may be silent before pods get a warning, and how often warnings repeat.
pub const ATTACH_TIMEOUT_SECONDS: u32 = 120;
const FAILED: &str = "FailedAttachVolume";

/// Reports a successful attach, unless the Node `before` already listed the volume.
pub fn announce(client: &Client, need: &Need, before: &Node) {
    let name = need.id.status_name();
    if plan::attached(before).iter().all(|volume| volume.name != name) {
        for pod in &need.pods {
            let message = format!(
                "AttachVolume.Attach succeeded for volume {:?} ",
                need.volume.name()
            );
            client.event(&**pod, Severity::Normal, "SuccessfulAttachVolume", message);
        }
    }
}

/// Reports a failed attach.
pub fn report_failure(client: &Client, need: &Need, why: &str) {
    for pod in &need.pods {
        let message = format!(
            "AttachVolume.Attach failed for volume {:?} : {why}",
            need.volume.name()
        );
        client.event(&**pod, Severity::Warning, FAILED, message);
    }
}

/// Reports the attacher's error, or its silence.
pub fn explain_delay(client: &Client, need: &Need, attachment: &VolumeAttachment) {
    let metadata = &attachment.metadata;
    let status = attachment.status.clone().unwrap_or_default();
    let (verb, error, since) = match &metadata.deletion_timestamp {
        None => ("attach", status.attach_error, &metadata.creation_timestamp),
        deleted => ("detach", status.detach_error, deleted),
    };
    if let Some(error) = error {
        report_failure(client, need, &error.message.unwrap_or_default());
    } else {
        let left = since
            .as_ref()
            .and_then(|since| remaining(since.0, ATTACH_TIMEOUT_SECONDS.into(), client.now()));
        if left.is_none() {
            let why = format!(
                "timed out waiting for external-attacher of {} CSI driver to {verb} volume {}",
                need.id.driver, need.id.handle
            );
            report_failure(client, need, &why);
        }
    }
}

/// Reports that another node has the volume. Names no pod of another namespace.
pub fn explain_conflict(client: &Client, need: &Need, other_node: &str) {
    let other = Demand::for_node(&client.caches, other_node)
        .needs
        .remove(&need.id.attachment_name(other_node));
    for pod in &need.pods {
        let users = other
            .iter()
            .flat_map(|other| &other.pods)
            .filter(|user| user.namespace() == pod.namespace());
        let names: Vec<_> = users.map(|user| user.name()).collect();
        let why = match names.join(", ").as_str() {
            "" => "exclusively attached to one node and can't be attached to another".into(),
            names => format!("used by pod(s) {names}"),
        };
        let message = format!(
            "Multi-Attach error for volume {:?} Volume is already {why}",
            need.volume.name()
        );
        client.event(&**pod, Severity::Warning, FAILED, message);
    }
}
