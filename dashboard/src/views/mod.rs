//! The pages. Each is a function from the cache to HTML; maud escapes every value, and nothing here uses
//! `from_already_escaped`.

mod actions;
mod autoscaler;
mod chart;
mod claim;
mod containers;
mod detail;
pub mod dialogs;
mod events;
mod faults;
mod frame;
mod kinds;
mod map;
mod node;
mod open;
mod overview;
mod pod;
mod problems;
mod releases;
mod search;
mod service;
mod table;
mod widgets;
mod workload;

use std::{cell::Cell, time::Duration};

use maud::{Html, html};
use serde_json::Value;
use skiff_diagnosis::Report;

pub use self::{detail::chosen_logs, frame::shell};
use crate::{
    api::{CLAIMS, JSON, NODE_METRICS, NODES, PODS, Resource},
    cache::{Cache, Collection, Snapshot, usage::Usage},
    object::Object as _,
    route::{Page, Route, object_path},
};

/// For documents that rarely change, such as discovery.
const SLOW_POLL: Duration = Duration::from_secs(30);
const FAST_POLL: Duration = Duration::from_secs(3);

pub struct RenderedPage {
    pub html: String,
    /// Whether some of the page's data has not arrived yet.
    pub is_loading: bool,
}

pub fn render(cache: &Cache, cluster: &str, route: &Route) -> RenderedPage {
    let mut cx = Context::new(cache, route);
    let probe = cx.document(&format!("{}?limit=1", PODS.collection("")), SLOW_POLL);
    cx.is_confined = probe.is_forbidden();
    if cx.is_confined && cx.namespace.is_empty() {
        cx.namespace = cache.cluster.api.default_namespace();
    }
    if probe.loaded {
        // Keeps the overview's history growing behind other pages.
        cache.usage(&NODE_METRICS.collection(""));
    }
    let content = match &route.page {
        _ if probe.is_loading() => widgets::loading(),
        Page::Overview => overview::page(&cx),
        Page::Map => map::page(&cx),
        Page::Workloads => workload::page(&cx),
        Page::Events => events::page(&cx),
        Page::Search => search::page(&cx),
        Page::Releases => releases::page(&cx),
        Page::Release { namespace, name } => releases::detail(&cx, namespace, name),
        Page::Kinds => kinds::index(&cx),
        Page::List(resource) if *resource == PODS => pod::page(&cx),
        Page::List(resource) if *resource == CLAIMS => claim::page(&cx),
        Page::List(resource) if *resource == NODES => node::page(&cx),
        Page::List(resource) => kinds::list(&cx, resource),
        Page::Object(target) => detail::page(&cx, target),
        Page::Unknown => widgets::empty("No such page", "Choose a page from the menu."),
    };
    RenderedPage {
        html: frame::frame(&cx, cluster, content).into_string(),
        is_loading: cx.is_loading.get(),
    }
}

/// The inputs of one rendering.
struct Context<'a> {
    cache: &'a Cache,
    route: &'a Route,
    /// The namespace filter; empty for all.
    namespace: &'a str,
    /// The search text in lower case.
    search: String,
    is_loading: Cell<bool>,
    /// Whether the user may not list pods across namespaces.
    is_confined: bool,
}

impl<'a> Context<'a> {
    fn new(cache: &'a Cache, route: &'a Route) -> Self {
        Self {
            cache,
            route,
            namespace: route.get("ns"),
            search: route.get("q").to_lowercase(),
            is_loading: Cell::new(false),
            is_confined: false,
        }
    }

    fn track<T>(&self, snapshot: Snapshot<T>) -> Snapshot<T> {
        self.is_loading
            .set(self.is_loading.get() || snapshot.is_loading());
        snapshot
    }

    fn track_report(&self, report: Report) -> Report {
        self.is_loading.set(self.is_loading.get() || report.is_loading());
        report
    }

    /// Reads the objects that pass the namespace filter.
    fn list(&self, resource: &Resource) -> Snapshot<Collection> {
        self.list_in(resource, self.namespace, "")
    }

    fn list_in(&self, resource: &Resource, namespace: &str, fields: &str) -> Snapshot<Collection> {
        self.watch(&resource.collection(namespace), fields, JSON)
    }

    fn watch(&self, path: &str, fields: &str, accept: &'static str) -> Snapshot<Collection> {
        self.track(self.cache.cluster.collection(path, fields, accept))
    }

    fn nodes(&self) -> Snapshot<Collection> {
        self.track(self.cache.cluster.nodes())
    }

    fn document(&self, path: &str, interval: Duration) -> Snapshot<Value> {
        self.track(self.cache.cluster.document(path, interval))
    }

    fn usage(&self, metrics: &Resource, namespace: &str) -> Snapshot<Usage> {
        self.track(self.cache.usage(&metrics.collection(namespace)))
    }

    /// Whether every word of the search occurs in one of the texts.
    fn matches(&self, texts: &[&str]) -> bool {
        let mut words = self.search.split_whitespace();
        words.all(|word| texts.iter().any(|text| text.to_lowercase().contains(word)))
    }

    fn href(&self, resource: &Resource, object: &Value) -> String {
        self.route
            .to(&object_path(resource, object.namespace(), object.name()))
    }

    fn link(&self, resource: &Resource, namespace: &str, name: &str) -> Html {
        html! { @if !name.is_empty() { a href=(self.route.to(&object_path(resource, namespace, name))) { (name) } } }
    }

    fn link_to(&self, resource: &Resource, object: &Value) -> Html {
        self.link(resource, object.namespace(), object.name())
    }

    /// Links to the object that an owner reference, an event or a scale target names.
    fn link_reference(&self, namespace: &str, reference: &Value) -> Html {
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
