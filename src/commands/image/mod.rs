//! `skiff image`: the images of the cluster and of this machine.

mod import;
mod list;
mod login;
mod push;
pub mod remote;
mod source;

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, api::ListParams};
use skiff_image::{ImageStore, Keyring, Progress};

use self::{remote::Remote, source::Source};
use crate::{
    cli::{ImageArgs, ImageCommand},
    cluster::{self, FixedSettings},
    commands::server,
    join::NodeCredentials,
    kubeconfig,
    output::{amount, error_chain, say},
    paths::Paths,
    progress,
};

const API_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a subcommand.
pub fn run(paths: &Paths, args: &ImageArgs) -> Result<()> {
    ensure!(
        !(args.local && args.kubeconfig.is_some()),
        "--local and --kubeconfig exclude each other"
    );
    match &args.command {
        ImageCommand::Import {
            source, name, from, ..
        } => {
            // An engine needs the user's own namespaces.
            let source = Source::open(source, *from)?;
            with_target(paths, args, async |target| {
                import::run(target, source, name.as_deref()).await
            })
        }
        ImageCommand::Pull { reference } => {
            ensure!(
                args.kubeconfig.is_none(),
                "`image pull` acts on this machine only, and takes no --kubeconfig"
            );
            let (store, no_secrets, progress) =
                (open_store(paths, args)?, Keyring::default(), Progress::default());
            let pull = store.pull_with(reference, &no_secrets, &progress);
            let image = server::runtime()?.block_on(progress::show("pulling", &progress, pull))?;
            say!("pulled {} ({})", reference, image.id);
            Ok(())
        }
        ImageCommand::Login { print_token } => server::runtime()?
            .block_on(async { login::run(&connect(paths, args).await?, *print_token).await }),
        ImageCommand::List => with_target(paths, args, async |target| list(target, paths, args.local).await),
        ImageCommand::Remove { reference } => {
            with_target(paths, args, async |target| remove(target, reference).await)
        }
        ImageCommand::Prune { all } => {
            with_target(paths, args, async |target| prune(target, paths, *all).await)
        }
    }
}

/// The places that a command acts on. It has at least one.
struct Target {
    /// The cluster, or the reason to leave it out.
    remote: Result<Remote>,
    /// This machine's store, unless the machine is only a client.
    store: Option<ImageStore>,
    /// Whether the cluster is that of this machine's server.
    is_server: bool,
    /// See [`Paths::command`].
    command: String,
}

async fn connect(paths: &Paths, args: &ImageArgs) -> Result<Remote> {
    ensure!(!args.local, "--local was given");
    Remote::connect(paths, args.kubeconfig.as_deref()).await
}

fn with_target(paths: &Paths, args: &ImageArgs, act: impl AsyncFnOnce(&Target) -> Result<()>) -> Result<()> {
    let (is_own, command) = (args.kubeconfig.is_none(), paths.command());
    let is_server = is_own && paths.admin_kubeconfig().exists() && !paths.is_node_only();
    let is_member = is_server || is_own && paths.node_kubeconfig().exists();
    // The store opens only in a process with a single thread, so this question has a runtime of its own.
    let refusal = match is_own && !is_member {
        true => single_threaded(connect(paths, args))?.err(),
        false => None,
    };
    let store = (is_member || refusal.is_some())
        .then(|| open_store(paths, args))
        .transpose()?;
    server::runtime()?.block_on(async {
        let remote = match refusal {
            Some(refusal) => Err(refusal),
            None if store.is_none() => Ok(connect(paths, args).await?),
            None => connect(paths, args).await,
        };
        act(&Target {
            remote,
            store,
            is_server,
            command,
        })
        .await
    })
}

/// Runs a future, and returns when the threads that resolved host names for it have left the process.
fn single_threaded<T>(work: impl Future<Output = T>) -> Result<T> {
    let done = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work);
    // A join returns a moment before the kernel has removed the thread.
    let deadline = std::time::Instant::now() + Duration::from_secs(1);
    while std::fs::read_dir("/proc/self/task")?.count() > 1 && std::time::Instant::now() < deadline {
        std::thread::yield_now();
    }
    Ok(done)
}

