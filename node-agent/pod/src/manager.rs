//! Watches the pods of this node, and runs one worker per UID.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, future::Fuse};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api,
    runtime::watcher::{self, Event},
};
use parking_lot::RwLock;
use skiff_node_client::readiness::Obstacle;
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{
    Capacity,
    pod::{name, namespace, uid},
};
use skiff_tasks::Tasks;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};
use tracing::debug;

use crate::{
    admit,
    allocation::Allocations,
    arrivals::AdmissionQueue,
    cleanup::Leftovers,
    confine,
    context::{Config, Context, Dependencies},
    message::Msg,
    model::View,
    pressure::Condition,
    probe, resize,
    saved::SavedPod,
    shared::{PodState, PodWorker},
    supervisors,
    system::{SystemPod, SystemPods},
    terminations::TerminationLabels,
    worker,
};

/// This long after the last change of a pod, freed memory goes back to the kernel. glibc would keep what a
/// burst of starts used.
const TRIM_AFTER: Duration = Duration::from_secs(3);

/// The pods of this node. Cheap to clone.
#[derive(Clone)]
pub struct Pods {
    context: Arc<Context>,
    pods: Arc<RwLock<BTreeMap<String, PodWorker>>>,
    system: Arc<SystemPods>,
    is_synced: Arc<AtomicBool>,
}

impl Pods {
    /// Starts running pods. Saved pods are adopted at once, without waiting for the API.
    pub fn start(config: Config, with: Dependencies, saved: Vec<SavedPod>, tasks: &Tasks) -> Self {
        let context = Arc::new(Context {
            config,
            node: with.node,
            spawner: with.spawner,
            puller: with.puller,
            traffic: with.traffic,
            volumes: with.volumes,
            devices: with.devices,
            allocations: Allocations::default(),
            terminations: Default::default(),
            debouncer: Default::default(),
            pressure: watch::Sender::default(),
            is_shutting_down: watch::Sender::new(false),
            probe_tls: Arc::new(probe::trusting_tls()),
        });
        let manager = Self {
            context: Arc::clone(&context),
            pods: Arc::default(),
            system: Arc::default(),
            is_synced: Arc::default(),
        };
        let (done, finished) = mpsc::unbounded_channel();
        let leftovers = Leftovers::list(&context);
        // Before any worker runs: a deferred resize must not take what another pod holds.
        for SavedPod { pod, view } in &saved {
            restore_allocation(&context, pod, view);
        }
        for SavedPod { mut pod, view } in saved {
            confine::apply(&context, &mut pod, None);
            manager.start_worker(pod, view, &done);
        }
        let first_list = context.node.readiness.require("Pods");
        let task = manager.clone().run(first_list, leftovers, done, finished);
        tasks.spawn_essential("pods", task);
        manager
    }

    /// Returns the settings that the pods were started with.
    pub fn config(&self) -> &Config {
        &self.context.config
    }

    /// Returns the machine's resources, with no more pods than the node has addresses for.
    pub fn usable_capacity(&self) -> Capacity {
        self.context.usable_capacity()
    }

    /// Sets the pressure conditions that are true, by which new pods are refused.
    pub fn set_pressure(&self, conditions: BTreeSet<Condition>) {
        self.context
            .pressure
            .send_if_modified(|known| std::mem::replace(known, conditions) != *known);
    }

    /// Follows the pressure conditions.
    pub fn pressure(&self) -> watch::Receiver<BTreeSet<Condition>> {
        self.context.pressure.subscribe()
    }

    /// Admits no more pods; new ones stay pending.
    pub fn begin_shutdown(&self) {
        self.context.is_shutting_down.send_replace(true);
        self.context.volumes.csi().begin_shutdown();
    }

    /// Follows whether [`Self::begin_shutdown`] was called.
    pub fn is_shutting_down(&self) -> watch::Receiver<bool> {
        self.context.is_shutting_down.subscribe()
    }

    /// Returns the pod that has this name now.
    pub fn find(&self, ns: &str, pod: &str) -> Option<Arc<PodState>> {
        crate::shared::find(self.pods.read().values(), ns, pod)
    }

    /// Returns the system pod with this name.
    pub fn find_system(&self, ns: &str, pod: &str) -> Option<SystemPod> {
        self.system.find(ns, pod)
    }

