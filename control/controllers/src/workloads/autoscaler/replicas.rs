//! The replicas that one metric proposes. Source: "Algorithm details" in Kubernetes' Horizontal Pod
//! Autoscaling guide.

use std::{collections::HashMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerSpec, MetricTarget, MetricValueStatus},
        core::v1::{Pod, ResourceRequirements},
    },
    apimachinery::pkg::api::resource::Quantity as ApiQuantity,
};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_resources::quantity::Quantity;

use super::{
    error::AutoscaleError,
    metrics::{PodSample, Reading, Source},
    target::Scale,
};
use crate::machinery::{Object, pods};

const DEFAULT_TOLERANCE: f64 = 0.1;
/// For this long after its start, a pod's CPU usage counts only if it was measured entirely while the pod was
/// ready.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_mins(5);
/// A pod that has been unready since this soon after its start has never been ready.
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// The replicas for one metric, and its value for the status.
pub struct Proposal {
    pub replicas: i32,
    pub current: MetricValueStatus,
}

/// Everything that a proposal depends on, apart from its metric.
pub struct Calculator<'a> {
    pub spec: &'a HorizontalPodAutoscalerSpec,
    pub scale: &'a Scale,
    pub pods: &'a [Arc<Pod>],
    pub now: Timestamp,
}

/// The sums over a set of pods, in thousandths.
#[derive(Clone, Copy, Default)]
struct Sum {
    pods: i32,
    usage: f64,
    /// The requests for a utilization target; otherwise the number of pods.
    weight: f64,
}

impl Sum {
    fn add(&mut self, usage: f64, weight: f64) {
        self.pods += 1;
        self.usage += usage;
        self.weight += weight;
    }

    /// Adds pods that are assumed to use `level` per weight.
    fn assume(&mut self, others: Self, level: f64) {
        self.pods += others.pods;
        self.usage += others.weight * level;
        self.weight += others.weight;
    }

    /// The average, or the utilization in percent. Rounded down, as the status shows it.
    fn level(self, scale: f64) -> f64 {
        (self.usage * scale / self.weight).floor()
    }
}

