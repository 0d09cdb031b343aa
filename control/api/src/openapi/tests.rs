//! A build allocates a new body, so two hits with one address show that nothing was built between them.

use std::{cell::RefCell, io::Read as _};

use futures::{FutureExt as _, future::join_all};
use serde_json::{Value, json};
use skiff_auth::token::Tokens;
use skiff_store::{Op, Store, Txn};

use super::*;
use crate::storage::{Codec, key};

const GZIP: (&str, &str) = ("accept-encoding", "gzip");

struct Server {
    storage: Storage,
    openapi: RefCell<Arc<OpenApi>>,
}

impl Server {
    /// Starts with these definitions.
    async fn new(definitions: &[Value]) -> Self {
        let store = Store::in_memory().await.unwrap();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let tokens = Tokens::new(&[key.serialize_pem()], "https://issuer").unwrap();
        let codec = Codec::open(None, store.clone()).unwrap();
        let storage = Storage::new(store, codec, tokens, Default::default());
        let openapi = Arc::new(OpenApi::new(&storage.catalog(), Vec::new(), None)).into();
        let server = Self { storage, openapi };
        for definition in definitions {
            server.put(definition).await;
        }
        server.reload(Vec::new());
        server
    }

    /// Stores a definition. The catalog stays behind until [`Self::reload`].
    async fn put(&self, definition: &Value) {
        let (resource, key) = self.locate(definition);
        let value = self.storage.codec().encode(resource, &key, definition);
        self.commit(Op::Put(key, value.unwrap())).await;
    }

    async fn delete(&self, definition: &Value) {
        self.commit(Op::Delete(self.locate(definition).1, None)).await;
    }

    fn locate(&self, definition: &Value) -> (&'static Resource, Bytes) {
        let resource = self
            .storage
            .kind("apiextensions.k8s.io/v1", "CustomResourceDefinition");
        let resource = resource.unwrap();
        let name = definition["metadata"]["name"].as_str().unwrap();
        (resource, key(resource, "", name))
    }

