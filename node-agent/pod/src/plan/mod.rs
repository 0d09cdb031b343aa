//! Decides what a pod needs next: pod + view + now → actions. No clock or I/O. The worker plans after every
//! change, and no action is repeated, because operations in progress are part of the view.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_objects::{ContainerFacts as _, PodFacts as _};
use skiff_pod_spec::pod::{self, Kind};

use crate::{
    model::{Image, Instance, Sandbox, State, Step, Termination, View},
    resize::{Change, is_pod_changing},
};

/// The longest wait before a restart or a retry.
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// The action of a restart rule that restarts the whole pod in place.
pub(crate) const RESTART_ALL: &str = "RestartAllContainers";

/// An operation for the worker. Each ends in a change of the view.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// Create the namespaces, supervisor and network.
    Sandbox,
    /// Set up the volumes.
    Volumes,
    /// Look for a container's image and pull it if its policy says so.
    Pull(String),
    /// Create and start the next instance of a container.
    Start(String),
    /// Stop a container.
    Stop {
        /// Container.
        name: String,
        /// Why, for the event.
        why: String,
        /// Seconds until SIGKILL; with 0 there is neither a hook nor another signal.
        grace_s: i64,
        /// Another instance follows, whatever the exit code.
        again: bool,
        /// The containers whose exit the stop signal waits for, within the grace period. The preStop hook
        /// does not wait.
        after: Vec<String>,
    },
    /// Apply a running container's new resources.
    Resize(String),
    /// Apply the pod-level resources to the pod's cgroup.
    ResizePod,
    /// Run the init containers and all others again in the same sandbox. None is running.
    StartOver,
    /// Tear down the sandbox and volumes; keep the logs.
    Teardown,
    /// Delete the Pod object, which finalizers may delay.
    Finalize,
    /// Remove the pod's remaining files from this node.
    Forget,
}

/// The actions to perform, and when to plan again.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Plan {
    /// In order; independent of each other.
    pub actions: Vec<Action>,
    /// The time at which to plan again even if nothing happens.
    pub wake: Option<Timestamp>,
    /// Containers whose restart waits for their back-off.
    pub backing_off: Vec<String>,
    /// The pod's containers have all ended and none will start again.
    pub finished: bool,
}

impl Plan {
    fn wake_at(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }
}

/// Computes the plan for a pod.
pub(crate) fn plan(pod: &Pod, view: &View, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let containers = pod::containers(pod);
    let deleting = is_deleted(pod, view);
    if deleting || is_over(pod, view, &containers) {
        terminate(pod, view, &containers, deleting, now, &mut plan);
        return plan;
    }
    if let Some(deadline) = deadline(pod, view) {
        plan.wake_at(deadline);
    }
    match &view.sandbox {
        Sandbox::Absent => plan.actions.push(Action::Sandbox),
        Sandbox::Failed(waiting) if !is_pending(waiting.until, now) => plan.actions.push(Action::Sandbox),
        Sandbox::Failed(waiting) => plan.wake_at(waiting.until),
        _ => {}
    }
    match &view.volumes {
        Step::Absent => plan.actions.push(Action::Volumes),
        Step::Failed(waiting) if !is_pending(waiting.until, now) => plan.actions.push(Action::Volumes),
        Step::Failed(waiting) => plan.wake_at(waiting.until),
        _ => {}
    }
    if is_restarting_all(view, &containers) {
        restart_all(view, &containers, &mut plan);
        return plan;
    }
    let mut is_delayed = false;
    for container in due_containers(pod, view, &containers) {
        advance(pod, view, container, now, &mut plan);
        if is_delayed {
            let start = Action::Start(container.name.clone());
            plan.actions.retain(|action| *action != start);
        }
        is_delayed |= delays_later_containers(view, container, &plan);
    }
    for (_, container) in &containers {
        let Some(instance) = view.containers.get(&container.name) else {
            continue;
        };
        if !matches!(instance.state, State::Running { .. }) {
            continue;
        }
        if let Some(unhealthy) = &instance.unhealthy {
            plan.actions.push(Action::Stop {
                name: container.name.clone(),
                why: unhealthy.message.clone(),
                grace_s: unhealthy.grace_s.unwrap_or_else(|| grace(pod)),
                again: restart_policy(pod, container) != "Never",
                after: Vec::new(),
            });
        } else if container
            .image
            .as_deref()
            .is_some_and(|image| image != instance.image_name)
        {
            plan.actions.push(Action::Stop {
                name: container.name.clone(),
                why: format!(
                    "Container {} definition changed, will be restarted",
                    container.name
                ),
                grace_s: grace(pod),
                again: true,
                after: Vec::new(),
            });
        } else {
            resize(pod, view, container, instance, now, &mut plan);
        }
    }
    resize_pod(pod, view, &containers, now, &mut plan);
    plan
}

