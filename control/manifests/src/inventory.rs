//! The objects that were created from the folder. Only these can be pruned; an object that a killed server
//! failed to record stays.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use kube::{
    Api,
    api::{DynamicObject, ObjectMeta},
};
use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use crate::{
    StateError,
    folder::{Key, Manifest},
    kinds::Kinds,
    write_state,
};

const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it; the objects that exist by now will not be pruned",
};

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Inventory {
    /// The objects, keyed by UID.
    objects: BTreeMap<String, Entry>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub key: Key,
    is_namespaced: bool,
    version: String,
}

impl Inventory {
    pub fn load(file: &Path) -> Result<Self, StateError> {
        Ok(FORMAT.read(file)?.unwrap_or_default())
    }

    pub fn save(&self, file: &Path) -> Result<(), StateError> {
        if Self::load(file)? != *self {
            write_state(file, &FORMAT.encode(self))?;
        }
        Ok(())
    }

    /// Adds an applied object if it `is_new`, and keeps the API version of a known one current.
    pub fn record(&mut self, manifest: &Manifest, applied: ObjectMeta, is_new: bool) {
        if let Some(uid) = applied.uid.filter(|uid| is_new || self.objects.contains_key(uid)) {
            self.objects.retain(|_, entry| entry.key != manifest.key);
            let entry = Entry {
                key: manifest.key.clone(),
                is_namespaced: applied.namespace.is_some(),
                version: manifest.version.clone(),
            };
            self.objects.insert(uid, entry);
        }
    }

    /// Returns the entries, with their UIDs, that are not among the folder's `keys`.
    pub fn removed(&self, keys: &BTreeSet<Key>) -> Vec<(String, Entry)> {
        let mut removed = self.objects.clone();
        removed
            .retain(|_, entry| !keys.contains(&entry.key) && !keys.iter().any(|key| entry.is_named_by(key)));
        removed.into_iter().collect()
    }

    /// Drops the entries that are neither in the folder nor in the cluster.
    pub async fn forget_deleted(&mut self, keys: &BTreeSet<Key>, kinds: &mut Kinds) {
        for (uid, entry) in self.removed(keys) {
            if matches!(entry.find(&uid, kinds).await, Ok(None)) {
                self.objects.remove(&uid);
            }
        }
    }
}

impl Entry {
    fn is_named_by(&self, key: &Key) -> bool {
        let own = &self.key;
        (&own.group, &own.kind, &own.name) == (&key.group, &key.kind, &key.name)
            && (!self.is_namespaced || own.namespace == key.namespace)
    }

    /// Returns the object's API, if the object with this UID still exists.
    pub async fn find(&self, uid: &str, kinds: &mut Kinds) -> kube::Result<Option<Api<DynamicObject>>> {
        let Some(api) = kinds.api(&self.key, &self.version).await? else {
            return Ok(None);
        };
        let object = api.get_opt(&self.key.name).await?;
        Ok(object
            .filter(|object| object.metadata.uid.as_deref() == Some(uid))
            .map(|_| api))
    }
}

impl std::fmt::Display for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Key {
            kind,
            namespace,
            name,
            ..
        } = &self.key;
        if self.is_namespaced {
            write!(f, "{kind} {namespace}/{name}")
        } else {
            write!(f, "{kind} {name}")
        }
    }
}
