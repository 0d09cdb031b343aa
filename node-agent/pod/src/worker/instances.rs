//! The worker's operations on one container: pull, start, hooks, probes, stop and exit.

use std::sync::Arc;

use jiff::Timestamp;
use skiff_image_pull::{PullFailure, Source};
use skiff_pod_spec::{pod, resources::pod_level};
use skiff_protocol::{events::Severity, messages::PullBackOff};
use skiff_runtime::supervisor::ContainerState;
use skiff_support::chain;
use skiff_tasks::offload::in_place;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, info, warn};

use super::{Task, Worker, waiting_reason};
use crate::{
    cgroup_update, container, lifecycle,
    message::Msg,
    model::{self, FailedProbe, Image, MemoryCheck, Sandbox, State, Step, Termination},
    plan, probe, restore, status,
};

impl Worker {
    pub(super) fn pull(&mut self, name: String) {
        let Some(container) = self.container(&name) else {
            return;
        };
        let Some(instance) = self.view.containers.get_mut(&name) else {
            return;
        };
        match &instance.image {
            Image::Failed {
                waiting: error,
                backoff_s,
                backing_off: false,
            } => {
                // The status has shown the error, so the backoff begins.
                let image = container.image.clone().unwrap_or_default();
                let text = format!("Back-off pulling image \"{image}\"");
                let message = PullBackOff {
                    image: &image,
                    cause: &error.message,
                }
                .to_string();
                let backoff_s = *backoff_s;
                let waiting = waiting_reason(model::IMAGE_PULL_BACK_OFF, message, i64::from(backoff_s));
                instance.image = Image::Failed {
                    waiting,
                    backoff_s,
                    backing_off: true,
                };
                self.event(Some(&container), Severity::Normal, "BackOff", &text);
                self.event(
                    Some(&container),
                    Severity::Warning,
                    "Failed",
                    "Error: ImagePullBackOff",
                );
                return;
            }
            Image::Failed {
                waiting, backoff_s, ..
            } => {
                instance.image = Image::Pulling {
                    waiting: Some(waiting.clone()),
                    backoff_s: *backoff_s,
                };
            }
            _ => {
                instance.image = Image::Pulling {
                    waiting: None,
                    backoff_s: 0,
                }
            }
        }
        let context = self.context.clone();
        let pod = self.pod.clone();
        let key = name.clone();
        let task = self.spawn(async move {
            let result = context.puller.ensure(&pod, &container).await;
            Msg::Image(name, container.image, result)
        });
        // Replacing the task ends the pull of an image that the container no longer has.
        self.tasks_mut(&key).pull = Some(Task::new(task));
    }

    pub(super) fn start_container(&mut self, name: String) {
        let (Some(mut container), Some(handle), Some(mounted)) = (
            self.container(&name),
            self.shared.supervisor(),
            self.mounted.clone(),
        ) else {
            return;
        };
        let Some(source) = self.tasks_mut(&name).source.clone() else {
            return;
        };
        let pod_ips = match self.view.sandbox {
            Sandbox::Ready(Some(ip)) => ip.all().collect(),
            _ => self.context.node.host_ips(),
        };
        let mut main = self.pod.spec.iter().flat_map(|spec| &spec.containers);
        self.view.initialized |= main.any(|main| main.name == name);
        let allocated = self.allocated_pod();
        // A start updates the pod's cgroup too.
        self.view.pod_level_is_uncertain = crate::resize::is_pod_changing(&allocated, &self.view);
        let Some(instance) = self.view.containers.get_mut(&name) else {
            return;
        };
        if let State::Exited(ended) = std::mem::take(&mut instance.state) {
            // An instance that went down with its node has not failed.
            instance.waited_s = 0;
            if ended.reason != restore::LOST {
                instance.waited_s = plan::backoff(instance, &ended);
                instance.backoff_s = plan::next_backoff(instance.backoff_s, &ended);
            }
            instance.last = Some(ended);
            // An instance can end without an exit: it fails to start, or is lost with its supervisor.
            self.unremoved.push((name.clone(), instance.attempt));
            instance.attempt += 1;
            // The kubelet refreshes a pod's volumes whenever one of its containers exits.
            if let Some(refresh) = &self.refresh {
                refresh.wake();
            }
        }
        instance.state = State::Creating;
        if let Some(pending) = &self.view.resize_pending {
            // The resize has not been granted, so the container keeps its allocated resources.
            container.resources = pending.allocated.get(&name).cloned().or(container.resources);
        }
        instance.given = Some(container.resources.clone().unwrap_or_default());
        instance.pod_level = Some(pod_level(&allocated));
        instance.resize = Step::Absent;
        instance.memory_check = if self.context.config.cgroups.has("memory") {
            MemoryCheck::Off
        } else {
            MemoryCheck::Sampled
        };
        instance.waiting = None;
        instance.unhealthy = None;
        instance.again = false;
        instance.ready = false;
        instance.started = false;
        instance.hooking = false;
        instance.image_name = container.image.clone().unwrap_or_default();
        instance.image_id = source.id();
        instance.stop_signal = match &source {
            Source::Image(image) => {
                Some(image.process.stop_signal.clone()).filter(|signal| !signal.is_empty())
            }
            Source::Bundle { .. } => None,
        };
        let attempt = instance.attempt;
        self.tasks_mut(&name).exited = Some(CancellationToken::new());
        // After a crash from here on, the next agent finds the instance in the supervisor.
        self.save();
        let request = container::StartRequest {
            pod: allocated,
            container,
            attempt,
            source,
            handle,
            pod_ips,
            mounted,
            object_cache: Arc::clone(&self.object_cache),
        };
        let context = self.context.clone();
        let activity = Arc::clone(&self.shared.activity);
        self.spawn(async move {
            let _unpaused = activity.read().await;
            cgroup_update::resize_sandbox(&context, &request.pod, &request.handle).await;
            Msg::Started(name, attempt, container::start(&context, request).await)
        });
    }

