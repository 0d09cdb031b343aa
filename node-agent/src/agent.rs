//! Builds the parts of the agent in the order of their dependencies, and runs them until the agent is to end.

use std::{os::fd::OwnedFd, sync::Arc};

use anyhow::Context as _;
use skiff_devices::Devices;
use skiff_image::ImageStore;
use skiff_image_pull::Puller;
use skiff_image_pull::share::{Cluster, Holder};
use skiff_netns_proxy::Handover;
use skiff_node_client::NodeContext;
use skiff_pod::{Dependencies, Pods, cgroup, saved::SavedPod};
use skiff_runtime::spawner::Spawner;
use skiff_tasks::Tasks;
use skiff_traffic::{DataPath, Traffic};
use skiff_volume::Volumes;
use tokio::{
    io::unix::AsyncFd,
    signal::unix::{SignalKind, signal},
};
use tracing::info;

use crate::{
    Stage,
    config::Config,
    displaced,
    endpoint::{kubelet::KubeletSocket, stream::Streams},
    enter::EnteredNamespaces,
    fatal, host, host_command,
    node::{Reporter, eviction, images::ImageCollector, shutdown},
    registry_check,
    restart::{self, Predecessor, Signals},
};

/// The pods and sockets of the previous agent, and the host's mount namespace.
pub(crate) struct InheritedState {
    pub init: Option<crate::machine::Init>,
    pub machine: Option<Arc<skiff_pod_network::MachineRoute>>,
    pub host_mounts: Option<skiff_volume::HostMounts>,
    pub saved: Vec<SavedPod>,
    pub handover: Handover,
    pub predecessor: Option<Predecessor>,
}

/// The parts of an agent that is to retire instead of exiting.
pub(crate) struct RetiringAgent {
    pub path: DataPath,
    pub signals: Signals,
    /// Holds the forwarder's lock.
    pub port_file: std::fs::File,
}

