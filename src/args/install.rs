//! The options of `skiff install` and `skiff uninstall`.

use clap::{Args, Subcommand};

use super::{StartArgs, help};
use crate::{
    settings::{Flags, JoinArgs, NodeArgs, ServerArgs},
    teardown::PurgeArgs,
};

#[derive(Subcommand)]
pub enum InstallCommand {
    /// Install a control-plane server, with a node beside it
    #[command(mut_args = help::arrange, after_help = help::INSTALL_SERVER)]
    Server {
        /// Run no pods on this machine
        #[arg(long)]
        no_node: bool,
        /// Restart the server without asking, even if that loses the quorum
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        common: InstallArgs,
        #[command(flatten)]
        _server: Flags<ServerArgs>,
        #[command(flatten)]
        _node: Flags<NodeArgs>,
    },
    /// Install a worker node
    #[command(mut_args = help::arrange, after_help = help::INSTALL_AGENT)]
    Agent {
        #[command(flatten)]
        common: InstallArgs,
        #[command(flatten)]
        _node: Flags<NodeArgs>,
    },
}

#[derive(Args)]
pub struct InstallArgs {
    #[command(flatten)]
    _joining: Flags<JoinArgs>,
    #[command(flatten)]
    pub start: StartArgs,
    /// Print the unit files and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Seconds to wait until the services and the node are ready
    #[arg(long, default_value_t = 180, value_name = "SECONDS")]
    pub timeout: u64,
}

#[derive(Args, Clone)]
pub struct UninstallArgs {
    #[command(flatten)]
    pub down: PurgeArgs,
    /// Print the steps and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl InstallCommand {
    pub fn common(&self) -> &InstallArgs {
        match self {
            Self::Server { common, .. } | Self::Agent { common, .. } => common,
        }
    }
}
