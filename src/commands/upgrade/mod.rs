//! `skiff upgrade`: brings every server and agent to a new binary, one at a time. [`run`] is the main path.
//!
//! The command keeps no state and takes no lock. Each run plans from what the daemons say that they run, so
//! it continues where any earlier one has stopped, and a kill or a restore leaves nothing to repair.
//! `src/upgrade` is the daemons' part.

mod package;
mod plan;
mod remote;
mod survey;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use skiff_health::{Health, StopImpact};

use self::{
    package::Binary,
    plan::{Plan, Target},
    remote::{CONCURRENCY, Remote},
};
use super::{administration, backup};
use crate::{
    args::UpgradeArgs,
    backup::encryption,
    choice::Choice,
    executor,
    output::{self, printable, say},
    paths,
};

const STOPPED: &str = "the upgrade has stopped, and this command continues it";

pub fn run(choice: &Choice, args: &UpgradeArgs) -> Result<()> {
    let binaries = open(args)?;
    // A mistyped key is refused before anyone installs a package.
    let encryptor = encryption::encryptor(&args.recipient, args.passphrase_file.as_deref())?;
    let runtime = executor::runtime()?;
    let (remote, health, plan) = runtime.block_on(check(choice, args, &binaries))?;
    if plan.is_empty() {
        say!("Every server and node runs this binary.");
        return Ok(());
    }
    say!("Plan:");
    for (index, sentence) in plan.sentences().iter().enumerate() {
        say!("{:3}. {sentence}", index + 1);
    }
    let impact = worst_impact(&plan, &health);
    let may_lose_quorum = matches!(impact, StopImpact::LosesQuorum { .. });
    if impact != StopImpact::KeepsQuorum {
        say!("With fewer than three servers, the API is unavailable while one restarts. Pods keep running.");
    }
    if plan.risks_more_nodes() {
        say!("A node is down. If this binary is the cause, it will take the next node down too.");
    }
    if args.dry_run {
        return Ok(());
    }
    if (may_lose_quorum || plan.risks_more_nodes()) && !args.yes {
        output::confirm_change("Continue?")?;
    }
    // Without a restart there is nothing to back up for, and a server of 0.5.0 serves no backup.
    if !plan.steps.is_empty() {
        let backup_dir = backup_dir(args)?;
        runtime
            .block_on(await_programs(&remote, &plan))
            .context(STOPPED)?;
        back_up(choice, &backup_dir, encryptor)
            .context("back up the cluster")
            .context(STOPPED)?;
        runtime
            .block_on(restart_all(&remote, &plan, &binaries, may_lose_quorum))
            .context(STOPPED)?;
    }
    if !plan.remaining.is_empty() {
        say!("These steps remain, in this order:");
        for sentence in plan.remaining_sentences() {
            say!("  {sentence}");
        }
        bail!("the upgrade is not finished: take the remaining steps, and run this command again");
    }
    say!("Every server and node runs this binary.");
    Ok(())
}

/// Opens the binaries, by architecture.
fn open(args: &UpgradeArgs) -> Result<BTreeMap<&'static str, Binary>> {
    let mut binaries = BTreeMap::<_, Binary>::new();
    for file in &args.files {
        let binary = Binary::open(file)?;
        let architecture = binary.architecture;
        ensure!(
            binaries
                .get(architecture)
                .is_none_or(|other| other.digest == binary.digest),
            "{file:?} and an earlier file have different binaries for {architecture}"
        );
        say!(
            "{} has a binary for {architecture} with the SHA-256 {}",
            file.display(),
            binary.digest
        );
        binaries.insert(architecture, binary);
    }
    Ok(binaries)
}

/// Checks that every server works, and plans the upgrade. Changes nothing.
async fn check(
    choice: &Choice,
    args: &UpgradeArgs,
    binaries: &BTreeMap<&str, Binary>,
) -> Result<(Remote, Health, Plan)> {
    let remote = Remote {
        client: administration::connect(choice).await?.client(),
        timeout: Duration::from_secs(args.timeout.into()),
    };
    let health = remote
        .wait_for_health(remote.timeout.min(survey::ANSWER_TIMEOUT))
        .await?;
    crate::health::print(&health);
    let digests = binaries
        .iter()
        .map(|(architecture, binary)| (*architecture, &*binary.digest));
    let plan = Plan::new(survey::run(&remote).await?, &digests.collect());
    Ok((remote, health, plan))
}

/// Returns the first impact of a planned restart that interrupts the API, if there is one.
fn worst_impact(plan: &Plan, health: &Health) -> StopImpact {
    let mut impacts = plan.steps.iter().filter_map(|step| match step.target {
        Target::Server { id, .. } => Some(health.stop_impact(&[id])),
        Target::Node { .. } => None,
    });
    let interrupting = impacts.find(|impact| *impact != StopImpact::KeepsQuorum);
    interrupting.unwrap_or(StopImpact::KeepsQuorum)
}

/// Waits until the owners have installed the binaries that skiff may not.
async fn await_programs(remote: &Remote, plan: &Plan) -> Result<()> {
    // The script of a package that was unpacked a moment ago may not have run yet.
    let held = plan.steps.iter().filter(|step| step.status.obstacle.is_some());
    let holding = stream::iter(held).map(|step| remote.hold(step));
    holding.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    if plan.awaited().next().is_some() {
        say!("Install the new release on those machines now, in any order, and restart nothing.");
    }
    for step in plan.awaited() {
        let target = &step.target;
        remote
            .wait_for_program(step)
            .await
            .with_context(|| target.to_string())?;
        say!("{target} has the new binary");
    }
    Ok(())
}

/// Creates the directory for the backup, and tries it before anyone installs a package.
fn backup_dir(args: &UpgradeArgs) -> Result<PathBuf> {
    let default = || Some(paths::xdg_dir("XDG_STATE_HOME", ".local/state")?.join("skiff"));
    let dir = args.backup_dir.clone().or_else(default);
    let dir = dir.context("HOME is not set: give --backup-dir")?;
    let tried = paths::create_private_dir(&dir).and_then(|()| tempfile::tempfile_in(&dir));
    tried.with_context(|| format!("create a file for the backup in {dir:?}"))?;
    Ok(dir)
}

/// Saves the objects and keys under a new name, so that a second run keeps the backup of the first. An
/// upgrade changes no volume.
fn back_up(choice: &Choice, dir: &Path, encryptor: Option<age::Encryptor>) -> Result<()> {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    let file = dir.join(format!("before-upgrade-{time}.backup"));
    backup::write(choice, &file, encryptor, true)
}

async fn restart_all(
    remote: &Remote,
    plan: &Plan,
    binaries: &BTreeMap<&str, Binary>,
    may_lose_quorum: bool,
) -> Result<()> {
    for step in &plan.steps {
        let begin = Instant::now();
        let target = &step.target;
        let binary = &binaries[step.status.architecture.as_str()];
        let upgraded = remote.upgrade(step, binary, may_lose_quorum).await;
        let version = printable(&upgraded.with_context(|| target.to_string())?.version);
        say!(
            "{target} runs {version} after {:.1} s",
            begin.elapsed().as_secs_f64()
        );
    }
    remote.wait_for_health(remote.timeout).await.map(drop)
}
