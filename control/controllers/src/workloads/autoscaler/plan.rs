//! The decision of one period, as a function of the observed state, the history and the time.

use std::{fmt, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::{
    autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, MetricStatus},
    core::v1::Pod,
};

use super::{
    behavior::History,
    error::AutoscaleError,
    metrics::{Reading, Source},
    replicas::Calculator,
    status::{self, ABLE_TO_SCALE, Failure, Report, SCALING_ACTIVE, SCALING_LIMITED},
    target::Scale,
};

pub struct ObservedState<'a> {
    pub autoscaler: &'a HorizontalPodAutoscaler,
    pub scale: &'a Scale,
    /// Unused unless [`needs_metrics`].
    pub measured: Result<Measurement, Failure>,
}

#[derive(Default)]
pub struct Measurement {
    pub pods: Vec<Arc<Pod>>,
    /// One for each entry of `spec.metrics`.
    pub readings: Vec<Result<Reading, AutoscaleError>>,
}

pub struct Plan {
    pub rescale: Option<Rescale>,
    pub report: Report,
}

pub struct Rescale {
    pub replicas: i32,
    reason: String,
}

impl fmt::Display for Rescale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "New size: {}; reason: {}", self.replicas, self.reason)
    }
}

fn min_replicas(spec: &HorizontalPodAutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

/// Whether the target has no replicas, and it was not the autoscaler that removed them.
fn is_disabled(autoscaler: &HorizontalPodAutoscaler, scale: &Scale) -> bool {
    scale.desired == 0 && !status::has_scaled_to_zero(autoscaler)
}

/// Whether the replicas are within the limits, so that the metrics decide.
pub fn needs_metrics(autoscaler: &HorizontalPodAutoscaler, scale: &Scale) -> bool {
    let limits = min_replicas(&autoscaler.spec)..=autoscaler.spec.max_replicas;
    limits.contains(&scale.desired) && !is_disabled(autoscaler, scale)
}

pub fn plan(observed: ObservedState<'_>, history: &mut History, now: Timestamp) -> Plan {
    let ObservedState {
        autoscaler,
        scale,
        measured,
    } = observed;
    let spec = &autoscaler.spec;
    let current = scale.desired;
    let mut report = Report::new(autoscaler, now);
    report.set_condition(
        ABLE_TO_SCALE,
        true,
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale",
    );
    report.status.current_replicas = Some(current).filter(|replicas| *replicas != 0);
    report.status.current_metrics = None;
    if current > 0 {
        report.clear_scaled_to_zero();
    }
    history.begin(current, now);

    let decision = if needs_metrics(autoscaler, scale) {
        let recommendation = match measured {
            Ok(Measurement { pods, readings }) => {
                let calculator = Calculator {
                    spec,
                    scale,
                    pods: &pods,
                    now,
                };
                recommend(&calculator, readings, &mut report)
            }
            Err(failure) => {
                report.warn(failure.reason, failure.message.clone());
                Err(failure)
            }
        };
        match recommendation {
            Ok((recommended, metric)) => {
                let replicas = normalize(spec, current, recommended, history, now, &mut report);
                let reason = if replicas > current {
                    format!("{metric} above target")
                } else {
                    "All metrics below target".to_owned()
                };
                Some(Rescale { replicas, reason })
            }
            Err(failure) => {
                report.set_condition(SCALING_ACTIVE, false, failure.reason, failure.message);
                report.warn("FailedComputeMetricsReplicas", failure.summary);
                return Plan {
                    rescale: None,
                    report,
                };
            }
        }
    } else if is_disabled(autoscaler, scale) {
        let message = "scaling is disabled since the replica count of the target is zero";
        report.set_condition(SCALING_ACTIVE, false, "ScalingDisabled", message);
        None
    } else {
        let (replicas, side) = if current > spec.max_replicas {
            (spec.max_replicas, "above Spec.MaxReplicas")
        } else {
            (min_replicas(spec), "below Spec.MinReplicas")
        };
        let reason = format!("Current number of replicas {side}");
        Some(Rescale { replicas, reason })
    };
    // Raised to the new size only once the target has taken it.
    report.status.desired_replicas = current;
    let rescale = decision.filter(|rescale| rescale.replicas != current);
    Plan { rescale, report }
}

/// Returns the highest proposal and the name of its metric.
fn recommend(
    calculator: &Calculator<'_>,
    readings: Vec<Result<Reading, AutoscaleError>>,
    report: &mut Report,
) -> Result<(i32, String), Failure> {
    let mut highest = None::<(i32, String)>;
    let mut failures = Vec::new();
    for (spec, reading) in calculator.spec.metrics.iter().flatten().zip(readings) {
        let proposed = Source::from_spec(spec).and_then(|source| {
            let proposal = reading.and_then(|reading| calculator.propose(source, &reading));
            Ok((source, proposal.map_err(|error| source.explain(error))?))
        });
        // Clients pair the statuses with the metrics by position, so a failed one keeps its place.
        let status = match proposed {
            Ok((source, proposal)) => {
                if highest
                    .as_ref()
                    .is_none_or(|(replicas, _)| proposal.replicas > *replicas)
                {
                    highest = Some((proposal.replicas, source.describe()));
                }
                status::metric_status(&spec.type_, source, proposal.current)
            }
            Err(error) => {
                let reason = status::failure_reason(&spec.type_);
                report.warn(reason, error.to_string());
                let label = Source::from_spec(spec).map(Source::label).unwrap_or_default();
                failures.push((reason, label, error));
                MetricStatus::default()
            }
        };
        report.status.current_metrics.get_or_insert_default().push(status);
    }
    let invalid = failures.len();
    let all = calculator.spec.metrics.iter().flatten().count();
    let first_failure = failures.first().map(|(reason, label, error)| {
        let first = format!("failed to get {label} metric value: {error}");
        Failure {
            reason,
            message: format!("the HPA was unable to compute the replica count: {error}"),
            summary: format!("invalid metrics ({invalid} invalid out of {all}), first error is: {first}"),
        }
    });
    match (highest, first_failure) {
        // The metric that failed might need the replicas.
        (Some((replicas, _)), Some(failure)) if replicas < calculator.scale.desired => Err(failure),
        (Some((replicas, metric)), _) => {
            let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
            report.set_condition(SCALING_ACTIVE, true, "ValidMetricFound", message);
            Ok((replicas, metric))
        }
        (None, Some(failure)) => Err(failure),
        (None, None) => Err(Failure::new(
            "InvalidMetricSourceType",
            "spec.metrics is empty".to_owned(),
        )),
    }
}

/// Applies the stabilization windows, the policies and the limits to a recommendation.
fn normalize(
    spec: &HorizontalPodAutoscalerSpec,
    current: i32,
    recommended: i32,
    history: &mut History,
    now: Timestamp,
    report: &mut Report,
) -> i32 {
    let stable = history.stabilize(spec, current, recommended, now);
    let (reason, message) = match stable.cmp(&recommended) {
        std::cmp::Ordering::Equal => ("ReadyForNewScale", "recommended size matches current size"),
        std::cmp::Ordering::Less => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        std::cmp::Ordering::Greater => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
    };
    report.set_condition(ABLE_TO_SCALE, true, reason, message);

    let min = min_replicas(spec);
    let max = spec.max_replicas;
    let floor = history.floor(spec, current, now);
    let ceiling = history.ceiling(spec, current, now);
    let (replicas, reason, message) = if stable > ceiling && ceiling < max {
        (
            ceiling,
            "ScaleUpLimit",
            "the desired replica count is increasing faster than the maximum scale rate",
        )
    } else if stable > max {
        (
            max,
            "TooManyReplicas",
            "the desired replica count is more than the maximum replica count",
        )
    } else if stable < floor && floor > min {
        (
            floor,
            "ScaleDownLimit",
            "the desired replica count is decreasing faster than the maximum scale rate",
        )
    } else if stable < min {
        (
            min,
            "TooFewReplicas",
            "the desired replica count is less than the minimum replica count",
        )
    } else {
        (
            stable,
            "DesiredWithinRange",
            "the desired count is within the acceptable range",
        )
    };
    report.set_condition(SCALING_LIMITED, replicas != stable, reason, message);
    replicas
}
