//! The options of `skiff backup` and `skiff restore`.

use std::path::PathBuf;

use clap::Args;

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
}
