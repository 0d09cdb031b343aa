//! `skiff image`: the images of the cluster and of this machine.

mod import;
mod lend;
mod list;
mod login;
mod push;
pub mod remote;
mod source;
mod target;

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, api::ListParams};
use skiff_image::{ImageStore, Keyring, Progress, Survey};
use skiff_protocol::image::{Listed, Usage};

pub use self::target::open_store;
use self::{
    push::OwnNode,
    remote::Remote,
    source::Source,
    target::{Scope, Target},
};
use crate::{
    args::{ImageArgs, ImageCommand},
    choice::Choice,
    executor,
    join::NodeCredentials,
    kubeconfig,
    output::{amount, error_chain, say},
    paths::Paths,
    progress,
    settings::{GivenSettings, Layer, Record},
};

const API_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a subcommand.
pub fn run(choice: &Choice, args: &ImageArgs, given: &GivenSettings) -> Result<()> {
    let paths = &choice.paths;
    ensure!(
        !(args.local && choice.is_api_only()),
        "--local and --kubeconfig exclude each other"
    );
    let scope = Scope { choice, args };
    match &args.command {
        ImageCommand::Import {
            source, name, from, ..
        } => {
            if !choice.is_named_by_user()
                && let Some(name) = name
            {
                import::check_name(paths.base(), name)?;
            }
            // The engine is started first, because it needs the user's own namespaces.
            let source = Source::open(source, *from)?;
            scope.with_target(async |target| {
                let own = own_node(target, paths);
                import::run(target, own, source, name.as_deref()).await
            })
        }
        ImageCommand::Pull { reference } => {
            ensure!(
                !choice.is_api_only(),
                "`image pull` acts on this machine only, and takes no --kubeconfig"
            );
            // The pull has the node's settings, so it does not bypass a remembered --private-registry.
            let node = Record::effective(paths, given, false, Layer::new())?
                .settings
                .node;
            let store = open_store(paths, &node)?;
            let no_secrets = Keyring::default();
            let progress = Progress::default();
            let pull = store.pull_with(reference, &no_secrets, &progress);
            let image = executor::runtime()?.block_on(progress::show("pulling", &progress, pull))?;
            say!("pulled {} ({})", reference, image.id);
            Ok(())
        }
        ImageCommand::Login {
            lend: Some(scope), ..
        } => lend::lend(choice, scope),
        ImageCommand::Login {
            withdraw: Some(scope),
            ..
        } => lend::withdraw(choice, scope),
        ImageCommand::Login { print_token, .. } => {
            executor::runtime()?.block_on(async { login::run(&scope.connect().await?, *print_token).await })
        }
        ImageCommand::List => scope.with_target(async |target| list(target, paths, args.local).await),
        ImageCommand::Remove { reference } => {
            scope.with_target(async |target| remove(target, reference).await)
        }
        ImageCommand::Prune { all } => scope.with_target(async |target| prune(target, paths, *all).await),
    }
}

/// Returns this machine's node. An import does not depend on it, so unreadable credentials give `None`.
fn own_node(target: &Target, paths: &Paths) -> Option<OwnNode> {
    Some(OwnNode {
        store: target.store.clone()?,
        name: NodeCredentials::load(paths).ok()??.node,
    })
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
        list::print(&cluster?, &[]);
        return Ok(());
    };
    if let Err(error) = &cluster {
        eprintln!("skiff: listing this machine only: {}", error_chain(error));
    }
    list::print(&cluster.unwrap_or_default(), &store.list()?);
    Ok(())
}

async fn remove(target: &Target, reference: &str) -> Result<()> {
    // The local store comes first, because it refuses to remove the image of a running container.
    let mut was_found = match target.store.as_ref().map(|store| store.remove(reference)) {
        None | Some(Err(skiff_image::Error::NotFound { .. })) => false,
        Some(Ok(())) => true,
        Some(Err(error)) => return Err(error.into()),
    };
    let only_here =
        |reason: &anyhow::Error| eprintln!("skiff: removing from this machine only: {}", error_chain(reason));
    let mut place = " from this machine only";
    match &target.remote {
        Ok(remote) => match remove_from_cluster(remote, reference).await {
            Err(error) if was_found && matches!(remote::status(&error), Some(403 | 503)) => only_here(&error),
            removed => {
                was_found |= removed?;
                place = "";
            }
        },
        Err(reason) => only_here(reason),
    }
    ensure!(
        was_found,
        skiff_image::Error::NotFound {
            reference: reference.into()
        }
    );
    say!("removed {reference}{place}");
    Ok(())
}

/// Removes a name, or all names of an ID. Returns whether the cluster had any.
async fn remove_from_cluster(remote: &Remote, reference: &str) -> Result<bool> {
    let name = skiff_image::name(reference)?;
    // Only a listed name with a digest is removed; otherwise the registry would remove the tags of this
    // digest too.
    let has_name = |image: &Listed| image.names.contains(&name);
    if name.contains('@') && !remote::list(&remote.client).await?.iter().any(has_name) {
        return Ok(false);
    }
    let mut was_found = remote.remove(&name).await?;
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
    // The command prunes the local store itself, because this machine may have no running agent.
    if let Some(store) = &target.store {
        let (used, survey) = images_in_use(paths, store)
            .await
            .context("ask the cluster, which must be running, for the images of its pods")?;
        let own = store.prune(all, &used, &survey)?;
        pruned.images.extend(own.images);
        pruned.bytes += own.bytes;
    }
    for failure in &pruned.failures {
        eprintln!("skiff: warning: {failure}");
    }
    say!(
        "removed images: {}, {}",
        pruned.images.len(),
        amount(pruned.bytes)
    );
    Ok(())
}

/// Returns the images of this node's pods, and the cluster's answer about those in `store`. A pod between two
/// restarts has no mount that would show its image to be in use.
async fn images_in_use(paths: &Paths, store: &ImageStore) -> Result<(Vec<String>, Survey)> {
    let pending = store.survey()?;
    let Some(NodeCredentials { node, .. }) = NodeCredentials::load(paths)? else {
        // This machine is no node, so no cluster runs its images.
        return Ok((Vec::new(), pending.answered(Usage::default())));
    };
    let client = kubeconfig::node_client(paths).await?;
    let usage = remote::usage(&client, pending.query()).await?;
    let survey = pending.answered(usage);
    let pods = Api::<Pod>::all(client);
    let own = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = tokio::time::timeout(API_TIMEOUT, pods.list(&own)).await??;
    Ok((
        pods.iter().flat_map(skiff_node_agent::image_names).collect(),
        survey,
    ))
}
