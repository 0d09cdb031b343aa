//! Lets the containers of a pod end by themselves while no agent runs, before `skiff down` kills what is
//! left.

use std::{io, sync::Arc, time::Duration};

use futures::future::join_all;
use skiff_pod_spec::{
    NodeDirs, PodDirs,
    pod::{Kind, containers},
};
use skiff_runtime::supervisor;
use skiff_tasks::offload::on_path;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::debug;

use crate::{exec, handle::Handle, lifecycle::signal_number, model, saved::SavedPod};

/// The time that a container has after a signal that is sent only at the end of the grace period, because a
/// hook or another container has used that up. The kubelet grants the same.
const EXTENSION: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How to stop a running container.
#[derive(Debug, PartialEq)]
struct Stop {
    id: String,
    /// The command of its preStop hook. Other kinds of hooks are not run.
    hook: Option<Vec<String>>,
    signal: i32,
}

/// Runs the preStop commands of a pod and sends its stop signals, to sidecars last. Returns when its
/// containers have exited, or at the end of its grace period, which `limit` shortens. A blocking thread may
/// outlive the call if the supervisor hangs.
pub async fn terminate(dirs: &NodeDirs, saved: &SavedPod, limit: Duration) {
    let spec = saved.pod.spec.as_ref();
    let grace = match spec.and_then(|spec| spec.termination_grace_period_seconds) {
        Some(..=0) => return,
        Some(seconds) => Duration::from_secs(seconds.unsigned_abs()).min(limit),
        None => limit,
    };
    let deadline = Instant::now() + grace;
    let dirs = dirs.pod(&saved.pod);
    // The containers and then the sidecars may each get an extension.
    if let Ok(Err(error)) = timeout_at(deadline + 2 * EXTENSION, stop_all(&dirs, saved, deadline)).await {
        debug!(%error, "terminate a pod without an agent");
    }
}

async fn stop_all(dirs: &PodDirs, saved: &SavedPod, deadline: Instant) -> io::Result<()> {
    let dir = dirs.run.clone();
    let adopt = move || {
        // A paused process handles no signal.
        crate::quiesce::recover(&dir);
        supervisor::Pod::adopt(&dir)
    };
    // The receiver is kept, because the handle reports the exits of hooks only while it is open.
    let (sender, _exits) = tokio::sync::mpsc::unbounded_channel();
    let handle = Handle::new(on_path(&dirs.run, adopt).await?, sender)?;
    let namespace = skiff_pod_spec::pod::namespace(&saved.pod);
    for kinds in [&[Kind::Init, Kind::Main][..], &[Kind::Sidecar][..]] {
        let round = stops(saved, kinds);
        // A container that fails here has exited, or is killed afterwards.
        let _ = join_all(
            round
                .into_iter()
                .map(|one| stop(dirs, namespace, &handle, one, deadline)),
        )
        .await;
    }
    Ok(())
}

/// Returns the stops of the containers of these kinds that may be running.
fn stops(saved: &SavedPod, kinds: &[Kind]) -> Vec<Stop> {
    let mut found = Vec::new();
    for (kind, container) in containers(&saved.pod) {
        if let Some(instance) = saved.view.containers.get(&container.name)
            && instance.state.is_alive()
            && kinds.contains(&kind)
        {
            let lifecycle = container.lifecycle.unwrap_or_default();
            let name = lifecycle
                .stop_signal
                .as_deref()
                .or(instance.stop_signal.as_deref());
            found.push(Stop {
                id: model::instance_id(&container.name, instance.attempt),
                signal: name.and_then(signal_number).unwrap_or(libc::SIGTERM),
                hook: lifecycle.pre_stop.and_then(|hook| hook.exec?.command),
            });
        }
    }
    found
}

async fn stop(
    dirs: &PodDirs,
    namespace: &str,
    handle: &Arc<Handle>,
    stop: Stop,
    deadline: Instant,
) -> io::Result<()> {
    let Stop { id, hook, signal } = stop;
    if let Some(command) = hook
        && Instant::now() < deadline
        && let Ok(Err(error)) =
            timeout_at(deadline, exec::run(dirs, namespace, handle, &id, command, 0)).await
    {
        debug!(%error, "run a preStop hook without an agent");
    }
    let now = Instant::now();
    let end = if now < deadline { deadline } else { now + EXTENSION };
    let target = id.clone();
    handle.call(move |pod| pod.kill(&target, signal, false)).await?;
    timeout_at(end, exited(handle, &id)).await?
}

/// Waits until a container has exited.
async fn exited(handle: &Arc<Handle>, id: &str) -> io::Result<()> {
    loop {
        let all = handle.call(|pod| pod.list()).await?;
        if !all.iter().any(|state| state.id == id && state.exit.is_none()) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::{Instance, State, View};

    #[test]
    fn running_containers_get_their_hook_and_their_own_or_their_images_signal() {
        let lifecycle = json!({"stopSignal": "SIGQUIT", "preStop": {"exec": {"command": ["flush"]}}});
        let pod = json!({"metadata": {}, "spec": {
            "initContainers": [{"name": "proxy", "restartPolicy": "Always"}],
            "containers": [{"name": "db"}, {"name": "web", "lifecycle": lifecycle}, {"name": "waiting"}],
        }});
        let running = |signal: Option<&str>| Instance {
            state: State::Running {
                started_at: jiff::Timestamp::UNIX_EPOCH,
            },
            attempt: 2,
            stop_signal: signal.map(str::to_owned),
            ..Instance::default()
        };
        let instances = [
            ("proxy".to_owned(), running(None)),
            ("db".to_owned(), running(Some("SIGINT"))),
            ("web".to_owned(), running(Some("SIGINT"))),
            ("waiting".to_owned(), Instance::default()),
        ];
        let saved = SavedPod {
            pod: serde_json::from_value(pod).unwrap(),
            view: View {
                containers: instances.into(),
                ..View::default()
            },
        };
        let expected = |id: &str, hook: Option<Vec<String>>, signal: i32| Stop {
            id: id.to_owned(),
            hook,
            signal,
        };
        assert_eq!(
            stops(&saved, &[Kind::Main]),
            [
                expected("db-2", None, libc::SIGINT),
                expected("web-2", Some(vec!["flush".to_owned()]), libc::SIGQUIT),
            ]
        );
        assert_eq!(
            stops(&saved, &[Kind::Sidecar]),
            [expected("proxy-2", None, libc::SIGTERM)]
        );
    }
}
