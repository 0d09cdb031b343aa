//! Probes of a running container: startup first, then liveness and readiness. Each runs in a task, and
//! reports results to the worker. Source: Kubernetes, "Configure Liveness, Readiness and Startup Probes".

mod connect;
mod early;
mod http;
pub(crate) mod metrics;
mod threshold;

use std::{net::IpAddr, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Container, GRPCAction, Pod, Probe},
    apimachinery::pkg::util::intstr::IntOrString,
};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::pod;
use skiff_protocol::{events::Severity, messages::FailedProbe};
use skiff_support::chain;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

pub use self::connect::refused;
pub(crate) use self::{
    connect::{Client, Endpoint, PortError, trusting_tls},
    http::{Caller, request},
};
use self::{
    early::EarlyAttempts,
    threshold::{Outcome, ThresholdCounter},
};
use crate::{context::Context, env, exec, handle::Handle, model};

/// A probe's report to the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    /// Readiness has changed.
    Ready(bool),
    /// The startup probe has succeeded.
    Started,
    /// The liveness or startup probe has reached its failure threshold.
    Failing {
        /// `liveness` or `startup`.
        kind: &'static str,
        /// The probe's own grace period.
        grace_s: Option<i64>,
    },
    /// One attempt has failed, with the event text.
    Unhealthy(String),
}

/// The container a probe is for.
#[derive(Clone)]
pub(crate) struct Target {
    pub context: Arc<Context>,
    pub pod: Arc<Pod>,
    pub container: Arc<Container>,
    pub attempt: u32,
    pub handle: Arc<Handle>,
    pub metrics: metrics::ProbeMetrics,
    /// Keeps probe attempts from overlapping with a pause of the pod.
    pub activity: Arc<tokio::sync::RwLock<()>>,
    /// Address of the pod.
    pub ip: IpAddr,
    /// Start of the process.
    pub started_at: Timestamp,
    /// Receives each result. Returns false when the worker is gone.
    pub report: Arc<dyn Fn(ProbeResult) -> bool + Send + Sync>,
}

/// Longest output of a probe in an event. Source: Kubernetes' limit of 10 KiB for probe output.
const MAX_OUTPUT_BYTES: usize = 10 << 10;

/// Starts one probe of a container, if the container has it. `kind` is `startup`, `liveness` or `readiness`.
/// The probe ends when the result is dropped.
pub(crate) fn start(
    target: &Target,
    probe: Option<&Probe>,
    kind: &'static str,
) -> Option<AbortOnDropHandle<()>> {
    let probe = probe?.clone();
    let target = target.clone();
    let span = tracing::info_span!("probe", container = target.container.name);
    let task = async move {
        // Without the network every probe would fail, and a container must not be killed for that.
        if !target.pod.uses_host_network() {
            target.context.traffic.network().await;
        }
        watch(&target, &probe, kind).await;
    };
    Some(AbortOnDropHandle::new(tokio::spawn(task.instrument(span))))
}

/// Probes until the startup probe succeeds or the worker is gone.
async fn watch(target: &Target, probe: &Probe, kind: &'static str) {
    let timeout = seconds(probe.timeout_seconds, 1);
    let ran = Timestamp::now().duration_since(target.started_at).unsigned_abs();
    let name = &target.container.name;
    let record = |is_success, took| target.metrics.record(name, kind, is_success, took);
    let attempt = || run(target, probe, kind, timeout);
    let early = EarlyAttempts::new(kind, target.context.traffic.is_waking(&target.pod));
    follow(probe, kind, ran, early, attempt, &*target.report, record).await;
}

/// Returns the kind of a probe as events and metrics spell it.
fn title(kind: &str) -> String {
    format!("{}{}", kind[..1].to_uppercase(), &kind[1..])
}

/// Returns a setting in seconds, or `default` if it is absent or zero.
fn seconds(value: Option<i32>, default: u64) -> Duration {
    let value = value.and_then(|value| u64::try_from(value).ok());
    Duration::from_secs(value.filter(|value| *value > 0).unwrap_or(default))
}

