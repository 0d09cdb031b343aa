//! kind's command line. Source: `pkg/cmd/kind` of kind 0.33.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::{ArgAction, Args, CommandFactory as _, Parser, Subcommand};
use skiff_support::boolean;

use crate::{
    kubeconfig,
    paths::{self, Paths},
};

/// The name of a cluster for which nothing gives one.
pub const DEFAULT_NAME: &str = "kind";

/// skiff, standing in for kind: local Kubernetes clusters without Docker.
#[derive(Parser)]
#[command(name = "kind", version = format!("version {}", super::KIND_VERSION), args_override_self = true)]
pub struct Cli {
    /// Accepted, and without effect
    #[arg(long, short, global = true, value_name = "LEVEL")]
    verbosity: Option<i32>,
    /// Print nothing on standard error
    #[arg(long, short, global = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = switch)]
    pub quiet: Option<bool>,
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Cli {
    /// Parses a command line in which, as with cobra, flags may also precede the words of the command.
    pub fn from_words(words: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Self, clap::Error> {
        let mut root = Self::command();
        root.build();
        let mut command = &root;
        let mut words = words.into_iter().map(Into::<OsString>::into);
        let mut path = Vec::from_iter(words.next());
        let mut others = Vec::new();
        while let Some(word) = words.next() {
            let text = word.to_string_lossy().into_owned();
            if let Some(below) = command.find_subcommand(&text) {
                command = below;
                path.push(word);
                continue;
            }
            others.push(word);
            if text == "--" || !text.starts_with('-') {
                break;
            }
            if awaits_value(&root, &text) {
                others.extend(words.next());
            }
        }
        Self::try_parse_from(path.into_iter().chain(others).chain(words))
    }
}

/// Returns whether a word ends with a flag whose value is the next word, in `command` or one below it.
fn awaits_value(command: &clap::Command, word: &str) -> bool {
    let mut with_values = command
        .get_arguments()
        .filter(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set());
    let is_own = match word.strip_prefix("--") {
        Some(name) => with_values.any(|arg| arg.get_long() == Some(name)),
        // In a group of short flags, the first that takes a value has the rest of the word.
        None => {
            let shorts = Vec::from_iter(with_values.filter_map(clap::Arg::get_short));
            word.find(shorts.as_slice()) == Some(word.len() - 1)
        }
    };
    is_own || command.get_subcommands().any(|below| awaits_value(below, word))
}

#[derive(Subcommand)]
pub enum Command {
    /// Create a cluster
    #[command(subcommand)]
    Create(Create),
    /// Delete clusters with all their data
    #[command(subcommand)]
    Delete(Delete),
    /// Print clusters, nodes or a kubeconfig
    #[command(subcommand)]
    Get(Get),
    /// Write a kubeconfig or logs
    #[command(subcommand)]
    Export(Export),
    /// Import images into a cluster
    #[command(subcommand)]
    Load(Load),
    /// Accept a node image of a released Kubernetes
    #[command(subcommand)]
    Build(Build),
    /// Print the versions of the command line and of skiff
    Version,
    #[command(external_subcommand)]
    Other(Vec<OsString>),
}

#[derive(Subcommand)]
pub enum Build {
    /// Check that the image's tag chooses this release; skiff needs nothing else of a node image
    NodeImage {
        /// Release of Kubernetes, such as v1.34.0
        release: String,
        /// Name of the image
        #[arg(long, default_value = "kindest/node:latest")]
        image: String,
        /// Kind of the source
        #[arg(long = "type", value_parser = ["release"])]
        source_type: Option<String>,
    },
}

#[derive(Subcommand)]
pub enum Create {
    /// Create a cluster, wait until its nodes are ready, and select its context
    Cluster(CreateArgs),
}

#[derive(Args)]
pub struct CreateArgs {
    #[command(flatten)]
    pub name: Name,
    /// Configuration file of kind; -: standard input
    #[arg(long, value_name = "FILE", default_value = "", hide_default_value = true)]
    pub config: String,
    /// Node image, whose tag chooses the version of Kubernetes
    #[arg(long, default_value = "", hide_default_value = true)]
    pub image: String,
    /// Keep the cluster if its creation fails
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = switch)]
    pub retain: Option<bool>,
    /// Time to wait for the nodes, if that is more than a minute
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    pub wait: Duration,
    #[command(flatten)]
    pub kubeconfig: Kubeconfig,
}