    async fn commit(&self, op: Op) {
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![op],
        };
        self.storage.store().commit(txn).await.unwrap();
    }

    fn reload(&self, aggregated: Vec<(String, String)>) {
        self.storage.load_definitions();
        let next = OpenApi::new(&self.storage.catalog(), aggregated, Some(&self.current()));
        self.openapi.replace(Arc::new(next));
    }

    fn current(&self) -> Arc<OpenApi> {
        self.openapi.borrow().clone()
    }

    async fn get(&self, name: &Name, headers: &[(&'static str, &str)]) -> Hit {
        let headers = headers
            .iter()
            .map(|(name, value)| (header::HeaderName::from_static(name), value.parse().unwrap()));
        let headers = HeaderMap::from_iter(headers);
        let hit = find(&self.storage, || self.current(), name, &headers).await;
        hit.unwrap()
    }

    async fn revalidate(&self, name: &Name, hash: &str) -> Hit {
        self.get(name, &[("if-none-match", format!("\"{hash}\"").as_str())])
            .await
    }

    fn size(&self, name: &Name) -> usize {
        self.current().document(name).unwrap().cache.size()
    }
}

fn definition(group: &str, uid: &str, generation: u32, description: &str) -> Value {
    let names =
        json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
    let schema = json!({"openAPIV3Schema": {"type": "object", "description": description}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("widgets.{group}"), "uid": uid, "generation": generation},
        "spec": {"group": group, "names": names, "scope": "Cluster",
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
    })
}

fn group(name: &str) -> Name {
    Name::V3(openapi::group_path(name, "v1"))
}

fn bytes(hit: &Hit) -> &Bytes {
    &hit.body.as_ref().unwrap().bytes
}

fn contains(hit: &Hit, text: &str) -> bool {
    memchr::memmem::find(bytes(hit), text.as_bytes()).is_some()
}

#[tokio::test]
async fn waiting_requests_share_one_build_of_the_newest_catalog_and_a_cached_document_does_not_wait() {
    let definitions = ["a.test", "b.test"].map(|group| definition(group, "1", 1, "first text"));
    let server = Server::new(&definitions).await;
    let (changing, cached) = (group("a.test"), group("b.test"));
    let before = server.get(&cached, &[]).await;
    let building = server.current().building.clone().lock_owned().await;
    let mut waiting = Vec::new();
    for generation in 2..5 {
        let mut request = Box::pin(server.get(&changing, &[]));
        assert!(request.as_mut().now_or_never().is_none());
        waiting.push(request);
        let text = format!("text {generation}");
        server.put(&definition("a.test", "1", generation, &text)).await;
        server.reload(Vec::new());
    }
    let after = server.get(&cached, &[]).now_or_never().unwrap();
    assert_eq!(bytes(&after).as_ptr(), bytes(&before).as_ptr());
    drop(building);
    let hits = join_all(waiting).await;
    assert!(contains(&hits[0], "text 4"));
    for hit in &hits {
        assert_eq!(bytes(hit).as_ptr(), bytes(&hits[0]).as_ptr());
    }
}

#[tokio::test]
async fn every_document_follows_a_changed_a_recreated_and_a_deleted_definition() {
    let server = Server::new(&[]).await;
    let names = [group("a.test"), Name::V2, Name::V2Protobuf];
    let mut renamed = definition("a.test", "2", 1, "third text");
    renamed["status"]["acceptedNames"]["kind"] = json!("Gadget");
    let mut hashes = [const { String::new() }; 3];
    for (definition, text) in [
        (definition("a.test", "1", 1, "first text"), "first text"),
        (definition("a.test", "1", 2, "second text"), "second text"),
        (definition("a.test", "2", 1, "third text"), "third text"),
        (renamed.clone(), "Gadget"),
    ] {
        server.put(&definition).await;
        server.reload(Vec::new());
        let index = server.get(&Name::V3Index, &[]).await;
        for (name, hash) in names.iter().zip(&mut hashes) {
            let hit = server.revalidate(name, hash).await;
            assert!(contains(&hit, text), "{text}");
            *hash = hit.hash;
        }
        assert!(contains(&index, &hashes[0]), "{text}");
    }
    server.delete(&renamed).await;
    server.reload(vec![("apis/other.test/v1".into(), "A".into())]);
    assert!(server.current().document(&names[0]).is_err());
    for name in [Name::V3Index, Name::V2] {
        assert!(!contains(&server.get(&name, &[]).await, "/a.test/"));
    }
    server.reload(vec![("apis/other.test/v1".into(), "B".into())]);
    let index = server.get(&Name::V3Index, &[]).await;
    assert!(contains(&index, "other.test/v1?hash=B"));
}

#[tokio::test]
async fn a_hash_names_one_content_after_a_restore_and_while_the_catalog_is_behind() {
    let name = group("a.test");
    let first = Server::new(&[definition("a.test", "1", 2, "first text")]).await;
    let hash = first.get(&name, &[]).await.hash;

    // This store reuses the UID, the generation and the revision.
    let restored = Server::new(&[definition("a.test", "1", 2, "second text")]).await;
    assert!(contains(&restored.revalidate(&name, &hash).await, "second text"));

    let behind = Server::new(&[definition("a.test", "1", 2, "first text")]).await;
    assert!(behind.revalidate(&name, &hash).await.body.is_none());
    assert_eq!(behind.size(&name), 0, "\"not modified\" needs no build");
    behind.put(&definition("a.test", "1", 3, "third text")).await;
    let hit = behind.get(&name, &[]).await;
    assert!(contains(&hit, "third text"));
    assert_ne!(hit.hash, hash);
}

#[tokio::test]
async fn only_requested_bodies_are_kept_and_only_up_to_the_limit() {
    let long = "long text ".repeat(20_000);
    let groups = ["a.test", "b.test", "c.test"];
    let server = Server::new(&groups.map(|group| definition(group, "1", 1, &long))).await;
    let mut openapi = OpenApi::new(&server.storage.catalog(), Vec::new(), None);
    openapi.custom_bytes_limit = 3 * long.len();
    server.openapi.replace(Arc::new(openapi));
    let names = groups.map(group);
    let sizes = || names.each_ref().map(|name| server.size(name));
    server.get(&Name::V3Index, &[]).await;
    assert_eq!(sizes(), [0; 3]);

    let compressed = server.get(&names[0], &[GZIP]).await;
    let again = server.get(&names[0], &[GZIP]).await;
    assert_eq!(bytes(&again).as_ptr(), bytes(&compressed).as_ptr());
    assert_eq!(sizes(), [bytes(&compressed).len(), 0, 0]);
    let plain = server.get(&names[0], &[]).await;
    let mut inflated = Vec::new();
    let mut decoder = flate2::read::GzDecoder::new(&bytes(&compressed)[..]);
    decoder.read_to_end(&mut inflated).unwrap();
    assert!(inflated == *bytes(&plain));

    server.get(&names[1], &[]).await;
    assert_eq!(sizes().map(|size| size > 0), [true, true, false]);
    server.get(&names[2], &[]).await;
    assert_eq!(sizes().map(|size| size > 0), [false, false, true]);
    assert!(bytes(&server.get(&names[0], &[]).await) == bytes(&plain));
}
