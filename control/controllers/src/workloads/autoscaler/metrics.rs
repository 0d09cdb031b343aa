//! Fetches the values of an autoscaler's metrics from the resource, custom and external metrics APIs.

use std::collections::HashMap;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricSource, HorizontalPodAutoscaler, MetricIdentifier, MetricSpec, MetricTarget,
    ObjectMetricSource, PodsMetricSource,
};
use serde_json::Value;
use skiff_resources::{
    quantity::Quantity,
    selector::LabelSelector,
    value::{list, text},
};

use super::{error::AutoscaleError, target};
use crate::machinery::{Client, Object};

const RESOURCE_GROUP: &str = "metrics.k8s.io";
const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";
const EXTERNAL_GROUP: &str = "external.metrics.k8s.io";

/// An entry of `spec.metrics`.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// Resource, or with a container ContainerResource.
    Resource {
        name: &'a str,
        container: Option<&'a str>,
        target: &'a MetricTarget,
    },
    Pods(&'a PodsMetricSource),
    Object(&'a ObjectMetricSource),
    External(&'a ExternalMetricSource),
}

impl<'a> Source<'a> {
    pub fn from_spec(spec: &'a MetricSpec) -> Result<Self, AutoscaleError> {
        let source = match spec.type_.as_str() {
            "Resource" => spec.resource.as_ref().map(|source| Self::Resource {
                name: &source.name,
                container: None,
                target: &source.target,
            }),
            "ContainerResource" => spec.container_resource.as_ref().map(|source| Self::Resource {
                name: &source.name,
                container: Some(&source.container),
                target: &source.target,
            }),
            "Pods" => spec.pods.as_ref().map(Self::Pods),
            "Object" => spec.object.as_ref().map(Self::Object),
            "External" => spec.external.as_ref().map(Self::External),
            _ => None,
        };
        source.ok_or_else(|| AutoscaleError::NoSource(spec.type_.clone()))
    }

    /// Adds the metric's name to the reason why it has no value.
    pub fn explain(self, error: AutoscaleError) -> AutoscaleError {
        let phrase = match self {
            Self::Resource { name, target, .. } => {
                let measure = if target.average_value.is_some() {
                    "usage"
                } else {
                    "utilization"
                };
                format!("failed to get {name} {measure}")
            }
            Self::Pods(PodsMetricSource { metric, .. }) | Self::Object(ObjectMetricSource { metric, .. }) => {
                format!("unable to get metric {}", metric.name)
            }
            Self::External(source) => format!("unable to get external metric {}", source.metric.name),
        };
        AutoscaleError::OfMetric(phrase, error.into())
    }

    /// Names the metric in the summary of failures.
    pub fn label(self) -> String {
        match self {
            Self::Resource {
                container: Some(name),
                ..
            } => format!("{name} container"),
            Self::Resource { name, .. } => format!("{name} resource"),
            Self::Pods(_) => "pods".to_owned(),
            Self::Object(_) => "object".to_owned(),
            Self::External(source) => format!("{} external", source.metric.name),
        }
    }

    /// Names the metric in conditions and events.
    pub fn describe(self) -> String {
        match self {
            Self::Resource {
                name,
                container,
                target,
            } => {
                let scope = if container.is_some() {
                    "container resource"
                } else {
                    "resource"
                };
                match target.average_value {
                    Some(_) => format!("{name} {scope}"),
                    None => format!("{name} {scope} utilization (percentage of request)"),
                }
            }
            Self::Pods(source) => format!("pods metric {}", source.metric.name),
            Self::Object(source) => format!("{} metric {}", source.described_object.kind, source.metric.name),
            Self::External(source) => format!("external metric {}", source.metric.name),
        }
    }
}

/// The value of one pod, in thousandths.
#[derive(Clone, Copy, Debug)]
pub struct PodSample {
    pub value: i64,
    /// The start of the window that it was averaged over.
    pub since: Timestamp,
}

/// The current value of a metric.
#[derive(Clone, Debug)]
pub enum Reading {
    /// By pod name.
    PerPod(HashMap<String, PodSample>),
    /// In thousandths.
    Total(i64),
}

/// Reads every entry of `spec.metrics`, in order. `selector` matches the target's pods.
pub async fn read_all(
    client: &Client,
    autoscaler: &HorizontalPodAutoscaler,
    selector: &str,
) -> Vec<Result<Reading, AutoscaleError>> {
    let reader = Reader {
        client,
        namespace: autoscaler.namespace(),
        selector,
    };
    let specs = autoscaler.spec.metrics.iter().flatten();
    let reads: Vec<_> = specs.map(|spec| reader.read(spec)).collect();
    join_all(reads).await
}

struct Reader<'a> {
    client: &'a Client,
    namespace: &'a str,
    selector: &'a str,
}

impl Reader<'_> {
    async fn read(&self, spec: &MetricSpec) -> Result<Reading, AutoscaleError> {
        match Source::from_spec(spec)? {
            Source::Resource { name, container, .. } => {
                let pods = self.get(RESOURCE_GROUP, &["pods"], self.selector, "").await?;
                let samples = list(&pods, "items")
                    .iter()
                    .filter_map(|pod| resource_sample(pod, name, container));
                Ok(Reading::PerPod(samples.collect()))
            }
            Source::Pods(PodsMetricSource { metric, .. }) => {
                let path = ["pods", "*", &metric.name];
                let labels = metric_selector(metric)?;
                let values = self.get(CUSTOM_GROUP, &path, self.selector, &labels).await?;
                let sample = |item: &Value| {
                    let value = milli(&item["value"])?;
                    let since = Timestamp::MAX;
                    Some((
                        text(item, "describedObject.name").to_owned(),
                        PodSample { value, since },
                    ))
                };
                Ok(Reading::PerPod(
                    list(&values, "items").iter().filter_map(sample).collect(),
                ))
            }
            Source::Object(ObjectMetricSource {
                described_object: object,
                metric,
                ..
            }) => {
                let kind = target::resolve(self.client, object)?;
                let labels = metric_selector(metric)?;
                let resource = format!("{}.{}", kind.plural, kind.group);
                let path = match resource.trim_end_matches('.') {
                    // Only the autoscaler's own namespace can be described, whatever the name.
                    "namespaces" => vec!["metrics", &metric.name],
                    resource => vec![resource, &object.name, &metric.name],
                };
                total(&self.get(CUSTOM_GROUP, &path, "", &labels).await?)
            }
            Source::External(ExternalMetricSource { metric, .. }) => {
                let labels = metric_selector(metric)?;
                total(&self.get(EXTERNAL_GROUP, &[&metric.name], &labels, "").await?)
            }
        }
    }

    /// Gets a path below the autoscaler's namespace.
    async fn get(
        &self,
        group: &str,
        path: &[&str],
        labels: &str,
        metric_labels: &str,
    ) -> Result<Value, AutoscaleError> {
        let path = [&["namespaces", self.namespace], path].concat();
        let parameters = [("labelSelector", labels), ("metricLabelSelector", metric_labels)];
        let found = self.client.api.metrics(group, &path, &parameters).await;
        found.map_err(AutoscaleError::Api)
    }
}

