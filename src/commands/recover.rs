//! `skiff server --recover`: continues as the only member after a permanent loss of quorum.

use anyhow::{Context, Result, anyhow, bail, ensure};
use skiff_control::{OpenError, members::identity::Identity, snapshot::Offline};
use skiff_support::remedy;

use super::{reset, snapshot};
use crate::{
    output::say,
    paths::{Paths, exists},
    server_state,
    topology::Layout,
};

/// Shows this member's state and what will be dropped, asks for confirmation, and makes it a single-member
/// group.
pub fn run(paths: &Paths, member: u64, yes: bool) -> Result<()> {
    let dir = paths.data.join("store");
    if !dir.exists() {
        bail!(
            "{dir:?} does not exist: there is nothing to recover ({} creates a store)",
            remedy!("snapshot restore FILE")
        );
    }
    let offline = Offline::open(&dir, member).context("inspect the store")?;
    say!("This server is member {member}. It keeps:");
    let hint = "Run `skiff server reset` on the dropped members before they start again.";
    if confirm(&offline, member, hint, yes)? {
        offline.force_single_member()?;
        say!("Member {member} is the only member now.");
    }
    Ok(())
}

/// Recovers a stopped cluster of local nodes from the server whose log is the most advanced. The other
/// servers are reset, so the next start joins them to that one. `skiff` is the start of a command for
/// the cluster.
pub fn run_for_local_nodes(cluster: &Paths, skiff: &str, yes: bool) -> Result<()> {
    let servers = Layout::load(cluster)?.server_nodes(cluster);
    let mut readable = Vec::new();
    let mut failure = None;
    for node in &servers {
        ensure!(
            !node.is_running(),
            "{} is running: run {} first, which keeps the data",
            node.id,
            remedy!("down").via(skiff)
        );
        reset::check_movable(&node.paths)?;
        let dir = node.paths.data.join("store");
        let Some(identity) = Identity::load(&node.paths.data)? else {
            continue;
        };
        if exists(&node.paths.ca_key())? && exists(&dir.join("FORMAT"))? {
            match Offline::open(&dir, identity.id) {
                Ok(offline) => readable.push((node, identity, offline)),
                Err(error @ OpenError::Damaged { .. }) => {
                    eprintln!(
                        "skiff: warning: the store of {} is left out, and may be newer: {error}",
                        node.id
                    );
                    failure = Some(error);
                }
                Err(error) => return Err(error).context("inspect the store"),
            }
        }
    }
    // Of equal logs the first server's is kept, because its directory is the cluster's.
    let newest = readable
        .into_iter()
        .rev()
        .max_by_key(|(_, _, offline)| offline.log_end());
    let Some((node, identity, offline)) = newest else {
        return Err(failure.map_or_else(|| anyhow!("no server has a store to recover"), Into::into));
    };
    say!("The server of {} has the newest state. It keeps:", node.id);
    let hint = "The state of the other servers is set aside, and the next start joins them again.";
    let is_needed = confirm(&offline, identity.id, hint, yes)?;
    if is_needed {
        // The others go first: after a kill, none of them may outvote the recovered server.
        for other in servers.iter().filter(|other| other.id != node.id) {
            if other.paths.data.exists() && !server_state::is_waiting(&other.paths) {
                let old = reset::set_aside(&other.paths)?;
                say!("The old state of {} is in {}.", other.id, old.display());
            }
        }
        let recovering = Identity {
            recovered: true,
            ..identity.clone()
        };
        recovering.save(&node.paths.data)?;
        offline.force_single_member()?;
    }
    // A recovery that was killed may have changed the store, and not yet the list of members.
    if is_needed || identity.recovered {
        identity.alone().save(&node.paths.data)?;
        say!("{}", super::confirm_restore::advice());
        say!("The cluster is recovered; start it again.");
    }
    Ok(())
}

/// Shows what a recovery keeps and drops, and asks for confirmation. Returns false if there is nothing to
/// recover. `hint` says what becomes of the other members.
fn confirm(offline: &Offline, member: u64, hint: &str, yes: bool) -> Result<bool> {
    snapshot::print(&offline.summary());
    let undecided = offline.undecided();
    if undecided > 0 {
        say!("  including {undecided} log entries that are not known to be committed");
    }
    let others: Vec<String> = offline
        .members()
        .all()
        .filter(|id| *id != member)
        .map(|id| id.to_string())
        .collect();
    let lost = offline.lost();
    if others.is_empty() && lost == 0 {
        say!("It is already the only member: there is nothing to recover.");
        return Ok(false);
    }
    say!("It drops:");
    if lost > 0 {
        say!(
            "  the last {lost} records of its log, which are corrupt or missing: writes in them may have been acknowledged"
        );
    }
    if !others.is_empty() {
        say!("  the members {}", others.join(", "));
        say!("  writes that they acknowledged and that never reached this server");
        say!("{hint}");
    }
    if !yes {
        crate::output::confirm_change("Continue?")?;
    }
    Ok(true)
}
