//! The OpenAPI documents: version 3 per group, version 2 as a whole, in JSON and in the protobuf encoding
//! older clients ask for.
//!
//! Made from the rows of the resource table and the published facts, on request; nothing is kept here.
//! Clients read from them the schemas for `kubectl explain` and for patches, and which query parameters a
//! verb takes (`kubectl` leaves validation to the server when the PATCH of a kind has `fieldValidation`).
//!
//! A tree of JSON values takes about fifteen times the memory of its text, so a document is never one tree.
//! The paths of one row, and one schema, are converted and encoded at a time.

mod custom;
mod gnostic;
mod inline;
mod paths;
mod queries;
#[rustfmt::skip]
mod roots;
mod schemas;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Map, Value, json, value::to_raw_value};
use sha2::{Digest, Sha512};

use crate::{KubernetesVersion, Subset};
pub use custom::CustomRow;
pub use inline::{inline_schema, with_object_fields};
use paths::Paths;
use schemas::{Definitions, Format, Schemas};

/// Media type of [`v2_protobuf`] in answers, and in the `Accept` of newer clients.
pub const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
/// Media type of [`v2_protobuf`] in the `Accept` of all kubectls. Not for answers: no client can parse it as
/// a media type.
pub const V2_PROTOBUF_ACCEPTED: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// The version of Kubernetes that a document describes.
#[derive(Clone, Copy, Debug)]
pub struct Edition<'a> {
    /// The version that the document names.
    pub version: KubernetesVersion,
    /// The types of that version.
    pub types: &'a Subset,
}

impl Edition<'_> {
    /// The version that the types are from.
    pub const LATEST: Self = Self {
        version: KubernetesVersion::LATEST,
        types: Subset::ALL,
    };
}

/// A kind that is served, as a row of the resource table.
#[derive(Clone, Debug)]
pub struct Row<'a> {
    /// API group, empty for core.
    pub group: &'a str,
    /// Version, e.g. `v1`.
    pub version: &'a str,
    /// Kind, e.g. `Deployment`.
    pub kind: &'a str,
    /// Plural name in paths.
    pub plural: &'a str,
    /// Lives in a namespace.
    pub namespaced: bool,
    /// Verbs as discovery shows them.
    pub verbs: &'a [&'a str],
    /// Sub-resources.
    pub subresources: Vec<Subresource<'a>>,
    /// `None` for a built-in kind.
    pub custom: Option<CustomRow<'a>>,
}

/// A sub-resource of a [`Row`].
#[derive(Clone, Debug)]
pub struct Subresource<'a> {
    /// Name, e.g. `status`.
    pub name: &'a str,
    /// Group, version and kind of what is sent and returned.
    pub gvk: (&'a str, &'a str, &'a str),
    /// Verbs.
    pub verbs: &'a [&'a str],
}

/// Returns the path of a group version (`api/v1`, `apis/apps/v1`), which is its key in the version 3 index.
pub fn group_path(group: &str, version: &str) -> String {
    if group.is_empty() {
        format!("api/{version}")
    } else {
        format!("apis/{group}/{version}")
    }
}

/// Returns the content hash under which a document may be cached forever.
pub fn hash(document: &[u8]) -> String {
    hex::encode_upper(Sha512::digest(document))
}

/// Returns a substitute for the [`hash`] of the documents of these rows, which costs far less than building
/// one. It covers all their inputs, and the release that builds them.
pub fn fingerprint(rows: &[Row<'_>], edition: Edition<'_>) -> String {
    let mut digest = Sha512::new();
    digest.update(format!("{} {}", env!("CARGO_PKG_VERSION"), edition.version));
    for row in rows {
        let Row {
            group,
            version,
            kind,
            plural,
            namespaced,
            verbs,
            subresources,
            custom,
        } = row;
        let facts = (group, version, kind, plural, namespaced, verbs, subresources);
        digest.update(format!("{facts:?}"));
        if let Some(CustomRow { schema, list_kind }) = custom {
            digest.update(format!("{list_kind:?}{} ", schema.len()));
            digest.update(schema);
        }
    }
    hex::encode_upper(digest.finalize())
}

/// The body of `/openapi/v3`: for each document its [`group_path`] and its [`hash`].
pub fn v3_index<'a>(documents: impl IntoIterator<Item = (&'a str, &'a str)>) -> Value {
    let paths: Map<String, Value> = documents
        .into_iter()
        .map(|(path, hash)| {
            (
                path.to_owned(),
                json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}")}),
            )
        })
        .collect();
    json!({"paths": paths})
}

