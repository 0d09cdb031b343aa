//! `skiff volume recover` compares the copies and backups of existing claims, and makes the newest or the
//! chosen one the volume.

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use skiff_formats::json;
use skiff_protocol::volume::{Action, Choice, CopyKind, Id, Relative};
use skiff_support::remedy;
use skiff_volume_plan::{
    inventory::{Backups, Inventory, Remedy, Sight},
    recovery::{self, Plan, Refusal},
    summary::{advise, describe, describe_relative, describe_unknown},
};

use super::{
    claim::{Claim, collection},
    connection::Connection,
    fill, handover, interruptible,
    restore::data_of,
    sources,
};
use crate::{
    args::RecoverVolumeArgs,
    output::{confirm_change, error_chain, printable, say},
};

/// The most claims whose sources are asked at once.
const PARALLEL_CLAIMS: usize = 32;

/// Recovers each volume that it can, and then fails if there were others.
pub async fn run(api: &Connection, args: &RecoverVolumeArgs) -> Result<()> {
    let claims = match &args.claim {
        Some(claim) => vec![Claim::find_bound(api, claim).await?],
        None => local_claims(api).await?,
    };
    if claims.is_empty() {
        say!("no claim has a volume that skiff stores");
    }
    let total = claims.len();
    let mut failed = 0;
    let mut fail = |claim: &Claim, error: anyhow::Error| {
        let name = format!("{claim}: ");
        let text = printable(&error_chain(&error));
        // A refusal of the controller already names the claim.
        eprintln!("skiff: {name}{}", text.strip_prefix(&name).unwrap_or(&text));
        failed += 1;
    };
    let mut planned = Vec::new();
    let mut ordered = Vec::new();
    let ask = async |mut claim: Claim| {
        let answers = ask_sources(api, &mut claim).await;
        (claim, answers)
    };
    let mut asked = std::pin::pin!(stream::iter(claims).map(ask).buffered(PARALLEL_CLAIMS));
    while let Some((claim, answers)) = asked.next().await {
        match answers.and_then(|(backups, scan)| plan(&claim, Sight::Scan(&backups, scan), args)) {
            Ok(Some(action)) => planned.push((claim, action)),
            Ok(None) => {}
            Err(error) => fail(&claim, error),
        }
    }
    let question = "Use these copies? Any copy with other writes is kept.";
    if !planned.is_empty() && !args.yes {
        confirm_change(question)?;
    }
    // Copies on nodes go first: a copy determines its volume's node, and a backup for the same pod is then
    // restored there.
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

/// Returns the claims that are bound to a volume of the built-in provisioner.
async fn local_claims(api: &Connection) -> Result<Vec<Claim>> {
    let path = api
        .given_namespace
        .as_deref()
        .map_or("/api/v1/persistentvolumeclaims".into(), collection);
    let listed = api.get(&path).await.context("list the claims")?;
    let claims = json::list(&listed, "items").iter().cloned().map(Claim::new);
    let is_live = |claim: &Claim| claim.is_bound() && claim.text("metadata.deletionTimestamp").is_empty();
    Ok(claims.filter(is_live).filter(Claim::may_be_local).collect())
}

/// Lists the backups, and then asks the owner. In that order, the owner's answer covers all backups that it
/// has taken.
async fn ask_sources(api: &Connection, claim: &mut Claim) -> Result<(Backups, Id)> {
    claim.await_survey(api).await?;
    let backups = sources::list_backups(api, claim, sources::FULL_LISTING).await;
    let scan = sources::scan(api, claim).await?;
    claim.check_status()?;
    Ok((backups, scan))
}

/// Prints the inventory of a claim, and returns the request that uses the right copy. `None` if the volume
/// needs no recovery.
fn plan(claim: &Claim, sight: Sight<'_>, args: &RecoverVolumeArgs) -> Result<Option<Action>> {
    let inventory = Inventory::new(&claim.status, sight);
    let owner = printable(&claim.status.owner);
    let now = Timestamp::now();
    for source in inventory.unsearched() {
        let cause = printable(&describe_unknown(source));
        eprintln!("skiff: warning: some copies of {claim} were not compared, because {cause}");
    }
    let show = |copy, other| printable(&describe(&inventory, copy, other, now));
    let relatives = claim.status.relatives.iter();
    let relatives = relatives.map(|relative| {
        (
            relative,
            printable(&describe_relative(relative, &claim.to_string())),
        )
    });
    match recovery::plan(&inventory, args.from.as_deref(), args.on.as_deref()) {
        Ok(Plan::Nothing) => {
            match inventory.volume() {
                Some(_) => say!(
                    "{claim} on {owner}: the node has its data, and no copy is known to be newer; nothing changes"
                ),
                None => say!("{claim} on {owner}: no pod has used it yet; nothing changes"),
            }
            for copy in inventory.copies.iter().filter(|copy| copy.is_unrelated) {
                say!("  `--from` could choose {}", show(copy, None));
            }
            for (_, text) in relatives.filter(|(relative, _)| matches!(relative, Relative::Volume { .. })) {
                say!("  there is also {text}");
            }
            Ok(None)
        }
        Ok(Plan::Resume(action)) => {
            say!("{claim} on {owner}: its unfinished restore starts again");
            Ok(Some(action))
        }
        Ok(Plan::Use(chosen, action)) => {
            say!("{claim} on {owner}: using {}", show(chosen, Some(chosen)));
            for other in inventory.copies.iter().filter(|other| *other != chosen) {
                say!("  not {}", show(other, Some(chosen)));
            }
            for (_, text) in relatives.filter(|(relative, _)| !matches!(relative, Relative::Backup(_))) {
                say!("  not {text}");
            }
            if chosen.kind != CopyKind::Backup && args.on.as_ref().is_some_and(|node| *node != chosen.node) {
                eprintln!(
                    "skiff: warning: --on places only backups; {} can move the claim afterwards",
                    remedy!("volume move {claim} --to NODE")
                );
            }
            Ok(Some(action))
        }
        Err(Refusal::OtherRemedy) => match advise(&inventory, &claim.to_string(), now) {
            Some(problem) => bail!("{}", problem.message),
            None if inventory.verdict().remedy == Remedy::Wait => {
                bail!(
                    "its nodes are still at work; see {}",
                    remedy!("volume status {claim}")
                )
            }
            None => bail!(
                "node {owner} has not reported whether it has the data; see {}",
                remedy!("status")
            ),
        },
        Err(refusal) => {
            say!("{claim} on {owner} has these copies:");
            for copy in &inventory.copies {
                say!("  {}", show(copy, inventory.volume()));
            }
            Err(refusal.into())
        }
    }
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
        let installed = claim.status.installed();
        let installed = installed.filter(|installed| order.is_none_or(|id| id == installed.id));
        let cancelled = || match &claim.status.placement.answer {
            Some(answer) if !answer.is_success => answer.message.clone(),
            _ => format!(
                "the recovery was cancelled or replaced; see {}",
                remedy!("volume status {claim}")
            ),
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
