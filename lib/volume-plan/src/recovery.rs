//! The decision of `skiff volume recover`: the request that carries out a verdict's remedy, or a user's own
//! choice.

use skiff_protocol::volume::{Action, Choice, CopyKind};

use crate::inventory::{Candidate, Inventory, Remedy};

/// The course of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan<'a> {
    /// The volume needs no recovery.
    Nothing,
    /// The request starts an unfinished restore again.
    Resume(Action),
    /// The request makes this copy the volume.
    Use(&'a Candidate, Action),
}

/// The reason why a recovery does not begin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    /// The verdict has another remedy than a recovery.
    #[error("no copy is known to be the right one")]
    OtherRemedy,
    #[error("--from must name exactly one copy, or a backup that `skiff volume backups` lists, as @ID")]
    NoSuchCopy,
    #[error("the copy {0} is out of reach")]
    Unreachable(String),
}

/// Plans the recovery of a claim. `from` names a copy, and `on` the node for a backup whose owner is not
/// ready.
pub fn plan<'a>(
    inventory: &'a Inventory<'a>,
    from: Option<&str>,
    on: Option<&str>,
) -> Result<Plan<'a>, Refusal> {
    let status = inventory.status;
    let node = on.map(String::from);
    let is_unreported =
        inventory.unknown_node(&status.owner).is_none() && !status.reports_copies(&status.owner);
    let chosen = match (from, inventory.verdict().remedy) {
        (Some(name), _) => inventory.find(name).ok_or(Refusal::NoSuchCopy)?,
        (None, _) if status.placement.fill.is_some() => return Ok(Plan::Resume(Action::Recover { node })),
        (None, Remedy::None) if !is_unreported => return Ok(Plan::Nothing),
        (None, Remedy::Recover(newest)) => newest,
        (None, _) => return Err(Refusal::OtherRemedy),
    };
    // A user may name a backup in a repository that could be read only in part.
    if chosen.kind != CopyKind::Backup && !inventory.is_reachable(chosen) {
        return Err(Refusal::Unreachable(chosen.name()));
    }
    let choice = match chosen.kind {
        CopyKind::Backup => Choice::Backup {
            id: chosen.id,
            node,
            repository: chosen.provenance.repository.clone(),
        },
        _ => Choice::Copy {
            node: chosen.node.clone(),
            id: chosen.id,
        },
    };
    let abandons = inventory.abandoned_by(chosen);
    Ok(Plan::Use(chosen, Action::Choose { choice, abandons }))
}

/// Returns the request that fills a volume which no pod has used from its own newest backup, if it has one.
///
/// That happens when a restore takes a claim back to before its first pod. There is no volume to replace and
/// nothing to choose, so nobody is asked. The records do not say which node had the volume, so one that is
/// not ready may have later writes than the backup.
pub fn unprompted(inventory: &Inventory<'_>, are_all_nodes_ready: impl FnOnce() -> bool) -> Option<Action> {
    let status = inventory.status;
    let is_clear = status.is_unused && inventory.unknown.is_empty() && inventory.volume().is_none();
    if !is_clear || status.placement.fill.is_some() || !are_all_nodes_ready() {
        return None;
    }
    match plan(inventory, None, None) {
        Ok(Plan::Use(chosen, action))
            if chosen.kind == CopyKind::Backup && chosen.predecessor().is_none() =>
        {
            Some(action)
        }
        _ => None,
    }
}
