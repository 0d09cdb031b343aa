//! Cached cluster state. Reading a feed starts its watch or poll; a feed that has not been read for `LINGER`
//! stops.

mod collection;
mod kinds;
mod lookup;
mod survey;

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{AsyncReadExt as _, FutureExt as _};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{sync::watch, time::Instant};

pub use self::{
    collection::{Collection, Representation},
    kinds::{Kind, Kinds},
    lookup::Lookup,
    survey::{Survey, SurveyPlan},
};
use crate::{
    Subject,
    api::{Api, Failure, NODES},
};

/// How long a feed keeps running after it was last read.
pub const LINGER: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const DISCOVERY_POLL: Duration = Duration::from_secs(30);
const EXCERPT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_EXCERPT_BYTES: u64 = 16 << 20;

/// The latest state of a feed.
#[derive(Default)]
pub struct Snapshot<T> {
    /// The value, which is the default until it is loaded.
    pub data: Arc<T>,
    /// Whether `data` came from the server. It stays, stale, while the server is unreachable.
    pub loaded: bool,
    /// Why the latest request failed.
    pub failure: Option<Failure>,
}

impl<T> Snapshot<T> {
    /// Whether the first request is still under way.
    pub fn is_loading(&self) -> bool {
        !self.loaded && self.failure.is_none()
    }

    /// Whether the user may not read this feed.
    pub fn is_forbidden(&self) -> bool {
        matches!(self.failure, Some(Failure::Forbidden(_)))
    }
}

/// A value that one task keeps current.
pub struct Feed<T> {
    state: Mutex<Snapshot<T>>,
    last_read: Mutex<Instant>,
    changes: watch::Sender<()>,
}

impl<T: Clone + Default> Feed<T> {
    fn read(&self) -> Snapshot<T> {
        *self.last_read.lock() = Instant::now();
        let state = self.state.lock();
        Snapshot {
            data: state.data.clone(),
            loaded: state.loaded,
            failure: state.failure.clone(),
        }
    }

    /// Returns the value without keeping the feed alive.
    fn peek(&self) -> Arc<T> {
        self.state.lock().data.clone()
    }

    /// Changes the value, clears the failure and wakes the readers.
    pub fn update(&self, change: impl FnOnce(&mut T)) {
        let mut state = self.state.lock();
        change(Arc::make_mut(&mut state.data));
        state.loaded = true;
        state.failure = None;
        self.changes.send_replace(());
    }

    /// Records a failure and wakes the readers. The value is dropped if it is forbidden or gone.
    pub fn fail(&self, failure: Failure) {
        let mut state = self.state.lock();
        if matches!(failure, Failure::Forbidden(_) | Failure::NotFound(_)) {
            *state = Snapshot::default();
        }
        state.failure = Some(failure);
        self.changes.send_replace(());
    }

    /// Records a failure and drops the value, for figures that are true only while they are current.
    pub fn lose(&self, failure: Failure) {
        *self.state.lock() = Snapshot {
            failure: Some(failure),
            ..Snapshot::default()
        };
        self.changes.send_replace(());
    }

    fn expiry(&self) -> Instant {
        *self.last_read.lock() + LINGER
    }
}

/// The running feeds of one type, by key.
pub type Feeds<T> = Arc<Mutex<HashMap<String, Arc<Feed<T>>>>>;

/// The feeds of one cluster. Clones share them.
#[derive(Clone)]
pub struct Cache {
    /// The client that the feeds use.
    pub api: Api,
    /// Returns the errors of the manifests folder, if the cluster runs on this machine. The API has only
    /// their number, because they may quote a Secret.
    pub manifest_errors: Option<Arc<dyn Fn() -> Vec<String> + Send + Sync>>,
    changes: watch::Sender<()>,
    collections: Feeds<Collection>,
    documents: Feeds<Value>,
    kinds: Feeds<Kinds>,
    pub(crate) suspects: Feeds<Survey<Subject>>,
}

impl Cache {
    /// Creates a cache without running feeds.
    pub fn new(api: Api) -> Self {
        Self {
            api,
            manifest_errors: None,
            changes: watch::Sender::new(()),
            collections: Feeds::default(),
            documents: Feeds::default(),
            kinds: Feeds::default(),
            suspects: Feeds::default(),
        }
    }

    /// Returns a receiver that wakes when any feed changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Reads a watched collection.
    pub fn collection(
        &self,
        path: &str,
        fields: &str,
        representation: Representation,
    ) -> Snapshot<Collection> {
        self.read(
            &self.collections,
            format!("{path} {fields} {representation:?}"),
            |feed| {
                let source = collection::Source {
                    api: self.api.clone(),
                    path: path.to_owned(),
                    fields: fields.to_owned(),
                    representation,
                };
                async move { source.run(&feed).await }
            },
        )
    }