/// Returns whether a container is on its way from one instance to the next after a change of its image, and
/// no step has failed.
pub(crate) fn is_replacing(pod: &Pod, view: &View) -> bool {
    if pod.metadata.deletion_timestamp.is_some() || view.failure.is_some() {
        return false;
    }
    pod.init_and_main_containers().any(|container| {
        let Some(instance) = view.containers.get(&container.name) else {
            return false;
        };
        let is_outdated = container.image.as_ref() != Some(&instance.image_name);
        let is_pull_failing = matches!(
            instance.image,
            Image::Failed { .. } | Image::Pulling { waiting: Some(_), .. }
        );
        match &instance.state {
            State::Waiting => false,
            State::Running { .. } | State::Stopping { .. } => is_outdated,
            State::Exited(ended) => is_outdated && ended.again && !is_pull_failing,
            State::Creating => instance.attempt > 0,
        }
    })
}

/// Returns whether the exit of a container has matched a `RestartAllContainers` rule, and the pod has yet to
/// start over.
pub(crate) fn is_restarting_all(view: &View, containers: &[(Kind, Container)]) -> bool {
    containers.iter().any(|(_, container)| {
        let ended = view.containers.get(&container.name).and_then(|i| i.state.ended());
        ended.is_some_and(|ended| !ended.again && rule_action(container, ended) == Some(RESTART_ALL))
    })
}

/// Kills all containers at once, then starts over. Source: Kubernetes, "Pod Lifecycle", restart all
/// containers.
fn restart_all(view: &View, containers: &[(Kind, Container)], plan: &mut Plan) {
    for (kind, container) in containers {
        let state = view.containers.get(&container.name).map(|i| &i.state);
        if let Some(State::Running { .. } | State::Stopping { grace_s: 1.., .. }) = state {
            plan.actions.push(Action::Stop {
                name: container.name.clone(),
                why: format!("Stopping container {} to restart all containers", container.name),
                grace_s: 0,
                again: *kind != Kind::Ephemeral,
                after: Vec::new(),
            });
        }
    }
    if !view.containers.values().any(|instance| instance.state.is_alive()) {
        plan.actions.push(Action::StartOver);
    }
}

/// Returns the action of the first of a container's `restartPolicyRules` that matches an exit.
fn rule_action<'a>(container: &'a Container, ended: &Termination) -> Option<&'a str> {
    container.restart_policy_rules.iter().flatten().find_map(|rule| {
        let codes = rule.exit_codes.as_ref()?;
        let listed = codes.values.iter().flatten().any(|code| *code == ended.code);
        ((codes.operator == "In") == listed).then_some(rule.action.as_str())
    })
}

/// Plans the resize of a running container, once the node has granted it.
fn resize(
    pod: &Pod,
    view: &View,
    container: &Container,
    instance: &Instance,
    now: Timestamp,
    plan: &mut Plan,
) {
    let change = Change::new(pod, container, instance);
    if !change.any() || view.resize_pending.is_some() {
        return;
    }
    let name = container.name.clone();
    match &instance.resize {
        _ if change.restarts(container) => plan.actions.push(Action::Stop {
            why: format!("Container {name} resize requires restart"),
            grace_s: grace(pod),
            again: true,
            after: Vec::new(),
            name,
        }),
        Step::Doing => {}
        Step::Failed(waiting) if is_pending(waiting.until, now) => plan.wake_at(waiting.until),
        Step::Absent | Step::Ready | Step::Failed(_) => plan.actions.push(Action::Resize(name)),
    }
}

