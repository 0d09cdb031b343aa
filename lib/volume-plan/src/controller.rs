//! The controller's transitions. The caller chooses the nodes, and stops the pods.

use skiff_protocol::volume::{
    Answer, Cause, CopyKind, Fill, Handover, Id, Installed, MAX_ABANDONED, Origin, Phase, Placement, Report,
    Retired, Standby, Status, Task, VOLUME_ID,
};

use crate::{
    earlier_releases::may_be_last_copy,
    inventory::{Inventory, Remedy, Sight, State},
};

/// No move starts and no standby copy is added while this many retired copies wait for their nodes.
const MAX_RETIRED: usize = 16;

/// The most copies that rollbacks may set aside on a node. A report can list them all, and the placement can
/// record that they were given up.
const MAX_SET_ASIDE: usize = 48;

/// The reason why a transition is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    #[error("the volume is already on node {0}")]
    AlreadyThere(String),
    #[error("the volume is moving to node {0}; wait for that, or cancel it")]
    Moving(String),
    #[error("the volume is still being filled")]
    Filling,
    #[error("the volume has no complete standby copy")]
    NoStandby,
    #[error(
        "the copy {0} may have writes that this would lose; `skiff volume recover` compares all copies and backups, and its --from chooses one"
    )]
    MayLose(String),
    #[error(
        "the standby copy {0} has the writes that the last recovery gave up; `skiff volume recover` compares all \
         copies and backups, and its --from chooses one"
    )]
    GivenUp(String),
    #[error("the volume is waiting for a choice among its copies; `skiff volume recover` shows them")]
    Disputed,
    #[error("node {0} has no such complete copy; see `skiff volume status`")]
    NoCopy(String),
    #[error("the node is putting the new data in place already; `skiff volume recover --from` can undo that")]
    Installing,
    #[error("the volume is not moving")]
    NotMoving,
    #[error(
        "{MAX_RETIRED} earlier copies of the volume are still to be removed; start or delete their nodes"
    )]
    TooManyRetired,
    #[error(
        "node {0} keeps {MAX_SET_ASIDE} copies of the volume that were set aside; `skiff volume list` there shows them, \
         and `skiff volume delete` removes one"
    )]
    TooManySetAside(String),
}

/// Begins a move. `id` must be new.
pub fn start_move(
    status: &mut Status,
    id: Id,
    to: &str,
    request: Option<Id>,
    group: Option<Id>,
) -> Result<(), Refusal> {
    let is_disputed = status.is_disputed();
    let placement = &mut status.placement;
    match &placement.handover {
        Some(handover) => return Err(Refusal::Moving(handover.to.clone())),
        None if is_disputed => return Err(Refusal::Disputed),
        None if status.owner == to => return Err(Refusal::AlreadyThere(to.into())),
        None if placement.fill.is_some() => return Err(Refusal::Filling),
        None if placement.retired.len() >= MAX_RETIRED => return Err(Refusal::TooManyRetired),
        None => {}
    }
    placement.handover = Some(Handover {
        id,
        to: to.into(),
        phase: Phase::Copy,
        standby: None,
        request,
        group,
    });
    Ok(())
}

/// Begins a failover to the newest standby copy, which may lose the later writes on the owner and nothing
/// else.
pub fn start_failover(status: &mut Status, id: Id, request: Option<Id>) -> Result<(), Refusal> {
    check_unfinished_move(status)?;
    let inventory = Inventory::new(status, Sight::Records);
    let (standby, lost) = inventory.failover().ok_or(Refusal::NoStandby)?;
    if let Some(other) = lost.first() {
        return Err(Refusal::MayLose(other.name()));
    }
    if standby.is_given_up {
        return Err(Refusal::GivenUp(standby.name()));
    }
    let standby = standby.clone();
    start_takeover(status, id, (&standby.node, standby.id), request, &[])
}

/// Begins to make a node's copy the volume. Cancels a move in progress. A move whose target has all the data
/// needs the owner no more, and makes this fail instead.
pub fn start_takeover(
    status: &mut Status,
    id: Id,
    (node, copy): (&str, Id),
    request: Option<Id>,
    abandons: &[Id],
) -> Result<(), Refusal> {
    drop_dead_handover(status);
    check_unfinished_move(status)?;
    if !Inventory::new(status, Sight::Records)
        .copies
        .iter()
        .any(|known| known.node == node && known.id == copy)
    {
        return Err(Refusal::NoCopy(node.into()));
    }
    cancel(status, "a failover began").ok();
    abandon(status, abandons);
    let placement = &mut status.placement;
    placement.fill = None;
    placement
        .retired
        .retain(|retired| retired.id != copy || retired.node != node);
    placement.handover = Some(Handover {
        id,
        to: node.into(),
        phase: Phase::Install,
        standby: Some(copy),
        request,
        group: None,
    });
    Ok(())
}

