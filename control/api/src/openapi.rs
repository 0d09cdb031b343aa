//! `/openapi/v2` and `/openapi/v3`: the documents of `skiff-schema`, built on first use and cached.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header};
use serde_json::Value;
use skiff_resources::{Resource, value::list};
use skiff_schema::openapi::{self, CustomRow, Edition, Row, Subresource};
use skiff_tasks::offload;

use crate::{
    emulation::{Emulation, PerVersion},
    request::{accept, header_text, query::Query},
    response,
    response::Body,
    status::Status,
    storage::{Catalog, Storage},
};

/// A document and the hash clients cache it under.
struct Document {
    path: String,
    bytes: Bytes,
    hash: String,
}

impl Document {
    fn new(path: String, bytes: Bytes) -> Self {
        let hash = openapi::hash(&bytes);
        Self { path, bytes, hash }
    }
}

/// The version 3 documents of the built-in groups, which depend only on the emulated version.
static BUILT_IN: PerVersion<Vec<Document>> = PerVersion::new();

/// The documents of one catalog. Those of custom groups are large and seldom read, so they are built for each
/// request.
pub(crate) struct OpenApi {
    catalog: Arc<Catalog>,
    v2: OnceLock<Document>,
    v2_protobuf: OnceLock<Document>,
}

