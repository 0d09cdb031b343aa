//! `skiff image`: the images of this node.

use anyhow::Result;
use skiff_image::{Image, Keyring, Progress};

use crate::{
    cli::{ImageArgs, ImageCommand},
    cluster::{self, FixedSettings},
    commands::server,
    paths::Paths,
    progress,
};

/// Runs a subcommand on the agent's image store, whether or not the agent runs. For an ordinary user it enters the agent's user
/// namespace, where the owners of the layers' files are mapped.
pub fn run(paths: &Paths, args: &ImageArgs) -> Result<()> {
    paths.create()?;
    let node = crate::cli::NodeArgs {
        insecure_registry: args.insecure_registry.clone(),
        registry_mirror: args.registry_mirror.clone(),
        ..Default::default()
    };
    // The image store does not depend on the cluster's address ranges.
    let config = cluster::agent_config(paths, &node, &FixedSettings::default());
    // Resolve relative paths before entering the namespaces.
    let command = match &args.command {
        ImageCommand::Import { source, name } => ImageCommand::Import {
            source: std::path::absolute(source)?,
            name: name.clone(),
        },
        other => other.clone(),
    };
    let store = skiff_node_agent::open_images(&config)?;
    let runtime = server::runtime()?;
    let progress = Progress::default();
    match command {
        ImageCommand::Import { source, name } => {
            let import = store.import_with(&source, name.as_deref(), &progress);
            for image in runtime.block_on(progress::show("importing", &progress, import))? {
                let known = image.tags.iter().chain(&image.digests).next();
                let shown = name.as_ref().or(known).unwrap_or(&image.id);
                crate::output::say!("imported {shown}");
            }
        }
        ImageCommand::Pull { reference } => {
            let no_secrets = Keyring::default();
            let pull = store.pull_with(&reference, &no_secrets, &progress);
            let image = runtime.block_on(progress::show("pulling", &progress, pull))?;
            crate::output::say!("pulled {} ({})", reference, image.id);
        }
        ImageCommand::List => print_table(&store.list()?),
        ImageCommand::Remove { reference } => {
            store.remove(&reference)?;
            crate::output::say!("removed {reference}");
        }
    }
    Ok(())
}

fn print_table(images: &[Image]) {
    crate::output::say!("{:<60} {:<14} {:>9}", "IMAGE", "ID", "SIZE");
    for image in images {
        let id = image
            .id
            .trim_start_matches("sha256:")
            .get(..12)
            .unwrap_or(&image.id);
        let size = format!("{:.1}MB", image.size as f64 / 1e6);
        let names = if image.tags.is_empty() {
            &image.digests
        } else {
            &image.tags
        };
        for name in names {
            crate::output::say!("{name:<60} {id:<14} {size:>9}");
        }
    }
}
