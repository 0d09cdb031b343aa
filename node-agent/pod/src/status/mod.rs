//! Computes the PodStatus: pod + view + now → status, in the kubelet's words. No I/O.

use std::{collections::BTreeMap, net::IpAddr};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
        ContainerStatus, HostIP, Pod, PodCondition, PodIP, PodStatus, VolumeMountStatus,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use skiff_objects::{ContainerFacts as _, PodFacts as _};
use skiff_pod_network::PodAddress;
use skiff_pod_spec::{
    pod::{self, Kind},
    resources,
};
use skiff_volume::Access;

use crate::{
    admit,
    failure::Cause,
    model::{self, Image, Instance, RESIZE_PENDING, Sandbox, State, Step, Termination, View},
    plan::{self, Plan},
    resize,
};

/// The reason of an instance whose command could not be executed.
pub(crate) const START_ERROR: &str = "StartError";

/// The reason of a container that waits for its sandbox or volumes.
pub(crate) const CREATING: &str = "ContainerCreating";

pub(crate) const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";

/// Returns the status to publish. Conditions of other controllers in `pod.status` are left unchanged. `sent`
/// is the last published status, which may be newer than the one in `pod`.
pub(crate) fn status(
    pod: &Pod,
    sent: Option<&PodStatus>,
    view: &View,
    plan: &Plan,
    host_ips: &[IpAddr],
    now: Timestamp,
) -> PodStatus {
    // A refused pod reports only the reason, and no containers.
    let containers = if admit::is_refused(pod, view) {
        Vec::new()
    } else {
        pod::containers(pod)
    };
    let statuses = |wanted: &[Kind]| -> Vec<ContainerStatus> {
        containers
            .iter()
            .filter(|(kind, _)| wanted.contains(kind))
            .map(|(_, container)| container_status(pod, view, container, now))
            .collect()
    };
    let init = statuses(&[Kind::Init, Kind::Sidecar]);
    let main = statuses(&[Kind::Main]);
    let ephemeral = statuses(&[Kind::Ephemeral]);
    let phase = phase(pod, view, &containers, plan.finished);
    let conditions = conditions(pod, sent, view, &containers, &init, &main, phase, now);
    let own = |address: Option<PodAddress>| address.into_iter().flat_map(PodAddress::all).collect();
    let ips: Vec<IpAddr> = match view.sandbox {
        Sandbox::Ready(Some(address)) => own(Some(address)),
        Sandbox::Ready(None) => host_ips.into(),
        // A terminated pod keeps its address in the status, because users look it up. Lookups by address skip
        // such pods.
        Sandbox::Removing | Sandbox::Removed if pod.uses_host_network() => host_ips.into(),
        Sandbox::Removing | Sandbox::Removed => own(view.ip),
        _ => Vec::new(),
    };
    let some = |list: Vec<ContainerStatus>| (!list.is_empty()).then_some(list);
    // Init containers are listed in their order of execution, all others by name.
    let sorted = |mut list: Vec<ContainerStatus>| {
        list.sort_by(|a, b| a.name.cmp(&b.name));
        some(list)
    };
    let (reason, message) = match (&view.failure, &pod.status) {
        (None, Some(last)) if pod.has_ended() => (last.reason.clone(), last.message.clone()),
        (failure, _) => failure.clone().map(<(String, String)>::from).unzip(),
    };
    let granted = match &view.resize_pending {
        _ if containers.is_empty() => BTreeMap::new(),
        Some(pending) => resources::total_requests(&resize::with_resources(pod, &pending.allocated)),
        None => resources::total_requests(pod),
    };
    let applied = view
        .pod_level
        .as_ref()
        .filter(|all| all.limits.is_some() || all.requests.is_some());
    PodStatus {
        phase: Some(phase.into()),
        reason,
        message,
        conditions: Some(conditions),
        host_ip: host_ips.first().map(IpAddr::to_string),
        host_ips: Some(host_ips.iter().map(|ip| HostIP { ip: ip.to_string() }).collect()),
        pod_ip: ips.first().map(IpAddr::to_string),
        pod_ips: (!ips.is_empty()).then(|| ips.iter().map(|ip| PodIP { ip: ip.to_string() }).collect()),
        start_time: view.start_time.map(Time),
        qos_class: Some(resources::qos(pod).into()),
        resources: applied.cloned(),
        allocated_resources: Some(granted).filter(|granted| !granted.is_empty()),
        init_container_statuses: some(init),
        container_statuses: sorted(main),
        ephemeral_container_statuses: sorted(ephemeral),
        observed_generation: pod.metadata.generation,
        ..PodStatus::default()
    }
}

