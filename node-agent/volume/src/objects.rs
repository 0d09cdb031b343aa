//! The node's cache of the API objects that volumes are made from.
//!
//! All pods refresh their volumes at the same ticks, so one read per object and tick serves them all. A watch
//! per object would cost the server a stream each. The API client bounds the requests of the whole agent, and
//! serves them in order, so each namespace may queue only a few there.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{ClusterTrustBundleProjection, ConfigMap, Secret};
use kube::{Api, Client};
use parking_lot::Mutex;
use skiff_tasks::{
    Tasks,
    shares::{Limiter, Limits},
};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::{error::Error, trust_bundle};

/// Time between two ticks.
const PERIOD: Duration = Duration::from_secs(60);
/// The limit of concurrent requests for the objects of one namespace, or for trust bundles.
const READS: Limits = Limits {
    total: usize::MAX,
    per_tenant: 6,
};

/// The API objects to read.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Source {
    ConfigMap {
        namespace: String,
        name: String,
    },
    Secret {
        namespace: String,
        name: String,
    },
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
            Self::ConfigMap { namespace, .. } | Self::Secret { namespace, .. } => namespace,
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
    /// For the periodic refresh.
    LastTick,
}

/// The keys and values of an object.
pub(super) type Data = BTreeMap<String, Arc<[u8]>>;

struct Content {
    /// `None` if the object does not exist.
    data: Option<Arc<Data>>,
    is_immutable: bool,
    /// When the request for it began.
    read_at: Instant,
    /// When the last request began, which may have failed.
    tried_at: Instant,
}

struct Entry {
    used_at: Instant,
    /// Locked during a request, so that concurrent readers share it.
    content: Arc<tokio::sync::Mutex<Option<Content>>>,
}

