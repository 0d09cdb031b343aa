//! The reasons for which a request is refused, or a move is cancelled.

use skiff_protocol::volume::{AWAITS_CONFIRMATION, BACKUP_REPOSITORY};
use skiff_volume_plan::controller::Refusal;

use crate::scheduler::trial::FitError;

/// A reason, worded for the user.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    #[error(transparent)]
    State(#[from] Refusal),
    #[error(transparent)]
    Misfit(#[from] FitError),
    #[error("claim {0}, which shares a pod with it, cannot move: {1}")]
    Peer(String, Box<Obstacle>),
    #[error("the move of claim {0}, which shares a pod with it, was cancelled")]
    PeerCancelled(String),
    #[error("node {0} does not exist")]
    NoNode(String),
    #[error("node {0} is not ready")]
    NotReady(String),
    #[error("node {0} is out of service")]
    OutOfService(String),
    #[error("the agent of node {0} is too old for this; upgrade it")]
    OldAgent(String),
    #[error("node {0} is cordoned")]
    Cordoned(String),
    #[error("node {0} is under disk pressure")]
    DiskPressure(String),
    #[error("node {0} is outside the allowedTopologies of the StorageClass")]
    Topology(String),
    #[error("no other node is ready, schedulable and able to take the volume")]
    NoCandidate,
    #[error("pod {0} would not come back on another node, because {1}; stop it first")]
    Irreplaceable(String, &'static str),
    #[error("pod {0} uses the volume, and nothing would create it again, because {1}; stop it first")]
    NotRecreated(String, &'static str),
    #[error("{AWAITS_CONFIRMATION}")]
    Unconfirmed,
    #[error(
        "the PodDisruptionBudget {0} never lets all pods of the volume stop; relax it, or stop them first"
    )]
    Budget(String),
    #[error("pod {0} could not be evicted")]
    NotEvicted(String),
    #[error("the copy keeps failing: {0}")]
    Stalled(String),
    #[error("the nodes report no progress; check their disks")]
    Silent,
    #[error("claim {0} is to be filled from this volume, and that fails; repair or delete it")]
    Source(String),
    #[error("the claim or its volume is being deleted")]
    Deleted,
    #[error("the claim would be deleted with its pod")]
    Ephemeral,
    #[error("its pod is asleep; connect to Service {0} first, or remove its skiff.dev/sleep-after")]
    Asleep(String),
    #[error(
        "the volume has changed its node since the request was made; check its status, and repeat the request"
    )]
    Outdated,
    #[error("the volume has no backup repository; set {BACKUP_REPOSITORY}")]
    NoRepository,
    #[error("node {0} is ready and may have the data; recover the volume there, or move it")]
    OwnerReady(String),
    #[error("node {0} has the only copy within reach")]
    OnlyCopy(String),
}
