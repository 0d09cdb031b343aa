//! `skiff volume backup`, `verify` and `backups`.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use skiff_backup_repository::{Definition, LIST_PATH, Location, catalog::Listing};
use skiff_protocol::volume::{Action, Task};
use skiff_support::remedy;
use skiff_volume_plan::summary::{failures, left_out};

use super::{
    adoption,
    claim::{Claim, split},
    connection::Connection,
    interruptible, repository,
};
use crate::{
    args::{ClaimArgs, ListBackupsArgs},
    output::{aligned, amount, printable, say},
    progress::Steps,
};

/// Orders a backup and waits for it.
pub async fn take(api: &Connection, args: &ClaimArgs) -> Result<()> {
    let mut claim = Claim::find_bound(api, &args.claim).await?;
    let mut orders = BTreeSet::from([claim.request(api, Action::Backup).await?]);
    if args.no_wait {
        say!("ordered a backup of {claim}");
        return Ok(());
    }
    interruptible(
        &format!("the backup goes on: see {}", remedy!("volume status {claim}")),
        async {
            let mut steps = Steps::default();
            loop {
                let status = &claim.status;
                let placement = &claim.status.placement;
                // A later order replaces this one, and its backup includes the same writes.
                orders.extend(placement.backup.as_ref().map(|order| order.id));
                if let Some(backup) = status
                    .last_backup()
                    .filter(|backup| orders.contains(&backup.order))
                {
                    say!(
                        "saved {claim}@{:.8}, which added {}",
                        printable(&backup.snapshot),
                        amount(backup.added_bytes)
                    );
                    if let Some(problem) = left_out(status) {
                        eprintln!("skiff: warning: {}", printable(&problem.message));
                    }
                    return Ok(());
                }
                check_repository(&claim)?;
                match failures(status, Task::Backup).find(|failure| orders.contains(&failure.id)) {
                    Some(failure) if failure.is_permanent => {
                        bail!("back up {claim} on {}: {}", status.owner, failure.message)
                    }
                    Some(failure) => steps.warn(&failure.message),
                    None => steps.show(&format!("backing up on {}", printable(&status.owner)), (0, 0)),
                }
                claim.advance(api).await?;
            }
        },
    )
    .await
}

/// Orders a trial restore of the latest backup and waits for it.
pub async fn verify(api: &Connection, args: &ClaimArgs) -> Result<()> {
    let mut claim = Claim::find_bound(api, &args.claim).await?;
    let mut orders = BTreeSet::from([claim.request(api, Action::Verify).await?]);
    if args.no_wait {
        say!("ordered the verification of {claim}");
        return Ok(());
    }
    interruptible(
        &format!(
            "the verification goes on: see {}",
            remedy!("volume status {claim}")
        ),
        async {
            let mut steps = Steps::default();
            loop {
                let status = &claim.status;
                let placement = &claim.status.placement;
                orders.extend(placement.verify.as_ref().map(|order| order.id));
                if let Some(verified) = placement
                    .verified
                    .as_ref()
                    .filter(|verified| orders.contains(&verified.order))
                {
                    say!("verified {claim}@{:.8}", printable(&verified.snapshot));
                    return Ok(());
                }
                check_repository(&claim)?;
                match failures(status, Task::Verify).next() {
                    Some(failure) if failure.is_permanent => {
                        bail!("verify {claim} on {}: {}", status.owner, failure.message)
                    }
                    Some(failure) => steps.warn(&failure.message),
                    None => {}
                }
                let progress = status.owner_report().and_then(|report| report.progress.as_ref());
                let progress = progress.filter(|progress| orders.contains(&progress.id));
                let bytes = progress.map_or((0, 0), |progress| (progress.bytes, progress.total_bytes));
                steps.show(&format!("verifying on {}", printable(&status.owner)), bytes);
                claim.advance(api).await?;
            }
        },
    )
    .await
}

/// Fails if the owner has stopped working on the claim's backups, because they were turned off or the volume
/// is not usable.
fn check_repository(claim: &Claim) -> Result<()> {
    ensure!(
        claim.status.placement.settings.backup_repository.is_some(),
        "backups of {claim} were turned off"
    );
    claim.check_data()
}

/// Asks a server for backups; an empty argument means all. If the server cannot read a repository's
/// directory, an administrator reads it from this machine.
pub async fn find(api: &Connection, repository: &str, namespace: &str, claim: &str) -> Result<Listing> {
    // This request selects a server that answers. The listing bypasses `Connection`, because it may take
    // longer than that waits.
    api.get("/version").await?;
    let request = http::Request::get(format!(
        "{LIST_PATH}?repository={repository}&namespace={namespace}&claim={claim}"
    ));
    let mut listing: Listing = api
        .client()
        .request(request.body(Vec::new())?)
        .await
        .context("list the backups")?;
    for name in BTreeSet::from_iter(listing.problems.iter().map(|(name, _)| name.clone())) {
        // If this machine cannot read the repository either, the server's problem stays in the listing.
        // It also stays if the server is of release 0.5.0, which does not say whose the backups are.
        // Remove in the release after 0.6.0.
        if !listing.owners.is_empty()
            && let Ok(secret) = repository::secret(api, &name).await
            && let Ok(definition) = Definition::from_secret(&secret)
            && matches!(&definition.location, Location::Directory(path) if path.exists())
        {
            listing.problems.retain(|(other, _)| *other != name);
            listing.backups.retain(|backup| backup.repository != name);
            listing.foreign.retain(|foreign| foreign.repository != name);
            listing.add(&name, &definition, namespace, claim);
        }
    }
    Ok(listing)
}

/// Fails if a listing may lack backups.
pub fn ensure_complete(listing: &Listing) -> Result<()> {
    let problems: Vec<_> = listing
        .problems
        .iter()
        .map(|(name, problem)| format!("repository {name}: {problem}"))
        .collect();
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

/// Prints the backups that can be read, and then fails if there may be others.
pub async fn list(api: &Connection, args: &ListBackupsArgs) -> Result<()> {
    let (namespace, claim) = match &args.claim {
        Some(claim) => split(api, claim)?,
        None if args.all_namespaces => ("", ""),
        None => (api.namespace(), ""),
    };
    let repository = args.repository.as_deref().unwrap_or_default();
    let listing = find(api, repository, namespace, claim).await?;
    if args.format.output.is_some() {
        say!("{}", serde_json::to_string_pretty(&listing.backups)?);
    } else {
        let mut rows = vec![["BACKUP", "TIME", "SIZE", "REPOSITORY", "VOLUME"].map(String::from)];
        for backup in listing.backups.iter().cloned() {
            rows.push([
                format!("{}@{:.8}", backup.claim, backup.id),
                format!("{:.0}", backup.time),
                amount(backup.bytes),
                backup.repository,
                printable(&backup.volume),
            ]);
        }
        say!("{}", aligned(&rows).join("\n"));
    }
    adoption::note_foreign(&listing);
    ensure_complete(&listing)
}
