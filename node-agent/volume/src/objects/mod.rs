//! The node's cache of the API objects that volumes are made from.
//!
//! One stream tells the node which of its ConfigMaps and Secrets have changed (`changes.rs`). The cache reads
//! those again, and wakes their pods. Whatever no stream follows is polled: all pods refresh their volumes at
//! the same ticks, so one read per object and tick serves them all.
//!
//! The API client bounds the requests of the whole agent, and serves them in order, so each namespace may
//! queue only a few there.

pub(crate) mod changes;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
    time::Duration,
};

use k8s_openapi::{
    api::core::v1::{ClusterTrustBundleProjection, ConfigMap, Secret},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Api, Client};
use parking_lot::Mutex;
use skiff_node_client::retry;
use skiff_protocol::mounted_objects::{ABSENT, Kind, Object, Revision};
use skiff_support::chain;
use skiff_tasks::{
    Tasks,
    shares::{Limiter, Limits},
};
use tokio::{
    sync::Notify,
    time::{Instant, Sleep, sleep, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::{error::Error, trust_bundle};

/// Time between two ticks.
const PERIOD: Duration = Duration::from_secs(60);
/// The pause after reading an object that has changed. Changes in that time share the next read.
const REREAD_PAUSE: Duration = Duration::from_millis(100);
/// The limit of concurrent requests for the objects of one namespace, or for trust bundles.
const READS: Limits = Limits {
    total: usize::MAX,
    per_tenant: 6,
};

/// The API objects to read.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Source {
    /// A ConfigMap or a Secret.
    Object(Object),
    /// Its content has the one key `path`.
    TrustBundles(ClusterTrustBundleProjection),
}

impl Source {
    /// Returns a text that differs between any two sources.
    fn key(&self) -> String {
        format!("{self:?}")
    }

    fn namespace(&self) -> &str {
        match self {
            Self::Object(object) => &object.namespace,
            Self::TrustBundles(_) => "",
        }
    }
}

/// How old a cached answer may be.
#[derive(Clone, Copy, Debug)]
pub(super) enum Freshness {
    /// For a pod that starts: it sees every write before this call, also an immutable object that was created
    /// again.
    Latest,
    /// For a refresh that a change of the pod asks for: it sees every write before this time.
    Since(Instant),
    /// For any other refresh: the object is followed by the stream, or was read since the last tick.
    Cached,
}

/// The keys and values of an object.
pub(super) type Data = BTreeMap<String, Arc<[u8]>>;

/// The result of one read.
#[derive(Default)]
struct Snapshot {
    /// `None` if the object does not exist.
    data: Option<Arc<Data>>,
    is_immutable: bool,
    /// The revision from which a stream can follow the object; `None` if it is immutable, or a trust bundle.
    revision: Option<Revision>,
}

impl Snapshot {
    fn new(metadata: &ObjectMeta, immutable: Option<bool>, data: Data) -> Self {
        let is_immutable = immutable == Some(true);
        let version = metadata.resource_version.as_ref();
        Self {
            data: Some(Arc::new(data)),
            is_immutable,
            revision: if is_immutable {
                None
            } else {
                version.and_then(|version| version.parse().ok())
            },
        }
    }
}

struct Content {
    snapshot: Snapshot,
    /// When the request for it began.
    read_at: Instant,
    /// When the last request began, which may have failed.
    tried_at: Instant,
}

struct Entry {
    source: Source,
    /// Locked during a request, so that concurrent readers share it.
    reading: tokio::sync::Mutex<()>,
    /// Signals that the server has a different revision.
    outdated: Arc<Notify>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    content: Option<Content>,
    /// When each pod last asked for the object, by UID.
    pods: HashMap<String, Instant>,
    /// Whether an open stream reports the object's changes.
    is_followed: bool,
    /// The task that reads the object again, from its first change on.
    rereader: Option<AbortOnDropHandle<()>>,
}

impl Entry {
    fn revision(&self) -> Option<Revision> {
        self.state.lock().content.as_ref()?.snapshot.revision
    }
}

/// The cache.
pub(crate) struct Objects {
    client: Client,
    /// A tick is this long before `started`. Random, so that nodes which start together do not tick together.
    phase: Duration,
    started: Instant,
    /// The cached objects by [`Source::key`].
    entries: Mutex<HashMap<String, Arc<Entry>>>,
    /// The [signals](Self::changes_for) of pods, by UID.
    signals: Mutex<HashMap<String, Arc<Notify>>>,
    /// Signals that there is another object for the stream to follow.
    added: Notify,
    /// The permits for concurrent requests, by namespace.
    reads: Limiter,
}

impl Objects {
    /// Creates the cache, and a task that forgets unused objects for as long as it lives.
    pub fn start(client: Client, tasks: &Tasks) -> Arc<Self> {
        let objects = Arc::new(Self {
            client,
            phase: PERIOD.mul_f64(rand::random()),
            started: Instant::now(),
            entries: Mutex::default(),
            signals: Mutex::default(),
            added: Notify::new(),
            reads: Limiter::new(READS),
        });
        let weak = Arc::downgrade(&objects);
        tasks.spawn(async move {
            loop {
                sleep(PERIOD).await;
                let Some(objects) = weak.upgrade() else { return };
                objects.forget_unused();
            }
        });
        objects
    }

    /// Forgets the pods that have not asked for an object for two ticks, and the objects without a pod.
    fn forget_unused(&self) {
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| {
            let pods = &mut entry.state.lock().pods;
            pods.retain(|_, asked_at| asked_at.elapsed() < PERIOD * 2);
            !pods.is_empty()
        });
        // A pod that is still being set up does not hold its signal yet.
        self.signals.lock().retain(|uid, signal| {
            let has_pod = |entry: &Arc<Entry>| entry.state.lock().pods.contains_key(uid);
            Arc::strong_count(signal) > 1 || entries.values().any(has_pod)
        });
    }

    /// Returns a timer for the next tick.
    pub(super) fn tick(&self) -> Sleep {
        sleep_until(self.next_tick())
    }

    fn next_tick(&self) -> Instant {
        let past = (self.started.elapsed() + self.phase).as_secs() / PERIOD.as_secs();
        self.started + (Duration::from_secs((past + 1) * PERIOD.as_secs()) - self.phase)
    }

    /// Returns the signal that the data of an object has changed since a pod asked for it. The signal also
    /// keeps a change from before this call.
    pub(super) fn changes_for(&self, pod_uid: &str) -> Arc<Notify> {
        Arc::clone(self.signals.lock().entry(pod_uid.to_owned()).or_default())
    }

    /// Returns the data of an object, or `None` if it does not exist. A pod must ask at every tick to keep
    /// hearing of its changes.
    pub(super) async fn get(
        &self,
        pod_uid: &str,
        source: Source,
        freshness: Freshness,
    ) -> Result<Option<Arc<Data>>, Error> {
        let entry = self.entry(pod_uid, source);
        self.refresh(&entry, freshness).await
    }

    fn entry(&self, pod_uid: &str, source: Source) -> Arc<Entry> {
        let mut entries = self.entries.lock();
        let entry = entries.entry(source.key()).or_insert_with(|| {
            Arc::new(Entry {
                source,
                reading: Default::default(),
                outdated: Arc::default(),
                state: Mutex::default(),
            })
        });
        entry.state.lock().pods.insert(pod_uid.to_owned(), Instant::now());
        Arc::clone(entry)
    }

    /// Returns the data of an entry, after reading it if the cached data is too old.
    async fn refresh(&self, entry: &Entry, freshness: Freshness) -> Result<Option<Arc<Data>>, Error> {
        let asked_at = Instant::now();
        let next_tick = self.next_tick();
        let cached = || {
            let state = entry.state.lock();
            let known = state.content.as_ref()?;
            let is_immutable = known.snapshot.is_immutable;
            let is_fresh = match freshness {
                Freshness::Latest => known.read_at > asked_at,
                Freshness::Since(time) => is_immutable || known.read_at > time,
                // After a failed request the files stay as they are until the next tick.
                Freshness::Cached => {
                    is_immutable || state.is_followed || known.tried_at + PERIOD >= next_tick
                }
            };
            is_fresh.then(|| known.snapshot.data.clone())
        };
        // A request that hangs must not hold up a pod that does not need it.
        if let Some(data) = cached() {
            return Ok(data);
        }
        let _reading = entry.reading.lock().await;
        if let Some(data) = cached() {
            return Ok(data);
        }
        let _permit = self.reads.acquire(entry.source.namespace()).await;
        let began = Instant::now();
        let read = self.read(&entry.source).await;
        if let Some(known) = &mut entry.state.lock().content {
            known.tried_at = began;
        }
        let snapshot = read?;
        let data = snapshot.data.clone();
        self.store(entry, snapshot, began);
        Ok(data)
    }

    /// Replaces the content of an entry, and wakes those whom the difference concerns.
    fn store(&self, entry: &Entry, snapshot: Snapshot, read_at: Instant) {
        let mut state = entry.state.lock();
        let previous = state.content.take().map(|content| content.snapshot);
        let had_revision = previous
            .as_ref()
            .is_some_and(|previous| previous.revision.is_some());
        if snapshot.revision.is_some() && !had_revision {
            self.added.notify_one();
        }
        let is_changed = previous.is_some_and(|previous| previous.data != snapshot.data);
        state.content = Some(Content {
            snapshot,
            read_at,
            tried_at: read_at,
        });
        if is_changed {
            let pods = Vec::from_iter(state.pods.keys().cloned());
            // `forget_unused` takes the two locks in the other order.
            drop(state);
            for uid in pods {
                self.changes_for(&uid).notify_one();
            }
        }
    }

    /// Has an object read again, in the background and until that succeeds.
    fn invalidate(self: &Arc<Self>, entry: &Arc<Entry>) {
        entry.outdated.notify_one();
        entry.state.lock().rereader.get_or_insert_with(|| {
            let outdated = Arc::clone(&entry.outdated);
            let task = reread(Arc::downgrade(self), Arc::downgrade(entry), outdated);
            AbortOnDropHandle::new(tokio::spawn(task))
        });
    }

    async fn read(&self, source: &Source) -> Result<Snapshot, Error> {
        let client = self.client.clone();
        let Object {
            kind,
            namespace,
            name,
        } = match source {
            Source::Object(object) => object,
            Source::TrustBundles(source) => {
                let pem = trust_bundle::content(client, source).await?;
                return Ok(Snapshot {
                    data: Some(Arc::new([(source.path.clone(), pem.into())].into())),
                    ..Snapshot::default()
                });
            }
        };
        let found = match kind {
            Kind::ConfigMap => {
                let object = Api::<ConfigMap>::namespaced(client, namespace)
                    .get_opt(name)
                    .await?;
                object.map(|object| {
                    let text = object.data.into_iter().flatten();
                    let text = text.map(|(key, value)| (key, value.into_bytes().into()));
                    let binary = object.binary_data.into_iter().flatten();
                    let binary = binary.map(|(key, value)| (key, value.0.into()));
                    Snapshot::new(&object.metadata, object.immutable, text.chain(binary).collect())
                })
            }
            Kind::Secret => {
                let object = Api::<Secret>::namespaced(client, namespace).get_opt(name).await?;
                object.map(|object| {
                    let data = object.data.into_iter().flatten();
                    let data = data.map(|(key, value)| (key, value.0.into()));
                    Snapshot::new(&object.metadata, object.immutable, data.collect())
                })
            }
        };
        Ok(found.unwrap_or(Snapshot {
            revision: Some(ABSENT),
            ..Snapshot::default()
        }))
    }
}

/// Reads an object whenever it is `outdated`. The entry owns this task, so the task holds it weakly.
async fn reread(objects: Weak<Objects>, entry: Weak<Entry>, outdated: Arc<Notify>) {
    let mut backoff = retry::backoff(PERIOD);
    let mut retry_delay = None;
    loop {
        tokio::select! {
            () = outdated.notified() => {}
            () = sleep(retry_delay.unwrap_or_default()), if retry_delay.is_some() => {}
        }
        let Some((objects, entry)) = objects.upgrade().zip(entry.upgrade()) else {
            return;
        };
        // Boxed, so that the task is small while it waits.
        retry_delay = match Box::pin(objects.refresh(&entry, Freshness::Latest)).await {
            Ok(_) => {
                backoff.reset();
                None
            }
            Err(error) => {
                debug!(source = ?entry.source, error = chain(&error), "failed to read a changed object");
                Some(backoff.next_jittered())
            }
        };
        sleep(REREAD_PAUSE).await;
    }
}
