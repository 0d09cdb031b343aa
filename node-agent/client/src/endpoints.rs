//! Follows EndpointSlices: all of them through a watch, or a selection through the stream of
//! `skiff_protocol::endpoints`. The watch is also the fallback for a selection that is too large.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    sync::Arc,
    time::Duration,
};

use futures::{
    AsyncBufReadExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use http::{Request, header::CONTENT_TYPE};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{
    Api, Client,
    runtime::watcher::{self, Event},
};
use skiff_protocol::endpoints::{HEARTBEAT, Message, PATH, SliceId, Subscription};
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{debug, warn};

use crate::retry;

/// The default cluster size, in nodes, from which nodes follow endpoints on demand.
pub const LARGE_CLUSTER: u32 = 50;

const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
/// The interval between attempts to replace the fallback watch with a stream.
const PROBE_INTERVAL: Duration = Duration::from_secs(120);
/// The minimum lifetime of a stream per key and slice in its request. It bounds the load that a node's
/// clients can cause.
const MIN_LIFETIME_PER_ENTRY: Duration = Duration::from_micros(50);

type Keys = Arc<BTreeSet<String>>;
type Lines = BoxStream<'static, io::Result<String>>;

/// A selection of slices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interest {
    /// The slices of all Services.
    All,
    /// The slices with these [keys](Subscription::keys).
    Only(Keys),
}

impl Interest {
    /// Whether the selection includes all slices of `key`.
    pub fn has(&self, key: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(keys) => keys.contains(key),
        }
    }
}

/// The form in which slices are kept. Simulated nodes keep none of their content.
pub trait Slice: serde::de::DeserializeOwned + From<EndpointSlice> + Default + Send + Sync + 'static {
    /// Drops the parts that are never read.
    fn trim(&mut self) {}
}

impl Slice for EndpointSlice {
    fn trim(&mut self) {
        self.metadata.managed_fields = None;
    }
}

/// Changes to apply together, the removals first.
#[derive(Debug)]
pub struct Update<S = EndpointSlice> {
    /// The removed or replaced slices, in the form in which they were added.
    pub removed: Vec<Arc<S>>,
    /// New and changed slices.
    pub added: Vec<Arc<S>>,
    /// The selection that is complete once the update is applied.
    pub covers: Interest,
}

/// Yields updates forever. While no server answers it yields none, so the slices stay.
pub fn follow<S: Slice>(
    client: Client,
    interest: watch::Receiver<Interest>,
) -> BoxStream<'static, Update<S>> {
    let follower = Follower {
        client,
        interest,
        held: HashMap::new(),
        revision: None,
        source: None,
        next_open: Instant::now(),
    };
    stream::unfold(follower, async |mut follower| {
        Some((follower.next().await, follower))
    })
    .boxed()
}

#[derive(PartialEq, Eq, Hash)]
enum Id {
    Streamed(SliceId),
    /// Namespace and name.
    Watched([Option<String>; 2]),
}

enum Source {
    Stream(Lines, Keys),
    /// A watch whose initial list is complete.
    Watch(BoxStream<'static, Event<EndpointSlice>>),
}

struct Follower<S> {
    client: Client,
    interest: watch::Receiver<Interest>,
    held: HashMap<Id, Arc<S>>,
    revision: Option<u64>,
    source: Option<Source>,
    /// The earliest time for another stream.
    next_open: Instant,
}

#[derive(Default)]
struct Batch<S> {
    /// The changed slices by id. `None` removes a slice.
    changes: Vec<(Id, Option<S>)>,
    /// The revision that a stream committed. A watch has none.
    revision: Option<u64>,
}

impl<S: Slice> Follower<S> {
    async fn next(&mut self) -> Update<S> {
        let mut backoff = retry::backoff(MAX_RETRY_DELAY);
        loop {
            match self.step().await {
                Ok(Some(update)) => return update,
                Ok(None) => continue,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                Err(error) => warn!(%error, "reading endpoints failed; retrying"),
            }
            self.source = None;
            sleep(backoff.next_jittered()).await;
        }
    }

