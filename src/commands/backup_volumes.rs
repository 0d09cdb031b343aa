//! The files of volumes in `skiff backup` and `skiff restore`.
//!
//! A child process exports or imports each volume through a pipe, because that needs a user namespace like
//! the agent's, which a process with threads cannot enter.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind, Read, Write as _},
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use skiff_node_agent::volumes::{Info, Restored, StoreError};
use skiff_support::remedy;

use crate::{
    args::BackupStep,
    backup::{self, Builder, Manifest, SavedVolume, coverage::Coverage, parts},
    join::NodeCredentials,
    monitor::launch,
    node::{self, volumes::store},
    output::{error_chain, printable, say},
    paths::{Paths, named},
    process,
    topology::Node,
};

/// Returns the directories of the node with this name if it is on this machine, and otherwise of the first
/// node. The second value says whether that node is known to have another name.
fn locate(cluster: &Paths, name: &str) -> Result<(Paths, bool)> {
    for node in Node::all(cluster) {
        if NodeCredentials::load_unless_corrupt(&node.paths)?.is_some_and(|own| own.node == name) {
            return Ok((node.paths, false));
        }
    }
    let is_other = NodeCredentials::load_unless_corrupt(cluster)?.is_some();
    Ok((cluster.clone(), is_other))
}

/// Returns the volumes whose files belong in a backup. Fails, naming the claims, if any is out of reach
/// and has no backup of its own.
pub fn select(cluster: &Paths, all: &[Coverage]) -> Result<Vec<SavedVolume>> {
    let mut selected = Vec::new();
    let mut unreachable = String::new();
    for volume in all {
        if volume.is_current && !is_stopped_here(cluster, &volume.node)? {
            continue;
        }
        let reason = match find(cluster, volume) {
            Ok(Some(info)) => {
                selected.push(SavedVolume {
                    name: volume.name.clone(),
                    node: volume.node.clone(),
                    info,
                });
                continue;
            }
            Ok(None) if !volume.is_created => continue,
            Ok(None) => format!(
                "its files belong to the node {}, and are not on this machine",
                volume.node
            ),
            Err(error) => error_chain(&error),
        };
        let line = printable(&format!("{}: {reason}", volume.claim));
        if volume.backed_up.is_some() {
            eprintln!(
                "skiff: warning: no schedule keeps the backup of a volume current, and it is out of reach: {line}"
            );
        } else {
            unreachable.push_str(&format!("\n  {line}"));
        }
    }
    ensure!(
        unreachable.is_empty(),
        "nothing was saved, because these claims have no backup and their volumes are out of reach:{unreachable}\n\
         Give each a repository and run {} (docs/guides/backup.md), or pass --objects-only to save no volume",
        remedy!("volume backup CLAIM")
    );
    Ok(selected)
}

/// Whether a node is on this machine and has no running agent, so that it takes no scheduled backups.
fn is_stopped_here(cluster: &Paths, name: &str) -> Result<bool> {
    let (node, is_other) = locate(cluster, name)?;
    let is_here = !is_other && store(&node).may_have_volumes();
    Ok(is_here && process::running(&node.run, "agent").next().is_none())
}

/// Returns the description of a volume, if its node is on this machine and has its files. A directory on
/// another node may be out of date.
fn find(cluster: &Paths, volume: &Coverage) -> Result<Option<Info>> {
    let (node, is_other) = locate(cluster, &volume.node)?;
    if is_other {
        return Ok(None);
    }
    let store = store(&node);
    match store.find(&volume.name)? {
        Some(found) if found.lineage()?.is_some() => Ok(Some(found.info()?)),
        None if volume.is_created => match store.unavailable()?.pop() {
            Some(error) => Err(error.into()),
            None => Ok(None),
        },
        _ => Ok(None),
    }
}

/// Returns the name under which the user knows a volume.
fn label(volume: &SavedVolume) -> String {
    let claim = &volume.info.claim;
    printable(if claim.is_empty() { &volume.name } else { claim })
}

/// Returns the command for a step on a volume. The child prints the reason of a failure itself.
fn step(node: &Paths, verb: &str, volume: &SavedVolume) -> Result<Command> {
    let mut command = launch::own_command(node);
    command.env_remove(named::VARIABLE).env_remove("KUBECONFIG");
    command.args(["backup-step", verb, &serde_json::to_string(volume)?]);
    skiff_sys::process::end_with_thread(&mut command);
    Ok(command)
}

