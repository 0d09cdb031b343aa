//! Converts a JSON response to protobuf or YAML. A large list is parsed one item at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value, value::RawValue};

use super::pretty;
use crate::{request::protobuf, status::Status};

/// The size from which a list is parsed item by item. Smaller documents are parsed whole, which is faster.
const SPLIT_FROM: usize = 256 << 10;

/// Parses a document, except for the items of a large list.
fn split(json: &[u8]) -> serde_json::Result<(Value, Vec<&RawValue>)> {
    let whole = || Ok((serde_json::from_slice(json)?, Vec::new()));
    if json.len() < SPLIT_FROM {
        return whole();
    }
    let Ok(members) = serde_json::from_slice::<BTreeMap<String, &RawValue>>(json) else {
        return whole();
    };
    let mut head = Map::new();
    let mut items = Vec::new();
    for (name, value) in members {
        if name == "items" {
            // If `items` is not a list, it is parsed below like any other member.
            items = serde_json::from_str(value.get()).unwrap_or_default();
            if !items.is_empty() {
                continue;
            }
        }
        head.insert(name, serde_json::from_str(value.get())?);
    }
    Ok((head.into(), items))
}

pub(super) fn to_protobuf(json: &Bytes) -> Result<Bytes, Status> {
    let (head, items) = split(json).map_err(Status::internal)?;
    let parse = |item: &RawValue| serde_json::from_str(item.get()).map_err(|_| protobuf::Error::Malformed);
    let encoded = protobuf::encode_with_items(&head, items.into_iter().map(parse));
    encoded.map(Bytes::from).map_err(Status::internal)
}

/// Converts JSON to YAML. The document, or one of its items, stays JSON, which is YAML too, if indentation
/// would multiply its size.
pub(super) fn to_yaml(json: &Bytes) -> Bytes {
    let convert = || {
        let (head, items) = split(json).ok()?;
        let head = serde_saphyr::to_string(&head).ok();
        let mut yaml = head.filter(|yaml| pretty::is_in_proportion(yaml.len(), json.len()))?;
        if !items.is_empty() {
            yaml.push_str("items:\n");
        }
        for item in items.into_iter().map(RawValue::get) {
            let parsed: Value = serde_json::from_str(item).ok()?;
            match serde_saphyr::to_string(&vec![parsed]).ok()? {
                entry if entry.len() <= item.len() * pretty::MAX_GROWTH => yaml.push_str(&entry),
                _ => yaml.extend(["- ", item, "\n"]),
            }
        }
        Some(yaml)
    };
    // After a failed conversion the client gets the JSON too.
    convert().map_or_else(|| json.clone(), Bytes::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_large_list_is_converted_as_if_it_were_parsed_whole() {
        let item = |number: usize| json!({"metadata": {"name": format!("n{number}"), "annotations": {"a": "one\ntwo\n".repeat(50)}}});
        let items: Vec<_> = (0..1000).map(item).collect();
        for (version, kind) in [
            ("v1", "ConfigMapList"),
            ("meta.k8s.io/v1", "PartialObjectMetadataList"),
        ] {
            let list = json!({"apiVersion": version, "kind": kind, "metadata": {"resourceVersion": "7"}, "items": items});
            let json = Bytes::from(list.to_string());
            assert_eq!(split(&json).unwrap().1.len(), 1000);
            assert!(to_protobuf(&json).unwrap() == protobuf::encode(&list).unwrap());
            let yaml = to_yaml(&json);
            assert!(yaml != json && serde_saphyr::from_slice::<Value>(&yaml).unwrap() == list);
        }
    }
}
