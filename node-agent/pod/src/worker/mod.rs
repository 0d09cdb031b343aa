//! The worker: one task per pod. Each event arrives as a [`Msg`], changes the view, and leads to a new plan.
//! The plan's actions run in tasks of their own and report back with messages.

mod adopt;
mod instances;
mod memory;
mod resizing;
mod sandboxing;
mod tasks;

use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};

use futures::FutureExt as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_pod_spec::{PodDirs, pod};
use skiff_protocol::events::Severity;
use skiff_support::chain;
use skiff_volume::{self as volume, Mounted};
use tokio::{
    sync::{mpsc, watch},
    task::{AbortHandle, JoinHandle},
};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, info, info_span, warn};

use self::tasks::{ContainerTasks, Task};
use crate::{
    cleanup, container,
    context::Context,
    failure::Failure,
    instance_files,
    memory_limit::Limits,
    message::Msg,
    model::{Sandbox, Step, View, WaitingReason},
    plan::{self, Action, Plan},
    publish::{self, DesiredStatus},
    resize, restore, saved,
    shared::{PodState, PodWorker},
    status,
};

/// Starts the worker of a pod from the `view` that an earlier agent saved, or an empty one. `done` gets the
/// uid when nothing of the pod is left.
pub(crate) fn start(
    context: Arc<Context>,
    pod: Arc<Pod>,
    view: View,
    done: mpsc::UnboundedSender<String>,
) -> PodWorker {
    let (sender, receiver) = mpsc::unbounded_channel();
    let shared = Arc::new(PodState {
        pod: watch::Sender::new(Arc::clone(&pod)),
        view: Default::default(),
        handle: Default::default(),
        probes: Default::default(),
        activity: Arc::default(),
        cooldown: Arc::default(),
        is_removed: Default::default(),
    });
    let span = info_span!(parent: None, "pod", namespace = pod::namespace(&pod), name = pod::name(&pod));
    let publisher = span.in_scope(|| publish::start(Arc::clone(&context)));
    let worker = Worker {
        dirs: context.config.dirs.pod(&pod),
        before_resize: resize::before_resize(&pod, &view).map(Arc::new),
        context,
        pod,
        view,
        mounted: None,
        volume_pull_backoff_s: 0,
        tasks: HashMap::new(),
        refresh: None,
        usage: None,
        memory_watch: None,
        host_ports: None,
        unprobed: Vec::new(),
        unremoved: Vec::new(),
        object_cache: Arc::default(),
        leaving: CancellationToken::new(),
        saved: None,
        sender: sender.clone(),
        publisher,
        shared: Arc::clone(&shared),
    };
    tokio::spawn(
        async move {
            let uid = pod::uid(&worker.pod).to_owned();
            worker.run(receiver).await;
            let _ = done.send(uid);
        }
        .instrument(span),
    );
    PodWorker {
        sender,
        state: shared,
    }
}

struct Worker {
    context: Arc<Context>,
    pod: Arc<Pod>,
    /// The pod with the resources allocated to it, until a resize is granted.
    before_resize: Option<Arc<Pod>>,
    dirs: PodDirs,
    view: View,
    mounted: Option<Arc<Mounted>>,
    /// The last wait after an image volume could not be pulled.
    volume_pull_backoff_s: u32,
    /// The tasks of each container, by its name.
    tasks: HashMap<String, ContainerTasks>,
    refresh: Option<volume::Refresher>,
    /// The task that watches the pod's disk usage.
    usage: Option<Task>,
    /// The task that samples the pod's memory, with the limits that it compares with.
    memory_watch: Option<(Arc<Limits>, Task)>,
    /// Opens the pod's host ports.
    host_ports: Option<AbortHandle>,
    /// Adopted instances whose probes have not begun.
    unprobed: Vec<(String, u32)>,
    /// Instances that have exited or got a successor since the last plan. The supervisor may still list them.
    unremoved: Vec<(String, u32)>,
    object_cache: Arc<container::ObjectCache>,
    /// Cancelled when the sandbox is no longer needed.
    leaving: CancellationToken,
    /// The hash of the view in the state file; `None` once that file has an outdated pod.
    saved: Option<u64>,
    sender: mpsc::UnboundedSender<Msg>,
    publisher: watch::Sender<DesiredStatus>,
    shared: Arc<PodState>,
}

