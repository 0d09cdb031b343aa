//! Flags of the commands for development and CI.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::UpArgs;
use crate::settings::values::dns_label;

#[derive(Args)]
pub struct WithArgs {
    #[command(flatten)]
    pub up: UpArgs,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

#[derive(Args)]
pub struct ExecArgs {
    /// Namespace of the Services that short names lead to
    #[arg(long, short, default_value = "default", value_parser = dns_label)]
    pub namespace: String,
    /// Node of `skiff up --nodes` to attach to [default: the first that runs and is not cut off]
    #[arg(long)]
    pub node: Option<crate::topology::NodeId>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

#[derive(Subcommand)]
pub enum ManifestsAction {
    /// Delete the objects that were created from the folder and are no longer in it
    Prune {
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Subcommand)]
pub enum EnvtestAction {
    /// Print the directory for KUBEBUILDER_ASSETS
    #[command(after_help = "Example:\n  export KUBEBUILDER_ASSETS=$(skiff envtest path)")]
    Path {
        /// Version of Kubernetes, in the forms that setup-envtest takes: 1.34, 1.34.1 or 1.34.x [default: the
        /// latest]
        #[arg(value_name = "VERSION", value_parser = crate::settings::values::kubernetes_minor)]
        minor: Option<u32>,
    },
}

#[derive(Subcommand)]
pub enum KindAction {
    /// Create links named kind and docker to this program; it replaces no file
    #[command(after_help = "Example:\n  skiff kind link ~/.local/bin\n  kind create cluster")]
    Link {
        /// Also create a link named podman
        #[arg(long)]
        podman: bool,
        /// Folder for the links
        #[arg(value_parser = crate::settings::values::absolute)]
        dir: std::path::PathBuf,
    },
}
