//! Writes Warning events for the faults of objects that all nodes read.
//!
//! Every node finds the same faults. An event's name is a hash of its content, so the first node creates it and the others get
//! `AlreadyExists`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::{
    Resource,
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::{Api, Client, api::PostParams};
use sha2::{Digest as _, Sha256};
use tokio::{sync::watch, time::Instant};
use tracing::debug;

/// How long a fault must last to be reported. A manifest may list an Ingress before its Service.
const GRACE: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Events expire after an hour, so a lasting fault is submitted again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(20 * 60);
const MAX_MESSAGE_CHARS: usize = 1024;

/// A fault of one object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    pub namespace: String,
    pub name: String,
    uid: String,
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub fn new(namespace: &str, name: &str, uid: &str, reason: &'static str, message: String) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: uid.to_owned(),
            reason,
            message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
        }
    }

    fn event<K: Resource>(&self, component: &str) -> Event {
        let hash = Sha256::digest(format!("{} {} {}", self.uid, self.reason, self.message));
        // Leaves room for the hash in a name of at most 253 characters.
        let prefix = self
            .name
            .get(..200)
            .unwrap_or(&self.name)
            .trim_end_matches(['-', '.']);
        let now = Some(Time(Timestamp::now()));
        Event {
            metadata: ObjectMeta {
                name: Some(format!("{prefix}.{}", hex::encode(&hash[..8]))),
                ..ObjectMeta::default()
            },
            involved_object: ObjectReference {
                api_version: Some(K::API_VERSION.into()),
                kind: Some(K::KIND.into()),
                namespace: Some(self.namespace.clone()),
                name: Some(self.name.clone()),
                uid: Some(self.uid.clone()),
                ..ObjectReference::default()
            },
            type_: Some("Warning".into()),
            reason: Some(self.reason.into()),
            message: Some(self.message.clone()),
            first_timestamp: now.clone(),
            last_timestamp: now,
            count: Some(1),
            source: Some(EventSource {
                component: Some(component.into()),
                host: None,
            }),
            reporting_component: Some(component.into()),
            ..Event::default()
        }
    }
}

/// Writes an event for each lasting problem of a `K`, until the sender is dropped.
pub(crate) async fn report<K: Resource>(
    client: Client,
    component: &'static str,
    mut problems: watch::Receiver<BTreeSet<Problem>>,
) {
    let mut due: BTreeMap<Problem, Instant> = BTreeMap::new();
    loop {
        let next = due.iter_mut().min_by_key(|(_, at)| **at);
        let wake = next.as_ref().map_or_else(Instant::now, |(_, at)| **at);
        tokio::select! {
            biased;
            changed = problems.changed() => {
                if changed.is_err() {
                    return;
                }
                let first = Instant::now() + GRACE;
                let schedule = |problem: &Problem| (problem.clone(), due.get(problem).copied().unwrap_or(first));
                due = problems.borrow_and_update().iter().map(schedule).collect();
            }
            () = tokio::time::sleep_until(wake), if next.is_some() => {
                if let Some((problem, at)) = next {
                    *at = write(&client, &problem.namespace, &problem.event::<K>(component)).await;
                }
            }
        }
    }
}

/// Creates the event, and returns when to do so again.
async fn write(client: &Client, namespace: &str, event: &Event) -> Instant {
    let api: Api<Event> = Api::namespaced(client.clone(), namespace);
    let delay = match api.create(&PostParams::default(), event).await {
        Ok(_) => REPEAT_INTERVAL,
        Err(kube::Error::Api(status)) if status.code < 500 && status.code != 429 => REPEAT_INTERVAL,
        Err(error) => {
            debug!(%error, "writing an event failed");
            RETRY_DELAY
        }
    };
    Instant::now() + skiff_support::backoff::jittered(delay)
}
