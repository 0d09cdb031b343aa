//! Merges APIServices into discovery.

use std::{cmp::Reverse, collections::HashMap, sync::Arc};

use serde_json::{Value, json};
use skiff_resources::{
    custom,
    kinds::api_service::is_built_in,
    value::{flag, list, text},
};

/// The priorities that Kubernetes gives to the groups and versions of custom resources.
const CUSTOM_GROUP_PRIORITY: i64 = 1000;
const CUSTOM_VERSION_PRIORITY: i64 = 100;

/// The part of an APIService, or of a built-in metrics API, that discovery shows.
#[derive(PartialEq, Eq)]
pub(crate) struct Extension {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) group_priority: i64,
    pub(crate) version_priority: i64,
    /// A local one only sets the priorities of custom resources.
    pub(crate) is_local: bool,
    /// The `APIResourceList` of its server; `None` while that is unavailable.
    pub(crate) resources: Option<Arc<Value>>,
}

pub(super) fn find<'a>(extensions: &'a [Extension], group: &str, version: &str) -> Option<&'a Extension> {
    extensions
        .iter()
        .find(|extension| extension.group == group && extension.version == version)
}

/// Adds the extensions to the catalog's groups and versions, and sorts by priority. Built-in ones stay first,
/// in their order.
pub(super) fn merge(names: &mut Vec<(String, Vec<String>)>, extensions: &[Extension]) {
    for Extension { group, version, .. } in extensions.iter().filter(|extension| !extension.is_local) {
        match names.iter_mut().find(|(name, _)| name == group) {
            Some((_, versions)) if versions.contains(version) => {}
            Some((_, versions)) => versions.push(version.clone()),
            None => names.push((group.clone(), vec![version.clone()])),
        }
    }
    for (group, versions) in names.iter_mut() {
        versions.sort_by_cached_key(|version| {
            let priority = find(extensions, group, version)
                .map_or(CUSTOM_VERSION_PRIORITY, |found| found.version_priority);
            (!is_built_in(group, version)).then(|| (Reverse(priority), custom::priority(version)))
        });
    }
    names.sort_by_cached_key(|(group, versions)| {
        let priority = |version: &String| {
            find(extensions, group, version).map_or(CUSTOM_GROUP_PRIORITY, |found| found.group_priority)
        };
        let has_built_in = versions.iter().any(|version| is_built_in(group, version));
        (!has_built_in).then(|| (Reverse(versions.iter().map(priority).max()), group.clone()))
    });
}

impl Extension {
    /// The entry of this version in the aggregated form.
    pub(super) fn aggregated(&self) -> Value {
        let Some(document) = &self.resources else {
            return json!({"version": self.version, "freshness": "Stale"});
        };
        let mut resources = Vec::<Value>::new();
        let mut positions = HashMap::new();
        for listed in list(document, "resources") {
            let name = text(listed, "name");
            let (parent, subresource) = name.split_once('/').unwrap_or((name, ""));
            // The metrics APIs list subresources without their parent, which then has an empty kind.
            let position = *positions.entry(parent).or_insert_with(|| {
                let scope = if flag(listed, "namespaced") {
                    "Namespaced"
                } else {
                    "Cluster"
                };
                resources.push(
                    json!({"resource": parent, "scope": scope, "singularResource": "", "verbs": [],
                    "responseKind": {"group": "", "version": "", "kind": ""}, "subresources": []}),
                );
                resources.len() - 1
            });
            let resource = &mut resources[position];
            if subresource.is_empty() {
                resource["responseKind"] = self.response_kind(listed);
                resource["singularResource"] = text(listed, "singularName").into();
                for field in ["verbs", "shortNames", "categories"] {
                    resource[field] = strings(listed, field);
                }
            } else if let Some(subresources) = resource["subresources"].as_array_mut() {
                subresources.push(json!({"subresource": subresource, "responseKind": self.response_kind(listed), "verbs": strings(listed, "verbs")}));
            }
        }
        json!({"version": self.version, "resources": resources, "freshness": "Current"})
    }

    fn response_kind(&self, listed: &Value) -> Value {
        let (group, version) = match text(listed, "version") {
            "" => (self.group.as_str(), self.version.as_str()),
            version => (text(listed, "group"), version),
        };
        json!({"group": group, "version": version, "kind": text(listed, "kind")})
    }
}

/// Only the strings of a list: one value of the wrong type would make clients reject the document of all
/// groups.
fn strings(listed: &Value, field: &str) -> Value {
    list(listed, field)
        .iter()
        .filter(|item| item.is_string())
        .cloned()
        .collect()
}