/// Runs the agent until SIGTERM or SIGINT, which leave the pods running, or until SIGPWR, which terminates
/// them.
pub(crate) async fn run(
    config: &Config,
    entered: EnteredNamespaces,
    cgroups: cgroup::Support,
    spawner: Spawner,
    inherited: InheritedState,
    reached: &dyn Fn(Stage) -> anyhow::Result<()>,
) -> anyhow::Result<Option<RetiringAgent>> {
    let InheritedState {
        init,
        machine,
        host_mounts,
        saved,
        mut handover,
        predecessor,
    } = inherited;
    let traffic_config = skiff_traffic::Config {
        machine,
        ..config.traffic(entered)
    };
    skiff_traffic::release_inherited(&traffic_config, &mut handover);
    let mut signals = Signals::new(config.restart)?;
    let mut power_off = signal(SignalKind::from_raw(libc::SIGPWR))?;

    let spawner_end = watch_exit(&spawner)?;
    let tasks = Tasks::default();
    tokio::spawn(fatal::exit_with_essential(tasks.clone()));

    let node = NodeContext::connect(config.client(), &tasks).await?;
    let serve_upgrades = |upgrades| crate::upgrade::serve(&node.transfers, upgrades);
    let _upgrades = config.upgrades.clone().map(serve_upgrades);
    let images = ImageStore::open(config.images(entered)).context("open the image store")?;
    let kubelet = KubeletSocket::bind(&config.kubelet, config.node_ip, &config.node_port_addresses)?;
    let (traffic, traffic_starter) = Traffic::new(traffic_config, Arc::clone(&node), kubelet.port(), &tasks);
    let mut images = images
        .with_peers(Arc::new(Cluster(Arc::clone(&node))))
        .with_listener_check(Arc::new(registry_check::InAgent(traffic.clone())));
    if config.machine.is_some() {
        let files = crate::node_files::below(&config.paths().root());
        images = images.with_node_files(files.context("open the node's file tree")?);
    }
    let capacity = host::capacity(&config.data_dir, config.max_pods);
    info!(node = node.name, ip = %node.host_ip(), rootless = entered.rootless, "node agent starting");
    if let Some(warning) = cgroup::swap::warning(&cgroups, &capacity) {
        tracing::warn!("{warning}");
    }

    let paths = config.paths();
    let puller = Puller::new(Arc::clone(&node), images.clone(), config.dirs(), paths.clone());
    let volumes = Volumes::start(
        config.volumes(entered, capacity.clone(), paths.clone(), host_mounts),
        Arc::clone(&node),
        puller.clone(),
        &tasks,
    );
    let owns_machine = config.lan.as_ref().is_none_or(|lan| lan.number == 1);
    let allocations_file = config.data_dir.join("devices.json");
    let devices = Devices::start(
        config.devices.clone(),
        allocations_file,
        paths.clone(),
        entered.rootless,
        owns_machine,
        &tasks,
    )
    .await?;
    tasks.spawn(skiff_plugins::registry::run(
        paths.clone(),
        vec![Arc::new(devices.clone()), volumes.csi().handler()],
    ));
    let dependencies = Dependencies {
        devices: devices.clone(),
        node: Arc::clone(&node),
        spawner,
        puller,
        traffic: traffic.clone(),
        volumes: volumes.clone(),
    };
    let pod_config = config.pods(entered, capacity, cgroups, init.as_ref().map(|init| init.pid));
    let pods = Pods::start(pod_config, dependencies, saved, &tasks);
    let thresholds = config.eviction.hard.clone();
    let data_dir = pods.config().dirs.data.clone();
    let floor = move || thresholds.floor(&data_dir);
    skiff_replication::start(Arc::clone(&node), volumes.clone(), pods.clone(), floor, &tasks);
    let collector = ImageCollector {
        traffic: traffic.clone(),
        node: Arc::clone(&node),
        pods: pods.clone(),
        images: images.clone(),
    };
    let _holder = start_reclaiming(config, collector, &tasks);
    let local_pods = pods.clone();
    let listing = pods.clone();
    let running_traffic =
        traffic_starter.start(move || local_pods.list(), move || listing.is_synced(), handover);
    let reporter = Reporter {
        config: config.clone(),
        node: Arc::clone(&node),
        pods: pods.clone(),
        images,
        kubelet_port: kubelet.port(),
        csi: volumes.csi().clone(),
        devices,
    };
    reporter.start(traffic.status(), &tasks);
    let streams = Arc::new(Streams::new(
        Arc::clone(&node),
        pods.clone(),
        traffic.clone(),
        volumes,
        config,
        kubelet.port(),
    ));
    kubelet.serve(Arc::clone(&node), Arc::clone(&streams), &tasks);
    tasks.spawn(skiff_streaming::tunnel::run(
        node.uplink.clone(),
        streams,
        tasks.stop_token(),
    ));
    host_command::start(config, Arc::clone(&node), traffic.clone(), &tasks);
    if let Some(predecessor) = predecessor {
        tasks.spawn(predecessor.replace());
    }
    let report_ready = async {
        restart::takeover().await;
        reached(Stage::Running)
    };

    let shut_down = async {
        power_off.recv().await;
        shutdown::run(&node, &pods).await;
    };
    let outcome = tokio::select! {
        Err(error) = report_ready => Err(error),
        () = shut_down => reached(Stage::Alone),
        () = displaced::confirmed(&node.client, &node.unauthorized) => Err(displaced::leave(config, &pods, &traffic, &tasks).await),
        retires = signals.next() => match traffic.data_path() {
            // The agent retires without `tasks.stop()`, so that load balancer addresses stay on this node.
            Some(path) if retires && !*pods.is_shutting_down().borrow() => {
                info!("node agent restarting; pods and connections go on");
                let port_file = node.port_file().try_clone()?;
                return Ok(Some(RetiringAgent { path, signals, port_file }));
            }
            _ => Ok(()),
        },
        // A spawner must start outside our user namespace: the next agent launches one and adopts the pods.
        _ = spawner_end.readable() => Err(anyhow::anyhow!("the spawner exited")),
        // The next agent starts another one.
        error = init_failure(init) => Err(error),
    };
    if !*pods.is_shutting_down().borrow() {
        info!("node agent stopping; pods keep running");
    }
    tasks.stop();
    running_traffic.finish().await;
    outcome.map(|()| None)
}

/// Returns a descriptor that becomes readable when the spawner exits.
fn watch_exit(spawner: &Spawner) -> anyhow::Result<AsyncFd<OwnedFd>> {
    skiff_tasks::watch_readable(spawner.pidfd().try_clone_to_owned()?).context("watch the spawner")
}

/// Waits until the first process of a node that has one exits.
async fn init_failure(init: Option<crate::machine::Init>) -> anyhow::Error {
    let Some(init) = init else {
        return std::future::pending().await;
    };
    let ended = async {
        skiff_tasks::watch_readable(init.pidfd)?
            .readable()
            .await
            .map(drop)
    };
    match ended.await {
        Ok(()) => anyhow::anyhow!("the node's first process exited"),
        Err(error) => anyhow::Error::new(error).context("watch the node's first process"),
    }
}

/// Starts eviction, image garbage collection and the holder of cluster images, which all spare the images in
/// use. The holder serves until it is dropped.
fn start_reclaiming(config: &Config, collector: ImageCollector, tasks: &Tasks) -> Arc<Holder> {
    eviction::start(config.eviction.clone(), collector.clone(), tasks);
    let ImageCollector { node, images, .. } = collector.clone();
    let users = collector.clone();
    let holder = Holder::start(Cluster(node), images, move || users.in_use());
    tasks.spawn_until_stop(collector.run());
    holder
}
