//! Events (`kubectl describe`): recorded without waiting. An [`EventQueue`] filters and writes them.

use std::{borrow::Cow, sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use serde_json::json;
use skiff_formats::decode::Undecodable;
use skiff_protocol::events::{Destination, EventQueue, Occurrence, Severity, Write, WriteError};
use skiff_tasks::shares::{Losses, Reservation};

use super::{Client, Clock, Object, resource_of, seconds, waits::Waits};
use crate::{Api, ApiError};

/// The unwritten Events of a namespace at which the scheduler waits. It allows several full calls of bind.
const MAX_LAG: usize = 2048;
/// The longest wait for room. Behind a slow webhook, the other controllers alone may record a namespace's
/// Events faster than they are stored, and its pods would never be bound.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Logs and counts an object that a controller skips, and writes its Event in the background.
pub fn report_undecodable(api: &Arc<dyn Api>, object: Undecodable) {
    let api = api.clone();
    object.report("skiff-controllers", |event| async move {
        if let Err(error) = api.create(resource_of::<Event>(), event).await {
            tracing::debug!(%error, "event not written");
        }
    });
}

/// The object of an Event, which may be of any kind.
pub struct About<'a> {
    pub api_version: Cow<'a, str>,
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
    pub resource_version: &'a str,
}

impl<'a, T: Object> From<&'a T> for About<'a> {
    fn from(object: &'a T) -> Self {
        Self {
            api_version: T::API_VERSION.into(),
            kind: T::KIND,
            namespace: object.namespace(),
            name: object.name(),
            uid: object.uid(),
            resource_version: object.metadata().resource_version.as_deref().unwrap_or_default(),
        }
    }
}

#[derive(Clone)]
pub struct Recorder {
    pub(super) waits: Arc<Mutex<Waits>>,
    queue: Arc<EventQueue<QueuedEvent>>,
    clock: Clock,
}

struct QueuedEvent {
    api: Arc<dyn Api>,
    about: ObjectReference,
    severity: Severity,
    reason: &'static str,
    component: &'static str,
}

impl Recorder {
    /// A recorder; [`Recorder::run`] writes what it records. Dropped Events are added to `losses`.
    pub fn new(clock: Clock, losses: Arc<Losses>) -> Self {
        Self {
            queue: Arc::new(EventQueue::new(MAX_LAG, losses)),
            waits: Arc::default(),
            clock,
        }
    }

    /// Records an event about `object`, in the name of `client`'s controller.
    pub fn record(
        &self,
        client: &Client,
        object: About<'_>,
        severity: Severity,
        reason: &'static str,
        message: String,
    ) {
        // The component is `From` in `kubectl describe`. The scheduler appears under its profile's name, and
        // evictions under a separate controller's.
        let component = match (client.name, reason) {
            ("kube-scheduler", _) => "default-scheduler",
            ("daemon-set-controller", _) => "daemonset-controller",
            ("disruption-controller", _) => "controllermanager",
            ("persistent-volume-binder", _) => "persistentvolume-controller",
            (_, "TaintManagerEviction") => "taint-eviction-controller",
            (name, _) => name,
        };
        let occurrence = Occurrence {
            object: (component, object.kind, object.namespace, object.name, object.uid),
            namespace: object.namespace,
            name: object.name,
            field_path: "",
            severity,
            reason,
            message: &message,
            at: self.clock.now(),
        };
        let text = |s: &str| (!s.is_empty()).then(|| s.to_owned());
        let about = || ObjectReference {
            api_version: text(&object.api_version),
            kind: text(object.kind),
            name: text(object.name),
            namespace: text(object.namespace),
            uid: text(object.uid),
            resource_version: text(object.resource_version),
            field_path: None,
        };
        self.queue.record(&occurrence, || QueuedEvent {
            api: client.api.clone(),
            about: about(),
            severity,
            reason,
            component,
        });
    }

    /// Waits until there is room for `count` more Events of a namespace, as [`EventQueue::reserve`] does.
    /// Returns `None` after [`MAX_WAIT`].
    pub async fn reserve(&self, namespace: &str, count: usize) -> Option<Reservation> {
        let room = self.queue.reserve(namespace, count);
        tokio::time::timeout(MAX_WAIT, room).await.ok()
    }

    /// Writes events until the future is dropped.
    pub async fn run(self) {
        self.queue.run().await;
    }
}

impl Destination for QueuedEvent {
    async fn create(&self, write: &Write) -> Result<(), WriteError> {
        let object = json!(event_object(self, write));
        let created = self.api.create(resource_of::<Event>(), object).await;
        created.map(drop).map_err(write_error)
    }

    async fn update(&self, write: &Write) -> Result<(), WriteError> {
        let resource = resource_of::<Event>();
        let namespace = namespace_of(&self.about);
        let patch =
            json!({"count": write.count, "lastTimestamp": seconds(write.last), "message": write.message});
        let patched = self.api.patch(resource, namespace, &write.name, "", &patch);
        patched.await.map(drop).map_err(write_error)
    }
}

fn write_error(error: ApiError) -> WriteError {
    tracing::debug!(%error, "event not written");
    WriteError::Status(error.code)
}

/// Events about cluster-scoped objects live in `default`.
fn namespace_of(about: &ObjectReference) -> &str {
    about.namespace.as_deref().unwrap_or("default")
}

/// Returns the `action` of a scheduler's event. The events of controllers have none.
fn action(reason: &str) -> Option<&'static str> {
    match reason {
        "Scheduled" => Some("Binding"),
        "FailedScheduling" => Some("Scheduling"),
        "Preempted" => Some("Preempting"),
        _ => None,
    }
}

fn event_object(event: &QueuedEvent, write: &Write) -> Event {
    Event {
        metadata: ObjectMeta {
            name: Some(write.name.clone()),
            namespace: Some(namespace_of(&event.about).to_owned()),
            ..ObjectMeta::default()
        },
        involved_object: event.about.clone(),
        action: action(event.reason).map(str::to_owned),
        reason: Some(event.reason.to_owned()),
        message: Some(write.message.clone()),
        type_: Some(format!("{:?}", event.severity)),
        count: Some(write.count),
        first_timestamp: Some(seconds(write.first)),
        last_timestamp: Some(seconds(write.last)),
        source: Some(EventSource {
            component: Some(event.component.to_owned()),
            host: None,
        }),
        reporting_component: Some(event.component.to_owned()),
        reporting_instance: Some(String::new()),
        ..Event::default()
    }
}
