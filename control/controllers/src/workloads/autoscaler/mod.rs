//! HorizontalPodAutoscalers: scales any object with a `scale` subresource to its metrics.
//!
//! Every period, `target` reads the scale and `metrics` the metrics. `plan` decides, from the replicas that
//! each metric proposes (`replicas`) and the limits of `spec.behavior` (`behavior`). As in Kubernetes, the
//! history of recommendations is only in memory: a new leader starts from the current replicas, and waits a
//! whole stabilization window before it scales down.

mod behavior;
mod error;
mod metrics;
mod plan;
mod replicas;
mod status;
mod target;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::api::{
    autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus},
    core::v1::Pod,
};
use parking_lot::Mutex;
use serde_json::json;
use skiff_resources::selector::LabelSelector;

use crate::{
    machinery::{
        self, Client, Error, Key, Object, Outcome, Queue, Worker,
        cache::Cache,
        client::{api_error, conversion, difference},
        resource_of,
    },
    network::sleep,
};
use behavior::History;
use plan::{Measurement, ObservedState};
use status::{Failure, Report};
use target::{Scale, Target};

const PERIOD: Duration = Duration::from_secs(15);
/// A reconcile mostly waits for metrics.
const PARALLEL: usize = 128;
/// The most concurrent reconciles of one namespace, because a metrics adapter that hangs holds a worker until
/// the request times out.
const PARALLEL_PER_NAMESPACE: usize = 8;

pub struct Controller {
    client: Client,
    /// Not among the shared caches, so that nothing is watched while this controller is disabled.
    autoscalers: Cache<HorizontalPodAutoscaler>,
    queue: Arc<Queue<Key>>,
    /// By namespace, then by name.
    states: Mutex<HashMap<String, HashMap<String, State>>>,
}