/// The cache.
pub(crate) struct Objects {
    client: Client,
    /// A tick is this long before `started`. Random, so that nodes which start together do not tick together.
    phase: Duration,
    started: Instant,
    /// The cached objects by [`Source::key`].
    entries: Mutex<HashMap<String, Entry>>,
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
            reads: Limiter::new(READS),
        });
        let weak = Arc::downgrade(&objects);
        tasks.spawn(async move {
            loop {
                tokio::time::sleep(PERIOD).await;
                let Some(objects) = weak.upgrade() else { return };
                objects
                    .entries
                    .lock()
                    .retain(|_, entry| entry.used_at.elapsed() < PERIOD * 2);
            }
        });
        objects
    }

    /// Returns a timer for the next tick.
    pub(super) fn tick(&self) -> Sleep {
        sleep_until(self.next_tick())
    }

    fn next_tick(&self) -> Instant {
        let past = (self.started.elapsed() + self.phase).as_secs() / PERIOD.as_secs();
        self.started + (Duration::from_secs((past + 1) * PERIOD.as_secs()) - self.phase)
    }

    /// Returns the data of an object, or `None` if it does not exist.
    pub(super) async fn get(&self, source: Source, freshness: Freshness) -> Result<Option<Arc<Data>>, Error> {
        let asked_at = Instant::now();
        let next_tick = self.next_tick();
        let content = self.entry(&source);
        let mut content = content.lock().await;
        if let Some(known) = &mut *content {
            let is_fresh = match freshness {
                Freshness::Latest => known.read_at > asked_at,
                Freshness::Since(time) => known.is_immutable || known.read_at > time,
                // After a failed request the files stay as they are until the next tick.
                Freshness::LastTick => known.is_immutable || known.tried_at + PERIOD >= next_tick,
            };
            if is_fresh {
                return Ok(known.data.clone());
            }
        }
        let _permit = self.reads.acquire(source.namespace()).await;
        let began = Instant::now();
        let read = self.read(&source).await;
        if let Some(known) = &mut *content {
            known.tried_at = began;
        }
        let (data, is_immutable) = read?.unzip();
        let data = data.map(Arc::new);
        *content = Some(Content {
            data: data.clone(),
            is_immutable: is_immutable.flatten() == Some(true),
            read_at: began,
            tried_at: began,
        });
        Ok(data)
    }

    fn entry(&self, source: &Source) -> Arc<tokio::sync::Mutex<Option<Content>>> {
        let mut entries = self.entries.lock();
        let entry = entries.entry(source.key()).or_insert_with(|| Entry {
            used_at: Instant::now(),
            content: Arc::default(),
        });
        entry.used_at = Instant::now();
        Arc::clone(&entry.content)
    }

    /// Returns an object's data and its `immutable` field.
    async fn read(&self, source: &Source) -> Result<Option<(Data, Option<bool>)>, Error> {
        let client = self.client.clone();
        Ok(match source {
            Source::ConfigMap { namespace, name } => {
                let object = Api::<ConfigMap>::namespaced(client, namespace)
                    .get_opt(name)
                    .await?;
                object.map(|object| {
                    let text = object.data.into_iter().flatten();
                    let text = text.map(|(key, value)| (key, value.into_bytes().into()));
                    let binary = object.binary_data.into_iter().flatten();
                    let binary = binary.map(|(key, value)| (key, value.0.into()));
                    (text.chain(binary).collect(), object.immutable)
                })
            }
            Source::Secret { namespace, name } => {
                let object = Api::<Secret>::namespaced(client, namespace).get_opt(name).await?;
                object.map(|object| {
                    let data = object.data.into_iter().flatten();
                    (
                        data.map(|(key, value)| (key, value.0.into())).collect(),
                        object.immutable,
                    )
                })
            }
            Source::TrustBundles(source) => {
                let pem = trust_bundle::content(client, source).await?;
                Some(([(source.path.clone(), pem.into())].into(), None))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::atomic::{AtomicU32, Ordering::Relaxed},
    };

    use futures::future::join_all;
    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pods_share_one_read_per_tick_and_immutable_objects_need_none() {
        let count = Arc::new(AtomicU32::new(0));
        // Each answer holds the number of its request.
        let server = tower::service_fn(move |request: Request<Body>| {
            let number = count.fetch_add(1, Relaxed) + 1;
            let is_immutable = request.uri().path().ends_with("fixed");
            let object =
                json!({"metadata": {}, "immutable": is_immutable, "data": {"n": number.to_string()}});
            async move {
                tokio::time::sleep(Duration::from_millis(5)).await;
                Ok::<_, Infallible>(Response::new(Body::from(object.to_string().into_bytes())))
            }
        });
        let tasks = Tasks::default();
        let objects = Objects::start(Client::new(server, ""), &tasks);
        let get = async |name: &str, freshness| {
            let namespace = "a".into();
            let name = name.into();
            let data = objects
                .get(Source::ConfigMap { namespace, name }, freshness)
                .await;
            String::from_utf8(data.unwrap().unwrap()["n"].to_vec()).unwrap()
        };
        assert_eq!(get("fixed", Freshness::Latest).await, "1");
        assert_eq!(get("plain", Freshness::Latest).await, "2");
        assert_eq!(get("plain", Freshness::Latest).await, "3");
        for expected in ["4", "5", "6", "7"] {
            let before = Instant::now();
            objects.tick().await;
            assert!(before.elapsed() <= PERIOD);
            let pods = join_all((0..50).map(|_| get("plain", Freshness::LastTick))).await;
            assert_eq!(pods, [expected; 50]);
            assert_eq!(get("fixed", Freshness::LastTick).await, "1");
        }
        assert_eq!(get("fixed", Freshness::Latest).await, "8");
        // Pods that are annotated together do not wait for the tick, and share one read too.
        let annotated = Freshness::Since(Instant::now());
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(
            join_all((0..50).map(|_| get("plain", annotated))).await,
            ["9"; 50]
        );
        assert_eq!(get("fixed", annotated).await, "8");
        tokio::time::sleep(PERIOD * 4).await;
        assert!(objects.entries.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_many_names_of_one_namespace_do_not_delay_another() {
        const LATENCY: Duration = Duration::from_millis(5);
        // The mock serves as many requests at once as the agent's client sends.
        let connections = Arc::new(tokio::sync::Semaphore::new(16));
        let server = tower::service_fn(move |_: Request<Body>| {
            let connections = Arc::clone(&connections);
            async move {
                let _connection = connections.acquire().await;
                tokio::time::sleep(LATENCY).await;
                Ok::<_, Infallible>(Response::new(Body::from(br#"{"metadata": {}}"#.to_vec())))
            }
        });
        let tasks = Tasks::default();
        let objects = Objects::start(Client::new(server, ""), &tasks);
        let get = async |namespace: &str, name: usize| {
            let namespace = namespace.into();
            let name = name.to_string();
            let source = Source::Secret { namespace, name };
            assert!(objects.get(source, Freshness::Latest).await.unwrap().is_some());
        };
        let other = async {
            tokio::time::sleep(LATENCY * 10).await;
            let start = Instant::now();
            get("blue", 0).await;
            start.elapsed()
        };
        let (_, waited) = tokio::join!(join_all((0..2000).map(|name| get("red", name))), other);
        assert!(waited < LATENCY * 2, "{waited:?}");
    }
}