    async fn step(&mut self) -> io::Result<Option<Update<S>>> {
        let is_selective = *self.interest.borrow() != Interest::All;
        match &mut self.source {
            None => Box::pin(self.open()).await,
            Some(Source::Stream(lines, keys)) => {
                // A selection that only shrank does not justify a new stream.
                let is_outgrown = |wanted: &Interest| !matches!(wanted, Interest::Only(wanted) if Arc::ptr_eq(wanted, keys) || wanted.is_subset(keys));
                let outgrown = async {
                    self.interest.wait_for(is_outgrown).await.ok()?;
                    sleep_until(self.next_open).await;
                    Some(())
                };
                let batch = tokio::select! {
                    batch = read(lines) => Some(batch?),
                    Some(()) = outgrown => None,
                };
                if batch.is_none() {
                    self.source = None;
                }
                Ok(batch.map(|batch| self.apply(batch, None)))
            }
            Some(Source::Watch(events)) => {
                let change = tokio::select! {
                    Some(event) = events.next() => match event {
                        Event::Apply(slice) => (watched(&slice), Some(slice.into())),
                        Event::Delete(slice) => (watched(&slice), None),
                        // The event is `Init`, and `list` reads the `InitApply` and `InitDone` events that
                        // follow.
                        _ => {
                            let batch = list(events).await;
                            return Ok(Some(self.apply(batch, Some(|_| true))));
                        }
                    },
                    Ok(()) = self.interest.changed() => return Ok(None),
                    () = sleep_until(self.next_open), if is_selective => return Box::pin(self.open()).await,
                };
                let batch = Batch {
                    changes: vec![change],
                    ..Batch::default()
                };
                Ok(Some(self.apply(batch, None)))
            }
        }
    }

    /// Opens the source that suits the interest, and reads its first batch. A watch stays until a stream
    /// works.
    async fn open(&mut self) -> io::Result<Option<Update<S>>> {
        let interest = self.interest.borrow().clone();
        if let Interest::Only(keys) = interest {
            match self.subscribe(keys).await {
                Ok(update) => return Ok(Some(update)),
                Err(error) if error.kind() == io::ErrorKind::Unsupported || self.source.is_some() => {
                    debug!(%error, "watching all EndpointSlices instead of a selection");
                    self.next_open = Instant::now() + skiff_support::backoff::jittered(PROBE_INTERVAL);
                }
                Err(error) => return Err(error),
            }
        }
        if self.source.is_some() {
            return Ok(None);
        }
        let mut events = retry::watch(
            Api::all(self.client.clone()),
            watcher::Config::default().labels(SERVICE_NAME),
        );
        let batch = list(&mut events).await;
        self.source = Some(Source::Watch(events));
        Ok(Some(self.apply(batch, Some(|_| true))))
    }

