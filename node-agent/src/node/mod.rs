//! This node's Node object, its status and its lease.

mod condition;
pub(crate) mod configz;
mod earlier_releases;
pub(crate) mod eviction;
mod extended;
pub(crate) mod heartbeat;
pub(crate) mod images;
mod lease;
mod network;
pub(crate) mod overlay;
pub(crate) mod shutdown;
mod status;
pub(crate) mod taint;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Context as _;
use futures::StreamExt as _;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Node, NodeSpec, NodeStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{
    Api,
    api::{Patch, PatchParams, PostParams},
    runtime::watcher,
};
use serde_json::json;
use skiff_image::ImageStore;
use skiff_netns_proxy::succession::{self, Phase};
use skiff_node_client::{NodeContext, retry};
use skiff_objects::{Conditions as _, NodeFacts as _};
use skiff_pod::Pods;
use skiff_pod_network::HostRoutes;
use skiff_protocol::{
    events::Severity,
    kubelet,
    names::{local_volume, node_feature, pki::NODE_KEY},
    volume,
};
use skiff_tasks::Tasks;
use skiff_traffic::NetworkStatus;
use tokio::{runtime::Handle, sync::watch};
use tracing::{debug, info, warn};

use self::taint::Taint;

/// The status is sent at least this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// The images and the host's routes are read this often.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);

/// How long a starting agent leaves its Node ready without a network and its first lists.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest time for which a stalled disk holds a status back.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// The sources of the Node's status.
pub(crate) struct Reporter {
    pub config: crate::Config,
    pub node: Arc<NodeContext>,
    pub pods: Pods,
    pub images: ImageStore,
    pub csi: skiff_csi::Csi,
    pub devices: skiff_devices::Devices,
    /// The port of the kubelet endpoint; 0 if it is off.
    pub kubelet_port: u16,
}

impl Reporter {
    /// Maintains the Node and its lease until the agent stops.
    pub fn start(self, network: watch::Receiver<NetworkStatus>, tasks: &Tasks) {
        let reporter = Arc::new(self);
        tasks.spawn_until_stop(keep_node(Arc::clone(&reporter), network));
        tasks.spawn_until_stop(extended::keep_up_to_date(
            Arc::clone(&reporter.node),
            reporter.devices.clone(),
        ));
        tasks.spawn_until_stop(earlier_releases::take_over_fields(Arc::clone(&reporter)));
        tasks.spawn_until_stop(watch_node(Arc::clone(&reporter)));
        let name = reporter.node.name.clone();
        let devices = reporter.devices.clone();
        let agent = Handle::current();
        let keep_lease = |client| lease::keep(client, name, agent, move || devices.recheck());
        reporter.node.spawn_urgent(tasks, keep_lease);
    }
}

/// Keeps [`NodeContext::object`] up to date, and reports cordoning.
#[tracing::instrument(name = "node_watch", skip_all)]
async fn watch_node(reporter: Arc<Reporter>) {
    let api: Api<Node> = Api::all(reporter.node.client.clone());
    let config = watcher::Config::default().fields(&format!("metadata.name={}", reporter.node.name));
    let mut events = retry::watch(api, config);
    while let Some(event) = events.next().await {
        if let watcher::Event::Apply(node) | watcher::Event::InitApply(node) = event {
            let node = Arc::new(node);
            let before = reporter.node.object.send_replace(Some(Arc::clone(&node)));
            match (before.as_deref().map(Node::is_cordoned), node.is_cordoned()) {
                (Some(false), true) => emit_status_event(&reporter, &node, "NodeNotSchedulable"),
                (Some(true), false) => emit_status_event(&reporter, &node, "NodeSchedulable"),
                _ => {}
            }
        }
    }
}