/// The version 3 document of a group version, from the rows that belong to it.
///
/// # Errors
/// Fails if the schema of a custom row is not JSON.
pub fn v3(group: &str, version: &str, rows: &[Row<'_>], edition: Edition<'_>) -> serde_json::Result<Bytes> {
    let rows = rows
        .iter()
        .filter(|row| row.group == group && row.version == version);
    let mut schemas = Schemas::new(Format::V3);
    let paths = Paths::new(Format::V3, &mut schemas).build(rows, to_raw_value)?;
    let document = V3Document {
        components: Components {
            schemas: schemas.resolve(edition.types),
            security_schemes: json!({"BearerToken": security()}),
        },
        info: info(edition.version),
        openapi: "3.0.0",
        paths,
    };
    serde_json::to_vec(&document).map(without_spare_capacity)
}

/// The version 2 document in JSON.
///
/// # Errors
/// Fails if the schema of a custom row is not JSON.
pub fn v2(rows: &[Row<'_>], edition: Edition<'_>) -> serde_json::Result<Bytes> {
    serde_json::to_vec(&V2Document::new(rows, edition, to_raw_value)?).map(without_spare_capacity)
}

/// The version 2 document as the protobuf message `openapi.v2.Document` ([`V2_PROTOBUF`]).
///
/// # Errors
/// Fails if the schema of a custom row is not JSON.
pub fn v2_protobuf(rows: &[Row<'_>], edition: Edition<'_>) -> serde_json::Result<Bytes> {
    let document = V2Document::new(rows, edition, |item| Ok(gnostic::path_item(item)))?;
    gnostic::document(document).map(without_spare_capacity)
}

/// A version 3 document. `P` is an encoded path item.
#[derive(Serialize)]
struct V3Document<'a, P> {
    components: Components<'a>,
    info: Value,
    openapi: &'static str,
    paths: BTreeMap<String, P>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Components<'a> {
    schemas: Definitions<'a>,
    security_schemes: Value,
}

/// A version 2 document. `P` is an encoded path item.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct V2Document<'a, P> {
    definitions: Definitions<'a>,
    info: Value,
    paths: BTreeMap<String, P>,
    security: Value,
    security_definitions: Value,
    swagger: &'static str,
}

impl<'a, P> V2Document<'a, P> {
    fn new(
        rows: &'a [Row<'a>],
        edition: Edition<'_>,
        encode: fn(&Value) -> serde_json::Result<P>,
    ) -> serde_json::Result<Self> {
        let mut schemas = Schemas::new(Format::V2);
        let paths = Paths::new(Format::V2, &mut schemas).build(rows.iter(), encode)?;
        Ok(Self {
            definitions: schemas.resolve(edition.types),
            info: info(edition.version),
            paths,
            security: json!([{"BearerToken": []}]),
            security_definitions: json!({"BearerToken": security()}),
            swagger: "2.0",
        })
    }
}

/// Callers keep a document, and weigh it by its length.
fn without_spare_capacity(document: Vec<u8>) -> Bytes {
    document.into_boxed_slice().into()
}

fn info(version: KubernetesVersion) -> Value {
    json!({"title": "Kubernetes", "version": format!("v{version}.0")})
}

fn security() -> Value {
    json!({"type": "apiKey", "name": "authorization", "in": "header", "description": "Bearer token authentication"})
}

#[cfg(test)]
mod tests;
