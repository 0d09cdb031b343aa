//! Flags of scheduled backups.

use std::{path::PathBuf, time::Duration};

use crate::settings::{
    key::settings,
    values::{absolute, duration, item},
};

settings! {
    pub struct ScheduleArgs {
        /// Time between scheduled backups of the control plane; 0s: none [default: 12h]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        pub backup_interval: Option<Duration> => Remembered,
        /// Number of scheduled backups to keep [default: 3]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        pub backup_keep: Option<u16> => Remembered,
        /// Existing directory for scheduled backups [default: scheduled-backups in the data directory]
        #[arg(long, value_name = "DIR", value_parser = absolute)]
        pub backup_dir: Option<PathBuf> => Remembered(File),
        /// Encrypt scheduled backups to this age public key (age1…); may be repeated
        #[arg(long, value_name = "KEY", value_delimiter = ',', value_parser = item::<String>)]
        pub backup_recipient: Vec<String> => Remembered,
        /// Upload scheduled backups to `https://HOST/BUCKET[/PREFIX]` instead of a directory; needs
        /// --backup-recipient
        #[arg(
            long,
            value_name = "URL",
            requires = "backup_s3_credentials_file",
            conflicts_with = "backup_dir"
        )]
        pub backup_s3_url: Option<String> => Remembered,
        /// Region of the bucket [default: us-east-1]
        #[arg(
            long,
            value_name = "REGION",
            requires = "backup_s3_url",
            conflicts_with = "backup_dir"
        )]
        pub backup_s3_region: Option<String> => Remembered,
        /// Private file that sets `aws_access_key_id` and `aws_secret_access_key`
        #[arg(long, value_name = "FILE", value_parser = absolute)]
        #[arg(requires = "backup_s3_url", conflicts_with = "backup_dir")]
        pub backup_s3_credentials_file: Option<PathBuf> => Remembered(File),
    }
}
