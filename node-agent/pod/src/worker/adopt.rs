//! Recovers a pod after a restart of the agent, a reboot, or the exit of its supervisor.

use std::sync::Arc;

use jiff::Timestamp;
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{pod, resources::pod_level};
use skiff_protocol::events::Severity;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::{ContainerTasks, Worker};
use crate::{
    admit, confine,
    container::user,
    exec,
    model::{self, Image, Sandbox, State},
    quiesce, restore,
};

impl Worker {
    /// Takes over what an earlier agent left of this pod.
    pub(super) async fn restore(&mut self) {
        quiesce::resume_abandoned(&self.dirs).await;
        confine::leave_host(&self.context, &self.pod, &self.view).await;
        let saved = std::mem::take(&mut self.view);
        let restored = restore::restore(&self.dirs, saved, &self.sender).await;
        self.view = restored.view;
        self.view.start_time.get_or_insert_with(|| {
            let started = self
                .pod
                .status
                .as_ref()
                .and_then(|status| status.start_time.as_ref());
            started.map_or_else(Timestamp::now, |time| time.0)
        });
        for (_, container) in pod::containers(&self.pod) {
            self.view.containers.entry(container.name).or_default();
        }
        let allocated = pod_level(&self.allocated_pod());
        self.view.assume_pod_level(&allocated);
        if restored.handle.is_none() {
            restore::recover_from_status(&mut self.view, &self.pod);
            self.view.start_over(&self.pod);
            self.refuse();
        }
        for message in restored.messages {
            self.take(message);
        }
        if let Some(handle) = restored.handle {
            info!("adopted a running pod");
            *self.shared.handle.write() = Some(Arc::clone(&handle));
            // Attaching again gives the same address; meanwhile the pod keeps what it has.
            self.view.sandbox = match self.view.ip {
                Some(ip) => Sandbox::Ready(Some(ip)),
                None if self.pod.uses_host_network() => Sandbox::Ready(None),
                None => Sandbox::Creating,
            };
            self.attach_sandbox(handle);
            for (name, attempt) in self.view.adopt(&self.pod) {
                self.recover_user(&name, attempt).await;
                self.tasks_mut(&name).exited = Some(CancellationToken::new());
                self.kill_if_exceeded(&name);
                self.unprobed.push((name, attempt));
            }
            if matches!(self.view.sandbox, Sandbox::Ready(_)) {
                self.probe_adopted();
            }
        }
    }

    /// Reads the user of an adopted instance, which the previous agent may not have saved. The status lacks
    /// the user if the instance's file cannot be read.
    async fn recover_user(&mut self, name: &str, attempt: u32) {
        let process = exec::own_process(&self.dirs, name, attempt).await;
        let process = process.inspect_err(|error| debug!(%error, "read the process of a container"));
        if let Some(instance) = self.view.containers.get_mut(name) {
            instance.user = process.ok().as_ref().and_then(user::status);
        }
    }

    /// Fails a pod whose demands this node cannot meet.
    fn refuse(&mut self) {
        if self.view.failure.is_some() || self.pod.has_ended() {
            return;
        }
        let unsafe_sysctls = &self.context.config.allowed_unsafe_sysctls;
        if let Some((reason, message)) = admit::refusal(&self.pod, unsafe_sysctls) {
            self.view.failure = Some(admit::reject(&self.context, &self.pod, (reason.into(), message)));
        }
    }

    /// Adopted containers are probed once the pod's address is known.
    pub(super) fn probe_adopted(&mut self) {
        for (name, attempt) in std::mem::take(&mut self.unprobed) {
            self.probe(&name, attempt);
        }
    }

    pub(super) fn supervisor_gone(&mut self) {
        let sandbox = match &self.view.sandbox {
            Sandbox::Ready(_) | Sandbox::Creating => Sandbox::Absent,
            // The supervisor died during adoption, which failed first and is retried when its delay ends. Its
            // containers are gone either way.
            Sandbox::Failed(waiting) => Sandbox::Failed(waiting.clone()),
            Sandbox::Absent | Sandbox::Removing | Sandbox::Removed => return,
        };
        if !self.is_ending() {
            let text = "Pod sandbox changed, it will be killed and re-created.";
            self.event(None, Severity::Normal, "SandboxChanged", text);
        }
        self.tasks.values_mut().for_each(ContainerTasks::end_instance);
        for (name, instance) in &mut self.view.containers {
            if instance.state.is_alive() {
                let id = model::container_id(pod::uid(&self.pod), name, instance.attempt);
                instance.state = State::Exited(restore::lost(instance.state.started_at(), id));
                instance.image = Image::Unknown;
                instance.ready = false;
                instance.started = false;
            }
        }
        self.view.start_over(&self.pod);
        *self.shared.handle.write() = None;
        self.view.sandbox = sandbox;
        self.view.ip = None;
    }
}
