//! The devices that exist and their holders, and the choice among them. No I/O.
//!
//! A resource belongs to its plugin if it has one, and otherwise to the CDI files.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    allocations::{Allocation, Allocations, HeldDevices, Nodes},
    cdi::{Catalog, PhysicalDevice},
    plugin::Connection,
};

/// A resource waits this long for its plugin to return, as under the kubelet.
const PLUGIN_GRACE: Duration = Duration::from_secs(300);

/// The size of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The number of devices.
    pub capacity: usize,
    /// The number of healthy devices, allocated or not.
    pub allocatable: usize,
}

/// The devices as the Node shows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Every resource that this node has ever offered.
    pub resources: BTreeMap<String, Count>,
    /// Messages for the administrator.
    pub problems: BTreeSet<String>,
    /// For each resource with devices that are not allocatable, the reason for one of them.
    pub defects: BTreeMap<String, String>,
}

pub(crate) struct PluginState {
    /// The connection to the plugin, or the time at which it was lost.
    pub connection: Result<Arc<Connection>, Instant>,
    /// Whether each ID is healthy.
    pub devices: BTreeMap<String, bool>,
    pub capacity: usize,
}

pub(crate) struct State {
    pub catalog: Arc<Catalog>,
    /// The plugins by resource name.
    pub plugins: BTreeMap<String, PluginState>,
    pub allocations: Allocations,
    shares: BTreeMap<String, u16>,
    owns_machine: bool,
}

/// One container's request for one resource.
pub(crate) struct Request<'a> {
    pub uid: &'a str,
    pub container: &'a str,
    pub resource: &'a str,
    pub count: usize,
    /// The pod's containers that never run at the same time as this one.
    pub sequential: &'a [String],
}

/// The devices that a request may get, best first.
pub(crate) struct Choice<T> {
    /// The devices that the request's pod already has, which are chosen first. At most as many as requested.
    pub reused: Vec<T>,
    pub free: Vec<T>,
}

impl PluginState {
    pub fn mark_unhealthy(&mut self) {
        for is_healthy in self.devices.values_mut() {
            *is_healthy = false;
        }
    }

    pub fn lost(capacity: usize) -> Self {
        Self {
            connection: Err(Instant::now()),
            devices: BTreeMap::new(),
            capacity,
        }
    }
}

impl Request<'_> {
    pub fn owns(&self, uid: &str, allocation: &Allocation) -> bool {
        uid == self.uid && allocation.container == self.container && allocation.resource == self.resource
    }

    /// Returns whether this request must not get the allocation's devices.
    fn competes(&self, uid: &str, allocation: &Allocation) -> bool {
        uid != self.uid || !(self.owns(uid, allocation) || self.sequential.contains(&allocation.container))
    }

    pub fn allocation(&self, devices: HeldDevices) -> Allocation {
        Allocation {
            container: self.container.to_owned(),
            resource: self.resource.to_owned(),
            devices,
            response: None,
        }
    }
}

/// Returns the shares of `device` in an allocation that came from the CDI files.
fn shares_held(allocation: &Allocation, device: &PhysicalDevice) -> Vec<u16> {
    match &allocation.devices {
        HeldDevices::Cdi(all) => all
            .iter()
            .filter(|(nodes, _)| device.is_among(nodes))
            .map(|(_, share)| *share)
            .collect(),
        HeldDevices::Plugin { .. } => Vec::new(),
    }
}

fn same_vendor(one: &str, other: &str) -> bool {
    one.split('/').next() == other.split('/').next()
}

impl State {
    pub fn new(allocations: Allocations, shares: BTreeMap<String, u16>, owns_machine: bool) -> Self {
        let plugins = allocations
            .resources
            .iter()
            .filter_map(|(name, capacity)| Some((name.clone(), PluginState::lost((*capacity)?))));
        Self {
            catalog: Arc::default(),
            plugins: plugins.collect(),
            allocations,
            shares,
            owns_machine,
        }
    }