#[derive(Subcommand)]
pub enum Delete {
    /// Delete one cluster, if it exists
    Cluster {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        kubeconfig: Kubeconfig,
    },
    /// Delete several clusters
    Clusters {
        /// Names of the clusters
        names: Vec<String>,
        /// Delete all clusters that `kind get clusters` lists
        #[arg(long, short = 'A', action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
        #[arg(default_value = "false", default_missing_value = "true", value_parser = switch)]
        all: bool,
        #[command(flatten)]
        kubeconfig: Kubeconfig,
    },
}

#[derive(Subcommand)]
pub enum Get {
    /// List the clusters that `kind create` has made
    Clusters,
    /// List the nodes of a cluster
    Nodes {
        #[command(flatten)]
        name: Name,
        /// List those of all clusters
        #[arg(long, short = 'A', action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
        #[arg(default_value = "false", default_missing_value = "true", value_parser = switch)]
        all_clusters: bool,
    },
    /// Print the kubeconfig of a cluster
    Kubeconfig(ContextArgs),
}

#[derive(Subcommand)]
pub enum Export {
    /// Merge the context of a cluster into a kubeconfig, and select it
    Kubeconfig {
        #[command(flatten)]
        context: ContextArgs,
        #[command(flatten)]
        kubeconfig: Kubeconfig,
    },
    /// Write the logs of skiff and of the pods to a folder
    Logs {
        #[command(flatten)]
        name: Name,
        /// The folder [default: a new temporary one]
        dir: Option<PathBuf>,
    },
}

#[derive(Args)]
pub struct ContextArgs {
    #[command(flatten)]
    pub name: Name,
    /// Name the server by the address at which pods and other clusters reach it
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = switch)]
    pub internal: Option<bool>,
}

#[derive(Subcommand)]
pub enum Load {
    /// Import images from Docker or podman
    DockerImage(LoadArgs),
    /// Import archives of images
    ImageArchive(LoadArgs),
}

#[derive(Args)]
pub struct LoadArgs {
    #[command(flatten)]
    pub name: Name,
    /// Nodes that need the images; all nodes get them
    #[arg(long, value_delimiter = ',')]
    pub nodes: Vec<String>,
    /// The images or archives
    #[arg(required = true)]
    pub sources: Vec<OsString>,
}

#[derive(Args)]
pub struct Name {
    /// Name of the cluster [default: kind]
    #[arg(long, short, env = "KIND_CLUSTER_NAME")]
    name: Option<String>,
}

impl Name {
    pub fn given(&self) -> Option<&str> {
        self.name.as_deref().filter(|name| !name.is_empty())
    }

    pub fn or_default(&self) -> &str {
        self.given().unwrap_or(DEFAULT_NAME)
    }
}

#[derive(Args)]
#[group(skip)]
pub struct Kubeconfig {
    /// Kubeconfig to change [default: $KUBECONFIG, else ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<OsString>,
}

impl Kubeconfig {
    /// Returns the files that kind would look at.
    pub fn files(&self) -> Vec<PathBuf> {
        if let Some(file) = self.kubeconfig.as_ref().filter(|file| !file.is_empty()) {
            return vec![file.into()];
        }
        let mut files = paths::paths_in_variable("KUBECONFIG");
        if files.is_empty() {
            files.extend(std::env::home_dir().map(|home| home.join(".kube/config")));
        }
        files
    }

    /// Returns the file that gets a new context: the first that exists, or else the last.
    pub fn target(&self, cluster: &Paths) -> Result<PathBuf> {
        let files = self.files();
        let file = files.iter().find(|file| file.is_file()).or(files.last());
        let file = file.context("HOME is not set; give --kubeconfig")?;
        ensure!(
            !kubeconfig::is_generated(cluster, file),
            "{file:?} belongs to a cluster of skiff, which would overwrite the new context: run `unset KUBECONFIG`, or give another --kubeconfig"
        );
        Ok(file.clone())
    }
}

fn switch(text: &str) -> Result<bool, &'static str> {
    boolean::parse(text).ok_or("expected true or false")
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    skiff_support::duration::parse(text).ok_or("expected a duration such as 0s, 30s or 5m")
}
