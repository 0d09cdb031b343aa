//! `skiff volume recover` compares the copies and backups of existing claims, and makes the newest or the chosen one the volume.

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use skiff_protocol::volume::{Action, Candidate, Choice, CopyKind, Status};
use skiff_support::remedy;
use skiff_volume_plan::summary::describe;

use super::{
    backups,
    claim::{Claim, collection},
    connection::Connection,
    fill, handover, interruptible,
    restore::{data_of, items},
};
use crate::{
    args::RecoverVolumeArgs,
    output::{confirm_change, error_chain, printable, say},
};

/// Recovers each volume that it can, and then fails if there were others.
pub async fn run(api: &Connection, args: &RecoverVolumeArgs) -> Result<()> {
    let claims = match &args.claim {
        Some(claim) => vec![Claim::find_bound(api, claim).await?],
        None => claims_with_copies(api).await?,
    };
    let (total, mut failed) = (claims.len(), 0);
    let mut fail = |claim: &Claim, error: anyhow::Error| {
        let (name, text) = (format!("{claim}: "), printable(&error_chain(&error)));
        // A refusal of the controller already names the claim.
        eprintln!("skiff: {name}{}", text.strip_prefix(&name).unwrap_or(&text));
        failed += 1;
    };
    let (mut planned, mut ordered) = (Vec::new(), Vec::new());
    for mut claim in claims {
        match plan(api, &mut claim, args).await {
            Ok(Some(action)) => planned.push((claim, action)),
            Ok(None) => {}
            Err(error) => fail(&claim, error),
        }
    }
    let question = "Use these copies? Any copy with other writes is kept.";
    if !planned.is_empty() && !args.yes {
        confirm_change(question)?;
    }
    // Copies on nodes go first: a copy determines its volume's node, and a backup for the same pod is then restored there.
    planned.sort_by_key(|(_, action)| !is_takeover(action));
    for (mut claim, action) in planned {
        let epoch = claim.status.placement.epoch;
        match claim.request(api, action.clone()).await {
            Ok(_) if args.no_wait => say!("ordered the recovery of {claim}"),
            Ok(_) => ordered.push((claim, action, epoch)),
            Err(error) => fail(&claim, error),
        }
    }
    interruptible(
        &format!("the recovery goes on: see {}", remedy!("volume status -A")),
        async {
            for (mut claim, action, epoch) in ordered {
                if let Err(error) = follow(api, &mut claim, &action, epoch).await {
                    fail(&claim, error);
                }
            }
            Ok(())
        },
    )
    .await?;
    ensure!(failed == 0, "{failed} of {total} volumes were not recovered");
    Ok(())
}

fn is_takeover(action: &Action) -> bool {
    matches!(
        action,
        Action::Choose {
            choice: Choice::Copy { .. },
            ..
        }
    )
}

async fn claims_with_copies(api: &Connection) -> Result<Vec<Claim>> {
    let path = api
        .given_namespace
        .as_deref()
        .map_or("/api/v1/persistentvolumeclaims".into(), collection);
    let listed = api.get(&path).await.context("list the claims")?;
    let claims = items(&listed["items"]).cloned().map(Claim::new);
    let claims =
        claims.filter(|claim| claim.is_bound() && claim.text("/metadata/deletionTimestamp").is_empty());
    let (with, without): (Vec<_>, _) = claims.partition(|claim| has_copies(&claim.status));
    for claim in without {
        eprintln!(
            "skiff: warning: {claim} has no backup repository and no other known copy, and is left out"
        );
    }
    ensure!(
        !with.is_empty(),
        "no claim has a backup repository or another copy"
    );
    Ok(with)
}

fn has_copies(status: &Status) -> bool {
    status.placement.settings.backup_repository.is_some() || status.nodes().len() > 1 || status.is_disputed()
}

