//! The commands of containerd's `ctr` for images.

use std::{fs::File, io, os::fd::AsFd as _, path::PathBuf};

use anyhow::{Context as _, Result};
use clap::{Args, Parser, Subcommand};

use super::{broker::ask, store::Request};
use crate::{
    kind::docker::template::align,
    output::{amount, say},
};

/// skiff, standing in for ctr in a node of kind.
#[derive(Parser)]
pub struct Cli {
    /// Accepted; pods can use every image
    #[arg(long, short)]
    namespace: Option<String>,
    /// Accepted, and without effect
    #[arg(long, short)]
    address: Option<String>,
    #[command(subcommand)]
    group: Group,
}

#[derive(Subcommand)]
enum Group {
    /// Manage images
    #[command(subcommand, aliases = ["image", "i"])]
    Images(Command),
}

#[derive(Subcommand)]
enum Command {
    /// Import an archive
    Import {
        #[command(flatten)]
        storage: StorageFlags,
        /// Name of the image, instead of those in the archive
        #[arg(long)]
        index_name: Option<String>,
        /// Tar file; -: standard input
        archive: PathBuf,
    },
    /// Pull an image
    Pull {
        #[command(flatten)]
        storage: StorageFlags,
        reference: String,
    },
    /// Give an image further names
    Tag {
        /// Take a name from another image
        #[arg(long)]
        force: bool,
        source: String,
        #[arg(required = true)]
        targets: Vec<String>,
    },
    /// List the images
    #[command(alias = "ls")]
    List {
        /// Print only the names
        #[arg(long, short)]
        quiet: bool,
    },
    /// Remove names
    #[command(aliases = ["rm", "del", "delete"])]
    Remove {
        #[arg(long, hide = true)]
        sync: bool,
        #[arg(required = true)]
        references: Vec<String>,
    },
}

/// The flags that choose how containerd stores an image. They are accepted, because a pod sees no difference.
#[derive(Args)]
struct StorageFlags {
    #[arg(long, hide = true)]
    all_platforms: bool,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true)]
    digests: Option<Option<bool>>,
    #[arg(long, hide = true)]
    no_unpack: bool,
    #[arg(long, hide = true)]
    local: bool,
    #[arg(long, hide = true)]
    snapshotter: Option<String>,
    #[arg(long, hide = true)]
    platform: Vec<String>,
    #[arg(long, hide = true)]
    hosts_dir: Option<String>,
    #[arg(long, hide = true)]
    base_name: Option<String>,
}

pub fn run(cli: Cli) -> Result<()> {
    let Group::Images(command) = cli.group;
    match command {
        Command::Import {
            index_name, archive, ..
        } => {
            let file = if archive.as_os_str() == "-" {
                io::stdin().as_fd().try_clone_to_owned().map(File::from)
            } else {
                File::open(&archive)
            };
            let file = file.with_context(|| format!("open {archive:?}"))?;
            for image in ask(&Request::Import { name: index_name }, Some(file.as_fd()))? {
                for tag in &image.tags {
                    say!("unpacking {tag} ({})...done", image.id);
                }
            }
        }
        Command::Pull { reference, .. } => {
            for image in ask(&Request::Pull(reference), None)? {
                say!("unpacking {}...done", image.id);
            }
        }
        Command::Tag {
            force,
            source,
            targets,
        } => {
            for target in targets {
                let request = Request::Tag {
                    source: source.clone(),
                    target: target.clone(),
                    replaces: force,
                };
                ask(&request, None)?;
                say!("{target}");
            }
        }
        Command::List { quiet } => list(quiet)?,
        Command::Remove { references, .. } => {
            for reference in references {
                if ask(&Request::Find(reference.clone()), None)?.is_empty() {
                    eprintln!("{reference}: image not found");
                    continue;
                }
                ask(&Request::Remove(reference.clone()), None)?;
                say!("{reference}");
            }
        }
    }
    Ok(())
}

fn list(is_quiet: bool) -> Result<()> {
    let mut table = vec![["REF", "TYPE", "DIGEST", "SIZE"].map(String::from).to_vec()];
    for image in ask(&Request::List, None)? {
        let digest = image.digests.first().and_then(|name| name.split_once('@'));
        let digest = digest.map_or("-", |(_, digest)| digest);
        for name in image.tags.iter().chain(&image.digests).chain([&image.id]) {
            table.push(vec![name.clone(), "-".into(), digest.into(), amount(image.size)]);
        }
    }
    if is_quiet {
        table[1..].iter().for_each(|row| say!("{}", row[0]))
    } else {
        say!("{}", align(&table).join("\n"))
    }
    Ok(())
}
