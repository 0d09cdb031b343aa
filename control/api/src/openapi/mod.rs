//! `/openapi/v2` and `/openapi/v3`: the documents of `skiff-schema`, built on first use and cached as bytes.
//!
//! A document belongs to the resources that it describes, and lasts for as long as the catalog has exactly
//! those. The catalog replaces a custom resource whenever the spec, the names or the UID of its definition
//! change.
//!
//! The fingerprint of a custom group is a digest of its names and schemas, and not of generations, which a
//! restore can reuse. A build parses, converts and encodes one schema at a time, to bound its memory.

mod cache;
mod rows;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header};
use skiff_resources::Resource;
use skiff_schema::openapi;
use skiff_tasks::offload;

use crate::{
    emulation::Emulation,
    request::{accept, query::Query},
    response::{self, Body},
    status::Status,
    storage::{Catalog, Storage},
};
use cache::{Cache, Hit};
use rows::CustomSchemas;

/// The most bytes that the version 3 documents of custom groups keep. Each has the types of the metadata and
/// its own paths, so together they can be far larger than their definitions.
const CUSTOM_BYTES_LIMIT: usize = 32 << 20;

/// The name of a document.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    V2,
    V2Protobuf,
    V3Index,
    /// The version 3 document with this [`openapi::group_path`].
    V3(String),
}

impl Name {
    fn from_request(path: &str, headers: &HeaderMap) -> Option<Self> {
        let first = accept::header(headers).split(',').next().unwrap_or_default();
        let wants_protobuf =
            first.contains(openapi::V2_PROTOBUF_ACCEPTED) || first.contains(openapi::V2_PROTOBUF);
        Some(match path {
            "/openapi/v2" if wants_protobuf => Self::V2Protobuf,
            "/openapi/v2" => Self::V2,
            "/openapi/v3" => Self::V3Index,
            _ => Self::V3(path.strip_prefix("/openapi/v3/")?.to_owned()),
        })
    }

    fn media_type(&self) -> &'static str {
        match self {
            Self::V2Protobuf => openapi::V2_PROTOBUF,
            _ => "application/json",
        }
    }
}

/// The resources that a document describes, and the parts of it that have been built.
struct Document {
    name: Name,
    resources: Vec<Arc<Resource>>,
    cache: Cache,
}

impl Document {
    fn describes(&self, resources: &[Arc<Resource>]) -> bool {
        let own = self.resources.iter().map(Arc::as_ptr);
        own.eq(resources.iter().map(Arc::as_ptr))
    }

    /// Whether this is a version 3 document with custom resources. Its hash is a fingerprint of its inputs,
    /// so that the index does not have to build it.
    fn is_custom_group(&self) -> bool {
        matches!(self.name, Name::V3(_)) && self.resources.iter().any(|resource| resource.custom.is_some())
    }
}

/// The documents of one catalog.
pub(crate) struct OpenApi {
    emulation: &'static Emulation,
    /// The paths and hashes of the documents of aggregated APIs, which are listed in the index and proxied.
    pub(crate) aggregated: Vec<(String, String)>,
    documents: BTreeMap<Name, Arc<Document>>,
    custom_bytes_limit: usize,
    /// Held while a cache is changed. All catalogs share it, so a server builds one document at a time.
    building: Arc<tokio::sync::Mutex<()>>,
}