    pub(crate) fn node(&self) -> Arc<skiff_node_client::NodeContext> {
        Arc::clone(&self.context.node)
    }

    pub(crate) fn state(&self, uid: &str) -> Option<Arc<PodState>> {
        self.pods.read().get(uid).map(|worker| Arc::clone(&worker.state))
    }

    /// Returns the numbers of containers that have ended since this agent started.
    pub fn terminations(&self) -> BTreeMap<TerminationLabels, u64> {
        self.context.terminations.counts()
    }

    /// Returns all pods as the API has them.
    pub fn list(&self) -> Vec<Arc<Pod>> {
        let workers = self.pods.read();
        workers.values().map(|worker| worker.state.pod()).collect()
    }

    /// Returns the workers of all pods.
    pub fn workers(&self) -> Vec<PodWorker> {
        self.pods.read().values().cloned().collect()
    }

    /// Returns the results of the pods' probes, as Prometheus text.
    pub fn probe_metrics(&self) -> String {
        let states = self.workers().into_iter().map(|worker| worker.state);
        crate::probe::metrics::render(states.map(|state| (state.pod(), state.probes.clone())).collect())
    }

    /// Returns whether the API has listed this node's pods. Until then some may be unknown.
    pub fn is_synced(&self) -> bool {
        self.is_synced.load(Ordering::Acquire)
    }

    async fn run(
        self,
        first_list: Obstacle,
        mut leftovers: Leftovers,
        done: mpsc::UnboundedSender<String>,
        mut finished: mpsc::UnboundedReceiver<String>,
    ) {
        let context = &self.context;
        let api: Api<Pod> = Api::all(context.node.client.clone());
        let selector = format!("spec.nodeName={}", context.node.name);
        // The watch includes the initial list, so the first pod arrives after one round trip.
        let config = watcher::Config::default().fields(&selector);
        let mut events = skiff_node_client::retry::watch_needed(api, config, context.node.readiness.clone());
        let mut listing: Vec<Pod> = Vec::new();
        let mut trim_at = None;
        let mut arrivals = AdmissionQueue::default();
        let mut lookup = std::pin::pin!(Fuse::terminated());
        let mut first_list = Some(first_list);
        loop {
            self.admit(&mut arrivals, &done);
            if arrivals.start_lookup() {
                lookup.set(admit::look_up_node(Arc::clone(context)).fuse());
            }
            if first_list.is_none() && arrivals.is_empty() {
                self.is_synced.store(true, Ordering::Release);
            }
            let event = tokio::select! {
                node = &mut lookup => {
                    arrivals.finish_lookup(node);
                    continue;
                }
                () = sleep_until(trim_at.unwrap_or_else(Instant::now)), if trim_at.is_some() => {
                    trim_at = None;
                    tokio::task::spawn_blocking(skiff_sys::process::trim_heap);
                    continue;
                }
                Some(uid) = finished.recv() => {
                    self.pods.write().remove(&uid);
                    leftovers.forget(&uid);
                    continue;
                }
                event = events.next() => event,
            };
            trim_at = Some(Instant::now() + TRIM_AFTER);
            match event {
                None => return,
                Some(Event::Init) => listing.clear(),
                Some(Event::InitApply(pod)) => listing.push(pod),
                Some(Event::InitDone) => {
                    let listed: BTreeSet<_> = listing.iter().map(|pod| uid(pod).to_owned()).collect();
                    // An undecodable pod whose UID is illegible may be any of the pods that seem to be gone.
                    let shows_deletions = !listed.contains("");
                    if shows_deletions {
                        self.sweep(&listed);
                    }
                    arrivals.retain(|uid| listed.contains(uid));
                    self.system.retain(|uid| listed.contains(uid));
                    self.take(std::mem::take(&mut listing), &mut arrivals, &done);
                    first_list = None;
                    if shows_deletions {
                        let workers = self.pods.read();
                        leftovers.remove(context, |uid| !listed.contains(uid) && !workers.contains_key(uid));
                    }
                }
                Some(Event::Apply(pod)) => self.take(vec![pod], &mut arrivals, &done),
                Some(Event::Delete(pod)) => {
                    arrivals.retain(|other| other != uid(&pod));
                    self.system.retain(|other| other != uid(&pod));
                    context.allocations.release(uid(&pod));
                    if let Some(running) = self.pods.read().get(uid(&pod)) {
                        running.remove();
                    } else {
                        leftovers.remove(context, |other| other == uid(&pod));
                    }
                }
            }
        }
    }

