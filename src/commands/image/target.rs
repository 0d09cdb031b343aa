//! Decides whether an image command acts on a cluster, on this machine's store, or on both.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use skiff_image::ImageStore;

use super::remote::Remote;
use crate::{
    args::{ImageArgs, ImageCommand},
    choice::{Choice, Client},
    executor,
    kubeconfig::Servers,
    node,
    paths::Paths,
    settings::{FixedSettings, NodeArgs},
};

/// The cluster and the store that a command acts on. At least one of them is present.
pub struct Target {
    /// The cluster, or the reason to leave it out.
    pub remote: Result<Remote>,
    /// This machine's store, unless the machine is only a client.
    pub store: Option<ImageStore>,
    /// Whether the cluster is that of this machine's server.
    pub is_server: bool,
}

/// The inputs from which the [`Target`] is chosen.
pub struct Scope<'a> {
    pub choice: &'a Choice,
    pub args: &'a ImageArgs,
}

impl Scope<'_> {
    fn is_member(&self) -> bool {
        let paths = &self.choice.paths;
        !self.choice.is_api_only() && (paths.is_server() || paths.node_kubeconfig().exists())
    }

    async fn choose(&self) -> Result<Servers> {
        let Self { choice, args } = *self;
        ensure!(!args.local, "--local was given");
        let deletes = matches!(
            args.command,
            ImageCommand::Remove { .. } | ImageCommand::Prune { .. }
        );
        ensure!(
            !deletes || self.is_member() || choice.is_api_only(),
            "it belongs to no cluster, and --kubeconfig names none"
        );
        choice.servers(Client::Images).await
    }

    pub async fn connect(&self) -> Result<Remote> {
        Remote::connect(self.choose().await?).await
    }

    pub fn with_target(&self, act: impl AsyncFnOnce(&Target) -> Result<()>) -> Result<()> {
        let is_member = self.is_member();
        let paths = &self.choice.paths;
        // The store opens only in a process with a single thread, so the choice of the cluster has a runtime
        // of its own.
        let servers = single_threaded(self.choose())?;
        let is_local = is_member || servers.is_err() && !self.choice.is_api_only();
        let store = if is_local {
            Some(open_store(paths, &NodeArgs::default())?)
        } else {
            None
        };
        executor::runtime()?.block_on(async {
            let remote = match async { Remote::connect(servers?).await }.await {
                Err(error) if !is_local => {
                    return Err(error).context("use the cluster (--local leaves it out)");
                }
                remote => remote,
            };
            let is_server = is_member && paths.is_server();
            act(&Target {
                remote,
                store,
                is_server,
            })
            .await
        })
    }
}

/// Opens the agent's store, whether or not the agent runs. For an ordinary user it enters the agent's user
/// namespace, where the owners of the layers' files are mapped. Only a pull depends on `settings`.
pub fn open_store(paths: &Paths, settings: &NodeArgs) -> Result<ImageStore> {
    paths.create()?;
    // The image store does not depend on the cluster's address ranges.
    let mut config = node::agent_config(paths, settings, &FixedSettings::default());
    config.registries = crate::private_registry::read(settings.private_registry.as_deref())?;
    if crate::process::is_running(&paths.run, "monitor") {
        config.image_cache = node::image_cache::from_environment()?;
    }
    skiff_node_agent::open_images(&config)
}

/// Runs a future, and returns when the threads that resolved host names for it have left the process.
fn single_threaded<T>(work: impl Future<Output = T>) -> Result<T> {
    let done = executor::local_runtime()?.block_on(work);
    // Joining a thread returns a moment before the kernel has removed it.
    let deadline = std::time::Instant::now() + Duration::from_secs(1);
    while skiff_sys::process::thread_count()? > 1 && std::time::Instant::now() < deadline {
        std::thread::yield_now();
    }
    Ok(done)
}