    async fn subscribe(&mut self, keys: Keys) -> io::Result<Update<S>> {
        let held = self.held.keys().filter_map(|id| match id {
            Id::Streamed(id) => Some(*id),
            Id::Watched(_) => None,
        });
        let subscription = Subscription {
            keys,
            revision: self.revision,
            held: held.collect(),
        };
        self.next_open = Instant::now()
            + MIN_LIFETIME_PER_ENTRY * (subscription.keys.len() + subscription.held.len()) as u32;
        // `watch=true` makes the request urgent, so that it does not queue behind the agent's other requests.
        let request = Request::post(format!("{PATH}?watch=true")).header(CONTENT_TYPE, "application/json");
        let request = request
            .body(serde_json::to_vec(&subscription)?)
            .map_err(io::Error::other)?;
        let mut lines = match timeout(OPEN_TIMEOUT, self.client.request_stream(request)).await? {
            Ok(body) => body.lines().boxed(),
            // There are more keys than a request can hold.
            Err(kube::Error::Api(status)) if status.code == 413 => {
                return Err(io::Error::new(io::ErrorKind::Unsupported, status.message));
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        let batch = read(&mut lines).await?;
        self.source = Some(Source::Stream(lines, subscription.keys));
        Ok(self.apply(batch, Some(|id| matches!(id, Id::Watched(_)))))
    }

    fn apply(&mut self, batch: Batch<S>, is_replaced: Option<fn(&Id) -> bool>) -> Update<S> {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        if let Some(is_replaced) = is_replaced {
            removed.extend(
                self.held
                    .extract_if(|id, _| is_replaced(id))
                    .map(|(_, slice)| slice),
            );
        }
        for (id, slice) in batch.changes {
            removed.extend(self.held.remove(&id));
            if let Some(slice) = slice.map(Arc::new) {
                self.held.insert(id, Arc::clone(&slice));
                added.push(slice);
            }
        }
        self.revision = batch.revision;
        let covers = match &self.source {
            Some(Source::Stream(_, keys)) => Interest::Only(Arc::clone(keys)),
            _ => Interest::All,
        };
        Update {
            removed,
            added,
            covers,
        }
    }
}

fn watched(slice: &EndpointSlice) -> Id {
    Id::Watched([slice.metadata.namespace.clone(), slice.metadata.name.clone()])
}

/// Reads a watch to the end of its list.
async fn list<S: Slice>(events: &mut BoxStream<'static, Event<EndpointSlice>>) -> Batch<S> {
    let mut batch = Batch::default();
    loop {
        match events.next().await {
            Some(Event::InitApply(slice)) => batch.changes.push((watched(&slice), Some(slice.into()))),
            Some(Event::Init) => batch.changes.clear(),
            _ => return batch,
        }
    }
}

/// Reads a stream to its next commit. Not cancel-safe: the stream is unusable after a cancellation.
async fn read<S: Slice>(lines: &mut Lines) -> io::Result<Batch<S>> {
    let mut batch = Batch::default();
    loop {
        let line = timeout(HEARTBEAT * 2, lines.next())
            .await?
            .ok_or(io::ErrorKind::UnexpectedEof)??;
        match serde_json::from_str::<Message<S>>(&line)? {
            Message::Add(id, mut slice) => {
                slice.trim();
                batch.changes.push((Id::Streamed(id), Some(slice)));
            }
            Message::Remove(id) => batch.changes.push((Id::Streamed(id), None)),
            Message::Commit(revision) => {
                batch.revision = Some(revision);
                return Ok(batch);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::Response;
    use kube::{ResourceExt as _, client::Body};
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_watch_stands_in_until_the_server_accepts_the_selection_and_a_torn_batch_is_dropped() {
        let slice = |name| json!({"metadata": {"name": name, "resourceVersion": "1"}, "addressType": "IPv4"});
        let add = |id, name| json!({"add": [id, slice(name)]});
        let mut answers = vec![
            (413, json!({"kind": "Status", "code": 413}).to_string()),
            (
                200,
                json!({"metadata": {"resourceVersion": "1"}, "items": [slice("listed")]}).to_string(),
            ),
            (
                200,
                format!("{}\n{{\"commit\":1}}\n{{\"remove\":1}}\n", add(1, "first")),
            ),
            (200, format!("{}\n{{\"commit\":1}}\n", add(2, "second"))),
        ]
        .into_iter();
        let server = tower::service_fn(move |request: Request<Body>| {
            let is_watch = request.method() == "GET" && request.uri().to_string().contains("watch=true");
            let answer = if is_watch { None } else { answers.next() };
            async move {
                let Some((code, body)) = answer else {
                    return std::future::pending().await;
                };
                Ok::<_, Infallible>(
                    Response::builder()
                        .status(code)
                        .body(Body::from(body.into_bytes()))
                        .unwrap(),
                )
            }
        });
        let (_interest, wanted) = watch::channel(Interest::Only(Keys::default()));
        let mut updates = follow::<EndpointSlice>(Client::new(server, ""), wanted);
        let mut next = async || {
            let update = updates.next().await.unwrap();
            let [removed, added] = [update.removed, update.added]
                .map(|all| String::from_iter(all.iter().map(|slice| slice.name_any())));
            format!("-{removed} +{added} {}", update.covers.has("n/web"))
        };
        assert_eq!(next().await, "- +listed true");
        assert_eq!(next().await, "-listed +first false");
        assert_eq!(next().await, "- +second false");
    }
}