/// Answers a path under `/openapi/`. `current` returns the documents of the current catalog.
pub(crate) async fn answer(
    storage: &Storage,
    current: impl Fn() -> Arc<OpenApi>,
    path: &str,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Response<Body>, Status> {
    let name = Name::from_request(path, headers).ok_or_else(Status::no_such_path)?;
    let Hit { hash, body } = find(storage, current, &name, headers).await?;
    let modified = body.map(|body| body.into_response(200, name.media_type()));
    let mut response = response::with_etag(modified, &format!("\"{hash}\""));
    if matches!(name, Name::V3(_)) && query.get("hash") == Some(&hash) {
        let forever = HeaderValue::from_static("public, immutable");
        response.headers_mut().insert(header::CACHE_CONTROL, forever);
    }
    Ok(response)
}

/// Looks a document up, and builds it off the event loop if it is not cached.
async fn find(
    storage: &Storage,
    current: impl Fn() -> Arc<OpenApi>,
    name: &Name,
    headers: &HeaderMap,
) -> Result<Hit, Status> {
    let building = {
        let openapi = current();
        if let Some(hit) = openapi.document(name)?.cache.get(headers) {
            return Ok(hit);
        }
        openapi.building.clone()
    };
    let _building = building.lock().await;
    // The catalog is read again, so that requests which have waited through changes share one build.
    let openapi = current();
    offload::in_place(|| openapi.fill(storage, openapi.document(name)?, headers))
}

impl OpenApi {
    /// Takes over the documents of `earlier` whose resources have not changed.
    pub(crate) fn new(catalog: &Catalog, aggregated: Vec<(String, String)>, earlier: Option<&Self>) -> Self {
        let emulation = catalog.emulation();
        let mut contents = BTreeMap::from([
            (Name::V2, catalog.resources().to_vec()),
            (Name::V2Protobuf, catalog.resources().to_vec()),
            (Name::V3Index, Vec::new()),
        ]);
        for resource in catalog.resources() {
            let name = Name::V3(openapi::group_path(&resource.group, &resource.version));
            contents.entry(name).or_default().push(resource.clone());
        }
        let same_version = earlier.filter(|earlier| earlier.emulation.version() == emulation.version());
        let documents = contents.into_iter().map(|(name, resources)| {
            let document = match same_version.and_then(|earlier| earlier.documents.get(&name)) {
                Some(known) if name != Name::V3Index && known.describes(&resources) => known.clone(),
                _ => Arc::new(Document {
                    name: name.clone(),
                    resources,
                    cache: Cache::default(),
                }),
            };
            (name, document)
        });
        Self {
            emulation,
            aggregated,
            documents: documents.collect(),
            custom_bytes_limit: CUSTOM_BYTES_LIMIT,
            building: earlier.map_or_else(Arc::default, |earlier| earlier.building.clone()),
        }
    }

    fn document(&self, name: &Name) -> Result<&Document, Status> {
        let document = self.documents.get(name);
        document.map(Arc::as_ref).ok_or_else(Status::no_such_path)
    }

    /// Builds as much of a document as a request with these headers needs.
    fn fill(&self, storage: &Storage, document: &Document, headers: &HeaderMap) -> Result<Hit, Status> {
        let build = || self.build(storage, document);
        if !document.is_custom_group() {
            return document.cache.get_or_build(headers, build);
        }
        if headers.contains_key(header::IF_NONE_MATCH) {
            self.fingerprint(storage, [document])?;
        }
        let hit = document.cache.get_or_build(headers, build)?;
        self.make_room(document);
        Ok(hit)
    }

    /// Returns the hash and the bytes of a document. Both come from one reading of the definitions, which can
    /// be ahead of the catalog, so a hash never names two contents.
    fn build(&self, storage: &Storage, document: &Document) -> Result<(String, Bytes), Status> {
        let schemas = CustomSchemas::read(storage, &document.resources)?;
        let rows = schemas.rows(&document.resources);
        let edition = self.emulation.edition();
        let bytes = match document.name {
            Name::V2 => openapi::v2(&rows, edition),
            Name::V2Protobuf => openapi::v2_protobuf(&rows, edition),
            Name::V3Index => Ok(self.index(storage)?),
            Name::V3(_) => {
                let first = &document.resources[0];
                openapi::v3(&first.group, &first.version, &rows, edition)
            }
        };
        let bytes = bytes.map_err(Status::internal)?;
        let hash = if document.is_custom_group() {
            openapi::fingerprint(&rows, edition)
        } else {
            openapi::hash(&bytes)
        };
        Ok((hash, bytes))
    }

    /// Builds the version 3 index, and with it the documents of the built-in groups.
    fn index(&self, storage: &Storage) -> Result<Bytes, Status> {
        self.fingerprint(storage, self.custom_groups())?;
        let mut hashes = Vec::new();
        for document in self.documents.values() {
            let Name::V3(path) = &document.name else {
                continue;
            };
            let hash = match document.cache.hash() {
                Some(hash) => hash,
                None => self.fill(storage, document, &HeaderMap::new())?.hash,
            };
            hashes.push((path.clone(), hash));
        }
        let hashes = hashes.iter().chain(&self.aggregated);
        let index = openapi::v3_index(hashes.map(|(path, hash)| (path.as_str(), hash.as_str())));
        Ok(index.to_string().into())
    }

    /// Gives a hash to those of these custom groups that have none, without building them.
    fn fingerprint<'a>(
        &self,
        storage: &Storage,
        groups: impl IntoIterator<Item = &'a Document>,
    ) -> Result<(), Status> {
        let mut groups = Vec::from_iter(groups);
        groups.retain(|group| group.cache.hash().is_none());
        let schemas = CustomSchemas::read(storage, groups.iter().flat_map(|group| &group.resources))?;
        for group in groups {
            let rows = schemas.rows(&group.resources);
            let hash = openapi::fingerprint(&rows, self.emulation.edition());
            group.cache.set_hash(hash);
        }
        Ok(())
    }

    /// Drops the bodies of all custom groups but `newest`, if the limit is exceeded.
    fn make_room(&self, newest: &Document) {
        let kept: usize = self.custom_groups().map(|group| group.cache.size()).sum();
        if kept <= self.custom_bytes_limit {
            return;
        }
        for group in self.custom_groups().filter(|group| group.name != newest.name) {
            group.cache.drop_bodies();
        }
    }

    fn custom_groups(&self) -> impl Iterator<Item = &Document> {
        let documents = self.documents.values().map(Arc::as_ref);
        documents.filter(|document| document.is_custom_group())
    }
}

#[cfg(test)]
mod tests;
