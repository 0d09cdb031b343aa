//! Custom resources: the [`Resource`]s that a CustomResourceDefinition serves, one per version.

mod columns;
mod json_path;
mod strategy;
pub(crate) mod validate;
mod version;

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use serde_json::Value;
use skiff_schema::{Schema, structural::Structural};

pub use version::priority;

use crate::{
    Resource, Rules,
    table::{ALL, SCALE, STATUS},
    value::{flag, get, has, list, text},
};
use strategy::CustomStrategy;

/// The facts that all versions of a custom resource share.
#[derive(Debug)]
pub struct Definition {
    /// Name of the CustomResourceDefinition.
    pub name: String,
    /// The uid of the definition.
    pub uid: String,
    /// The generation of the definition.
    pub generation: i64,
    /// The `apiVersion` in which objects are written to the store.
    pub storage_api_version: String,
    /// The schema of each version, served or not, by `apiVersion`.
    pub schemas: BTreeMap<String, Arc<Structural>>,
    /// `spec.conversion.webhook`, if a webhook converts between versions.
    pub webhook: Option<Value>,
}

/// The part of a [`Resource`] that only custom ones have.
#[derive(Clone, Debug)]
pub struct Custom {
    /// The definition of the resource.
    pub definition: Arc<Definition>,
    /// Clients can use this version. Controllers use the storage version even if they cannot.
    pub served: bool,
    /// Objects are stored in this version.
    pub storage: bool,
    /// The warning for every request to a deprecated version.
    pub deprecation: Option<String>,
}

/// Whether a definition has the condition `Established`.
pub fn is_established(crd: &Value) -> bool {
    let mut conditions = list(crd, "status.conditions").iter();
    conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
}

/// The resources of a definition under its accepted names, one for each version that is served or stored.
pub fn resources(crd: &Value) -> Vec<Arc<Resource>> {
    let group = text(crd, "spec.group");
    let versions = list(crd, "spec.versions");
    let api_version = |version: &Value| format!("{group}/{}", text(version, "name"));
    let compile = |version: &Value| {
        let schema = &version["schema"]["openAPIV3Schema"];
        Arc::new(Structural::new(schema, has(version, "subresources.status")))
    };
    let storage = versions.iter().find(|version| flag(version, "storage"));
    let definition = Arc::new(Definition {
        name: text(crd, "metadata.name").to_owned(),
        uid: text(crd, "metadata.uid").to_owned(),
        generation: crd["metadata"]["generation"].as_i64().unwrap_or_default(),
        storage_api_version: storage.map(api_version).unwrap_or_default(),
        schemas: versions
            .iter()
            .map(|version| (api_version(version), compile(version)))
            .collect(),
        webhook: match text(crd, "spec.conversion.strategy") {
            "Webhook" => get(crd, "spec.conversion.webhook").cloned(),
            _ => None,
        },
    });
    let names = &crd["status"]["acceptedNames"];
    let name = |field| Cow::Owned(text(names, field).to_owned());
    let all = |field| {
        list(names, field)
            .iter()
            .filter_map(|name| Some(name.as_str()?.to_owned()))
            .collect()
    };
    let namespaced = text(crd, "spec.scope") == "Namespaced";
    let resource = |version: &Value| {
        let schema = definition.schemas[&api_version(version)].clone();
        Arc::new(Resource {
            group: group.to_owned().into(),
            version: text(version, "name").to_owned().into(),
            kind: name("kind"),
            list_kind: name("listKind"),
            plural: name("plural"),
            singular: name("singular"),
            short_names: all("shortNames"),
            categories: all("categories"),
            namespaced,
            verbs: ALL,
            subresources: match (has(version, "subresources.scale"), schema.has_status) {
                (true, true) => &[SCALE, STATUS],
                (true, false) => &[SCALE],
                (false, true) => &[STATUS],
                (false, false) => &[],
            },
            storage_group: group.to_owned().into(),
            rules: Rules {
                update_needs_version: true,
                ..Rules::default()
            },
            strategy: Arc::new(CustomStrategy::new(version, schema.clone(), namespaced)),
            schema: Schema::Custom(schema),
            custom: Some(Custom {
                definition: definition.clone(),
                served: flag(version, "served"),
                storage: flag(version, "storage"),
                deprecation: version::deprecation(crd, version),
            }),
        })
    };
    let used = versions
        .iter()
        .filter(|version| flag(version, "served") || flag(version, "storage"));
    used.map(resource).collect()
}
