//! Recognizes the files, the servers and the nodes of earlier releases. The recovery of their settings needs
//! modules of higher layers, so it is in `settings::earlier_releases`.

use anyhow::{Context as _, Result};
use serde_json::Value;
use skiff_health::Health;

/// The start of the name of the directory in which releases up to 0.5.0 tried to mount an overlay.
pub const OVERLAY_TRIAL: &str = ".skiff-overlay-";

/// Whether this is the version of a release up to 0.5.0, whose servers and agents take no part in `skiff
/// upgrade`. A dead node may still name an older release than 0.5.0.
///
/// Remove in the release after 0.6.0.
pub fn lacks_upgrade(version: &str) -> bool {
    ["0.1.", "0.2.", "0.3.", "0.4.", "0.5."]
        .iter()
        .any(|minor| version.starts_with(minor))
}

/// The reason why `skiff upgrade` leaves such a server or agent to the user.
///
/// Remove in the release after 0.6.0.
pub const UPGRADED_BY_HAND: &str = "It runs 0.5.0 or earlier.";

/// The error for a server of 0.5.0, which answers no query for its keys, settings or logs.
///
/// Remove in the release after 0.6.0.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server runs an earlier release of skiff: upgrade it, or run this command on its machine without a kubeconfig"
)]
pub struct UnknownQuery;

/// Derives the health from the list of members, because a server of 0.5.0 does not report it.
///
/// Remove in the release after 0.6.0.
pub fn health_from_members(list: Value) -> Result<Health> {
    Health::from_members(list, jiff::Timestamp::now()).context("parse the list of members")
}
