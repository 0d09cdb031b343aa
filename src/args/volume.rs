//! Flags of `skiff volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{
    AdoptBackupsArgs, FormatArgs, ListBackupsArgs, RecoverVolumeArgs, RepositoryArgs, RestoreVolumeArgs,
};
use crate::settings::values::{absolute, dns_label};

#[derive(Args, Clone)]
pub struct VolumeArgs {
    /// Node of `skiff up --nodes` whose files to act on [default: node-1]
    #[arg(long, global = true)]
    pub node: Option<crate::topology::NodeId>,
    #[command(subcommand)]
    pub command: VolumeCommand,
}

#[derive(Subcommand, Clone)]
pub enum VolumeCommand {
    #[command(flatten)]
    Local(LocalVolumeCommand),
    #[command(flatten)]
    Claim(ClaimCommand),
}

#[derive(Subcommand, Clone)]
pub enum LocalVolumeCommand {
    /// List this node's volumes with their claims and disk usage
    #[command(alias = "ls")]
    List(FormatArgs),
    /// Write a volume's files as a tar archive, with the owners that pods see
    Export {
        /// Name of the PersistentVolume, or NAMESPACE/CLAIM
        volume: String,
        /// File to write; -: standard output
        #[arg(default_value = "-")]
        file: PathBuf,
    },
    /// Fill a volume that no pod uses from a tar archive; a failure leaves it unchanged
    Import {
        /// Name of the PersistentVolume, or NAMESPACE/CLAIM
        volume: String,
        /// File to read; -: standard input
        #[arg(default_value = "-")]
        file: PathBuf,
        /// Discard the files that the volume has
        #[arg(long)]
        replace: bool,
        /// Leave out extended attributes and ACLs
        #[arg(long)]
        no_xattrs: bool,
    },
    /// Delete the files of a volume that no pod uses, whatever its reclaim policy
    #[command(alias = "rm")]
    Delete {
        /// Name of the PersistentVolume, or NAMESPACE/CLAIM
        volume: String,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Take over a volume directory and its volumes from a node that is gone, and create new volumes there
    Adopt {
        /// The --volume-dir of that node
        #[arg(value_parser = absolute)]
        dir: PathBuf,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Subcommand, Clone)]
pub enum ClaimCommand {
    /// Show the node, the copies and the last backup of claims
    Status {
        /// NAME or NAMESPACE/NAME [default: all claims of the namespace]
        claim: Option<String>,
        /// Show the claims of all namespaces
        #[arg(long, short = 'A', conflicts_with_all = ["claim", "namespace"])]
        all_namespaces: bool,
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Move a claim's volume to another node; its pods stop for the last part of the copy
    Move {
        #[command(flatten)]
        target: ClaimArgs,
        /// Node to move it to; for `skiff up --nodes` also its number
        #[arg(
            long,
            display_order = 0,
            value_name = "NODE",
            required_unless_present = "cancel"
        )]
        to: Option<String>,
        /// End the move, failover or recovery in progress; the volume stays where it is
        #[arg(long, display_order = 0, conflicts_with = "to")]
        cancel: bool,
    },
    /// Make the standby copy the claim's volume, without the writes since its last update
    Failover {
        #[command(flatten)]
        target: ClaimArgs,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Create a read-only claim with the files that a claim has at this moment
    Snapshot(CopyArgs),
    /// Create a writable claim with the files of a claim or snapshot
    Clone(CopyArgs),
    /// Manage the repositories that hold the backups of volumes
    Repository(RepositoryArgs),
    /// Back a claim up now
    Backup(ClaimArgs),
    /// Restore a claim's latest backup to scratch space on its node, and check it
    Verify(ClaimArgs),
    /// List the backups in the repositories
    Backups(ListBackupsArgs),
    /// Hand a namespace the backups that an earlier namespace or another cluster has left under its name
    AdoptBackups(AdoptBackupsArgs),
    /// Create a new claim from a backup
    Restore(RestoreVolumeArgs),
    /// Give claims whose node or data is lost their newest copy or backup, or the one that you choose
    Recover(RecoverVolumeArgs),
}

#[derive(Args, Clone)]
pub struct AccessArgs {
    /// Namespace of the claim [default: that of the kubeconfig's context]
    #[arg(long, short, value_parser = dns_label)]
    pub namespace: Option<String>,
    // This argument has the ID of `--node`, so it hides that flag in the help of the commands that refuse it.
    #[arg(id = "node", long = "node", global = true, hide = true)]
    pub _node: Option<crate::topology::NodeId>,
}

#[derive(Args, Clone)]
pub struct ClaimArgs {
    /// NAME or NAMESPACE/NAME
    pub claim: String,
    #[command(flatten)]
    pub access: AccessArgs,
    /// Return once the work has been ordered
    #[arg(long)]
    pub no_wait: bool,
}

#[derive(Args, Clone)]
pub struct CopyArgs {
    #[command(flatten)]
    pub source: ClaimArgs,
    /// Name of the new claim, in the same namespace
    pub name: String,
    /// How to pause the pods that write to the source [default: the source's setting, or else freeze, or stop
    /// without a freezer]
    #[arg(long, value_name = "METHOD", value_parser = ["freeze", "stop", "hook"])]
    pub quiesce: Option<String>,
    /// Longest pause of one attempt [default: the source's setting, or else 10s]
    #[arg(long, value_name = "DURATION")]
    pub max_pause: Option<String>,
}
