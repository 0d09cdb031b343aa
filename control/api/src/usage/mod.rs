//! The built-in metrics APIs: `metrics.k8s.io` (`resource`) and `custom.metrics.k8s.io` (`custom`).
//!
//! Nothing runs until a request comes. `scrape` then fetches reports from the nodes concerned, and keeps them
//! for a moment. A group is not served while an APIService sends any of its versions to another server.
//!
//! These groups are not in the catalog and have no APIService, so garbage collection, namespace deletion and
//! quota never see them, and a chart can register its own. A pod is looked up, by UID, only in the report of
//! its own node.

mod custom;
mod resource;
mod scrape;
mod traffic;
mod view;

use std::sync::Arc;

use http::Response;
use serde_json::{Value, json};

use crate::{
    Component, ListOptions, Target,
    dialer::Dialer,
    discovery::Extension,
    request::{Call, RequestInfo, query::Query},
    response::Body,
    status::Status,
    storage::Storage,
};
use scrape::Scraper;
use skiff_objects::Conditions as _;

/// The priority in discovery that metrics-server and prometheus-adapter register.
const GROUP_PRIORITY: i64 = 100;

/// Serves the metrics APIs.
pub(crate) struct Usage {
    storage: Storage,
    /// Tells whether an APIService sends a version of a group to another server.
    is_aggregated: Box<dyn Fn(&str) -> bool + Send + Sync>,
    /// The served versions; none with `--disable metrics`.
    versions: Vec<Version>,
    summaries: Scraper<resource::Summary>,
    connections: Scraper<traffic::Connections>,
    requests: Scraper<traffic::Requests>,
}

struct Version {
    group: &'static str,
    name: &'static str,
    /// The `APIResourceList` of the version.
    resources: Arc<Value>,
}

impl Version {
    fn new(group: &'static str, name: &'static str, resources: Vec<Value>) -> Self {
        let resources = json!({"kind": "APIResourceList", "apiVersion": "v1",
            "groupVersion": format!("{group}/{name}"), "resources": resources});
        Self {
            group,
            name,
            resources: Arc::new(resources),
        }
    }
}

impl Usage {
    pub(crate) fn new(
        storage: Storage,
        is_aggregated: impl Fn(&str) -> bool + Send + Sync + 'static,
        dialer: &Arc<Dialer>,
        disabled: &[Component],
    ) -> Self {
        let mut versions = Vec::new();
        if !disabled.contains(&Component::Metrics) {
            versions.extend(
                resource::VERSIONS.map(|name| Version::new(resource::GROUP, name, resource::discovery())),
            );
            versions
                .extend(custom::VERSIONS.map(|name| Version::new(custom::GROUP, name, custom::discovery())));
        }
        Self {
            storage,
            is_aggregated: Box::new(is_aggregated),
            versions,
            summaries: Scraper::new(dialer.clone()),
            connections: Scraper::new(dialer.clone()),
            requests: Scraper::new(dialer.clone()),
        }
    }

    /// Whether this server answers for a group and version itself.
    pub(crate) fn serves(&self, group: &str, version: &str) -> bool {
        let is_known = |known: &Version| known.group == group && known.name == version;
        self.versions.iter().any(is_known) && !(self.is_aggregated)(group)
    }

    /// The served versions, for discovery.
    pub(crate) fn extensions(&self) -> Vec<Extension> {
        let served = self
            .versions
            .iter()
            .filter(|version| self.serves(version.group, version.name));
        let extension = |version: &Version| Extension {
            group: version.group.to_owned(),
            version: version.name.to_owned(),
            group_priority: GROUP_PRIORITY,
            version_priority: GROUP_PRIORITY,
            is_local: false,
            resources: Some(version.resources.clone()),
        };
        served.map(extension).collect()
    }

    /// Answers an authorized request for a group and version that is [served](Self::serves).
    pub(crate) async fn answer(&self, call: Call) -> Result<Response<Body>, Status> {
        let view = view::View::negotiate(&call)?;
        let found = self.read(&call.info, &call.query).await?;
        Ok(view.respond(&call, found))
    }

    /// Returns the object or list that a request asks for.
    pub(crate) async fn read(&self, info: &RequestInfo, query: &Query) -> Result<Value, Status> {
        if !matches!(info.verb, "get" | "list") {
            return Err(Status::method_not_allowed());
        }
        if !info.rest.is_empty() {
            return Err(Status::no_such_path());
        }
        if info.group == resource::GROUP {
            resource::read(self, info, query).await
        } else {
            custom::read(self, info, query).await
        }
    }

    /// The stored objects that a request is about: the one called `name`, or without a name those that its
    /// selectors match.
    async fn select(
        &self,
        (group, plural): (&str, &str),
        namespace: &str,
        name: &str,
        query: &Query,
    ) -> Result<Vec<Arc<Value>>, Status> {
        let resource = self.storage.built_in(group, plural)?;
        if !name.is_empty() {
            let target = Target::new(resource, namespace, name);
            return Ok(vec![self.storage.get_value(&target).await?]);
        }
        let options = ListOptions {
            label_selector: query.get("labelSelector").unwrap_or_default().to_owned(),
            field_selector: query.get("fieldSelector").unwrap_or_default().to_owned(),
            ..ListOptions::default()
        };
        let listed = self.storage.list(resource, namespace, &options).await?;
        // A list has only readable objects.
        let parsed = listed.items.iter().map(|item| self.storage.parse(&item.entry));
        Ok(parsed.flatten().collect())
    }
}

/// Whether a node has stopped sending heartbeats. Asking it would only wait for the timeout.
fn is_unreachable(node: &Value) -> bool {
    node.has_condition("Ready", "Unknown")
}

fn not_found(message: String) -> Status {
    Status::new(404, "NotFound", message)
}
