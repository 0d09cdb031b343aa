//! Stops containers gracefully and runs their lifecycle hooks.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};
use skiff_pod_spec::pod;
use skiff_protocol::events::Severity;
use skiff_support::chain;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::{context::Context, exec, handle::Handle, probe};

/// The least time between the stop signal and SIGKILL, if a hook or other containers have delayed the signal.
/// Source: the kubelet's `minimumGracePeriodInSeconds`.
const MIN_GRACE: Duration = Duration::from_secs(2);

/// The failure of a lifecycle hook. The text may hold secrets from the hook's output.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error(transparent)]
    Exec(#[from] exec::ExecError),
    #[error("command exited with {code}: {output}")]
    Exit { code: i32, output: String },
    #[error(transparent)]
    Port(#[from] probe::PortError),
    #[error("{}", .0.detail())]
    Http(probe::ProbeFailure),
    #[error("a lifecycle hook takes exec, httpGet or sleep, and nothing else")]
    UnsupportedHandler,
}

/// A request to stop a container.
pub(crate) struct Stop {
    pub container: Container,
    /// The instance ID.
    pub id: String,
    /// The image's stop signal.
    pub signal: Option<String>,
    /// Seconds until SIGKILL.
    pub grace_s: i64,
    /// Run the preStop hook.
    pub hook: bool,
    /// Cancelled when the process has exited.
    pub exited: CancellationToken,
    /// The exits of other containers, which the stop signal waits for.
    pub after: Vec<CancellationToken>,
    /// Whether the instance has had its stop signal. Many programs take a second one as a demand to quit at
    /// once.
    pub is_signalled: Arc<AtomicBool>,
    /// Address of the pod, for hooks.
    pub pod_ip: IpAddr,
}

/// Runs the preStop hook, waits for the containers in [`Stop::after`], sends the stop signal, and sends
/// SIGKILL at the end of the grace period.
pub(crate) async fn stop(context: Arc<Context>, pod: Arc<Pod>, handle: Arc<Handle>, stop: Stop) {
    if stop.grace_s == 0 {
        return kill(&handle, &stop.id).await;
    }
    let grace = seconds(stop.grace_s, 1);
    let deadline = Instant::now() + grace;
    let lifecycle = stop.container.lifecycle.clone().unwrap_or_default();
    let is_delayed = lifecycle.pre_stop.is_some() || !stop.after.is_empty();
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
            // A hook that ends with its container has not failed.
            biased;
            () = stop.exited.cancelled() => return,
            result = run => if let Err(error) = result {
                let message = chain(&error);
                warn!(container = stop.container.name, error = message, "preStop hook failed");
                let field = pod::field_path(&stop.container, &pod);
                // The hook's output may be secret, so it goes to the agent's log and not into an event.
                let text = "PreStopHook failed".to_owned();
                context.node.events.pod(&pod, Some(field), Severity::Warning, "FailedPreStopHook", text);
            },
            () = tokio::time::sleep_until(deadline) => {}
        }
    }
    let others_exited = futures::future::join_all(stop.after.iter().map(CancellationToken::cancelled));
    tokio::select! {
        _ = others_exited => {}
        () = stop.exited.cancelled() => return,
        () = tokio::time::sleep_until(deadline) => {}
    }
    if !stop.is_signalled.load(Ordering::Relaxed) {
        let name = lifecycle.stop_signal.or(stop.signal).unwrap_or_default();
        let signal = signal_number(&name).unwrap_or(nix::libc::SIGTERM);
        let id = stop.id.clone();
        let is_signalled = stop.is_signalled;
        let send = move |supervisor: &skiff_runtime::supervisor::Pod| {
            supervisor.kill(&id, signal, false)?;
            is_signalled.store(true, Ordering::Relaxed);
            Ok(())
        };
        if let Err(error) = handle.call(send).await {
            debug!(%error, "signal a container");
        }
    }
    let last = if is_delayed {
        deadline.max(Instant::now() + MIN_GRACE)
    } else {
        deadline
    };
    tokio::select! {
        () = stop.exited.cancelled() => return,
        () = tokio::time::sleep_until(last) => {}
    }
    kill(&handle, &stop.id).await;
}

/// Converts a number of seconds from a pod's spec, or returns `if_negative` seconds. The result is capped at
/// 136 years, because adding more to an instant can panic.
fn seconds(count: i64, if_negative: u64) -> Duration {
    Duration::from_secs(u64::try_from(count.min(u32::MAX.into())).unwrap_or(if_negative))
}

/// Sends SIGKILL to all processes of an instance.
pub(crate) async fn kill(handle: &Arc<Handle>, id: &str) {
    let container = id.to_owned();
    let killed = handle.call(move |supervisor| supervisor.kill(&container, nix::libc::SIGKILL, true));
    match killed.await {
        Ok(()) => {}
        // The container has just exited by itself.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => warn!(%error, "failed to kill a container"),
    }
}

/// Parses a signal such as `SIGTERM`, `TERM`, `15` or `SIGRTMIN+3`.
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
    let parse_offset = |text: &str| match text {
        "" => Some(0),
        _ => text.parse::<u8>().ok().map(i32::from),
    };
    // 34 and 64 with glibc, which images expect.
    if let Some(offset) = full.strip_prefix("SIGRTMIN") {
        return Some(34 + parse_offset(offset.trim_start_matches('+'))?);
    }
    if let Some(offset) = full.strip_prefix("SIGRTMAX") {
        return Some(64 - parse_offset(offset.trim_start_matches('-'))?);
    }
    full.parse::<nix::sys::signal::Signal>()
        .ok()
        .map(|signal| signal as i32)
}

/// Runs a lifecycle hook to completion.
pub(crate) async fn hook(
    context: &Context,
    pod: &Pod,
    handle: &Arc<Handle>,
    container: &Container,
    id: &str,
    hook: &LifecycleHandler,
    ip: IpAddr,
) -> Result<(), HookError> {
    if let Some(exec) = &hook.exec {
        let command = exec.command.clone().unwrap_or_default();
        let dirs = context.config.dirs.pod(pod);
        let (code, output) = exec::run(&dirs, pod::namespace(pod), handle, id, command, 10 << 10).await?;
        return if code == 0 {
            Ok(())
        } else {
            Err(HookError::Exit {
                code,
                output: String::from_utf8_lossy(&output).into_owned(),
            })
        };
    }
    if let Some(http) = &hook.http_get {
        // Like the kubelet, ignore the status code of a hook.
        let caller = probe::Caller::Lifecycle;
        let endpoint = probe::Endpoint::new(container, http.host.as_deref(), &http.port, ip)?;
        let client = probe::Client::new(context, pod, ip);
        return probe::request(&client, &endpoint, http, caller, Duration::from_secs(3600))
            .await
            .map(drop)
            .map_err(HookError::Http);
    }
    if let Some(sleep) = &hook.sleep {
        tokio::time::sleep(seconds(sleep.seconds, 0)).await;
        return Ok(());
    }
    // Source: the API's documentation of `LifecycleHandler.tcpSocket`: accepted for compatibility, fails at
    // run time.
    Err(HookError::UnsupportedHandler)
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
