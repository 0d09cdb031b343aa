//! The commands of `crictl` for images.

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use serde_json::{Value, json};
use skiff_protocol::image::repository;

use super::{
    broker::ask,
    store::{Image, Request},
};
use crate::{
    kind::docker::template::align,
    output::{amount, say},
};

const SHORT_ID_LENGTH: usize = 13;

/// skiff, standing in for crictl in a node of kind.
#[derive(Parser)]
pub struct Cli {
    /// Accepted, and without effect
    #[arg(long, short, short_alias = 'i', alias = "image-endpoint")]
    runtime_endpoint: Vec<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List the images
    #[command(aliases = ["image", "img"])]
    Images {
        /// Print only the IDs
        #[arg(long, short)]
        quiet: bool,
        /// Print whole IDs
        #[arg(long)]
        no_trunc: bool,
        #[arg(long, short, value_parser = ["table", "json"])]
        output: Option<String>,
        /// List only this image, or this repository
        name: Option<String>,
    },
    /// Describe images
    Inspecti {
        #[arg(long, short, value_parser = ["json"])]
        output: Option<String>,
        #[arg(long, short, hide = true)]
        quiet: bool,
        #[arg(required = true)]
        references: Vec<String>,
    },
    /// Pull an image
    Pull { reference: String },
    /// Remove images with all their names
    Rmi {
        #[arg(required = true)]
        references: Vec<String>,
    },
}

pub fn run(cli: Cli) -> Result<()> {
    match cli.command {
        Command::Images {
            quiet,
            no_trunc,
            output,
            name,
        } => {
            let images = list(name.as_deref())?;
            if output.as_deref() == Some("json") {
                say!(
                    "{:#}",
                    json!({"images": Value::from_iter(images.iter().map(describe))})
                );
            } else if quiet {
                images.iter().for_each(|image| say!("{}", image.id));
            } else {
                say!("{}", align(&table(&images, no_trunc)).join("\n"));
            }
        }
        Command::Inspecti { references, .. } => {
            for reference in &references {
                say!("{:#}", json!({"status": describe(&find(reference)?)}));
            }
        }
        Command::Pull { reference } => {
            for image in ask(&Request::Pull(reference), None)? {
                say!("Image is up to date for {}", image.id);
            }
        }
        Command::Rmi { references } => {
            for reference in &references {
                let image = find(reference)?;
                ask(&Request::Remove(image.id), None)?;
                image.tags.iter().for_each(|tag| say!("Deleted: {tag}"));
            }
        }
    }
    Ok(())
}

fn find(reference: &str) -> Result<Image> {
    let found = ask(&Request::Find(reference.into()), None)?.pop();
    found.with_context(|| format!("no such image {reference:?} present"))
}

/// Returns all images, or those with a name. `crictl image ls` lists all.
fn list(name: Option<&str>) -> Result<Vec<Image>> {
    let mut images = ask(&Request::List, None)?;
    if let Some(name) = name.filter(|name| !matches!(*name, "ls" | "list")) {
        let full = skiff_image::name(name)?;
        let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
        let is_meant = |known: &String| *known == full || !has_tag && repository(known) == repository(&full);
        images.retain(|image| image.tags.iter().chain(&image.digests).any(is_meant));
    }
    Ok(images)
}

fn describe(image: &Image) -> Value {
    json!({
        "id": image.id,
        "repoTags": image.tags,
        "repoDigests": image.digests,
        "size": image.size.to_string(),
        "pinned": false,
    })
}

fn table(images: &[Image], has_whole_ids: bool) -> Vec<Vec<String>> {
    let mut table = vec![["IMAGE", "TAG", "IMAGE ID", "SIZE"].map(String::from).to_vec()];
    for image in images {
        let id = if has_whole_ids {
            image.id.clone()
        } else {
            image
                .id
                .trim_start_matches("sha256:")
                .chars()
                .take(SHORT_ID_LENGTH)
                .collect()
        };
        let mut names = Vec::from_iter(image.tags.iter().filter_map(|name| name.rsplit_once(':')));
        if names.is_empty() {
            names.push((
                image.digests.first().map_or("<none>", |name| repository(name)),
                "<none>",
            ));
        }
        for (name, tag) in names {
            table.push(vec![
                name.into(),
                tag.into(),
                id.clone(),
                amount(image.size).replace(' ', ""),
            ]);
        }
    }
    table
}
