//! The reason that the node has failed a pod.

use serde::{Deserialize, Serialize};

use crate::model::EVICTED;

/// The start of the status message of a pod that was evicted for its node's sake, not for exceeding a limit
/// of its own.
pub const NODE_WAS_LOW: &str = "The node was low on resource: ";

/// The start of the status message of a pod that admission has rejected.
const REJECTED: &str = "Pod was rejected: ";

/// The status reason and message of a pod that a shutdown has terminated.
const SHUTDOWN_REASON: &str = "Terminated";
const SHUTDOWN_MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// A failure of a pod, as its status shows it. `pod.json` has the reason and the message as a pair.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "(String, String)", into = "(String, String)")]
pub struct Failure {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
    pub(crate) message: String,
}

/// The kinds of failures that the status tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Admission has rejected the pod, so none of its containers ever existed.
    Rejection,
    /// The node has ended the pod for its own sake.
    Disruption,
    /// The pod has exceeded a limit or a deadline of its own.
    OwnLimit,
}

impl Cause {
    /// Recovers the cause of a failure that was stored. Neither `pod.json` nor the API has a field for it,
    /// and the reason `Evicted` occurs with every cause, so there is only the message to go by.
    pub fn from_stored(reason: Option<&str>, message: &str) -> Self {
        if message.starts_with(REJECTED) {
            Self::Rejection
        } else if message.starts_with(NODE_WAS_LOW) || reason == Some(SHUTDOWN_REASON) {
            Self::Disruption
        } else {
            Self::OwnLimit
        }
    }
}

impl Failure {
    fn new(cause: Cause, reason: &str, message: String) -> Self {
        Self {
            cause,
            reason: reason.to_owned(),
            message,
        }
    }

    pub(crate) fn rejected(reason: &str, explanation: &str) -> Self {
        Self::new(Cause::Rejection, reason, format!("{REJECTED}{explanation}"))
    }

    /// Returns an eviction under pressure. `message` must start with [`NODE_WAS_LOW`].
    pub(crate) fn evicted_for_node(message: String) -> Self {
        Self::new(Cause::Disruption, EVICTED, message)
    }

    /// Returns an eviction for exceeding a limit of ephemeral storage.
    pub(crate) fn evicted_for_own_limit(message: String) -> Self {
        Self::new(Cause::OwnLimit, EVICTED, message)
    }

    pub(crate) fn deadline_exceeded() -> Self {
        let message = "Pod was active on the node longer than the specified deadline";
        Self::new(Cause::OwnLimit, "DeadlineExceeded", message.to_owned())
    }

    pub(crate) fn node_shutdown() -> Self {
        Self::new(Cause::Disruption, SHUTDOWN_REASON, SHUTDOWN_MESSAGE.to_owned())
    }
}

impl From<(String, String)> for Failure {
    fn from((reason, message): (String, String)) -> Self {
        Self {
            cause: Cause::from_stored(Some(&reason), &message),
            reason,
            message,
        }
    }
}

impl From<Failure> for (String, String) {
    fn from(failure: Failure) -> Self {
        (failure.reason, failure.message)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_failure_is_stored_as_a_pair_and_keeps_its_cause() {
        for failure in [
            Failure::rejected(EVICTED, "The node had condition: [DiskPressure]. "),
            Failure::evicted_for_node(format!("{NODE_WAS_LOW}memory.")),
            Failure::evicted_for_own_limit("Usage of EmptyDir volume exceeds the limit.".into()),
            Failure::deadline_exceeded(),
            Failure::node_shutdown(),
        ] {
            let stored = serde_json::to_value(&failure).unwrap();
            assert_eq!(stored, json!([failure.reason, failure.message]));
            assert_eq!(serde_json::from_value::<Failure>(stored).unwrap(), failure);
        }
    }
}