    pub(super) fn stop(
        &mut self,
        name: String,
        why: String,
        grace_s: i64,
        again: bool,
        after: &[String],
        now: Timestamp,
    ) {
        let Some(container) = self.container(&name) else {
            return;
        };
        let Some(instance) = self.view.containers.get_mut(&name) else {
            return;
        };
        let (started_at, was_stopping) = match instance.state {
            State::Running { started_at } => (started_at, false),
            State::Stopping { started_at, .. } => (started_at, true),
            _ => return,
        };
        instance.state = State::Stopping { started_at, grace_s };
        instance.again = again;
        // As with the kubelet, a deleted pod stays ready until it exits or fails its readiness probe. Its
        // endpoints are marked as terminating, and it keeps serving clients that have no other backend.
        let may_serve = self.pod.metadata.deletion_timestamp.is_some();
        instance.ready &= may_serve;
        let id = model::instance_id(&name, instance.attempt);
        let signal = instance.stop_signal.clone();
        if plan::is_deleted(&self.pod, &self.view) || self.view.failure.is_some() {
            self.view.terminating_since.get_or_insert(now);
        }
        if !was_stopping {
            self.event(Some(&container), Severity::Normal, "Killing", &why);
        }
        let tasks = self.tasks_mut(&name);
        tasks.health_checks.clear();
        if !may_serve {
            tasks.readiness = None;
        }
        // This aborts an earlier stop, which may be that of an instance that was lost with its supervisor.
        let is_signalled = match tasks.stop.take() {
            Some((_, is_signalled)) if was_stopping => is_signalled,
            _ => Arc::default(),
        };
        let (Some(handle), Some(exited)) = (self.shared.supervisor(), self.exit_token(&name)) else {
            return;
        };
        let stop = lifecycle::Stop {
            container,
            id,
            signal,
            grace_s,
            hook: !was_stopping,
            exited,
            after: after.iter().filter_map(|other| self.exit_token(other)).collect(),
            is_signalled: Arc::clone(&is_signalled),
            pod_ip: self.ip(),
        };
        let stopping = lifecycle::stop(self.context.clone(), self.pod.clone(), handle, stop);
        let task = tokio::spawn(stopping.in_current_span());
        self.tasks_mut(&name).stop = Some((Task::new(task), is_signalled));
    }

    pub(super) fn image(&mut self, name: String, image: Option<String>, result: Result<Source, PullFailure>) {
        // The container's image may have changed meanwhile; the new one is already being pulled.
        if self
            .container(&name)
            .is_none_or(|container| container.image != image)
        {
            return;
        }
        let Some(instance) = self.view.containers.get_mut(&name) else {
            return;
        };
        match result {
            Ok(source) => {
                debug!(container = name, "image is present");
                instance.image = Image::Present;
                self.tasks_mut(&name).source = Some(source);
            }
            Err(missing) => {
                let before = match instance.image {
                    Image::Pulling { backoff_s, .. } => backoff_s,
                    _ => 0,
                };
                let backoff_s = plan::next_delay_s(before);
                let pulled = missing.reason == model::ERR_IMAGE_PULL;
                let seconds = if pulled { 1 } else { i64::from(backoff_s) };
                let waiting = waiting_reason(missing.reason, missing.message, seconds);
                instance.image = Image::Failed {
                    waiting,
                    backoff_s,
                    backing_off: !pulled,
                };
            }
        }
    }

