//! Finds the API of a kind by discovery.

use std::collections::HashMap;

use kube::{
    Api, Client,
    api::{ApiResource, DynamicObject, GroupVersionKind},
    discovery::{Scope, pinned_kind},
    error::DiscoveryError,
};

use crate::folder::Key;

/// A client that remembers the kinds that it has found.
pub struct Kinds {
    pub client: Client,
    found: HashMap<GroupVersionKind, (ApiResource, Scope)>,
}

impl Kinds {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            found: HashMap::new(),
        }
    }

    /// Returns the API that has this object; `None` if the server does not serve its kind in this version.
    pub async fn api(&mut self, key: &Key, version: &str) -> kube::Result<Option<Api<DynamicObject>>> {
        let kind = GroupVersionKind::gvk(&key.group, version, &key.kind);
        if !self.found.contains_key(&kind) {
            let (resource, capabilities) = match pinned_kind(&self.client, &kind).await {
                Err(kube::Error::Discovery(DiscoveryError::MissingKind(_))) => return Ok(None),
                Err(kube::Error::Api(status)) if status.code == 404 => return Ok(None),
                found => found?,
            };
            self.found.insert(kind.clone(), (resource, capabilities.scope));
        }
        Ok(Some(match &self.found[&kind] {
            (resource, Scope::Cluster) => Api::all_with(self.client.clone(), resource),
            (resource, Scope::Namespaced) => {
                Api::namespaced_with(self.client.clone(), &key.namespace, resource)
            }
        }))
    }
}
