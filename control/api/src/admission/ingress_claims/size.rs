//! Limits the bytes that the Ingresses of one namespace take in the store.

use parking_lot::Mutex;
use serde_json::Value;
use skiff_resources::value::text;

use super::{Attributes, GROUP};
use crate::status::Status;

/// The limit per namespace, enough for over 10,000 usual Ingresses. Every node holds every Ingress, even one
/// that it does not serve.
const MAX_NAMESPACE_BYTES: usize = 32 << 20;
/// The bytes that a server admits between two counts. With several servers, a namespace can exceed its limit
/// by this much per server.
const BYTES_PER_COUNT: usize = 256 << 10;

/// The namespace that was counted last, and the bytes that it may still write without another count.
#[derive(Default)]
pub(super) struct SizeLimit(Mutex<(String, usize)>);

impl SizeLimit {
    /// Refuses a write that makes the Ingresses of a namespace grow beyond their limit.
    pub fn check(&self, attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
        let size = |ingress: &Value| {
            ingress["spec"].to_string().len() + ingress["metadata"]["annotations"].to_string().len()
        };
        let growth = size(object).saturating_sub(attributes.old.map_or(0, size));
        let whole = object.to_string().len();
        if growth == 0 || self.spend(attributes.namespace, whole) {
            return Ok(());
        }
        let stored = attributes.storage.scan(skiff_store::key::prefix(
            GROUP,
            "ingresses",
            Some(attributes.namespace),
        ))?;
        let used: usize = stored.entries.iter().map(|entry| entry.value.len()).sum();
        if used + growth > MAX_NAMESPACE_BYTES {
            let why = format!(
                "the Ingresses of a namespace may total {} MiB, because every node holds them; delete some, or use another namespace",
                MAX_NAMESPACE_BYTES >> 20
            );
            return Err(Status::forbidden(
                attributes.resource,
                text(object, "metadata.name"),
                &why,
            ));
        }
        // Only half of the remaining room is granted, because the store holds more of an object than
        // admission sees.
        let room = MAX_NAMESPACE_BYTES.saturating_sub(used + whole) / 2;
        *self.0.lock() = (attributes.namespace.to_owned(), room.min(BYTES_PER_COUNT));
        Ok(())
    }

    fn spend(&self, namespace: &str, bytes: usize) -> bool {
        let (counted, room) = &mut *self.0.lock();
        let fits = counted == namespace && bytes <= *room;
        if fits {
            *room -= bytes;
        }
        fits
    }
}
