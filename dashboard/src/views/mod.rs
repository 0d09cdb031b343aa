//! The pages. Each is a function from the cache to HTML; maud escapes every value, and nothing here uses
//! `from_already_escaped`.

mod actions;
mod autoscaler;
mod chart;
mod claim;
mod containers;
mod context;
mod detail;
pub mod dialogs;
mod events;
mod faults;
mod frame;
#[cfg(test)]
mod growth;
mod kinds;
mod map;
mod node;
mod open;
mod overview;
mod pod;
mod problems;
mod releases;
mod revisions;
mod search;
mod service;
mod table;
mod widgets;
mod workload;

use std::time::Duration;

use self::context::Context;
pub use self::{detail::chosen_logs, frame::shell};
use crate::{
    api::{CLAIMS, NODE_METRICS, NODES, PODS},
    cache::Cache,
    route::{Page, Route},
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
