//! Events, as shown by `kubectl describe`. A [`Correlator`] counts, combines and limits them. Best effort: an
//! event that can't be written is dropped.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Event, EventSource, Node, ObjectReference, Pod, Service},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::{
    Api, Client, Resource as _,
    api::{Patch, PatchParams, PostParams},
};
use parking_lot::Mutex;
use serde_json::json;
use skiff_protocol::events::{Correlator, Occurrence, Severity, Write};
use skiff_tasks::Tasks;
use skiff_tasks::shares::{Backlog, Limits};
use tracing::debug;

/// The component that events name as their source. It is "kubelet" because tools filter on that name.
const COMPONENT: &str = "kubelet";

/// The limit on queued events. Beyond it, the namespace with the most events loses one.
///
/// The kubelet's limit is 1,000. This one is higher, because short pods can start faster than their three
/// events are written.
const QUEUE: usize = 4096;
/// The events of a namespace are written one at a time, so that their counts arrive in order.
const WRITERS: Limits = Limits {
    total: 4,
    per_tenant: 1,
};

/// Queues events for writing. Cheap to clone; never blocks.
#[derive(Clone, Debug)]
pub struct Recorder {
    /// Filters events before the queue, so that one object's flood does not crowd out the events of others.
    correlator: Arc<Mutex<Correlator>>,
    backlog: Arc<Backlog<QueuedEvent>>,
}

#[derive(Debug)]
struct QueuedEvent {
    about: ObjectReference,
    severity: Severity,
    reason: String,
    write: Write,
}

impl Recorder {
    /// Starts the writer. Needs a running tokio runtime.
    pub(crate) fn start(client: Client, node: String, tasks: &Tasks) -> Self {
        let backlog = Arc::new(Backlog::new(QUEUE, WRITERS));
        let queued = Arc::clone(&backlog);
        tasks.spawn(async move {
            let client = &client;
            let node = &node;
            let write = |event| async move {
                if let Err(error) = write(client, node, event).await {
                    debug!(%error, "write an event");
                }
            };
            queued.run(write).await;
        });
        Self {
            correlator: Arc::default(),
            backlog,
        }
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
        // The lock is held until the event is queued, so that counts are written in order.
        let mut correlator = self.correlator.lock();
        let Some(write) = correlator.observe(&Occurrence {
            object: (&about.kind, &about.namespace, &about.name, &about.uid),
            namespace: about.namespace.as_deref().unwrap_or_default(),
            name: about.name.as_deref().unwrap_or_default(),
            field_path: about.field_path.as_deref().unwrap_or_default(),
            severity,
            reason,
            message: &message,
            at: Timestamp::now(),
        }) else {
            return;
        };
        let namespace = about.namespace.clone().unwrap_or_default();
        let event = QueuedEvent {
            about,
            severity,
            reason: reason.into(),
            write,
        };
        if let Some(dropped) = self.backlog.push(&namespace, event) {
            debug!(reason = dropped.reason, "event dropped");
        }
    }
}

/// Updates the Event, or creates it if it is new or has expired.
async fn write(client: &Client, node: &str, event: QueuedEvent) -> kube::Result<()> {
    let Write {
        name,
        message,
        count,
        first,
        last,
    } = event.write;
    let namespace = event.about.namespace.clone().unwrap_or_else(|| "default".into());
    let api: Api<Event> = Api::namespaced(client.clone(), &namespace);
    if count > 1 {
        let body = json!({ "count": count, "lastTimestamp": Time(last), "message": message });
        match api
            .patch(&name, &PatchParams::default(), &Patch::Merge(body))
            .await
        {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            patched => return patched.map(drop),
        }
    }
    let object = Event {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: Some(namespace),
            ..ObjectMeta::default()
        },
        involved_object: event.about,
        type_: Some(format!("{:?}", event.severity)),
        reason: Some(event.reason),
        message: Some(message),
        first_timestamp: Some(Time(first)),
        last_timestamp: Some(Time(last)),
        count: Some(count),
        source: Some(EventSource {
            component: Some(COMPONENT.into()),
            host: Some(node.into()),
        }),
        reporting_component: Some(COMPONENT.into()),
        reporting_instance: Some(node.into()),
        ..Event::default()
    };
    let body = serde_json::to_vec(&object).map_err(kube::Error::SerdeError)?;
    let request = kube::core::Request::new(api.resource_url()).create(&PostParams::default(), body);
    // The response repeats the Event, and is not decoded.
    client
        .request_text(request.map_err(kube::Error::BuildRequest)?)
        .await
        .map(drop)
}
