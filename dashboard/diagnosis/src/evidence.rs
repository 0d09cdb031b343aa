//! The reads of one diagnosis, with a record of those that failed or are under way.

use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use serde_json::Value;
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;

use super::Subject;
use crate::{
    api::{EVENTS, Failure, JOBS, NODES, Resource, SLICES},
    cache::{Cache, Collection, Lookup, Representation, Snapshot},
    object::{Object as _, event_time},
    outdated::is_past,
};

/// The most nodes that one check queries.
const MAX_NODES: usize = 50;
const OBJECT_POLL: Duration = Duration::from_secs(5);
const NODE_POLL: Duration = Duration::from_secs(5);

/// Whether each kind is listed once for all namespaces, or once for each.
pub enum Listing {
    ClusterWide,
    PerNamespace,
}

impl Listing {
    /// Returns the listing for a diagnosis of one namespace, or of all for an empty one.
    pub fn covering(namespace: &str) -> Self {
        match namespace {
            "" => Self::ClusterWide,
            _ => Self::PerNamespace,
        }
    }
}

pub struct Evidence<'a> {
    pub cache: &'a Cache,
    listing: Listing,
    /// The collections by path, as they were first read, so that changes during a diagnosis do not make it
    /// build their indexes again. `None` marks a collection that is not loaded.
    collections: RefCell<HashMap<String, Option<Arc<Collection>>>>,
    unchecked: RefCell<BTreeSet<String>>,
    loading: RefCell<BTreeSet<String>>,
}

impl<'a> Evidence<'a> {
    pub fn new(cache: &'a Cache, listing: Listing) -> Self {
        Self {
            cache,
            listing,
            collections: RefCell::default(),
            unchecked: RefCell::default(),
            loading: RefCell::default(),
        }
    }

    /// Returns the reads that failed, and those under way.
    pub fn gaps(self) -> (Vec<String>, Vec<String>) {
        (
            Vec::from_iter(self.unchecked.take()),
            Vec::from_iter(self.loading.take()),
        )
    }

    pub fn skip(&self, what: &str, cause: &str) {
        self.unchecked.borrow_mut().insert(format!("{what} ({cause})"));
    }

    /// Returns the data of a snapshot, if it is loaded. A failure is recorded for the diagnosis to report, so
    /// a caller may go on as if there were no objects.
    pub fn read<T>(&self, what: &str, snapshot: Snapshot<T>) -> Option<Arc<T>> {
        match snapshot.failure {
            Some(Failure::Forbidden(_)) => self.skip(what, "forbidden"),
            Some(_) => self.skip(what, "unavailable"),
            None if snapshot.loaded => {}
            None => {
                self.loading.borrow_mut().insert(what.into());
            }
        }
        snapshot.loaded.then_some(snapshot.data)
    }