/// Prints the candidates of a claim, and returns the request that uses the right one. `None` if the volume needs no recovery.
async fn plan(api: &Connection, claim: &mut Claim, args: &RecoverVolumeArgs) -> Result<Option<Action>> {
    claim.await_survey(api).await?;
    let (status, from) = (&claim.status, args.from.as_deref());
    let (owner, is_ready) = (printable(&status.owner), !status.down.contains(&status.owner));
    let from_latest = Action::Recover {
        node: args.on.clone(),
    };
    if from.is_none() && status.placement.fill.is_some() {
        say!("{claim} on {owner}: its unfinished restore starts again");
        return Ok(Some(from_latest));
    }
    if from.is_none() && is_ready && status.is_intact() {
        say!("{claim} on {owner}: the node has its data, and no copy is known to be newer; nothing changes");
        return Ok(None);
    }
    let (candidates, earlier) = candidates(api, claim, from).await?;
    let chosen = match from {
        Some(name) => find(&candidates, name),
        None => status.newest(&candidates),
    };
    let now = Timestamp::now();
    let show = |other: &Candidate| printable(&describe(status, other, chosen, now));
    let Some(chosen) = chosen else {
        // A recovery without a source would only fence the owner, which may have the last copy.
        let is_reachable = |copy: &Candidate| !status.down.contains(&copy.node);
        ensure!(
            !candidates.is_empty(),
            "its volume has no backup and no other copy; see {}",
            remedy!("volume backups")
        );
        say!("{claim} on {owner} has these copies:");
        candidates.iter().for_each(|copy| say!("  {}", show(copy)));
        ensure!(
            from.is_none(),
            "--from must name exactly one of them, or a backup as @ID"
        );
        ensure!(
            candidates.iter().any(is_reachable),
            "none is within reach; start one of these nodes"
        );
        bail!(
            "none is known to have every write of the others; choose one with {}",
            remedy!("volume recover {claim} --from COPY")
        );
    };
    ensure!(
        !status.down.contains(&chosen.node),
        "node {} is not ready",
        chosen.node
    );
    say!("{claim} on {owner}: using {}", show(chosen));
    for other in candidates.iter().filter(|other| *other != chosen) {
        say!("  not {}", show(other));
    }
    if from.is_none() && is_ready && !status.reports_copies(&status.owner) {
        say!("  {owner} has not reported its copies; if it has the volume, that stays as it is");
        return Ok(Some(from_latest));
    }
    let choice = match chosen.kind {
        CopyKind::Backup => Choice::Backup {
            id: chosen.id,
            node: args.on.clone(),
        },
        _ => Choice::Copy {
            node: chosen.node.clone(),
            id: chosen.id,
        },
    };
    if chosen.kind != CopyKind::Backup && args.on.as_ref().is_some_and(|node| *node != chosen.node) {
        eprintln!(
            "skiff: warning: --on places only backups; {} can move {claim} afterwards",
            remedy!("volume move")
        );
    }
    let abandons = status.abandoned_by(
        chosen,
        &[candidates.clone(), status.candidates(), earlier].concat(),
    );
    Ok(Some(Action::Choose { choice, abandons }))
}

