//! Conversion and defaulting of custom objects on their way from and to the store.
//!
//! Readers pass the entries of a custom resource through [`Storage::present`] first. Everything after that
//! sees entries in the version of the request, and treats them like those of a built-in kind.

use std::{borrow::Cow, sync::Arc};

use futures::future::BoxFuture;
use serde_json::Value;
use skiff_resources::{Resource, custom::Definition};
use skiff_store::Entry;

use crate::{
    status::Status,
    storage::{Storage, api_version_of, codec::serialize, meta},
};

/// A list is converted in batches of about this much JSON, so that it is never parsed as a whole.
const BATCH_BYTES: usize = 1 << 20;

/// Calls conversion webhooks.
pub(crate) trait Converter: Send + Sync + 'static {
    /// Converts objects to `api_version` with the webhook of their definition. Returns as many, in the same
    /// order.
    fn convert<'a>(
        &'a self,
        storage: &'a Storage,
        definition: &'a Definition,
        objects: Vec<Value>,
        api_version: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>>;
}

impl Storage {
    /// Sets the caller of conversion webhooks, once.
    pub(crate) fn set_converter(&self, converter: Arc<dyn Converter>) {
        self.inner.converter.get_or_init(|| converter);
    }

    /// Rewrites stored entries of a custom resource in its version, pruned and defaulted by the current
    /// schemas. Leaves those of a built-in resource, and unreadable ones, as they are.
    pub(crate) async fn present(&self, resource: &Resource, entries: Vec<&mut Entry>) -> Result<(), Status> {
        let Some(custom) = &resource.custom else {
            return Ok(());
        };
        let api_version = api_version_of(resource);
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let mut foreign = Vec::new();
            let mut objects = Vec::new();
            let mut size = 0;
            while size < BATCH_BYTES
                && let Some(entry) = entries.next()
            {
                let Ok(mut object) = self.parse(entry).map(Arc::unwrap_or_clone) else {
                    continue;
                };
                coerce(&custom.definition, &mut object)?;
                if object["apiVersion"] == *api_version {
                    entry.value = serialize(&object);
                } else {
                    size += entry.value.len();
                    foreign.push(entry);
                    objects.push(object);
                }
            }
            if !objects.is_empty() {
                let converted = self.convert(&custom.definition, objects, &api_version).await?;
                for (entry, object) in foreign.into_iter().zip(converted) {
                    entry.value = serialize(&object);
                }
            }
        }
        Ok(())
    }

    /// [`present`](Self::present) for one entry.
    pub(crate) async fn presented(&self, resource: &Resource, mut entry: Entry) -> Result<Entry, Status> {
        if resource.custom.is_some() {
            Box::pin(self.present(resource, vec![&mut entry])).await?;
        }
        Ok(entry)
    }

    /// An object that a strategy works on, as a client of `resource` sees it. That is any version of the
    /// object's resource.
    pub(crate) async fn in_version(&self, resource: &Resource, mut object: Value) -> Result<Value, Status> {
        let api_version = api_version_of(resource);
        if let Some(custom) = &resource.custom
            && object["apiVersion"] != *api_version
        {
            return self.convert_one(&custom.definition, object, &api_version).await;
        }
        resource.strategy.from_storage(&mut object);
        Ok(object)
    }

    /// An object in the version in which it is to be stored.
    pub(crate) async fn in_storage_version<'a>(
        &self,
        resource: &Resource,
        object: &'a Value,
    ) -> Result<Cow<'a, Value>, Status> {
        let Some(definition) = resource
            .custom
            .as_ref()
            .filter(|custom| !custom.storage)
            .map(|custom| &custom.definition)
        else {
            return Ok(Cow::Borrowed(object));
        };
        let converted = self.convert_one(definition, object.clone(), &definition.storage_api_version);
        converted.await.map(Cow::Owned)
    }

    /// Returns what a read would return for a custom object, given in the storage version, if it were stored.
    pub(crate) async fn as_if_stored(&self, resource: &Resource, mut object: Value) -> Result<Value, Status> {
        if let Some(custom) = &resource.custom {
            coerce(&custom.definition, &mut object)?;
        }
        self.in_version(resource, object).await
    }

    async fn convert_one(
        &self,
        definition: &Definition,
        object: Value,
        api_version: &str,
    ) -> Result<Value, Status> {
        let converted = Box::pin(self.convert(definition, vec![object], api_version))
            .await?
            .pop();
        converted.ok_or_else(|| Status::internal("the conversion returned no object"))
    }

    async fn convert(
        &self,
        definition: &Definition,
        mut objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, Status> {
        if definition.webhook.is_some() {
            let converter = self
                .inner
                .converter
                .get()
                .ok_or_else(|| Status::unavailable("the server is starting"))?;
            objects = converter.convert(self, definition, objects, api_version).await?;
        }
        for object in &mut objects {
            object["apiVersion"] = api_version.into();
            if let Some(schema) = definition.schemas.get(api_version) {
                schema.prune(object).map_err(Status::internal)?;
            }
        }
        Ok(objects)
    }
}

/// Prunes and defaults a stored object by the schema of its own version, which may have changed since it was
/// written.
fn coerce(definition: &Definition, object: &mut Value) -> Result<(), Status> {
    if let Some(schema) = definition.schemas.get(meta::text(object, "apiVersion")) {
        schema.prune(object).map_err(Status::internal)?;
        // An object that a later schema makes too large is served with the defaults that fit, so that it can
        // be repaired or deleted.
        let _ = schema.root.apply_defaults(object);
    }
    Ok(())
}
