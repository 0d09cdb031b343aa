//! Keeps the catalog in step with the stored CustomResourceDefinitions.
//!
//! A background task follows them, but requests do not rely on it: each checks the revision of its
//! definition. A definition that a client has seen as established is therefore served by every server, with
//! the schema that the client has written.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use skiff_resources::{Resource, custom};
use skiff_store::{Compare, Entry, Revision};

use crate::{
    status::Status,
    storage::{Storage, meta},
};

const GROUP: &str = "apiextensions.k8s.io";
const PLURAL: &str = "customresourcedefinitions";
/// How long discovery waits for a read barrier.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// The definitions behind the catalog, by store key.
#[derive(Default)]
pub(in crate::storage) struct Definitions {
    loaded: RwLock<HashMap<Bytes, Arc<LoadedDefinition>>>,
    /// Held while loading, so that an older state cannot replace a newer one.
    loading: Mutex<()>,
}

/// One definition.
struct LoadedDefinition {
    revision: Revision,
    terminating: bool,
    /// `None` until the definition is established.
    source: Option<Source>,
    resources: Vec<Arc<Resource>>,
}

/// Identifies the state of a definition that its resources were built from.
#[derive(PartialEq)]
struct Source {
    uid: String,
    generation: Value,
    accepted_names: Value,
}

fn definition_key(group: &str, plural: &str) -> Bytes {
    skiff_store::key::object(GROUP, PLURAL, "", &format!("{plural}.{group}"))
}

impl Storage {
    /// The served resource with this group, version and plural.
    ///
    /// # Errors
    /// 503 when it is unknown here and there is no quorum to ask.
    pub async fn find(
        &self,
        group: &str,
        version: &str,
        plural: &str,
    ) -> Result<Option<Arc<Resource>>, Status> {
        let served = || self.catalog().find(group, version, plural).cloned();
        match served() {
            Some(resource) if resource.custom.is_none() => return Ok(Some(resource)),
            None if !group.contains('.') => return Ok(None),
            _ => {}
        }
        let key = definition_key(group, plural);
        self.definition(&key);
        if let Some(resource) = served() {
            return Ok(Some(resource));
        }
        self.fresh(None).await?;
        self.definition(&key);
        Ok(served())
    }

    /// Brings the catalog up to date with the cluster, for discovery. Without a quorum it shows what this
    /// member has.
    pub(crate) async fn refresh_catalog(&self) {
        if self.store().leadership().borrow().leader.is_some() {
            let _ = tokio::time::timeout(REFRESH_TIMEOUT, self.fresh(None)).await;
        }
        self.load_definitions();
    }

    /// Refuses to create an object whose definition is being deleted. Returns the condition under which that
    /// stays true.
    pub(crate) fn definition_guard(&self, resource: &Resource) -> Result<Option<Compare>, Status> {
        let Some(custom) = &resource.custom else {
            return Ok(None);
        };
        let key = definition_key(&resource.group, &resource.plural);
        let is_same = |source: &Source| source.uid == *custom.definition.uid;
        let loaded = self
            .definition(&key)
            .filter(|loaded| loaded.source.as_ref().is_some_and(is_same));
        let loaded = loaded.ok_or_else(Status::no_such_path)?;
        if loaded.terminating {
            return Err(Status::new(
                405,
                "MethodNotAllowed",
                "create not allowed while custom resource definition is terminating",
            ));
        }
        Ok(Some(Compare::At(key, loaded.revision)))
    }

    /// The definition under a key as this member stores it now.
    fn definition(&self, key: &Bytes) -> Option<Arc<LoadedDefinition>> {
        let loaded = || self.inner.definitions.loaded.read().get(key).cloned();
        let known = loaded();
        if known.as_ref().map(|known| known.revision) == self.store().get(key).map(|entry| entry.mod_revision)
        {
            return known;
        }
        self.load_definitions();
        loaded()
    }

    /// Brings the catalog up to date with this member's store.
    pub fn load_definitions(&self) {
        let definitions = &self.inner.definitions;
        let _loading = definitions.loading.lock();
        let prefix = skiff_store::key::prefix(GROUP, PLURAL, None);
        // A range at the newest revision fails only when the store is closed.
        let Ok(page) = self.scan(prefix) else {
            return;
        };
        let is_current = {
            let loaded = definitions.loaded.read();
            let is_loaded = |entry: &Entry| {
                loaded
                    .get(&entry.key)
                    .is_some_and(|known| known.revision == entry.mod_revision)
            };
            loaded.len() == page.entries.len() && page.entries.iter().all(is_loaded)
        };
        if is_current {
            return;
        }
        let before = definitions.loaded.read().clone();
        let load = |entry: &Entry| match before.get(&entry.key) {
            Some(known) if known.revision == entry.mod_revision => known.clone(),
            known => Arc::new(self.load_definition(entry, known)),
        };
        let after: Vec<_> = page
            .entries
            .iter()
            .map(|entry| (entry.key.clone(), load(entry)))
            .collect();
        let mut resources: Vec<_> = after
            .iter()
            .flat_map(|(_, loaded)| loaded.resources.iter().cloned())
            .collect();
        resources
            .sort_by_cached_key(|resource| (resource.group.clone(), custom::priority(&resource.version)));
        self.inner.catalog.replace_custom(resources);
        *definitions.loaded.write() = after.into_iter().collect();
    }

    /// A change of the status alone keeps the resources, and with them the open watches. An unreadable
    /// definition serves nothing.
    fn load_definition(&self, entry: &Entry, known: Option<&Arc<LoadedDefinition>>) -> LoadedDefinition {
        let crd = self.parse(entry).unwrap_or_default();
        let names = &crd["status"]["acceptedNames"];
        let group = meta::text(&crd, "spec.group");
        let plural = meta::text(names, "plural");
        // The status can be written by hand, and must not lead to the objects of another resource.
        let is_served = custom::is_established(&crd)
            && entry.key == definition_key(group, plural)
            && self.built_in(group, plural).is_err();
        let source = is_served.then(|| Source {
            uid: meta::uid(&crd).to_owned(),
            generation: crd["metadata"]["generation"].clone(),
            accepted_names: names.clone(),
        });
        let terminating = meta::deleting(&crd);
        let resources = match known {
            _ if !is_served => Vec::new(),
            Some(known) if known.source == source => known.resources.clone(),
            _ => custom::resources(&crd),
        };
        LoadedDefinition {
            revision: entry.mod_revision,
            terminating,
            source,
            resources,
        }
    }

    /// Keeps the catalog up to date until the store closes.
    pub(crate) async fn follow_definitions(&self) {
        let Ok(resource) = self.built_in(GROUP, PLURAL) else {
            return;
        };
        let mut follower = self.follow(resource, |_| false);
        while follower.next().await.is_some() {
            self.load_definitions();
        }
    }
}
