//! Chooses the persistent volumes that `skiff down --purge` deletes.
//!
//! Only this node's own volumes are deleted. Without `--yes` or a confirmation, a volume is deleted only if
//! it would be deleted with its claim, and only if the cluster ends with this machine.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _},
    time::Duration,
};

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Api, api::ListParams};
use skiff_control::members::identity::Identity;
use skiff_node_agent::volumes::{Info, Owner, Store, StoreError, Volume};
use skiff_support::remedy;

use crate::{
    executor, kubeconfig,
    node::volumes,
    output::{self, say},
    paths::Paths,
    process, topology,
};

const API_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args, Clone)]
pub struct PurgeArgs {
    /// Remove all data too: objects, images, volumes, keys
    #[arg(long)]
    pub purge: bool,
    /// With --purge: delete all persistent volumes of this node without asking. A script without it keeps
    /// those with the policy Retain, and all on a worker or one of several servers
    #[arg(long, short, requires = "purge")]
    pub yes: bool,
}

/// The reclaim policies as this machine's server has them. The agent may not have recorded the latest.
#[derive(Clone)]
pub enum Policies {
    /// The cluster has other servers, or this machine is not known to be its only one.
    Elsewhere,
    /// The server is stopped, so only the policies that the agent recorded are known.
    Recorded,
    /// The server runs, but has not answered.
    Unanswered,
    /// The server's answer: the policy of each volume, by name.
    Live(BTreeMap<String, String>),
}

impl Policies {
    /// Asks the server, so call this before stopping it. Leaves no thread behind.
    pub fn ask(paths: &Paths) -> Self {
        // All servers of a cluster with several local nodes end with this machine, and any of them can
        // answer.
        if topology::Layout::exists(&paths.data) {
            let nodes = topology::Node::all(paths);
            let has_volumes = nodes
                .iter()
                .any(|node| volumes::store(&node.paths).may_have_volumes());
            return match has_volumes && topology::is_running(paths) {
                true => list(paths).map_or(Self::Unanswered, Self::Live),
                false => Self::Recorded,
            };
        }
        let is_alone = |own: Identity| own.members.iter().all(|member| member.id == own.id);
        // If the key or the members cannot be read, the cluster may live on, and the volumes are kept.
        if !paths.ca_key().exists() || !Identity::load(&paths.data).ok().flatten().is_some_and(is_alone) {
            return Self::Elsewhere;
        }
        if !volumes::store(paths).may_have_volumes() || !process::is_running(&paths.run, "server") {
            return Self::Recorded;
        }
        list(paths).map_or(Self::Unanswered, Self::Live)
    }

    /// Records each `Retain` with its volume, for a purge that finds the server stopped.
    pub fn record(&self, store: &Store) -> Result<()> {
        let Self::Live(policies) = self else {
            return Ok(());
        };
        for volume in store.list()? {
            let is_retained = policies
                .get(&volume.name)
                .is_some_and(|policy| policy == "Retain");
            if is_retained && store.owner(&volume)? == Owner::ThisNode {
                store.retain(&volume)?;
            }
        }
        Ok(())
    }
}

/// The extent to which the user has agreed to the deletion of volumes.
pub enum Consent {
    /// The user passed `--yes`.
    All,
    /// The user confirmed these volumes at the prompt.
    Listed(Vec<String>),
    /// No prompt was possible, so the reclaim policies decide.
    ByPolicy(Policies),
}

impl Consent {
    /// Asks the user if possible, and otherwise goes by the policies. Returns `None` without `--purge`.
    pub fn obtain(paths: &Paths, args: &PurgeArgs, policies: &Policies) -> Result<Option<Self>> {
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
        Ok(Some(Self::ByPolicy(policies.clone())))
    }

    /// Returns the reason to keep a volume, if there is one.
    fn objection(&self, store: &Store, volume: &Volume) -> Option<&'static str> {
        match store.owner(volume) {
            Ok(Owner::ThisNode) => {}
            Ok(Owner::OtherNode) => return Some("it belongs to another node"),
            Ok(Owner::Unknown) | Err(_) => return Some("it may belong to another node"),
        }
        let live = match self {
            Self::All => return None,
            Self::Listed(names) => return (!names.contains(&volume.name)).then_some("it was not listed"),
            Self::ByPolicy(Policies::Elsewhere) => return Some("its cluster may live on elsewhere"),
            Self::ByPolicy(Policies::Unanswered) => {
                return Some("the server did not tell its reclaim policy");
            }
            Self::ByPolicy(Policies::Recorded) => None,
            Self::ByPolicy(Policies::Live(live)) => Some(live.get(&volume.name).map(String::as_str)),
        };
        let info = match volume.info() {
            Ok(info) => info,
            Err(StoreError::Missing(_)) => Info::default(),
            // The description may say that the policy is Retain, or that an earlier purge kept the volume.
            Err(_) => return Some("its description cannot be read"),
        };
        match (live, info.policy()) {
            _ if volume.copy_of().is_some() => Some("it may be the only copy of its data"),
            _ if info.is_left_over => Some("an earlier purge kept it"),
            (Some(Some("Retain")), _) | (_, Some("Retain")) => Some("its reclaim policy is Retain"),
            (Some(Some("Delete")), None) | (Some(Some("Delete")) | None, Some("Delete")) => None,
            _ => Some("its reclaim policy is unknown"),
        }
    }

    /// Purges the stopped node, and lists the deleted and the kept volumes. Returns whether any are kept.
    /// `skiff` is the command for its directories.
    pub fn purge(&self, store: &Store, skiff: &str) -> Result<bool> {
        let mut deleted = Vec::new();
        let mut kept = Vec::new();
        let mut keeps_own = false;
        let mut keeps_others = false;
        for found in store.list()? {
            if let Some(reason) = self.objection(store, &found) {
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
        store.purge(&deleted, keeps_host_paths)?;
        match &redirected {
            Some(dir) if keeps_host_paths => say!(
                "kept the hostPath volumes in {}; {} deletes them",
                dir.display(),
                remedy!("down --purge --yes").via(skiff)
            ),
            Some(dir) => say!("deleted the hostPath volumes in {}", dir.display()),
            None => {}
        }
        if !kept.is_empty() {
            say!("kept these persistent volumes:\n  {}", kept.join("\n  "));
        }
        if keeps_own {
            say!(
                "Delete this node's with {}, or one with {}.",
                remedy!("down --purge --yes").via(skiff),
                remedy!("volume delete NAME").via(skiff)
            );
        }
        if keeps_others {
            say!(
                "If no other node uses a directory, {} makes its volumes this node's.",
                remedy!("volume adopt DIR").via(skiff)
            );
        }
        Ok(!kept.is_empty() || keeps_host_paths && redirected.is_some())
    }
}

/// Asks the server for the reclaim policies. Any failure gives `None`, and the purge then keeps the volumes
/// and says that the server did not tell.
fn list(paths: &Paths) -> Option<BTreeMap<String, String>> {
    let list = async {
        let api: Api<PersistentVolume> = Api::all(kubeconfig::client(paths).await.ok()?);
        api.list(&ListParams::default()).await.ok()
    };
    let runtime = executor::local_runtime().ok()?;
    let volumes = runtime.block_on(async { tokio::time::timeout(API_TIMEOUT, list).await.ok()? })?;
    let policy = |volume: PersistentVolume| {
        Some((
            volume.metadata.name?,
            volume.spec?.persistent_volume_reclaim_policy?,
        ))
    };
    Some(volumes.into_iter().filter_map(policy).collect())
}