impl Worker {
    async fn run(mut self, mut messages: mpsc::UnboundedReceiver<Msg>) {
        // Boxed, so that the task is small for the rest of its life.
        Box::pin(self.restore()).await;
        let mut addresses = self.context.node.addresses();
        let mut freed = self.context.allocations.freed();
        let mut devices = self.context.devices.watch_health();
        loop {
            let now = Timestamp::now();
            if let Some(health) = devices.read(pod::uid(&self.pod)) {
                self.view.device_health = health;
            }
            self.enforce_deadline(now);
            self.allocate_resize();
            let plan = plan::plan(&self.pod, &self.view, now);
            if plan.actions.contains(&Action::Forget) {
                return Box::pin(self.forget()).await;
            }
            self.remove_exited(&plan);
            for action in plan.actions.clone() {
                self.perform(action, now);
            }
            if self.tasks.values().any(|tasks| tasks.pull.is_some()) && self.is_ending() {
                self.tasks.values_mut().for_each(|tasks| tasks.pull = None);
            }
            if plan.finished {
                self.leaving.cancel();
                self.context.allocations.release(pod::uid(&self.pod));
            }
            self.watch_memory();
            self.report_back_offs(&plan);
            self.publish(&plan, now);
            self.save();
            let until_wake = plan.wake.map(|wake| wake.duration_since(Timestamp::now()));
            let until_wake = until_wake.map_or(Duration::MAX, |left| left.try_into().unwrap_or_default());
            let message = tokio::select! {
                message = messages.recv() => message,
                () = tokio::time::sleep(until_wake), if plan.wake.is_some() => Some(Msg::Replan),
                // The status reports the host's addresses.
                Ok(()) = addresses.changed() => Some(Msg::Replan),
                Ok(()) = freed.changed(), if self.before_resize.is_some() => continue,
                () = devices.changed() => continue,
            };
            let Some(message) = message else { return };
            self.take(message);
            // Handle all queued messages in the same round.
            while let Ok(message) = messages.try_recv() {
                self.take(message);
            }
        }
    }

    fn enforce_deadline(&mut self, now: Timestamp) {
        if plan::deadline(&self.pod, &self.view).is_some_and(|deadline| deadline <= now) {
            let failure = Failure::deadline_exceeded();
            self.event(None, Severity::Normal, &failure.reason, &failure.message);
            self.view.failure = Some(failure);
        }
    }

    /// Saves the latest exits, and only then removes their instances. In the other order, the next agent
    /// might find no trace of an instance, and run it again. A failed save does not hold the removal back,
    /// because a full disk needs the space.
    fn remove_exited(&mut self, plan: &Plan) {
        if self.unremoved.is_empty() {
            return;
        }
        self.save();
        // A teardown removes all but the logs of earlier instances. It can wait for a volume, though, and an
        // eviction needs the space now.
        let is_torn_down = plan.actions.contains(&Action::Teardown) && !self.view.is_evicted();
        for (name, attempt) in std::mem::take(&mut self.unremoved) {
            if !is_torn_down || attempt > 0 {
                instance_files::remove(self.shared.supervisor(), &self.dirs, &name, attempt);
            }
        }
    }

    /// Starts an action, and marks it as in progress in the view.
    fn perform(&mut self, action: Action, now: Timestamp) {
        debug!(?action, "perform");
        match action {
            Action::Sandbox => {
                self.view.sandbox = Sandbox::Creating;
                match self.shared.supervisor() {
                    // Only the network was missing.
                    Some(handle) => self.attach_sandbox(handle),
                    None => self.create_sandbox(),
                }
            }
            Action::Volumes => {
                self.view.volumes = Step::Doing;
                let context = self.context.clone();
                let pod = self.pod.clone();
                let leaving = self.leaving.clone();
                self.spawn(async move {
                    Msg::Volumes(context.volumes.set_up(&pod, &leaving).await.map(Arc::new))
                });
            }
            Action::Pull(name) => self.pull(name),
            Action::Start(name) => self.start_container(name),
            Action::Resize(name) => self.resize(name),
            Action::ResizePod => self.resize_pod(),
            Action::Stop {
                name,
                why,
                grace_s,
                again,
                after,
            } => self.stop(name, why, grace_s, again, &after, now),
            Action::StartOver => {
                self.view.restart_all(&self.pod);
                // Nothing else would lead to the next plan.
                let _ = self.sender.send(Msg::Replan);
            }
            Action::Teardown => {
                self.view.sandbox = Sandbox::Removing;
                self.refresh = None;
                self.usage = None;
                self.replace_host_ports(None);
                self.mounted = None;
                self.tear_down_sandbox();
            }
            // `publish` handles Finalize after the last status, and `run` handles Forget.
            Action::Finalize | Action::Forget => {}
        }
    }

