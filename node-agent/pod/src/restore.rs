//! Restores a pod after a restart of the agent: the view in `pod.json`, updated with the supervisor's state.

use std::{
    fs,
    io::{Read as _, Seek as _, SeekFrom},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use skiff_pod_spec::{PodDirs, pod::container_statuses};
use skiff_runtime::supervisor::{self, ContainerState, Exit};
use skiff_support::Backoff;
use skiff_tasks::offload::blocking;
use tokio::sync::mpsc;
use tracing::warn;

use crate::{
    handle::Handle,
    message::Msg,
    model::{self, MemoryCheck, State, Termination, View},
    supervisors,
};

/// The restored state of a pod.
pub(crate) struct RestoredPod {
    pub view: View,
    pub handle: Option<Arc<Handle>>,
    /// The exits that happened while no agent ran.
    pub messages: Vec<Msg>,
}

/// Finds the supervisor of a pod and compares it with the saved `view`.
pub(crate) async fn restore(
    dirs: &PodDirs,
    mut view: View,
    sender: &mpsc::UnboundedSender<Msg>,
) -> RestoredPod {
    let uid = dirs
        .run
        .file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
        .to_owned();
    let mut messages = Vec::new();
    let (handle, listed) = match adopt(dirs, sender).await {
        Some((handle, listed)) => (Some(handle), listed),
        None => (None, Vec::new()),
    };
    for state in &listed {
        take_over(&mut view, state, &mut messages);
    }
    // A superseded instance must not keep running beside the current one: it would hold its ports.
    for state in listed.iter().filter(|state| is_superseded(&view, state)) {
        let id = state.id.clone();
        if let Some(handle) = &handle
            && let Err(error) = handle.call(move |pod| pod.remove(&id)).await
        {
            warn!(%error, container = state.id, "failed to remove a superseded container instance");
        }
    }
    for (name, instance) in &mut view.containers {
        let id = model::instance_id(name, instance.attempt);
        if !instance.state.is_alive() || listed.iter().any(|state| state.id == id) {
            continue;
        }
        let status_id = model::container_id(&uid, name, instance.attempt);
        instance.state = match instance.state.started_at() {
            Some(started_at) => State::Exited(lost(Some(started_at), status_id)),
            // The instance never started, so it is created again.
            None => State::Waiting,
        };
    }
    RestoredPod {
        view,
        handle,
        messages,
    }
}

/// Returns a pod's supervisor and its containers, or `None` if there is none. Retries for as long as the
/// supervisor may be alive: if it were taken for dead, its containers would be started a second time.
async fn adopt(
    dirs: &PodDirs,
    sender: &mpsc::UnboundedSender<Msg>,
) -> Option<(Arc<Handle>, Vec<ContainerState>)> {
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));
    loop {
        let dir = dirs.run.clone();
        let adopted = blocking(move || {
            let pod = supervisor::Pod::adopt(&dir)?;
            let listed = pod.list()?;
            Ok((pod, listed))
        });
        let taken = adopted
            .await
            .and_then(|(pod, listed)| Ok((Handle::new(pod, sender.clone())?, listed)));
        match taken {
            Ok(taken) => return Some(taken),
            Err(error) => {
                if matches!(supervisors::pid(&dirs.run), Ok(None)) {
                    return None;
                }
                warn!(%error, "failed to adopt a running pod");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

fn name_and_attempt(state: &ContainerState) -> Option<(&String, u32)> {
    let attempt = state.labels.get("attempt")?.parse().ok()?;
    Some((state.labels.get("name")?, attempt))
}

/// Returns whether a later attempt has replaced an instance.
fn is_superseded(view: &View, state: &ContainerState) -> bool {
    let Some((name, attempt)) = name_and_attempt(state) else {
        return false;
    };
    view.containers
        .get(name)
        .is_some_and(|instance| attempt < instance.attempt)
}

/// Applies the supervisor's state of a container, which overrides the saved view because that may be older.
fn take_over(view: &mut View, state: &ContainerState, messages: &mut Vec<Msg>) {
    let Some((name, attempt)) = name_and_attempt(state) else {
        return;
    };
    let instance = view.containers.entry(name.clone()).or_default();
    if attempt < instance.attempt {
        return;
    }
    if attempt > instance.attempt {
        instance.last = instance.state.ended().cloned().or(instance.last.take());
        instance.attempt = attempt;
        instance.state = State::Creating;
        instance.memory_check = MemoryCheck::Off;
    }
    if state.started_at == 0 {
        // Created and never started; creating it again removes it first.
        instance.state = State::Waiting;
        return;
    }
    // A running container counts as running, even if an earlier agent recorded it as lost.
    if state.exit.is_none() || instance.state.ended().is_none() {
        instance.state = State::Running {
            started_at: timestamp(state.started_at),
        };
        if state.exit.is_some() {
            messages.push(Msg::Exited(state.clone()));
        }
    }
}

/// Recovers container states from the API status, when nothing of the pod is left on this node (after a
/// reboot).
pub(crate) fn recover_from_status(view: &mut View, pod: &Pod) {
    let Some(status) = &pod.status else { return };
    for known in container_statuses(status) {
        let Some(instance) = view.containers.get_mut(&known.name) else {
            continue;
        };
        if instance.state != State::Waiting || instance.attempt > 0 {
            continue;
        }
        let Some(state) = &known.state else { continue };
        let id = known.container_id.clone().unwrap_or_default();
        if id.is_empty() {
            continue;
        }
        instance.attempt = u32::try_from(known.restart_count).unwrap_or(0);
        instance.image_id = known.image_id.clone();
        instance.image_name = known.image.clone();
        instance.user = known.user.clone();
        let last = known
            .last_state
            .as_ref()
            .and_then(|state| state.terminated.as_ref());
        let ended = if let Some(running) = &state.running {
            lost(running.started_at.as_ref().map(|time| time.0), id)
        } else if let Some(ended) = state.terminated.as_ref().or(last) {
            Termination {
                code: ended.exit_code,
                signal: ended.signal,
                reason: ended.reason.clone().unwrap_or_default(),
                message: ended.message.clone(),
                started_at: ended.started_at.as_ref().map(|time| time.0),
                finished_at: ended
                    .finished_at
                    .as_ref()
                    .map_or_else(Timestamp::now, |time| time.0),
                container_id: id,
                again: false,
            }
        } else {
            continue;
        };
        instance.state = State::Exited(ended);
    }
}

/// Converts nanoseconds since the epoch.
pub(crate) fn timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(nanoseconds)).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// The reason of an exit that was not observed.
pub(crate) const LOST: &str = "ContainerStatusUnknown";

/// Returns the terminated state of an instance whose exit was not observed.
pub(crate) fn lost(started_at: Option<Timestamp>, container_id: String) -> Termination {
    Termination {
        code: 137,
        signal: None,
        reason: LOST.into(),
        message: Some("The container could not be located when the pod was terminated".into()),
        started_at,
        finished_at: Timestamp::now(),
        container_id,
        again: false,
    }
}

/// Returns `Completed`, `Error` or `OOMKilled`.
pub(crate) fn reason(exit: &Exit, memory_check: MemoryCheck) -> &'static str {
    // An instance may have exited by itself before the agent's signal arrived.
    let was_killed = memory_check == MemoryCheck::Exceeded && exit.signal == Some(libc::SIGKILL);
    if exit.oom_killed || was_killed {
        "OOMKilled"
    } else if exit.code == 0 {
        "Completed"
    } else {
        "Error"
    }
}

/// Bytes of a termination message. Source: Kubernetes, "Determine the Reason for Pod Failure".
const MESSAGE_BYTES: u64 = 4096;
/// Bytes and lines taken from a log instead.
const LOG_BYTES: u64 = 2048;
const LOG_LINES: usize = 80;

/// Returns the content of a container's termination message file, or the end of its log. A file that cannot
/// be read gives no message, which must not keep the exit from being reported.
pub(crate) fn termination_message(
    dirs: &PodDirs,
    container: &Container,
    attempt: u32,
    code: i32,
) -> Option<String> {
    let mut bytes = Vec::new();
    let path = dirs.termination(&container.name, attempt);
    if let Ok(file) = fs::File::open(path) {
        let _ = file.take(MESSAGE_BYTES).read_to_end(&mut bytes);
    }
    if !bytes.is_empty() {
        return Some(String::from_utf8_lossy(&bytes).into_owned());
    }
    let fall_back = container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
    if code == 0 || !fall_back {
        return None;
    }
    let mut file = fs::File::open(dirs.log(&container.name, attempt)).ok()?;
    let length = file.metadata().ok()?.len();
    // Every line carries some forty bytes of time and stream.
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_BYTES * 4)))
        .ok()?;
    let mut text = Vec::new();
    file.read_to_end(&mut text).ok()?;
    let mut output = String::new();
    for record in String::from_utf8_lossy(&text).lines() {
        let mut fields = record.splitn(4, ' ').skip(2);
        if let (Some(tag), Some(content)) = (fields.next(), fields.next()) {
            output.push_str(content);
            // A partial record had no newline.
            if tag != "P" {
                output.push('\n');
            }
        }
    }
    let lines: Vec<&str> = output.split_inclusive('\n').collect();
    let mut message = lines[lines.len().saturating_sub(LOG_LINES)..].concat();
    let mut start = message.len().saturating_sub(LOG_BYTES as usize);
    while !message.is_char_boundary(start) {
        start += 1;
    }
    Some(message.split_off(start)).filter(|message| !message.is_empty())
}