    pub(super) fn started(
        &mut self,
        name: &str,
        attempt: u32,
        result: Result<container::StartedInstance, container::StartError>,
    ) {
        let Some(container) = self.container(name) else {
            return;
        };
        let uid = pod::uid(&self.pod).to_owned();
        if result.is_ok() {
            // The events are recorded even if the instance has exited meanwhile.
            self.event(Some(&container), Severity::Normal, "Created", "Container created");
            self.event(Some(&container), Severity::Normal, "Started", "Container started");
        }
        // The pod may end through this failure, which must still be reported.
        let was_ending = result.is_err() && self.is_ending();
        let Some(instance) = self.view.containers.get_mut(name) else {
            return;
        };
        if let Ok(started) = &result {
            instance.user.clone_from(&started.user);
        }
        if instance.attempt != attempt || !matches!(instance.state, State::Creating) {
            return;
        }
        // The sidecars of a terminating pod may be waiting for this instance.
        if result.is_err()
            && let Some(tasks) = self.tasks.get_mut(name)
        {
            tasks.end_instance();
        }
        match result {
            Ok(container::StartedInstance { state, .. }) => {
                let started_at = restore::timestamp(state.started_at);
                instance.state = State::Running { started_at };
                instance.ready = container.readiness_probe.is_none();
                let hook = container
                    .lifecycle
                    .as_ref()
                    .and_then(|lifecycle| lifecycle.post_start.clone());
                match (hook, self.shared.supervisor()) {
                    (Some(hook), Some(handle)) => {
                        instance.hooking = true;
                        let context = self.context.clone();
                        let pod = self.pod.clone();
                        let owned = name.to_owned();
                        let ip = self.ip();
                        let id = model::instance_id(name, attempt);
                        let task = self.spawn(async move {
                            let result =
                                lifecycle::hook(&context, &pod, &handle, &container, &id, &hook, ip).await;
                            Msg::Hooked(owned, attempt, result)
                        });
                        self.tasks_mut(name).health_checks.push(Task::new(task));
                    }
                    _ => self.mark_running(name, attempt),
                }
                // The exit may have come before the answer to start.
                if state.exit.is_some() {
                    self.exited(&state);
                }
            }
            Err(container::StartError::Create(error)) => {
                let message = chain(&error);
                instance.state = match instance.last.take() {
                    Some(last) if attempt > 0 => {
                        instance.attempt -= 1;
                        State::Exited(last)
                    }
                    _ => State::Waiting,
                };
                instance.waiting = Some(waiting_reason(error.reason(), message.clone(), 5));
                if !was_ending {
                    let text = format!("Error: {message}");
                    self.event(Some(&container), Severity::Warning, "Failed", &text);
                }
            }
            Err(container::StartError::Lost) => {
                let id = model::container_id(&uid, name, attempt);
                instance.state = State::Exited(restore::lost(None, id));
                instance.image = Image::Unknown;
                // The notice of the supervisor's exit may still be in flight.
                if self
                    .shared
                    .supervisor()
                    .is_some_and(|handle| handle.netns().is_err())
                {
                    self.supervisor_gone();
                }
            }
            Err(container::StartError::Start(error)) => {
                let message = chain(&error);
                let ended = Termination {
                    code: 128,
                    signal: None,
                    reason: status::START_ERROR.into(),
                    message: Some(message.clone()),
                    started_at: None,
                    finished_at: Timestamp::now(),
                    container_id: model::container_id(&uid, name, attempt),
                    again: false,
                };
                self.context.terminations.count(&self.pod, name, &ended);
                instance.state = State::Exited(ended);
                instance.image = Image::Unknown;
                self.event(Some(&container), Severity::Normal, "Created", "Container created");
                if !was_ending {
                    let text = format!("Error: {message}");
                    self.event(Some(&container), Severity::Warning, "Failed", &text);
                }
            }
        }
    }

    pub(super) fn hooked(&mut self, name: &str, attempt: u32, result: Result<(), lifecycle::HookError>) {
        match result {
            Ok(()) => self.mark_running(name, attempt),
            Err(error) => {
                let message = chain(&error);
                let container = self.container(name);
                if !plan::is_deleted(&self.pod, &self.view) {
                    // The hook's output may be secret, so it goes to the agent's log and not into an event.
                    warn!(container = name, error = message, "postStart hook failed");
                    let text = "PostStartHook failed";
                    self.event(container.as_ref(), Severity::Warning, "FailedPostStartHook", text);
                }
                if let Some(instance) = self
                    .view
                    .containers
                    .get_mut(name)
                    .filter(|i| i.attempt == attempt)
                {
                    instance.hooking = false;
                    instance.unhealthy = Some(FailedProbe {
                        message: "FailedPostStartHook".into(),
                        grace_s: None,
                    });
                }
            }
        }
    }