    /// Passes pods to their workers, starts workers for those that need no admission, and queues the others,
    /// oldest first.
    fn take(&self, pods: Vec<Pod>, arrivals: &mut AdmissionQueue, done: &mpsc::UnboundedSender<String>) {
        let context = &self.context;
        let mut unknown = Vec::new();
        // A pod without a spec stands in for an undecodable one, whose worker goes on with the last version
        // that it got.
        for mut pod in pods.into_iter().filter(|pod| pod.spec.is_some()) {
            if context.config.has_system_pods && self.system.note(&pod) {
                // It has a worker if its image has changed, or if an agent of an earlier release took it.
                arrivals.retain(|other| other != uid(&pod));
                context.allocations.release(uid(&pod));
                if let Some(running) = self.pods.read().get(uid(&pod)) {
                    running.remove();
                }
                continue;
            }
            let known = self.state(uid(&pod)).map(|state| state.pod());
            confine::apply(context, &mut pod, known.as_deref());
            if pod.has_ended() {
                context.allocations.release(uid(&pod));
            }
            if let Some(running) = self.pods.read().get(uid(&pod)) {
                let _ = running.sender.send(Msg::Desired(Arc::new(pod)));
                continue;
            }
            let is_new = is_new(context, &pod);
            if !is_new {
                restore_allocation(context, &pod, &View::default());
            }
            unknown.push((is_new, pod));
        }
        unknown.sort_by_key(|(is_new, pod)| (*is_new, pod.metadata.creation_timestamp.clone()));
        for (is_new, pod) in unknown {
            if is_new {
                arrivals.push(pod);
            } else {
                arrivals.retain(|other| other != uid(&pod));
                self.start_worker(pod, View::default(), done);
            }
        }
    }

    /// Decides on the queued pods, up to the first one that has to wait for a Node lookup.
    fn admit(&self, arrivals: &mut AdmissionQueue, done: &mpsc::UnboundedSender<String>) {
        let context = &self.context;
        if *context.is_shutting_down.borrow() {
            *arrivals = AdmissionQueue::default();
            return;
        }
        while let Some((pod, decision)) = arrivals.pop(|pod, lookup| admit::admit(context, pod, lookup)) {
            let view = View {
                failure: decision
                    .err()
                    .map(|refusal| admit::reject(context, &pod, refusal)),
                ..View::default()
            };
            self.start_worker(pod, view, done);
        }
    }

    fn start_worker(&self, pod: Pod, view: View, done: &mpsc::UnboundedSender<String>) {
        debug!(namespace = namespace(&pod), name = name(&pod), "new pod");
        let uid = uid(&pod).to_owned();
        let mut pods = self.pods.write();
        let running = worker::start(Arc::clone(&self.context), Arc::new(pod), view, done.clone());
        pods.insert(uid, running);
    }

    /// Removes the pods that are missing from a complete list.
    fn sweep(&self, listed: &BTreeSet<String>) {
        for (uid, running) in self.pods.read().iter() {
            if !listed.contains(uid) {
                self.context.allocations.release(uid);
                running.remove();
            }
        }
    }
}

/// Returns whether a pod without a worker needs admission. One that this node has ever started does not, even
/// after a reboot.
fn is_new(context: &Context, pod: &Pod) -> bool {
    pod.status
        .as_ref()
        .is_none_or(|status| status.start_time.is_none())
        && !pod.has_ended()
        && pod.metadata.deletion_timestamp.is_none()
        // A pod whose supervisor cannot be read does not skip admission. It has no container yet, or it would
        // have been saved.
        && !matches!(supervisors::pid(&context.config.dirs.pod(pod).run), Ok(Some(_)))
}

/// Accounts for a pod that an earlier agent admitted.
fn restore_allocation(context: &Context, pod: &Pod, view: &View) {
    if !pod.has_ended() && view.failure.is_none() {
        context
            .allocations
            .restore(resize::before_resize(pod, view).as_ref().unwrap_or(pod));
    }
}
