//! Allocates the devices of a container that is about to be created.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_plugins::CallError;
use skiff_pod_spec::{
    pod::{self, Kind},
    quantity,
};
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    AllocationFileError, Devices, Edits, ResolveError, Watching,
    allocations::{Allocation, HeldDevices, PluginAllocation},
    edits::InvalidField,
    is_resource_name,
    plugin::{CALL_TIMEOUT, Connection, response::NVIDIA_KIND},
    state::Request,
};

/// How long an allocation waits for devices. The scheduler reuses those of a finished pod a moment before
/// they are released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason that a container has to wait for its devices.
#[derive(Debug, thiserror::Error)]
#[error("allocate {count} of {resource}")]
pub struct AllocateError {
    resource: String,
    count: usize,
    source: Cause,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    #[error("too few devices are healthy and free")]
    Exhausted,
    #[error("too few devices are healthy and free, and one is not allocatable: {0}")]
    Defective(String),
    #[error("its device plugin is not registered")]
    NoPlugin,
    #[error("its device plugin is busy with other containers")]
    Busy,
    #[error("call {0}")]
    Call(&'static str, #[source] CallError),
    #[error("the device plugin's response is empty")]
    EmptyResponse,
    #[error("the device plugin's response is malformed")]
    InvalidResponse(#[from] InvalidField),
    #[error("the device plugin chose {0}, which another container has")]
    Conflict(String),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error(transparent)]
    Save(#[from] AllocationFileError),
}

impl Devices {
    /// Gives a container the devices in its limits: the same ones again, if it had some. They stay with the
    /// pod until [`Self::release`], and are on disk when this returns. Resources that this node never offered
    /// are ignored.
    pub async fn allocate(&self, pod: &Pod, container: &Container) -> Result<Edits, AllocateError> {
        let mut edits = Edits::default();
        let limits = container
            .resources
            .iter()
            .flat_map(|all| all.limits.iter().flatten());
        let limits: Vec<_> = limits.filter(|(name, _)| is_resource_name(name)).collect();
        if limits.is_empty() {
            return Ok(edits);
        }
        self.read_cdi(Watching::No).await;
        let sequential = sequential(pod, &container.name);
        for (resource, amount) in limits {
            let count = quantity::value(amount)
                .and_then(|count| count.try_into().ok())
                .unwrap_or(usize::MAX);
            if count > 0 && self.0.state.borrow().allocations.resources.contains_key(resource) {
                let request = Request {
                    uid: pod::uid(pod),
                    container: &container.name,
                    resource,
                    count,
                    sequential: &sequential,
                };
                let allocated = self.allocate_soon(&request).await;
                edits.merge(allocated.map_err(|source| AllocateError {
                    resource: resource.clone(),
                    count,
                    source: self.with_defect(resource, source),
                })?);
            }
        }
        Ok(edits)
    }

    /// Returns whether a CDI file has NVIDIA GPUs.
    pub fn has_nvidia_gpus(&self) -> bool {
        !self.0.state.borrow().catalog.names_of(NVIDIA_KIND).is_empty()
    }

    /// Returns NVIDIA's driver and all its GPUs without allocating them, for the containers that manage them.
    pub async fn all_nvidia_gpus(&self) -> Result<Edits, ResolveError> {
        self.read_cdi(Watching::No).await;
        let catalog = Arc::clone(&self.0.state.borrow().catalog);
        catalog.resolve(&catalog.names_of(NVIDIA_KIND))
    }

    /// Adds the remedy to a shortage of a resource that has unusable devices.
    fn with_defect(&self, resource: &str, cause: Cause) -> Cause {
        match (cause, self.0.report.borrow().defects.get(resource)) {
            (Cause::Exhausted, Some(defect)) => Cause::Defective(defect.clone()),
            (cause, _) => cause,
        }
    }

    async fn allocate_soon(&self, request: &Request<'_>) -> Result<Edits, Cause> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let mut changes = self.0.state.subscribe();
            let outcome = self.allocate_now(request).await;
            let may_pass =
                matches!(outcome, Err(Cause::Exhausted | Cause::NoPlugin)) && Instant::now() < deadline;
            if !may_pass || timeout_at(deadline, changes.changed()).await.is_err() {
                let edits = outcome?;
                self.save().await?;
                return Ok(edits);
            }
        }
    }

    async fn allocate_now(&self, request: &Request<'_>) -> Result<Edits, Cause> {
        let (held, plugin) = {
            let state = self.0.state.borrow();
            let held = state
                .allocations
                .iter()
                .find(|(uid, allocation)| request.owns(uid, allocation));
            (
                held.map(|(_, allocation)| allocation.clone()),
                state
                    .plugins
                    .get(request.resource)
                    .map(|plugin| plugin.connection.clone().ok()),
            )
        };
        let (ids, edits) = match (held.map(|held| (held.devices, held.response)), &plugin) {
            (Some((HeldDevices::Plugin { ids, .. }, Some(response))), plugin) => {
                if response.needs_pre_start && !matches!(plugin, Some(Some(_))) {
                    return Err(Cause::NoPlugin);
                }
                (ids.clone(), self.accept(request, ids, response).await?)
            }
            (_, None) => return self.allocate_cdi(request),
            (held, Some(connection)) => {
                // A container keeps the CDI devices that it got before the plugin registered.
                if let Some((HeldDevices::Cdi(_), _)) = held
                    && let Ok(edits) = self.allocate_cdi(request)
                {
                    return Ok(edits);
                }
                self.ask_plugin(request, connection.as_ref().ok_or(Cause::NoPlugin)?)
                    .await?
            }
        };
        if let Some(Some(connection)) = plugin {
            connection.pre_start(ids).await?;
        }
        Ok(edits)
    }

    fn allocate_cdi(&self, request: &Request<'_>) -> Result<Edits, Cause> {
        let mut edits = None;
        self.0.state.send_if_modified(|state| {
            edits = state
                .allocate_cdi(request)
                .map(|names| state.catalog.resolve(&names));
            false
        });
        Ok(edits.ok_or(Cause::Exhausted)??)
    }

    async fn ask_plugin(
        &self,
        request: &Request<'_>,
        plugin: &Connection,
    ) -> Result<(Vec<String>, Edits), Cause> {
        let lock = self.0.resource_locks.lock(request.resource.to_owned());
        let _guard = timeout(CALL_TIMEOUT, lock).await.map_err(|_| Cause::Busy)?;
        let choice = self
            .0
            .state
            .borrow()
            .choose_ids(request)
            .ok_or(Cause::Exhausted)?;
        let ids = plugin.pick(choice, request.count).await?;
        let response = plugin.allocate(ids.clone()).await?;
        // The plugin may just have written the file that its response names.
        self.read_cdi(Watching::No).await;
        Ok((ids.clone(), self.accept(request, ids, response).await?))
    }

    /// Translates a plugin's response, and records it unless it has another container's device.
    async fn accept(
        &self,
        request: &Request<'_>,
        ids: Vec<String>,
        response: PluginAllocation,
    ) -> Result<Edits, Cause> {
        let catalog = Arc::clone(&self.0.state.borrow().catalog);
        let paths = self.0.paths.clone();
        let copy = response.message.clone();
        let translate = move || copy.edits(&catalog, &paths).map(|edits| (edits.nodes(), edits));
        let (nodes, edits) = self.0.files.run(translate).await?;
        let mut conflict = None;
        self.0.state.send_if_modified(|state| {
            conflict = state.conflict(request, &nodes);
            if conflict.is_none() {
                let allocation = Allocation {
                    response: Some(response),
                    ..request.allocation(HeldDevices::Plugin { ids, nodes })
                };
                state.allocations.record(request.uid, allocation);
            }
            false
        });
        conflict.map_or(Ok(edits), |device| Err(Cause::Conflict(device)))
    }
}

/// Returns the containers that end before the named one starts, or start after it has ended.
fn sequential(pod: &Pod, name: &str) -> Vec<String> {
    let all: Vec<_> = pod::each_container(pod).collect();
    let own = all
        .iter()
        .position(|(_, container)| container.name == name)
        .unwrap_or(all.len());
    let others = all
        .iter()
        .enumerate()
        .filter(|(at, _)| all[own.min(*at)].0 == Kind::Init);
    others.map(|(_, (_, container))| container.name.clone()).collect()
}