    /// Reads a polled JSON document.
    pub fn document(&self, path: &str, interval: Duration) -> Snapshot<Value> {
        self.poll(&self.documents, path, "", interval, |api, path| async move {
            api.get(&path).await
        })
    }

    /// Polls a text document and keeps only what `extract` returns. A different `version` starts a new feed.
    pub(crate) fn excerpt(
        &self,
        path: &str,
        version: &str,
        interval: Duration,
        extract: fn(&str) -> Option<Value>,
    ) -> Snapshot<Value> {
        self.poll(
            &self.documents,
            path,
            &format!("excerpt {version}"),
            interval,
            move |api, path| async move {
                let mut bytes = Vec::new();
                let read = async {
                    let mut body = api.stream(&path, "*/*").await?.take(MAX_EXCERPT_BYTES);
                    body.read_to_end(&mut bytes)
                        .await
                        .map_err(|error| Failure::Unreachable(error.to_string()))
                };
                tokio::time::timeout(EXCERPT_TIMEOUT, read)
                    .await
                    .map_err(|error| Failure::Unreachable(error.to_string()))??;
                extract(&String::from_utf8_lossy(&bytes))
                    .ok_or_else(|| Failure::Refused("the response is malformed".into()))
            },
        )
    }

    /// Reads the kinds that the cluster serves.
    pub fn kinds(&self) -> Snapshot<Kinds> {
        self.poll(&self.kinds, "", "", DISCOVERY_POLL, |api, _| Kinds::fetch(api))
    }

    /// Reads the watched Nodes.
    pub fn nodes(&self) -> Snapshot<Collection> {
        self.collection(&NODES.collection(""), "", Representation::Objects)
    }

    /// Reads a feed that calls `fetch` with `source` at each interval. A different `version` starts a new
    /// feed.
    pub fn poll<T, F>(
        &self,
        feeds: &Feeds<T>,
        source: &str,
        version: &str,
        interval: Duration,
        fetch: impl Fn(Api, String) -> F + Send + 'static,
    ) -> Snapshot<T>
    where
        T: Clone + Default + Send + Sync + 'static,
        F: Future<Output = Result<T, Failure>> + Send,
    {
        self.read(feeds, format!("{source} {version}"), |feed| {
            let api = self.api.clone();
            let source = source.to_owned();
            async move {
                loop {
                    let result = fetch(api.clone(), source.clone()).await;
                    let is_transient = matches!(result, Err(Failure::Unreachable(_)));
                    match result {
                        Ok(fetched) => feed.update(|data| *data = fetched),
                        Err(failure) => feed.fail(failure),
                    }
                    tokio::time::sleep(if is_transient { RETRY_INTERVAL } else { interval }).await;
                }
            }
        })
    }

    /// Reads the feed with this key. If there is none, spawns `run` to keep a new one current.
    pub fn read<T, F>(
        &self,
        feeds: &Feeds<T>,
        key: String,
        run: impl FnOnce(Arc<Feed<T>>) -> F,
    ) -> Snapshot<T>
    where
        T: Clone + Default + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let mut running = feeds.lock();
        if let Some(feed) = running.get(&key) {
            return feed.read();
        }
        let feed = Arc::new(Feed {
            state: Mutex::default(),
            last_read: Mutex::new(Instant::now()),
            changes: self.changes.clone(),
        });
        running.insert(key.clone(), feed.clone());
        let task = tokio::spawn(run(feed.clone()).boxed());
        let feeds = feeds.clone();
        tokio::spawn(async move {
            while feed.expiry() > Instant::now() {
                tokio::time::sleep_until(feed.expiry()).await;
            }
            task.abort();
            feeds.lock().remove(&key);
        });
        Snapshot::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn polling_stops_when_no_page_reads() {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let server = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            counter.fetch_add(1, Ordering::Relaxed);
            async { http::Response::builder().body(kube::client::Body::from(b"{}".to_vec())) }
        });
        let cache = Cache::new(Api::new(kube::Client::new(server, "default")));
        let read = || cache.document("/version", Duration::from_secs(1));
        assert!(read().is_loading());
        for _ in 0..3 {
            tokio::time::sleep(LINGER / 2).await;
            assert!(read().loaded);
        }
        tokio::time::sleep(LINGER * 2).await;
        let total = requests.load(Ordering::Relaxed);
        tokio::time::sleep(LINGER * 10).await;
        assert_eq!(requests.load(Ordering::Relaxed), total);
        assert!(read().is_loading());
    }
}
