//! `skiff volume move` and `failover`.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use skiff_protocol::volume::{Action, Phase, STANDBY, Task};
use skiff_support::remedy;
use skiff_volume_plan::{
    inventory::{Inventory, Sight},
    summary::{Activity, Summary, age, describe, failures},
};

use super::{claim::Claim, connection::Connection, interruptible, sources};
use crate::{
    args::ClaimArgs,
    output::{confirm_change, printable, say},
    progress::Steps,
};

/// Moves a volume to the node `to`, or follows such a move if it has already begun.
pub async fn move_to(api: &Connection, args: &ClaimArgs, to: &str) -> Result<()> {
    ensure!(!to.is_empty(), "--to needs the name of a node");
    let to = &*api.node_name(to).await;
    let mut claim = Claim::find_bound(api, &args.claim).await?;
    let placement = &claim.status.placement;
    let epoch = placement.epoch;
    let handover = placement.handover.clone();
    if handover.is_none() && claim.status.owner == to {
        say!("{claim} is already on {to}");
        return Ok(());
    }
    let note = format!(
        "the move goes on: run this command again to follow it, or {}",
        remedy!("volume move {claim} --cancel")
    );
    interruptible(&note, async {
        let is_new = handover.is_none_or(|handover| handover.to != to || handover.standby.is_some());
        if is_new {
            claim.request(api, Action::Move(to.into())).await?;
        }
        if args.no_wait {
            say!("{claim} is moving to {to}");
            return Ok(());
        }
        let sees_stop = is_new || claim.status.placement.admits_pods();
        let downtime = follow(api, &mut claim).await?;
        // A failover may have taken the move's place, even to the same node.
        let has_moved =
            claim.status.placement.epoch > epoch && claim.status.owner == to && data_time(&claim).is_none();
        ensure!(has_moved, "{claim}: {}", outcome(&claim));
        match downtime {
            Some(time) if sees_stop => say!(
                "moved {claim} to {to}; it was unavailable for {:.1} s",
                time.as_secs_f64()
            ),
            _ => say!("moved {claim} to {to}"),
        }
        Ok(())
    })
    .await
}

/// Ends the move, failover or recovery in progress.
pub async fn cancel(api: &Connection, args: &ClaimArgs) -> Result<()> {
    let mut claim = Claim::find_bound(api, &args.claim).await?;
    claim.request(api, Action::Cancel).await?;
    say!("cancelled; {claim} stays on {}", printable(&claim.status.owner));
    Ok(())
}

/// Promotes the standby copy to be the volume, or follows a failover that has already begun.
pub async fn fail_over(api: &Connection, args: &ClaimArgs, yes: bool) -> Result<()> {
    let mut claim = Claim::find_bound(api, &args.claim).await?;
    claim.await_survey(api).await?;
    let status = &claim.status;
    let epoch = claim.status.placement.epoch;
    let is_new = status
        .placement
        .handover
        .as_ref()
        .is_none_or(|handover| handover.standby.is_none());
    if is_new {
        let (standby, seal) =
            status
                .newest_standby()
                .with_context(|| match status.placement.settings.standby_millis {
                    Some(_) => {
                        format!(
                            "{claim} has no complete standby copy; see {}",
                            remedy!("volume status {claim}")
                        )
                    }
                    None => format!("{claim} has no standby copy; the annotation {STANDBY} turns one on"),
                })?;
        say!(
            "the standby copy on {} has {}",
            printable(&standby.node),
            data_of(seal.time)
        );
        let backups = sources::list_backups(api, &claim, sources::SHORT_LISTING).await;
        let inventory = Inventory::new(status, Sight::Listing(&backups));
        check_standby_is_newest(&inventory, &claim)?;
        let problems = Summary::new(&inventory, &claim.to_string(), Timestamp::now()).problems;
        // The owner's absence is the reason for the failover.
        let is_owner_absent = inventory.unknown_node(&status.owner).is_some();
        let is_news = |reason| !(is_owner_absent && matches!(reason, "VolumeNodeDown" | "VolumeMissing"));
        for problem in problems.iter().filter(|problem| is_news(problem.reason)) {
            eprintln!("skiff: warning: {}", printable(&problem.message));
        }
        let question = format!(
            "Fail {claim} of {} over, without the later writes on {}?",
            api.url(),
            printable(&status.owner)
        );
        if !yes {
            confirm_change(&question)?;
        }
    }
    interruptible(
        &format!("the failover goes on: see {}", remedy!("volume status {claim}")),
        async {
            if is_new {
                claim.request(api, Action::Failover).await?;
            }
            if args.no_wait {
                say!("{claim} is failing over");
                return Ok(());
            }
            let time = finish_failover(api, &mut claim, epoch)
                .await
                .with_context(|| claim.to_string())?;
            say!(
                "{claim} failed over to {}, with {}",
                printable(&claim.status.owner),
                data_of(time)
            );
            Ok(())
        },
    )
    .await
}

/// Fails if a backup or another copy has writes that the standby copy lacks.
fn check_standby_is_newest(inventory: &Inventory<'_>, claim: &Claim) -> Result<()> {
    let now = Timestamp::now();
    let Some((standby, lost)) = inventory.failover().filter(|(_, lost)| !lost.is_empty()) else {
        return Ok(());
    };
    let lost = Vec::from_iter(
        lost.iter()
            .map(|other| describe(inventory, other, Some(standby), now)),
    );
    let recover = remedy!("volume recover {claim}");
    bail!(
        "a failover would lose the writes of {}. {recover} uses the newest copy once the owner is down, and with \
         `--from {}` the standby copy",
        lost.join(" and "),
        standby.name()
    )
}

/// Follows a failover that began in `epoch` to its end. Returns the time of the volume's data.
pub async fn finish_failover(api: &Connection, claim: &mut Claim, epoch: u64) -> Result<Timestamp> {
    follow(api, claim).await?;
    ensure!(claim.status.placement.epoch > epoch, "{}", outcome(claim));
    data_time(claim).with_context(|| outcome(claim))
}

/// Shows the current handover until it ends. Returns how long it was seen to keep pods from running.
async fn follow(api: &Connection, claim: &mut Claim) -> Result<Option<Duration>> {
    let mut steps = Steps::default();
    let mut stopped = None;
    let mut followed = None;
    let started = Timestamp::now();
    while let Some(handover) = &claim.status.placement.handover
        && *followed.get_or_insert(handover.id) == handover.id
        && let Some(activity) = Activity::from_status(&claim.status)
    {
        if handover.phase > Phase::Copy {
            stopped.get_or_insert_with(Instant::now);
        }
        if let Some(failure) = failures(&claim.status, Task::Handover).find(|failure| !failure.is_permanent) {
            steps.warn(&failure.message);
        }
        steps.show(&activity.to_string(), (activity.bytes, activity.total_bytes));
        let version = claim.version().to_owned();
        claim.advance(api).await?;
        if claim.version() == version
            && let Some(obstacle) = claim.event(api, "VolumeMoveWaiting", started).await
        {
            steps.warn(&obstacle);
        }
    }
    Ok(stopped.map(|since| since.elapsed()))
}

fn outcome(claim: &Claim) -> String {
    claim.status.placement.answer.as_ref().map_or_else(
        || format!("the outcome is unknown; see {}", remedy!("volume status")),
        |answer| answer.message.clone(),
    )
}

fn data_time(claim: &Claim) -> Option<Timestamp> {
    claim.status.placement.answer.as_ref()?.data_time
}

fn data_of(time: Timestamp) -> String {
    format!("the data of {time:.3} ({} old)", age(time, Timestamp::now()))
}