/// Returns the waiting reason of a container that has not started, although no step has failed.
pub fn starting_reason(pod: &Pod) -> &'static str {
    let init = pod.spec.as_ref().and_then(|spec| spec.init_containers.as_deref());
    match init {
        Some([_, ..]) => "PodInitializing",
        _ => CREATING,
    }
}

fn container_status(pod: &Pod, view: &View, container: &Container, now: Timestamp) -> ContainerStatus {
    let fresh = Instance::default();
    let instance = view.containers.get(&container.name).unwrap_or(&fresh);
    let uid = pod::uid(pod);
    let id = |attempt| Some(model::container_id(uid, &container.name, attempt));
    let waiting_state = |reason: &str, message: Option<String>| ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.into()),
            message,
        }),
        ..ContainerState::default()
    };
    let waiting = match &instance.image {
        Image::Failed { waiting, .. }
        | Image::Pulling {
            waiting: Some(waiting),
            ..
        } => Some(waiting),
        _ => match &view.volumes {
            Step::Failed(waiting) if waiting.reason != CREATING => Some(waiting),
            _ => instance.waiting.as_ref(),
        },
    };
    let begin = starting_reason(pod);
    let crash_loop = |seconds: u32| {
        waiting_state(
            "CrashLoopBackOff",
            Some(format!(
                "back-off {} restarting failed container={} pod={}_{}({uid})",
                duration(seconds),
                container.name,
                pod::name(pod),
                pod::namespace(pod),
            )),
        )
    };
    let mut last = instance.last.clone();
    let mut restarts = instance.attempt;
    let (state, container_id) = match &instance.state {
        // Source: Kubernetes, "Container Lifecycle Hooks": a container is not running until its hook has
        // finished.
        State::Running { .. } if instance.hooking => (waiting_state(begin, None), id(instance.attempt)),
        State::Running { started_at } | State::Stopping { started_at, .. } => (
            ContainerState {
                running: Some(ContainerStateRunning {
                    started_at: Some(Time(*started_at)),
                }),
                ..ContainerState::default()
            },
            id(instance.attempt),
        ),
        State::Exited(ended) => {
            let restarting = pod.metadata.deletion_timestamp.is_none()
                && view.failure.is_none()
                && plan::restarts(pod, container, ended);
            let until = plan::backoff_end(instance, ended);
            let text = if restarting && let Some(waiting) = waiting {
                Some(waiting_state(&waiting.reason, Some(waiting.message.clone())))
            } else if restarting && plan::is_pending(until, now) && plan::shown_until(ended) > now {
                let failed = (ended.reason == START_ERROR).then(|| ended.message.clone());
                failed.map(|message| waiting_state("RunContainerError", message))
            } else if restarting && plan::is_pending(until, now) {
                Some(crash_loop(instance.backoff_s))
            } else {
                None
            };
            match text {
                Some(state) => {
                    last = Some(ended.clone());
                    (state, id(instance.attempt))
                }
                None => (terminated(ended), id(instance.attempt)),
            }
        }
        // Until the next instance runs, the status is that of the previous one.
        State::Creating if instance.attempt > 0 && instance.last.is_some() => {
            restarts = instance.attempt - 1;
            let state = match (&last, instance.waited_s) {
                (Some(_), seconds @ 1..) => crash_loop(seconds),
                (before, _) => before.as_ref().map(terminated).unwrap_or_default(),
            };
            if instance.waited_s == 0 {
                last = None;
            }
            (state, id(restarts))
        }
        State::Waiting | State::Creating => {
            let previous = instance.attempt.checked_sub(1).and_then(id);
            match waiting {
                Some(waiting) if instance.state == State::Waiting => (
                    waiting_state(&waiting.reason, Some(waiting.message.clone())),
                    previous,
                ),
                _ => (waiting_state(begin, None), previous),
            }
        }
    };
    let running = instance.state.started_at().is_some();
    // The image ID and the user belong to an instance, so they are empty before the first one.
    let (image_id, user) = match container_id {
        Some(_) => (instance.image_id.clone(), instance.user.clone()),
        None => (String::new(), None),
    };
    // While a container is replaced, its new resources must not appear beside the previous instance.
    let has_resources = running || instance.state.ended().is_some_and(|ended| !ended.again);
    // The status has the applied and the allocated resources. Both are omitted for a container that requests
    // none.
    let granted = match &view.resize_pending {
        Some(pending) => pending.allocated.get(&container.name),
        None if has_resources => container.resources.as_ref(),
        None => None,
    };
    let applied = if running { instance.given.as_ref() } else { None };
    let amounts = applied
        .or(granted)
        .filter(|amounts| amounts.limits.is_some() || amounts.requests.is_some());
    ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        image_id,
        container_id,
        restart_count: i32::try_from(restarts).unwrap_or(i32::MAX),
        ready: is_ready(pod, container, instance),
        started: Some(running && instance.started),
        state: Some(state),
        last_state: Some(last.as_ref().map(terminated).unwrap_or_default()),
        volume_mounts: mounts(container),
        resources: amounts.cloned(),
        allocated_resources: granted.and_then(|granted| granted.requests.clone()),
        allocated_resources_status: view.device_health.get(&container.name).cloned(),
        user,
        ..ContainerStatus::default()
    }
}

