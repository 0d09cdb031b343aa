//! Finds the streams that have subscribed to an object, and paces what each namespace sends to them.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skiff_protocol::mounted_objects::{Kind, Object};
use skiff_tasks::TokenBucket;
use tokio::sync::watch;

/// The cost of telling one node of one object, which the node then reads. So the changes of a namespace cause
/// 1,000 reads per second, however many nodes mount them.
const DELIVERY_COST: Duration = Duration::from_millis(1);
/// A namespace that was quiet may cause 10,000 reads at once.
const BURST: Duration = Duration::from_secs(10);
/// The most that one round costs. At that pace the nodes read no more often than if they polled.
const MAX_ROUND_COST: Duration = Duration::from_secs(60);

/// The hash of an object's kind, namespace and name. It is short, because a large cluster has millions of
/// subscribed objects. A collision costs one question to the authorizer.
type Term = u32;

/// The serial number of a stream. It wraps long after the stream has ended.
type StreamId = u32;

type Unsent = Arc<Mutex<HashSet<Arc<Object>>>>;

#[derive(Default)]
pub(super) struct Index {
    /// Randomly keyed, so that a tenant cannot choose names that collide with those of others.
    hasher: RandomState,
    streams_by_term: BTreeSet<(Term, StreamId)>,
    streams: HashMap<StreamId, Outbox>,
    /// The stream of each node. A new one ends the previous one, which bounds the memory that a node takes.
    streams_by_node: HashMap<String, StreamId>,
    serial: StreamId,
    /// The namespaces with recent changes.
    namespaces: HashMap<String, Pending>,
}

/// The changes of one namespace that wait for their delivery.
struct Pending {
    objects: HashMap<Object, Term>,
    bucket: TokenBucket,
}

struct Outbox {
    node: String,
    terms: Box<[Term]>,
    unsent: Unsent,
    signal: watch::Sender<()>,
}

/// The changed objects that a stream has yet to send, each once.
pub(super) struct Inbox {
    pub id: StreamId,
    unsent: Unsent,
    signal: watch::Receiver<()>,
}

impl Inbox {
    /// Waits for changes; `None` once the stream has left the index. Cancel-safe.
    pub async fn next(&mut self) -> Option<Vec<Arc<Object>>> {
        self.signal.changed().await.ok()?;
        Some(Vec::from_iter(std::mem::take(&mut *self.unsent.lock())))
    }
}

impl Index {
    /// Adds a stream, in place of the node's previous one.
    pub fn join<'a>(&mut self, node: &str, objects: impl Iterator<Item = &'a Object>) -> Inbox {
        if let Some(&previous) = self.streams_by_node.get(node) {
            self.leave(previous);
        }
        self.serial = self.serial.wrapping_add(1);
        let id = self.serial;
        let terms = objects.map(|object| self.term(object.kind, &object.namespace, &object.name));
        let outbox = Outbox {
            node: node.to_owned(),
            terms: terms.collect(),
            unsent: Unsent::default(),
            signal: watch::Sender::default(),
        };
        let inbox = Inbox {
            id,
            unsent: Arc::clone(&outbox.unsent),
            signal: outbox.signal.subscribe(),
        };
        self.streams_by_term
            .extend(outbox.terms.iter().map(|term| (*term, id)));
        self.streams_by_node.insert(node.to_owned(), id);
        self.streams.insert(id, outbox);
        inbox
    }

    pub fn leave(&mut self, id: StreamId) {
        let Some(outbox) = self.streams.remove(&id) else {
            return;
        };
        self.streams_by_node.remove(&outbox.node);
        for term in outbox.terms {
            self.streams_by_term.remove(&(term, id));
        }
    }

    pub fn end_streams(&mut self) {
        *self = Self {
            serial: self.serial,
            ..Self::default()
        };
    }

    /// Notes the change of an object for the next [`deliver`](Self::deliver), if any stream wants it.
    pub fn note(&mut self, kind: Kind, namespace: &str, name: &str) {
        let term = self.term(kind, namespace, name);
        if subscribers(&self.streams_by_term, term).next().is_none() {
            return;
        }
        let pending = self.namespaces.entry(namespace.to_owned());
        let pending = pending.or_insert_with(|| Pending {
            objects: HashMap::new(),
            bucket: TokenBucket::new(BURST),
        });
        let object = Object {
            kind,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        pending.objects.insert(object, term);
    }

    /// Passes the noted changes to their streams. If a namespace has to wait, returns the time until the next
    /// call is due.
    pub fn deliver(&mut self) -> Option<Duration> {
        self.namespaces.retain(|_, pending| {
            if pending.bucket.delay().is_zero() {
                let mut cost = Duration::ZERO;
                for (object, term) in std::mem::take(&mut pending.objects) {
                    let object = Arc::new(object);
                    for id in subscribers(&self.streams_by_term, term) {
                        let outbox = &self.streams[&id];
                        outbox.unsent.lock().insert(Arc::clone(&object));
                        outbox.signal.send_replace(());
                        cost += DELIVERY_COST;
                    }
                }
                pending.bucket.spend(cost.min(MAX_ROUND_COST));
            }
            !pending.objects.is_empty() || !pending.bucket.is_full()
        });
        let namespaces = self.namespaces.values();
        let waiting = namespaces.filter(|pending| !pending.objects.is_empty());
        waiting.map(|pending| pending.bucket.delay()).min()
    }

    fn term(&self, kind: Kind, namespace: &str, name: &str) -> Term {
        self.hasher.hash_one((kind, namespace, name)) as Term
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.streams_by_term.is_empty()
            && self.streams.is_empty()
            && self.streams_by_node.is_empty()
            && self.namespaces.is_empty()
    }
}

fn subscribers(streams_by_term: &BTreeSet<(Term, StreamId)>, term: Term) -> impl Iterator<Item = StreamId> {
    let streams = streams_by_term.range((term, 0)..=(term, StreamId::MAX));
    streams.map(|(_, id)| *id)
}
