//! The status and events of one period. Condition types and reasons are those of Kubernetes.

use jiff::Timestamp;
use k8s_openapi::{
    api::autoscaling::v2::{
        ContainerResourceMetricStatus, ExternalMetricStatus, HorizontalPodAutoscaler,
        HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus, MetricStatus, MetricValueStatus,
        ObjectMetricStatus, PodsMetricStatus, ResourceMetricStatus,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};

use super::{error::AutoscaleError, metrics::Source, plan::Rescale};
use crate::machinery::{Severity, seconds};

pub const ABLE_TO_SCALE: &str = "AbleToScale";
pub const SCALING_ACTIVE: &str = "ScalingActive";
pub const SCALING_LIMITED: &str = "ScalingLimited";
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// Why no replicas can be computed.
#[derive(Clone, Debug)]
pub struct Failure {
    pub reason: &'static str,
    pub message: String,
    /// The message of the `FailedComputeMetricsReplicas` event.
    pub summary: String,
}

impl Failure {
    pub fn new(reason: &'static str, message: String) -> Self {
        Self {
            reason,
            summary: message.clone(),
            message,
        }
    }
}

/// The status and events to write at the end of a period.
pub struct Report {
    pub status: HorizontalPodAutoscalerStatus,
    pub events: Vec<(Severity, &'static str, String)>,
    previous: Vec<HorizontalPodAutoscalerCondition>,
    now: Time,
}

impl Report {
    pub fn new(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let mut status = autoscaler.status.clone().unwrap_or_default();
        status.observed_generation = autoscaler.metadata.generation;
        Self {
            previous: status.conditions.clone().unwrap_or_default(),
            status,
            events: Vec::new(),
            now: seconds(now),
        }
    }

    pub fn set_condition(&mut self, type_: &str, holds: bool, reason: &str, message: impl Into<String>) {
        let status = if holds { "True" } else { "False" };
        let unchanged = self
            .previous
            .iter()
            .find(|old| old.type_ == type_ && old.status == status);
        let since = unchanged.and_then(|old| old.last_transition_time.clone());
        let condition = HorizontalPodAutoscalerCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.into()),
            last_transition_time: Some(since.unwrap_or_else(|| self.now.clone())),
            observed_generation: None,
        };
        let conditions = self.status.conditions.get_or_insert_default();
        match conditions.iter_mut().find(|old| old.type_ == type_) {
            Some(old) => *old = condition,
            None => conditions.push(condition),
        }
    }

    pub fn warn(&mut self, reason: &'static str, message: String) {
        self.events.push((Severity::Warning, reason, message));
    }

    pub fn scale_unreadable(&mut self, error: &AutoscaleError) {
        let message = format!("the HPA controller was unable to get the target's current scale: {error}");
        self.set_condition(ABLE_TO_SCALE, false, "FailedGetScale", message);
        self.warn("FailedGetScale", error.to_string());
    }

    pub fn rescaled(&mut self, rescale: &Rescale) {
        let message = format!(
            "the HPA controller was able to update the target scale to {}",
            rescale.replicas
        );
        self.set_condition(ABLE_TO_SCALE, true, "SucceededRescale", message);
        self.events
            .push((Severity::Normal, "SuccessfulRescale", rescale.to_string()));
        if rescale.replicas == 0 {
            self.set_condition(
                SCALED_TO_ZERO,
                true,
                SCALED_TO_ZERO,
                "the HPA controller scaled the workload to zero",
            );
        } else {
            self.clear_scaled_to_zero();
        }
        self.status.desired_replicas = rescale.replicas;
        self.status.last_scale_time = Some(self.now.clone());
    }

    pub fn clear_scaled_to_zero(&mut self) {
        if self.previous.iter().any(|old| old.type_ == SCALED_TO_ZERO) {
            self.set_condition(
                SCALED_TO_ZERO,
                false,
                "NotScaledToZero",
                "the HPA controller did not scale the workload to zero",
            );
        }
    }

    pub fn rescale_failed(&mut self, rescale: &Rescale, error: &AutoscaleError) {
        let message = format!("the HPA controller was unable to update the target scale: {error}");
        self.set_condition(ABLE_TO_SCALE, false, "FailedUpdateScale", message);
        self.warn("FailedRescale", format!("{rescale}; error: {error}"));
    }
}

pub fn has_scaled_to_zero(autoscaler: &HorizontalPodAutoscaler) -> bool {
    let mut conditions = autoscaler
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == SCALED_TO_ZERO && condition.status == "True")
}

/// The reason for a metric of this type that could not be read or used.
pub fn failure_reason(type_: &str) -> &'static str {
    match type_ {
        "Resource" => "FailedGetResourceMetric",
        "ContainerResource" => "FailedGetContainerResourceMetric",
        "Pods" => "FailedGetPodsMetric",
        "Object" => "FailedGetObjectMetric",
        "External" => "FailedGetExternalMetric",
        _ => "InvalidMetricSourceType",
    }
}

/// An entry of `status.currentMetrics`.
pub fn metric_status(type_: &str, source: Source<'_>, current: MetricValueStatus) -> MetricStatus {
    let mut status = MetricStatus {
        type_: type_.to_owned(),
        ..MetricStatus::default()
    };
    match source {
        Source::Resource {
            name,
            container: None,
            ..
        } => {
            status.resource = Some(ResourceMetricStatus {
                name: name.to_owned(),
                current,
            });
        }
        Source::Resource {
            name,
            container: Some(container),
            ..
        } => {
            let name = name.to_owned();
            let container = container.to_owned();
            status.container_resource = Some(ContainerResourceMetricStatus {
                name,
                container,
                current,
            });
        }
        Source::Pods(source) => {
            let metric = source.metric.clone();
            status.pods = Some(PodsMetricStatus { metric, current });
        }
        Source::Object(source) => {
            let metric = source.metric.clone();
            let described_object = source.described_object.clone();
            status.object = Some(ObjectMetricStatus {
                metric,
                described_object,
                current,
            });
        }
        Source::External(source) => {
            let metric = source.metric.clone();
            status.external = Some(ExternalMetricStatus { metric, current });
        }
    }
    status
}
