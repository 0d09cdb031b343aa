//! Keeps a Warning event for each fault that lasts, and marks the event when the fault ends.
//!
//! An event's name is a hash of its content. All nodes find the same faults in an Ingress, so they share one
//! event for each. The annotation [`LASTS_UNTIL`] tells readers such as `skiff why` whether the fault is
//! still there.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::Resource;
use kube::{
    Api, Client, ResourceExt,
    api::{Patch, PatchParams, PostParams},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use skiff_protocol::events::{ENDED, LASTS_UNTIL};
use skiff_support::{AtomicFile, backoff::jittered, versioned::Format};
use tokio::{sync::watch, time::Instant};
use tracing::debug;

/// How long a fault must last to be reported. A manifest may list an Ingress before its Service.
const GRACE: Duration = Duration::from_secs(2);
/// How long a new process has to find the faults of its predecessor again, before their events are marked as
/// ended.
const INHERITED_GRACE: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Events expire an hour after their last write, so that of a lasting fault is renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(20 * 60);
const MAX_MESSAGE_CHARS: usize = 1024;
/// The format of the file that lists the events which are not marked as ended.
const FORMAT: Format = Format {
    version: 1,
    remedy: "the agent replaces it",
};

/// A fault of one object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub(crate) namespace: String,
    pub(crate) name: String,
    uid: String,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Problem {
    pub(crate) fn new(namespace: &str, name: &str, uid: &str, reason: &'static str, message: String) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: uid.to_owned(),
            reason,
            message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
        }
    }

    /// Describes a fault of a namespaced object.
    pub fn for_object(object: &impl ResourceExt, reason: &'static str, message: String) -> Self {
        let namespace = object.namespace().unwrap_or_default();
        let uid = object.uid().unwrap_or_default();
        Self::new(&namespace, &object.name_any(), &uid, reason, message)
    }
}

/// The finder of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finder {
    /// This node alone. Its events name the kubelet and the node as their source.
    Node,
    /// This component, which finds the same faults wherever it runs.
    Shared(&'static str),
}

/// Identifies an event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct EventName {
    namespace: String,
    name: String,
}

/// The events of one source, without their times.
type Events = BTreeMap<EventName, Arc<Value>>;

#[derive(Default, Serialize, Deserialize)]
struct OpenEvents {
    events: BTreeSet<EventName>,
}

/// The current faults of a process, by the source that has found them. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Problems {
    node: Arc<str>,
    by_source: watch::Sender<BTreeMap<String, Events>>,
}

impl Problems {
    /// Creates an empty list for the node of this name.
    pub fn new(node: &str) -> Self {
        Self {
            node: node.into(),
            by_source: watch::Sender::default(),
        }
    }

    /// Replaces the faults that `source` has found in objects of the kind `K`.
    pub fn set<K: Resource>(
        &self,
        source: &str,
        finder: Finder,
        problems: impl IntoIterator<Item = Problem>,
    ) {
        let events: Events = problems
            .into_iter()
            .map(|problem| self.event::<K>(finder, &problem))
            .collect();
        let key = format!("{} {source}", K::KIND);
        self.by_source.send_if_modified(|all| {
            let is_same = all
                .get(&key)
                .map_or(events.is_empty(), |known| known.keys().eq(events.keys()));
            if events.is_empty() {
                all.remove(&key);
            } else {
                all.insert(key, events);
            }
            !is_same
        });
    }

    fn event<K: Resource>(&self, finder: Finder, problem: &Problem) -> (EventName, Arc<Value>) {
        let Problem {
            namespace,
            name,
            uid,
            reason,
            message,
        } = problem;
        let (component, host) = match finder {
            Finder::Node => ("kubelet", &*self.node),
            Finder::Shared(component) => (component, ""),
        };
        let hash = Sha256::digest(format!("{uid} {reason} {message}{host}"));
        // The prefix leaves room for the hash in a name of at most 253 characters.
        let prefix = name.get(..200).unwrap_or(name).trim_end_matches(['-', '.']);
        let id = EventName {
            namespace: namespace.clone(),
            name: format!("{prefix}.{}", hex::encode(&hash[..8])),
        };
        let event = json!({"metadata": {"name": id.name}, "type": "Warning", "reason": reason, "message": message, "count": 1,
            "involvedObject": {"apiVersion": K::API_VERSION, "kind": K::KIND, "namespace": namespace, "name": name, "uid": uid},
            "source": {"component": component, "host": host}, "reportingComponent": component, "reportingInstance": host});
        (id, Arc::new(event))
    }

    /// Writes the events until the future is dropped. `file` lists those that a later call must mark as ended
    /// unless they still hold.
    #[tracing::instrument(name = "problem events", skip_all)]
    pub async fn report(&self, client: Client, file: &Path) -> std::convert::Infallible {
        let mut saved: OpenEvents = match FORMAT.read(file) {
            Ok(saved) => saved.unwrap_or_default(),
            // The file is replaced, because it serves only to mark events as ended before they expire.
            Err(error) => {
                debug!(
                    error = skiff_support::chain(&error),
                    "cannot read the open events"
                );
                OpenEvents::default()
            }
        };
        let mut schedule = Schedule::inheriting(saved.events.clone(), Instant::now());
        let mut changes = self.by_source.subscribe();
        changes.mark_changed();
        loop {
            let next = schedule.next();
            let at = next.as_ref().map_or_else(Instant::now, |(at, ..)| *at);
            // The file is written between bursts, so that many faults do not cause as many writes of it.
            if (next.is_none() || at > Instant::now()) && saved.events != schedule.open {
                saved.events.clone_from(&schedule.open);
                if let Err(error) = AtomicFile::new(file).unsynced().write(FORMAT.encode(&saved)) {
                    debug!(%error, "cannot record the open events");
                }
            }
            tokio::select! {
                // The choice is fair, so that a fault which keeps changing does not hold back the events of
                // others.
                Ok(()) = changes.changed() => {
                    let current = changes.borrow_and_update().values().flatten().map(|(id, event)| (id.clone(), Arc::clone(event))).collect();
                    schedule.update(current, Instant::now());
                }
                () = tokio::time::sleep_until(at), if next.is_some() => {
                    if let Some((_, id, event)) = next {
                        let is_written = write(&client, &id, event.as_deref()).await;
                        schedule.note_attempt(id, is_written, Instant::now());
                    }
                }
            }
        }
    }
}

