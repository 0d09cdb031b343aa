//! `skiff image`: the images of this node.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    os::fd::{AsFd as _, OwnedFd},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, api::ListParams};
use rustix::event::{PollFd, PollFlags, poll};
use skiff_image::{Image, ImageStore, Keyring, Progress};

use crate::{
    cli::{Engine, ImageArgs, ImageCommand},
    cluster::{self, FixedSettings},
    commands::server,
    join::NodeCredentials,
    kubeconfig,
    output::{amount, say},
    paths::Paths,
    progress,
};

const API_TIMEOUT: Duration = Duration::from_secs(30);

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
    let open = || skiff_node_agent::open_images(&config);
    match &args.command {
        ImageCommand::Import {
            source, name, from, ..
        } => {
            // Both need the user's own namespaces.
            let (source, skiff) = (Source::open(source, *from)?, paths.command());
            let store = open()?;
            source.import(&store, name.as_deref())?;
            if let count @ 1.. = store.count_dangling()? {
                eprintln!("skiff: replaced images: {count}; `{skiff} image prune` removes them");
            }
        }
        ImageCommand::Pull { reference } => {
            let (store, no_secrets, progress) = (open()?, Keyring::default(), Progress::default());
            let pull = store.pull_with(reference, &no_secrets, &progress);
            let image = server::runtime()?.block_on(progress::show("pulling", &progress, pull))?;
            say!("pulled {} ({})", reference, image.id);
        }
        ImageCommand::List => print_table(&open()?.list()?),
        ImageCommand::Remove { reference } => {
            open()?.remove(reference)?;
            say!("removed {reference}");
        }
        ImageCommand::Prune { all } => {
            let store = open()?;
            let used = server::runtime()?.block_on(images_of_pods(paths));
            let used = used.context("ask the cluster, which must be running, for the images of its pods")?;
            let (count, bytes) = store.prune(*all, &used)?;
            say!("removed images: {count}, {}", amount(bytes));
        }
    }
    Ok(())
}

/// The input of an import.
#[derive(Default)]
struct Source {
    path: PathBuf,
    stream: Option<File>,
    /// The engine that writes the stream.
    engine: Option<Child>,
    /// The name as the user knows it. podman's archive has it with `localhost/` in front.
    name: Option<String>,
}

impl Source {
    fn open(path: &Path, engine: Option<Engine>) -> Result<Self> {
        let mut source = Self {
            path: path.to_owned(),
            ..Self::default()
        };
        if let Some(engine) = engine {
            let mut save = Command::new(engine.program());
            save.args(["save", "--"])
                .arg(path)
                .stdin(Stdio::null())
                .stdout(Stdio::piped());
            let mut child = save
                .spawn()
                .with_context(|| format!("run {}", engine.program()))?;
            let pipe = OwnedFd::from(child.stdout.take().context("read the engine's output")?);
            let mut output = [PollFd::new(&pipe, PollFlags::IN)];
            poll(&mut output, None)?;
            if !output[0].revents().contains(PollFlags::IN) {
                bail!("`{} save` wrote nothing ({})", engine.program(), child.wait()?);
            }
            (source.stream, source.engine) = (Some(pipe.into()), Some(child));
            source.name = path.to_str().filter(|name| !is_id(name)).map(str::to_owned);
        } else if path == Path::new("-") {
            ensure!(
                !io::stdin().is_terminal(),
                "standard input is a terminal; pipe an archive into this command"
            );
            source.stream = Some(io::stdin().as_fd().try_clone_to_owned()?.into());
        } else {
            source.path = std::path::absolute(path)?;
        }
        Ok(source)
    }

    fn import(self, store: &ImageStore, name: Option<&str>) -> Result<()> {
        let (name, progress) = (name.or(self.name.as_deref()), Progress::default());
        let import = store.import_with(&self.path, self.stream, name, &progress);
        let imported = server::runtime()?.block_on(progress::show("importing", &progress, import));
        // The digests have shown whether its output was complete.
        let _ = self.engine.map(|mut engine| engine.wait());
        for image in imported? {
            let given = image.tags.iter().chain(&image.digests).next();
            say!("imported {}", name.unwrap_or(given.unwrap_or(&image.id)));
        }
        Ok(())
    }
}

fn is_id(name: &str) -> bool {
    let hex = name.trim_start_matches("sha256:");
    hex.len() >= 12 && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the images of this node's pods. A pod between two restarts has no mount that would show its image to be in use.
async fn images_of_pods(paths: &Paths) -> Result<Vec<String>> {
    let Some(NodeCredentials { node, .. }) = NodeCredentials::load(paths)? else {
        return Ok(Vec::new());
    };
    let pods = Api::<Pod>::all(kubeconfig::node_client(paths).await?);
    let own = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = tokio::time::timeout(API_TIMEOUT, pods.list(&own)).await??;
    Ok(pods.iter().flat_map(skiff_node_agent::image_names).collect())
}

fn print_table(images: &[Image]) {
    say!("{:<60} {:<14} {:>9}", "IMAGE", "ID", "SIZE");
    let unnamed = vec!["<none>".to_owned()];
    for image in images {
        let id = image
            .id
            .trim_start_matches("sha256:")
            .get(..12)
            .unwrap_or(&image.id);
        let size = format!("{:.1}MB", image.size as f64 / 1e6);
        let names = [&image.tags, &image.digests]
            .into_iter()
            .find(|names| !names.is_empty());
        for name in names.unwrap_or(&unnamed) {
            say!("{name:<60} {id:<14} {size:>9}");
        }
    }
}
