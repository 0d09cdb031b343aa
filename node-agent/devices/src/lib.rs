//! Offers the devices of CDI files and of device plugins as extended resources, and allocates them to
//! containers.
//!
//! `cdi` and `plugin` fill the `state`. [`Devices::allocate`] chooses from it when a container is created,
//! records the choice in the `allocations`, and returns the [`Edits`] to the container's OCI configuration.
//!
//! The *catalog* is the content of the CDI files, and an *allocation* is the devices of one resource that one
//! container has.

mod access;
mod allocate;
mod allocations;
mod apply;
mod cdi;
mod edits;
mod health;
mod plugin;
mod state;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skiff_host_paths::HostPaths;
use skiff_tasks::{Locks, Tasks, offload::Lane};
use tokio::sync::{Notify, watch};
use tracing::warn;

pub use self::{
    access::access_remedy,
    allocate::AllocateError,
    allocations::AllocationFileError,
    apply::{ApplyError, KEEP_GROUPS, Users},
    cdi::{ResolveError, is_resource_name},
    edits::Edits,
    health::{DeviceHealth, HealthWatch},
    state::{Count, Report},
};
use self::{allocations::Allocations, cdi::Catalog, state::State};

/// The wait after a change in a CDI directory, for the writer to finish.
const SETTLE_DELAY: Duration = Duration::from_millis(100);

/// The user's settings.
#[derive(Clone, Debug, Default)]
pub struct DeviceConfig {
    /// The directories of CDI files, of which later ones take precedence; empty: the standard ones.
    pub cdi_dirs: Vec<PathBuf>,
    /// The number of containers that may share one device, by CDI kind. The default is 1, and 0 offers none.
    pub shares: BTreeMap<String, u16>,
}

/// The devices of this node. Cheap to clone.
#[derive(Clone)]
pub struct Devices(Arc<Inner>);

/// Whether a read of the CDI files also starts to watch their directories.
#[derive(Clone, Copy, PartialEq)]
enum Watching {
    Yes,
    No,
}

struct Inner {
    cdi_dirs: Vec<PathBuf>,
    paths: HostPaths,
    rootless: bool,
    allocations_file: PathBuf,
    /// The allocations as they were last written to `allocations_file`.
    saved: Mutex<Allocations>,
    state: watch::Sender<State>,
    report: watch::Sender<Report>,
    /// Orders the reads of CDI files and the writes of the allocations.
    files: Lane,
    /// Allows one allocation at a time per resource, so that a hung plugin blocks no other.
    resource_locks: Locks<String>,
    recheck: Notify,
}

impl Devices {
    /// Loads the allocations of earlier agents, and follows CDI files and plugins. Without `owns_machine`,
    /// another node on this machine has the devices, and this one reports none.
    pub async fn start(
        config: DeviceConfig,
        allocations_file: PathBuf,
        paths: HostPaths,
        rootless: bool,
        owns_machine: bool,
        tasks: &Tasks,
    ) -> Result<Self, AllocationFileError> {
        let DeviceConfig { mut cdi_dirs, shares } = config;
        if cdi_dirs.is_empty() {
            cdi_dirs = vec!["/etc/cdi".into(), "/var/run/cdi".into()];
        }
        let allocations = Allocations::load(&allocations_file)?;
        let devices = Self(Arc::new(Inner {
            cdi_dirs,
            paths,
            rootless,
            allocations_file,
            saved: Mutex::new(allocations.clone()),
            state: watch::Sender::new(State::new(allocations, shares, owns_machine)),
            report: watch::Sender::default(),
            files: Lane::default(),
            resource_locks: Locks::new(),
            recheck: Notify::new(),
        }));
        let watch = devices.read_cdi(Watching::Yes).await;
        tasks.spawn(devices.clone().follow_cdi(watch));
        tasks.spawn(plugin::serve(devices.clone()));
        Ok(devices)
    }

    /// Follows the counts for the Node's status, and the problems for its events.
    pub fn report(&self) -> watch::Receiver<Report> {
        self.0.report.subscribe()
    }