/// Appends the files of a volume to a backup.
pub fn append(cluster: &Paths, archive: &mut Builder<'_>, volume: &SavedVolume) -> Result<()> {
    let mut command = step(&locate(cluster, &volume.node)?.0, "export", volume)?;
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut child = child.context("run skiff")?;
    let export = child.stdout.take().context("the export has no output")?;
    let appended = parts::append(archive, &volume.name, export);
    let status = child.wait().context("wait for the export")?;
    appended?;
    ensure!(
        status.success(),
        "the export of {} failed ({status})",
        label(volume)
    );
    Ok(())
}

/// Says where the files of each volume are, for a backup that has those of `saved`.
pub fn report_saved(all: &[Coverage], saved: &[SavedVolume]) {
    for volume in saved {
        say!("included the files of {}", label(volume));
    }
    report_left_out(all, saved);
}

/// Names the volumes whose files are not among `included`.
pub fn report_left_out(all: &[Coverage], included: &[SavedVolume]) {
    for volume in all {
        let claim = printable(&volume.claim);
        match volume.backed_up {
            _ if !volume.is_created || included.iter().any(|saved| saved.name == volume.name) => {}
            Some(time) => say!("left out the files of {claim}, whose repository has a backup of {time:.0}"),
            None => say!("left out the files of {claim}, which has no backup of its own"),
        }
    }
}

/// Restores the volumes of a verified backup, each on its node if that is on this machine.
pub fn restore(cluster: &Paths, input: impl Read, manifest: &Manifest) -> Result<()> {
    let mut running: Option<Child> = None;
    let read = backup::read_volumes(input, &manifest.volumes, |volume, data| {
        let child = match &mut running {
            Some(child) => child,
            None => {
                let mut command = step(&locate(cluster, &volume.node)?.0, "import", volume)?;
                command.arg(manifest.created.to_string()).stdin(Stdio::piped());
                running.insert(command.spawn().context("run skiff")?)
            }
        };
        if !data.is_empty() {
            return feed(child, data);
        }
        let status = child.wait().context("wait for the import")?;
        running = None;
        ensure!(
            status.success(),
            "the files of {} were not restored ({status}): repeat the restore, or pass --objects-only to restore no volume",
            label(volume)
        );
        Ok(())
    });
    // Waiting closes the pipe, at which an unfinished import removes its files.
    if let Some(mut child) = running {
        child.wait().context("wait for the import")?;
    }
    read?;
    report_moved(cluster, &manifest.volumes)
}

fn feed(child: &mut Child, data: &[u8]) -> Result<()> {
    match child
        .stdin
        .as_mut()
        .context("the import has no input")?
        .write_all(data)
    {
        // The child has failed, or does not need the files. Its exit status tells which.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("pass files to the import"),
    }
}

/// Says how to use the volumes that came back on a node of another name.
fn report_moved(cluster: &Paths, volumes: &[SavedVolume]) -> Result<()> {
    let mut former = BTreeSet::new();
    for volume in volumes {
        // A host name that is no valid node name differs from every node's.
        let own = node::name(None, &locate(cluster, &volume.node)?.0).ok();
        if own.as_ref() != Some(&volume.node) {
            former.insert(printable(&volume.node));
        }
    }
    if !former.is_empty() {
        let former = Vec::from_iter(former).join(" ");
        say!(
            "These volumes were on {former}. If no node has that name after the start, run `kubectl delete node {former}` and {}.",
            remedy!("volume recover --all")
        );
    }
    Ok(())
}

/// Runs a step in the child process. `node` has the directories of the volume's node.
pub fn run_step(node: &Paths, step: &BackupStep) -> Result<()> {
    let (BackupStep::Export { volume } | BackupStep::Import { volume, .. }) = step;
    let volume: SavedVolume = serde_json::from_str(volume).context("parse the volume's description")?;
    let claim = label(&volume);
    skiff_node_agent::map_ids()?;
    let store = store(node);
    let BackupStep::Import { time, .. } = step else {
        let found = store.find(&volume.name)?;
        let found = found.ok_or_else(|| StoreError::Missing(volume.name.clone()))?;
        return super::volume::export_to(&store, &found, io::stdout().lock());
    };
    match store.restore(&volume.name, &volume.info, *time, io::stdin().lock())? {
        Restored::Installed => say!("restored the files of {claim}"),
        Restored::Kept => say!("kept the files of {claim}, which are at least as new as the backup's"),
        Restored::SetAside(copy) => say!(
            "kept the files of {claim}, and put the backup's beside them as {}; `skiff volume status` shows how to choose",
            copy.name
        ),
    }
    Ok(())
}