/// Forgets a handover whose target is down. That node keeps whatever it has.
fn drop_dead_handover(status: &mut Status) {
    let placement = &mut status.placement;
    if placement
        .handover
        .take_if(|handover| status.down.contains(&handover.to))
        .is_some()
    {
        placement.abandoning.clear();
    }
}

fn check_unfinished_move(status: &Status) -> Result<(), Refusal> {
    match &status.placement.handover {
        Some(handover) if reachable_step(status) >= Some(Step::Install) => {
            Err(Refusal::Moving(handover.to.clone()))
        }
        _ => Ok(()),
    }
}

/// Refuses to replace a healthy volume while its node keeps too many earlier ones. A real recovery is never
/// refused.
fn check_room_for_rollback(status: &Status) -> Result<(), Refusal> {
    let copies = status.copies(&status.owner).unwrap_or_default();
    let set_aside = copies.iter().filter(|copy| copy.kind == CopyKind::Aside);
    if set_aside.count() >= MAX_SET_ASIDE && is_intact(status) {
        return Err(Refusal::TooManySetAside(status.owner.clone()));
    }
    Ok(())
}

/// Assigns the volume to a node, which is to fill it. A former owner is fenced, and a move is cancelled
/// as by [`start_takeover`].
pub fn start_recovery(status: &mut Status, to: &str, fill: Fill, abandons: &[Id]) -> Result<(), Refusal> {
    drop_dead_handover(status);
    check_unfinished_move(status)?;
    check_room_for_rollback(status)?;
    cancel(status, "a recovery began").ok();
    abandon(status, abandons);
    if status.owner != to {
        change_owner(status, to.into(), fill.id, Cause::Fenced);
    }
    status.placement.fill = Some(fill);
    Ok(())
}

/// Refuses a recovery from the latest backup if a reachable node has a copy that this backup is not known to
/// continue.
pub fn check_backup_is_newest(status: &Status) -> Result<(), Refusal> {
    let inventory = Inventory::new(status, Sight::Records);
    let mut copies = inventory.copies.iter();
    let on_node = copies.find(|copy| copy.kind != CopyKind::Backup && inventory.is_reachable(copy));
    match (inventory.verdict().remedy, on_node) {
        (Remedy::Recover(newest), _) if newest.kind == CopyKind::Backup => Ok(()),
        (Remedy::Recover(copy), _) | (_, Some(copy)) => Err(Refusal::MayLose(copy.name())),
        (_, None) => Ok(()),
    }
}

/// Whether the owner has reported a volume whose verdict is healthy.
pub fn is_intact(status: &Status) -> bool {
    let inventory = Inventory::new(status, Sight::Records);
    inventory.volume().is_some() && inventory.verdict().state == State::Healthy
}

/// Fails if the owner is replacing its volume already, so that a cancellation would come too late.
pub fn check_cancellable(status: &Status) -> Result<(), Refusal> {
    let placement = &status.placement;
    let (task, id) = match (&placement.handover, &placement.fill) {
        (Some(handover), _) => (Task::Handover, handover.id),
        (None, Some(fill)) => (Task::Fill, fill.id),
        (None, None) => return Ok(()),
    };
    let is_installing = status
        .owner_report()
        .is_some_and(|report| report.installing == Some(id) && !report.failures.contains_key(&task));
    if is_installing && !status.down.contains(&status.owner) {
        return Err(Refusal::Installing);
    }
    Ok(())
}

/// Withdraws the order to recover the volume from a backup. The owner goes on with the volume that it has.
pub fn cancel_recovery(status: &mut Status) {
    status.placement.fill = None;
    status.placement.abandoning.clear();
}

