//! The log line, the metric and the Event about an object that is skipped.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
    pin::Pin,
    sync::{Mutex, PoisonError},
};

use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

/// The number of skipped objects in this process, by kind.
static COUNTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());
/// Bounds the Events that this process is writing. Further objects are only logged and counted.
static WRITES: Semaphore = Semaphore::const_new(64);

/// An object that exists, but that its reader cannot decode.
#[derive(Debug)]
pub struct Undecodable {
    api_version: String,
    kind: String,
    namespace: String,
    name: String,
    uid: String,
    cause: String,
}

impl Undecodable {
    /// Takes the object's identity from as much of its metadata as is legible. `kind` becomes a label of the
    /// metric, so it must not come from a client.
    pub fn new(api_version: &str, kind: &str, metadata: &Value, cause: impl Display) -> Self {
        let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();
        Self {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            namespace: text("namespace"),
            name: text("name"),
            uid: text("uid"),
            // A decoder's error may quote a value of any length.
            cause: format!("{:.512}", cause.to_string()),
        }
    }

    /// Logs and counts the object, and spawns a task in which `create` writes an Event. Never waits; needs a
    /// tokio runtime.
    ///
    /// All readers give the Event of an object the same name, so the API keeps the first and refuses the
    /// others.
    #[expect(
        clippy::disallowed_methods,
        reason = "the task writes one Event, which may be lost"
    )]
    pub fn report<F>(self, component: &str, create: impl FnOnce(Value) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        tracing::warn!(
            kind = self.kind,
            namespace = self.namespace,
            name = self.name,
            cause = self.cause,
            "skipping an object that cannot be decoded"
        );
        let mut counts = COUNTS.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry(self.kind.clone()).or_default() += 1;
        drop(counts);
        if let Ok(permit) = WRITES.try_acquire() {
            let write = create(self.event(component));
            // Boxed, tokio's code for a task is compiled once for all callers.
            let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(async move {
                write.await;
                drop(permit);
            });
            tokio::spawn(task);
        }
    }

    fn event(&self, component: &str) -> Value {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let namespace = match self.namespace.as_str() {
            "" => "default",
            namespace => namespace,
        };
        json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"namespace": namespace, "name": format!("{:.200}.undecodable{:.8}", self.name, self.uid)},
            "involvedObject": {"apiVersion": self.api_version, "kind": self.kind,
                "namespace": self.namespace, "name": self.name, "uid": self.uid},
            "type": "Warning",
            "reason": "Undecodable",
            "message": format!("This {} cannot be decoded, and is skipped: {}", self.kind, self.cause),
            "source": {"component": component},
            "reportingComponent": component,
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        })
    }
}

/// The counter `skiff_undecodable_objects_total` of this process.
#[derive(Debug)]
pub struct Metric;

impl Metric {
    /// The help text of the metric.
    pub const HELP: &str = "Times that an object was skipped because it cannot be decoded";

    /// Returns the count of each kind.
    pub fn counts() -> BTreeMap<String, u64> {
        COUNTS.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Collector for Metric {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut family =
            encoder.encode_descriptor("skiff_undecodable_objects", Self::HELP, None, MetricType::Counter)?;
        for (kind, count) in Self::counts() {
            family
                .encode_family(&[("kind", kind)])?
                .encode_counter::<prometheus_client::encoding::NoLabelSet, _, u64>(&count, None)?;
        }
        Ok(())
    }
}
