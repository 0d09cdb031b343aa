//! The worker's part in enforcing memory limits without a cgroup: it keeps a sampler running with the current
//! limits, and kills the containers that exceed them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Container;
use skiff_tasks::offload::blocking;
use tracing::{Instrument as _, info};

use super::{Task, Worker};
use crate::{
    cgroup_update::ResizeError,
    lifecycle,
    memory_limit::{Excess, Limits, Sampler},
    message::Msg,
    model::{self, MemoryCheck},
};

impl Worker {
    /// Starts, replaces or ends the pod's sampler, so that it has the limits in force.
    pub(super) fn watch_memory(&mut self) {
        let limits = self.sampled_limits();
        if limits.as_ref() == self.memory_watch.as_ref().map(|(limits, _)| &**limits) {
            return;
        }
        self.memory_watch = limits.and_then(|limits| self.sampler(limits)).map(|sampler| {
            let limits = Arc::clone(&sampler.limits);
            let reported = Arc::clone(&limits);
            let sender = self.sender.clone();
            let task = sampler.watch(move |excesses| {
                let _ = sender.send(Msg::MemorySampled(Arc::clone(&reported), excesses));
            });
            (limits, Task::new(tokio::spawn(task.in_current_span())))
        });
    }

    pub(super) fn memory_sampled(&mut self, limits: &Limits, excesses: &[Excess]) {
        // A resize or a restart may have overtaken the sample.
        if self.sampled_limits().as_ref() != Some(limits) {
            return;
        }
        for name in limits.containers.iter().map(|container| &container.name) {
            let Some(instance) = self.view.containers.get_mut(name) else {
                continue;
            };
            let excess = excesses.iter().find(|excess| excess.container == *name);
            match (instance.memory_check, excess) {
                (MemoryCheck::Off, None) => instance.memory_check = MemoryCheck::Sampled,
                (MemoryCheck::Sampled | MemoryCheck::Exceeded, Some(Excess { usage, limit, .. })) => {
                    info!(container = name, usage, limit, "memory limit exceeded");
                    instance.memory_check = MemoryCheck::Exceeded;
                    // The next agent must know the reason of the exit.
                    self.save();
                    self.kill_if_exceeded(name);
                }
                _ => {}
            }
        }
    }

    /// Kills a running instance that has exceeded a memory limit. As with the kernel's OOM killer, there is
    /// no hook and no grace period.
    pub(super) fn kill_if_exceeded(&self, name: &str) {
        let instance = self.view.containers.get(name);
        if let Some(instance) = instance.filter(|instance| instance.memory_check == MemoryCheck::Exceeded)
            && let Some(handle) = self.shared.supervisor()
            && self.exit_token(name).is_some()
        {
            let id = model::instance_id(name, instance.attempt);
            let kill = async move { lifecycle::kill(&handle, &id).await };
            tokio::spawn(kill.in_current_span());
        }
    }

    /// Returns a future that fails if the resize of `container`, or else of the pod, would lower a sampled
    /// limit below the usage. A resize must not kill.
    pub(super) fn check_lower_memory_limits(
        &self,
        container: Option<&Container>,
    ) -> impl Future<Output = Result<(), ResizeError>> + use<> {
        let lowered = if self.is_memory_sampled() {
            Limits::lowered_by(&self.pod, &self.view, container)
        } else {
            None
        };
        let sampler = lowered.and_then(|limits| self.sampler(limits));
        async move {
            let Some(sampler) = sampler else { return Ok(()) };
            match blocking(move || sampler.sample()).await?.pop() {
                Some(Excess { usage, limit, .. }) => Err(ResizeError::MemoryInUse { limit, usage }),
                None => Ok(()),
            }
        }
    }

    /// Returns whether the agent enforces the pod's memory limits. A container that started without a cgroup
    /// gets none from a later agent.
    fn is_memory_sampled(&self) -> bool {
        let mut instances = self.view.containers.values();
        !self.context.config.cgroups.has("memory")
            || instances.any(|instance| instance.state.is_alive() && !instance.memory_check.is_off())
    }

    fn sampled_limits(&self) -> Option<Limits> {
        if !self.is_memory_sampled() {
            return None;
        }
        Limits::in_force(&self.allocated_pod(), &self.view)
    }

    fn sampler(&self, limits: Limits) -> Option<Sampler> {
        Some(Sampler {
            limits: Arc::new(limits),
            supervisor: self.shared.supervisor()?.pid(),
            dir: self.dirs.run.clone(),
            mounts: skiff_volume::usage::memory_paths(&self.dirs, &self.pod),
        })
    }
}
