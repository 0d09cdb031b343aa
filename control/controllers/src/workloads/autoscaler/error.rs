//! The reasons why an autoscaler cannot read or scale its target, or use a metric. Their texts go into
//! conditions and events.

use crate::ApiError;

#[derive(Debug, thiserror::Error)]
pub enum AutoscaleError {
    #[error("{}", .0.message)]
    Api(ApiError),
    #[error("no matches for kind {kind:?} in group {group:?}")]
    UnknownKind { kind: String, group: String },
    #[error("{0} is not namespaced")]
    NotNamespaced(String),
    #[error("{0} has no scale subresource")]
    NoScale(String),
    #[error("the replicas were changed in the meantime")]
    ReplicasChanged,
    #[error("the metric of type {0:?} has no source")]
    NoSource(String),
    #[error("invalid metric selector: {0}")]
    InvalidSelector(String),
    #[error("the metrics API returned a value that is not a quantity")]
    NotAQuantity,
    #[error("the metrics API returned no value")]
    NoValue,
    #[error("the value does not fit the type of the metric")]
    WrongType,
    #[error("no ready pod of the target has this metric")]
    NoSample,
    #[error("the requests of the pods are zero")]
    ZeroRequests,
    #[error("the target has no ready pod")]
    NoReadyPod,
    #[error("the metric has no positive target")]
    NoTarget,
    #[error("missing request for {resource} in container {container} of pod {pod}")]
    NoRequest {
        resource: String,
        container: String,
        pod: String,
    },
    #[error("pod {pod} has no container {container}")]
    NoContainer { pod: String, container: String },
    /// Another of these errors, after a phrase that names its metric.
    #[error("{0}: {1}")]
    OfMetric(String, Box<Self>),
}