/// Ends a recovery that cannot succeed, if the owner still has the volume that it was to replace.
fn end_failed_rollback(status: &mut Status) {
    let Some((fill, report)) = status.placement.fill.as_ref().zip(status.owner_report()) else {
        return;
    };
    let failure = report.failures.get(&Task::Fill);
    let Some(failure) = failure.filter(|failure| failure.id == fill.id && failure.is_permanent) else {
        return;
    };
    let has_volume = Inventory::new(status, Sight::Records).volume().is_some();
    if fill.replaces && has_volume && !report.is_unreadable {
        status.placement.answer = Some(Answer {
            request: status.placement.handled,
            is_success: false,
            message: format!(
                "The recovery failed, and the volume keeps its data: {}",
                failure.message
            ),
            data_time: None,
        });
        cancel_recovery(status);
    }
}

/// Records what a failover or recovery that begins gives up: the later writes on the owner, and the IDs in
/// `abandons`, which the user has named.
fn abandon(status: &mut Status, abandons: &[Id]) {
    // An unfinished recovery has given up the earlier owner's writes. Its own node may have a directory that
    // no user was shown.
    let mut own = None;
    if status.placement.fill.is_none() && Inventory::new(status, Sight::Records).may_be_written() {
        own = status.lineage().map(|lineage| lineage.incarnation);
    }
    let abandoning = &mut status.placement.abandoning;
    for id in abandons.iter().copied().chain(own) {
        if !abandoning.contains(&id) && abandoning.len() < MAX_ABANDONED {
            abandoning.push(id);
        }
    }
}

/// Records the volume that `node` has just installed as the content that a user has chosen.
fn record_basis(status: &mut Status, node: &str) {
    let copies = status.copies(node).unwrap_or_default();
    let volume = copies.iter().find(|copy| copy.id == VOLUME_ID);
    status.placement.basis = volume.and_then(|copy| Some(copy.content.as_ref()?.lineage.clone()));
    status.placement.is_basis_restored = false;
}

fn confirm_abandonment(placement: &mut Placement) {
    let Placement {
        abandoned,
        abandoning,
        ..
    } = placement;
    abandoned.retain(|id| !abandoning.contains(id));
    abandoned.append(abandoning);
    abandoned.drain(..abandoned.len().saturating_sub(MAX_ABANDONED));
}

/// Withdraws the orders of a restored placement that may have been revoked since, and makes all reports
/// stale. `id` must be new.
pub fn restore(status: &mut Status, id: Id) -> Option<Handover> {
    status.placement.survey = Some(id);
    // A node may read the placement before the controller has seen that the claim's retention is paused.
    status.placement.settings.backup_keep.clear();
    status.placement.is_basis_restored = status.placement.basis.is_some();
    // A recovery may have been cancelled or undone since. If it was completed, the user is asked again.
    if status.placement.fill.as_ref().is_some_and(|fill| fill.replaces) {
        cancel_recovery(status);
    }
    let withdrawn = status
        .placement
        .handover
        .take_if(|handover| handover.phase < Phase::Install);
    // A handover in the phase `Install` has most likely been completed. Its target's report is dropped, so it
    // goes on only if the target confirms that again.
    if let Some(handover) = &status.placement.handover {
        status.reports.remove(&handover.to);
    }
    withdrawn
}

/// Abandons the handover. The volume stays with its owner.
pub fn cancel(status: &mut Status, reason: &str) -> Result<(), Refusal> {
    let Handover { id, to, request, .. } = status.placement.handover.take().ok_or(Refusal::NotMoving)?;
    status.placement.abandoning.clear();
    let message = format!(
        "The volume stays on node {} instead of {to}: {reason}",
        status.owner
    );
    status.placement.answer = Some(Answer {
        request,
        is_success: false,
        message,
        data_time: None,
    });
    status.placement.retired.push(Retired {
        id,
        node: to,
        cause: Cause::Unneeded,
    });
    Ok(())
}

/// Makes `node` the place of the standby copy, or ends all standby copies. `id` must be new. Does nothing
/// during a handover.
pub fn set_standby(status: &mut Status, node: Option<&str>, id: Id) {
    let placement = &status.placement;
    let current = placement.standbys.last().map(|standby| standby.node.as_str());
    let is_full = node.is_some() && placement.retired.len() >= MAX_RETIRED;
    if current == node || node == Some(&status.owner) || placement.handover.is_some() || is_full {
        return;
    }
    let kept = node
        .and(status.newest_standby())
        .map(|(standby, _)| standby.clone());
    retire_standbys(status, |standby| Some(standby) != kept.as_ref());
    if let Some(node) = node.map(String::from)
        && kept.is_none_or(|kept| kept.node != node)
    {
        status.placement.standbys.push(Standby { id, node });
    }
}