    /// Marks a container as running and starts its probes.
    pub(super) fn mark_running(&mut self, name: &str, attempt: u32) {
        let startup = self
            .container(name)
            .is_some_and(|container| container.startup_probe.is_some());
        let Some(instance) = self.view.containers.get_mut(name) else {
            return;
        };
        if instance.attempt != attempt || instance.state.started_at().is_none() {
            return;
        }
        instance.started = !startup;
        instance.hooking = false;
        self.probe(name, attempt);
    }

    /// Starts the probes that are due: the startup probe until it has passed, and then the other two.
    pub(super) fn probe(&mut self, name: &str, attempt: u32) {
        let (Some(container), Some(handle)) = (self.container(name), self.shared.supervisor()) else {
            return;
        };
        let Some(instance) = self.view.containers.get(name) else {
            return;
        };
        let Some(started_at) = instance.state.started_at() else {
            return;
        };
        let has_started = instance.started;
        let is_running = matches!(instance.state, State::Running { .. });
        let sender = self.sender.clone();
        let owned = name.to_owned();
        let report = Arc::new(move |result| sender.send(Msg::Probed(owned.clone(), attempt, result)).is_ok());
        let target = probe::Target {
            context: self.context.clone(),
            pod: self.pod.clone(),
            container: Arc::new(container),
            attempt,
            handle,
            metrics: self.shared.probes.clone(),
            activity: Arc::clone(&self.shared.activity),
            ip: self.ip(),
            started_at,
            report,
        };
        let container = &target.container;
        if is_running {
            let task = if has_started {
                probe::start(&target, container.liveness_probe.as_ref(), "liveness")
            } else {
                probe::start(&target, container.startup_probe.as_ref(), "startup")
            };
            self.tasks_mut(name).health_checks.extend(task);
        }
        if has_started
            && (is_running || self.pod.metadata.deletion_timestamp.is_some())
            && let Some(task) = probe::start(&target, container.readiness_probe.as_ref(), "readiness")
        {
            self.tasks_mut(name).readiness = Some(task);
        }
    }

    pub(super) fn probed(&mut self, name: &str, attempt: u32, result: probe::ProbeResult) {
        let has_readiness_probe = self.tasks_mut(name).readiness.is_some();
        let container = self.container(name);
        let Some(instance) = self.view.containers.get_mut(name) else {
            return;
        };
        if instance.attempt != attempt {
            return;
        }
        match result {
            // A result may still be queued when its probe has been ended.
            probe::ProbeResult::Ready(ready) if has_readiness_probe => instance.ready = ready,
            probe::ProbeResult::Ready(_) => {}
            _ if !matches!(instance.state, State::Running { .. }) => {}
            probe::ProbeResult::Started => {
                instance.started = true;
                self.probe(name, attempt);
            }
            probe::ProbeResult::Failing { kind, grace_s } => {
                instance.unhealthy = Some(FailedProbe {
                    message: format!("Container {name} failed {kind} probe, will be restarted"),
                    grace_s,
                });
            }
            probe::ProbeResult::Unhealthy(message) => {
                self.report_failure(container.as_ref(), "Unhealthy", &message);
            }
        }
    }

    pub(super) fn exited(&mut self, state: &ContainerState) {
        let (Some(exit), Some(name)) = (&state.exit, state.labels.get("name").cloned()) else {
            return;
        };
        let container = self.container(&name);
        let uid = pod::uid(&self.pod).to_owned();
        let Some(instance) = self.view.containers.get_mut(&name) else {
            return;
        };
        if state.id != model::instance_id(&name, instance.attempt) || instance.state.ended().is_some() {
            return;
        }
        // The command could not be executed. The reply to its start handles that, and may arrive after this.
        if state.started_at == 0 {
            return;
        }
        let attempt = instance.attempt;
        let message = container.as_ref().and_then(|container| {
            in_place(|| restore::termination_message(&self.dirs, container, attempt, exit.code))
        });
        let ended = Termination {
            code: exit.code,
            signal: exit.signal,
            reason: restore::reason(exit, instance.memory_check).into(),
            message,
            started_at: Some(restore::timestamp(state.started_at)),
            finished_at: restore::timestamp(exit.finished_at),
            container_id: model::container_id(&uid, &name, attempt),
            again: instance.again,
        };
        info!(
            container = name,
            code = ended.code,
            reason = ended.reason,
            "container exited"
        );
        self.context.terminations.count(&self.pod, &name, &ended);
        instance.state = State::Exited(ended);
        instance.image = Image::Unknown;
        instance.ready = false;
        instance.started = false;
        instance.hooking = false;
        let tasks = self.tasks_mut(&name);
        tasks.end_instance();
        // The stop is not aborted: it sees the exit, and ends once its call to the supervisor has returned.
        if let Some((stop, _)) = tasks.stop.take() {
            stop.detach();
        }
        self.unremoved.push((name, attempt));
    }
}
