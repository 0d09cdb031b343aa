//! The options of `skiff upgrade`.

use std::path::PathBuf;

use clap::Args;

#[derive(Args)]
pub struct UpgradeArgs {
    /// The new release as a binary, .tar.gz, .deb or .rpm; give one for each architecture in the cluster
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Print the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Directory for the backup of the objects and keys [default: $XDG_STATE_HOME/skiff]
    #[arg(long, value_name = "DIR")]
    pub backup_dir: Option<PathBuf>,
    /// Encrypt the backup to this age public key (age1…); may be repeated
    #[arg(long, value_name = "KEY", conflicts_with = "passphrase_file")]
    pub recipient: Vec<String>,
    /// Encrypt the backup with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Seconds to wait for each machine
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    pub timeout: u32,
    /// Do not ask, even if a node is down, or a restart loses the quorum, as with two servers
    #[arg(long, short)]
    pub yes: bool,
}
