//! What a worker has done beside itself: sandbox, hooks, stopping, taking down.

use std::{net::IpAddr, path::Path, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};
use skiff_backoff::Backoff;
use skiff_error_chain::chain;
use skiff_pod_network::PodAddress;
use skiff_pod_spec::{
    PodDirs,
    pod::{self, uid},
};
use skiff_runtime::supervisor;
use skiff_tasks::offload::{blocking, on_path};
use skiff_volume as volume;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, warn};

use crate::exec;
use crate::message;
use crate::{
    cgroup, cleanup, context::Context, handle::Handle, message::Msg, model, probe, runtime_class, users,
};

/// Makes the sandbox and reports it. `leaving`: nobody wants it any more.
pub(crate) fn sandbox(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    leaving: CancellationToken,
    sender: &mpsc::UnboundedSender<Msg>,
) {
    let (context, pod, sender) = (Arc::clone(context), Arc::clone(pod), sender.clone());
    tokio::spawn(
        async move {
            let result = make(&context, &pod, &leaving, &sender).await;
            let _ = sender.send(Msg::Sandbox(result));
        }
        .in_current_span(),
    );
}

/// Attaches an adopted sandbox to the network and reports it. `known`: the address that it has had before; `leaving` as above.
pub(crate) fn attach(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    handle: Arc<Handle>,
    known: Option<PodAddress>,
    leaving: CancellationToken,
    sender: &mpsc::UnboundedSender<Msg>,
) {
    let (context, pod, sender) = (Arc::clone(context), Arc::clone(pod), sender.clone());
    tokio::spawn(async move {
        let connected = connect(&context, &pod, &handle, known, &leaving).await;
        let result = connected.map(|ip| (handle, ip));
        let _ = sender.send(Msg::Sandbox(result));
    });
}

/// Gives a running container, and the pod's own group, what they ask for now. Where there are no limits, there is nothing to do.
pub(crate) async fn resize(
    context: &Context,
    pod: &Pod,
    handle: &Arc<Handle>,
    container: &Container,
    id: String,
) -> Result<(), String> {
    if !context.config.cgroups.any {
        return Ok(());
    }
    let whole = cgroup::changed(cgroup::pod_resources(&context.config.cgroups, pod));
    let own = cgroup::changed(cgroup::container_resources(&context.config.cgroups, container));
    let changed = handle.call(move |pod| {
        // More goes to the pod first, less to the container: the kernel refuses the other order.
        let first = pod.update_pod(&whole);
        pod.update(&id, &own)?;
        first.or_else(|_| pod.update_pod(&whole))
    });
    changed.await.map_err(|error| chain(&error))
}

/// Updates the pod's cgroup before a container starts, in case the pod was resized while that container was not running.
pub(crate) async fn resize_sandbox(context: &Context, pod: &Pod, handle: &Arc<Handle>) {
    if !context.config.cgroups.any || pod.metadata.generation <= Some(1) {
        return;
    }
    let whole = cgroup::changed(cgroup::pod_resources(&context.config.cgroups, pod));
    // Lower limits are refused while another container has yet to shrink; its resize sets them.
    if let Err(error) = handle.call(move |pod| pod.update_pod(&whole)).await {
        debug!(%error, "update the cgroup of a pod");
    }
}

