//! Registers the plugins whose sockets are in `plugins_registry`, for as long as they are there.
//! Source: k8s.io/kubelet, `pkg/apis/pluginregistration/v1`.

use std::{
    collections::BTreeMap,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use skiff_host_paths::HostPaths;
use skiff_support::Backoff;
use skiff_support::chain;
use skiff_tasks::offload;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{info, warn};

use crate::{CallError, Client, DirWatch};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff of registration. Its first delay is short, because a socket appears before its plugin listens.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(60));
/// The most directory entries that one scan reads, which bounds tasks, connections and watches.
const MAX_ENTRIES: usize = 1024;

/// A plugin that asks to be registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plugin {
    /// The name of the driver or resource, not validated.
    pub name: String,
    /// The API versions that the plugin supports.
    pub versions: Vec<String>,
    /// The client for the plugin's service.
    pub client: Client,
    /// The plugin's socket in the registry, which distinguishes two instances of one name.
    pub registration: PathBuf,
}

/// The reason that a handler did not register a plugin. The plugin is told, and is tried again later.
pub type Refusal = Box<dyn std::error::Error + Send + Sync>;

/// Handles the plugins of one type. Calls for one socket never overlap, and are not cancelled.
pub trait Handler: Send + Sync {
    /// Returns the type of plugin that this handler takes, such as `CSIPlugin`.
    fn plugin_type(&self) -> &'static str;

    /// Validates the plugin and begins to use it.
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), Refusal>>;

    /// Stops using a registered plugin. Not called when the agent exits.
    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()>;
}

#[derive(prost::Message)]
struct PluginInfo {
    #[prost(string, tag = "1")]
    plugin_type: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    endpoint: String,
    #[prost(string, repeated, tag = "4")]
    supported_versions: Vec<String>,
}

#[derive(prost::Message)]
struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    plugin_registered: bool,
    #[prost(string, tag = "2")]
    error: String,
}

#[derive(Debug, thiserror::Error)]
enum RegistrationError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("plugins of type {0:?} are not supported")]
    UnknownType(String),
    #[error(transparent)]
    Refused(Refusal),
}

/// The inode and modification time of a socket. A new socket often reuses the inode.
type SocketId = (u64, i64, i64);

struct SocketTask {
    /// The socket's identity, and a guard that tells the task when the socket is gone. `None` from then on.
    present: Option<(SocketId, DropGuard)>,
    task: JoinHandle<()>,
}

struct Registry {
    paths: HostPaths,
    handlers: Vec<Arc<dyn Handler>>,
}

/// Follows the registry, from the moment that a pod first mounts the kubelet's directory. Never returns.
#[tracing::instrument(name = "plugin_registry", skip_all)]
pub async fn run(paths: HostPaths, handlers: Vec<Arc<dyn Handler>>) {
    paths.kubelet_used().cancelled().await;
    let dir = paths.kubelet().join("plugins_registry");
    let registry = Arc::new(Registry { paths, handlers });
    let mut tasks = BTreeMap::<PathBuf, SocketTask>::new();
    loop {
        let root = dir.clone();
        let (sockets, watch) = offload::on_path(&dir, move || scan(root)).await;
        tasks.retain(|path, known| {
            known.present.take_if(|(id, _)| sockets.get(path) != Some(id));
            !known.task.is_finished()
        });
        for (path, id) in sockets {
            if tasks.get(&path).is_some_and(|known| known.present.is_some()) {
                continue;
            }
            let previous = tasks.remove(&path);
            let gone = CancellationToken::new();
            let present = Some((id, gone.clone().drop_guard()));
            let registry = Arc::clone(&registry);
            let client = Client::new(&path);
            let task = tokio::spawn(async move {
                if let Some(previous) = previous {
                    let _ = previous.task.await;
                }
                registry.keep_registered(&client, &gone).await;
            });
            tasks.insert(path, SocketTask { present, task });
        }
        watch.changed().await;
    }
}