/// The state that an autoscaler keeps between periods.
#[derive(Default)]
struct State {
    uid: String,
    history: History,
    selector: Option<LabelSelector>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.autoscalers.keys();
        let process = async {
            self.autoscalers.synced().await;
            worker
                .process(&self.queue, PARALLEL, all, |key| self.reconcile(key))
                .await;
        };
        tokio::join!(self.autoscalers.feed(&self.client.api), process);
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::<Key>::with_namespace_limit(PARALLEL_PER_NAMESPACE));
        let changed = queue.clone();
        let autoscalers = Cache::<HorizontalPodAutoscaler>::default();
        autoscalers.listen(move |old, new| {
            // A change of the status, which has new metrics every time, must not start the next period.
            let is_same = old
                .zip(new)
                .is_some_and(|(old, new)| old.uid() == new.uid() && old.spec == new.spec);
            if !is_same && let Some(autoscaler) = new.or(old) {
                changed.add(autoscaler.key());
            }
        });
        Self {
            client,
            autoscalers,
            queue,
            states: Mutex::default(),
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let Some(autoscaler) = self.autoscalers.get_key(&key) else {
            self.states.lock().retain(|namespace, states| {
                if *namespace == key.namespace {
                    states.remove(&key.name);
                }
                !states.is_empty()
            });
            return Ok(None);
        };
        let report = self.autoscale(&autoscaler).await;
        for (kind, reason, message) in report.events {
            self.client.event(&*autoscaler, kind, reason, message);
        }
        self.write_status(&autoscaler, &report.status).await?;
        Ok(Some(PERIOD))
    }

    /// Has no resourceVersion precondition: an edit while the metrics were read would lose the record of a
    /// rescale.
    async fn write_status(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        status: &HorizontalPodAutoscalerStatus,
    ) -> Result<(), Error> {
        let Some(changes) = difference(&json!(autoscaler.status), &json!(status)) else {
            return Ok(());
        };
        let patch = json!({"metadata": {"uid": autoscaler.uid()}, "status": changes});
        let namespace = autoscaler.namespace();
        let name = autoscaler.name();
        let resource = resource_of::<HorizontalPodAutoscaler>();
        let patched = self.client.api.patch(resource, namespace, name, "status", &patch);
        match patched.await {
            Ok(written) => {
                let cached = self.autoscalers.written_json(written);
                cached.map(drop).map_err(conversion::<HorizontalPodAutoscaler>)
            }
            Err(error) if error.code == 404 => Ok(()),
            Err(error) => Err(api_error("patch", resource, namespace, name)(error)),
        }
    }

    /// Runs one period, and returns the status and events to write.
    async fn autoscale(&self, autoscaler: &HorizontalPodAutoscaler) -> Report {
        let (target, scale) = match Target::read(&self.client, autoscaler).await {
            Ok(found) => found,
            Err(error) => {
                self.with_state(autoscaler, |state| state.selector = None);
                let mut report = Report::new(autoscaler, self.client.now());
                report.scale_unreadable(&error);
                return report;
            }
        };
        let measured = self.measure(autoscaler, &scale).await;
        let raised = measured
            .as_ref()
            .ok()
            .and_then(|measured| self.leaving_zero_to_sleep(autoscaler, &measured.pods));
        let observed = ObservedState {
            autoscaler: raised.as_ref().unwrap_or(autoscaler),
            scale: &scale,
            measured,
        };
        let now = self.client.now();
        let mut plan = self.with_state(autoscaler, |state| plan::plan(observed, &mut state.history, now));
        let Some(rescale) = plan.rescale else {
            return plan.report;
        };
        match target.rescale(&self.client, &scale, rescale.replicas).await {
            Ok(()) => {
                let change = rescale.replicas - scale.desired;
                self.with_state(autoscaler, |state| {
                    state.history.scaled(change, self.client.now())
                });
                plan.report.rescaled(&rescale);
            }
            Err(error) => plan.report.rescale_failed(&rescale, &error),
        }
        plan.report
    }

    /// Returns the autoscaler with `minReplicas: 0` raised to 1 if a Service of its pods can sleep, because
    /// connections only wake what sleep has scaled to zero.
    fn leaving_zero_to_sleep(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        pods: &[Arc<Pod>],
    ) -> Option<HorizontalPodAutoscaler> {
        if autoscaler.spec.min_replicas != Some(0) {
            return None;
        }
        let pod = pods.first()?;
        let services = sleep::service::selecting(&self.client.caches, pod.namespace(), pod.labels());
        services
            .iter()
            .find_map(|service| sleep::service::sleep_after(service))?;
        let mut raised = autoscaler.clone();
        raised.spec.min_replicas = Some(1);
        Some(raised)
    }

    /// Selects the target's pods and fetches the metrics, unless the replicas alone decide.
    async fn measure(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
    ) -> Result<Measurement, Failure> {
        let selector = parse_selector(&scale.selector);
        self.with_state(autoscaler, |state| state.selector = selector.clone().ok());
        if !plan::needs_metrics(autoscaler, scale) {
            return Ok(Measurement::default());
        }
        let selector = selector?;
        let pods = self
            .client
            .caches
            .pods
            .labelled(autoscaler.namespace(), |labels| {
                selector.matches_with(|key| labels.get(key).map(String::as_str))
            });
        let conflicts = self.conflicting_autoscalers(autoscaler, &pods);
        if !conflicts.is_empty() {
            let message = format!(
                "the pods that match {selector} also belong to the targets of other autoscalers: {}",
                conflicts.join(", ")
            );
            return Err(Failure::new("AmbiguousSelector", message));
        }
        let readings = metrics::read_all(&self.client, autoscaler, &scale.selector).await;
        Ok(Measurement { pods, readings })
    }

    /// The names of the other autoscalers whose targets select any of these pods.
    fn conflicting_autoscalers(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        pods: &[Arc<Pod>],
    ) -> Vec<String> {
        let selects = |selector: &LabelSelector| {
            pods.iter()
                .any(|pod| selector.matches_with(|key| pod.labels().get(key).map(String::as_str)))
        };
        let states = self.states.lock();
        let others = states.get(autoscaler.namespace()).into_iter().flatten();
        let mut names: Vec<String> = others
            .filter(|(name, state)| {
                *name != autoscaler.name() && state.selector.as_ref().is_some_and(selects)
            })
            .map(|(name, _)| name.clone())
            .collect();
        names.sort();
        names
    }

    fn with_state<T>(&self, autoscaler: &HorizontalPodAutoscaler, work: impl FnOnce(&mut State) -> T) -> T {
        let mut states = self.states.lock();
        let states = states.entry(autoscaler.namespace().to_owned()).or_default();
        let state = states.entry(autoscaler.name().to_owned()).or_default();
        if state.uid != autoscaler.uid() {
            *state = State {
                uid: autoscaler.uid().to_owned(),
                ..State::default()
            };
        }
        work(state)
    }
}

fn parse_selector(text: &str) -> Result<LabelSelector, Failure> {
    let invalid = |why: &str| Failure::new("InvalidSelector", format!("the target's scale {why}"));
    match LabelSelector::parse(text) {
        Ok(selector) if selector.is_everything() => Err(invalid(
            "has no selector; a custom resource needs labelSelectorPath in its scale subresource",
        )),
        Ok(selector) => Ok(selector),
        Err(error) => Err(invalid(&format!("has an invalid selector: {}", error.0))),
    }
}