async fn make(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    leaving: &CancellationToken,
    sender: &mpsc::UnboundedSender<Msg>,
) -> Result<(Arc<Handle>, Option<PodAddress>), String> {
    runtime_class::check(&context.node.client, pod)
        .await
        .map_err(|error| chain(&error))?;
    let dirs = context.config.dirs.pod(pod);
    let spec = pod.spec.clone().unwrap_or_default();
    if let Some(message) = cgroup::unenforced_warning(pod, &context.config.cgroups) {
        context
            .node
            .events
            .pod(pod, None, true, cgroup::LIMITS_NOT_ENFORCED, message);
    }
    context.traffic.warn_of_host_network_limits(pod);
    let host_network = pod::host_network(pod);
    let sysctls = spec
        .security_context
        .iter()
        .flat_map(|security| security.sysctls.iter().flatten());
    let mut sandbox = supervisor::Sandbox {
        dir: dirs.run.clone(),
        uid: uid(pod).to_owned(),
        hostname: (!host_network).then(|| context.hostname(pod)),
        net: !host_network,
        ipc: !spec.host_ipc.unwrap_or(false),
        shared_pid: spec.share_process_namespace.unwrap_or(false),
        host_pid: spec.host_pid.unwrap_or(false),
        users: None,
        sysctls: sysctls
            .map(|sysctl| (sysctl.name.clone(), sysctl.value.clone()))
            .collect(),
        cgroup: context
            .config
            .cgroups
            .any
            .then(|| cgroup::pod_path(&context.config.dirs.run, pod)),
        resources: context
            .config
            .cgroups
            .any
            .then(|| cgroup::pod_resources(&context.config.cgroups, pod)),
    };
    let owner = Arc::clone(context);
    // Without root no pod has the host's users.
    let own_users = pod::own_users(pod) && !context.config.rootless;
    let supervisor = blocking(move || {
        let _chosen = match own_users {
            true => Some(users::choose(&owner.config.dirs.run, &mut sandbox)?),
            false => None,
        };
        match owner.spawner.create_pod(&sandbox) {
            // An agent that ended just now had it made, and nobody knew of it yet.
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                let found = supervisor::Pod::adopt(&sandbox.dir)?;
                for container in found.list()? {
                    found.remove(&container.id)?;
                }
                Ok(found)
            }
            made => made,
        }
    })
    .await
    .map_err(|error| format!("start the supervisor: {error}"))?;
    let handle = Handle::new(supervisor, message::forward(sender)).map_err(|error| error.to_string())?;
    match connect(context, pod, &handle, None, leaving).await {
        Ok(ip) => Ok((handle, ip)),
        Err(message) => {
            let _ = handle.call(supervisor::Pod::stop).await;
            Err(message)
        }
    }
}

async fn connect(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    handle: &Arc<Handle>,
    known: Option<PodAddress>,
    leaving: &CancellationToken,
) -> Result<Option<PodAddress>, String> {
    let dirs = context.config.dirs.pod(pod);
    let ip = if pod::host_network(pod) {
        None
    } else {
        let netns = handle
            .netns()
            .map_err(|error| format!("network namespace: {error}"))?;
        tokio::select! {
            _ = context.traffic.network() => {}
            () = leaving.cancelled() => return Err("the pod ended before the node's network was up".into()),
        }
        Some(context.traffic.attach(pod, netns, known.is_none()).await?)
    };
    let owned = (Arc::clone(context), dirs.clone(), Arc::clone(pod));
    let write_etc = move || {
        let (context, dirs, pod) = owned;
        context.write_etc(&dirs, &pod, ip)
    };
    on_path(&dirs.data, write_etc)
        .await
        .map_err(|error| format!("{:?}: {error}", dirs.data))?;
    let adapted = context.traffic.adapt_host_network_names(pod, &dirs.data);
    if let Some(Err(error)) = leaving.run_until_cancelled(adapted).await {
        return Err(format!("{:?}: {error}", dirs.data));
    }
    Ok(ip)
}

/// Takes the sandbox and the volumes down, then reports.
pub(crate) fn teardown(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    handle: Option<Arc<Handle>>,
    sender: &mpsc::UnboundedSender<Msg>,
) {
    let (context, pod, sender) = (Arc::clone(context), Arc::clone(pod), sender.clone());
    tokio::spawn(
        async move {
            let dirs = context.config.dirs.pod(&pod);
            let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
            if let Some(handle) = handle {
                while let Err(error) = handle.call(supervisor::Pod::stop).await {
                    // Gone is what was wanted.
                    if dirs.run.join("state.json").exists() && is_there(&error) {
                        warn!(%error, "failed to stop a supervisor");
                        let text = format!("Cannot stop the pod sandbox, will retry: {error}");
                        context.node.events.pod(&pod, None, true, "FailedKillPod", text);
                        tokio::time::sleep(backoff.next_delay()).await;
                        continue;
                    }
                    break;
                }
            }
            context.traffic.detach(&pod).await;
            // The logs and `pod.json` stay until the object is gone.
            cleanup::retry(&context, Some(&pod), || volume::tear_down(&dirs)).await;
            let _ = sender.send(Msg::TornDown);
        }
        .in_current_span(),
    );
}

