//! The names and annotations of the built-in provisioner's volumes that the API server and the controllers
//! share.

use serde_json::Value;
use skiff_objects::Conditions as _;
pub use skiff_protocol::names::local_volume::{CREATED, FINALIZER, NODE_LABEL, PROVISIONER, VOLUME_DIR};
use skiff_protocol::volume::{Origin, PLACEMENT, Placement};

use crate::{validate::names, value};

/// Annotation of a PersistentVolume that follows its pod: the time of the first attempt to evict the pod from
/// a cordoned node.
pub const DRAIN: &str = "skiff.dev/drain";
/// The value that the controller gives [`DRAIN`] once it has started a move, or has found that it cannot.
pub const DRAIN_SEEN: &str = "seen";
/// Finalizer of a pod that a drain is allowed to evict. It keeps the drain waiting until the pod's volumes
/// have moved.
pub const DRAIN_FINALIZER: &str = "skiff.dev/volume-move";

/// Whether the built-in provisioner created a PersistentVolume.
pub fn is_local(volume: &Value) -> bool {
    volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"] == PROVISIONER
}

/// Returns the placement of a PersistentVolume, if it has a valid one.
pub fn placement(volume: &Value) -> Option<Placement> {
    serde_json::from_str(volume["metadata"]["annotations"][PLACEMENT].as_str()?).ok()
}

/// Returns the placement of a claim's volume if a drain of `node` tries to move the volume with its pod. The
/// eviction and the dashboard's preview both ask this.
pub fn placement_to_move(node: &Value, claim: &Value, volume: &Value) -> Option<Placement> {
    let is_bound = value::text(volume, "spec.claimRef.uid") == value::text(claim, "metadata.uid");
    let is_here = volume["metadata"]["labels"][NODE_LABEL] == value::text(node, "metadata.name");
    if !(node.is_ready() && is_bound && is_here) {
        return None;
    }
    // The controller moves no volume whose placement is invalid.
    placement(volume).filter(|placement| placement.settings.follows_pod && placement.admits_pods())
}

/// Whether an update of a PersistentVolume raises the epoch of its placement, as a change of its owner must.
pub fn begins_epoch(new: &Value, old: &Value) -> bool {
    let epoch = |volume| placement(volume).map_or(0, |placement| placement.epoch);
    epoch(new) > epoch(old)
}

/// Parses the value of [`skiff_protocol::volume::RESTORE_FROM`].
pub fn backup_origin(text: &str) -> Option<Origin> {
    let (claim, backup) = text
        .split_once('@')
        .map_or((text, None), |(claim, id)| (claim, Some(id)));
    let is_id = |id: &str| (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    (names::dns1123_subdomain(claim).is_empty() && backup.is_none_or(is_id)).then(|| Origin::Backup {
        claim: claim.into(),
        backup: backup.map(str::to_lowercase),
        repository: None,
    })
}
