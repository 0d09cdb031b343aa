//! The input of the documents: the catalog's resources, and the schemas in the stored definitions.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use skiff_resources::Resource;
use skiff_schema::openapi::{CustomRow, Row, Subresource};

use crate::{
    status::Status,
    storage::{Storage, key},
};

/// The JSON schemas of custom resources, by the name of the definition and then by version. They are slices
/// of the stored bytes, because parsed definitions would take about fifteen times the memory.
pub(super) struct CustomSchemas<'a>(HashMap<&'a str, HashMap<String, Bytes>>);

impl<'a> CustomSchemas<'a> {
    /// Reads the definitions of these resources, each once.
    pub(super) fn read(
        storage: &Storage,
        resources: impl IntoIterator<Item = &'a Arc<Resource>>,
    ) -> Result<Self, Status> {
        let definitions = storage.built_in("apiextensions.k8s.io", "customresourcedefinitions")?;
        let customs = resources.into_iter().flat_map(|resource| &resource.custom);
        let mut schemas = HashMap::new();
        for name in customs.map(|custom| custom.definition.name.as_str()) {
            if !schemas.contains_key(name)
                && let Some(entry) = storage.store().get(&key(definitions, "", name))
            {
                let json = storage.codec().plain(&entry, entry.mod_revision)?;
                schemas.insert(name, schemas_by_version(&json).map_err(Status::internal)?);
            }
        }
        Ok(Self(schemas))
    }

    /// Returns the rows of resources. One whose definition or version has just been deleted is left out.
    pub(super) fn rows(&'a self, resources: &'a [Arc<Resource>]) -> Vec<Row<'a>> {
        let rows = resources.iter().filter_map(|resource| self.row(resource));
        rows.collect()
    }

    fn row(&'a self, resource: &'a Resource) -> Option<Row<'a>> {
        let custom = match &resource.custom {
            Some(custom) => {
                let versions = self.0.get(custom.definition.name.as_str())?;
                Some(CustomRow {
                    schema: versions.get(&*resource.version)?,
                    list_kind: &resource.list_kind,
                })
            }
            None => None,
        };
        let subresources = resource.subresources.iter().map(|sub| Subresource {
            name: sub.name,
            gvk: resource.kind_of(sub),
            verbs: sub.verbs,
        });
        Some(Row {
            group: &resource.group,
            version: &resource.version,
            kind: &resource.kind,
            plural: &resource.plural,
            namespaced: resource.namespaced,
            verbs: resource.verbs,
            subresources: subresources.collect(),
            custom,
        })
    }
}

/// Finds the schemas in a definition without parsing them.
fn schemas_by_version(definition: &Bytes) -> serde_json::Result<HashMap<String, Bytes>> {
    #[derive(Deserialize)]
    struct Definition<'a> {
        #[serde(borrow)]
        spec: Spec<'a>,
    }
    #[derive(Deserialize)]
    struct Spec<'a> {
        #[serde(borrow)]
        versions: Vec<Version<'a>>,
    }
    #[derive(Deserialize)]
    struct Version<'a> {
        name: String,
        #[serde(borrow)]
        schema: Option<Validation<'a>>,
    }
    #[derive(Deserialize)]
    struct Validation<'a> {
        #[serde(borrow, rename = "openAPIV3Schema")]
        json: Option<&'a RawValue>,
    }

    let Definition { spec } = serde_json::from_slice(definition)?;
    let schemas = spec.versions.into_iter().map(|version| {
        let schema = match version.schema.and_then(|schema| schema.json) {
            Some(json) => definition.slice_ref(json.get().as_bytes()),
            None => Bytes::from_static(b"{}"),
        };
        (version.name, schema)
    });
    Ok(schemas.collect())
}