fn milli(quantity: &Value) -> Option<i64> {
    Quantity::from_value(quantity).ok().map(Quantity::to_milli)
}

fn metric_selector(metric: &MetricIdentifier) -> Result<String, AutoscaleError> {
    let Some(selector) = &metric.selector else {
        return Ok(String::new());
    };
    // A selector always serialises.
    let selector = serde_json::to_value(selector).unwrap_or_default();
    match LabelSelector::from_object(Some(&selector)) {
        Ok(selector) => Ok(selector.to_string()),
        Err(error) => Err(AutoscaleError::InvalidSelector(error.0)),
    }
}

/// The sum of a list of metric values.
fn total(values: &Value) -> Result<Reading, AutoscaleError> {
    let values = list(values, "items").iter().map(|item| milli(&item["value"]));
    let values: Option<Vec<i64>> = values.collect();
    let values = values.ok_or(AutoscaleError::NotAQuantity)?;
    let total = values.into_iter().reduce(i64::saturating_add);
    Ok(Reading::Total(total.ok_or(AutoscaleError::NoValue)?))
}

/// The name of a pod and its usage of a resource, from its PodMetrics. `None` if a container lacks it.
fn resource_sample(pod: &Value, resource: &str, container: Option<&str>) -> Option<(String, PodSample)> {
    let containers = list(pod, "containers").iter();
    let containers = containers.filter(|entry| container.is_none_or(|name| entry["name"] == name));
    let values: Option<Vec<i64>> = containers.map(|entry| milli(&entry["usage"][resource])).collect();
    let value = values?.into_iter().reduce(i64::saturating_add)?;
    let time: Timestamp = text(pod, "timestamp").parse().ok()?;
    // A sample without a readable window counts as taken at one instant.
    let window: SignedDuration = text(pod, "window").parse().unwrap_or_default();
    let since = time.checked_sub(window).ok()?;
    Some((text(pod, "metadata.name").to_owned(), PodSample { value, since }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_sample_is_the_usage_of_the_named_container_or_of_all() {
        let pod = json!({"metadata": {"name": "p"}, "timestamp": "2026-01-01T00:00:00Z", "containers": [
            {"name": "web", "usage": {"cpu": "30m"}}, {"name": "proxy", "usage": {"cpu": "5m"}}]});
        let usage = |container| resource_sample(&pod, "cpu", container).map(|(_, sample)| sample.value);
        assert_eq!(
            [None, Some("web"), Some("absent")].map(usage),
            [Some(35), Some(30), None]
        );
    }
}