    /// Applies a message to the view.
    fn take(&mut self, message: Msg) {
        match message {
            Msg::Desired(pod) => {
                self.view.follow(&self.pod, &pod);
                let meta = |pod: &Pod| (pod.metadata.labels.clone(), pod.metadata.annotations.clone());
                let relabelled = meta(&pod) != meta(&self.pod);
                let resized = self.note_resources(&pod);
                let is_changed = relabelled || resized || pod.spec != self.pod.spec;
                if saved::is_outdated(&self.pod, &pod) {
                    self.saved = None;
                }
                self.pod = pod;
                self.shared.pod.send_replace(Arc::clone(&self.pod));
                if relabelled {
                    self.context.traffic.note_relabelled();
                    self.context.volumes.csi().refresh(pod::uid(&self.pod));
                }
                // As under the kubelet, a change of the pod refreshes its ConfigMaps and Secrets too.
                if is_changed && let Some(refresh) = &self.refresh {
                    refresh.wake();
                }
            }
            Msg::Gone => self.view.gone = true,
            Msg::Sandbox(Ok((handle, ip))) => {
                debug!(?ip, "sandbox is ready");
                *self.shared.handle.write() = Some(handle);
                self.view.sandbox = Sandbox::Ready(ip);
                self.view.ip = ip;
                let opening = ip.and_then(|ip| self.context.traffic.open_host_ports(&self.pod, ip));
                self.replace_host_ports(opening);
                self.probe_adopted();
            }
            // The sandbox was torn down before it was attached.
            Msg::Sandbox(Err(_)) if matches!(self.view.sandbox, Sandbox::Removing | Sandbox::Removed) => {}
            Msg::Sandbox(Err(error)) => {
                let message = chain(&error);
                if !self.is_ending() {
                    warn!(message, "sandbox failed");
                    let text = format!("Failed to create pod sandbox: {message}");
                    self.event(None, Severity::Warning, "FailedCreatePodSandBox", &text);
                }
                self.view.sandbox = Sandbox::Failed(waiting_reason("ContainerCreating", message, 5));
                // The notice of the supervisor's exit may have arrived before its handle.
                if self
                    .shared
                    .supervisor()
                    .is_some_and(|handle| handle.netns().is_err())
                {
                    self.supervisor_gone();
                }
            }
            Msg::Volumes(Ok(mounted)) => {
                debug!("volumes are ready");
                self.mounted = Some(mounted);
                self.view.volumes = Step::Ready;
                let shared = Arc::clone(&self.shared);
                self.refresh = self.context.volumes.refresh(move || shared.pod());
                if let Some(exceeded) = volume::usage::watch(&self.dirs, &self.pod) {
                    let evicted = exceeded.map(Failure::evicted_for_own_limit).map(Msg::Evicted);
                    self.usage = Some(Task::new(self.spawn(evicted)));
                }
            }
            Msg::Volumes(Err(failed)) => {
                self.report_failure(None, "FailedMount", &failed.message);
                self.view.volumes = Step::Failed(match failed.image_reason {
                    None => waiting_reason(status::CREATING, failed.message, 2),
                    Some(reason) => {
                        self.volume_pull_backoff_s = plan::next_delay_s(self.volume_pull_backoff_s);
                        waiting_reason(reason, failed.message, self.volume_pull_backoff_s.into())
                    }
                });
            }
            Msg::Image(name, image, result) => self.image(name, image, result),
            Msg::Started(name, attempt, result) => self.started(&name, attempt, result),
            Msg::Resized(name, attempt, pod, result) => self.resized(&name, attempt, &pod, result),
            Msg::PodResized(pod, result) => self.pod_resized(&pod, result),
            Msg::Hooked(name, attempt, result) => self.hooked(&name, attempt, result),
            Msg::Exited(state) => self.exited(&state),
            // Ignore the exit of an earlier supervisor.
            Msg::SupervisorGone(pid)
                if self.shared.supervisor().is_some_and(|handle| handle.pid() != pid) => {}
            Msg::SupervisorGone(_) => self.supervisor_gone(),
            Msg::Probed(name, attempt, result) => self.probed(&name, attempt, result),
            Msg::MemorySampled(limits, excesses) => self.memory_sampled(&limits, &excesses),
            Msg::Evicted(failure) => {
                // It replaces a failure that allows a grace period, but not the outcome of a pod that has
                // just finished.
                if !self.view.is_evicted() && !self.leaving.is_cancelled() {
                    self.event(None, Severity::Warning, &failure.reason, &failure.message);
                    self.view.failure = Some(failure);
                }
            }
            Msg::NodeShutdown => {
                if self.view.failure.is_none() && !self.leaving.is_cancelled() {
                    self.view.failure = Some(Failure::node_shutdown());
                }
            }
            Msg::Replan => {}
            Msg::TornDown => self.view.sandbox = Sandbox::Removed,
        }
    }

    fn report_back_offs(&mut self, plan: &Plan) {
        for name in &plan.backing_off {
            let Some(attempt) = self.view.containers.get(name).map(|instance| instance.attempt) else {
                continue;
            };
            if self.tasks_mut(name).reported_back_off.replace(attempt) == Some(attempt) {
                continue;
            }
            let text = format!(
                "Back-off restarting failed container {name} in pod {}_{}({})",
                pod::name(&self.pod),
                pod::namespace(&self.pod),
                pod::uid(&self.pod)
            );
            let container = self.container(name);
            self.event(container.as_ref(), Severity::Warning, "BackOff", &text);
        }
    }