/// Compares two statuses without their transition times, which come from the clock until the API has them.
pub(crate) fn same_status(old: &PodStatus, new: &PodStatus) -> bool {
    let timeless = |status: &PodStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_transition_time = None;
        }
        status
    };
    timeless(old) == timeless(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(attempt: u32, exit: Option<Exit>) -> ContainerState {
        ContainerState {
            id: format!("a-{attempt}"),
            pid: 1,
            started_at: 1_000_000_000,
            notes: Vec::new(),
            exit,
            labels: [
                ("name".to_owned(), "a".to_owned()),
                ("attempt".to_owned(), attempt.to_string()),
            ]
            .into(),
        }
    }

    #[test]
    fn the_supervisor_knows_better_than_an_old_note() {
        let mut view = View::default();
        let mut messages = Vec::new();
        take_over(&mut view, &state(3, None), &mut messages);
        let instance = &view.containers["a"];
        assert_eq!(instance.attempt, 3);
        assert!(matches!(instance.state, State::Running { .. }));
        assert!(messages.is_empty());
    }

    #[test]
    fn a_running_instance_is_not_lost_and_an_earlier_attempt_is_superseded() {
        let mut view = View::default();
        let mut messages = Vec::new();
        take_over(&mut view, &state(1, None), &mut messages);
        let lost = lost(None, "a".into());
        view.containers.get_mut("a").expect("just made").state = State::Exited(lost);
        take_over(&mut view, &state(1, None), &mut messages);
        assert!(matches!(view.containers["a"].state, State::Running { .. }));
        assert!(is_superseded(&view, &state(0, None)));
        assert!(!is_superseded(&view, &state(1, None)));
    }

    #[test]
    fn what_runs_without_a_probe_is_ready_whoever_started_it() {
        let pod: Pod = serde_json::from_value(serde_json::json!({"metadata": {}, "spec": {"containers": [
            {"name": "a"}, {"name": "b", "readinessProbe": {}, "startupProbe": {}}]}}))
        .expect("pod");
        let mut view = View::default();
        take_over(&mut view, &state(1, None), &mut Vec::new());
        let running = view.containers["a"].clone();
        view.containers.insert("b".into(), running);
        assert_eq!(view.adopt(&pod), [("a".to_owned(), 1), ("b".to_owned(), 1)]);
        let is_up = |name: &str| (view.containers[name].started, view.containers[name].ready);
        assert_eq!((is_up("a"), is_up("b")), ((true, true), (false, false)));
        assert!(view.initialized);
    }

    #[test]
    fn after_a_reboot_the_api_tells_how_containers_ended() {
        let status = |name: &str, state: serde_json::Value| {
            serde_json::json!({"name": name, "image": "i", "imageID": "", "ready": false, "restartCount": 2,
                "containerID": "skiff://x", "state": state})
        };
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {},
            "spec": {"containers": [{"name": "a"}], "ephemeralContainers": [{"name": "debug"}]},
            "status": {
                "containerStatuses": [status("a", serde_json::json!({"running": {}}))],
                "ephemeralContainerStatuses": [status("debug", serde_json::json!({"terminated": {"exitCode": 3}}))],
            },
        }))
        .expect("pod");
        let mut view = View::default();
        view.follow(&pod, &pod);
        recover_from_status(&mut view, &pod);
        let code = |name: &str| view.containers[name].state.ended().map(|ended| ended.code);
        assert_eq!((code("a"), code("debug")), (Some(137), Some(3)));
        assert_eq!(view.containers["a"].attempt, 2);
    }

    #[test]
    fn another_image_is_looked_for_at_once() {
        let pod = |image: &str| -> Pod {
            let containers =
                serde_json::json!([{"name": "a", "image": image}, {"name": "b", "image": "same"}]);
            serde_json::from_value(serde_json::json!({"metadata": {}, "spec": {"containers": containers}}))
                .expect("pod")
        };
        let failed = model::Instance {
            image: model::Image::Present,
            backoff_s: 300,
            ..model::Instance::default()
        };
        let mut view = View::default();
        for name in ["a", "b"] {
            view.containers.insert(name.into(), failed.clone());
        }
        view.follow(&pod("wrong"), &pod("right"));
        assert_eq!(view.containers["a"], model::Instance::default());
        assert_eq!(view.containers["b"], failed);
    }

    #[test]
    fn an_instance_that_never_ran_is_made_again() {
        let mut view = View::default();
        let mut messages = Vec::new();
        let exit = Exit {
            code: 1,
            signal: None,
            oom_killed: false,
            finished_at: 2_000_000_000,
        };
        let failed = ContainerState {
            started_at: 0,
            ..state(0, Some(exit))
        };
        take_over(&mut view, &failed, &mut messages);
        assert_eq!(view.containers["a"].state, State::Waiting);
        assert!(messages.is_empty());
    }

    #[test]
    fn an_exit_while_no_agent_ran_is_reported() {
        let mut view = View::default();
        let mut messages = Vec::new();
        let exit = Exit {
            code: 1,
            signal: None,
            oom_killed: false,
            finished_at: 2_000_000_000,
        };
        take_over(&mut view, &state(0, Some(exit)), &mut messages);
        assert!(matches!(messages[..], [Msg::Exited(_)]));
    }

    #[test]
    fn a_log_stands_in_for_a_termination_message_after_an_error() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let dirs = PodDirs {
            data: dir.path().join("data"),
            run: dir.path().join("run"),
            logs: dir.path().join("logs"),
        };
        let log = dirs.log("a", 0);
        fs::create_dir_all(log.parent().expect("parent")).expect("directory");
        fs::write(
            &log,
            "2026-01-01T00:00:00Z stdout F one\n2026-01-01T00:00:00Z stderr P two\n",
        )
        .expect("log");
        let container = Container {
            name: "a".into(),
            termination_message_policy: Some("FallbackToLogsOnError".into()),
            ..Container::default()
        };
        assert_eq!(
            termination_message(&dirs, &container, 0, 1).as_deref(),
            Some("one\ntwo")
        );
        assert_eq!(termination_message(&dirs, &container, 0, 0), None);
    }
}
