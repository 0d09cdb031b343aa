//! `meta.k8s.io Table` and `PartialObjectMetadata`, the views for `kubectl get` and metadata informers.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};
use skiff_resources::{Resource, age};

use crate::{
    redact,
    request::{accept::Shape, query::Query},
    status::Status,
    storage::{List, Object, Storage, api_version_of, meta},
};

/// The part of its object that each row includes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Include {
    /// Nothing.
    None,
    /// `PartialObjectMetadata`.
    #[default]
    Metadata,
    /// Everything.
    Object,
}

impl Include {
    pub(crate) fn from_query(query: &Query) -> Result<Self, Status> {
        match query.get("includeObject") {
            None | Some("Metadata") => Ok(Self::Metadata),
            Some("None") => Ok(Self::None),
            Some("Object") => Ok(Self::Object),
            Some(other) => Err(Status::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', \
                 'Object', 'None', or empty"
            ))),
        }
    }
}

/// Whether a table has the definitions of its columns.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Columns {
    Defined,
    Omitted,
}

/// The meaning of a watch's bookmark.
#[derive(PartialEq)]
pub(crate) enum Bookmark {
    Progress,
    InitialEventsEnd,
}

/// The representation of the objects in a response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct View {
    pub(crate) shape: Shape,
    pub(crate) include: Include,
    /// Pods and Nodes are reduced to the fields that other nodes need.
    pub(crate) redacted: bool,
}

#[derive(Deserialize)]
struct RawMetadata<'a> {
    #[serde(borrow)]
    metadata: &'a RawValue,
}

pub(crate) fn meta_version(beta: bool) -> &'static str {
    if beta {
        "meta.k8s.io/v1beta1"
    } else {
        "meta.k8s.io/v1"
    }
}

/// `PartialObjectMetadata` of an object.
fn partial(bytes: &[u8], beta: bool) -> String {
    // The bytes are a verified object, so they parse.
    let metadata = serde_json::from_slice::<RawMetadata<'_>>(bytes).map_or("{}", |r| r.metadata.get());
    format!(
        "{{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"{}\",\"metadata\":{metadata}}}",
        meta_version(beta)
    )
}

/// The column definitions of a kind.
fn columns(resource: &Resource) -> Vec<Value> {
    fn column<Text: serde::Serialize>(c: &skiff_resources::Column<Text>) -> Value {
        json!({"name": c.name, "type": c.kind, "format": c.format, "description": c.description, "priority": c.priority})
    }
    let strategy = &resource.strategy;
    strategy
        .columns()
        .iter()
        .map(column)
        .chain(strategy.additional_columns().iter().map(column))
        .collect()
}

fn row(resource: &Resource, bytes: &[u8], value: &Value, include: Include, beta: bool, now: i64) -> String {
    row_of_cells(&resource.strategy.cells(value, now).into(), bytes, include, beta)
}

fn row_of_cells(cells: &Value, bytes: &[u8], include: Include, beta: bool) -> String {
    let object = match include {
        Include::None => "null".to_owned(),
        Include::Metadata => partial(bytes, beta),
        Include::Object => String::from_utf8_lossy(bytes).into_owned(),
    };
    format!("{{\"cells\":{cells},\"object\":{object}}}")
}

fn table(beta: bool, metadata: &Value, columns: Vec<Value>, rows: &[String]) -> Bytes {
    let columns = if columns.is_empty() {
        Value::Null
    } else {
        Value::Array(columns)
    };
    Bytes::from(format!(
        "{{\"kind\":\"Table\",\"apiVersion\":\"{}\",\"metadata\":{metadata},\"columnDefinitions\":{columns},\"rows\":[{}]}}",
        meta_version(beta),
        rows.join(",")
    ))
}

impl View {
    /// One object in this view. `headers`: with column definitions (a watch sends them once).
    pub(crate) fn object(
        &self,
        resource: &Resource,
        bytes: &Bytes,
        value: impl FnOnce() -> Value,
        headers: Columns,
    ) -> Bytes {
        if self.redacted {
            let bytes = redact::object(resource, bytes);
            // The redacted JSON was written by this server, so it parses.
            let value = || serde_json::from_slice(&bytes).unwrap_or_default();
            return self.shaped(resource, &bytes, value, headers);
        }
        self.shaped(resource, bytes, value, headers)
    }

    fn shaped(
        &self,
        resource: &Resource,
        bytes: &Bytes,
        value: impl FnOnce() -> Value,
        headers: Columns,
    ) -> Bytes {
        match self.shape {
            Shape::Object => bytes.clone(),
            Shape::Metadata { beta } => Bytes::from(partial(bytes, beta)),
            Shape::Table { beta } => {
                let value = value();
                let metadata = json!({"resourceVersion": meta::text(&value, "metadata.resourceVersion")});
                let columns = if headers == Columns::Defined {
                    columns(resource)
                } else {
                    Vec::new()
                };
                let row = row(resource, bytes, &value, self.include, beta, meta::now());
                table(beta, &metadata, columns, &[row])
            }
        }
    }

