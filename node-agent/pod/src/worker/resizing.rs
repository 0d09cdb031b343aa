//! Carries out an in-place resize: gets the new requests allocated, then changes the cgroups of the pod and
//! its running containers.
//!
//! Deferred resizes are granted by priority, then to `Guaranteed` pods, then to the longest waiting. Unlike
//! in Kubernetes, the pod's `allocatedResources` and `resources` leave out the overhead, and `resources` has
//! only the pod-level amounts. Without a delegated cgroup, a resize changes only the accounting, the status
//! and the sampled memory limit.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use skiff_pod_spec::resources::pod_level;
use skiff_protocol::events::Severity;
use skiff_support::chain;
use tracing::{info, warn};

use super::{Worker, waiting_reason};
use crate::{
    allocation::Conflict,
    cgroup, cgroup_update,
    message::Msg,
    model::{self, PendingResize, Step},
    resize,
};

/// Seconds until a failed cgroup update is retried.
const RETRY_SECONDS: i64 = 5;

/// The event of a failed update. The cause names the current usage, which would make every retry a new event.
const FAILED: &str = "Pod resize error: see the PodResizeInProgress condition";

impl Worker {
    /// Returns the pod with the resources that the node has allocated to it, which containers and cgroups are
    /// made from.
    pub(super) fn allocated_pod(&self) -> Arc<Pod> {
        Arc::clone(self.before_resize.as_ref().unwrap_or(&self.pod))
    }

    /// Notes the pod's new version, before it replaces `self.pod`. Returns whether its resources changed.
    pub(super) fn note_resources(&mut self, new: &Pod) -> bool {
        let resized = resize::differs(&self.pod, new);
        if resized || self.before_resize.is_some() {
            let allocated = resize::resources(&self.allocated_pod());
            self.before_resize = Some(Arc::new(resize::with_resources(new, &allocated)));
        }
        resized
    }

    /// Asks the node for the resources that the pod now requests, if it does not have them.
    pub(super) fn allocate_resize(&mut self) {
        let Some(before) = self.before_resize.clone() else {
            return;
        };
        if cgroup::swap::forbids_resize(&self.context.config.cgroups, &before, &self.pod) {
            self.context
                .allocations
                .withdraw_resize(skiff_pod_spec::pod::uid(&self.pod));
            self.mark_resize_pending(
                &before,
                "Infeasible",
                "In-place resize of containers with swap is not supported.",
            );
            return;
        }
        let Err(conflict) = self
            .context
            .allocations
            .resize(&self.pod, &self.context.config.capacity.amounts())
        else {
            self.before_resize = None;
            self.view.resize_pending = None;
            if let Some(message) = cgroup::unenforced_warning(&self.pod, &self.context.config.cgroups) {
                self.event(None, Severity::Warning, cgroup::LIMITS_NOT_ENFORCED, &message);
            }
            return;
        };
        let reason = match conflict {
            Conflict::Capacity { .. } => "Infeasible",
            Conflict::Resource { .. } | Conflict::HostPort => "Deferred",
        };
        self.mark_resize_pending(&before, reason, &conflict.to_string());
    }

    /// Marks the resize as pending, so that the pod keeps the resources of `before`.
    fn mark_resize_pending(&mut self, before: &Pod, reason: &'static str, cause: &str) {
        let pending = PendingResize {
            reason,
            message: cause.to_owned(),
            allocated: resize::resources(before),
        };
        if self
            .view
            .resize_pending
            .replace(pending)
            .is_none_or(|known| known.reason != reason)
        {
            let message = format!("Pod resize {}: {cause}", reason.to_lowercase());
            self.event(None, Severity::Warning, &format!("Resize{reason}"), &message);
        }
    }

    /// Starts applying a running container's new resources.
    pub(super) fn resize(&mut self, name: String) {
        let (Some(container), Some(handle)) = (self.container(&name), self.shared.supervisor()) else {
            return;
        };
        let Some(instance) = self.view.containers.get_mut(&name) else {
            return;
        };
        instance.resize = Step::Doing;
        let attempt = instance.attempt;
        let pod_follows = resize::is_pod_changing(&self.pod, &self.view);
        if pod_follows {
            self.view.pod_level_is_uncertain = true;
            self.save();
        }
        let context = self.context.clone();
        let pod = self.pod.clone();
        let fits = self.check_lower_memory_limits(Some(&container));
        self.spawn(async move {
            let id = model::instance_id(&name, attempt);
            let result = match fits.await {
                Ok(()) => cgroup_update::resize(&context, &pod, &handle, &container, id, pod_follows).await,
                Err(error) => Err(error),
            };
            Msg::Resized(name, attempt, pod, result)
        });
    }

    pub(super) fn resized(
        &mut self,
        name: &str,
        attempt: u32,
        pod: &Pod,
        result: Result<(), cgroup_update::ResizeError>,
    ) {
        let container = self.container(name);
        let instance = self.view.containers.get_mut(name);
        let Some(instance) = instance.filter(|instance| instance.attempt == attempt) else {
            return;
        };
        match result {
            Ok(()) => {
                info!(container = name, "resized");
                let given = resize::resources(pod).remove(name).unwrap_or_default();
                let message = format!("Pod resize completed: {}", serde_json::json!({ name: given }));
                instance.given = Some(given);
                instance.pod_level = Some(pod_level(pod));
                instance.resize = Step::Absent;
                self.event(container.as_ref(), Severity::Normal, "ResizeCompleted", &message);
            }
            Err(error) => {
                let message = chain(&error);
                instance.resize = Step::Failed(waiting_reason("Error", message.clone(), RETRY_SECONDS));
                if !self.is_ending() {
                    warn!(container = name, message, "failed to resize a container");
                    self.event(container.as_ref(), Severity::Warning, "ResizeError", FAILED);
                }
            }
        }
    }

    /// Starts applying new pod-level resources to the pod's cgroup.
    pub(super) fn resize_pod(&mut self) {
        let Some(handle) = self.shared.supervisor() else {
            return;
        };
        self.view.resize = Step::Doing;
        self.view.pod_level_is_uncertain = true;
        self.save();
        let context = self.context.clone();
        let pod = self.pod.clone();
        let fits = self.check_lower_memory_limits(None);
        self.spawn(async move {
            let result = match fits.await {
                Ok(()) => cgroup_update::resize_pod(&context, &pod, &handle).await,
                Err(error) => Err(error),
            };
            Msg::PodResized(pod, result)
        });
    }

    pub(super) fn pod_resized(&mut self, pod: &Pod, result: Result<(), cgroup_update::ResizeError>) {
        match result {
            Ok(()) => {
                info!("resized");
                self.view.pod_level = Some(pod_level(pod));
                self.view.resize = Step::Absent;
                self.view.pod_level_is_uncertain = false;
                let message = format!("Pod resize completed: {}", serde_json::json!(self.view.pod_level));
                self.event(None, Severity::Normal, "ResizeCompleted", &message);
            }
            Err(error) => {
                let message = chain(&error);
                if !self.is_ending() {
                    warn!(message, "failed to resize a pod");
                    self.event(None, Severity::Warning, "ResizeError", FAILED);
                }
                self.view.resize = Step::Failed(waiting_reason("Error", message, RETRY_SECONDS));
            }
        }
    }
}