/// Returns the copies on nodes, the latest backups and the backup that `from` names. The second list has all other backups.
async fn candidates(
    api: &Connection,
    claim: &Claim,
    from: Option<&str>,
) -> Result<(Vec<Candidate>, Vec<Candidate>)> {
    let mut earlier = Vec::new();
    let mut candidates = claim.status.choices();
    let wanted = from
        .and_then(|name| name.strip_prefix('@'))
        .filter(|id| !id.is_empty());
    match backups::of_volume(api, claim).await {
        Ok(backups) => {
            // The repository's list replaces the backups that nodes remember.
            candidates.retain(|candidate| candidate.kind != CopyKind::Backup);
            for backup in backups.iter().rev() {
                let is_shown =
                    !backup.superseded || wanted.is_some_and(|wanted| backup.id.starts_with(wanted));
                match is_shown {
                    true => candidates.push(backup.candidate()),
                    false => earlier.push(backup.candidate()),
                }
            }
        }
        Err(error) if from.is_some() && wanted.is_none() => {
            eprintln!(
                "skiff: warning: the backups of {claim} were not compared: {}",
                printable(&error_chain(&error))
            );
        }
        Err(error) => {
            let copies = candidates
                .iter()
                .filter(|copy| copy.kind != CopyKind::Backup && !claim.status.down.contains(&copy.node));
            let remedy = copies
                .map(|copy| format!("; `--from {}` uses that copy without them", copy.name()))
                .next();
            return Err(error.context(format!(
                "cannot compare its backups{}",
                remedy.unwrap_or_default()
            )));
        }
    }
    Ok((candidates, earlier))
}

/// Returns the only candidate with this name. An ID may have any length.
fn find<'a>(candidates: &'a [Candidate], name: &str) -> Option<&'a Candidate> {
    let mut matching = candidates
        .iter()
        .filter(|copy| match (copy.kind, name.split_once(['/', '@'])) {
            (CopyKind::Volume, _) => copy.node == name,
            (_, Some((node, id))) => {
                let start = id.get(..16).unwrap_or(id);
                node == copy.node && !start.is_empty() && copy.id.to_string().starts_with(start)
            }
            (_, None) => false,
        });
    matching.next().filter(|_| matching.next().is_none())
}

async fn follow(api: &Connection, claim: &mut Claim, action: &Action, epoch: u64) -> Result<()> {
    let order = claim.status.placement.fill.as_ref().map(|fill| fill.id);
    claim.reload(api).await?;
    let time = if is_takeover(action) {
        handover::finish_failover(api, claim, epoch).await?
    } else {
        if let Some(reason) = fill::wait(api, claim).await? {
            bail!(
                "{reason}; the node keeps trying until {}",
                remedy!("volume move {claim} --cancel")
            );
        }
        let installed = claim
            .status
            .reports
            .get(&claim.status.owner)
            .and_then(|report| report.installed);
        let installed = installed.filter(|installed| order.is_none_or(|id| id == installed.id));
        let cancelled = || {
            format!(
                "the recovery was cancelled or replaced; see {}",
                remedy!("volume status {claim}")
            )
        };
        installed.with_context(cancelled)?.seal.time
    };
    let node = printable(&claim.status.owner);
    match action {
        // The node may have kept the volume that it had and given it the current time, so no time is printed.
        Action::Recover { .. } => {
            say!("{claim} is on {node}; `kubectl describe pvc` shows whether it was restored or kept")
        }
        _ if time == Timestamp::UNIX_EPOCH => say!("recovered {claim} on {node}"),
        _ => say!("recovered {claim} on {node}, with {}", data_of(time)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skiff_protocol::volume::{Id, Lineage};

    use super::*;

    #[test]
    fn every_name_that_is_shown_chooses_its_copy_and_no_other_text_chooses_one() {
        let copy = |node: &str, kind, id| Candidate {
            node: node.into(),
            kind,
            id: Id(id),
            lineage: Lineage::new(Id(9)),
            time: Timestamp::UNIX_EPOCH,
        };
        let all = [
            copy("a", CopyKind::Volume, 0),
            copy("a", CopyKind::Aside, 0xab << 56),
            copy("a", CopyKind::Standby, 0xac << 56),
            copy("", CopyKind::Backup, 0xab << 56),
        ];
        all.iter()
            .for_each(|copy| assert_eq!(find(&all, &copy.name()), Some(copy)));
        assert_eq!(find(&all, &format!("@ab{}", "0".repeat(62))), Some(&all[3]));
        for name in ["", "@", "a/", "a/a", "b", "ab", "b/ab"] {
            assert_eq!(find(&all, name), None, "{name}");
        }
    }
}
