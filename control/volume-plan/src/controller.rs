//! The controller's transitions. Its caller chooses the nodes, and stops the pods.

use skiff_volume_protocol::{
    Answer, Cause, Fill, Handover, Id, Installed, Phase, Retired, Standby, Status, Task,
};

/// No move starts and no standby copy is added while this many retired copies wait for their nodes.
const MAX_RETIRED: usize = 16;

/// Why a transition is not possible.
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
        "node {0} has a standby copy, which may be newer than the backup; fail over, or export it and then turn it off, which deletes it"
    )]
    HasStandby(String),
    #[error("the volume is not moving")]
    NotMoving,
    #[error(
        "{MAX_RETIRED} earlier copies of the volume are still to be removed; start or delete their nodes"
    )]
    TooManyRetired,
}

/// Begins a move. `id` must be new.
pub fn start_move(
    status: &mut Status,
    id: Id,
    to: &str,
    request: Option<Id>,
    group: Option<Id>,
) -> Result<(), Refusal> {
    let placement = &mut status.placement;
    match &placement.handover {
        Some(handover) => return Err(Refusal::Moving(handover.to.clone())),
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

/// Begins a failover to the newest standby copy. It ends a move, unless that has all the data and so needs the owner no more.
pub fn start_failover(status: &mut Status, id: Id, request: Option<Id>) -> Result<(), Refusal> {
    if let Some(handover) = status
        .placement
        .handover
        .as_ref()
        .filter(|_| reachable_step(status) >= Some(Step::Install))
    {
        return Err(Refusal::Moving(handover.to.clone()));
    }
    let standby = status.newest_standby().ok_or(Refusal::NoStandby)?.0.clone();
    cancel(status, "a failover began").ok();
    status.placement.handover = Some(Handover {
        id,
        to: standby.node,
        phase: Phase::Install,
        standby: Some(standby.id),
        request,
        group: None,
    });
    Ok(())
}

/// Assigns a volume whose data is lost to a node, which is to fill it. A former owner is fenced.
pub fn start_recovery(status: &mut Status, to: &str, fill: Fill) -> Result<(), Refusal> {
    if let Some(handover) = &status.placement.handover {
        return Err(Refusal::Moving(handover.to.clone()));
    }
    if let Some((standby, _)) = status.newest_standby() {
        return Err(Refusal::HasStandby(standby.node.clone()));
    }
    if status.owner != to {
        change_owner(status, to.into(), fill.id, Cause::Fenced);
    }
    status.placement.fill = Some(fill);
    Ok(())
}

/// Abandons the handover. The volume stays with its owner.
pub fn cancel(status: &mut Status, reason: &str) -> Result<(), Refusal> {
    let Handover { id, to, request, .. } = status.placement.handover.take().ok_or(Refusal::NotMoving)?;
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

/// Makes `node` the place of the standby copy, or ends all standby copies. `id` must be new. Does nothing during a handover.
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
    let node = node.filter(|node| kept.as_ref().is_none_or(|kept| kept.node != *node));
    status.placement.standbys.extend(node.map(|node| Standby {
        id,
        node: node.into(),
    }));
}

/// A step of a handover, or its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// [`Phase::Copy`].
    Copy,
    /// [`Phase::Stop`].
    Stop,
    /// [`Phase::Install`].
    Install,
    /// The change of owner.
    Switch,
}

/// Returns the furthest step that the reports allow. Volumes that move together advance to the least of theirs.
pub fn reachable_step(status: &Status) -> Option<Step> {
    let handover = status.placement.handover.as_ref()?;
    let (source, target) = (
        status.reports.get(&status.owner),
        status.reports.get(&handover.to),
    );
    Some(match handover.phase {
        Phase::Copy if source.is_some_and(|report| report.copied == Some(handover.id)) => Step::Stop,
        Phase::Copy => Step::Copy,
        Phase::Stop if target.is_some_and(|report| report.sealed.contains_key(&handover.id)) => Step::Install,
        Phase::Stop => Step::Stop,
        Phase::Install if installed(status, &handover.to, handover.id).is_some() => Step::Switch,
        Phase::Install => Step::Install,
    })
}

/// Acts on the nodes' reports, and takes a handover no further than `limit`. Drops the reports of nodes that have no part left.
pub fn advance(status: &mut Status, limit: Step) {
    if status
        .placement
        .fill
        .as_ref()
        .is_some_and(|fill| installed(status, &status.owner, fill.id).is_some())
    {
        status.placement.fill = None;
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
    let complete = status
        .placement
        .standbys
        .last()
        .filter(|last| status.seal(last).is_some());
    if let Some(id) = complete
        .map(|last| last.id)
        .filter(|_| status.placement.handover.is_none())
    {
        retire_standbys(status, |standby| standby.id != id);
    }
    let is_cleared = |retired: &Retired| {
        status
            .reports
            .get(&retired.node)
            .is_some_and(|report| report.cleared.contains(&retired.id))
    };
    status.placement.retired.retain(|retired| !is_cleared(retired));
    let nodes: Vec<String> = status.nodes().into_iter().map(String::from).collect();
    status.reports.retain(|node, _| nodes.contains(node));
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
    // The owner has no say once the target has all the data.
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
        Some(time) => format!("The volume failed over from node {from} to {to}, with the data of {time:.3}"),
    };
    status.placement.answer = Some(Answer {
        request,
        is_success: true,
        message,
        data_time,
    });
    change_owner(
        status,
        to,
        id,
        seal.filter(|_| standby.is_none())
            .map_or(Cause::Fenced, Cause::Moved),
    );
}

fn change_owner(status: &mut Status, to: String, id: Id, cause: Cause) {
    retire_standbys(status, |standby| standby.node == to);
    let node = std::mem::replace(&mut status.owner, to);
    status.placement.retired.push(Retired { id, node, cause });
    status.placement.epoch += 1;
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
