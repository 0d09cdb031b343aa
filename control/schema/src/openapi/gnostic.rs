//! Writes a version 2 document as the protobuf message `openapi.v2.Document` of the gnostic compiler, which
//! kubectl before 1.27 and older Helm ask for. Only the parts our documents have.
//!
//! Source: gnostic, openapiv2/OpenAPIv2.proto (the field numbers).

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::Value;

use super::V2Document;

/// A message being written. Small embedded messages are written apart and copied in.
#[derive(Default)]
pub(super) struct Message(Vec<u8>);

impl Message {
    /// The key and the length that precede the content of a field.
    fn head(&mut self, field: u32, length: usize) {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        encode_varint(length as u64, &mut self.0);
    }

    fn bytes(&mut self, field: u32, bytes: &[u8]) {
        self.head(field, bytes.len());
        self.0.extend_from_slice(bytes);
    }

    fn text(&mut self, field: u32, text: &str) {
        if !text.is_empty() {
            self.bytes(field, text.as_bytes());
        }
    }

    /// A string member of `value`, if it is there.
    fn member(&mut self, field: u32, value: &Value, name: &str) {
        self.text(field, value[name].as_str().unwrap_or_default());
    }

    fn texts(&mut self, field: u32, values: &Value) {
        for text in values.as_array().into_iter().flatten().filter_map(Value::as_str) {
            self.bytes(field, text.as_bytes());
        }
    }

    fn flag(&mut self, field: u32, value: &Value) {
        if value.as_bool() == Some(true) {
            prost::encoding::bool::encode(field, &true, &mut self.0);
        }
    }

    fn message(&mut self, field: u32, message: Message) {
        self.bytes(field, &message.0);
    }

    /// Turns the bytes from `start` on into an embedded message, so that a large one needs no second buffer.
    fn enclose(&mut self, field: u32, start: usize) {
        let end = self.0.len();
        self.head(field, end - start);
        let head_length = self.0.len() - end;
        self.0[start..].rotate_right(head_length);
    }

    /// A name and a value, as maps are encoded.
    fn named(&mut self, field: u32, name: &str, value: Message) {
        let mut pair = Message::default();
        pair.text(1, name);
        pair.message(2, value);
        self.message(field, pair);
    }

    /// Members that begin with `x-`.
    fn extensions(&mut self, field: u32, object: &Value) {
        for (name, value) in members(object).filter(|(name, _)| name.starts_with("x-")) {
            self.named(field, name, any(value));
        }
    }
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Wraps a message into one with it as its only field.
fn wrapped(field: u32, inner: Message) -> Message {
    let mut outer = Message::default();
    outer.message(field, inner);
    outer
}

/// Encodes an `Any`. It holds YAML, of which JSON is a subset.
fn any(value: &Value) -> Message {
    let mut message = Message::default();
    message.text(2, &format!("{value}\n"));
    message
}

pub(super) fn document(document: V2Document<'_, Message>) -> serde_json::Result<Vec<u8>> {
    let mut message = Message::default();
    message.text(1, document.swagger);
    let mut info = Message::default();
    info.member(1, &document.info, "title");
    info.member(2, &document.info, "version");
    message.message(2, info);
    let paths = message.0.len();
    for (name, item) in document.paths {
        message.named(2, &name, item);
    }
    message.enclose(8, paths);
    let definitions = message.0.len();
    for (name, value) in document.definitions.iter() {
        message.named(1, name, schema(&value?));
    }
    message.enclose(9, definitions);
    for requirement in document.security.as_array().into_iter().flatten() {
        let mut security = Message::default();
        for (name, scopes) in members(requirement) {
            let mut list = Message::default();
            list.texts(1, scopes);
            security.named(1, name, list);
        }
        message.message(12, security);
    }
    let mut definitions = Message::default();
    for (name, value) in members(&document.security_definitions) {
        let mut key = Message::default();
        for (field, member) in [(1, "type"), (2, "name"), (3, "in"), (4, "description")] {
            key.member(field, value, member);
        }
        definitions.named(1, name, wrapped(2, key));
    }
    message.message(13, definitions);
    Ok(message.0)
}

pub(super) fn path_item(item: &Value) -> Message {
    let mut message = Message::default();
    for (field, method) in [(2, "get"), (3, "put"), (4, "post"), (5, "delete"), (8, "patch")] {
        if let Some(value) = item.get(method) {
            message.message(field, operation(value));
        }
    }
    for value in item["parameters"].as_array().into_iter().flatten() {
        message.message(9, parameter(value));
    }
    message
}

fn operation(operation: &Value) -> Message {
    let mut message = Message::default();
    message.texts(1, &operation["tags"]);
    message.member(3, operation, "description");
    message.member(5, operation, "operationId");
    message.texts(6, &operation["produces"]);
    message.texts(7, &operation["consumes"]);
    for value in operation["parameters"].as_array().into_iter().flatten() {
        message.message(8, parameter(value));
    }
    let mut responses = Message::default();
    for (code, value) in members(&operation["responses"]) {
        let mut response = Message::default();
        response.member(1, value, "description");
        if let Some(value) = value.get("schema") {
            response.message(2, wrapped(1, schema(value)));
        }
        responses.named(1, code, wrapped(1, response));
    }
    message.message(9, responses);
    message.texts(10, &operation["schemes"]);
    message.extensions(13, operation);
    message
}

/// `ParametersItem` with a `Parameter` in it.
fn parameter(parameter: &Value) -> Message {
    let mut message = Message::default();
    let place = parameter["in"].as_str().unwrap_or_default();
    if place == "body" {
        message.member(1, parameter, "description");
        message.member(2, parameter, "name");
        message.text(3, place);
        message.flag(4, &parameter["required"]);
        message.message(5, schema(&parameter["schema"]));
        return wrapped(1, wrapped(1, message));
    }
    message.flag(1, &parameter["required"]);
    message.text(2, place);
    message.member(3, parameter, "description");
    message.member(4, parameter, "name");
    // Query parameters have one more field before the type, which shifts the later field numbers.
    let (kind, shift) = if place == "query" { (3, 1) } else { (4, 0) };
    message.member(5 + shift, parameter, "type");
    message.member(6 + shift, parameter, "format");
    message.flag(19 + shift, &parameter["uniqueItems"]);
    wrapped(1, wrapped(2, wrapped(kind, message)))
}

fn schema(value: &Value) -> Message {
    let mut message = Message::default();
    message.member(1, value, "$ref");
    message.member(2, value, "format");
    message.member(4, value, "description");
    if let Some(default) = value.get("default") {
        message.message(5, any(default));
    }
    message.texts(19, &value["required"]);
    if let Some(values) = value
        .get("additionalProperties")
        .filter(|values| values.is_object())
    {
        message.message(21, wrapped(1, schema(values)));
    }
    if let Some(kind) = value["type"].as_str() {
        let mut item = Message::default();
        item.text(1, kind);
        message.message(22, item);
    }
    if let Some(items) = value.get("items") {
        message.message(23, wrapped(1, schema(items)));
    }
    if value.get("properties").is_some() {
        let mut properties = Message::default();
        for (name, value) in members(&value["properties"]) {
            properties.named(1, name, schema(value));
        }
        message.message(25, properties);
    }
    message.extensions(31, value);
    message
}
