//! Reports the health of the devices that a pod has from device plugins, for its status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceHealth, ResourceStatus};
use tokio::sync::watch;

use crate::{Devices, allocations::HeldDevices, state::State};

/// The `allocatedResourcesStatus` of a pod's containers, by container name.
pub type DeviceHealth = BTreeMap<String, Vec<ResourceStatus>>;

/// Follows the health of one pod's devices.
pub struct HealthWatch {
    state: watch::Receiver<State>,
    has_devices: bool,
}

impl Devices {
    /// Returns a watch for one pod.
    pub fn watch_health(&self) -> HealthWatch {
        HealthWatch {
            state: self.0.state.subscribe(),
            has_devices: false,
        }
    }
}

impl HealthWatch {
    /// Returns the health of the pod's devices, or `None` if it holds none.
    pub fn read(&mut self, uid: &str) -> Option<DeviceHealth> {
        let health = pod_health(&self.state.borrow_and_update(), uid);
        self.has_devices = !health.is_empty();
        self.has_devices.then_some(health)
    }

    /// Waits until the result of the last [`Self::read`] may be outdated. A pod without devices waits for
    /// ever, and so costs nothing.
    pub async fn changed(&mut self) {
        if !self.has_devices || self.state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn pod_health(state: &State, uid: &str) -> DeviceHealth {
    let mut health = DeviceHealth::new();
    for allocation in state.allocations.pods.get(uid).into_iter().flatten() {
        let HeldDevices::Plugin { ids, .. } = &allocation.devices else {
            continue;
        };
        let plugin = state.plugins.get(&allocation.resource);
        let describe = |id: &String| {
            let health = match plugin.and_then(|plugin| plugin.devices.get(id)) {
                Some(true) => "Healthy",
                Some(false) => "Unhealthy",
                None => "Unknown",
            };
            ResourceHealth {
                resource_id: id.clone(),
                health: Some(health.to_owned()),
                ..ResourceHealth::default()
            }
        };
        let statuses = health.entry(allocation.container.clone()).or_default();
        statuses.push(ResourceStatus {
            name: allocation.resource.clone(),
            resources: Some(ids.iter().map(describe).collect()),
        });
    }
    health
}