/// Probes periodically a container that has been running for `ran`. Ends when the startup probe succeeds or
/// the worker is gone.
///
/// Failures count from one period after the initial delay, which is the most time that the kubelet gives a
/// container. A server is often only milliseconds from listening, so early attempts run in quick succession,
/// and only their successes count.
async fn follow<F>(
    probe: &Probe,
    kind: &'static str,
    ran: Duration,
    mut early: EarlyAttempts,
    attempt: impl Fn() -> F,
    report: impl Fn(ProbeResult) -> bool,
    record: impl Fn(bool, Duration),
) where
    F: Future<Output = Result<(), ProbeFailure>>,
{
    let period = seconds(probe.period_seconds, 10);
    let delay = seconds(probe.initial_delay_seconds, 0).saturating_sub(ran);
    let start = tokio::time::Instant::now() + delay;
    let mut ticks = tokio::time::interval_at(start + period, period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut counter = ThresholdCounter::new(probe.success_threshold, probe.failure_threshold);
    tokio::time::sleep(delay).await;
    loop {
        let pause = early.pause();
        let is_early = tokio::select! {
            biased;
            _ = ticks.tick() => false,
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => true,
        };
        let began = tokio::time::Instant::now();
        let result = attempt().await;
        early = match result {
            Ok(()) => EarlyAttempts::NONE,
            Err(_) => early.after_failure(is_early, began.elapsed(), start.elapsed(), period),
        };
        let is_success = match result {
            Ok(()) => true,
            Err(_) if is_early && early.pause().is_some() => continue,
            Err(failure) => {
                let message = FailedProbe {
                    kind: &title(kind),
                    result: &failure.to_string(),
                }
                .to_string();
                if !report(ProbeResult::Unhealthy(message)) {
                    return;
                }
                // A probe that could not run says nothing about the container.
                if is_early || matches!(failure, ProbeFailure::Errored(_)) {
                    continue;
                }
                false
            }
        };
        record(is_success, began.elapsed());
        let result = match (counter.record(is_success), kind) {
            (Some(Outcome::Up), "startup") => {
                report(ProbeResult::Started);
                return;
            }
            (Some(outcome), "readiness") => ProbeResult::Ready(outcome == Outcome::Up),
            (Some(Outcome::Down), _) => ProbeResult::Failing {
                kind,
                grace_s: probe.termination_grace_period_seconds,
            },
            _ => continue,
        };
        if !report(result) {
            return;
        }
    }
}

/// The failure of an attempt, in the words that follow `Readiness probe` in its event.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProbeFailure {
    /// The container failed the check.
    #[error("failed: {0}")]
    Failed(String),
    /// The probe could not run.
    #[error("errored and resulted in unknown state: {0}")]
    Errored(String),
}

impl ProbeFailure {
    /// Returns the text without the words that classify it, for a hook, which fails whatever the cause.
    pub fn detail(&self) -> &str {
        let (Self::Failed(text) | Self::Errored(text)) = self;
        text
    }
}

/// Runs one attempt.
async fn run(target: &Target, probe: &Probe, kind: &str, timeout: Duration) -> Result<(), ProbeFailure> {
    let _unpaused = target.activity.read().await;
    if let Some(exec) = &probe.exec {
        let id = model::instance_id(&target.container.name, target.attempt);
        let command = env::probe_command(&target.container, exec.command.as_deref().unwrap_or_default())
            .map_err(|error| ProbeFailure::Errored(error.to_string()))?;
        let dirs = target.context.config.dirs.pod(&target.pod);
        let namespace = pod::namespace(&target.pod);
        let run = exec::run(
            &dirs,
            namespace,
            &target.handle,
            &id,
            command.clone(),
            MAX_OUTPUT_BYTES,
        );
        return match tokio::time::timeout(timeout, run).await {
            Err(_) => Err(ProbeFailure::Failed(format!(
                "command timed out: {:?} timed out after {}s",
                command.join(" "),
                timeout.as_secs()
            ))),
            Ok(Err(error)) => Err(ProbeFailure::Errored(chain(&error))),
            Ok(Ok((0, _))) => Ok(()),
            Ok(Ok((_, output))) => Err(ProbeFailure::Failed(
                String::from_utf8_lossy(&output).into_owned(),
            )),
        };
    }
    let client = Client::new(&target.context, &target.pod, target.ip);
    let endpoint = |host: &Option<String>, port: &IntOrString| {
        Endpoint::new(&target.container, host.as_deref(), port, target.ip)
            .map_err(|error| ProbeFailure::Errored(chain(&error)))
    };
    if let Some(action) = &probe.http_get {
        let endpoint = endpoint(&action.host, &action.port)?;
        let answer = request(&client, &endpoint, action, Caller::Probe, timeout).await?;
        return match answer.status().as_u16() {
            200..300 => Ok(()),
            300..400 => {
                let body = String::from_utf8_lossy(answer.body());
                let text = format!(
                    "{} probe warning: Probe terminated redirects, Response body: {body}",
                    title(kind)
                );
                let field = Some(pod::field_path(&target.container, &target.pod));
                target
                    .context
                    .node
                    .events
                    .pod(&target.pod, field, Severity::Warning, "ProbeWarning", text);
                Ok(())
            }
            status => Err(ProbeFailure::Failed(format!(
                "HTTP probe failed with statuscode: {status}"
            ))),
        };
    }
    if let Some(action) = &probe.tcp_socket {
        let endpoint = endpoint(&action.host, &action.port)?;
        return match tokio::time::timeout(timeout, client.connect(&endpoint)).await {
            Err(_) => Err(ProbeFailure::Failed(format!("dial tcp {endpoint}: i/o timeout"))),
            Ok(result) => result.map(drop),
        };
    }
    if let Some(action) = &probe.grpc {
        let port = IntOrString::Int(action.port);
        let endpoint = endpoint(&None, &port)?;
        return match tokio::time::timeout(timeout, grpc(&client, &endpoint, action)).await {
            Err(_) => Err(ProbeFailure::Failed(format!(
                "timeout: failed to connect service \"{endpoint}\" within {}s",
                timeout.as_secs()
            ))),
            Ok(result) => result,
        };
    }
    Ok(())
}