/// Plans the resize of the pod's cgroup. That follows the resizes of all containers, because cgroup v1
/// refuses a CPU limit below that of a container.
fn resize_pod(pod: &Pod, view: &View, containers: &[(Kind, Container)], now: Timestamp, plan: &mut Plan) {
    if !is_pod_changing(pod, view)
        || view.resize_pending.is_some()
        || !matches!(view.sandbox, Sandbox::Ready(_))
    {
        return;
    }
    let is_waiting = containers.iter().any(|(_, container)| {
        view.containers.get(&container.name).is_some_and(|instance| {
            matches!(instance.state, State::Creating | State::Stopping { .. })
                || Change::new(pod, container, instance).any()
        })
    });
    if is_waiting {
        return;
    }
    match &view.resize {
        Step::Doing => {}
        Step::Failed(waiting) if is_pending(waiting.until, now) => plan.wake_at(waiting.until),
        Step::Absent | Step::Ready | Step::Failed(_) => plan.actions.push(Action::ResizePod),
    }
}

/// Returns when `activeDeadlineSeconds` expires, unless the pod is already over.
pub(crate) fn deadline(pod: &Pod, view: &View) -> Option<Timestamp> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    if is_over(pod, view, &pod::containers(pod)) {
        return None;
    }
    view.start_time?
        .checked_add(SignedDuration::from_secs(seconds))
        .ok()
}

/// Returns the containers that are due to run: an unfinished init container alone, or all others. Ephemeral
/// containers are always due, because they serve to debug a pod that is stuck.
fn due_containers<'a>(pod: &Pod, view: &View, containers: &'a [(Kind, Container)]) -> Vec<&'a Container> {
    let state = |name: &str| view.containers.get(name);
    let waits = |name: &str| state(name).is_none_or(|i| i.state.ended().is_none());
    let mut due: Vec<&Container> = containers
        .iter()
        .filter(|(kind, container)| *kind == Kind::Ephemeral && waits(&container.name))
        .map(|(_, container)| container)
        .collect();
    for (kind, container) in containers {
        let instance = state(&container.name);
        match kind {
            Kind::Init if view.initialized => {}
            Kind::Init => {
                if instance
                    .and_then(|i| i.state.ended())
                    .is_some_and(|ended| ended.code == 0 && !ended.again)
                {
                    continue;
                }
                due.push(container);
                return due;
            }
            Kind::Sidecar => {
                due.push(container);
                let up = instance.is_some_and(|i| i.state.started_at().is_some() && i.started);
                if !up && !view.initialized {
                    return due;
                }
            }
            Kind::Main => due.push(container),
            Kind::Ephemeral => {}
        }
    }
    due.retain(|container| {
        let ended = state(&container.name).and_then(|i| i.state.ended());
        ended.is_none_or(|ended| restarts(pod, container, ended))
    });
    due
}

/// Returns whether a container's postStart hook is running or about to. The kubelet starts containers one
/// after the other, each with its hook, and service meshes rely on that to hold an application until its
/// proxy is ready. A container that fails to start delays no other.
fn delays_later_containers(view: &View, container: &Container, plan: &Plan) -> bool {
    let lifecycle = container.lifecycle.as_ref();
    if lifecycle.is_none_or(|lifecycle| lifecycle.post_start.is_none()) {
        return false;
    }
    let is_planned = |action: &Action| matches!(action, Action::Pull(name) | Action::Start(name) if *name == container.name);
    let is_under_way = |instance: &Instance| {
        instance.hooking
            || instance.state == State::Creating
            || matches!(instance.image, Image::Pulling { .. })
    };
    plan.actions.iter().any(is_planned) || view.containers.get(&container.name).is_some_and(is_under_way)
}

