//! The ownership graph over all kinds. It holds only the metadata of objects that have owners or are being
//! deleted. Other objects need no decision, and a live read tells whether such an owner exists.

use std::{
    borrow::Borrow,
    collections::{HashMap, HashSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::waits::unreported;
use crate::{
    Api, ResourceKind, WatchEvent,
    machinery::{COALESCE_DELAY, Meta, Queue, queue::QueueKey},
};

/// How long a kind is still watched after its definition is deleted, to receive the deletions that preceded
/// that.
const RETIRED_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Uid(Arc<str>);

impl Uid {
    pub fn new(text: &str) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Uid {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An object that needs a decision.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct DueObject {
    pub uid: Uid,
    namespace: String,
}

impl DueObject {
    fn from_entry(entry: &Entry) -> Self {
        Self {
            uid: entry.uid.clone(),
            namespace: entry.namespace.clone(),
        }
    }
}

impl QueueKey for DueObject {
    fn tenant(&self) -> &str {
        &self.namespace
    }
}

impl fmt::Display for DueObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.uid.fmt(f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub uid: Uid,
    pub api_version: String,
    pub group: String,
    pub kind: String,
    pub name: String,
    /// The owner must wait for this object when it is deleted in the foreground.
    pub blocks: bool,
}

/// The metadata of one object.
#[derive(Debug)]
pub struct Entry {
    pub kind: Arc<ResourceKind>,
    pub namespace: String,
    pub name: String,
    pub uid: Uid,
    pub revision: u64,
    /// The owner references. Objects with the same owners share the list.
    pub owners: Arc<[Owner]>,
    pub deleting: bool,
    /// Has the finalizer `foregroundDeletion`.
    pub foreground: bool,
    /// Has the finalizer `orphan`.
    pub orphan: bool,
    /// Of an object that is being deleted, a finalizer about which no other controller reports.
    pub held_by: Option<Box<str>>,
    /// The number of the last list of its kind that included the object.
    listing: u32,
}

#[derive(Clone, Debug)]
pub struct Dependent {
    pub uid: Uid,
    /// The owner must wait for it. False where it waits for the owner too: in a cycle, each would wait
    /// forever.
    pub blocks: bool,
}

/// An object with its dependents.
#[derive(Debug)]
pub struct Subgraph {
    pub entry: Arc<Entry>,
    pub dependents: Vec<Dependent>,
}

type OnRemoved = Box<dyn Fn(&str) + Send + Sync>;

#[derive(Default)]
pub struct Graph {
    /// The kinds that are stored now.
    kinds: RwLock<Vec<Arc<ResourceKind>>>,
    state: Mutex<State>,
    queue: Arc<Queue<DueObject>>,
    /// The initial kinds that are not listed yet; `None` before the start.
    missing: watch::Sender<Option<HashSet<Arc<ResourceKind>>>>,
    on_removed: RwLock<Vec<OnRemoved>>,
}

#[derive(Default)]
struct State {
    entries: HashMap<Uid, Arc<Entry>>,
    dependents: HashMap<Uid, HashSet<Uid>>,
    /// The owners whose deletion was seen, and whether each was namespaced. The API cannot be asked about an
    /// owner whose definition is gone too.
    deleted: HashMap<Uid, bool>,
    /// The owners of any kind that were deleted and still have dependents.
    removed: HashSet<Uid>,
}

impl Graph {
    /// Returns the queue of objects that need a decision.
    pub fn queue(&self) -> Arc<Queue<DueObject>> {
        self.queue.clone()
    }

    /// Queues the given objects that are in the graph. The others need no decision.
    pub fn enqueue(&self, uids: &[Uid]) {
        for entry in uids.iter().filter_map(|uid| self.entry(uid)) {
            self.queue.add(DueObject::from_entry(&entry));
        }
    }

    /// Calls `listener` with the namespace of each deleted object.
    pub fn on_removed(&self, listener: impl Fn(&str) + Send + Sync + 'static) {
        self.on_removed.write().push(Box::new(listener));
    }

    /// Waits until all kinds are listed.
    pub async fn synced(&self) {
        let mut missing = self.missing.subscribe();
        // An error means that the sender is gone, which `self` holds.
        let _ = missing
            .wait_for(|missing| missing.as_ref().is_some_and(HashSet::is_empty))
            .await;
    }

    /// The kind of an owner reference, in whichever version it is served.
    pub fn kind(&self, group: &str, kind: &str) -> Option<Arc<ResourceKind>> {
        let kinds = self.kinds.read();
        kinds
            .iter()
            .find(|known| known.group == group && known.kind == kind)
            .cloned()
    }

    /// Whether the deletion of this owner was seen, and its scope let it own `dependent`.
    pub fn was_deleted(&self, owner: &Uid, dependent: &Entry) -> bool {
        let namespaced = self.state.lock().deleted.get(owner).copied();
        namespaced.is_some_and(|namespaced| !namespaced || dependent.kind.namespaced)
    }

    /// Whether this owner was deleted while it had dependents.
    pub fn saw_deletion(&self, owner: &Uid) -> bool {
        self.state.lock().removed.contains(owner)
    }

    /// Returns an object without its dependents.
    pub fn entry(&self, uid: &Uid) -> Option<Arc<Entry>> {
        self.state.lock().entries.get(uid).cloned()
    }

    /// Returns an object with its dependents.
    pub fn subgraph_of(&self, uid: &Uid) -> Option<Subgraph> {
        let state = self.state.lock();
        let entry = state.entries.get(uid)?.clone();
        let waiting = state.waiting_for(&entry);
        let dependents = state.dependents.get(uid).into_iter().flatten();
        let dependents = dependents
            .filter_map(|d| state.entries.get(d))
            .map(|d| Dependent {
                uid: d.uid.clone(),
                blocks: d.owners.iter().any(|o| o.uid == *uid && o.blocks) && !waiting.contains(&d.uid),
            });
        Some(Subgraph {
            dependents: dependents.collect(),
            entry,
        })
    }

    /// Returns all objects that may need a decision.
    pub fn all(&self) -> Vec<DueObject> {
        let state = self.state.lock();
        state
            .entries
            .values()
            .map(|entry| DueObject::from_entry(entry))
            .collect()
    }

    /// Watches every kind, including those added later, until the future is dropped.
    pub async fn feed(self: Arc<Self>, api: Arc<dyn Api>) {
        let mut changes = api.kind_changes();
        let mut followed: HashMap<Arc<ResourceKind>, DropGuard> = HashMap::new();
        let mut followers = FuturesUnordered::new();
        loop {
            let mut kinds = api.kinds();
            // Events neither own nor are owned.
            kinds.retain(|kind| kind.is_custom || kind.is_aggregated || kind.kind != "Event");
            followed.retain(|kind, _| kinds.contains(kind));
            self.missing.send_modify(|missing| {
                // An extension API server may never answer.
                let stored = kinds.iter().filter(|kind| !kind.is_aggregated);
                missing.get_or_insert_with(|| stored.cloned().collect());
            });
            for kind in &kinds {
                followed.entry(kind.clone()).or_insert_with(|| {
                    let retired = CancellationToken::new();
                    followers.push(self.follow_until(&*api, kind.clone(), retired.clone()));
                    retired.drop_guard()
                });
            }
            *self.kinds.write() = kinds;
            loop {
                tokio::select! {
                    Some(()) = changes.next() => break,
                    Some(()) = followers.next() => {}
                    else => return,
                }
            }
        }
    }

    /// Watches a kind until shortly after it is retired, and then forgets its objects.
    async fn follow_until(&self, api: &dyn Api, kind: Arc<ResourceKind>, retired: CancellationToken) {
        let drained = async {
            retired.cancelled().await;
            tokio::time::sleep(RETIRED_GRACE).await;
        };
        tokio::select! {
            () = self.follow(api, &kind) => {}
            () = drained => {}
        }
        self.listed(&kind);
        self.drop_absent(&kind, u32::MAX);
    }

    fn listed(&self, kind: &Arc<ResourceKind>) {
        self.missing
            .send_if_modified(|missing| missing.as_mut().is_some_and(|missing| missing.remove(kind)));
    }

    /// Queues the objects with an owner of a kind that has just appeared: nothing could be decided about them
    /// so far.
    fn queue_dependents_of(&self, kind: &ResourceKind) {
        let state = self.state.lock();
        let is_owned = |entry: &&Arc<Entry>| {
            entry
                .owners
                .iter()
                .any(|owner| owner.kind == kind.kind && owner.group == kind.group)
        };
        state
            .entries
            .values()
            .filter(is_owned)
            .for_each(|entry| self.queue.add(DueObject::from_entry(entry)));
    }

    #[tracing::instrument(name = "ownership_graph", skip_all, fields(kind = kind.kind))]
    async fn follow(&self, api: &dyn Api, kind: &Arc<ResourceKind>) {
        let mut listing = 0;
        loop {
            let mut events = api.watch(kind.name(), may_matter);
            while let Some(batch) = events.next().await {
                for event in batch {
                    match event {
                        WatchEvent::Listing => listing += 1,
                        WatchEvent::Applied(json) => match Meta::parse(&json) {
                            Ok(meta) => self.insert(kind, &meta, listing),
                            Err(error) => {
                                tracing::warn!(%error, "skipping an object without metadata")
                            }
                        },
                        WatchEvent::Deleted(json) => {
                            // An object without metadata was never inserted, and was logged then.
                            if let Ok(meta) = Meta::parse(&json) {
                                self.note_deleted(kind, &meta.uid);
                                self.remove(&meta.uid, &meta.namespace);
                            }
                        }
                        WatchEvent::Synced => {
                            if listing == 1 {
                                self.listed(kind);
                                if kind.is_custom || kind.is_aggregated {
                                    self.queue_dependents_of(kind);
                                }
                            } else {
                                self.drop_absent(kind, listing);
                            }
                        }
                    }
                }
                tokio::time::sleep(COALESCE_DELAY).await;
            }
            tracing::warn!("watch ended");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    fn insert(&self, kind: &Arc<ResourceKind>, meta: &Meta<'_>, listing: u32) {
        let mut state = self.state.lock();
        let old = state.entries.get(&*meta.uid).cloned();
        if old.is_none() && meta.owner_references.is_empty() && !meta.is_terminating() {
            return;
        }
        let entry = Arc::new(Entry {
            kind: kind.clone(),
            namespace: meta.namespace.clone().into_owned(),
            name: meta.name.clone().into_owned(),
            uid: old
                .as_ref()
                .map_or_else(|| Uid::new(&meta.uid), |old| old.uid.clone()),
            revision: meta.revision(),
            owners: state.owners(meta),
            deleting: meta.is_terminating(),
            foreground: meta.finalizers.iter().any(|f| f == "foregroundDeletion"),
            orphan: meta.finalizers.iter().any(|f| f == "orphan"),
            held_by: if meta.is_terminating() {
                unreported(&meta.finalizers).map(Box::from)
            } else {
                None
            },
            listing,
        });
        let changed = old.as_ref().is_none_or(|old| {
            old.owners != entry.owners
                || old.held_by != entry.held_by
                || (old.deleting, old.foreground, old.orphan)
                    != (entry.deleting, entry.foreground, entry.orphan)
        });
        if !changed {
            state.entries.insert(entry.uid.clone(), entry);
            return;
        }
        let mut concerned = Vec::new();
        let blocked: HashSet<&Uid> = entry.owners.iter().filter(|o| o.blocks).map(|o| &o.uid).collect();
        for owner in old.iter().flat_map(|old| &*old.owners) {
            state.unlink(&owner.uid, &entry.uid);
            // An owner that this object no longer blocks may finish its deletion.
            let still_blocks = blocked.contains(&owner.uid);
            if owner.blocks && !still_blocks && state.entries.get(&owner.uid).is_some_and(|o| o.deleting) {
                concerned.push(owner.uid.clone());
            }
        }
        for owner in &*entry.owners {
            let dependents = state.dependents.entry(owner.uid.clone()).or_default();
            dependents.insert(entry.uid.clone());
        }
        let needs_decision = entry.deleting || !entry.owners.iter().all(|owner| state.keeps(owner, &entry));
        // An owner has entered foreground deletion, so its dependents are due.
        if entry.deleting && entry.foreground {
            concerned.extend(state.dependents.get(&entry.uid).into_iter().flatten().cloned());
        }
        state.entries.insert(entry.uid.clone(), entry.clone());
        drop(state);
        if needs_decision {
            self.queue.add(DueObject::from_entry(&entry));
        }
        self.enqueue(&concerned);
    }

    fn note_deleted(&self, kind: &ResourceKind, uid: &str) {
        let mut state = self.state.lock();
        if !state.dependents.contains_key(uid) {
            return;
        }
        state.removed.insert(Uid::new(uid));
        if kind.is_custom || kind.is_aggregated {
            state.deleted.insert(Uid::new(uid), kind.namespaced);
        }
    }

    fn remove(&self, uid: &str, namespace: &str) {
        let mut state = self.state.lock();
        let mut concerned: Vec<Uid> = state.dependents.get(uid).into_iter().flatten().cloned().collect();
        if let Some(entry) = state.entries.remove(uid) {
            for owner in &*entry.owners {
                state.unlink(&owner.uid, &entry.uid);
                let waiting = state.entries.get(&owner.uid).filter(|owner| owner.deleting);
                concerned.extend(waiting.map(|owner| owner.uid.clone()));
            }
        }
        drop(state);
        self.enqueue(&concerned);
        self.on_removed
            .read()
            .iter()
            .for_each(|listener| listener(namespace));
    }

    /// Drops the objects that a relist did not include: they are deleted, or have lost their owners. Owners
    /// outside the graph may be deleted too, so everything is queued.
    fn drop_absent(&self, kind: &Arc<ResourceKind>, listing: u32) {
        let absent: Vec<Arc<Entry>> = {
            let state = self.state.lock();
            let entries = state.entries.values();
            let absent = entries.filter(|entry| Arc::ptr_eq(&entry.kind, kind) && entry.listing != listing);
            absent.cloned().collect()
        };
        absent
            .iter()
            .for_each(|entry| self.remove(entry.uid.as_str(), &entry.namespace));
        self.all().into_iter().for_each(|due| self.queue.add(due));
    }
}

/// Whether an object has owners or is being deleted. The same field names elsewhere in its JSON give a false
/// positive.
fn may_matter(json: &str) -> bool {
    json.contains(r#""ownerReferences":"#) || json.contains(r#""deletionTimestamp":"#)
}

impl State {
    /// The owners in foreground deletion that wait for `entry`, directly or through other such owners.
    fn waiting_for(&self, entry: &Entry) -> HashSet<&Uid> {
        let mut waiting = HashSet::new();
        let mut next = vec![entry];
        while let Some(entry) = next.pop() {
            let blocked = entry.owners.iter().filter(|owner| owner.blocks);
            for owner in blocked.filter_map(|owner| self.entries.get(&owner.uid)) {
                if owner.deleting && owner.foreground && waiting.insert(&owner.uid) {
                    next.push(owner);
                }
            }
        }
        waiting
    }

    /// Whether an owner is known to exist and is not being deleted. Its deletion would queue the dependent.
    fn keeps(&self, owner: &Owner, dependent: &Entry) -> bool {
        let owner = self.entries.get(&owner.uid);
        owner.is_some_and(|owner| !owner.deleting && owner.namespace == dependent.namespace)
    }

    fn unlink(&mut self, owner: &Uid, dependent: &Uid) {
        if let Some(dependents) = self.dependents.get_mut(owner) {
            dependents.remove(dependent);
            if dependents.is_empty() {
                self.dependents.remove(owner);
                self.deleted.remove(owner);
                self.removed.remove(owner);
            }
        }
    }

    /// Returns the owners of an object. Shares a sibling's list if it is equal, as it mostly is.
    fn owners(&self, meta: &Meta<'_>) -> Arc<[Owner]> {
        let owners = meta.owner_references.iter().map(|owner| Owner {
            uid: Uid::new(&owner.uid),
            api_version: owner.api_version.to_string(),
            group: owner
                .api_version
                .rsplit_once('/')
                .map_or("", |(group, _)| group)
                .to_owned(),
            kind: owner.kind.to_string(),
            name: owner.name.to_string(),
            blocks: owner.block_owner_deletion == Some(true),
        });
        let owners: Vec<Owner> = owners.collect();
        let siblings = owners.first().and_then(|owner| self.dependents.get(&owner.uid));
        let sibling = siblings.and_then(|siblings| self.entries.get(siblings.iter().next()?));
        match sibling.filter(|sibling| *sibling.owners == *owners) {
            Some(sibling) => sibling.owners.clone(),
            None => owners.into(),
        }
    }
}
