//! Device plugins: their registration, their lists of devices, and the calls for a container.

pub(crate) mod api;
pub(crate) mod response;
mod socket;

use std::{path::Path, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use prost::Message;
use skiff_plugins::{CallError, Client, Handler, Plugin, Refusal};
use skiff_support::Backoff;
use skiff_support::chain;
use skiff_tasks::offload;
use tokio::{sync::Semaphore, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{
    Devices,
    allocate::Cause,
    allocations::PluginAllocation,
    is_resource_name,
    state::{Choice, PluginState, State},
};

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// Retries of the first call, over about 6 s: a plugin may register before it listens.
const CONNECT_RETRIES: u32 = 7;
const MAX_PLUGINS: usize = 256;
/// The limit of concurrent connections to `kubelet.sock`.
const MAX_CONNECTIONS: usize = 64;

/// The way in which a plugin has registered.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    /// By a call to `kubelet.sock`. The plugin is lost when its stream of devices ends.
    KubeletSocket,
    /// By a socket in the plugin registry. The plugin stays responsible until that socket is removed.
    Registry,
}

#[derive(Debug, thiserror::Error)]
enum RegisterError {
    #[error("the device plugin API versions {0:?} are not supported; this node has v1beta1")]
    Version(Vec<String>),
    #[error("the resource name {0:?} is invalid; use a name such as example.com/device")]
    Name(String),
    #[error("the endpoint {0:?} is not in the device-plugins directory")]
    Endpoint(String),
    #[error("this node already has {MAX_PLUGINS} device plugins")]
    TooMany,
    #[error("decode the request")]
    Decode(#[from] prost::DecodeError),
    #[error("get the device plugin's options")]
    Options(#[from] CallError),
}

/// A registered plugin.
pub(crate) struct Connection {
    client: Client,
    options: api::Options,
    /// Cancelled when the plugin is deregistered or replaced.
    ended: CancellationToken,
}

impl Connection {
    async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<R, Cause> {
        self.client
            .call(method, request, CALL_TIMEOUT)
            .await
            .map_err(|error| Cause::Call(method, error))
    }

    /// Picks `count` IDs, by the plugin's preference as far as that names free ones.
    pub async fn pick(
        &self,
        Choice { reused, mut free }: Choice<String>,
        count: usize,
    ) -> Result<Vec<String>, Cause> {
        if self.options.get_preferred_allocation_available && reused.len() < count {
            let containers = vec![api::PreferenceRequest {
                available: [&reused[..], &free].concat(),
                must_include: reused.clone(),
                size: count.try_into().unwrap_or(i32::MAX),
            }];
            let request = api::PreferenceRequests { containers };
            let response: api::IdsByContainer = self
                .call("/v1beta1.DevicePlugin/GetPreferredAllocation", &request)
                .await?;
            let preferred: std::collections::BTreeSet<_> =
                response.containers.into_iter().flat_map(|one| one.ids).collect();
            free.sort_by_key(|id| !preferred.contains(id));
        }
        Ok(reused.into_iter().chain(free).take(count).collect())
    }

    pub async fn allocate(&self, ids: Vec<String>) -> Result<PluginAllocation, Cause> {
        let request = api::IdsByContainer {
            containers: vec![api::Ids { ids }],
        };
        let response: api::Responses = self.call("/v1beta1.DevicePlugin/Allocate", &request).await?;
        Ok(PluginAllocation {
            message: response
                .containers
                .into_iter()
                .next()
                .ok_or(Cause::EmptyResponse)?,
            needs_pre_start: self.options.pre_start_required,
        })
    }

    pub async fn pre_start(&self, ids: Vec<String>) -> Result<(), Cause> {
        if !self.options.pre_start_required {
            return Ok(());
        }
        self.call("/v1beta1.DevicePlugin/PreStartContainer", &api::Ids { ids })
            .await
    }

    /// Returns the state of this plugin's resource, unless another plugin has replaced this one.
    fn state<'a>(self: &Arc<Self>, state: &'a mut State) -> Option<&'a mut PluginState> {
        state.plugins.values_mut().find(|plugin| {
            plugin
                .connection
                .as_ref()
                .is_ok_and(|current| Arc::ptr_eq(current, self))
        })
    }
}

/// Serves `kubelet.sock`, from the moment that a pod first mounts the kubelet's directory.
#[tracing::instrument(name = "kubelet_socket", skip_all)]
pub(crate) async fn serve(devices: Devices) {
    devices.0.paths.kubelet_used().cancelled().await;
    let dir = devices.0.paths.kubelet().join("device-plugins");
    let mut backoff = RETRY;
    let listener = loop {
        let own = dir.clone();
        match offload::on_path(&dir, move || socket::listen(&own)).await {
            Ok(listener) => break listener,
            Err(error) => warn!(%error, ?dir, "failed to listen for device plugins"),
        }
        sleep(backoff.next_delay()).await;
    };
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::debug!(%error, "failed to accept the connection of a device plugin");
                sleep(backoff.next_delay()).await;
                continue;
            }
        };
        let devices = devices.clone();
        let dir = dir.clone();
        tokio::spawn(async move {
            let _permit = permit;
            // A plugin whose registration breaks off sees the closed connection, and tries again.
            let _ = tokio::time::timeout(2 * CALL_TIMEOUT, devices.serve_connection(stream, &dir)).await;
        });
    }
}