/// Plans the next step towards running a container that is due.
fn advance(pod: &Pod, view: &View, container: &Container, now: Timestamp, plan: &mut Plan) {
    let fresh = Instance::default();
    let instance = view.containers.get(&container.name).unwrap_or(&fresh);
    match &instance.state {
        State::Creating | State::Running { .. } | State::Stopping { .. } => return,
        State::Waiting => {}
        State::Exited(ended) => {
            if !restarts(pod, container, ended) {
                return;
            }
            let until = backoff_end(instance, ended);
            if is_pending(until, now) {
                plan.wake_at(until);
                let shown = shown_until(ended);
                if shown > now {
                    plan.wake_at(shown);
                } else {
                    plan.backing_off.push(container.name.clone());
                }
                return;
            }
        }
    }
    match &instance.image {
        Image::Unknown => plan.actions.push(Action::Pull(container.name.clone())),
        Image::Pulling { .. } => {}
        Image::Failed { waiting, .. } if !is_pending(waiting.until, now) => {
            plan.actions.push(Action::Pull(container.name.clone()));
        }
        Image::Failed { waiting, .. } => plan.wake_at(waiting.until),
        Image::Present => {
            if let Some(waiting) = instance
                .waiting
                .as_ref()
                .filter(|waiting| is_pending(waiting.until, now))
            {
                plan.wake_at(waiting.until);
            } else if matches!(view.sandbox, Sandbox::Ready(_)) && view.volumes == Step::Ready {
                plan.actions.push(Action::Start(container.name.clone()));
            }
        }
    }
}

/// Returns whether a backoff that ends at `until` still lasts. An end beyond the longest backoff shows that
/// the clock was set back.
pub(crate) fn is_pending(until: Timestamp, now: Timestamp) -> bool {
    until > now && until.duration_since(now).unsigned_abs() <= MAX_BACKOFF
}

/// Returns when the next instance may start.
pub(crate) fn backoff_end(instance: &Instance, ended: &Termination) -> Timestamp {
    let wait = SignedDuration::from_secs(i64::from(backoff(instance, ended)));
    ended.finished_at.checked_add(wait).unwrap_or(ended.finished_at)
}

/// Returns until when the status shows an exit instead of the backoff, so that watchers see it.
pub(crate) fn shown_until(ended: &Termination) -> Timestamp {
    let moment = SignedDuration::from_secs(1);
    ended.finished_at.checked_add(moment).unwrap_or(ended.finished_at)
}

/// Returns the seconds that the next instance waits.
pub(crate) fn backoff(instance: &Instance, ended: &Termination) -> u32 {
    if ran_long(ended) { 0 } else { instance.backoff_s }
}

fn ran_long(ended: &Termination) -> bool {
    ended
        .started_at
        .is_some_and(|start| ended.finished_at.duration_since(start).as_secs() >= 600)
}

/// The back-off of the instance after the next one: none at first, then 10 s doubling to 5 min; an instance
/// that ran for 10 minutes starts over. Source: Kubernetes, "Pod Lifecycle", container restart policy.
pub(crate) fn next_backoff(current_s: u32, ended: &Termination) -> u32 {
    next_delay_s(if ran_long(ended) { 0 } else { current_s })
}

/// Returns the delay in seconds that follows `previous_s` (0: none) for restarts and image pulls: 10 s,
/// doubling up to 5 min.
pub(crate) fn next_delay_s(previous_s: u32) -> u32 {
    const FIRST_S: u32 = 10;
    match previous_s {
        0 => FIRST_S,
        _ => skiff_support::backoff::doubled(Duration::from_secs(previous_s.into()), MAX_BACKOFF).as_secs()
            as u32,
    }
}

fn restart_policy<'a>(pod: &'a Pod, container: &'a Container) -> &'a str {
    let pod_policy = || pod.spec.as_ref()?.restart_policy.as_deref();
    container
        .own_restart_policy()
        .or_else(pod_policy)
        .unwrap_or("Always")
}

/// Returns whether a container restarts after this exit.
pub(crate) fn restarts(pod: &Pod, container: &Container, ended: &Termination) -> bool {
    let Some(spec) = &pod.spec else { return false };
    if ended.again || rule_action(container, ended).is_some() {
        return true;
    }
    let is_this = |other: &Container| other.name == container.name;
    let init = spec.init_containers.iter().flatten().any(is_this);
    if !init && !spec.containers.iter().any(is_this) {
        return false;
    }
    match restart_policy(pod, container) {
        "Never" => false,
        "OnFailure" => ended.code != 0,
        // An init container that succeeded is done, unless it is a sidecar.
        _ => !init || container.is_sidecar() || ended.code != 0,
    }
}

