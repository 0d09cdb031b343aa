//! The node agent: registers this node, runs the pods bound to it, and reports on them.
//!
//! [`main`] is the table of contents: spawner → `enter` (namespaces; single-threaded) → `agent::run`, which
//! builds the parts and waits for a signal. This crate keeps the wiring, the Node's status, eviction and the
//! node's endpoints; the parts are crates of their own.
//!
//! ```text
//! skiff-node-agent ──► skiff-pod ──► skiff-volume ──► skiff-image-pull ──► skiff-node-client ──► skiff-tasks
//!                          └───────► skiff-traffic ─────────────────────────────┘
//! ```

mod agent;
mod clean;
mod command_record;
mod config;
mod descriptors;
mod displaced;
mod endpoint;
mod enter;
mod fatal;
mod host;
pub mod host_command;
pub mod lan;
mod log;
pub mod machine;
mod node;
mod node_files;
mod registry_check;
mod restart;
mod stats;
mod upgrade;

/// The volumes that a node stores for the built-in provisioner.
pub mod volumes {
    pub use skiff_volume::{
        is_discarded,
        local::{CopyKind, END_MARKER, Info, Owner, Restored, Store, StoreError, Usage, Volume},
    };
}

use std::path::PathBuf;

use anyhow::Context as _;
pub use skiff_devices::{DeviceConfig, is_resource_name};
pub use skiff_host_paths::{HostPaths, Machine, Mount};
pub use skiff_netns_proxy::{Handover, Protocol, succession::sockets};
pub use skiff_node_client::FORWARDER_PORTS;
pub use skiff_pod::{is_namespaced, quiesce};
pub use skiff_pod_network::{
    DualRange, EgressMode, HostNetwork, HostRoutes, NetworkFeature, local_addresses, virtual_ip,
};
pub use skiff_socket::tls;
pub use skiff_traffic::{
    IngressConfig, LoopbackConfig, RegistryConfig, ResolvConf, listen_cause, lowest_unprivileged_port,
};
use tracing::error;

pub use self::{
    clean::{Stopping, clean},
    config::Config,
    displaced::Displaced,
    endpoint::{
        kubelet::{KubeletConfig, KubeletPort},
        stream::SystemLogs,
    },
    enter::{
        ids::{check_subordinate_ids, free_subordinate_range, login},
        trial::{check_container, check_id_map, check_namespaces, check_network},
    },
    log::LogWriter,
    node::heartbeat::last_heartbeat,
    node::{
        eviction::{EvictionConfig, ThresholdError, Thresholds},
        images::names as image_names,
        overlay::{OverlayError, check_overlay},
        taint::Taint,
    },
    restart::RestartConfig,
    upgrade::Upgrades,
};

/// A stage that the agent has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The agent holds the lock of its run directory.
    Locked,
    /// All its parts run; the Node may not be ready yet. It is reported within the async runtime.
    Running,
    /// The agent has stopped acting on the node, and waits for a successor.
    Retired,
    /// The agent's retired predecessors must end: the pods are gone for good, or the handover has failed.
    Alone,
}

/// Runs the agent in the calling process until SIGTERM; returns the exit code. Must be called before any
/// thread is started: it launches the spawner, as an ordinary user moves the process into a user and mount
/// namespace (or into those of pods that are still running), and only then starts the async runtime. The
/// program's `main` must begin with [`skiff_runtime::spawner::serve_if_launched`]. On SIGTERM, which may
/// begin a drain ([`RestartConfig`]), and on SIGINT pods keep running; on SIGPWR they are terminated first.
/// `reached` is called at each stage; if it fails, the agent exits.
pub fn main(config: Config, handover: Handover, reached: &dyn Fn(Stage) -> anyhow::Result<()>) -> i32 {
    let result = start(config, handover, reached);
    if let Err(source) = &result {
        error!(error = %format!("{source:#}"), "node agent failed");
    }
    log::flush();
    match result {
        Ok(()) => 0,
        Err(source) => {
            eprintln!("skiff agent: {source:#}");
            1
        }
    }
}