    /// Notes that the Node shows `report`, after which the kinds with a share of 0 are left to the
    /// administrator.
    pub fn note_reported(&self, report: &Report) {
        self.update(|state| state.forget_withdrawn(report));
    }

    /// Looks for changes that no watch reports: new CDI directories, device nodes, and plugins that stay
    /// away. Call it periodically.
    pub fn recheck(&self) {
        self.0.recheck.notify_one();
    }

    /// Returns the UIDs of the pods that hold devices.
    pub fn holders(&self) -> Vec<String> {
        self.0.state.borrow().allocations.pods.keys().cloned().collect()
    }

    /// Notes that no earlier process of a pod is left, and that the machine may have rebooted.
    pub fn note_new_sandbox(&self, uid: &str) {
        self.0.state.send_if_modified(|state| {
            state.reset_pod(uid);
            state.allocations.pods.contains_key(uid)
        });
    }

    /// Frees the devices of a pod whose processes have all ended.
    pub async fn release(&self, uid: &str) {
        if self
            .0
            .state
            .send_if_modified(|state| state.allocations.pods.remove(uid).is_some())
        {
            self.save_or_warn().await;
        }
    }

    #[tracing::instrument(name = "cdi", skip_all)]
    async fn follow_cdi(self, mut watch: Option<skiff_plugins::DirWatch>) {
        loop {
            self.save_or_warn().await;
            let is_watching = watch.is_some();
            let mut changed = Box::pin(async {
                watch?.changed().await;
                Some(())
            });
            tokio::select! {
                Some(()) = &mut changed => tokio::time::sleep(SETTLE_DELAY).await,
                () = self.0.recheck.notified() => {}
            }
            if is_watching {
                // The watch is dropped on a blocking thread, because closing an inotify instance takes
                // milliseconds.
                self.0.files.run(move || drop(changed)).await;
            }
            watch = self.read_cdi(Watching::Yes).await;
        }
    }

    /// Reads the CDI files. With [`Watching::Yes`], returns a watch on their directories if any exists.
    async fn read_cdi(&self, watching: Watching) -> Option<skiff_plugins::DirWatch> {
        let this = self.clone();
        let read = move || {
            let dirs = this.0.cdi_dirs.iter().map(|dir| this.0.paths.locate(dir));
            // A directory that cannot be inspected offers no devices. Allocations stay as they are.
            let dirs: Vec<_> = dirs.filter(|dir| dir.exists()).collect();
            let mut watch =
                (watching == Watching::Yes && !dirs.is_empty()).then(skiff_plugins::DirWatch::default);
            if let Some(watch) = &mut watch {
                dirs.iter().for_each(|dir| watch.add(dir));
            }
            let previous = Arc::clone(&this.0.state.borrow().catalog);
            let catalog = Arc::new(Catalog::read(&dirs, this.0.rootless, &previous));
            this.update(|state| state.catalog = catalog);
            watch
        };
        self.0.files.run(read).await
    }

    /// Changes the state, and publishes the resulting report.
    fn update(&self, change: impl FnOnce(&mut State)) {
        self.0.state.send_modify(|state| {
            change(state);
            let report = state.recount();
            self.0
                .report
                .send_if_modified(|known| std::mem::replace(known, report) != *known);
        });
    }

    /// Writes the allocations if they have changed.
    async fn save(&self) -> Result<(), AllocationFileError> {
        if self
            .0
            .saved
            .try_lock()
            .is_some_and(|saved| *saved == self.0.state.borrow().allocations)
        {
            return Ok(());
        }
        let inner = Arc::clone(&self.0);
        let write = move || {
            let mut saved = inner.saved.lock();
            let allocations = inner.state.borrow().allocations.clone();
            if *saved != allocations {
                allocations.store(&inner.allocations_file)?;
                *saved = allocations;
            }
            Ok(())
        };
        self.0.files.run(write).await
    }

    /// Saves a change that may be lost without harm. The next recheck tries again.
    async fn save_or_warn(&self) {
        if let Err(error) = self.save().await {
            warn!(
                error = skiff_support::chain(&error),
                "failed to save the device allocations"
            );
        }
    }
}