/// Returns the status of a container's volume mounts.
fn mounts(container: &Container) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref()?;
    let mounted = mounts.iter().map(|mount| {
        let read_only = mount.read_only.filter(|read_only| *read_only);
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only,
            recursive_read_only: match Access::from_mount(mount) {
                Access::Write => None,
                Access::Read => Some("Disabled".to_owned()),
                Access::ReadAll => Some("Enabled".to_owned()),
            },
            ..VolumeMountStatus::default()
        }
    });
    Some(mounted.collect())
}

/// An init container is ready when it has succeeded, any other while it runs and its probe says so.
fn is_ready(pod: &Pod, container: &Container, instance: &Instance) -> bool {
    let init = pod
        .spec
        .iter()
        .flat_map(|spec| spec.init_containers.iter().flatten())
        .any(|c| c.name == container.name && !container.is_sidecar());
    if init {
        return instance.state.ended().is_some_and(|ended| ended.code == 0);
    }
    instance.state.started_at().is_some() && instance.started && instance.ready
}

fn terminated(ended: &Termination) -> ContainerState {
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: ended.code,
            signal: ended.signal,
            reason: Some(ended.reason.clone()),
            message: ended.message.clone(),
            started_at: Some(Time(ended.started_at.unwrap_or(Timestamp::UNIX_EPOCH))),
            finished_at: Some(Time(ended.finished_at)),
            container_id: Some(ended.container_id.clone()),
        }),
        ..ContainerState::default()
    }
}

/// Formats a duration as Go does: `10s`, `1m20s`, `5m0s`.
fn duration(seconds: u32) -> String {
    match (seconds / 60, seconds % 60) {
        (0, seconds) => format!("{seconds}s"),
        (minutes, seconds) => format!("{minutes}m{seconds}s"),
    }
}

