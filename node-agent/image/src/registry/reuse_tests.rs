//! The layers that a pull or an import may take from the store, and the tags that a pull may take.

use std::{fs, io, sync::Arc};

use futures::{StreamExt as _, future::BoxFuture};
use serde_json::Value;
use skiff_protocol::image::Turn;

use super::mock::{Response, Server, serve};
use crate::{
    BlobKey, Chunks, Config, Credentials, ImageStore, Keyring, Peers, Survey,
    manifest::sha256,
    provenance::RECEIPTS,
    testing::{self, Blobs, entry, layer},
};

fn base() -> Vec<u8> {
    layer(&[entry("file", "base")])
}

/// Returns an image with the layer [`base`].
fn image(command: &str) -> (Blobs, Value) {
    let mut blobs = Blobs::default();
    let top = blobs.image(command, &[base()]);
    (blobs, top)
}

/// Returns an image that lists the diff id of [`base`] for a blob with other content.
fn mislabelled_image() -> (Blobs, Value) {
    let (mut blobs, top) = image("read");
    blobs.0.insert(sha256(&base()), layer(&[entry("file", "else")]));
    (blobs, top)
}

fn open_registry((blobs, top): (Blobs, Value)) -> Server {
    Server::start(move |request| serve(&blobs, &top, request))
}

/// Serves `v1` from each of the tops in turn, to clients with any password.
fn private_registry(blobs: Blobs, tops: Vec<Value>) -> Server {
    let mut heads = 0;
    Server::start(move |request| {
        if request.header("authorization").is_empty() {
            return Response::new(401, "").header("WWW-Authenticate", r#"Basic realm="r""#);
        }
        heads += usize::from(request.method == "HEAD");
        serve(&blobs, &tops[heads.clamp(1, tops.len()) - 1], request)
    })
}

fn login() -> Credentials {
    Credentials::Basic("user".into(), "word".into())
}

fn base_downloads(server: &Server) -> usize {
    let requests = server.take_requests();
    let digest = sha256(&base());
    requests
        .iter()
        .filter(|request| request.path.ends_with(&digest))
        .count()
}

/// Leaves the store as 0.5.0 wrote it.
fn remove_receipts(store: &ImageStore) {
    for receipt in fs::read_dir(store.inner.config.dir.join(RECEIPTS)).unwrap() {
        fs::remove_file(receipt.unwrap().path()).unwrap();
    }
}

/// A node that holds the blobs of a cluster image.
struct Holder(Blobs);

impl Peers for Holder {
    fn enlist<'a>(&'a self, _: &'a BlobKey, _: Option<&'a str>) -> BoxFuture<'a, Turn> {
        Box::pin(async move { Turn::Alone })
    }

    fn read<'a>(&'a self, _: &'a str, blob: &'a BlobKey, _: u64) -> BoxFuture<'a, io::Result<Chunks>> {
        Box::pin(async move {
            let bytes = bytes::Bytes::from(self.0.0[blob.id()].clone());
            Ok(futures::stream::iter([Ok(bytes)]).boxed())
        })
    }

    fn request_scrub(&self, _: &str, _: &str) {}
}

#[tokio::test]
async fn no_registry_archive_or_cluster_image_gets_a_private_layer_by_its_diff_id() {
    let (dir, store) = testing::store(Config::default());
    let (blobs, top) = image("run");
    let private = private_registry(blobs, vec![top]);
    let own = store.pull(&private.image(), &login()).await.unwrap();

    let (blobs, top) = mislabelled_image();
    blobs.write_layout(dir.path(), &top);
    let stranger = open_registry(mislabelled_image());
    let node = store.clone().with_peers(Arc::new(Holder(blobs)));
    // An import and a cluster image may even have the private repository's name.
    let name = private.image().replace(":v1", ":v2");
    let digest = top["digest"].as_str().unwrap();
    let errors = [
        store
            .pull(&stranger.image(), &Credentials::Anonymous)
            .await
            .unwrap_err(),
        store.import(dir.path(), Some(&name)).await.unwrap_err(),
        node.pull_from_cluster(&name, digest, vec!["holder".into()])
            .await
            .unwrap_err(),
    ];
    for error in errors {
        let message = format!("{:#}", anyhow::Error::new(error));
        assert!(message.contains("its content has the digest"), "{message}");
    }
    assert_eq!(store.list().unwrap().len(), 1);

    // A repository that does have the layer delivers it once more, and the store keeps one copy.
    let honest = open_registry(image("other"));
    let other = store
        .pull(&honest.image(), &Credentials::Anonymous)
        .await
        .unwrap();
    assert_eq!((base_downloads(&honest), &other.layers), (1, &own.layers));
}

