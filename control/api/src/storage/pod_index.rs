//! Finds the pods of a node.

use std::sync::Arc;

use serde_json::Value;

use super::{Storage, meta};

impl Storage {
    /// The pods of a namespace that are bound to a node. Pods are looked at as bytes first: only those that
    /// mention the node are parsed.
    pub(super) fn pods_on<'a>(&'a self, node: &'a str, namespace: &str) -> impl Iterator<Item = Arc<Value>> + 'a {
        let needle = format!("\"nodeName\":\"{node}\"");
        let resource = self.resource("", "v1", "pods");
        let page = resource.and_then(|resource| {
            let range = skiff_store::Range {
                prefix: crate::storage::prefix(resource, namespace),
                ..Default::default()
            };
            self.store().range(&range).ok()
        });
        let entries = page.map(|p| p.entries).unwrap_or_default();
        entries.into_iter().filter_map(move |entry| {
            memchr::memmem::find(&entry.value, needle.as_bytes())?;
            let pod = self.parse(&entry).ok()?;
            (meta::text(&pod, &["spec", "nodeName"]) == node).then_some(pod)
        })
    }
}
