//! Events, as shown by `kubectl describe`. An [`EventQueue`] filters and writes them.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Event, EventSource, Node, ObjectReference, Pod, Service},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::{
    Resource as _,
    api::{Patch, PatchParams, PostParams},
    core::{Request, request},
};
use serde_json::json;
use skiff_protocol::events::{Destination, EventQueue, Occurrence, Severity, Write, WriteError};
use skiff_tasks::{Tasks, shares::Losses};
use tracing::debug;

use crate::connection::Transport;

/// The component that events name as their source. It is "kubelet" because tools filter on that name.
const COMPONENT: &str = "kubelet";

/// The unwritten events of a namespace at which its new pods wait.
const MAX_LAG: usize = 128;
/// The longest wait of a new pod, which matters if the server stores only a trickle of events.
const MAX_START_DELAY: Duration = Duration::from_secs(60);

/// Queues events for writing. Cheap to clone; never blocks.
#[derive(Clone)]
pub struct Recorder {
    queue: Arc<EventQueue<QueuedEvent>>,
    losses: Arc<Losses>,
    transport: Arc<Transport>,
    node: Arc<str>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Recorder").finish_non_exhaustive()
    }
}

struct QueuedEvent {
    transport: Arc<Transport>,
    node: Arc<str>,
    about: ObjectReference,
    severity: Severity,
    reason: String,
}

impl Recorder {
    /// Starts the writer on the runtime of `transport`.
    pub(crate) fn start(transport: &Arc<Transport>, node: &str, tasks: &Tasks) -> Self {
        let losses = Arc::<Losses>::default();
        let queue = Arc::new(EventQueue::new(MAX_LAG, Arc::clone(&losses)));
        let queued = Arc::clone(&queue);
        let _entered = transport.runtime.enter();
        tasks.spawn(async move { queued.run().await });
        Self {
            queue,
            losses,
            transport: Arc::clone(transport),
            node: node.into(),
        }
    }

    /// Waits while the writer is far behind with the events of a namespace. A new pod calls this, so that
    /// pods start no faster than their events are written. See [`EventQueue::reserve`].
    pub async fn catch_up(&self, namespace: &str) {
        // No room is held, because the node's limit on pods bounds the events of those that are starting.
        let _ = tokio::time::timeout(MAX_START_DELAY, self.queue.reserve(namespace, 0)).await;
    }

    /// Returns the counts of dropped events.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Records an event about a pod or, with `field`, about a part of it (`spec.containers{web}`).
    pub fn pod(&self, pod: &Pod, field: Option<String>, severity: Severity, reason: &str, message: String) {
        let about = ObjectReference {
            resource_version: pod.metadata.resource_version.clone(),
            field_path: field,
            ..pod.object_ref(&())
        };
        self.record(about, severity, reason, message);
    }

    /// Records a warning about a pod as a whole.
    pub fn warn_pod(&self, pod: &Pod, reason: &str, message: String) {
        self.pod(pod, None, Severity::Warning, reason, message);
    }

    /// Records a warning about the node.
    pub fn warn_node(&self, node: &Node, reason: &str, message: String) {
        self.node(node, Severity::Warning, reason, message);
    }

    /// Records an event about a Service.
    pub fn service(&self, service: &Service, severity: Severity, reason: &str, message: String) {
        self.record(service.object_ref(&()), severity, reason, message);
    }

    /// Records an event about the node.
    pub fn node(&self, node: &Node, severity: Severity, reason: &str, message: String) {
        self.record(node.object_ref(&()), severity, reason, message);
    }

    /// Records an event about any object.
    pub fn record(&self, about: ObjectReference, severity: Severity, reason: &str, message: String) {
        let occurrence = Occurrence {
            object: (&about.kind, &about.namespace, &about.name, &about.uid),
            namespace: about.namespace.as_deref().unwrap_or_default(),
            name: about.name.as_deref().unwrap_or_default(),
            field_path: about.field_path.as_deref().unwrap_or_default(),
            severity,
            reason,
            message: &message,
            at: Timestamp::now(),
        };
        self.queue.record(&occurrence, || QueuedEvent {
            transport: Arc::clone(&self.transport),
            node: Arc::clone(&self.node),
            about: about.clone(),
            severity,
            reason: reason.into(),
        });
    }
}

impl QueuedEvent {
    /// Events about cluster-scoped objects live in `default`.
    fn namespace(&self) -> &str {
        self.about.namespace.as_deref().unwrap_or("default")
    }

    /// Sends the request that `build` makes for the Events of the namespace.
    async fn send(
        &self,
        build: impl FnOnce(Request) -> Result<http::Request<Vec<u8>>, request::Error>,
    ) -> Result<(), WriteError> {
        let events = Request::new(Event::url_path(&(), Some(self.namespace())));
        let request = build(events).map_err(|error| {
            debug!(%error, "failed to build the request for an event");
            WriteError::Status(http::StatusCode::BAD_REQUEST.as_u16())
        })?;
        match self.transport.send_once(request).await {
            Ok((status, _)) if status.is_success() => Ok(()),
            Ok((status, body)) => {
                debug!(%status, answer = %String::from_utf8_lossy(&body), "the server did not take an event");
                Err(WriteError::Status(status.as_u16()))
            }
            Err(error) => {
                debug!(%error, "failed to send an event");
                Err(WriteError::NoAnswer)
            }
        }
    }
}

impl Destination for QueuedEvent {
    async fn create(&self, write: &Write) -> Result<(), WriteError> {
        self.send(|events| {
            let object = Event {
                metadata: ObjectMeta {
                    name: Some(write.name.clone()),
                    namespace: Some(self.namespace().into()),
                    ..ObjectMeta::default()
                },
                involved_object: self.about.clone(),
                type_: Some(format!("{:?}", self.severity)),
                reason: Some(self.reason.clone()),
                message: Some(write.message.clone()),
                first_timestamp: Some(Time(write.first)),
                last_timestamp: Some(Time(write.last)),
                count: Some(write.count),
                source: Some(EventSource {
                    component: Some(COMPONENT.into()),
                    host: Some(self.node.to_string()),
                }),
                reporting_component: Some(COMPONENT.into()),
                reporting_instance: Some(self.node.to_string()),
                ..Event::default()
            };
            let body = serde_json::to_vec(&object).map_err(request::Error::SerializeBody)?;
            events.create(&PostParams::default(), body)
        })
        .await
    }

    async fn update(&self, write: &Write) -> Result<(), WriteError> {
        let body =
            json!({ "count": write.count, "lastTimestamp": Time(write.last), "message": write.message });
        self.send(|events| events.patch(&write.name, &PatchParams::default(), &Patch::Merge(body)))
            .await
    }
}