    /// The Scale of an object of `resource` in this view.
    pub(crate) fn scale(&self, resource: &Resource, scale: &Value) -> Bytes {
        let bytes = Bytes::from(scale.to_string());
        let Shape::Table { beta } = self.shape else {
            return self.shaped(resource, &bytes, || scale.clone(), Columns::Defined);
        };
        // Kubernetes prints a custom resource's Scale with printer columns, which find no value for zero
        // replicas.
        let (name_format, age_type, zero) = match resource.custom {
            Some(_) => ("name", "date", Value::Null),
            None => ("", "string", json!(0)),
        };
        let columns = [
            ("Name", "string", name_format, "Name of the scaled object."),
            ("Desired", "integer", "", "How many replicas it should have."),
            ("Available", "integer", "", "How many replicas it has."),
            ("Age", age_type, "", "How long ago it was created."),
        ]
        .map(|(name, kind, format, description)| {
            json!({"name": name, "type": kind, "format": format, "description": description, "priority": 0})
        });
        let cells = json!([
            meta::name(scale),
            scale["spec"].get("replicas").unwrap_or(&zero),
            scale["status"]["replicas"],
            age::since(meta::text(scale, "metadata.creationTimestamp"), meta::now()),
        ]);
        let metadata = json!({"resourceVersion": scale["metadata"]["resourceVersion"]});
        let row = row_of_cells(&cells, &bytes, self.include, beta);
        table(beta, &metadata, columns.into(), &[row])
    }

    /// Objects are shown as they are stored.
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self.shape, Shape::Object) && !self.redacted
    }

    /// A list in this view.
    pub(crate) fn list(
        &self,
        storage: &Storage,
        resource: &Resource,
        mut list: List,
    ) -> Result<Bytes, Status> {
        if self.redacted {
            redact::items(storage, resource, &mut list.items);
        }
        match self.shape {
            Shape::Object => Ok(list
                .in_wire_form(resource)
                .to_bytes(&api_version_of(resource), &resource.list_kind)),
            Shape::Metadata { beta } => {
                let items: Vec<String> = list.items.iter().map(|i| partial(&i.bytes, beta)).collect();
                Ok(Bytes::from(format!(
                    "{{\"kind\":\"PartialObjectMetadataList\",\"apiVersion\":\"{}\",\"metadata\":{},\"items\":[{}]}}",
                    meta_version(beta),
                    list.metadata(),
                    items.join(",")
                )))
            }
            Shape::Table { beta } => {
                let now = meta::now();
                let show = |item: &Object| {
                    let mut value = storage.parse(&item.entry)?;
                    if self.redacted {
                        value = redact::pod(&value).into();
                    }
                    Ok(row(resource, &item.bytes, &value, self.include, beta, now))
                };
                let rows: Result<Vec<String>, Status> = list.items.iter().map(show).collect();
                Ok(table(beta, &list.metadata(), columns(resource), &rows?))
            }
        }
    }

    /// A list of objects that are not stored, in this view.
    pub(crate) fn computed_list(&self, resource: &Resource, items: &[Value]) -> Bytes {
        let (kind, api_version, items) = match self.shape {
            Shape::Object => (
                &*resource.list_kind,
                api_version_of(resource).to_string(),
                items.to_vec(),
            ),
            Shape::Metadata { beta } => {
                let version = meta_version(beta);
                let partial = |item: &Value| json!({"kind": "PartialObjectMetadata", "apiVersion": version, "metadata": item["metadata"]});
                (
                    "PartialObjectMetadataList",
                    version.to_owned(),
                    items.iter().map(partial).collect(),
                )
            }
            Shape::Table { beta } => {
                let show = |item: &Value| {
                    row(
                        resource,
                        item.to_string().as_bytes(),
                        item,
                        self.include,
                        beta,
                        meta::now(),
                    )
                };
                let rows: Vec<String> = items.iter().map(show).collect();
                return table(beta, &json!({}), columns(resource), &rows);
            }
        };
        json!({"kind": kind, "apiVersion": api_version, "metadata": {}, "items": items})
            .to_string()
            .into()
    }

    /// A bookmark in this view.
    pub(crate) fn bookmark(&self, resource: &Resource, revision: u64, kind: Bookmark) -> Value {
        let mut metadata = json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if kind == Bookmark::InitialEventsEnd {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        match self.shape {
            Shape::Object => {
                json!({"kind": resource.kind, "apiVersion": api_version_of(resource), "metadata": metadata})
            }
            Shape::Metadata { beta } => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": meta_version(beta), "metadata": metadata})
            }
            Shape::Table { beta } => {
                let object = json!({"kind": "PartialObjectMetadata", "apiVersion": meta_version(beta),
                    "metadata": metadata});
                json!({"kind": "Table", "apiVersion": meta_version(beta),
                    "metadata": {"resourceVersion": revision.to_string()}, "columnDefinitions": null,
                    "rows": [{"cells": [], "object": object}]})
            }
        }
    }
}