/// Source: Kubernetes, "Pod Lifecycle", pod phase.
fn phase<'p>(pod: &'p Pod, view: &View, containers: &[(Kind, Container)], terminal: bool) -> &'p str {
    let deleting = plan::is_deleted(pod, view);
    if pod.has_ended() {
        return previous_phase(pod);
    }
    if view.failure.is_some() {
        return if terminal { "Failed" } else { previous_phase(pod) };
    }
    let policy = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.restart_policy.as_deref())
        .unwrap_or("Always");
    let mut pending_init = false;
    let mut failed_init = false;
    let mut waiting = 0;
    let mut running = 0;
    let mut stopped = 0;
    let mut succeeded = 0;
    for (kind, container) in containers {
        let instance = view.containers.get(&container.name);
        let state = instance.map_or(&State::Waiting, |instance| &instance.state);
        match kind {
            Kind::Init => match state.ended() {
                Some(ended) if ended.code == 0 => {}
                Some(ended) if !plan::restarts(pod, container, ended) => failed_init = true,
                _ => pending_init = true,
            },
            Kind::Main => match state {
                State::Running { .. } if instance.is_some_and(|instance| instance.hooking) => waiting += 1,
                State::Running { .. } | State::Stopping { .. } => running += 1,
                State::Exited(ended) => {
                    stopped += 1;
                    succeeded += usize::from(ended.code == 0);
                }
                _ if instance.is_some_and(|instance| instance.last.is_some()) => stopped += 1,
                _ => waiting += 1,
            },
            Kind::Sidecar | Kind::Ephemeral => {}
        }
    }
    if failed_init && (policy == "Never" || terminal) {
        return "Failed";
    }
    if terminal && deleting {
        // Nothing is running and nothing will start, so the phase is terminal whatever the restart policy.
        return if waiting == 0 && stopped == succeeded && !pending_init {
            "Succeeded"
        } else {
            "Failed"
        };
    }
    if waiting > 0 || (pending_init && running + stopped == 0) {
        return "Pending";
    }
    if running > 0 {
        return "Running";
    }
    if terminal {
        return if stopped == succeeded {
            "Succeeded"
        } else {
            "Failed"
        };
    }
    "Running"
}

fn previous_phase(pod: &Pod) -> &str {
    match pod.phase() {
        phase if phase == "Running" || pod.has_ended() => phase,
        _ => "Pending",
    }
}

#[expect(clippy::too_many_arguments, reason = "a condition is made from all there is")]
fn conditions(
    pod: &Pod,
    sent: Option<&PodStatus>,
    view: &View,
    containers: &[(Kind, Container)],
    init: &[ContainerStatus],
    main: &[ContainerStatus],
    phase: &str,
    now: Timestamp,
) -> Vec<PodCondition> {
    let old: BTreeMap<&str, &PodCondition> = pod
        .status
        .iter()
        .chain(sent)
        .flat_map(|status| status.conditions.iter().flatten())
        .map(|condition| (condition.type_.as_str(), condition))
        .collect();
    let terminal = phase == "Succeeded" || phase == "Failed";
    let done = if phase == "Succeeded" {
        "PodCompleted"
    } else {
        "PodFailed"
    };
    let names = |list: Vec<&str>| format!("[{}]", list.join(" "));

    let ready_to_start = matches!(view.sandbox, Sandbox::Ready(_));
    let kind_of = |name: &str| {
        containers
            .iter()
            .find(|(_, c)| c.name == name)
            .map(|(kind, _)| *kind)
    };
    let begun = main.iter().any(|status| {
        status.restart_count > 0
            || status
                .state
                .as_ref()
                .is_some_and(|state| state.running.is_some() || state.terminated.is_some())
    });
    let incomplete: Vec<&str> = init
        .iter()
        .filter(|status| match kind_of(&status.name) {
            Some(Kind::Sidecar) => !begun && status.started != Some(true),
            _ => !begun && !status.ready,
        })
        .map(|status| status.name.as_str())
        .collect();
    let initialized = if incomplete.is_empty() {
        (true, (phase == "Succeeded").then_some("PodCompleted"), None)
    } else {
        let message = format!("containers with incomplete status: {}", names(incomplete));
        (false, Some("ContainersNotInitialized"), Some(message))
    };
    let unready: Vec<&str> = init
        .iter()
        .filter(|status| kind_of(&status.name) == Some(Kind::Sidecar))
        .chain(main)
        .filter(|status| !status.ready)
        .map(|status| status.name.as_str())
        .collect();
    let containers_ready = if terminal {
        (false, Some(done), None)
    } else if unready.is_empty() {
        (true, None, None)
    } else {
        let message = format!("containers with unready status: {}", names(unready));
        (false, Some("ContainersNotReady"), Some(message))
    };
    let gates: Vec<String> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.readiness_gates.iter().flatten())
        .filter_map(|gate| match old.get(gate.condition_type.as_str()) {
            Some(condition) if condition.status == "True" => None,
            Some(_) => Some(format!(
                "the status of pod readiness gate {:?} is not \"True\", but False",
                gate.condition_type
            )),
            None => Some(format!(
                "corresponding condition of pod readiness gate {:?} does not exist.",
                gate.condition_type
            )),
        })
        .collect();
    let ready = if containers_ready.0 && !gates.is_empty() {
        (false, Some("ReadinessGatesNotReady"), Some(gates.join(", ")))
    } else {
        containers_ready.clone()
    };

    let mut rules = containers
        .iter()
        .flat_map(|(_, c)| c.restart_policy_rules.iter().flatten());
    let restarting = rules.any(|rule| rule.action == plan::RESTART_ALL).then(|| {
        let is = !terminal && plan::is_restarting_all(view, containers);
        (
            "AllContainersRestarting",
            (is, is.then_some("RestartAllContainersStarted"), None),
        )
    });

    let mut conditions: Vec<PodCondition> = Vec::new();
    let always = [
        ("PodReadyToStartContainers", (ready_to_start, None, None)),
        ("Initialized", initialized),
        ("Ready", ready),
        ("ContainersReady", containers_ready),
        ("PodScheduled", (true, None, None)),
    ];
    for (kind, (is, reason, message)) in always.into_iter().chain(restarting) {
        let status = if is { "True" } else { "False" };
        let previous = old.get(kind).filter(|previous| previous.status == status);
        conditions.push(PodCondition {
            status: status.into(),
            reason: reason.map(Into::into),
            message,
            ..condition(pod, kind, previous, now)
        });
    }
    conditions.extend(resize_condition(pod, view, containers, &old, now));
    // A pod that exceeded a limit of its own is no disruption: a Job that ignores disruptions would retry it
    // for ever.
    if let Some(failure) = &view.failure
        && failure.cause == Cause::Disruption
    {
        let previous = old.get("DisruptionTarget");
        conditions.push(PodCondition {
            reason: Some("TerminationByKubelet".into()),
            message: Some(failure.message.clone()),
            ..condition(pod, "DisruptionTarget", previous, now)
        });
    }
    conditions
}