    /// Returns the namespace to list in order to read `namespace`: itself, or empty for all.
    pub fn widen<'n>(&self, namespace: &'n str) -> &'n str {
        match self.listing {
            Listing::ClusterWide => "",
            Listing::PerNamespace => namespace,
        }
    }

    /// Returns a collection that covers the namespace. A collection of events holds only warnings.
    pub fn list(&self, resource: &Resource, namespace: &str) -> Option<Arc<Collection>> {
        let fields = if *resource == EVENTS { "type=Warning" } else { "" };
        let path = resource.collection(self.widen(namespace));
        let mut collections = self.collections.borrow_mut();
        let collection = collections.entry(path).or_insert_with_key(|path| {
            let snapshot = self.cache.collection(path, fields, Representation::Objects);
            self.read(&resource.plural, snapshot)
        });
        collection.clone()
    }

    /// Returns a collection like [`Self::list`]. It is empty if the kind is not served or cannot be read.
    pub fn list_kind(&self, (group, kind): (&str, &str), namespace: &str) -> Arc<Collection> {
        let kinds = self.read("discovery", self.cache.kinds()).unwrap_or_default();
        let kind = kinds.get(group, kind);
        kind.and_then(|kind| self.list(&kind.resource, namespace))
            .unwrap_or_default()
    }

    /// Returns the matching objects of a kind, or none if the cluster does not serve the kind.
    pub fn find(&self, (group, kind): (&str, &str), namespace: &str, lookup: Lookup) -> Vec<Subject> {
        let kinds = self.read("discovery", self.cache.kinds()).unwrap_or_default();
        let Some(kind) = kinds.get(group, kind) else {
            return Vec::new();
        };
        let namespace = if kind.is_namespaced { namespace } else { "" };
        let objects = self.list(&kind.resource, namespace).unwrap_or_default();
        let subject = |object: &Arc<Value>| Subject {
            resource: kind.resource.clone(),
            kind: kind.name.clone(),
            object: object.clone(),
        };
        objects.find(namespace, lookup).map(subject).collect()
    }

    /// Finds objects like [`Self::find`], but records no gap if the user may not read them. That suits the
    /// objects of other namespaces, which a tenant could not change either.
    pub fn find_if_permitted(
        &self,
        (group, kind): (&str, &str),
        namespace: &str,
        lookup: Lookup,
    ) -> Vec<Subject> {
        let kinds = self.read("discovery", self.cache.kinds()).unwrap_or_default();
        let is_forbidden = kinds.get(group, kind).is_some_and(|kind| {
            let path = kind.resource.collection(self.widen(namespace));
            let failure = self.cache.collection(&path, "", Representation::Objects).failure;
            matches!(failure, Some(Failure::Forbidden(_)))
        });
        if is_forbidden {
            return Vec::new();
        }
        self.find((group, kind), namespace, lookup)
    }

    pub fn slices(&self, service: &Value) -> Option<Vec<Arc<Value>>> {
        let all = self.list(&SLICES, service.namespace())?;
        let own = all.find(
            service.namespace(),
            Lookup::Labelled(SERVICE_NAME, service.name()),
        );
        Some(own.cloned().collect())
    }

    /// Returns an object's latest warning event.
    pub fn warning(&self, object: &Value) -> Option<Arc<Value>> {
        self.warning_that(object, |_| true)
    }

    pub fn warning_that(&self, object: &Value, wanted: impl Fn(&Value) -> bool) -> Option<Arc<Value>> {
        let events = self.warnings(object).into_iter();
        events
            .filter(|event| wanted(event))
            .max_by_key(|event| event_time(event))
    }

    /// Returns an object's warning events, without those that its state has outdated. Those of a
    /// cluster-scoped object are in the namespace `default`.
    pub fn warnings(&self, object: &Value) -> Vec<Arc<Value>> {
        let namespace = match object.namespace() {
            "" => "default",
            own => own,
        };
        let Some(all) = self.list(&EVENTS, namespace) else {
            return Vec::new();
        };
        // Only this namespace is searched, so that one tenant's event cannot explain another tenant's object.
        all.find(namespace, Lookup::EventsAbout(object.uid()))
            .filter(|event| !is_past(object, event, || self.list(&JOBS, namespace)))
            .cloned()
            .collect()
    }

    /// Returns a collection with the warning events of a namespace.
    pub fn all_warnings(&self, namespace: &str) -> Option<Arc<Collection>> {
        self.list(&EVENTS, namespace)
    }

    /// Reads one object. Returns `None` if it does not exist, or cannot be read.
    pub fn fetch(&self, (group, kind): (&str, &str), namespace: &str, name: &str) -> Option<Subject> {
        let kinds = self.read("discovery", self.cache.kinds())?;
        if matches!(name, "" | "." | "..") {
            return None;
        }
        let kind = kinds.get(group, kind)?;
        let path = kind
            .resource
            .object(if kind.is_namespaced { namespace } else { "" }, name);
        let snapshot = self.cache.document(&path, OBJECT_POLL);
        if matches!(snapshot.failure, Some(Failure::NotFound(_))) {
            return None;
        }
        Some(Subject {
            resource: kind.resource.clone(),
            kind: kind.name.clone(),
            object: self.read(&kind.resource.plural, snapshot)?,
        })
    }

    /// Reads a JSON document from each pair of node and path, through `nodes/proxy`.
    pub fn ask_nodes(&self, what: &str, questions: BTreeSet<(&str, String)>) -> Vec<Arc<Value>> {
        if questions.len() > MAX_NODES {
            self.skip(what, &format!("beyond {MAX_NODES} nodes"));
        }
        let ask = |(node, path): (&str, String)| {
            let path = format!("{}/proxy/{}", NODES.object("", node), path.trim_end_matches('/'));
            let answer = self
                .cache
                .excerpt(&path, "", NODE_POLL, |text| serde_json::from_str(text).ok());
            let is_current = answer.failure.is_none();
            let read = self.read(&format!("{what} from nodes/proxy"), answer);
            if is_current { read } else { None }
        };
        questions.into_iter().take(MAX_NODES).filter_map(ask).collect()
    }
}
