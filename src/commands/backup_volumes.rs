//! The files of volumes in `skiff backup` and `skiff restore`. [`super::backup_sources`] gets them from their
//! nodes.
//!
//! A child process reads or writes a volume on this machine's disk through a pipe, because that needs a user
//! namespace like the agent's, which a process with threads cannot enter.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind, Read, Write as _},
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use skiff_node_agent::volumes::{Restored, StoreError};
use skiff_support::remedy;

use super::volume::{download::Outcome, export_to};
use crate::{
    args::BackupStep,
    backup::{self, Manifest, SavedVolume, coverage::Coverage},
    join::NodeCredentials,
    monitor::launch,
    node::{self, volumes::store},
    output::{printable, say},
    paths::{Paths, named},
    topology::Node,
};

/// Returns the directories of the node with this name if it is on this machine, and otherwise of the first
/// node.
pub(super) fn locate(cluster: &Paths, name: &str) -> Result<Paths> {
    for node in Node::all(cluster) {
        if NodeCredentials::load_unless_corrupt(&node.paths)?.is_some_and(|own| own.node == name) {
            return Ok(node.paths);
        }
    }
    Ok(cluster.clone())
}

/// Returns the name under which the user knows a volume.
pub(super) fn label(volume: &SavedVolume) -> String {
    let claim = &volume.info.claim;
    printable(if claim.is_empty() { &volume.name } else { claim })
}

/// Returns the command for a step on a volume. The child prints the reason of a failure itself.
pub(super) fn step(node: &Paths, verb: &str, volume: &SavedVolume) -> Result<Command> {
    let mut command = launch::own_command(node);
    command.env_remove(named::VARIABLE).env_remove("KUBECONFIG");
    command.args(["backup-step", verb, &serde_json::to_string(volume)?]);
    skiff_sys::process::end_with_thread(&mut command);
    Ok(command)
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
            None if data.is_empty() => {
                say!(
                    "left out {}, whose volume was deleted while the backup was made",
                    label(volume)
                );
                return Ok(());
            }
            None => {
                let mut command = step(&locate(cluster, &volume.node)?, "import", volume)?;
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
        let own = node::name(None, &locate(cluster, &volume.node)?).ok();
        if own.as_ref() != Some(&volume.node) {
            former.insert(printable(&volume.node));
        }
    }
    if !former.is_empty() {
        let former = Vec::from_iter(former).join(" ");
        say!(
            "These volumes were on {former}. A node that still has its files goes on with them. If one has lost them, run {} \
             after the start, and this machine's node takes its volumes over. If the machines are gone, run \
             `kubectl delete node {former}` before that.",
            remedy!("volume recover --all")
        );
    }
    Ok(())
}

/// The exit code of an export that has written an archive without some of the volume's data.
pub const INCOMPLETE_EXPORT: i32 = 3;

/// Runs a step in the child process, and returns its exit code. `node` has the directories of the volume's
/// node.
pub fn run_step(node: &Paths, step: &BackupStep) -> Result<i32> {
    let (BackupStep::Export { volume } | BackupStep::Import { volume, .. }) = step;
    let volume: SavedVolume = serde_json::from_str(volume).context("parse the volume's description")?;
    let claim = label(&volume);
    skiff_node_agent::map_ids()?;
    let store = store(node);
    let BackupStep::Import { time, .. } = step else {
        let found = store.find(&volume.name)?;
        let found = found.ok_or_else(|| StoreError::Missing(volume.name.clone()))?;
        return match export_to(&store, &found, io::stdout().lock())? {
            Outcome::Complete => Ok(0),
            _ => Ok(INCOMPLETE_EXPORT),
        };
    };
    let warn = |loss: String| eprintln!("skiff: warning: in {claim}, {}", printable(&loss));
    match store.restore(&volume.name, &volume.info, *time, io::stdin().lock(), warn)? {
        Restored::Installed => say!("restored the files of {claim}"),
        Restored::Kept => say!("kept the files of {claim}, which are at least as new as the backup's"),
        Restored::SetAside(copy) => say!(
            "kept the files of {claim}, and put the backup's beside them as {}; `skiff volume status` shows how to choose",
            copy.name
        ),
    }
    crate::output::finish()?;
    Ok(0)
}