    /// Forgets the plugins that stayed away, records new resources, and counts the devices.
    pub fn recount(&mut self) -> Report {
        self.plugins.retain(|_, plugin| {
            !plugin
                .connection
                .as_ref()
                .is_err_and(|since| since.elapsed() > PLUGIN_GRACE)
        });
        let mut resources: BTreeMap<_, _> = self
            .allocations
            .resources
            .keys()
            .map(|name| (name.clone(), Count::default()))
            .collect();
        let mut defects = BTreeMap::new();
        for device in self
            .catalog
            .physical
            .iter()
            .filter(|device| self.shares.get(&device.kind) != Some(&0))
        {
            let count = resources.entry(device.kind.clone()).or_default();
            let shares = self.shares_of(device);
            count.capacity += shares;
            match &device.defect {
                None => count.allocatable += shares,
                Some(defect) if shares > 0 && !self.plugins.contains_key(&device.kind) => {
                    defects.insert(device.kind.clone(), defect.clone());
                }
                Some(_) => {}
            }
        }
        for (name, plugin) in &self.plugins {
            let count = Count {
                capacity: plugin.capacity,
                allocatable: plugin.devices.values().filter(|is_healthy| **is_healthy).count(),
            };
            let offered = if self.owns_machine {
                count
            } else {
                Count::default()
            };
            resources.insert(name.clone(), offered);
        }
        let capacity = |name: &String| (name.clone(), self.plugins.get(name).map(|plugin| plugin.capacity));
        self.allocations.resources = resources.keys().map(capacity).collect();
        let mut problems = self.catalog.problems.clone();
        for (kind, _) in self.shares.iter().filter(|(_, shares)| **shares > 0) {
            if self.plugins.contains_key(kind) || self.catalog.names_of(kind).is_empty() {
                problems.insert(format!("--device-share has no effect on {kind}: it needs a CDI file of that kind, and no device plugin"));
            }
        }
        if !self.owns_machine {
            problems = self
                .plugins
                .keys()
                .map(|name| format!("Only the first node of this machine offers {name}"))
                .collect();
        }
        Report {
            resources,
            problems,
            defects,
        }
    }

    /// Forgets the kinds with a share of 0 that the Node no longer offers and no pod holds.
    pub fn forget_withdrawn(&mut self, reported: &Report) {
        for (kind, _) in self.shares.iter().filter(|(_, shares)| **shares == 0) {
            if reported.resources.get(kind) == Some(&Count::default())
                && self
                    .allocations
                    .iter()
                    .all(|(_, allocation)| allocation.resource != *kind)
            {
                self.allocations.resources.remove(kind);
            }
        }
    }

    /// Has plugins prepare a pod's devices again, and drops the nodes that a reboot may have renumbered.
    pub fn reset_pod(&mut self, uid: &str) {
        for allocation in self.allocations.pods.get_mut(uid).into_iter().flatten() {
            allocation.response = None;
            match &mut allocation.devices {
                HeldDevices::Cdi(all) => {
                    all.retain(|(nodes, _)| self.catalog.physical.iter().any(|device| device.nodes == *nodes))
                }
                HeldDevices::Plugin { nodes, .. } => nodes.clear(),
            }
        }
    }

    /// Returns the number of shares in which a CDI device is offered: 0 if a plugin lists the device, perhaps
    /// under another resource such as `nvidia.com/gpu.shared`.
    fn shares_of(&self, device: &PhysicalDevice) -> usize {
        let has_plugin = self.plugins.iter().any(|(name, plugin)| {
            *name == device.kind
                || (same_vendor(name, &device.kind) && plugin.devices.keys().any(|id| device.has_id(id)))
        });
        if has_plugin || !self.owns_machine {
            return 0;
        }
        self.shares.get(&device.kind).copied().unwrap_or(1).into()
    }