fn is_there(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    !matches!(
        error.kind(),
        NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof
    )
}

/// Removes an instance that has ended, and the writable layer of the one before: nobody looks at it again.
pub(crate) fn remove(handle: Option<Arc<Handle>>, dirs: &PodDirs, name: &str, attempt: u32) {
    let id = model::instance_id(name, attempt);
    let (dirs, name) = (dirs.clone(), name.to_owned());
    tokio::spawn(async move {
        if let Some(handle) = handle
            && let Err(error) = handle.call(move |pod| pod.remove(&id)).await
        {
            debug!(%error, "remove a container that has ended");
        }
        let lane = dirs.containers().join(&name);
        let remove = move || {
            // Logs: the last and the one before stay.
            if let Some(old) = attempt.checked_sub(2) {
                discard_instance(&dirs, &name, old);
            }
            for part in ["upper", "work", crate::container::declared_volumes::DIR] {
                discard(&dirs.instance(&name, attempt).join(part));
            }
        };
        on_path(&lane, remove).await;
    });
}

/// Removes the logs and files of an instance that another has followed.
pub fn discard_instance(dirs: &PodDirs, name: &str, attempt: u32) {
    let path = dirs.log(name, attempt);
    let _ = std::fs::remove_file(&path);
    for rotated in 1..10 {
        let _ = std::fs::remove_file(path.with_extension(format!("log.{rotated}")));
    }
    discard(&dirs.instance(name, attempt));
}

/// Removes files of an instance that has ended. A failure is only logged: the pod's teardown tries again and reports it.
pub fn discard(path: &Path) {
    if let Err(error) = skiff_sys::tree::remove(path) {
        warn!(%error, "failed to remove the files of a container");
    }
}

/// How a container is told to end.
pub(crate) struct Stop {
    /// Container.
    pub container: Container,
    /// Instance.
    pub id: String,
    /// The image's stop signal.
    pub signal: Option<String>,
    /// Seconds until SIGKILL.
    pub grace_s: i64,
    /// Run the preStop hook.
    pub hook: bool,
    /// Done when the process has ended.
    pub exited: CancellationToken,
    /// Address of the pod, for hooks.
    pub pod_ip: IpAddr,
}

/// preStop hook, signal, and SIGKILL at the end of the grace period.
pub(crate) async fn stop(context: Arc<Context>, pod: Arc<Pod>, handle: Arc<Handle>, stop: Stop) {
    if stop.grace_s == 0 {
        return kill(&handle, stop.id).await;
    }
    let grace = seconds(stop.grace_s, 1);
    let deadline = tokio::time::Instant::now() + grace;
    let lifecycle = stop.container.lifecycle.clone().unwrap_or_default();
    if stop.hook
        && let Some(pre_stop) = &lifecycle.pre_stop
    {
        let run = hook(
            &context,
            &pod,
            &handle,
            &stop.container,
            &stop.id,
            pre_stop,
            stop.pod_ip,
        );
        tokio::select! {
            result = run => if let Err(message) = result {
                warn!(container = stop.container.name, message, "preStop hook failed");
                let field = pod::field_path(&stop.container, &pod);
                // What the hook said may be secret: it is in the agent's log, not in an event.
                let text = "PreStopHook failed".to_owned();
                context.node.events.pod(&pod, Some(field), true, "FailedPreStopHook", text);
            },
            () = stop.exited.cancelled() => return,
            () = tokio::time::sleep_until(deadline) => {}
        }
    }
    let name = lifecycle.stop_signal.or(stop.signal).unwrap_or_default();
    let signal = signal_number(&name).unwrap_or(nix::libc::SIGTERM);
    let id = stop.id.clone();
    if let Err(error) = handle
        .call(move |supervisor| supervisor.kill(&id, signal, false))
        .await
    {
        debug!(%error, "signal a container");
    }
    // A hook that took the whole period leaves the process two seconds, as Kubernetes documents.
    let last = if deadline <= tokio::time::Instant::now() {
        tokio::time::Instant::now() + Duration::from_secs(2)
    } else {
        deadline
    };
    tokio::select! {
        () = stop.exited.cancelled() => return,
        () = tokio::time::sleep_until(last) => {}
    }
    kill(&handle, stop.id).await;
}

