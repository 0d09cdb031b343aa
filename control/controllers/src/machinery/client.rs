//! Writes whose results the cache sees at once.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Time};
use serde_json::{Map, Value, json, value::RawValue};

use super::{Cached, Caches, Clock, Object, Recorder, Severity, events::About, resource_of, seconds};
use crate::{Api, ApiError, DeleteOptions, ResourceKind, ResourceName};

/// A write or live read that failed, or an object that can't be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The API refused.
    #[error("{verb} {resource} {object}")]
    Api {
        /// `get`, `create`, `patch`, `update`, `delete`, `list`.
        verb: &'static str,
        /// Plural.
        resource: String,
        /// Namespace and name.
        object: String,
        source: ApiError,
    },
    /// An object cannot be converted between JSON and its type.
    #[error("{resource} can't be encoded or decoded")]
    Conversion {
        /// Plural.
        resource: &'static str,
        source: serde_json::Error,
    },
    /// The reconcile must be retried later, for this reason.
    #[error("{0}")]
    Wait(&'static str),
}

impl Error {
    /// Returns the API's error, if this is one.
    pub fn api(&self) -> Option<&ApiError> {
        match self {
            Self::Api { source, .. } => Some(source),
            _ => None,
        }
    }

    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.api().is_some_and(|e| e.code == 404)
    }

    /// Whether the object is stored, but the API cannot read it.
    pub fn is_unreadable(&self) -> bool {
        self.api().is_some_and(|e| e.reason == "StorageReadError")
    }

    pub fn is_already_exists(&self) -> bool {
        self.api()
            .is_some_and(|e| e.code == 409 && e.reason == "AlreadyExists")
    }

    /// Whether another writer changed the object first. Read it again and retry.
    pub fn is_conflict(&self) -> bool {
        self.api()
            .is_some_and(|e| e.code == 409 && e.reason != "AlreadyExists")
    }

    /// Whether a create was refused because the namespace is being deleted, which is harmless.
    pub fn is_namespace_terminating(&self) -> bool {
        self.api().is_some_and(|e| e.is_namespace_terminating)
    }
}

/// The API with one controller's identity, and the caches.
#[derive(Clone)]
pub struct Client {
    pub name: &'static str,
    pub api: Arc<dyn Api>,
    pub caches: Arc<Caches>,
    clock: Clock,
    pub recorder: Recorder,
}