async fn grpc(client: &Client, endpoint: &Endpoint, action: &GRPCAction) -> Result<(), ProbeFailure> {
    let has_tls = action.mode.as_deref() == Some("TLS");
    let stream = client
        .open(endpoint, has_tls.then_some(connect::Tls::Http2))
        .await
        .map_err(|failure| match failure {
            ProbeFailure::Failed(text) => ProbeFailure::Failed(format!(
                "timeout: failed to connect service \"{endpoint}\": {text}"
            )),
            errored => errored,
        })?;
    check_health(stream, endpoint, action)
        .await
        .map_err(|error| ProbeFailure::Failed(chain(&error)))
}

/// The failure of a gRPC health check.
#[derive(Debug, thiserror::Error)]
enum HealthError {
    #[error(transparent)]
    Address(tonic::transport::Error),
    #[error("timeout: failed to connect service \"{endpoint}\"")]
    Connect {
        endpoint: Endpoint,
        source: tonic::transport::Error,
    },
    /// The status is not a `source`, because its text already has its cause.
    #[error("error: health rpc probe failed: {0}")]
    Rpc(Box<tonic::Status>),
    #[error("service unhealthy (responded with {0:?})")]
    NotServing(&'static str),
}

/// Calls the gRPC health service over an open connection.
async fn check_health(
    stream: connect::Stream,
    endpoint: &Endpoint,
    action: &GRPCAction,
) -> Result<(), HealthError> {
    use tonic_health::pb::{
        HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
    };

    let mut stream = Some(stream);
    let connector = tower::service_fn(move |_: ::http::Uri| {
        std::future::ready(stream.take().ok_or("the server closed the connection"))
    });
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{endpoint}"))
        .map_err(HealthError::Address)?
        .connect_with_connector(connector)
        .await
        .map_err(|source| HealthError::Connect {
            endpoint: endpoint.clone(),
            source,
        })?;
    let service = action.service.clone().unwrap_or_default();
    let answer = HealthClient::new(channel)
        .check(HealthCheckRequest { service })
        .await
        .map_err(|status| HealthError::Rpc(Box::new(status)))?;
    match answer.into_inner().status() {
        ServingStatus::Serving => Ok(()),
        other => Err(HealthError::NotServing(other.as_str_name())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the results of the first minute, with their milliseconds since the start. `at` gives the
    /// result of an attempt at each time.
    async fn results_for(
        kind: &'static str,
        probe: Value,
        at: impl Fn(u128) -> Result<(), ProbeFailure>,
    ) -> Vec<(u128, ProbeResult)> {
        results_after(kind, probe, Duration::ZERO, false, at).await
    }

    /// Like [`results_for`], for a container that has already been running for `ran`.
    async fn results_after(
        kind: &'static str,
        probe: Value,
        ran: Duration,
        is_woken: bool,
        at: impl Fn(u128) -> Result<(), ProbeFailure>,
    ) -> Vec<(u128, ProbeResult)> {
        let probe = serde_json::from_value(probe).expect("probe");
        let start = tokio::time::Instant::now();
        let results = parking_lot::Mutex::new(Vec::new());
        let attempt = || std::future::ready(at(start.elapsed().as_millis()));
        let report = |result| {
            results.lock().push((start.elapsed().as_millis(), result));
            true
        };
        let probing = follow(
            &probe,
            kind,
            ran,
            EarlyAttempts::new(kind, is_woken),
            attempt,
            report,
            |_, _| {},
        );
        let _ = tokio::time::timeout(Duration::from_secs(60), probing).await;
        results.into_inner()
    }

    fn up_from(ms: u128) -> impl Fn(u128) -> Result<(), ProbeFailure> {
        move |now| if now < ms { Err(failed()) } else { Ok(()) }
    }

    fn failed() -> ProbeFailure {
        ProbeFailure::Failed("refused".into())
    }

    fn is_failing((_, result): &(u128, ProbeResult)) -> bool {
        matches!(result, ProbeResult::Failing { .. })
    }

    #[tokio::test(start_paused = true)]
    async fn a_container_has_a_period_to_come_up_before_a_failure_counts() {
        let once = json!({"periodSeconds": 5, "failureThreshold": 1});
        for kind in ["liveness", "startup"] {
            let slow = results_for(kind, once.clone(), up_from(4_000)).await;
            assert!(!slow.iter().any(is_failing), "{kind}: {slow:?}");
            let dead = results_for(kind, once.clone(), |_| Err(failed())).await;
            let first = dead
                .iter()
                .find(|report| is_failing(report))
                .expect("given up on");
            assert_eq!(first.0, 5_000, "{kind}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_listens_a_moment_later_is_ready_at_once() {
        for (kind, result) in [
            ("readiness", ProbeResult::Ready(true)),
            ("startup", ProbeResult::Started),
        ] {
            let probe = json!({"initialDelaySeconds": 1});
            let results = results_for(kind, probe.clone(), up_from(1_200)).await;
            assert_eq!(results, [(1_350, result.clone())]);
            // The container's startup probe took long, or the container was adopted from an earlier agent.
            let results = results_after(kind, probe, Duration::from_secs(3600), false, up_from(200)).await;
            assert_eq!(results, [(350, result)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_woken_container_is_ready_soon_after_it_listens_and_its_initial_delay() {
        for (kind, result) in [
            ("readiness", ProbeResult::Ready(true)),
            ("startup", ProbeResult::Started),
        ] {
            for (delay, up, expected) in [
                (0, 5, 5..8),
                (0, 3_000, 3_000..3_200),
                (0, 12_000, 12_000..12_800),
                (2, 5, 2_000..2_001),
            ] {
                let probe = json!({"initialDelaySeconds": delay});
                let results = results_after(kind, probe, Duration::ZERO, true, up_from(up)).await;
                assert!(
                    results
                        .iter()
                        .any(|(at, reported)| expected.contains(at) && *reported == result),
                    "{results:?}"
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rapid_attempts_are_bounded_and_their_failures_do_not_count() {
        for (up, most) in [(u128::MAX, 180), (10, 70)] {
            let attempts = std::cell::Cell::new(0);
            let at = |now| {
                attempts.set(attempts.get() + 1);
                up_from(up)(now)
            };
            results_after("readiness", json!({"periodSeconds": 1}), Duration::ZERO, true, at).await;
            assert!(attempts.get() < most, "{attempts:?}");
        }
        let dead = results_after("startup", json!({}), Duration::ZERO, true, |_| Err(failed())).await;
        assert_eq!((dead.iter().position(is_failing), dead[3].0), (Some(3), 30_000));
    }

    #[test]
    fn a_probe_goes_to_the_pod_or_to_the_address_that_it_names() {
        let container: Container =
            serde_json::from_value(json!({"name": "a", "ports": [{"name": "web", "containerPort": 80}]}))
                .expect("container");
        let pod = IpAddr::from([10, 1, 0, 5]);
        let to = |host| Endpoint::new(&container, host, &IntOrString::String("web".into()), pod);
        for (host, ip) in [
            (None, "10.1.0.5"),
            (Some("web.example"), "web.example"),
            (Some("::1"), "[::1]"),
        ] {
            assert_eq!(to(host).map(|to| to.to_string()), Ok(format!("{ip}:80")));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_that_could_not_run_is_reported_and_does_not_count() {
        let errored = |_| Err(ProbeFailure::Errored("no such program".into()));
        let results = results_for("liveness", json!({"failureThreshold": 1}), errored).await;
        let text = "Liveness probe errored and resulted in unknown state: no such program";
        assert_eq!(results[0], (10_000, ProbeResult::Unhealthy(text.into())));
        assert!(!results.iter().any(is_failing), "{results:?}");
    }
}
