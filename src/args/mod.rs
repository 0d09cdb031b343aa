//! The arguments of each command. The settings of servers and nodes are defined in [`crate::settings`], and a
//! command gets their values only from a merge. The fields here that repeat a setting are therefore private,
//! and serve only the parser and the help.

mod backup;
mod dashboard;
mod development;
pub mod help;
mod image;
mod install;
mod node;
mod pod_range;
mod token;
mod upgrade;
mod volume;
mod volume_backup;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use skiff_control::DualRange;

pub use self::{
    backup::{BackupArgs, BackupStep, RestoreArgs},
    dashboard::{DashboardArgs, WhyArgs},
    development::{EnvtestAction, ExecArgs, KindAction, ManifestsAction, WithArgs},
    image::{Engine, ImageArgs, ImageCommand},
    install::{InstallCommand, UninstallArgs},
    node::NodeAction,
    pod_range::PodRangeAction,
    token::{TokenAction, TokenArgs, TokenKind},
    upgrade::UpgradeArgs,
    volume::{AccessArgs, ClaimArgs, ClaimCommand, CopyArgs, LocalVolumeCommand, VolumeArgs, VolumeCommand},
    volume_backup::{
        AddRepositoryArgs, AdoptBackupsArgs, ListBackupsArgs, RecoverVolumeArgs, RepositoryArgs,
        RepositoryCommand, RestoreVolumeArgs,
    },
};
use crate::{
    server_url::API_PORT,
    settings::{Flags, JoinArgs, NodeArgs, ServerArgs, values::seconds},
    topology::SizeArgs,
};

#[derive(Args)]
pub struct StartArgs {
    /// Drop the flags that the cluster remembers from earlier starts
    #[arg(long)]
    pub forget_flags: bool,
    /// Drop one remembered setting, named as its flag; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    unset: Vec<String>,
}

#[derive(Args)]
pub struct UpArgs {
    #[command(flatten)]
    pub size: SizeArgs,
    #[command(flatten)]
    _server: Flags<ServerArgs>,
    #[command(flatten)]
    _node: Flags<NodeArgs>,
    /// Seconds to wait for the node to be ready
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    pub timeout: u64,
}

/// How something is printed.
#[derive(Args, Clone)]
pub struct FormatArgs {
    /// Print machine-readable output
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<Format>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Json,
}

#[derive(Args, Clone)]
pub struct ServicesArgs {
    /// Only Services whose NAMESPACE/NAME contains this text
    #[arg(value_name = "TEXT")]
    pub filter: Option<String>,
    /// Also list each backend and its share of the connections
    #[arg(long)]
    pub backends: bool,
    /// Seconds over which rates are measured
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS", value_parser = seconds)]
    pub interval: f64,
}

#[derive(Args, Clone)]
pub struct CheckArgs {
    /// Port the API server would listen on
    #[arg(long, default_value_t = API_PORT)]
    port: u16,
    /// Only print the AppArmor profile that lets this binary create user namespaces on Ubuntu 24.04 and later
    #[arg(long)]
    pub apparmor_profile: bool,
    /// Only print skiff-default, the default AppArmor profile of containers
    #[arg(long, conflicts_with = "apparmor_profile")]
    pub container_apparmor_profile: bool,
}

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ServerCommand {
    #[command(subcommand)]
    pub action: Option<ServerAction>,
    #[command(flatten)]
    _server: Flags<ServerArgs>,
    #[command(flatten)]
    _joining: Flags<JoinArgs>,
    #[command(flatten)]
    pub start: StartArgs,
    /// Listen only on loopback, as `skiff up` does without --lan
    #[arg(long, conflicts_with = "join")]
    local_only: bool,
    /// Open the cluster to other machines
    #[arg(long, conflicts_with = "local_only")]
    lan: bool,
    /// Let the cluster's administrator replace this machine's binary with `skiff upgrade`
    #[arg(long)]
    allow_upgrades: bool,
    /// Recover from a permanent loss of quorum: after confirmation, this server becomes the only member
    #[arg(long, conflicts_with = "join")]
    pub recover: bool,
    /// With --recover: do not ask
    #[arg(long, requires = "recover")]
    pub yes: bool,
}

#[derive(Args, Clone)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    pub command: SnapshotCommand,
}

#[derive(Subcommand, Clone)]
pub enum SnapshotCommand {
    /// Save the API objects to a file, from the running server or from a stopped one's data directory
    Save {
        /// File to write
        file: PathBuf,
    },
    /// Verify a snapshot and count its objects
    Inspect {
        /// File to read
        file: PathBuf,
    },
    /// Create the store from a snapshot; the data directory must not have one
    Restore {
        /// File to read
        file: PathBuf,
    },
}

#[derive(Subcommand, Clone)]
pub enum ServerAction {
    /// List the control-plane members, with leader, reachability and replication lag
    #[command(alias = "ls")]
    List(FormatArgs),
    /// Remove a member, running or not, and revoke its certificate
    #[command(alias = "rm")]
    Remove {
        /// Its ID in `skiff server list`
        id: u64,
    },
    /// Set the state of this machine's stopped server aside, so that it can join again; the node, its pods
    /// and volumes stay
    Reset {
        /// Do not ask, even if this is the cluster's only server
        #[arg(long, short)]
        yes: bool,
    },
    /// Confirm a restored cluster as the successor of its original, so that it continues the backups, the
    /// audit log and the certificates
    ConfirmRestore {
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Encrypt all Secrets with a new key
    RotateSecretsKey,
    /// Rotate the CA, the service account and Secret encryption keys, and the join tokens; the old ones stay
    /// valid until --finish
    RotateKeys {
        /// Revoke the old keys, once all servers, nodes and pods have the new ones
        #[arg(long)]
        finish: bool,
        /// With --finish: lock out servers and nodes that still lack the new keys
        #[arg(long, requires = "finish")]
        force: bool,
    },
    /// Revoke a node's certificate; it cannot join again with the same key
    RevokeNode {
        /// Its name
        node: String,
    },
}

#[derive(Args)]
pub struct AgentArgs {
    #[command(flatten)]
    _joining: Flags<JoinArgs>,
    #[command(flatten)]
    pub start: StartArgs,
    /// Join the server that runs with the same data directory, without a token; takes precedence over --join
    #[arg(long)]
    pub local_server: bool,
    #[command(flatten)]
    _node: Flags<NodeArgs>,
    /// Pod CIDR; must match the server's [default: the server's]
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<DualRange>,
    /// Service CIDR; must match the server's [default: the server's]
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<DualRange>,
    /// Cluster DNS domain; must match the server's [default: the server's]
    #[arg(long, value_name = "DOMAIN")]
    cluster_domain: Option<String>,
}

#[derive(Args, Clone)]
pub struct KubeconfigArgs {
    /// Print the file's path instead of its content
    #[arg(long)]
    pub path: bool,
    /// For this server, https://host:port [default: the virtual IP, else the forwarder of the agent on this
    /// machine, else a context per server]
    #[arg(long, value_name = "URL", conflicts_with = "path")]
    pub server: Option<String>,
    /// Add this cluster to $KUBECONFIG or ~/.kube/config instead of printing it; repeat within 90 days to
    /// renew the certificate
    #[arg(long, conflicts_with = "path")]
    pub merge: bool,
    /// With --merge: the name of the context [default: skiff, or skiff-NAME for a named cluster]
    #[arg(long, value_name = "NAME", requires = "merge", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub context: Option<String>,
}
