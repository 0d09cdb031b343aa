//! `skiff server --recover`: continues as the only member after a permanent loss of quorum.

use anyhow::{Context, Result, bail};
use skiff_control::snapshot::Offline;
use skiff_support::remedy;

use crate::{commands::snapshot, output::say, paths::Paths};

/// Shows this member's state and what will be dropped, asks for confirmation, and makes it a single-member
/// group.
pub fn run(paths: &Paths, member: u64, yes: bool) -> Result<()> {
    let dir = paths.data.join("store");
    if !dir.exists() {
        bail!(
            "{dir:?} does not exist: there is nothing to recover ({} creates a store)",
            remedy!("snapshot restore")
        );
    }
    let offline = Offline::open(&dir, member).context("inspect the store")?;
    say!("This server is member {member}. It keeps:");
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
        return Ok(());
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
        say!("Run `skiff server reset` on the dropped members before they start again.");
    }
    if !yes {
        crate::output::confirm_change("Continue?")?;
    }
    offline.force_single_member()?;
    say!("Member {member} is the only member now.");
    Ok(())
}
