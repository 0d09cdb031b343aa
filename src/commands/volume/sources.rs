//! Asks the sources of a claim's inventory that the cluster's records do not show afresh: the repositories
//! and the owner.

use std::time::Duration;

use anyhow::{Context as _, Result};
use http::Method;
use serde_json::json;
use skiff_backup_repository::is_name;
use skiff_protocol::volume::{Id, SCAN, SourceKind, UnknownSource};
use skiff_volume_plan::inventory::{ALL_REPOSITORIES, Backups};
use tokio::time::timeout;

use super::{
    adoption, backups,
    claim::{CONTROLLER_TIMEOUT, Claim},
    connection::Connection,
};
use crate::output::error_chain;

/// How long a command that can do without the backups waits for them. They may have been on a machine that is
/// lost.
pub const SHORT_LISTING: Duration = Duration::from_secs(10);
/// How long a recovery waits for the backups. A server gives up on a repository sooner.
pub const FULL_LISTING: Duration = Duration::from_secs(70);
/// How long an owner may take for a scan, which can include an inspection of the repositories.
const SCAN_TIMEOUT: Duration = Duration::from_secs(90);

/// Lists the backups of a claim's name in all repositories. A failure makes a repository unknown, and never
/// empty.
pub async fn list_backups(api: &Connection, claim: &Claim, limit: Duration) -> Backups {
    let list = async |repository: &str| {
        let listing = timeout(
            limit,
            backups::find(api, repository, claim.namespace(), claim.name()),
        )
        .await;
        match listing.context("it does not answer").flatten() {
            Ok(listing) => {
                if repository.is_empty() && listing.backups.is_empty() {
                    adoption::note_foreign(&listing);
                }
                listing.held(claim.text("spec.volumeName"))
            }
            Err(error) => Backups {
                found: Vec::new(),
                unknown: vec![UnknownSource {
                    kind: SourceKind::Repository,
                    name: if repository.is_empty() {
                        ALL_REPOSITORIES
                    } else {
                        repository
                    }
                    .into(),
                    cause: error_chain(&error),
                }],
            },
        }
    };
    let mut all = list("").await;
    // The volume's own repository may have been removed from the cluster, or another one may have held up the
    // listing.
    if let Some(own) = claim.status.placement.settings.backup_repository.as_deref()
        && is_name(own)
        && all.unknown.iter().all(|source| source.name != own)
        && !all
            .found
            .iter()
            .any(|backup| backup.provenance.repository.as_deref() == Some(own))
    {
        all.replace(own, list(own).await);
    }
    all
}

/// Asks the owner to look at its disk, and waits for its report or until that is in vain. Returns the ID of
/// the scan.
pub async fn scan(api: &Connection, claim: &mut Claim) -> Result<Id> {
    let mut id = Id(rand::random());
    let patch = json!({"metadata": {"uid": claim.uid(), "annotations": {SCAN: id}}});
    let patched = api.send(Method::PATCH, &claim.path(), &patch).await;
    *claim = Claim::new(patched.with_context(|| format!("write the request to claim {claim}"))?);
    let mut waited = Duration::ZERO;
    loop {
        // The later scan of another command serves this one too.
        if let Some(Ok(later)) = claim.annotation(SCAN).map(str::parse) {
            id = later;
        }
        let status = &claim.status;
        let limit = match status.owner_report().map(|report| report.scan) {
            _ if status.placement.scan != Some(id) => CONTROLLER_TIMEOUT,
            Some(Some(answered)) if answered == id => return Ok(id),
            _ if status.down.contains(&status.owner) && !status.is_unreadable(&status.owner) => {
                return Ok(id);
            }
            Some(_) if !status.down.contains(&status.owner) => SCAN_TIMEOUT,
            _ => CONTROLLER_TIMEOUT,
        };
        if waited >= limit {
            return Ok(id);
        }
        waited += claim.advance(api).await?;
    }
}
