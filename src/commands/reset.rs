//! `skiff server reset`: sets this machine's server state aside, so that it can join a cluster again. The
//! node is not touched.
//!
//! The state moves into `server.resetting`, which becomes `server.old/TIME` at the end. No server starts
//! while `server.resetting` exists. A `member.json` that says "joined" is left behind, so that a service
//! which restarts creates no new cluster for the node to join.

use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use skiff_control::members::identity::Identity;
use skiff_support::{atomic_file::rename_synced, remedy};
use skiff_sys::mount_point::is_mount_point;

use crate::{
    advice::{self, cluster_program},
    output::{self, say},
    paths::{Paths, if_present, is_marked, names},
    process,
    server_state::{self, is_waiting},
    systemd::{self, units},
    topology::{self, Layout},
};

/// The entries that are set aside. The keys go first, because no release starts the server without them.
const STATE: [&str; 9] = [
    "pki",
    "pki.joining",
    "store",
    names::STORE_ORIGIN,
    "scheduled-backups",
    "snapshots",
    "kubeconfig",
    names::RESTORING,
    "member.json",
];

/// The entries of which any shows that a data directory has a server.
const SIGNS: [&str; 5] = [
    "member.json",
    "pki/ca.key",
    "store/FORMAT",
    names::RESETTING,
    names::RESTORING,
];

/// Resets the stopped server, or finishes an interrupted reset.
pub fn run(paths: &Paths, yes: bool) -> Result<()> {
    let data = &paths.data;
    let unfinished = data.join(names::RESETTING);
    let local = topology::owner_of(paths)?;
    if is_waiting(paths) {
        say!("this server is reset already");
        return Ok(());
    }
    let has_server = SIGNS.iter().any(|name| data.join(name).exists());
    ensure!(is_marked(data) && has_server, "{data:?} holds no server");
    if process::surviving(&paths.run, "monitor").is_some() {
        let stop = advice::stop(paths);
        bail!("the server is running: run {stop} first, which keeps the data");
    }
    check_movable(paths)?;
    let _lock = lock(paths)?;
    // A local server's list of members also has those that were reset before it.
    let is_last_local = local.as_ref().is_some_and(|(id, cluster)| {
        let mut nodes = topology::Node::all(cluster).into_iter();
        !nodes.any(|node| node.id != *id && node.paths.ca_key().exists())
    });
    if !unfinished.exists() && !yes && (is_last_local || !has_other_members(paths)) {
        say!("This server knows no other member, so it may have the only copy of its cluster.");
        output::confirm_change("Reset it?")?;
    }
    let old = set_aside(paths)?;
    let join_with = |join| format!("join a cluster with {join}, or run {}", remedy!("restore BACKUP"));
    let next = match &local {
        None if paths.name().is_some() => join_with(remedy!("server --join URL --token-file FILE")),
        None => join_with(remedy!("install server --join URL --token-file FILE")),
        Some((_, cluster)) if crate::local_nodes::start::has_members(cluster)? => {
            "start the cluster: this server then gets its data from the others".to_owned()
        }
        Some(_) => format!("run {}", remedy!("restore BACKUP").via(&cluster_program(paths))),
    };
    say!(
        "The server is reset; the node, its pods, volumes and images are unchanged.\n\
         Its old store and the cluster's keys are in {}: delete that once you no longer need it.\n\
         Next, {next}.",
        old.display()
    );
    Ok(())
}

/// Fails if a part of the server's state cannot be set aside.
pub(super) fn check_movable(paths: &Paths) -> Result<()> {
    let data = &paths.data;
    for path in STATE.iter().map(|name| data.join(name)) {
        ensure!(
            !is_mount_point(&path).with_context(|| format!("inspect {path:?}"))?,
            "{path:?} is a mount point, which cannot be moved: unmount it first, and empty its disk before you mount it again"
        );
    }
    Ok(())
}

/// Moves the state of a stopped server, and returns its new directory.
pub(super) fn set_aside(paths: &Paths) -> Result<PathBuf> {
    let data = &paths.data;
    let unfinished = data.join(names::RESETTING);
    create_dir(&unfinished)?;
    // The kubeconfig of the first local node is the whole cluster's.
    let keeps_kubeconfig = Layout::exists(data);
    for name in STATE
        .iter()
        .filter(|name| **name != "kubeconfig" || !keeps_kubeconfig)
    {
        let from = data.join(name);
        let to = unfinished.join(name);
        // If both exist, this is the `member.json` of an interrupted reset.
        if has_entry(&from)? && !has_entry(&to)? {
            rename_synced(&from, &to).with_context(|| format!("move {from:?} to {to:?}"))?;
        }
    }
    let waiting = Identity {
        joined: true,
        ..Identity::first()
    };
    waiting.save(data)?;
    skiff_sys::tree::remove(paths.run.join(names::SERVER_ADDRESS))?;
    create_dir(&data.join(names::RESET))?;
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ").to_string();
    let old = data.join(names::RESET).join(time);
    rename_synced(&unfinished, &old).with_context(|| format!("move {unfinished:?} to {old:?}"))?;
    File::open(data)
        .and_then(|dir| dir.sync_all())
        .with_context(|| format!("sync {data:?}"))?;
    Ok(old)
}

/// Whether a path exists, also as a dangling link.
fn has_entry(path: &Path) -> Result<bool> {
    let found = if_present(path.symlink_metadata()).with_context(|| format!("inspect {path:?}"))?;
    Ok(found.is_some())
}

/// Whether the server knows another member. False if that cannot be read, so the user is asked.
fn has_other_members(paths: &Paths) -> bool {
    matches!(Identity::load(&paths.data), Ok(Some(known)) if known.members.iter().any(|member| member.id != known.id))
}

/// Takes the server's lock, which keeps a server from starting. Fails if a server runs.
fn lock(paths: &Paths) -> Result<File> {
    server_state::try_lock(paths, Duration::from_secs(1))?.with_context(|| {
        if systemd::installed(paths).contains(&units::SERVER) {
            format!(
                "the server is running: run `{} stop {}` first",
                systemd::command_line("systemctl"),
                units::SERVER
            )
        } else {
            "the server is running: stop it first".to_owned()
        }
    })
}

fn create_dir(dir: &Path) -> Result<()> {
    crate::paths::create_private_dir(dir).with_context(|| format!("create {dir:?}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::server_state::check_finished;

    #[test]
    fn a_reset_that_is_interrupted_after_any_step_is_finished_by_the_next_and_loses_nothing() {
        for moved in 0..=STATE.len() + 1 {
            let dir = tempfile::tempdir().unwrap();
            let paths = Paths::new(dir.path().into(), dir.path().join("run"));
            let unfinished = dir.path().join(names::RESETTING);
            create_dir(&unfinished).unwrap();
            File::create(paths.server_lock()).unwrap();
            for (step, name) in STATE.iter().enumerate() {
                let parent = if step < moved { &unfinished } else { &paths.data };
                fs::write(parent.join(name), name).unwrap();
            }
            if moved > STATE.len() {
                Identity::first().save(&paths.data).unwrap();
            }
            assert!(check_finished(&paths).is_err() && !is_waiting(&paths));
            run(&paths, false).unwrap();
            assert!(check_finished(&paths).is_ok() && is_waiting(&paths));
            let old = fs::read_dir(dir.path().join(names::RESET))
                .unwrap()
                .next()
                .unwrap()
                .unwrap();
            for name in STATE {
                assert_eq!(fs::read_to_string(old.path().join(name)).unwrap(), name);
            }
        }
    }
}