/// A step of a handover, or its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The handover is in [`Phase::Copy`].
    Copy,
    /// The handover is in [`Phase::Stop`].
    Stop,
    /// The handover is in [`Phase::Install`].
    Install,
    /// The change of owner.
    Switch,
}

/// Returns the furthest step that the reports allow. Volumes that move together advance only to the least of
/// their reachable steps.
pub fn reachable_step(status: &Status) -> Option<Step> {
    let handover = status.placement.handover.as_ref()?;
    let source = status.owner_report();
    let target = status.reports.get(&handover.to);
    Some(match handover.phase {
        Phase::Copy if source.is_some_and(|report| report.copied == Some(handover.id)) => Step::Stop,
        Phase::Copy => Step::Copy,
        Phase::Stop if target.is_some_and(|report| report.sealed.contains_key(&handover.id)) => Step::Install,
        Phase::Stop => Step::Stop,
        Phase::Install if installed(status, &handover.to, handover.id).is_some() => Step::Switch,
        Phase::Install => Step::Install,
    })
}

/// Acts on the nodes' reports, and takes a handover no further than `limit`. Drops the reports of nodes that
/// have no part left.
pub fn advance(status: &mut Status, limit: Step) {
    if let Some(fill) = &status.placement.fill
        && installed(status, &status.owner, fill.id).is_some()
    {
        if matches!(fill.origin, Origin::Backup { .. }) {
            record_basis(status, &status.owner.clone());
        }
        status.placement.fill = None;
        confirm_abandonment(&mut status.placement);
    }
    end_failed_rollback(status);
    if status.is_disputed() && reachable_step(status) < Some(Step::Install) {
        cancel(status, &Refusal::Disputed.to_string()).ok();
    }
    if let Some(reason) = permanent_failure(status) {
        cancel(status, &reason).ok();
    }
    match (
        reachable_step(status).min(Some(limit)),
        &mut status.placement.handover,
    ) {
        (Some(Step::Stop), Some(handover)) => handover.phase = handover.phase.max(Phase::Stop),
        (Some(Step::Install), Some(handover)) => handover.phase = Phase::Install,
        (Some(Step::Switch), _) => switch(status),
        _ => {}
    }
    if let Some(last) = status.placement.standbys.last()
        && status.seal(last).is_some()
        && status.placement.handover.is_none()
    {
        let id = last.id;
        retire_standbys(status, |standby| standby.id != id);
    }
    let is_cleared = |retired: &Retired| {
        status
            .reports
            .get(&retired.node)
            .is_some_and(|report| report.cleared.contains(&retired.id))
    };
    status.placement.retired.retain(|retired| !is_cleared(retired));
    retire_unassigned(status);
    keep_holders(status);
    let nodes: Vec<String> = status.nodes().into_iter().map(String::from).collect();
    status.reports.retain(|node, _| nodes.contains(node));
}

/// Retires the incoming and standby copies that the placement does not list, as after a restore. Their nodes
/// keep any copy that is newer than the volume.
fn retire_unassigned(status: &mut Status) {
    if !is_intact(status) || !status.is_owner_current() || status.placement.handover.is_some() {
        return;
    }
    let placement = &mut status.placement;
    for (node, report) in &status.reports {
        for copy in report.copies.iter().flatten() {
            let is_known = placement.standbys.iter().any(|standby| standby.id == copy.id)
                || placement
                    .retired
                    .iter()
                    .any(|retired| retired.id == copy.id && retired.node == *node);
            let is_updated =
                !may_be_last_copy(copy) && matches!(copy.kind, CopyKind::Incoming | CopyKind::Standby);
            if is_updated && !is_known && placement.retired.len() < MAX_RETIRED {
                placement.retired.push(Retired {
                    id: copy.id,
                    node: node.clone(),
                    cause: Cause::Unneeded,
                });
            }
        }
    }
}