    fn publish(&mut self, plan: &Plan, now: Timestamp) {
        if *self.shared.view.borrow() != self.view {
            self.shared.view.send_replace(self.view.clone());
        }
        if self.view.gone {
            return;
        }
        let status = {
            let wanted = self.publisher.borrow();
            let sent = wanted.status.as_ref().map(|(_, status)| status);
            status::status(
                &self.pod,
                sent,
                &self.view,
                plan,
                &self.context.node.host_ips(),
                now,
            )
        };
        let finalize = plan.actions.contains(&Action::Finalize);
        let is_replacing = plan::is_replacing(&self.pod, &self.view);
        self.publisher.send_if_modified(|wanted| {
            let same = wanted.finalize == finalize
                && wanted.is_replacing == is_replacing
                && wanted
                    .status
                    .as_ref()
                    .is_some_and(|(_, old)| restore::same_status(old, &status));
            if !same {
                wanted.status = Some((Arc::clone(&self.pod), status));
                wanted.finalize = finalize;
                wanted.is_replacing = is_replacing;
                return true;
            }
            wanted.status.as_mut().is_some_and(|(pod, status)| {
                let earlier = std::mem::replace(pod, Arc::clone(&self.pod));
                // The publisher knows whether a difference is only the watch's lag.
                !Arc::ptr_eq(&earlier, pod) && publish::differs(pod, status)
            })
        });
    }

    fn save(&mut self) {
        if !saved::is_needed(&self.pod, &self.view) {
            return;
        }
        if let Some(hash) = saved::save(&self.dirs.run, &self.pod, &self.view, self.saved) {
            self.saved = Some(hash);
        }
    }

    /// Removes the pod's remaining files and state from this node.
    async fn forget(mut self) {
        self.context.allocations.release(pod::uid(&self.pod));
        self.replace_host_ports(None);
        drop((self.tasks, self.usage, self.refresh, self.memory_watch));
        self.context.devices.release(pod::uid(&self.pod)).await;
        let all = [self.dirs.run, self.dirs.data, self.dirs.logs];
        // The object is gone, so failures are events on the Node.
        cleanup::retry(&self.context, None, || {
            volume::remove(&self.context.config.dirs, &all)
        })
        .await;
        self.context.volumes.forget(pod::uid(&self.pod));
        info!("pod removed");
    }

    /// Runs `work` as a task in the pod's span, and sends the resulting message to this worker.
    fn spawn(&self, work: impl Future<Output = Msg> + Send + 'static) -> JoinHandle<()> {
        let sender = self.sender.clone();
        let report = move |message| {
            let _ = sender.send(message);
        };
        tokio::spawn(work.map(report).boxed().in_current_span())
    }

    fn tasks_mut(&mut self, container: &str) -> &mut ContainerTasks {
        self.tasks.entry(container.to_owned()).or_default()
    }

    /// Returns the token that is cancelled when the container's instance exits, if it has an instance.
    fn exit_token(&self, container: &str) -> Option<CancellationToken> {
        self.tasks.get(container)?.exited.clone()
    }

    fn replace_host_ports(&mut self, task: Option<AbortHandle>) {
        if let Some(before) = std::mem::replace(&mut self.host_ports, task) {
            before.abort();
        }
    }

    fn ip(&self) -> IpAddr {
        match self.view.sandbox {
            Sandbox::Ready(Some(ip)) => IpAddr::V4(ip.v4),
            _ => self.context.node.host_ip(),
        }
    }

    fn container(&self, name: &str) -> Option<Container> {
        pod::container(&self.pod, name).map(|(_, container)| container.into_owned())
    }

    /// Returns whether the pod starts no more containers. A step that fails then was cancelled, or is no
    /// longer needed, so it is neither logged nor recorded as a failure.
    fn is_ending(&self) -> bool {
        plan::is_ending(&self.pod, &self.view)
    }

    /// Records the failure of a step towards running the pod, unless the pod [is ending](Self::is_ending).
    fn report_failure(&self, container: Option<&Container>, reason: &str, text: &str) {
        if !self.is_ending() {
            self.event(container, Severity::Warning, reason, text);
        }
    }

    fn event(&self, container: Option<&Container>, severity: Severity, reason: &str, text: &str) {
        let field = container.map(|container| pod::field_path(container, &self.pod));
        let events = &self.context.node.events;
        events.pod(&self.pod, field, severity, reason, text.to_owned());
    }
}

fn waiting_reason(reason: &str, message: String, seconds: i64) -> WaitingReason {
    let now = Timestamp::now();
    let until = now.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(now);
    WaitingReason {
        reason: reason.into(),
        message,
        until,
    }
}