#[tracing::instrument(name = "node_status", skip_all)]
async fn keep_node(reporter: Arc<Reporter>, mut state: watch::Receiver<NetworkStatus>) {
    let api: Api<Node> = Api::all(reporter.node.client.clone());
    let mut backoff = retry::backoff(Duration::from_secs(5));
    let dir = reporter.pods.config().dirs.data.clone();
    let rootless = reporter.pods.config().rootless;
    let refusal = tokio::task::spawn_blocking(move || overlay::refusal(&dir, rootless));
    let (version, mut node) = loop {
        let registered = async {
            let version = emulated_version(&reporter.node.client).await?;
            let node = register(&reporter, &version, &api).await?;
            anyhow::Ok((version, node))
        };
        match registered.await {
            Ok(both) => break both,
            Err(error) => {
                warn!(
                    error = skiff_support::chain(&*error),
                    "failed to register the node"
                );
                tokio::time::sleep(backoff.next_jittered()).await;
            }
        }
    };
    info!(name = reporter.node.name, "node registered");
    let mut obstacles = reporter.node.readiness.reasons();
    if node.is_ready() {
        // A moment of NotReady would take the node's pods out of their Services.
        let started = async {
            let _ = state
                .wait_for(|state| state.network != NetworkStatus::default().network)
                .await;
            let _ = obstacles.wait_for(|reasons| reasons.is_empty()).await;
            succession::reached(Phase::Serving).await;
        };
        let _ = tokio::time::timeout(START_TIMEOUT, started).await;
    }
    let mut reported: Option<tokio::time::Instant> = None;
    let mut sent: Option<NodeStatus> = None;
    let mut backoff = retry::backoff(Duration::from_secs(10));
    let mut own = reporter.node.object.subscribe();
    let mut pressure = reporter.pods.pressure();
    let mut shutting_down = reporter.pods.is_shutting_down();
    let refusal = refusal.await.ok().flatten().map(|refusal| refusal.to_string());
    loop {
        let now_state = state.borrow_and_update().clone();
        let images = reporter.images.clone();
        let storage = refusal.clone();
        let measure = move || status::Machine {
            // The heartbeat must go on without these, which only inform the scheduler and the user.
            images: images.list().unwrap_or_else(|error| {
                debug!(
                    error = skiff_support::chain(&error),
                    "cannot list the node's images"
                );
                Vec::new()
            }),
            routes: HostRoutes::read()
                .inspect_err(|error| debug!(%error, "cannot read the host's routes"))
                .ok(),
            storage,
        };
        let machine = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
        let old = sent.as_ref().or(node.status.as_ref());
        let now = Timestamp::now();
        let status = status::status(&reporter, &version, &now_state, old, &machine, now);
        let changed = sent.as_ref().is_none_or(|sent| !status::same(sent, &status));
        let due = reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        let mut wait = MEASURE_INTERVAL;
        if changed || due {
            let dir = reporter.config.data_dir.clone();
            let recorded = tokio::task::spawn_blocking(move || heartbeat::record(&dir, now.into()));
            if let Ok(Ok(Err(error))) = tokio::time::timeout(RECORD_TIMEOUT, recorded).await {
                debug!(%error, "cannot record the time of the node's status");
            }
            let body = status::patch(&status, node.status.as_ref());
            match api
                .patch_status(
                    &reporter.node.name,
                    &PatchParams::default(),
                    &Patch::Strategic(body),
                )
                .await
            {
                Ok(answer) => {
                    node = answer;
                    if changed {
                        emit_transitions(&reporter, &node, sent.as_ref(), &status);
                    }
                    sent = Some(status);
                    reported = Some(tokio::time::Instant::now());
                    backoff.reset();
                }
                Err(error) => {
                    warn!(%error, "failed to report the node's status");
                    wait = backoff.next_jittered();
                    if let kube::Error::Api(answer) = &error
                        && answer.code == 404
                        && let Ok(again) = register(&reporter, &version, &api).await
                    {
                        // The Node was deleted, and is registered again.
                        node = again;
                        sent = None;
                    }
                }
            }
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() {
                // The sender of the state is gone; heartbeats continue.
                tokio::time::sleep(MEASURE_INTERVAL).await;
            },
            // The node controller missed this node's heartbeats. Until that is corrected, its pods are
            // heading for eviction.
            overwritten = marked_unknown(&mut own) => sent = Some(overwritten),
            Ok(()) = obstacles.changed() => {}
            Ok(()) = pressure.changed() => {}
            Ok(()) = shutting_down.changed() => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Waits for a new version of the Node whose Ready condition is Unknown, and returns its status.
async fn marked_unknown(own: &mut watch::Receiver<Option<Arc<Node>>>) -> NodeStatus {
    while own.changed().await.is_ok() {
        let node = own.borrow_and_update().clone();
        if let Some(status) = node.as_ref().and_then(|node| node.status.as_ref())
            && status.has_condition("Ready", "Unknown")
        {
            return status.clone();
        }
    }
    std::future::pending().await
}

fn emit_transitions(reporter: &Reporter, node: &Node, before: Option<&NodeStatus>, status: &NodeStatus) {
    if before.is_none() {
        reporter
            .node
            .events
            .node(node, Severity::Normal, "Starting", "Starting kubelet.".into());
    }
    for reason in status::pressures(before, status) {
        emit_status_event(reporter, node, &reason);
    }
    match (before.is_some_and(NodeStatus::is_ready), status.is_ready()) {
        (false, true) => emit_status_event(reporter, node, "NodeReady"),
        (true, false) => emit_status_event(reporter, node, "NodeNotReady"),
        _ => {}
    }
}

/// Returns whether the node controller keeps new pods off this node because it is not ready.
pub(crate) fn is_tainted_not_ready(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == "node.kubernetes.io/not-ready")
}

fn emit_status_event(reporter: &Reporter, node: &Node, reason: &str) {
    let text = format!("Node {} status is now: {reason}", reporter.node.name);
    reporter.node.events.node(node, Severity::Normal, reason, text);
}

/// Returns the version that the Node reports: the one that the server emulates, unless this agent's is older.
async fn emulated_version(client: &kube::Client) -> anyhow::Result<String> {
    let minor = match client.apiserver_version().await {
        Ok(server) => server.emulation_minor,
        // An administrator may withhold the path, and the node must register all the same.
        Err(kube::Error::Api(answer)) if answer.code == 403 => {
            warn!("may not read the server's version; the Node reports the agent's own");
            None
        }
        Err(error) => return Err(error).context("get the server's version"),
    };
    Ok(match minor {
        // Minor versions have two digits, so their texts sort as their numbers do.
        Some(minor) => format!("v1.{minor}.0").min(kubelet::VERSION.to_owned()),
        None => kubelet::VERSION.to_owned(),
    })
}

/// Creates the Node, or brings its labels and annotations up to date.
async fn register(reporter: &Reporter, version: &str, api: &Api<Node>) -> anyhow::Result<Node> {
    let name = &reporter.node.name;
    let labels = status::labels(name, &reporter.config.labels);
    let store = skiff_volume::local::Store::new(&reporter.pods.config().dirs);
    let volume_dir = skiff_tasks::offload::in_place(|| store.current_dir())?;
    let rootless = reporter.pods.config().rootless.to_string();
    let annotations = [
        (local_volume::VOLUME_DIR, &*volume_dir.to_string_lossy()),
        (volume::NODE_VERSION, volume::VERSION),
        (volume::NODE_LINEAGE, "1"),
        (node_feature::ROOTLESS, &rootless),
        ("volumes.kubernetes.io/controller-managed-attach-detach", "true"),
        (NODE_KEY, reporter.node.key()),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let mut annotations = BTreeMap::from(annotations);
    if let Some(known) = api.get_opt(name).await.context("get the Node")? {
        let has = |known: Option<&BTreeMap<String, String>>, wanted: &BTreeMap<String, String>| {
            let mut wanted = wanted.iter();
            wanted.all(|(key, value)| known.and_then(|known| known.get(key)) == Some(value))
        };
        if has(known.metadata.labels.as_ref(), &labels)
            && has(known.metadata.annotations.as_ref(), &annotations)
        {
            return Ok(known);
        }
        let body = json!({ "metadata": { "labels": labels, "annotations": annotations } });
        return api
            .patch(name, &PatchParams::default(), &Patch::Merge(body))
            .await
            .context("label the Node");
    }
    // A restore may have put volumes on a node of a new name. The survey must wait for its first inventory,
    // or those volumes would be reported as lost.
    if skiff_tasks::offload::in_place(|| store.may_have_volumes()) {
        annotations.insert(volume::INVENTORY.into(), volume::INVENTORY_PENDING.into());
    }
    let mut status = status::status(
        reporter,
        version,
        &NetworkStatus::default(),
        None,
        &status::Machine::default(),
        Timestamp::now(),
    );
    // A Node that was deleted would otherwise have its mounted volumes detached.
    status.volumes_in_use = Some(reporter.csi.volumes_in_use()).filter(|names| !names.is_empty());
    let node = Node {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: Some(labels),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec {
            taints: Some(reporter.config.taints.iter().map(Taint::to_api).collect()),
            ..NodeSpec::default()
        }),
        status: Some(status),
    };
    match api.create(&PostParams::default(), &node).await {
        Err(kube::Error::Api(answer)) if answer.code == 409 => api.get(name).await.context("get the Node"),
        other => other.context("create the Node"),
    }
}
