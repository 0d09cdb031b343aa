//! Flags of the backup commands of `skiff volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{AccessArgs, ClaimArgs, FormatArgs};
use crate::settings::values::dns_label;

#[derive(Args, Clone)]
pub struct RepositoryArgs {
    #[command(subcommand)]
    pub command: RepositoryCommand,
}

#[derive(Subcommand, Clone)]
pub enum RepositoryCommand {
    /// Add an existing repository to the cluster, or create one in an empty location
    Add(AddRepositoryArgs),
    /// Check a repository whose Secret you wrote, and create it if it is new
    Init {
        /// Name of the repository
        #[arg(value_parser = dns_label)]
        name: String,
    },
    /// List the repositories
    #[command(alias = "ls")]
    List,
    /// Remove a repository and its password from the cluster; its backups stay
    #[command(alias = "rm")]
    Remove {
        /// Name of the repository
        #[arg(value_parser = dns_label)]
        name: String,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Args, Clone)]
pub struct AddRepositoryArgs {
    /// Name by which claims and classes choose it
    #[arg(value_parser = dns_label)]
    pub name: String,
    /// An existing directory that the nodes share, or `s3:https://HOST/BUCKET/PREFIX`
    pub location: String,
    /// File with the password that encrypts the backups
    #[arg(long, value_name = "FILE")]
    pub password_file: PathBuf,
    /// File that sets aws_access_key_id and aws_secret_access_key
    #[arg(long, value_name = "FILE")]
    pub s3_credentials_file: Option<PathBuf>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "REGION", requires = "s3_credentials_file")]
    pub s3_region: Option<String>,
    /// CA certificates to trust in place of the hosts'
    #[arg(long, value_name = "FILE", requires = "s3_credentials_file")]
    pub s3_ca_file: Option<PathBuf>,
    /// Namespaces that may use it, separated by commas [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = dns_label)]
    pub namespaces: Vec<String>,
}

#[derive(Args, Clone)]
pub struct ListBackupsArgs {
    /// NAME or NAMESPACE/NAME; the claim need not exist [default: all of the namespace]
    pub claim: Option<String>,
    /// List the backups of all namespaces
    #[arg(long, short = 'A', conflicts_with_all = ["claim", "namespace"])]
    pub all_namespaces: bool,
    /// Look only in this repository
    #[arg(long, value_name = "NAME", value_parser = dns_label)]
    pub repository: Option<String>,
    #[command(flatten)]
    pub access: AccessArgs,
    #[command(flatten)]
    pub format: FormatArgs,
}

#[derive(Args, Clone)]
pub struct AdoptBackupsArgs {
    /// Name of the namespace
    #[arg(value_name = "NAMESPACE", value_parser = dns_label)]
    pub name: String,
    /// UIDs of the namespaces whose backups it gets, as `skiff volume backups` names them [default: the only
    /// one]
    #[arg(long, value_name = "UIDS", value_delimiter = ',', value_parser = dns_label)]
    pub from: Vec<String>,
    /// Do not ask
    #[arg(long, short)]
    pub yes: bool,
    // This argument has the ID of `--node`, so it hides that flag in the help.
    #[arg(id = "node", long = "node", global = true, hide = true)]
    _node: Option<crate::topology::NodeId>,
}

#[derive(Args, Clone)]
#[command(mut_arg("claim", |claim| claim.help("NAME or NAMESPACE/NAME of the claim that was backed up, and @ID for another backup than the latest")))]
pub struct RestoreVolumeArgs {
    #[command(flatten)]
    pub source: ClaimArgs,
    /// Name of the new claim, in the same namespace
    #[arg(long, value_name = "NAME")]
    pub to: String,
    /// Look only in this repository
    #[arg(long, value_name = "NAME", value_parser = dns_label)]
    pub repository: Option<String>,
    /// Class of the new claim [default: that of the original, or else the cluster's]
    #[arg(long, value_name = "NAME")]
    pub storage_class: Option<String>,
    /// Node of the new volume [default: the original's, the only one, or else that of its first pod]
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
}

#[derive(Args, Clone)]
pub struct RecoverVolumeArgs {
    /// NAME or NAMESPACE/NAME
    #[arg(required_unless_present = "all")]
    pub claim: Option<String>,
    /// Recover the claims of all namespaces, or of --namespace
    #[arg(long, conflicts_with = "claim")]
    pub all: bool,
    /// Copy to use, as `skiff volume status` names it: NODE, NODE/ID, or @ID for a backup [default: the
    /// newest]
    #[arg(long, value_name = "COPY", conflicts_with = "all")]
    pub from: Option<String>,
    /// Node for volumes whose own is not ready [default: the cluster chooses]
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// Do not ask
    #[arg(long, short)]
    pub yes: bool,
    /// Return once the work has been ordered
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub access: AccessArgs,
}
