//! The options of `skiff backup`, `skiff restore` and scheduled backups.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;

use super::{flags, millis};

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

#[derive(Args, Clone)]
pub struct ScheduleArgs {
    /// Time between scheduled backups of the control plane; 0s: none [default: 12h]
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    pub backup_interval: Option<Duration>,
    /// Number of scheduled backups to keep [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub backup_keep: Option<u16>,
    /// Existing directory for scheduled backups [default: scheduled-backups in the data directory]
    #[arg(long, value_name = "DIR", value_parser = super::absolute)]
    pub backup_dir: Option<PathBuf>,
    /// Encrypt scheduled backups to this age public key (age1…); may be repeated
    #[arg(long, value_name = "KEY", value_delimiter = ',', value_parser = super::item::<String>)]
    pub backup_recipient: Vec<String>,
    /// Upload scheduled backups to `https://HOST/BUCKET[/PREFIX]` instead of a directory; needs --backup-recipient
    #[arg(
        long,
        value_name = "URL",
        requires = "backup_s3_credentials_file",
        conflicts_with = "backup_dir"
    )]
    pub backup_s3_url: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(
        long,
        value_name = "REGION",
        requires = "backup_s3_url",
        conflicts_with = "backup_dir"
    )]
    pub backup_s3_region: Option<String>,
    /// Private file that sets `aws_access_key_id` and `aws_secret_access_key`
    #[arg(long, value_name = "FILE", value_parser = super::absolute)]
    #[arg(requires = "backup_s3_url", conflicts_with = "backup_dir")]
    pub backup_s3_credentials_file: Option<PathBuf>,
}

impl ScheduleArgs {
    /// Returns the flags that were given. Defaults are left out, so that an earlier release can take over the command line.
    pub fn arguments(&self) -> Vec<String> {
        let credentials = self.backup_s3_credentials_file.as_deref();
        [
            flags("backup-interval", self.backup_interval.map(millis)),
            flags("backup-keep", self.backup_keep),
            flags("backup-dir", self.backup_dir.as_deref().map(Path::display)),
            flags("backup-s3-url", &self.backup_s3_url),
            flags("backup-s3-region", &self.backup_s3_region),
            flags("backup-s3-credentials-file", credentials.map(Path::display)),
            flags("backup-recipient", &self.backup_recipient),
        ]
        .concat()
    }
}
