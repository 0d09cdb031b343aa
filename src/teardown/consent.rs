//! Chooses the persistent volumes that `skiff down --purge` deletes.
//!
//! Only this node's own volumes are deleted. Without `--yes` or a confirmation, a volume is deleted only if
//! it would be deleted with its claim, and only if the cluster ends with this machine.

use std::io::{self, IsTerminal as _};

use anyhow::Result;
use skiff_node_agent::volumes::{Info, Owner, Store, StoreError, Volume};
use skiff_support::remedy;

use super::Policies;
use crate::{
    node::volumes,
    output::{self, say},
    paths::Paths,
};

#[derive(clap::Args, Clone)]
pub struct PurgeArgs {
    /// Remove all data too: objects, images, volumes, keys
    #[arg(long)]
    pub purge: bool,
    /// Do not ask, even if the other servers lose their quorum. With --purge: delete all persistent volumes
    /// of this node. A script without it keeps those with the policy Retain, and all on a worker or one of
    /// several servers
    #[arg(long, short)]
    pub yes: bool,
}

/// The extent to which the user has agreed to the deletion of volumes.
pub enum Consent {
    /// The user passed `--yes`.
    All,
    /// The user confirmed these volumes at the prompt.
    Listed(Vec<String>),
    /// No prompt was possible, so the reclaim policies decide.
    ByPolicy,
}

impl Consent {
    /// Asks the user if possible, and otherwise goes by the policies. Returns `None` without `--purge`.
    pub fn obtain(paths: &Paths, args: &PurgeArgs) -> Result<Option<Self>> {
        if !args.purge {
            return Ok(None);
        }
        let store = volumes::store(paths);
        let mut volumes = volumes::visible(&store)?;
        // A volume whose owner cannot be read is not offered, and the purge keeps it.
        volumes.retain(|volume| matches!(store.owner(volume), Ok(Owner::ThisNode)));
        if args.yes {
            return Ok(Some(Self::All));
        }
        // The question goes to standard error: a script that hides it must not wait for an answer.
        if !volumes.is_empty() && io::stdin().is_terminal() && io::stderr().is_terminal() {
            say!("--purge deletes these persistent volumes:");
            for found in &volumes {
                say!("  {}", volumes::describe(found));
            }
            output::confirm_change("Delete them and all other data?")?;
            let names = volumes.into_iter().map(|volume| volume.name);
            return Ok(Some(Self::Listed(names.collect())));
        }
        Ok(Some(Self::ByPolicy))
    }

    /// Returns the reason to keep a volume, if there is one.
    fn objection(&self, store: &Store, policies: &Policies, volume: &Volume) -> Option<&'static str> {
        match store.owner(volume) {
            Ok(Owner::ThisNode) => {}
            Ok(Owner::OtherNode) => return Some("it belongs to another node"),
            Ok(Owner::Unknown) | Err(_) => return Some("it may belong to another node"),
        }
        let stored = match (self, policies) {
            (Self::All, _) => return None,
            (Self::Listed(names), _) => {
                return (!names.contains(&volume.name)).then_some("it was not listed");
            }
            (Self::ByPolicy, Policies::Elsewhere) => return Some("its cluster may live on elsewhere"),
            (Self::ByPolicy, Policies::Unreadable) => return Some("its reclaim policy cannot be read"),
            (Self::ByPolicy, Policies::Stored(all)) => all.get(&volume.name).map(String::as_str),
        };
        let info = match volume.info() {
            Ok(info) => info,
            Err(StoreError::Missing(_)) => Info::default(),
            // The description may say that the policy is Retain, or that an earlier purge kept the volume.
            Err(_) => return Some("its description cannot be read"),
        };
        match (stored, info.policy()) {
            _ if volume.copy_of().is_some() => Some("it may be the only copy of its data"),
            _ if info.is_left_over => Some("an earlier purge kept it"),
            (Some("Retain"), _) | (_, Some("Retain")) => Some("its reclaim policy is Retain"),
            (Some("Delete"), None | Some("Delete")) => None,
            _ => Some("its reclaim policy is unknown"),
        }
    }

    /// Purges the stopped node, and lists the deleted and the kept volumes. Returns whether any are kept.
    /// `skiff` is the command for its directories.
    ///
    /// Only `--yes` deletes the redirected host paths.
    pub fn purge(&self, store: &Store, policies: &Policies, skiff: &str) -> Result<bool> {
        let mut deleted = Vec::new();
        let mut kept = Vec::new();
        let mut keeps_own = false;
        let mut keeps_others = false;
        for found in store.list()? {
            if let Some(reason) = self.objection(store, policies, &found) {
                let is_own = matches!(store.owner(&found), Ok(Owner::ThisNode));
                keeps_own = keeps_own || is_own;
                keeps_others = keeps_others || !is_own;
                kept.push(format!("{}: {reason}", volumes::describe(&found)));
                continue;
            }
            if deleted.is_empty() {
                say!("deleting these persistent volumes:");
            }
            say!("  {}", volumes::describe(&found));
            deleted.push(found.name);
        }
        let keeps_host_paths = !matches!(self, Self::All);
        let redirected = store.redirected_files();
        let unavailable = store.unavailable()?;
        store.purge(&deleted, keeps_host_paths)?;
        match &redirected {
            Some(dir) if keeps_host_paths => say!(
                "kept the hostPath volumes in {}; {} deletes them, and all other volumes of this node",
                dir.display(),
                remedy!("down --purge --yes").via(skiff)
            ),
            Some(dir) => say!("deleted the hostPath volumes in {}", dir.display()),
            None => {}
        }
        for error in &unavailable {
            say!("kept any volumes in a directory that cannot be reached: {error}");
        }
        if !kept.is_empty() {
            say!("kept these persistent volumes:\n  {}", kept.join("\n  "));
        }
        if keeps_own {
            say!(
                "Save one with {}, delete one with {}, or delete all of this node's with {}.",
                remedy!("volume export NAME FILE").via(skiff),
                remedy!("volume delete NAME").via(skiff),
                remedy!("down --purge --yes").via(skiff)
            );
        }
        if keeps_others {
            say!(
                "If no other node uses a directory, {} makes its volumes this node's.",
                remedy!("volume adopt DIR").via(skiff)
            );
        }
        Ok(!kept.is_empty() || !unavailable.is_empty() || keeps_host_paths && redirected.is_some())
    }
}
