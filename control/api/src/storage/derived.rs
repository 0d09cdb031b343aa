//! A value computed from all objects of a small resource, such as the webhook configurations.

use std::sync::Arc;

use parking_lot::RwLock;
use serde_json::Value;
use skiff_store::Revision;

use super::Storage;
use crate::status::Status;

/// Caches the value, and computes it again when any object has changed. It is as current as this member's
/// store.
pub(crate) struct DerivedCache<T> {
    group: &'static str,
    plural: &'static str,
    compute: fn(&[Arc<Value>]) -> T,
    fails_closed: bool,
    /// With the revisions of the objects.
    cached: RwLock<Option<(Vec<Revision>, Arc<T>)>>,
}

impl<T> DerivedCache<T> {
    /// `compute` gets the readable objects of a built-in resource, sorted by name.
    pub(crate) fn new(group: &'static str, plural: &'static str, compute: fn(&[Arc<Value>]) -> T) -> Self {
        Self {
            group,
            plural,
            compute,
            fails_closed: false,
            cached: RwLock::default(),
        }
    }

    /// Makes an unreadable object an error. Access rules need this, because leaving a rule out would lift it.
    pub(crate) fn failing_closed(self) -> Self {
        Self {
            fails_closed: true,
            ..self
        }
    }

    pub(crate) fn get(&self, storage: &Storage) -> Result<Arc<T>, Status> {
        let prefix = skiff_store::key::prefix(self.group, self.plural, None);
        let entries = storage.scan(prefix)?.entries;
        let revisions = || entries.iter().map(|entry| entry.mod_revision);
        if let Some((known, value)) = &*self.cached.read()
            && known.iter().copied().eq(revisions())
        {
            return Ok(value.clone());
        }
        let parsed = entries.iter().map(|entry| storage.parse(entry));
        let objects: Vec<_> = parsed
            .filter(|object| self.fails_closed || object.is_ok())
            .collect::<Result<_, _>>()?;
        let value = Arc::new((self.compute)(&objects));
        *self.cached.write() = Some((revisions().collect(), value.clone()));
        Ok(value)
    }
}
