//! The reads of one rendering: the cache, the URL, the search and the user's permissions.

use std::{cell::Cell, time::Duration};

use maud::{Html, html};
use serde_json::{Value, json};
use skiff_diagnosis::Report;

use super::{SLOW_POLL, claim::VolumeUsage, kinds, open::NodeAddresses};
use crate::{
    api::Resource,
    cache::{Cache, Collection, Representation, Snapshot, usage::Usage},
    object::{Object as _, plain},
    query::Query,
    route::{Route, object_path},
};

/// The inputs of one rendering.
pub struct Context<'a> {
    pub cache: &'a Cache,
    pub route: &'a Route,
    /// The namespace filter; empty for all.
    pub namespace: &'a str,
    /// The search, for objects with labels.
    pub search: Query,
    /// The search, for things without labels.
    words: Query,
    pub is_loading: Cell<bool>,
    /// Whether the user may not list pods across namespaces.
    pub is_confined: bool,
    pub node_addresses: NodeAddresses,
    pub volume_usage: VolumeUsage,
}

impl<'a> Context<'a> {
    pub fn new(cache: &'a Cache, route: &'a Route) -> Self {
        Self {
            cache,
            route,
            namespace: route.get("ns"),
            search: Query::parse(route.get("q")),
            words: Query::from_words(route.get("q")),
            is_loading: Cell::new(false),
            is_confined: false,
            node_addresses: NodeAddresses::default(),
            volume_usage: VolumeUsage::default(),
        }
    }

    pub fn track<T>(&self, snapshot: Snapshot<T>) -> Snapshot<T> {
        self.is_loading
            .set(self.is_loading.get() || snapshot.is_loading());
        snapshot
    }

    pub fn track_report(&self, report: Report) -> Report {
        self.is_loading.set(self.is_loading.get() || report.is_loading());
        report
    }

    /// Reads the objects that pass the namespace filter.
    pub fn list(&self, resource: &Resource) -> Snapshot<Collection> {
        self.list_in(resource, self.namespace, "")
    }

    pub fn list_in(&self, resource: &Resource, namespace: &str, fields: &str) -> Snapshot<Collection> {
        self.watch(&resource.collection(namespace), fields, Representation::Objects)
    }

    pub fn watch(&self, path: &str, fields: &str, representation: Representation) -> Snapshot<Collection> {
        self.track(self.cache.cluster.collection(path, fields, representation))
    }

    pub fn nodes(&self) -> Snapshot<Collection> {
        self.track(self.cache.cluster.nodes())
    }

    pub fn document(&self, path: &str, interval: Duration) -> Snapshot<Value> {
        self.track(self.cache.cluster.document(path, interval))
    }

    pub fn usage(&self, metrics: &Resource, namespace: &str) -> Snapshot<Usage> {
        self.track(self.cache.usage(&metrics.collection(namespace)))
    }

    /// Whether every word of the search occurs in one of the texts.
    pub fn matches(&self, texts: &[&str]) -> bool {
        self.words.is_found_in(texts)
    }

    /// Whether the search's selector matches an object, and its words occur in the object's name, namespace,
    /// labels or further `texts`.
    pub fn finds(&self, object: &Value, texts: impl FnOnce() -> Vec<String>) -> bool {
        if self.search.is_empty() {
            return true;
        }
        if !self
            .search
            .selects(|key| object.at("metadata.labels")[key].as_str())
        {
            return false;
        }
        let mut texts = texts();
        texts.push(object.key());
        texts.extend(
            object
                .entries("metadata.labels")
                .map(|(key, value)| format!("{key}={}", plain(value))),
        );
        self.search.is_found_in(&texts)
    }

    /// Returns a text that the server or a controller wrote about an object, without the values of Secrets.
    pub fn filtered(&self, text: &str, about: &Value) -> String {
        if text.is_empty() {
            return String::new();
        }
        self.track(self.cache.secret_filter(about.namespace()))
            .data
            .apply(text, about)
    }

    /// Whether the server allows the user a request. An empty namespace or name stands for all.
    pub fn may(
        &self,
        verb: &str,
        resource: &Resource,
        subresource: &str,
        namespace: &str,
        name: &str,
    ) -> bool {
        let attributes = json!({"verb": verb, "group": resource.group, "resource": resource.plural,
            "subresource": subresource, "namespace": namespace, "name": name});
        *self.track(self.cache.permission(attributes)).data
    }

    pub fn href(&self, resource: &Resource, object: &Value) -> String {
        self.route
            .to(&object_path(resource, object.namespace(), object.name()))
    }

    pub fn link(&self, resource: &Resource, namespace: &str, name: &str) -> Html {
        html! { @if !name.is_empty() { a href=(self.route.to(&object_path(resource, namespace, name))) { (name) } } }
    }

    pub fn link_to(&self, resource: &Resource, object: &Value) -> Html {
        self.link(resource, object.namespace(), object.name())
    }

    /// Links to the object that an owner reference, an event or a scale target names.
    pub fn link_reference(&self, namespace: &str, reference: &Value) -> Html {
        let kind = reference.text("kind");
        let name = reference.text("name");
        let api_version = reference["apiVersion"].as_str().unwrap_or("v1");
        let discovery = self.document(&Resource::new(api_version, "").discovery(), SLOW_POLL);
        let found = kinds::served(&discovery.data).find(|entry| entry["kind"] == kind);
        html! {
            span.muted { (kind) " " }
            @if let Some(entry) = found {
                (self.link(&Resource::new(api_version, entry.text("name")), if entry.is("namespaced") { namespace } else { "" }, name))
            } @else { (name) }
        }
    }
}
