//! The requests of `ctr` and `crictl`, and their answers from the images of the node's cluster.

use std::{os::fd::BorrowedFd, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use skiff_image::{Keyring, Progress};

use crate::{
    cluster_lock::{ClusterLock, Mode},
    commands::image::open_store,
    executor,
    kind::cluster::Cluster,
    node, private_registry,
    settings::{FixedSettings, NodeArgs},
    topology::{Node, NodeId, State},
};

#[derive(Serialize, Deserialize)]
pub enum Request {
    List,
    /// The answer is empty if there is no such image.
    Find(String),
    /// Imports the archive that comes with the request.
    Import {
        name: Option<String>,
    },
    Pull(String),
    Tag {
        source: String,
        target: String,
        replaces: bool,
    },
    Remove(String),
}

#[derive(Serialize, Deserialize)]
pub struct Image {
    pub id: String,
    pub tags: Vec<String>,
    pub digests: Vec<String>,
    pub size: u64,
}

impl From<skiff_image::Image> for Image {
    fn from(image: skiff_image::Image) -> Self {
        Self {
            id: image.id,
            tags: image.tags,
            digests: image.digests,
            size: image.size,
        }
    }
}

/// Carries out a request on the machine, in a process that has one thread and ends afterwards.
pub fn answer(
    cluster: &Cluster,
    node: NodeId,
    request: &Request,
    archive: Option<BorrowedFd<'_>>,
) -> Result<Vec<Image>> {
    // All nodes share the store of the first.
    let store = || open_store(&cluster.paths, &NodeArgs::default());
    // A cluster that is deleted meanwhile must not get its directories back.
    let lock = || {
        let lock = ClusterLock::take(&cluster.paths.data, Mode::Shared)?;
        ensure!(cluster.exists()?, "the cluster has been deleted");
        Ok(lock)
    };
    let images = match request {
        Request::List => {
            let _lock = lock()?;
            store()?.list()?
        }
        Request::Find(reference) => {
            let _lock = lock()?;
            Vec::from_iter(store()?.find(reference)?)
        }
        Request::Import { name } => {
            let archive = archive
                .context("the request has no archive")?
                .try_clone_to_owned()?;
            let name = name.as_ref().map(|name| format!("--name={name}"));
            let arguments = ["import", "-"].into_iter().chain(name.as_deref());
            let report = run(cluster, arguments, archive.into())?;
            let _lock = lock()?;
            let store = store()?;
            let names = report.lines().filter_map(|line| line.strip_prefix("imported "));
            names
                .filter_map(|name| store.find(name).transpose())
                .collect::<Result<_, _>>()?
        }
        Request::Pull(reference) => {
            let _lock = lock()?;
            vec![pull(cluster, node, reference)?]
        }
        Request::Tag {
            source,
            target,
            replaces,
        } => {
            let _lock = lock()?;
            let store = store()?;
            ensure!(
                *replaces || store.find(target)?.is_none(),
                "image {target:?}: already exists"
            );
            vec![store.tag(source, target)?]
        }
        Request::Remove(reference) => {
            run(cluster, ["remove", "--", reference], Stdio::null())?;
            Vec::new()
        }
    };
    Ok(images.into_iter().map(Image::from).collect())
}

/// Pulls as a pod of the node would. `skiff image pull` would lend the user's logins to a program in the
/// node, which a pod may have replaced.
fn pull(cluster: &Cluster, id: NodeId, reference: &str) -> Result<skiff_image::Image> {
    let state = State::load(&cluster.paths)?.context("the cluster is down")?;
    let settings = state.settings()?.node;
    let paths = Node::new(&cluster.paths, id).paths;
    let mut config = node::agent_config(&paths, &settings, &FixedSettings::default());
    config.registries = private_registry::read(settings.private_registry.as_deref())?;
    let store = skiff_node_agent::open_images_of_machine(&config)?;
    let no_secrets = Keyring::default();
    let progress = Progress::default();
    Ok(executor::runtime()?.block_on(store.pull_with(reference, &no_secrets, &progress))?)
}

/// Runs `skiff image`, and returns its output.
fn run<'a>(cluster: &Cluster, arguments: impl IntoIterator<Item = &'a str>, input: Stdio) -> Result<String> {
    let mut command = cluster.skiff();
    command
        .arg("image")
        .args(arguments)
        .stdin(input)
        .stdout(Stdio::piped());
    crate::process::stdout_of(&command.output().context("run skiff")?)
}
