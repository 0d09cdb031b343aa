//! The options of `skiff backup` and `skiff restore`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Args, Clone)]
pub struct BackupArgs {
    /// File to write
    pub file: PathBuf,
    /// Encrypt to this age public key (age1…); may be repeated
    #[arg(long, value_name = "KEY", conflicts_with = "passphrase_file")]
    pub recipient: Vec<String>,
    /// Encrypt with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Leave out the files of all volumes
    #[arg(long)]
    pub objects_only: bool,
}

#[derive(Args, Clone)]
pub struct RestoreArgs {
    /// File that `skiff backup` wrote, or a scheduled backup
    pub file: PathBuf,
    /// Decrypt with the age private keys in this file
    #[arg(long, value_name = "FILE", conflicts_with = "passphrase_file")]
    pub identity: Option<PathBuf>,
    /// Decrypt with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Leave out the files of all volumes
    #[arg(long)]
    pub objects_only: bool,
    /// Do not ask before using the backup's keys, if newer ones seem to exist and cannot be read here
    #[arg(long)]
    pub yes: bool,
}

/// The steps of a backup and a restore that run in a user namespace, and so in a child process.
#[derive(Subcommand, Clone)]
pub enum BackupStep {
    /// Write the files of a volume to standard output
    Export {
        /// The volume's entry in backup.json
        volume: String,
    },
    /// Restore the files of a volume from standard input
    Import {
        /// The volume's entry in backup.json
        volume: String,
        /// The time of the backup
        time: jiff::Timestamp,
    },
}
