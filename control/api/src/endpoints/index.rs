//! Finds the slices of a key, and the streams of a slice. A change costs one parse, and one step for each
//! stream that selects it.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap, hash_map::Entry},
    hash::{DefaultHasher, Hasher as _},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use skiff_protocol::endpoints::{SliceId, Subscription, address_key, node_key};
use tokio::sync::watch;

use super::line::Line;

/// The most streams of one node. An agent needs one. A stream beyond the limit ends the oldest, which bounds
/// the memory that a node can take.
const MAX_STREAMS_PER_NODE: usize = 2;

/// The hash of a subscription key. A collision only sends a node more than it needs.
type Term = u64;

/// The hash of the node's name, and a serial number.
pub(super) type StreamId = (u64, u64);

/// Slices to add, with their lines, and slices to remove.
pub(super) type Batch = HashMap<SliceId, Option<Arc<Line>>>;

#[derive(Default)]
pub(super) struct Index {
    /// The ID of the slice under each store key.
    ids: HashMap<Bytes, SliceId>,
    slices: HashMap<SliceId, Slice>,
    slices_by_term: BTreeSet<(Term, SliceId)>,
    streams: BTreeMap<StreamId, Outbox>,
    streams_by_term: BTreeSet<(Term, StreamId)>,
    serial: u64,
}

struct Slice {
    line: Arc<Line>,
    terms: Box<[Term]>,
}

struct Outbox {
    terms: Vec<Term>,
    unsent: Arc<Mutex<Batch>>,
    signal: watch::Sender<()>,
}

/// The changes that a stream has yet to send. They are merged, so a slow client costs no more than its
/// slices.
pub(super) struct Inbox {
    pub id: StreamId,
    unsent: Arc<Mutex<Batch>>,
    signal: watch::Receiver<()>,
}

impl Inbox {
    /// Waits for the next batch; `None` once the stream has left the index. Cancel-safe.
    pub async fn next(&mut self) -> Option<Batch> {
        self.signal.changed().await.ok()?;
        Some(std::mem::take(&mut self.unsent.lock()))
    }
}

impl Index {
    /// Replaces or removes the slice under a store key.
    pub fn set(&mut self, key: &Bytes, json: Option<Bytes>) {
        let mut changes = BTreeMap::<StreamId, [Option<(SliceId, Option<Arc<Line>>)>; 2]>::new();
        let streams = |term| {
            self.streams_by_term
                .range((term, (0, 0))..=(term, (u64::MAX, u64::MAX)))
        };
        if let Some((id, old)) = self.ids.remove(key).and_then(|id| self.slices.remove_entry(&id)) {
            for term in old.terms {
                self.slices_by_term.remove(&(term, id));
                for (_, stream) in streams(term) {
                    changes.entry(*stream).or_default()[0] = Some((id, None));
                }
            }
        }
        if let Some(json) = json
            && let Some(terms) = terms(&json)
        {
            // The ID is a hash of the content, so that it also tells slices apart after a restore has reused
            // revisions.
            let id = hash(&json);
            let line = Arc::new(Line::new(id, json));
            for &term in &terms {
                self.slices_by_term.insert((term, id));
                for (_, stream) in streams(term) {
                    changes.entry(*stream).or_default()[1] = Some((id, Some(line.clone())));
                }
            }
            self.ids.insert(key.clone(), id);
            self.slices.insert(id, Slice { line, terms });
        }
        for (stream, changes) in changes {
            self.streams[&stream].post(changes.into_iter().flatten());
        }
    }

    /// Adds a stream, whose first batch is ready at once.
    pub fn join(&mut self, node: &str, subscription: &Subscription) -> Inbox {
        self.serial += 1;
        let id = (hash(node), self.serial);
        if let Some((&oldest, _)) = self
            .streams
            .range((id.0, 0)..id)
            .nth_back(MAX_STREAMS_PER_NODE - 1)
        {
            self.leave(oldest);
        }
        let terms: Vec<Term> = subscription.keys.iter().map(hash).collect();
        self.streams_by_term.extend(terms.iter().map(|term| (*term, id)));
        let selected = terms
            .iter()
            .flat_map(|&term| self.slices_by_term.range((term, 0)..=(term, SliceId::MAX)));
        let selected: BTreeSet<SliceId> = selected.map(|(_, slice)| *slice).collect();
        let unsent = Arc::new(Mutex::new(
            subscription.held.iter().map(|held| (*held, None)).collect(),
        ));
        let outbox = Outbox {
            terms,
            unsent: Arc::clone(&unsent),
            signal: watch::Sender::default(),
        };
        let signal = outbox.signal.subscribe();
        outbox.post(
            selected
                .into_iter()
                .filter_map(|slice| Some((slice, Some(self.slices.get(&slice)?.line.clone())))),
        );
        self.streams.insert(id, outbox);
        Inbox { id, unsent, signal }
    }

    pub fn leave(&mut self, id: StreamId) {
        let Some(outbox) = self.streams.remove(&id) else {
            return;
        };
        for term in outbox.terms {
            self.streams_by_term.remove(&(term, id));
        }
    }
}

impl Outbox {
    /// Adds changes to one batch. The addition and the removal of an id cancel out.
    fn post(&self, changes: impl Iterator<Item = (SliceId, Option<Arc<Line>>)>) {
        let mut unsent = self.unsent.lock();
        for (id, line) in changes {
            match unsent.entry(id) {
                Entry::Occupied(opposite) => {
                    opposite.remove();
                }
                Entry::Vacant(entry) => {
                    entry.insert(line);
                }
            }
        }
        drop(unsent);
        self.signal.send_replace(());
    }
}

/// Hashes a key or a slice. Servers of the same build agree on the hash. If others do not, a node that moves
/// between them gets its slices again.
fn hash(bytes: impl AsRef<[u8]>) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes.as_ref());
    hasher.finish()
}

/// Returns the terms of a slice; `None` if it belongs to no Service.
fn terms(json: &[u8]) -> Option<Box<[Term]>> {
    #[derive(Deserialize)]
    struct StoredSlice<'a> {
        metadata: Metadata,
        #[serde(borrow)]
        endpoints: Option<Vec<Endpoint<'a>>>,
    }
    #[derive(Deserialize)]
    struct Metadata {
        namespace: String,
        labels: Labels,
    }
    #[derive(Deserialize)]
    struct Labels {
        #[serde(rename = "kubernetes.io/service-name")]
        service: String,
        #[serde(rename = "service.kubernetes.io/headless")]
        headless: Option<String>,
    }
    #[derive(Deserialize)]
    struct Endpoint<'a> {
        #[serde(default)]
        addresses: Vec<String>,
        #[serde(borrow, default, rename = "nodeName")]
        node: Cow<'a, str>,
    }
    let StoredSlice { metadata, endpoints } = serde_json::from_slice(json).ok()?;
    let mut terms = BTreeSet::from([hash(format!(
        "{}/{}",
        metadata.namespace, metadata.labels.service
    ))]);
    for endpoint in endpoints.iter().flatten() {
        terms.insert(hash(node_key(&endpoint.node)));
        if metadata.labels.headless.is_some() {
            let addresses = endpoint.addresses.iter();
            terms.extend(addresses.filter_map(|address| Some(hash(address_key(address.parse().ok()?)))));
        }
    }
    Some(terms.into_iter().collect())
}
