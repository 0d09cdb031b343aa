//! Pulls while a registry is down.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use skiff_protocol::image::Turn;

use super::mock::{Request, Response, Server, serve};
use crate::{
    Answers, BlobKey, Chunks, Config, Credentials, ImageStore, Keyring, Peers, Progress,
    testing::{self, Blobs, entry, layer},
};

/// The other node, if there is one. Each node pulls from the registry itself.
struct Neighbour(Option<ImageStore>);

impl Peers for Neighbour {
    fn enlist<'a>(&'a self, _: &'a BlobKey, _: Option<&'a str>) -> BoxFuture<'a, Turn> {
        Box::pin(async move { Turn::First })
    }

    fn read<'a>(&'a self, _: &'a str, blob: &'a BlobKey, offset: u64) -> BoxFuture<'a, io::Result<Chunks>> {
        Box::pin(async move {
            let store = self.0.as_ref().ok_or(io::ErrorKind::NotFound)?;
            Ok(store.open_blob(blob)?.chunks(offset))
        })
    }

    fn request_scrub(&self, _: &str, _: &str) {}
}

fn node(neighbour: Option<&ImageStore>) -> (tempfile::TempDir, ImageStore) {
    let (dir, store) = testing::store(Config::default());
    (dir, store.with_peers(Arc::new(Neighbour(neighbour.cloned()))))
}

/// A registry whose image has an index, a base layer, and a layer with `content`.
fn registry(content: &str) -> impl Fn(&Request) -> Response + Send + use<> {
    let mut blobs = Blobs::default();
    let image = blobs.image(
        "run",
        &[layer(&[entry("base", "")]), layer(&[entry("file", content)])],
    );
    let top = blobs.index(&[image]);
    move |request| serve(&blobs, &top, request)
}

async fn answers(store: &ImageStore, server: &Server, password: Option<&str>) -> Answers {
    let mut answers = Answers::default();
    let mut keyring = Keyring::default();
    if let Some(password) = password {
        keyring.add(&server.host, Credentials::Basic("user".into(), password.into()));
    }
    let image = server.image();
    let progress = Progress::default();
    let result = store.pull_noting(&image, &keyring, &progress, &mut answers).await;
    assert_eq!(result.is_ok(), answers.access.granted.is_some(), "{result:?}");
    answers
}

fn challenge() -> Response {
    Response::new(401, "").header("WWW-Authenticate", "Basic realm=\"r\"")
}

#[tokio::test]
async fn a_registry_that_refuses_is_not_down() {
    let (_dir, store) = node(None);
    for status in [400, 401, 403, 404, 408, 429, 500, 503, 522] {
        let server = Server::start(move |_| Response::new(status, "").header("Retry-After", 0));
        let Answers {
            access, is_outage, ..
        } = answers(&store, &server, None).await;
        assert_eq!(is_outage, status > 404, "{status}");
        let refusals = access.denied.len() + access.not_found.len();
        assert_eq!(refusals > 0, [401, 403, 404].contains(&status), "{status}");
    }
    // The login is refused, and then the try without one is throttled.
    let mut has_refused = false;
    let server = Server::start(move |request| {
        let has_login = !request.header("authorization").is_empty();
        let is_throttled = has_refused && !has_login;
        has_refused |= has_login && request.method == "GET";
        match (has_login, is_throttled) {
            (true, _) => Response::new(403, ""),
            (_, true) => Response::new(429, "").header("Retry-After", 0),
            _ => challenge(),
        }
    });
    assert!(!answers(&store, &server, Some("revoked")).await.is_outage);
}

#[tokio::test]
async fn a_grant_matches_only_the_credentials_that_the_registry_asked_for() {
    for is_private in [true, false] {
        let (_dir, store) = node(None);
        let serve = registry("one");
        let is_down = Arc::new(parking_lot::Mutex::new(false));
        let state = is_down.clone();
        let server = Server::start(move |request| {
            if *state.lock() {
                Response::new(503, "").header("Retry-After", 0)
            } else if is_private && request.header("authorization").is_empty() {
                challenge()
            } else {
                serve(request)
            }
        });
        let grant = answers(&store, &server, Some("right"))
            .await
            .access
            .granted
            .unwrap();
        *is_down.lock() = true;
        for password in [Some("right"), Some("wrong"), None] {
            let answers = answers(&store, &server, password).await;
            let expected = !is_private || password == Some("right");
            assert_eq!(
                (
                    answers.is_outage,
                    answers.unrefused.iter().any(|(one, _)| *one == grant)
                ),
                (true, expected)
            );
        }
    }
}

#[tokio::test]
async fn a_peer_has_every_blob_of_its_image_and_passes_them_on() {
    let (_first_dir, first) = node(None);
    // The base layer comes with an image of another repository.
    answers(&first, &Server::start(registry("other")), None).await;
    let server = Server::start(registry("one"));
    let image = server.image();
    let digest = answers(&first, &server, None).await.access.digests.remove(0);
    drop(server);
    first.prune(false, &[], &crate::Survey::default()).unwrap();

    let (_second_dir, second) = node(Some(&first));
    let peer = || vec!["peer".to_owned()];
    let forged = image.replace("team", "forged");
    assert!(
        second
            .pull_from_peers(&forged, &digest, peer(), None)
            .await
            .is_err()
    );
    second
        .pull_from_peers(&image, &digest, peer(), None)
        .await
        .unwrap();
    let (_third_dir, third) = node(Some(&second));
    let pulled = third
        .pull_from_peers(&image, &digest, peer(), None)
        .await
        .unwrap();
    assert_eq!(std::fs::read(pulled.layers[1].join("file")).unwrap(), b"one");
    assert_eq!((&pulled.tags, pulled.origins.len()), (&vec![image], 0));

    drop(pulled);
    third.prune(true, &[], &crate::Survey::default()).unwrap();
    assert_eq!(
        std::fs::read_dir(third.inner.config.dir.join("blobs/pulled"))
            .unwrap()
            .count(),
        0
    );
}