/// Decides when each event is written. No I/O.
struct Schedule {
    current: Events,
    /// The events that were written and are not marked as ended.
    open: BTreeSet<EventName>,
    due: BTreeMap<EventName, Instant>,
}

impl Schedule {
    fn inheriting(open: BTreeSet<EventName>, now: Instant) -> Self {
        let due = open
            .iter()
            .map(|id| (id.clone(), now + INHERITED_GRACE))
            .collect();
        Self {
            current: Events::new(),
            open,
            due,
        }
    }

    fn update(&mut self, current: Events, now: Instant) {
        for id in self.current.keys().filter(|id| !current.contains_key(id)) {
            if self.open.contains(id) {
                self.due.insert(id.clone(), now);
            } else {
                self.due.remove(id);
            }
        }
        for id in current.keys().filter(|id| !self.current.contains_key(id)) {
            self.due.insert(id.clone(), now + GRACE);
        }
        self.current = current;
    }

    /// Returns the next write: its time, the event's name, and its content unless the fault has ended.
    fn next(&self) -> Option<(Instant, EventName, Option<Arc<Value>>)> {
        let (id, at) = self.due.iter().min_by_key(|(_, at)| **at)?;
        Some((*at, id.clone(), self.current.get(id).cloned()))
    }

    fn note_attempt(&mut self, id: EventName, is_written: bool, now: Instant) {
        if self.current.contains_key(&id) {
            // A request that failed may have been carried out all the same.
            self.open.insert(id.clone());
            self.due.insert(
                id,
                now + jittered(if is_written { RENEW_INTERVAL } else { RETRY_DELAY }),
            );
        } else if is_written {
            self.open.remove(&id);
            self.due.remove(&id);
        } else {
            self.due.insert(id, now + jittered(RETRY_DELAY));
        }
    }
}

/// Creates or renews an event, or marks it as ended. Returns false if the write should be retried soon.
async fn write(client: &Client, id: &EventName, event: Option<&Value>) -> bool {
    let api: Api<k8s_openapi::api::core::v1::Event> = Api::namespaced(client.clone(), &id.namespace);
    let annotate = async |value: &str| {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {LASTS_UNTIL: value}}}));
        api.patch(&id.name, &PatchParams::default(), &patch).await
    };
    let written = async {
        let Some(event) = event else {
            return annotate(ENDED).await;
        };
        let mut event = event.clone();
        let now = Timestamp::now();
        let until = lasts_until(now);
        event["metadata"]["annotations"] = json!({LASTS_UNTIL: until});
        event["firstTimestamp"] = json!(format!("{now:.0}"));
        event["lastTimestamp"] = json!(format!("{now:.0}"));
        let event = serde_json::from_value(event).map_err(kube::Error::SerdeError)?;
        match api.create(&PostParams::default(), &event).await {
            Err(kube::Error::Api(status)) if status.code == 409 => annotate(&until).await,
            created => created,
        }
    };
    match written.await {
        Ok(_) => true,
        Err(kube::Error::Api(status)) if status.code < 500 && status.code != 429 => true,
        Err(error) => {
            debug!(%error, "writing an event failed");
            false
        }
    }
}

/// Returns a time beyond the next renewal. It is rounded, so that of all the nodes' renewals only the first
/// changes the event.
fn lasts_until(now: Timestamp) -> String {
    let period = RENEW_INTERVAL.as_secs().cast_signed();
    let until = Timestamp::from_second((now.as_second() / period + 3) * period);
    until.unwrap_or(now).to_string()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// Faults come and go, writes fail, and the process restarts. Once that has stopped, exactly the current
    /// faults have open events.
    #[test]
    fn an_event_is_open_exactly_while_its_fault_lasts() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let id = |number: u8| EventName {
                namespace: "n".into(),
                name: number.to_string(),
            };
            let mut now = Instant::now();
            let mut schedule = Schedule::inheriting(BTreeSet::new(), now);
            let mut faults = Events::new();
            let mut in_api = BTreeSet::new();
            for step in 0..200 {
                let is_stormy = step < 100;
                now += Duration::from_secs(1);
                if is_stormy && random.random_ratio(1, 20) {
                    schedule = Schedule::inheriting(schedule.open, now);
                }
                if is_stormy && faults.remove(&id(random.random_range(0..4))).is_none() {
                    faults.insert(id(random.random_range(0..4)), Arc::default());
                }
                schedule.update(faults.clone(), now);
                while let Some((_, id, event)) = schedule.next().filter(|(at, ..)| *at <= now) {
                    let is_written = !is_stormy || random.random_ratio(3, 4);
                    if is_written || random.random() {
                        match event {
                            Some(_) => in_api.insert(id.clone()),
                            None => in_api.remove(&id),
                        };
                    }
                    schedule.note_attempt(id, is_written, now);
                }
            }
            assert!(in_api.iter().eq(faults.keys()), "seed {seed}");
            assert_eq!(schedule.due.len(), faults.len(), "seed {seed}");
        }
    }
}