/// Returns whether the pod is being deleted, or its object is gone.
pub(crate) fn is_deleted(pod: &Pod, view: &View) -> bool {
    pod.metadata.deletion_timestamp.is_some() || view.gone
}

/// Returns whether the pod starts no more containers, for whatever reason.
pub(crate) fn is_ending(pod: &Pod, view: &View) -> bool {
    is_deleted(pod, view) || is_over(pod, view, &pod::containers(pod))
}

/// Returns whether the pod starts no more containers, regardless of deletion.
fn is_over(pod: &Pod, view: &View, containers: &[(Kind, Container)]) -> bool {
    view.failure.is_some() || pod.has_ended() || completed(pod, view, containers)
}

/// Returns whether every container has ended for good (a sidecar does not keep a pod alive), or an init
/// container has failed for good.
fn completed(pod: &Pod, view: &View, containers: &[(Kind, Container)]) -> bool {
    let final_code = |container: &Container| {
        let ended = view.containers.get(&container.name)?.state.ended()?;
        (!restarts(pod, container, ended)).then_some(ended.code)
    };
    let init_failed = containers
        .iter()
        .any(|(kind, c)| *kind == Kind::Init && final_code(c).is_some_and(|code| code != 0));
    let mut main = containers
        .iter()
        .filter(|(kind, _)| *kind == Kind::Main)
        .peekable();
    init_failed || (main.peek().is_some() && main.all(|(_, container)| final_code(container).is_some()))
}

/// Returns the termination grace period in seconds.
fn grace(pod: &Pod) -> i64 {
    let spec = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.termination_grace_period_seconds)
        .unwrap_or(30);
    // Zero would kill without a signal; the kubelet's minimum is one second too.
    pod.metadata.deletion_grace_period_seconds.unwrap_or(spec).max(1)
}

/// Stops all containers, and then the sandbox. All preStop hooks run at once. The sidecars get their signals
/// after the other containers have exited, from the last to the first.
fn terminate(
    pod: &Pod,
    view: &View,
    containers: &[(Kind, Container)],
    deleting: bool,
    now: Timestamp,
    plan: &mut Plan,
) {
    let alive = |container: &Container| {
        view.containers
            .get(&container.name)
            .is_some_and(|i| i.state.is_alive())
    };
    let to_stop: Vec<_> = containers
        .iter()
        .filter(|(_, container)| alive(container))
        .collect();
    if !to_stop.is_empty() {
        let spent = view
            .terminating_since
            .map_or(0, |since| now.duration_since(since).as_secs().max(0));
        // An evicted pod is killed at once, and so is one whose object is gone: it was force-deleted.
        let grace = if view.is_evicted() || view.gone {
            1
        } else {
            grace(pod)
        };
        let grace_s = grace.saturating_sub(spent).max(1);
        for (index, (kind, container)) in to_stop.iter().enumerate() {
            match view.containers.get(&container.name).map(|i| &i.state) {
                Some(State::Running { .. }) => {}
                // A later, shorter grace period takes precedence.
                Some(State::Stopping { grace_s: given, .. }) if grace < *given => {}
                _ => continue,
            }
            // The other containers all come later in the pod, except for init containers that ended before
            // the sidecar started.
            let after = match kind {
                Kind::Sidecar => &to_stop[index + 1..],
                _ => &[],
            };
            plan.actions.push(Action::Stop {
                name: container.name.clone(),
                why: format!("Stopping container {}", container.name),
                grace_s,
                again: false,
                after: after.iter().map(|(_, other)| other.name.clone()).collect(),
            });
        }
        return;
    }
    plan.finished = true;
    match view.sandbox {
        // A sandbox that is being created is torn down once that has succeeded or failed.
        Sandbox::Creating | Sandbox::Removing => {}
        Sandbox::Removed if view.gone => plan.actions.push(Action::Forget),
        Sandbox::Removed if deleting => plan.actions.push(Action::Finalize),
        Sandbox::Removed => {}
        _ if view.volumes == Step::Doing => {}
        _ => plan.actions.push(Action::Teardown),
    }
}

#[cfg(test)]
mod tests;