/// Returns a true condition, which keeps the transition time of the `previous` one.
fn condition(pod: &Pod, kind: &str, previous: Option<&&PodCondition>, now: Timestamp) -> PodCondition {
    let since = previous.and_then(|previous| previous.last_transition_time.clone());
    PodCondition {
        type_: kind.into(),
        status: "True".into(),
        last_transition_time: since.or(Some(Time(now))),
        observed_generation: pod.metadata.generation,
        ..PodCondition::default()
    }
}

/// Returns the condition of a resize that is pending or in progress.
fn resize_condition(
    pod: &Pod,
    view: &View,
    containers: &[(Kind, Container)],
    old: &BTreeMap<&str, &PodCondition>,
    now: Timestamp,
) -> Option<PodCondition> {
    let changing = containers.iter().filter_map(|(_, container)| {
        let instance = view.containers.get(&container.name)?;
        resize::Change::new(pod, container, instance)
            .any()
            .then_some(&instance.resize)
    });
    let mut changing = changing.chain(resize::is_pod_changing(pod, view).then_some(&view.resize));
    let (kind, cause) = match &view.resize_pending {
        Some(pending) => (RESIZE_PENDING, Some((pending.reason, &pending.message))),
        None => {
            let first = changing.next()?;
            let failed = std::iter::once(first)
                .chain(changing)
                .find_map(|step| match step {
                    Step::Failed(waiting) => Some((waiting.reason.as_str(), &waiting.message)),
                    _ => None,
                });
            (RESIZE_IN_PROGRESS, failed)
        }
    };
    Some(PodCondition {
        reason: cause.map(|(reason, _)| reason.to_owned()),
        message: cause.map(|(_, message)| message.clone()),
        ..condition(pod, kind, old.get(kind), now)
    })
}

#[cfg(test)]
mod tests;
