//! Flags of `skiff image`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use skiff_image::LoginScope;

use crate::settings::values::{absolute, dns_label, mirror, registry};

/// The heading of the flags for pulls, which the short help omits.
const REGISTRIES: &str = "Registries";

/// A container engine that can export its images.
#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Engine {
    Podman,
    Docker,
}

impl Engine {
    pub fn program(self) -> &'static str {
        match self {
            Self::Podman => "podman",
            Self::Docker => "docker",
        }
    }
}

#[derive(Args, Clone)]
pub struct ImageArgs {
    #[command(subcommand)]
    pub command: ImageCommand,
    /// Act on this machine's images only, and not on the cluster's
    #[arg(long, global = true)]
    pub local: bool,
    /// Registry (host or host:port) that may use plain HTTP or an unverified certificate
    #[arg(long, global = true, value_name = "HOST", value_delimiter = ',', value_parser = registry, help_heading = REGISTRIES, hide_short_help = true)]
    insecure_registry: Vec<String>,
    /// Mirror of a registry (* for all), tried before it: a host, host:port or a URL, with or without a path
    #[arg(long, global = true, value_name = "REGISTRY=MIRROR", value_parser = mirror, help_heading = REGISTRIES, hide_short_help = true)]
    registry_mirror: Vec<(String, String)>,
    /// Mirrors, logins and certificates of registries, as in k3s's registries.yaml
    #[arg(long, global = true, value_name = "FILE", value_parser = absolute, help_heading = REGISTRIES, hide_short_help = true)]
    private_registry: Option<PathBuf>,
}

#[derive(Subcommand, Clone)]
pub enum ImageCommand {
    /// Import an OCI layout (folder or tar) or an archive of `docker save`, for every node
    Import {
        /// Folder or tar file; -: standard input; with --from, the name of an image
        source: PathBuf,
        /// Read the image from this engine, and keep its name as typed
        #[arg(long, value_name = "ENGINE")]
        from: Option<Engine>,
        /// The named cluster, because --name names the image here
        // This argument has the ID of the global flag, so it takes that flag's place.
        #[arg(id = "cluster", long = "cluster", global = true, value_name = "NAME", value_parser = dns_label)]
        _cluster: Option<String>,
        /// Name of the image, instead of the names in the archive
        #[arg(long)]
        name: Option<String>,
    },
    /// Pull an image with your own logins, for every pod on this machine
    Pull {
        /// registry/name:tag or registry/name@sha256:…
        reference: String,
    },
    /// Let podman, buildah, skopeo, Docker and Tilt push to the cluster's registry, or lend a login to pods
    Login {
        /// Print the password instead, for another client
        #[arg(long)]
        print_token: bool,
        /// Instead, let every pod on this machine pull from this registry, or a path in it, with your Docker
        /// or podman login
        #[arg(long, value_name = "REGISTRY", conflicts_with = "print_token")]
        lend: Option<LoginScope>,
        /// Instead, take back what --lend has allowed
        #[arg(long, value_name = "REGISTRY", conflicts_with_all = ["print_token", "lend"])]
        withdraw: Option<LoginScope>,
    },
    /// List the cluster's images with the nodes that hold them, and this machine's
    #[command(alias = "ls")]
    List,
    /// Remove the images whose tags have moved to newer ones, unless a pod uses them
    Prune {
        /// Also remove pulled images that no pod uses; imported ones stay while they have a name
        #[arg(long, short)]
        all: bool,
    },
    /// Remove an image name, and the image with its last name
    #[command(alias = "rm")]
    Remove {
        /// As shown by `skiff image list`
        reference: String,
    },
}