#[tokio::test]
async fn a_layer_of_the_same_repository_or_of_an_open_image_is_not_downloaded_again() {
    let mut blobs = Blobs::default();
    let tops = ["old", "new"].map(|command| blobs.image(command, &[base()]));
    let private = private_registry(blobs, tops.into());
    let (_dir, store) = testing::store(Config::default());
    for (command, downloads) in [("old", 1), ("new", 0)] {
        let pulled = store.pull(&private.image(), &login()).await.unwrap();
        assert_eq!(pulled.process.cmd, [command]);
        assert_eq!(base_downloads(&private), downloads);
        remove_receipts(&store);
    }

    let (_dir, store) = testing::store(Config::default());
    let open = open_registry(image("open"));
    store.pull(&open.image(), &Credentials::Anonymous).await.unwrap();
    remove_receipts(&store);
    store.pull(&private.image(), &login()).await.unwrap();
    assert_eq!(base_downloads(&private), 0);
}

#[tokio::test]
async fn the_layers_of_a_failed_pull_serve_only_its_repository() {
    let mut blobs = Blobs::default();
    let top = blobs.image("run", &[base()]);
    let private = private_registry(blobs, vec![top]);
    let (_dir, store) = testing::store(Config::default());
    store.pull(&private.image(), &login()).await.unwrap();
    // The pull has ended between its layers and its record.
    fs::remove_file(store.inner.config.dir.join("index.json")).unwrap();
    let stranger = open_registry(mislabelled_image());
    store
        .pull(&stranger.image(), &Credentials::Anonymous)
        .await
        .unwrap_err();
    store.pull(&private.image(), &login()).await.unwrap();
    assert_eq!(base_downloads(&private), 1);

    store.prune(false, &[], &Survey::default()).unwrap();
    assert_eq!(
        fs::read_dir(store.inner.config.dir.join(RECEIPTS))
            .unwrap()
            .count(),
        0
    );
}

#[tokio::test]
async fn only_the_users_own_pull_takes_the_tag_of_a_local_import() {
    let (dir, store) = testing::store(Config::default());
    let server = open_registry(image("pulled"));
    let name = server.image();
    let (blobs, top) = image("imported");
    blobs.write_layout(dir.path(), &top);
    store.import(dir.path(), Some(&name)).await.unwrap();
    let tagged = || store.find(&name).unwrap().unwrap().process.cmd;

    let for_pod = store.for_namespace("team");
    let pulled = for_pod.pull(&name, &Credentials::Anonymous).await.unwrap();
    assert_eq!(pulled.process.cmd, ["pulled"]);
    drop(pulled);
    let survey = store.survey().unwrap().answered(Default::default());
    store.prune(true, &[], &survey).unwrap();
    assert_eq!(tagged(), ["imported"]);

    store.pull(&name, &Credentials::Anonymous).await.unwrap();
    assert_eq!(tagged(), ["pulled"]);
}

#[tokio::test]
async fn a_web_server_that_answers_every_path_has_no_image() {
    let (_dir, store) = testing::store(Config::default());
    for page in ["<html>", "{}"] {
        let server = Server::start(move |_| Response::new(200, page));
        store
            .resolve(&server.image(), &Keyring::default())
            .await
            .unwrap_err();
    }
}
