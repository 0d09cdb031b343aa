//! Events on the objects that ask for certificates.

use jiff::Timestamp;
use serde_json::json;
use skiff_control_client::Api;

use crate::{
    IDENTITY,
    objects::{core, digest},
    plan::Reference,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub enum Reason {
    CertificateIssued,
    CertificateRefused,
    SecretNotManaged,
    OrderDelayed,
    OrderFailed,
}

/// Records an event unless it exists. Its name follows from its content, so a lasting fault has one event
/// under all leaders.
pub async fn record(api: &dyn Api, subjects: &[Reference], reason: Reason, message: &str) {
    for subject in subjects {
        let name = format!("acme.{:.32}", digest(format!("{} {message}", subject.uid)));
        // After a failed read the event is created, which the API server refuses if it exists.
        if api.get(core("events"), &subject.namespace, &name).await.is_ok() {
            continue;
        }
        let now = format!("{:.0}", Timestamp::now());
        let kind = if reason == Reason::CertificateIssued {
            "Normal"
        } else {
            "Warning"
        };
        let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"namespace": subject.namespace, "name": name},
            "involvedObject": subject, "type": kind, "reason": reason, "message": message,
            "source": {"component": IDENTITY}, "count": 1, "firstTimestamp": now, "lastTimestamp": now});
        if let Err(error) = api.create(core("events"), event).await {
            tracing::debug!(%error, "event not written");
        }
    }
}