impl Calculator<'_> {
    pub fn propose(&self, source: Source<'_>, reading: &Reading) -> Result<Proposal, AutoscaleError> {
        match (source, reading) {
            (
                Source::Resource {
                    name,
                    container,
                    target,
                },
                Reading::PerPod(samples),
            ) => self.per_pod(samples, target, Some((name, container))),
            (Source::Pods(source), Reading::PerPod(samples)) => self.per_pod(samples, &source.target, None),
            (Source::Object(source), Reading::Total(total)) => self.total(*total, &source.target),
            (Source::External(source), Reading::Total(total)) => self.total(*total, &source.target),
            _ => Err(AutoscaleError::WrongType),
        }
    }

    /// Whether a ratio of current to target value is too close to 1 to act on.
    fn is_tolerated(&self, ratio: f64) -> bool {
        let tolerance = |rules: Option<&HPAScalingRules>| {
            // The API server has validated the tolerance.
            let quantity = rules.and_then(|rules| rules.tolerance.as_ref()?.0.parse::<Quantity>().ok());
            quantity.map_or(DEFAULT_TOLERANCE, |quantity| quantity.ratio(Quantity::units(1)))
        };
        let behavior = self.spec.behavior.as_ref();
        let down = tolerance(behavior.and_then(|behavior| behavior.scale_down.as_ref()));
        let up = tolerance(behavior.and_then(|behavior| behavior.scale_up.as_ref()));
        (1.0 - down..=1.0 + up).contains(&ratio)
    }

    /// For a metric with a value per pod. `resource` is the name and container of a resource metric.
    fn per_pod(
        &self,
        samples: &HashMap<String, PodSample>,
        target: &MetricTarget,
        resource: Option<(&str, Option<&str>)>,
    ) -> Result<Proposal, AutoscaleError> {
        let requested = if target.average_value.is_none() {
            resource
        } else {
            None
        };
        let (goal, scale) = match (requested, target.average_utilization) {
            (Some(_), Some(percent @ 1..)) => (f64::from(percent), 100.0),
            _ => (positive(target.average_value.as_ref())?, 1.0),
        };
        let is_cpu = resource.is_some_and(|(name, _)| name == "cpu");
        let mut ready = Sum::default();
        let mut unready = Sum::default();
        let mut missing = Sum::default();
        let live = self
            .pods
            .iter()
            .filter(|pod| !pod.is_terminating() && pod.phase() != "Failed");
        for pod in live {
            let weight = requested.map_or(Ok(1.0), |(name, container)| request(pod, name, container))?;
            match samples.get(pod.name()) {
                _ if pod.phase() == "Pending" => unready.add(0.0, weight),
                None => missing.add(0.0, weight),
                Some(sample) if is_cpu && self.is_starting(pod, sample) => unready.add(0.0, weight),
                Some(sample) => ready.add(sample.value as f64, weight),
            }
        }
        if ready.pods == 0 {
            return Err(AutoscaleError::NoSample);
        }
        if ready.weight <= 0.0 {
            return Err(AutoscaleError::ZeroRequests);
        }
        let current = MetricValueStatus {
            average_utilization: requested.map(|_| ready.level(scale) as i32),
            average_value: Some(quantity(ready.usage / f64::from(ready.pods))),
            value: None,
        };

        // The pods without a usable value are assumed to argue against the change.
        let ratio = ready.level(scale) / goal;
        let mut all = ready;
        if ratio > 1.0 {
            all.assume(missing, 0.0);
            all.assume(unready, 0.0);
        } else if ratio < 1.0 {
            let busy = if requested.is_some() {
                goal.max(100.0)
            } else {
                goal
            };
            all.assume(missing, busy / scale);
        }
        let damped = all.level(scale) / goal;
        let now = self.scale.desired;
        let wanted = ceil(all.level(scale) * f64::from(all.pods) / goal);
        let replicas = if self.is_tolerated(damped) || (ratio > 1.0) != (damped > 1.0) {
            now
        } else if damped > 1.0 {
            // The number of pods can differ from the replicas, as in a rollout. That must not reverse the
            // direction.
            wanted.max(now)
        } else {
            wanted.min(now)
        };
        Ok(Proposal { replicas, current })
    }

    /// Whether a pod's CPU usage may be that of its start-up.
    fn is_starting(&self, pod: &Pod, sample: &PodSample) -> bool {
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let (Some(started), Some(changed)) = (started, pods::readiness_changed_at(pod)) else {
            return true;
        };
        if self.now.duration_since(started.0) < CPU_INITIALIZATION {
            !pod.is_ready() || sample.since < changed
        } else {
            !pod.is_ready() && changed.duration_since(started.0) < INITIAL_READINESS_DELAY
        }
    }

    /// For a metric with one value for the whole workload.
    fn total(&self, total: i64, target: &MetricTarget) -> Result<Proposal, AutoscaleError> {
        let total = total as f64;
        let mut current = MetricValueStatus::default();
        let is_average = match target.type_.as_str() {
            "AverageValue" => target.average_value.is_some(),
            _ => target.value.is_none(),
        };
        let is_off = self.scale.desired == 0;
        let (ratio, wanted) = if is_average {
            let goal = positive(target.average_value.as_ref())?;
            let pods = f64::from(self.scale.actual.max(1));
            current.average_value = Some(quantity((total / pods).ceil()));
            // The extra pods of a rollout must not move the ratio out of the tolerance.
            (total / (goal * f64::from(self.scale.desired)), total / goal)
        } else {
            let goal = positive(target.value.as_ref())?;
            let is_serving =
                |pod: &&Arc<Pod>| pod.phase() == "Running" && pod.is_ready() && !pod.is_terminating();
            let ready = if is_off {
                1
            } else {
                self.pods.iter().filter(is_serving).count()
            };
            if ready == 0 && total > 0.0 {
                return Err(AutoscaleError::NoReadyPod);
            }
            current.value = Some(quantity(total));
            (total / goal, total * ready as f64 / goal)
        };
        let replicas = if self.is_tolerated(ratio) && !is_off {
            self.scale.desired
        } else {
            ceil(wanted)
        };
        Ok(Proposal { replicas, current })
    }
}

/// The cast saturates.
fn ceil(replicas: f64) -> i32 {
    (replicas.ceil() as i32).max(0)
}

fn quantity(milli: f64) -> ApiQuantity {
    ApiQuantity(Quantity::milli(milli as i64).to_string())
}

fn milli(quantity: &ApiQuantity) -> Option<f64> {
    Some(quantity.0.parse::<Quantity>().ok()?.to_milli() as f64)
}

fn positive(target: Option<&ApiQuantity>) -> Result<f64, AutoscaleError> {
    let target = target.and_then(milli).filter(|target| *target > 0.0);
    target.ok_or(AutoscaleError::NoTarget)
}

/// The request of one container, or of the whole pod with its sidecars, in thousandths.
fn request(pod: &Pod, resource: &str, only: Option<&str>) -> Result<f64, AutoscaleError> {
    let requested = |resources: &Option<ResourceRequirements>| {
        milli(resources.as_ref()?.requests.as_ref()?.get(resource)?)
    };
    let Some(spec) = &pod.spec else {
        return Ok(0.0);
    };
    if let (None, Some(of_pod)) = (only, requested(&spec.resources)) {
        return Ok(of_pod);
    }
    let mut total = None;
    for container in pod.long_running_containers() {
        if only.is_none_or(|name| name == container.name) {
            let missing = || AutoscaleError::NoRequest {
                resource: resource.into(),
                container: container.name.clone(),
                pod: pod.name().into(),
            };
            *total.get_or_insert(0.0) += requested(&container.resources).ok_or_else(missing)?;
        }
    }
    total.ok_or_else(|| AutoscaleError::NoContainer {
        pod: pod.name().into(),
        container: only.unwrap_or_default().into(),
    })
}