/// Keeps a node a member for as long as it reports a copy, or has yet to report.
fn keep_holders(status: &mut Status) {
    let has_copy = |node: &str| {
        let copies = status.copies(node)?;
        Some(copies.iter().any(|copy| copy.kind != CopyKind::Backup))
    };
    let assigned = status.assigned_nodes();
    let waiting = status
        .placement
        .holders
        .iter()
        .filter(|node| has_copy(node).is_none());
    let reporting = status
        .reports
        .keys()
        .filter(|node| has_copy(node) == Some(true) || status.is_stale(node));
    let mut holders: Vec<_> = reporting.chain(waiting).cloned().collect();
    holders.retain(|node| !assigned.contains(node.as_str()));
    holders.sort_unstable();
    holders.dedup();
    status.placement.holders = holders;
}

/// Makes a node a member, because its inventory names the volume. `id` must be new.
pub fn add_holder(status: &mut Status, node: &str, id: Id) {
    // The owner of a volume without a placement writes no report, so the volume gets one.
    if status.placement == Placement::default() {
        status.placement.scan = Some(id);
    }
    if !status.nodes().contains(node) {
        status.placement.holders.push(node.into());
        status.placement.holders.sort_unstable();
    }
}

/// Returns the value of [`Placement::lacks_spare_node`]. `has_spare` tells whether another node could take
/// the volume. A volume without a placement gets none for this.
pub fn lacks_spare_node(status: &Status, has_spare: impl FnOnce() -> bool) -> bool {
    status.down.contains(&status.owner) && status.placement != Placement::default() && !has_spare()
}

/// Returns the members that have not reported since the control plane was restored, or whose pods still write
/// to an unassigned volume.
pub fn unsurveyed(status: &Status) -> impl Iterator<Item = &str> {
    status.nodes().into_iter().filter(|node| {
        let is_in_use = |report: &Report| *node != status.owner && !report.pods_to_stop.is_empty();
        status.reports.get(*node).is_none_or(is_in_use) || status.is_stale(node)
    })
}

fn installed(status: &Status, node: &str, id: Id) -> Option<Installed> {
    status
        .reports
        .get(node)?
        .installed
        .filter(|installed| installed.id == id)
}

fn permanent_failure(status: &Status) -> Option<String> {
    let handover = status.placement.handover.as_ref()?;
    // Once the target has all the data, only its failures count, and not those of the owner.
    let node = if reachable_step(status) >= Some(Step::Install) {
        &handover.to
    } else {
        &status.owner
    };
    let failure = status.reports.get(node)?.failures.get(&Task::Handover)?;
    (failure.id == handover.id && failure.is_permanent).then(|| failure.message.clone())
}

fn switch(status: &mut Status) {
    let Some(Handover {
        id,
        to,
        standby,
        request,
        ..
    }) = status.placement.handover.take()
    else {
        return;
    };
    let from = &status.owner;
    let seal = installed(status, &to, id).map(|installed| installed.seal);
    let data_time = standby.and(seal).map(|seal| seal.time);
    let message = match data_time {
        None => format!("The volume moved from node {from} to {to}"),
        Some(time) if *from == to => format!("The volume on node {to} continues from the data of {time:.3}"),
        Some(time) => format!("The volume failed over from node {from} to {to}, with the data of {time:.3}"),
    };
    status.placement.answer = Some(Answer {
        request,
        is_success: true,
        message,
        data_time,
    });
    confirm_abandonment(&mut status.placement);
    if standby.is_some() {
        record_basis(status, &to);
    }
    let cause = match seal {
        Some(seal) if standby.is_none() => Cause::Moved(seal),
        _ => Cause::Fenced,
    };
    change_owner(status, to, id, cause);
}

fn change_owner(status: &mut Status, to: String, id: Id, cause: Cause) {
    // Only an owner inspects the backups. If the volume's settings name no repository, an owner that has the
    // files does so only after a survey.
    let found = status.copies(&status.owner).unwrap_or_default();
    if status.awaits_survey() || found.iter().any(|copy| copy.kind == CopyKind::Backup) {
        status.placement.survey = Some(id);
    }
    retire_standbys(status, |standby| standby.node == to);
    let node = std::mem::replace(&mut status.owner, to);
    if node != status.owner {
        status.placement.retired.push(Retired { id, node, cause });
    }
    status.placement.epoch += 1;
    status.is_owner_deleted = false;
}

fn retire_standbys(status: &mut Status, is_ended: impl Fn(&Standby) -> bool) {
    let ended = status
        .placement
        .standbys
        .extract_if(.., |standby| is_ended(standby));
    status
        .placement
        .retired
        .extend(ended.map(|Standby { id, node }| Retired {
            id,
            node,
            cause: Cause::Unneeded,
        }));
}