/// Converts a pod's number of seconds, or returns `if_negative`. It is capped at 136 years, because adding more to an instant can panic.
fn seconds(count: i64, if_negative: u64) -> Duration {
    Duration::from_secs(u64::try_from(count.min(u32::MAX.into())).unwrap_or(if_negative))
}

async fn kill(handle: &Arc<Handle>, id: String) {
    if let Err(error) = handle
        .call(move |supervisor| supervisor.kill(&id, nix::libc::SIGKILL, true))
        .await
    {
        warn!(%error, "failed to kill a container");
    }
}

/// `SIGTERM`, `TERM`, `15` or `SIGRTMIN+3` as a number.
pub(crate) fn signal_number(name: &str) -> Option<i32> {
    let name = name.trim().to_uppercase();
    if let Ok(number) = name.parse::<i32>() {
        return (1..=64).contains(&number).then_some(number);
    }
    let full = if name.starts_with("SIG") {
        name
    } else {
        format!("SIG{name}")
    };
    // 34 and 64 with glibc, which images expect.
    if let Some(offset) = full.strip_prefix("SIGRTMIN") {
        let offset = offset.trim_start_matches('+');
        return if offset.is_empty() {
            Some(34)
        } else {
            offset.parse::<u8>().ok().map(|n| 34 + i32::from(n))
        };
    }
    if let Some(offset) = full.strip_prefix("SIGRTMAX") {
        let offset = offset.trim_start_matches('-');
        return if offset.is_empty() {
            Some(64)
        } else {
            offset.parse::<u8>().ok().map(|n| 64 - i32::from(n))
        };
    }
    full.parse::<nix::sys::signal::Signal>()
        .ok()
        .map(|signal| signal as i32)
}

/// Runs a lifecycle hook to its end.
pub(crate) async fn hook(
    context: &Context,
    pod: &Pod,
    handle: &Arc<Handle>,
    container: &Container,
    id: &str,
    hook: &LifecycleHandler,
    ip: IpAddr,
) -> Result<(), String> {
    if let Some(exec) = &hook.exec {
        let command = exec.command.clone().unwrap_or_default();
        let (code, output) = exec::run(&context.config.dirs.pod(pod), handle, id, command, 10 << 10).await?;
        return if code == 0 {
            Ok(())
        } else {
            Err(format!(
                "command exited with {code}: {}",
                String::from_utf8_lossy(&output)
            ))
        };
    }
    if let Some(http) = &hook.http_get {
        // Any answer will do: of a hook the kubelet does not look at the status either.
        let caller = probe::Caller::Lifecycle;
        let endpoint = probe::Endpoint::of(container, http.host.as_deref(), &http.port, ip)?;
        let client = probe::Client::of(context, pod);
        return probe::get(&client, &endpoint, http, caller, Duration::from_secs(3600))
            .await
            .map(drop);
    }
    if let Some(sleep) = &hook.sleep {
        tokio::time::sleep(seconds(sleep.seconds, 0)).await;
        return Ok(());
    }
    // Source: the API's documentation of `LifecycleHandler.tcpSocket`: accepted for compatibility, fails at run time.
    Err("a lifecycle hook takes exec, httpGet or sleep, and nothing else".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_many_names() {
        assert_eq!(signal_number("SIGQUIT"), Some(3));
        assert_eq!(signal_number("usr1"), Some(10));
        assert_eq!(signal_number("15"), Some(15));
        assert_eq!(signal_number("SIGRTMIN+3"), Some(37));
        assert_eq!(signal_number(""), None);
        assert_eq!(signal_number("NOPE"), None);
    }
}
