//! The inputs of [`judge`](crate::judge).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_protocol::volume::Status;

/// Everything that was observed about a cluster.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The members of the control plane.
    pub group: Group,
    /// The reports of the members that gave one, by ID.
    pub reports: BTreeMap<u64, ServerReport>,
    /// The members whose request for a report failed. A server of 0.5.0, which answers that it has none, is
    /// not among them.
    pub unanswered: BTreeSet<u64>,
    /// The nodes.
    pub nodes: Vec<Arc<Node>>,
    /// The claims that have a standby copy or scheduled backups.
    pub claims: Vec<Arc<Claim>>,
    /// For each namespace with automatic certificates, the one that is due first.
    pub renewals: Vec<Arc<Renewal>>,
    /// The reason why `renewals` could not be read.
    pub renewals_error: Option<String>,
    /// Whether the cluster was restored, and holds back its backups until it is confirmed.
    pub awaits_confirmation: bool,
}

/// The Raft group, as `/skiff/v1/members` describes it in every release.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Group {
    /// The members, by ID.
    pub members: Vec<Member>,
    /// The leader, if one is known.
    pub leader: Option<u64>,
    /// The member that gave this description. Only the leader hears from all others.
    pub asked: u64,
}

/// A member of a [`Group`].
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    /// The member's ID.
    pub id: u64,
    /// The member's host name.
    pub name: String,
    /// The release that the member last ran.
    pub version: Option<String>,
    /// The member's part in the group.
    pub role: Role,
    /// Whether the member was heard in the last seconds.
    pub alive: bool,
    /// The number of log entries that the member lacks, if that is known.
    pub lag: Option<u64>,
}

/// The part of a [`Member`] in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The member counts towards the quorum.
    Voter,
    /// The member is joining or leaving.
    #[serde(other)]
    NonVoter,
}

/// The facts that only a server itself knows. Times are relative, so that they need no common clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerReport {
    /// The disk of the store.
    pub disk: Disk,
    /// The reason why the server cannot write its log.
    pub write_error: Option<String>,
    /// Whether a command has announced that it is about to stop the server.
    #[serde(default)]
    pub is_stopping: bool,
    /// The seconds until the signing CA expires; negative afterwards.
    pub ca_seconds_left: i64,
    /// The seconds until the first of the server's own certificates expires; negative afterwards.
    pub certificate_seconds_left: i64,
    /// The scheduled backups; `None` if they are off.
    pub backup: Option<Backup>,
}

/// The space of a filesystem.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    /// The bytes that an ordinary user can still write.
    pub available_bytes: u64,
    /// The size of the filesystem.
    pub total_bytes: u64,
}

/// The state of a server's scheduled backups.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The age of the last good backup.
    pub age_seconds: Option<u64>,
    /// How long the server has been trying to take the backup that is due. The time in which it was stopped
    /// or suspended does not count, because the cluster did not change through it then.
    pub overdue_seconds: u64,
    /// Whether the latest attempt failed.
    pub has_failed: bool,
}

/// A node, by its own account.
#[derive(Clone, Debug)]
pub struct Node {
    /// The name of the Node.
    pub name: String,
    /// The release of its agent; `None` for a kubelet.
    pub version: Option<String>,
    /// Whether its condition `DiskPressure` is true.
    pub has_disk_pressure: bool,
}

/// A PersistentVolumeClaim.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The claim as `NAMESPACE/NAME`.
    pub name: String,
    /// The state of its copies.
    pub status: Status,
}

/// An automatic certificate of an Ingress or a Gateway.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// The Secret that holds the certificate, as `NAMESPACE/NAME`.
    pub secret: String,
    /// The time at which the renewal is due.
    pub renew_at: Timestamp,
    /// The end of the certificate.
    pub not_after: Timestamp,
}