impl Client {
    /// Creates the client of one controller.
    pub fn new(
        name: &'static str,
        api: Arc<dyn Api>,
        caches: Arc<Caches>,
        recorder: Recorder,
        clock: Clock,
    ) -> Self {
        Self {
            name,
            api,
            caches,
            clock,
            recorder,
        }
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Returns the current time in whole seconds, as Kubernetes writes it.
    pub fn time(&self) -> Time {
        seconds(self.now())
    }

    pub async fn create<T: Cached>(&self, object: &T) -> Result<Arc<T>, Error> {
        let resource = resource_of::<T>();
        let value = serde_json::to_value(object).map_err(conversion::<T>)?;
        let name = if object.name().is_empty() {
            object.metadata().generate_name.as_deref().unwrap_or_default()
        } else {
            object.name()
        };
        let created = self.api.create(resource, value).await;
        let created = created.map_err(api_error("create", resource, object.namespace(), name))?;
        self.take::<T>(created)
    }

    /// Writes the difference between `old`, which must be as the API gave it, and `new`; refused by the API
    /// when the object has changed since. `None`: there is no difference.
    pub async fn patch<T: Cached>(
        &self,
        old: &T,
        new: &T,
        subresource: &str,
    ) -> Result<Option<Arc<T>>, Error> {
        let resource = resource_of::<T>();
        let Some(mut patch) = typed_difference(old, new).map_err(conversion::<T>)? else {
            return Ok(None);
        };
        patch["metadata"]["resourceVersion"] = json!(old.metadata().resource_version);
        patch["metadata"]["uid"] = json!(old.metadata().uid);
        let namespace = old.namespace();
        let name = old.name();
        let patched = self
            .api
            .patch(resource, namespace, name, subresource, &patch)
            .await;
        match patched {
            Ok(json) => self.take::<T>(json).map(Some),
            Err(error) => {
                if error.code == 404 {
                    T::cache(&self.caches).forget(&old.key(), old.uid());
                }
                Err(api_error("patch", resource, namespace, name)(error))
            }
        }
    }

    /// Like [`Self::patch`], but an object that is gone counts as done.
    pub async fn patch_if_exists<T: Cached>(&self, old: &T, new: &T, subresource: &str) -> Result<(), Error> {
        match self.patch(old, new, subresource).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes an object, if it is still the one with this uid. Gone already counts as done.
    pub async fn delete<T: Cached>(&self, object: &T, options: DeleteOptions) -> Result<(), Error> {
        let resource = resource_of::<T>();
        let options = DeleteOptions {
            uid: object.metadata().uid.clone(),
            ..options
        };
        match self
            .api
            .delete(resource, object.namespace(), object.name(), &options)
            .await
        {
            Ok(()) => {
                T::cache(&self.caches).mark_deleting(object.uid());
                Ok(())
            }
            Err(error) if error.code == 404 => {
                T::cache(&self.caches).forget(&object.key(), object.uid());
                Ok(())
            }
            Err(error) => Err(api_error("delete", resource, object.namespace(), object.name())(
                error,
            )),
        }
    }

    /// Deletes a pod without a grace period.
    pub async fn force_delete(&self, pod: &Pod) -> Result<(), Error> {
        let options = DeleteOptions {
            grace_seconds: Some(0),
            ..DeleteOptions::default()
        };
        self.delete(pod, options).await
    }

    /// Deletes objects of any kind from [`Api::list`]. Tries all of them, and returns the first error.
    pub async fn delete_listed(&self, objects: Vec<(Arc<ResourceKind>, Arc<Value>)>) -> Result<(), Error> {
        const PARALLEL: usize = 32;
        let delete = |(kind, object): (Arc<ResourceKind>, Arc<Value>)| async move {
            let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
            let options = DeleteOptions {
                uid: Some(text("uid").to_owned()),
                // Jobs and ReplicationControllers would otherwise wait for their pods to be orphaned.
                propagation: Some("Background"),
                ..DeleteOptions::default()
            };
            let namespace = text("namespace");
            let name = text("name");
            match self.api.delete(kind.name(), namespace, name, &options).await {
                // A conflict means another object of that name, which the next list will have.
                Err(error) if !matches!(error.code, 404 | 409) => {
                    Err(api_error("delete", kind.name(), namespace, name)(error))
                }
                _ => Ok(()),
            }
        };
        let deletions: Vec<_> = objects.into_iter().map(delete).collect();
        let results: Vec<_> = stream::iter(deletions).buffer_unordered(PARALLEL).collect().await;
        results.into_iter().collect()
    }

    /// Reads an object from the API, not from the cache. `None`: it does not exist.
    pub async fn live<T: Cached>(&self, namespace: &str, name: &str) -> Result<Option<Arc<T>>, Error> {
        let found = self.find(resource_of::<T>(), namespace, name).await?;
        found
            .map(|value| self.take::<T>(value.to_string().into()))
            .transpose()
    }

    /// Like [`Self::live`], for an object of any kind, which no cache receives.
    pub async fn find(
        &self,
        resource: ResourceName<'_>,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Error> {
        match self.api.get(resource, namespace, name).await {
            Err(error) if error.code == 404 => Ok(None),
            found => found
                .map(Some)
                .map_err(api_error("get", resource, namespace, name)),
        }
    }

    /// Sends a merge patch for an object of any kind. An object that is gone counts as done.
    pub async fn merge(
        &self,
        resource: ResourceName<'_>,
        namespace: &str,
        name: &str,
        patch: &Value,
    ) -> Result<(), Error> {
        match self.api.patch(resource, namespace, name, "", patch).await {
            Err(error) if error.code != 404 => Err(api_error("patch", resource, namespace, name)(error)),
            _ => Ok(()),
        }
    }

    /// Records an event about an object.
    pub fn event<'a>(
        &self,
        object: impl Into<About<'a>>,
        kind: Severity,
        reason: &'static str,
        message: String,
    ) {
        self.recorder.record(self, object.into(), kind, reason, message);
    }

    fn take<T: Cached>(&self, json: Bytes) -> Result<Arc<T>, Error> {
        T::cache(&self.caches).written_json(json).map_err(conversion::<T>)
    }
}

/// Wraps an API error with the verb and object of the request.
pub fn api_error(
    verb: &'static str,
    resource: ResourceName<'_>,
    namespace: &str,
    name: &str,
) -> impl FnOnce(ApiError) -> Error + use<> {
    let resource = resource.plural.to_owned();
    let object = super::Key::new(namespace, name).to_string();
    move |source| Error::Api {
        verb,
        resource,
        object,
        source,
    }
}

pub fn conversion<T: Object>(source: serde_json::Error) -> Error {
    let resource = T::URL_PATH_SEGMENT;
    Error::Conversion { resource, source }
}

/// Returns the [`difference`] of two objects. Builds JSON trees only of the top-level fields that differ,
/// mostly the status or none.
fn typed_difference<T: serde::Serialize + PartialEq>(old: &T, new: &T) -> serde_json::Result<Option<Value>> {
    type Fields<'a> = BTreeMap<String, &'a RawValue>;
    if old == new {
        return Ok(None);
    }
    let old = serde_json::to_string(old)?;
    let new = serde_json::to_string(new)?;
    let old: Fields<'_> = serde_json::from_str(&old)?;
    let new: Fields<'_> = serde_json::from_str(&new)?;
    let changed = |own: &Fields<'_>, other: &Fields<'_>| -> serde_json::Result<Value> {
        own.iter()
            .filter(|(name, json)| other.get(*name).map(|other| other.get()) != Some(json.get()))
            .map(|(name, json)| Ok((name, serde_json::from_str::<Value>(json.get())?)))
            .collect()
    };
    Ok(difference(&changed(&old, &new)?, &changed(&new, &old)?))
}

/// The merge patch (RFC 7386) that makes `new` out of `old`; `None` when they are equal.
pub fn difference(old: &Value, new: &Value) -> Option<Value> {
    let (Value::Object(a), Value::Object(b)) = (old, new) else {
        return (old != new).then(|| new.clone());
    };
    let mut patch = Map::new();
    for (key, value) in b {
        let changed = match a.get(key) {
            Some(before) => difference(before, value),
            None => Some(value.clone()),
        };
        patch.extend(changed.map(|v| (key.clone(), v)));
    }
    patch.extend(
        a.keys()
            .filter(|k| !b.contains_key(*k))
            .map(|k| (k.clone(), Value::Null)),
    );
    (!patch.is_empty()).then_some(Value::Object(patch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_is_a_merge_patch_with_nulls_for_what_is_gone() {
        let old = json!({"a": 1, "b": {"c": [1], "d": 2}, "e": 3});
        let new = json!({"a": 1, "b": {"c": [1, 2], "d": 2}});
        assert_eq!(
            difference(&old, &new),
            Some(json!({"b": {"c": [1, 2]}, "e": null}))
        );
        assert_eq!(difference(&old, &old), None);
        assert_eq!(typed_difference(&old, &new).unwrap(), difference(&old, &new));
        assert_eq!(typed_difference(&new, &old).unwrap(), difference(&new, &old));
    }
}