/// Finds the sockets in and below `root`, except hidden ones. Follows no link.
fn scan(root: PathBuf) -> (BTreeMap<PathBuf, SocketId>, DirWatch) {
    let mut sockets = BTreeMap::new();
    let mut watch = DirWatch::default();
    let mut dirs = vec![root];
    let mut budget = MAX_ENTRIES;
    while let Some(dir) = dirs.pop() {
        watch.add(&dir);
        // A plugin whose socket is not found is only deregistered, until a later scan finds it.
        let entries = dir
            .read_dir()
            .inspect_err(|error| tracing::debug!(?dir, %error, "cannot look for plugins"));
        for entry in entries.into_iter().flatten().flatten().take(budget) {
            budget -= 1;
            match entry.metadata() {
                _ if entry.file_name().as_encoded_bytes().starts_with(b".") => {}
                Ok(found) if found.is_dir() => dirs.push(entry.path()),
                Ok(found) if found.file_type().is_socket() => {
                    sockets.insert(entry.path(), (found.ino(), found.mtime(), found.mtime_nsec()));
                }
                _ => {}
            }
        }
    }
    if budget == 0 {
        warn!(
            limit = MAX_ENTRIES,
            "plugins_registry has too many entries; some plugins may be ignored"
        );
    }
    (sockets, watch)
}

impl Registry {
    #[tracing::instrument(name = "plugin", skip_all, fields(socket = ?client.socket()))]
    async fn keep_registered(&self, client: &Client, gone: &CancellationToken) {
        let mut backoff = RETRY;
        let mut logged = String::new();
        while !gone.is_cancelled() {
            match self.register(client).await {
                Ok((handler, plugin)) => {
                    info!(name = plugin.name, "plugin registered");
                    gone.cancelled().await;
                    handler.deregister(&plugin).await;
                    info!(name = plugin.name, "plugin deregistered");
                }
                Err(error) => {
                    let error = chain(&error);
                    if error != logged {
                        warn!(error, "failed to register a plugin");
                        logged = error;
                    }
                    gone.run_until_cancelled(tokio::time::sleep(backoff.next_delay()))
                        .await;
                }
            }
        }
    }

    async fn register(&self, client: &Client) -> Result<(&dyn Handler, Plugin), RegistrationError> {
        let info = client
            .call("/pluginregistration.Registration/GetInfo", &(), CALL_TIMEOUT)
            .await?;
        let outcome = self.offer(info, client.socket()).await;
        let status = RegistrationStatus {
            plugin_registered: outcome.is_ok(),
            error: outcome
                .as_ref()
                .err()
                .map(|error| chain(error))
                .unwrap_or_default(),
        };
        let method = "/pluginregistration.Registration/NotifyRegistrationStatus";
        let notified = client.call::<()>(method, &status, CALL_TIMEOUT).await;
        let (handler, plugin) = outcome?;
        if let Err(error) = notified {
            handler.deregister(&plugin).await;
            return Err(error.into());
        }
        Ok((handler, plugin))
    }

    async fn offer(
        &self,
        info: PluginInfo,
        socket: &Path,
    ) -> Result<(&dyn Handler, Plugin), RegistrationError> {
        let handler = self
            .handlers
            .iter()
            .find(|handler| handler.plugin_type() == info.plugin_type);
        let handler = handler.ok_or(RegistrationError::UnknownType(info.plugin_type))?;
        let endpoint = if info.endpoint.is_empty() {
            socket.to_owned()
        } else {
            let paths = self.paths.clone();
            let named = Path::new("/").join(info.endpoint);
            offload::on_path(socket, move || paths.locate(&named)).await
        };
        let plugin = Plugin {
            name: info.name,
            versions: info.supported_versions,
            client: Client::new(endpoint),
            registration: socket.to_owned(),
        };
        handler
            .register(&plugin)
            .await
            .map_err(RegistrationError::Refused)?;
        Ok((handler.as_ref(), plugin))
    }
}
