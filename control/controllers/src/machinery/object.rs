//! Typed objects and their keys.

use std::{collections::BTreeMap, fmt};

use jiff::Timestamp;
use k8s_openapi::{
    Metadata,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::ResourceName;

/// Namespace (empty for cluster-scoped objects) and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Namespace, or empty.
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();

/// An API object with metadata.
pub trait Object:
    Metadata<Ty = ObjectMeta> + DeserializeOwned + Serialize + Clone + PartialEq + Send + Sync + 'static
{
    /// The name, empty until the API has generated one.
    fn name(&self) -> &str {
        self.metadata().name.as_deref().unwrap_or_default()
    }
    /// Namespace, empty for cluster-scoped objects.
    fn namespace(&self) -> &str {
        self.metadata().namespace.as_deref().unwrap_or_default()
    }
    fn uid(&self) -> &str {
        self.metadata().uid.as_deref().unwrap_or_default()
    }
    /// Returns the `resourceVersion`, which is a number in this store, or 0 if there is none.
    fn revision(&self) -> u64 {
        self.metadata()
            .resource_version
            .as_deref()
            .and_then(|v| v.parse().ok())
            .unwrap_or_default()
    }
    fn created_at(&self) -> Option<Timestamp> {
        self.metadata().creation_timestamp.as_ref().map(|time| time.0)
    }

    /// Namespace and name.
    fn key(&self) -> Key {
        Key::new(self.namespace(), self.name())
    }
    fn labels(&self) -> &BTreeMap<String, String> {
        self.metadata().labels.as_ref().unwrap_or(&NO_LABELS)
    }
    fn annotations(&self) -> &BTreeMap<String, String> {
        self.metadata().annotations.as_ref().unwrap_or(&NO_LABELS)
    }
    fn annotations_mut(&mut self) -> &mut BTreeMap<String, String> {
        self.metadata_mut().annotations.get_or_insert_default()
    }
    fn has_finalizer(&self, name: &str) -> bool {
        self.metadata().finalizers.iter().flatten().any(|f| f == name)
    }
    /// Adds or removes a finalizer. An object that is already as wanted stays unchanged.
    fn set_finalizer(&mut self, name: &str, is_wanted: bool) {
        if self.has_finalizer(name) != is_wanted {
            let finalizers = self.metadata_mut().finalizers.get_or_insert_default();
            finalizers.retain(|finalizer| finalizer != name);
            if is_wanted {
                finalizers.push(name.into());
            }
        }
    }
    /// Whether its deletion has begun.
    fn is_terminating(&self) -> bool {
        self.metadata().deletion_timestamp.is_some()
    }
    /// The owner reference with `controller: true`.
    fn controller(&self) -> Option<&OwnerReference> {
        self.metadata()
            .owner_references
            .iter()
            .flatten()
            .find(|o| o.controller == Some(true))
    }
    /// A reference that makes this object the controller of another.
    fn controller_reference(&self) -> OwnerReference {
        OwnerReference {
            api_version: Self::API_VERSION.to_owned(),
            block_owner_deletion: Some(true),
            controller: Some(true),
            kind: Self::KIND.to_owned(),
            name: self.name().to_owned(),
            uid: self.uid().to_owned(),
        }
    }
}

impl<T> Object for T where
    T: Metadata<Ty = ObjectMeta> + DeserializeOwned + Serialize + Clone + PartialEq + Send + Sync + 'static
{
}

pub const fn resource_of<T: Object>() -> ResourceName<'static> {
    ResourceName {
        group: T::GROUP,
        version: T::VERSION,
        plural: T::URL_PATH_SEGMENT,
    }
}
