//! Recognizes the files and the nodes of earlier releases. The recovery of their settings needs modules of
//! higher floors, so it is in `settings::earlier_releases`.

use std::path::Path;

use k8s_openapi::api::core::v1::NodeStatus;

/// The start of the name of the directory in which releases up to 0.5.0 tried to mount an overlay.
pub const OVERLAY_TRIAL: &str = ".skiff-overlay-";

/// Whether a node runs release 0.1.0, the only one that cannot route added pod ranges.
pub fn cannot_route_added_ranges(status: &NodeStatus) -> bool {
    let info = status.node_info.as_ref();
    info.is_some_and(|info| info.container_runtime_version == "skiff://0.1.0")
}

/// Whether the node in `data` may have left its network set up in the run directory `run`. Releases up to
/// 0.2.0 used the default run directory for any data directory, and recorded neither in the other. The caller
/// has found no such record. A directory that cannot be inspected is not inherited.
pub fn may_have_left_network(data: &Path, run: &Path) -> bool {
    data.join("agent").exists() && run.join("agent/network").exists()
}

/// Whether this is the version of a release up to 0.5.0, whose servers and agents take no part in `skiff
/// upgrade`.
pub fn lacks_upgrade(version: &str) -> bool {
    ["0.1.", "0.2.", "0.3.", "0.4.", "0.5."]
        .iter()
        .any(|minor| version.starts_with(minor))
}