/// Passes the rows of some resources to `build`. Custom ones get their schemas from the stored definitions.
fn with_rows<T>(storage: &Storage, resources: &[&Resource], build: impl FnOnce(&[Row<'_>]) -> T) -> T {
    let definition = |resource: &&Resource| {
        let name = &resource.custom.as_ref()?.definition.name;
        storage.peek("apiextensions.k8s.io", "customresourcedefinitions", "", name)
    };
    let definitions: Vec<_> = resources.iter().map(definition).collect();
    let rows = resources
        .iter()
        .zip(&definitions)
        .map(|(resource, definition)| row(resource, definition.as_deref()));
    build(&rows.collect::<Vec<_>>())
}

fn row<'a>(resource: &'a Resource, definition: Option<&'a Value>) -> Row<'a> {
    let mut versions = definition
        .into_iter()
        .flat_map(|definition| list(definition, "spec.versions"));
    let version = versions.find(|version| version["name"] == *resource.version);
    let subresources = resource.subresources.iter();
    Row {
        group: &resource.group,
        version: &resource.version,
        kind: &resource.kind,
        plural: &resource.plural,
        namespaced: resource.namespaced,
        verbs: resource.verbs,
        subresources: subresources
            .map(|sub| Subresource {
                name: sub.name,
                gvk: resource.kind_of(sub),
                verbs: sub.verbs,
            })
            .collect(),
        custom: version.map(|version| CustomRow {
            schema: &version["schema"]["openAPIV3Schema"],
            list_kind: &resource.list_kind,
        }),
    }
}

impl OpenApi {
    pub(crate) fn new(catalog: Arc<Catalog>) -> Self {
        Self {
            catalog,
            v2: OnceLock::new(),
            v2_protobuf: OnceLock::new(),
        }
    }

    /// Answers a path under `/openapi/`. Building a document takes a while, so it is done off the event loop.
    /// The index also lists the paths and hashes of `aggregated`, whose documents are proxied.
    pub(crate) fn answer(
        &self,
        storage: &Storage,
        aggregated: &[(String, String)],
        path: &str,
        headers: &HeaderMap,
        query: &Query,
    ) -> Result<Response<Body>, Status> {
        if path == "/openapi/v2" {
            return Ok(self.v2(storage, headers));
        }
        let groups = self.groups();
        let emulation = self.catalog.emulation();
        if path == "/openapi/v3" {
            let hashes: Vec<_> = groups
                .iter()
                .map(|(path, resources)| (path.clone(), v3_hash(storage, emulation, path, resources)))
                .chain(aggregated.iter().cloned())
                .collect();
            let index = openapi::v3_index(hashes.iter().map(|(path, hash)| (path.as_str(), hash.as_str())));
            return Ok(cached(
                &Document::new(String::new(), index.to_string().into()),
                "application/json",
                headers,
            ));
        }
        let name = path
            .strip_prefix("/openapi/v3/")
            .ok_or_else(Status::no_such_path)?;
        let resources = groups.get(name).ok_or_else(Status::no_such_path)?;
        let bytes = match built_in(storage, emulation, name, resources) {
            Some(document) => document.bytes.clone(),
            None => offload::in_place(|| v3(storage, emulation, resources)),
        };
        let document = Document {
            path: name.to_owned(),
            bytes,
            hash: v3_hash(storage, emulation, name, resources),
        };
        let mut response = cached(&document, "application/json", headers);
        if query.get("hash") == Some(&document.hash) {
            let forever = HeaderValue::from_static("public, immutable");
            response.headers_mut().insert(header::CACHE_CONTROL, forever);
        }
        Ok(response)
    }

    fn v2(&self, storage: &Storage, headers: &HeaderMap) -> Response<Body> {
        let first = accept::header(headers).split(',').next().unwrap_or_default();
        let (cell, build, kind): (_, fn(&[Row<'_>], Edition<'_>) -> Bytes, _) =
            if first.contains(openapi::V2_PROTOBUF_ACCEPTED) || first.contains(openapi::V2_PROTOBUF) {
                (&self.v2_protobuf, openapi::v2_protobuf, openapi::V2_PROTOBUF)
            } else {
                (&self.v2, openapi::v2, "application/json")
            };
        let resources: Vec<_> = self.catalog.resources().iter().map(Arc::as_ref).collect();
        let build = |rows: &[Row<'_>]| build(rows, self.catalog.emulation().edition());
        let document = cell.get_or_init(|| {
            offload::in_place(|| Document::new(String::new(), with_rows(storage, &resources, build)))
        });
        cached(document, kind, headers)
    }

    fn groups(&self) -> BTreeMap<String, Vec<&Resource>> {
        by_group(self.catalog.resources())
    }
}

/// Resources by the path of their group version.
fn by_group(resources: &[Arc<Resource>]) -> BTreeMap<String, Vec<&Resource>> {
    let mut groups: BTreeMap<_, Vec<&Resource>> = BTreeMap::new();
    for resource in resources {
        groups
            .entry(openapi::group_path(&resource.group, &resource.version))
            .or_default()
            .push(resource);
    }
    groups
}

/// The version 3 document of the resources of one group version.
fn v3(storage: &Storage, emulation: &Emulation, resources: &[&Resource]) -> Bytes {
    with_rows(storage, resources, |rows| {
        openapi::v3(rows[0].group, rows[0].version, rows, emulation.edition())
    })
}

/// The kept document of a group version, if that has only built-in resources.
fn built_in(
    storage: &Storage,
    emulation: &Emulation,
    path: &str,
    resources: &[&Resource],
) -> Option<&'static Document> {
    if resources.iter().any(|resource| resource.custom.is_some()) {
        return None;
    }
    let build = || {
        let groups = by_group(emulation.resources()).into_iter();
        groups
            .map(|(path, resources)| Document::new(path, v3(storage, emulation, &resources)))
            .collect()
    };
    let documents = BUILT_IN.get_or_init(emulation.version(), || offload::in_place(build));
    documents.iter().find(|document| document.path == path)
}

/// The hash of a version 3 document. That of a custom group is made from the identity of its definitions,
/// without building it.
fn v3_hash(storage: &Storage, emulation: &Emulation, path: &str, resources: &[&Resource]) -> String {
    if let Some(document) = built_in(storage, emulation, path, resources) {
        return document.hash.clone();
    }
    let mut identity = format!("{} {}", env!("CARGO_PKG_VERSION"), emulation.version());
    for custom in resources.iter().filter_map(|resource| resource.custom.as_ref()) {
        identity.push_str(&format!(
            " {} {}",
            custom.definition.uid, custom.definition.generation
        ));
    }
    openapi::hash(identity.as_bytes())
}

fn cached(document: &Document, kind: &'static str, headers: &HeaderMap) -> Response<Body> {
    let etag = format!("\"{}\"", document.hash);
    let same = header_text(headers, header::IF_NONE_MATCH).is_some_and(|v| v.contains(&etag));
    let modified = (!same).then(|| response::with_type(200, document.bytes.clone(), kind, headers));
    response::with_etag(modified, &etag)
}
