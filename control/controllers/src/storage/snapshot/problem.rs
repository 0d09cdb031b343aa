//! The reasons why a snapshot is not ready.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use skiff_protocol::names::local_volume::PROVISIONER;

use super::kinds::StatusError;

#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("the source claim {0:?} {1}")]
    Source(String, &'static str),
    #[error("the VolumeSnapshotClass {0:?} {1}")]
    Class(String, &'static str),
    #[error("several VolumeSnapshotClasses of this driver are the default; name one in the snapshot")]
    SeveralDefaults,
    #[error("the VolumeSnapshotContent {0:?} {1}")]
    Content(String, &'static str),
    #[error("the snapshot's PersistentVolume {0:?} {1}")]
    Volume(String, &'static str),
    #[error("the claim {0:?} is not this snapshot's, but has the name that the snapshot needs")]
    NameTaken(String),
    #[error("the snapshot's claim was refused: {0}")]
    ClaimRefused(String),
    #[error("the copy failed: {0}")]
    Copy(String),
}

impl Problem {
    /// Returns the problem as the error of a status. An unchanged error keeps its time, so that it causes no
    /// write.
    pub fn to_status(&self, old: Option<&StatusError>, now: Time) -> StatusError {
        let message = format!("{PROVISIONER}: {self}");
        let time = old
            .filter(|old| old.message == message)
            .map_or(Some(now), |old| old.time.clone());
        StatusError { message, time }
    }
}

/// Whether the error comes from a [`Problem`], and not from upstream's controller. A stored error has only a
/// message and a time, so the prefix of the message is all there is to go by.
pub fn is_ours(error: &StatusError) -> bool {
    error.message.starts_with(PROVISIONER)
}