    fn competitors<'a>(&'a self, request: &'a Request<'_>) -> impl Iterator<Item = &'a Allocation> {
        self.allocations
            .iter()
            .filter(|(uid, allocation)| request.competes(uid, allocation))
            .map(|(_, allocation)| allocation)
    }

    /// Divides the `usable` devices into reused and free ones. `held` returns the devices of an allocation.
    /// Returns `None` if too few are left.
    fn choose<T: Ord>(
        &self,
        request: &Request<'_>,
        mut usable: Vec<T>,
        held: impl Fn(&Allocation) -> Vec<T>,
    ) -> Option<Choice<T>> {
        let [mut own, mut same_pod, mut taken] = [const { BTreeSet::new() }; 3];
        for (uid, allocation) in self.allocations.iter() {
            match (request.owns(uid, allocation), request.competes(uid, allocation)) {
                (true, _) => own.extend(held(allocation)),
                (_, true) => taken.extend(held(allocation)),
                _ => same_pod.extend(held(allocation)),
            }
        }
        usable.retain(|device| !taken.contains(device));
        let (mut reused, free): (Vec<_>, Vec<_>) = usable
            .into_iter()
            .partition(|device| own.contains(device) || same_pod.contains(device));
        reused.sort_by_key(|device| !own.contains(device));
        reused.truncate(request.count);
        (reused.len() + free.len() >= request.count).then_some(Choice { reused, free })
    }

    /// Chooses CDI devices, the least used first, and records them. Returns their qualified names.
    pub fn allocate_cdi(&mut self, request: &Request<'_>) -> Option<Vec<String>> {
        let catalog = Arc::clone(&self.catalog);
        let is_free = |device: &PhysicalDevice| {
            !self.competitors(request).any(
                |other| matches!(&other.devices, HeldDevices::Plugin { nodes, .. } if device.is_among(nodes)),
            )
        };
        let devices: Vec<_> = catalog
            .physical
            .iter()
            .filter(|device| device.kind == request.resource && device.defect.is_none() && is_free(device))
            .collect();
        let mut usable = Vec::new();
        for (at, device) in devices.iter().enumerate() {
            // More shares may be in use than are offered, after `--device-share` was lowered.
            let used: BTreeSet<_> = self
                .allocations
                .iter()
                .flat_map(|(_, allocation)| shares_held(allocation, device))
                .collect();
            let unused = (0..=u16::MAX).filter(|share| !used.contains(share));
            let shares = used
                .iter()
                .copied()
                .chain(unused)
                .take(self.shares_of(device).max(used.len()));
            usable.extend(shares.enumerate().map(|(load, share)| (load, (at, share))));
        }
        usable.sort_unstable();
        let held = |allocation: &Allocation| {
            devices
                .iter()
                .enumerate()
                .flat_map(|(at, device)| {
                    shares_held(allocation, device)
                        .into_iter()
                        .map(move |share| (at, share))
                })
                .collect()
        };
        let choice = self.choose(
            request,
            usable.into_iter().map(|(_, share)| share).collect(),
            held,
        )?;
        let chosen = choice.reused.into_iter().chain(choice.free).take(request.count);
        let (names, shares) = chosen
            .map(|(at, share)| (devices[at].qualified_name(), (devices[at].nodes.clone(), share)))
            .unzip();
        self.allocations
            .record(request.uid, request.allocation(HeldDevices::Cdi(shares)));
        Some(names)
    }

    /// Returns the IDs that a plugin may be asked for.
    pub fn choose_ids(&self, request: &Request<'_>) -> Option<Choice<String>> {
        if !self.owns_machine {
            return None;
        }
        let plugin = self.plugins.get(request.resource)?;
        let from_cdi: Vec<_> = self
            .competitors(request)
            .filter(|other| matches!(&other.devices, HeldDevices::Cdi(all) if !all.is_empty()))
            .collect();
        let is_free = |id: &str| {
            match self
                .catalog
                .physical
                .iter()
                .find(|device| same_vendor(&device.kind, request.resource) && device.has_id(id))
            {
                Some(device) => from_cdi.iter().all(|other| shares_held(other, device).is_empty()),
                // An unknown ID may name any of the devices that pods got from the CDI files before the
                // plugin registered.
                None => from_cdi.iter().all(|other| other.resource != request.resource),
            }
        };
        let usable = plugin
            .devices
            .iter()
            .filter(|(id, is_healthy)| **is_healthy && is_free(id));
        self.choose(
            request,
            usable.map(|(id, _)| id.clone()).collect(),
            |allocation| match &allocation.devices {
                HeldDevices::Plugin { ids, .. } if allocation.resource == request.resource => ids.clone(),
                _ => Vec::new(),
            },
        )
    }

    /// Returns a device among a plugin's `nodes` that another container got from the CDI files.
    pub fn conflict(&self, request: &Request<'_>, nodes: &Nodes) -> Option<String> {
        let is_taken = |device: &&PhysicalDevice| {
            device.is_among(nodes)
                && self
                    .competitors(request)
                    .any(|other| !shares_held(other, device).is_empty())
        };
        self.catalog
            .physical
            .iter()
            .find(is_taken)
            .map(PhysicalDevice::qualified_name)
    }
}