/// Opens the agent's store, whether or not the agent runs. For an ordinary user it enters the agent's user namespace, where the
/// owners of the layers' files are mapped.
fn open_store(paths: &Paths, args: &ImageArgs) -> Result<ImageStore> {
    paths.create()?;
    let node = crate::cli::NodeArgs {
        insecure_registry: args.insecure_registry.clone(),
        registry_mirror: args.registry_mirror.clone(),
        ..Default::default()
    };
    // The image store does not depend on the cluster's address ranges.
    skiff_node_agent::open_images(&cluster::agent_config(paths, &node, &FixedSettings::default()))
}

async fn list(target: &Target, paths: &Paths, is_local: bool) -> Result<()> {
    let cluster = match &target.remote {
        _ if is_local => Ok(Vec::new()),
        _ if target.store.is_some() && paths.is_node_only() => {
            async { remote::list(&kubeconfig::node_client(paths).await?).await }.await
        }
        Ok(remote) => remote::list(&remote.client).await,
        Err(reason) => Err(anyhow!(error_chain(reason))),
    };
    let Some(store) = &target.store else {
        return cluster.map(|cluster| list::print(&cluster, &[]));
    };
    if let Err(error) = &cluster {
        eprintln!("skiff: listing this machine only: {}", error_chain(error));
    }
    list::print(&cluster.unwrap_or_default(), &store.list()?);
    Ok(())
}

async fn remove(target: &Target, reference: &str) -> Result<()> {
    // First here, where a running container refuses it.
    let mut was_found = match target.store.as_ref().map(|store| store.remove(reference)) {
        None | Some(Err(skiff_image::Error::NotFound { .. })) => false,
        Some(removed) => removed.map(|()| true)?,
    };
    let only_here =
        |reason: &anyhow::Error| eprintln!("skiff: removing from this machine only: {}", error_chain(reason));
    match &target.remote {
        Ok(remote) => match remove_from_cluster(remote, reference).await {
            Err(error) if was_found && matches!(remote::status(&error), Some(403 | 503)) => only_here(&error),
            removed => was_found |= removed?,
        },
        Err(reason) => only_here(reason),
    }
    ensure!(
        was_found,
        skiff_image::Error::NotFound {
            reference: reference.into()
        }
    );
    say!("removed {reference}");
    Ok(())
}

/// Removes a name, or all names of an ID. Returns whether the cluster had any.
async fn remove_from_cluster(remote: &Remote, reference: &str) -> Result<bool> {
    let mut was_found = remote.remove(&skiff_image::name(reference)?).await?;
    if !was_found && source::is_id(reference) {
        let prefix = format!("sha256:{}", reference.trim_start_matches("sha256:"));
        let mut images = remote::list(&remote.client).await?;
        images.retain(|image| image.id.starts_with(&prefix));
        ensure!(
            images.iter().all(|image| image.id == images[0].id),
            "several images' IDs start with {reference}"
        );
        for name in images.iter().flat_map(|image| &image.names) {
            was_found |= remote.remove(name).await?;
        }
    }
    Ok(was_found)
}

async fn prune(target: &Target, paths: &Paths, all: bool) -> Result<()> {
    let mut pruned = match &target.remote {
        Ok(remote) => remote.prune(all).await?,
        Err(reason) => {
            eprintln!("skiff: pruning this machine only: {}", error_chain(reason));
            Default::default()
        }
    };
    // This machine may have no running agent.
    if let Some(store) = &target.store {
        let used = images_of_pods(paths).await;
        let own = store.prune(
            all,
            &used.context("ask the cluster, which must be running, for the images of its pods")?,
        )?;
        pruned.images.extend(own.images);
        pruned.bytes += own.bytes;
    }
    pruned
        .failures
        .iter()
        .for_each(|failure| eprintln!("skiff: warning: {failure}"));
    say!(
        "removed images: {}, {}",
        pruned.images.len(),
        amount(pruned.bytes)
    );
    Ok(())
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
