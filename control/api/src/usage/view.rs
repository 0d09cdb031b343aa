//! The representations of node and pod metrics: as they are, as a Table, or only their metadata.

use http::Response;
use serde_json::{Value, json};
use skiff_resources::{quantity::Quantity, value::list};

use super::resource;
use crate::{
    request::{
        Call,
        accept::{self, Accepted, Offer, Shape},
    },
    response::{Answer, Body},
    status::Status,
    table::{Include, meta_version},
};

pub(super) struct View {
    accepted: Accepted,
    include: Include,
}

impl View {
    pub(super) fn negotiate(call: &Call) -> Result<Self, Status> {
        let offer = Offer {
            transforms: call.info.group == resource::GROUP,
            protobuf: false,
        };
        Ok(Self {
            accepted: accept::negotiate(call.request.headers(), offer)?,
            include: Include::from_query(&call.query)?,
        })
    }

    pub(super) fn respond(&self, call: &Call, found: Value) -> Response<Body> {
        let items = found["items"].as_array().map(Vec::as_slice);
        let shown = match (self.accepted.shape, items) {
            (Shape::Object, _) => found,
            (Shape::Metadata { beta }, None) => partial(&found, meta_version(beta)),
            (Shape::Metadata { beta }, Some(items)) => {
                let items: Vec<Value> = items
                    .iter()
                    .map(|item| partial(item, meta_version(beta)))
                    .collect();
                json!({"kind": "PartialObjectMetadataList", "apiVersion": meta_version(beta), "metadata": {}, "items": items})
            }
            (Shape::Table { beta }, _) => {
                self.table(items.unwrap_or(std::slice::from_ref(&found)), meta_version(beta))
            }
        };
        Answer::new(200, shown.to_string(), self.accepted).into_response(call.request.headers(), &call.query)
    }

    fn table(&self, items: &[Value], version: &str) -> Value {
        let columns = [
            ("Name", "name", "The name of the node or pod."),
            ("cpu", "quantity", "The cores in use."),
            ("memory", "quantity", "The working set."),
            ("Window", "duration", "The time over which CPU usage is averaged."),
        ];
        let columns = columns.map(|(name, format, description)| json!({"name": name, "type": "string", "format": format, "description": description, "priority": 0}));
        let row = |item: &Value| {
            let object = match self.include {
                Include::None => Value::Null,
                Include::Metadata => partial(item, version),
                Include::Object => item.clone(),
            };
            json!({"cells": [item["metadata"]["name"], total(item, "cpu"), total(item, "memory"), item["window"]], "object": object})
        };
        let rows: Vec<Value> = items.iter().map(row).collect();
        json!({"kind": "Table", "apiVersion": version, "metadata": {}, "columnDefinitions": columns, "rows": rows})
    }
}

fn partial(item: &Value, version: &str) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": version, "metadata": item["metadata"]})
}

/// The usage of a node, or of all containers of a pod.
fn total(item: &Value, resource: &str) -> String {
    let parts = list(item, "containers").iter().chain([item]);
    let amounts = parts.filter_map(|part| Quantity::from_value(&part["usage"][resource]).ok());
    let total = amounts.reduce(|total, amount| total + amount);
    total.unwrap_or(Quantity::ZERO).to_string()
}