impl Devices {
    async fn serve_connection(&self, stream: tokio::net::UnixStream, dir: &Path) -> std::io::Result<()> {
        let mut server = socket::Server::greet(stream).await?;
        loop {
            let (call, message) = server.next_call().await?;
            let error = self
                .register_endpoint(&message, dir)
                .await
                .err()
                .map(|error| chain(&error));
            if let Some(error) = &error {
                warn!(error, "refused a device plugin");
            }
            server.respond(call, error.as_deref()).await?;
        }
    }

    async fn register_endpoint(&self, message: &[u8], dir: &Path) -> Result<(), RegisterError> {
        let request = api::RegisterRequest::decode(message)?;
        if request.endpoint.split('/').any(|part| part == "..") {
            return Err(RegisterError::Endpoint(request.endpoint));
        }
        let client = Client::new(dir.join(request.endpoint.trim_start_matches('/')));
        self.connect(
            request.resource_name,
            vec![request.version],
            client,
            Origin::KubeletSocket,
        )
        .await
    }

    /// Makes a plugin responsible for a resource.
    async fn connect(
        &self,
        resource: String,
        versions: Vec<String>,
        client: Client,
        origin: Origin,
    ) -> Result<(), RegisterError> {
        if !versions.iter().any(|version| version == api::VERSION) {
            return Err(RegisterError::Version(versions));
        }
        if !is_resource_name(&resource) {
            return Err(RegisterError::Name(resource));
        }
        if self
            .0
            .state
            .borrow()
            .plugins
            .keys()
            .filter(|name| **name != resource)
            .count()
            >= MAX_PLUGINS
        {
            return Err(RegisterError::TooMany);
        }
        let mut backoff = RETRY;
        let options = loop {
            match client
                .call("/v1beta1.DevicePlugin/GetDevicePluginOptions", &(), CALL_TIMEOUT)
                .await
            {
                Err(CallError::Connect { .. }) if backoff.failures() < CONNECT_RETRIES => {}
                outcome => break outcome?,
            }
            sleep(backoff.next_delay()).await;
        };
        let connection = Arc::new(Connection {
            client,
            options,
            ended: CancellationToken::new(),
        });
        info!(resource, "device plugin registered");
        // The last capacity is kept until the plugin's first list, because with 0 the node would reject pods
        // that are already scheduled.
        let capacity = self
            .0
            .report
            .borrow()
            .resources
            .get(&resource)
            .map_or(0, |count| count.capacity);
        self.update(|state| {
            let plugin = PluginState {
                connection: Ok(Arc::clone(&connection)),
                ..PluginState::lost(capacity)
            };
            if let Some(Ok(replaced)) = state
                .plugins
                .insert(resource.clone(), plugin)
                .map(|old| old.connection)
            {
                replaced.ended.cancel();
            }
        });
        tokio::spawn(self.clone().follow(resource, connection, origin));
        Ok(())
    }

    #[tracing::instrument(name = "device_plugin", skip_all, fields(%resource))]
    async fn follow(self, resource: String, connection: Arc<Connection>, origin: Origin) {
        let mut backoff = RETRY;
        while let Some(outcome) = connection
            .ended
            .run_until_cancelled(self.list_and_watch(&connection))
            .await
        {
            if backoff.failures() == 0 {
                warn!(
                    error = outcome.err().map(|error| chain(&error)),
                    "lost a device plugin"
                );
            }
            if origin == Origin::KubeletSocket {
                break;
            }
            self.update_plugin(&connection, PluginState::mark_unhealthy);
            connection
                .ended
                .run_until_cancelled(sleep(backoff.next_delay()))
                .await;
        }
        self.update_plugin(&connection, |plugin| {
            plugin.connection = Err(std::time::Instant::now());
            plugin.mark_unhealthy();
        });
    }

    async fn list_and_watch(&self, connection: &Arc<Connection>) -> Result<(), CallError> {
        let mut lists = connection
            .client
            .stream("/v1beta1.DevicePlugin/ListAndWatch", &())
            .await?;
        while let Some(api::DeviceList { devices }) = lists.next().await? {
            self.update_plugin(connection, |plugin| {
                plugin.devices = devices
                    .into_iter()
                    .map(|device| (device.id, device.health == "Healthy"))
                    .collect();
                plugin.capacity = plugin.devices.len();
            });
            self.save_or_warn().await;
        }
        Ok(())
    }

    fn update_plugin(&self, connection: &Arc<Connection>, change: impl FnOnce(&mut PluginState)) {
        self.update(|state| {
            if let Some(plugin) = connection.state(state) {
                change(plugin);
            }
        });
    }
}

impl Handler for Devices {
    fn plugin_type(&self) -> &'static str {
        "DevicePlugin"
    }

    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let Plugin {
                name,
                versions,
                client,
                ..
            } = plugin.clone();
            Ok(self.connect(name, versions, client, Origin::Registry).await?)
        })
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(PluginState {
                connection: Ok(connection),
                ..
            }) = self.0.state.borrow().plugins.get(&plugin.name)
                && connection.client == plugin.client
            {
                connection.ended.cancel();
            }
        })
    }
}
