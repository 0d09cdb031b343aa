//! The kinds that the cluster serves, from aggregated discovery.

use serde_json::Value;

use crate::{
    api::{Api, Failure, Resource},
    object::{Object as _, plain},
};

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// A kind in one version.
#[derive(Clone)]
pub struct Kind {
    /// The name, such as `Deployment`.
    pub name: String,
    /// The resource that serves the kind.
    pub resource: Resource,
    /// Whether objects of the kind belong to a namespace.
    pub is_namespaced: bool,
    /// Whether objects of the kind can be watched, unlike metrics and reviews.
    pub is_stored: bool,
    short_names: Vec<String>,
    singular: String,
}

/// Each kind in its preferred version, in the server's order of priority.
#[derive(Clone, Default)]
pub struct Kinds(pub Vec<Kind>);

impl Kinds {
    /// Fetches the discovery documents.
    pub async fn fetch(api: Api) -> Result<Self, Failure> {
        let mut kinds = Self::default();
        for path in ["/api", "/apis"] {
            for group in api.get_as(path, AGGREGATED).await?.items("items") {
                kinds.add(group);
            }
        }
        Ok(kinds)
    }

    fn add(&mut self, group: &Value) {
        for version in group.items("versions") {
            let api_version = format!("{}/{}", group.name(), version.text("version"));
            for entry in version.items("resources") {
                let name = entry.text("responseKind.kind");
                if self.get(group.name(), name).is_none() {
                    self.0.push(Kind {
                        name: name.into(),
                        resource: Resource::new(&api_version, entry.text("resource")),
                        is_namespaced: entry["scope"] == "Namespaced",
                        is_stored: entry.items("verbs").iter().any(|verb| verb == "watch"),
                        short_names: entry.items("shortNames").iter().map(plain).collect(),
                        singular: entry.text("singularResource").into(),
                    });
                }
            }
        }
    }

    /// Finds a kind by its group and its exact name.
    pub fn get(&self, group: &str, name: &str) -> Option<&Kind> {
        self.0
            .iter()
            .find(|kind| kind.name == name && kind.resource.group == group)
    }

    /// Resolves a word as kubectl does: `deploy`, `Deployment`, `deployments.apps` or `deployments.v1.apps`.
    pub(crate) fn resolve(&self, word: &str) -> Option<&Kind> {
        let word = word.to_lowercase();
        let (name, suffix) = word.split_once('.').unwrap_or((&word, ""));
        let mut candidates = self.0.iter().filter(|Kind { resource, .. }| {
            resource.group.starts_with(suffix) || suffix == format!("{}.{}", resource.version, resource.group)
        });
        let is_named = |kind: &&Kind| {
            kind.resource.plural == name || kind.singular == name || kind.name.eq_ignore_ascii_case(name)
        };
        let named = candidates.clone().find(is_named);
        named.or_else(|| candidates.find(|kind| kind.short_names.iter().any(|short| short == name)))
    }
}
