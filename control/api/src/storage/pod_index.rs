//! Finds the pods of a node through the store's secondary index.
//!
//! The index does not parse pods. It takes every JSON member called `nodeName`, so a label of that name files
//! a pod under a second node. That is harmless, because every reader checks `spec.nodeName` afterwards.

use std::sync::{Arc, LazyLock};

use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::Value;
use skiff_objects::PodFacts as _;
use skiff_resources::Resource;
use skiff_store::{Entry, IndexDefinition, key::prefix};

use super::Storage;
use crate::selector::Selector;

/// Stored JSON has no spaces between its parts.
static MEMBER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""nodeName":""#));

/// Returns the definition of the index.
pub(super) fn definition() -> IndexDefinition {
    IndexDefinition {
        prefix: prefix("", "pods", None),
        terms: node_names,
    }
}

fn node_names(json: &[u8]) -> Vec<&[u8]> {
    let values = MEMBER
        .find_iter(json)
        .map(|at| &json[at + MEMBER.needle().len()..]);
    values
        .filter_map(|value| Some(&value[..memchr::memchr(b'"', value)?]))
        .collect()
}

/// Returns the index term that all pods of a selection have, if there is one.
pub(crate) fn selected_node<'a>(resource: &Resource, selector: &'a Selector) -> Option<&'a [u8]> {
    let node = selector.fields.exact("spec.nodeName")?;
    // Unscheduled pods have no such member, and JSON may escape other characters.
    let is_literal = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    (resource.is("", "pods") && !node.is_empty() && node.bytes().all(is_literal)).then_some(node.as_bytes())
}

/// A pod without its metadata and status, which are most of it.
#[derive(Deserialize)]
struct SpecOnly {
    spec: Value,
}

impl Storage {
    /// Returns the specs of a node's pods in a namespace, but parses only the pods that contain `name` as a
    /// string.
    pub(super) fn specs_naming<'a>(
        &'a self,
        node: &'a str,
        namespace: &str,
        name: &str,
    ) -> impl Iterator<Item = Value> + 'a {
        let quoted = Finder::new(&Value::from(name).to_string()).into_owned();
        self.entries_on(node, namespace)
            .filter(move |entry| quoted.find(&entry.value).is_some())
            .filter_map(|entry| self.codec().plain(&entry, entry.mod_revision).ok())
            .filter_map(|json| serde_json::from_slice(&json).ok())
            .map(|SpecOnly { spec }| spec)
            .filter(move |spec| spec["nodeName"] == node)
    }

    fn entries_on<'a>(&'a self, node: &'a str, namespace: &str) -> impl Iterator<Item = Entry> + use<'a> {
        let prefix = prefix("", "pods", Some(namespace).filter(|name| !name.is_empty()));
        self.store().scan_indexed(prefix, node.as_bytes())
    }

    /// Returns the pods of a namespace that are bound to a node.
    pub(crate) fn pods_on<'a>(
        &'a self,
        node: &'a str,
        namespace: &str,
    ) -> impl Iterator<Item = Arc<Value>> + 'a {
        let pods = self
            .entries_on(node, namespace)
            .filter_map(|entry| self.parse(&entry).ok());
        pods.filter(move |pod| pod.node_name() == node)
    }
}