fn start(
    config: Config,
    mut handover: Handover,
    reached: &dyn Fn(Stage) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    use std::os::{fd::AsFd as _, unix::fs::MetadataExt as _};

    for dir in [&config.data_dir, &config.run_dir] {
        std::fs::create_dir_all(dir).with_context(|| format!("create {dir:?}"))?;
    }
    let lock = lock_run_dir(&config.run_dir)?;
    reached(Stage::Locked)?;
    if let Some(displaced) = Displaced::read(&config.data_dir, &config.key)? {
        reached(Stage::Alone)?;
        return displaced.idle(&config, lock, handover, reached);
    }
    let volumes = volumes::Store::new(&config.dirs());
    if let Some(dir) = &config.volume_dir {
        volumes.use_dir(dir)?;
    }
    for error in volumes.unavailable()? {
        tracing::warn!(%error, "pods cannot use some volumes");
    }
    let saved = skiff_pod::saved::load_all(&config.run_dir)?;
    // May move this process within its cgroup, so before it has children.
    let cgroups = skiff_pod::cgroup::Support::find(config.limited_swap);
    // Before the user namespace: a spawner executed inside it could be traced by containers with
    // CAP_SYS_PTRACE.
    let spawner = skiff_runtime::spawner::Spawner::launch().context("launch the spawner")?;
    let user = enter::host_user();
    let mut machine = None;
    let mut network = None;
    if let Some(lan) = &config.lan {
        let route = skiff_pod_network::MachineRoute::open().context("open a socket of the machine")?;
        machine = Some(route.into());
        network = Some(lan.enter_all_but_network()?);
    }
    let host_mounts = skiff_volume::HostMounts::open().context("open the host's mount namespace")?;
    let entered = enter::enter_after(&config.run_dir, config.restart.predecessor, user)?;
    enter::share_mounts()?;
    let mut init = None;
    if config.machine.is_some() {
        let program = std::env::current_exe().context("find skiff's binary")?;
        let network = network.as_ref().map(|network| &network.namespace);
        init = Some(machine::start(
            &config.paths(),
            &config.run_dir,
            &program,
            network,
        )?);
    }
    // This may start a thread, after which the process can neither fork nor join a mount namespace.
    if let Some(network) = network {
        network.enter()?;
    }
    descriptors::raise();
    let predecessor = restart::Predecessor::find(&config.run_dir, &mut handover, reached)?;
    // The node namespace is destroyed with its last pods, and an inherited socket must not keep it alive.
    let node = skiff_pod_network::mount_point(&config.run_dir.join("network"));
    // The sockets of a namespace that cannot be inspected are closed, and then reopened.
    let namespaces = ["/proc/self/ns/net".into(), node].map(|path: PathBuf| path.metadata());
    let inodes = Vec::from_iter(namespaces.into_iter().flatten().map(|found| found.ino()));
    handover.retain(&inodes);
    let spawner = spawner.join(&[lock.as_fd()]).context("start the spawner")?;
    log::start_writer().context("start the log thread")?;
    fatal::exit_on_panic();
    // An error only means that another part of the process was first.
    let _ = skiff_socket::tls::ring_provider().install_default();
    let mut control = tokio::runtime::Builder::new_multi_thread();
    control
        .worker_threads(2)
        .max_blocking_threads(skiff_tasks::offload::MAX_THREADS);
    let runtimes = restart::Runtimes::start(control, 2).context("start the async runtime")?;
    let spawner_process = spawner.pidfd().try_clone_to_owned()?;
    let inherited = agent::InheritedState {
        init,
        machine,
        host_mounts: (!entered.rootless).then_some(host_mounts),
        saved,
        handover,
        predecessor,
    };
    let running = agent::run(&config, entered, cgroups, spawner, inherited, reached);
    let retiring = match runtimes.control.block_on(running) {
        Ok(Some(retiring)) => retiring,
        ended => return runtimes.end(ended.map(drop)),
    };
    runtimes.retire(
        &retiring.path,
        &config.run_dir,
        config.restart,
        retiring.signals,
        || {
            end_child(&spawner_process);
            reached(Stage::Retired)?;
            Ok(vec![retiring.port_file, lock])
        },
    )
}

/// Kills and reaps a child, which may have exited.
fn end_child(pidfd: &impl std::os::fd::AsFd) {
    use rustix::process::{Signal, WaitId, WaitIdOptions, pidfd_send_signal, waitid};

    let _ = pidfd_send_signal(pidfd, Signal::KILL);
    let _ = waitid(WaitId::PidFd(pidfd.as_fd()), WaitIdOptions::EXITED);
}

/// The file in the run directory that the agent keeps locked.
const LOCK_FILE: &str = "lock";

/// Locks the run directory, waiting for any other agent: two would fight over the pods. The lock is released
/// by the last process that holds the file, which is the spawner if that outlives its agent.
fn lock_run_dir(run_dir: &std::path::Path) -> anyhow::Result<std::fs::File> {
    let path = run_dir.join(LOCK_FILE);
    let lock = std::fs::File::create(&path).with_context(|| format!("create {path:?}"))?;
    if lock.try_lock().is_err() {
        tracing::info!("waiting for this node's previous agent to exit");
        lock.lock().with_context(|| format!("lock {path:?}"))?;
    }
    Ok(lock)
}

/// Opens the image store of this node, as the agent does: moves the process into the agent's user namespace
/// first, where the owners of files in layers exist. Must be called before any thread is started.
pub fn open_images(config: &Config) -> anyhow::Result<skiff_image::ImageStore> {
    let entered = enter::enter(&config.run_dir).context("enter the agent's namespaces")?;
    let check = registry_check::BesideAgent::new(config);
    let mut images = config.images(entered);
    // A command pulls for the user who runs it, and not for a pod.
    images.user_files.sharing = skiff_image::LoginSharing::All;
    Ok(skiff_image::ImageStore::open(images)?.with_listener_check(check))
}

/// Opens the store of a running machine for pulls as its pods make them: in its network, with its files, and
/// without the user's logins. Must be called before any thread is started.
pub fn open_images_of_machine(config: &Config) -> anyhow::Result<skiff_image::ImageStore> {
    let user = enter::host_user();
    let lan = config.lan.as_ref().context("the node is not a machine")?;
    let network = lan.enter_all_but_network()?;
    let files = node_files::below(&machine::root(&config.run_dir)?).context("open the node's file tree")?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    network.enter()?;
    let check = registry_check::BesideAgent::new(config);
    let store = skiff_image::ImageStore::open(config.images(enter::entered(user)))?;
    Ok(store.with_node_files(files).with_listener_check(check))
}

/// Moves an ordinary user's process into a new user namespace with the agent's id mapping, where files have
/// the owners that pods see. It keeps the caller's view of mounts. Must be called before any thread is
/// started.
pub fn map_ids() -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        enter::new_user_namespace()?;
    }
    Ok(())
}
