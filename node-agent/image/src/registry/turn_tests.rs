//! Concurrent pulls of several namespaces.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use futures::future::join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::{sync::Notify, task::JoinSet, time::timeout};

use super::mock::{Server, serve};
use crate::{
    Config, Credentials, ImageStore,
    manifest::sha256,
    testing::{self, Blobs, entry, layer},
    turns::{NEIGHBOUR_TIMEOUT, PULLS},
};

/// Less than the silence after which a download fails.
const DEADLINE: Duration = Duration::from_secs(40);

fn layers(count: usize) -> Vec<Vec<u8>> {
    Vec::from_iter((0..count).map(|number| layer(&[entry("file", number.to_string())])))
}

/// Starts a registry with one image. It calls `before_layer` before it sends any layer.
fn registry(layers: &[Vec<u8>], mut before_layer: impl FnMut() + Send + 'static) -> Server {
    let mut blobs = Blobs::default();
    let top = blobs.image("run", layers);
    let digests = Vec::from_iter(layers.iter().map(|layer| sha256(layer)));
    Server::start(move |request| {
        if digests.iter().any(|digest| request.path.ends_with(digest)) {
            before_layer();
        }
        serve(&blobs, &top, request)
    })
}

async fn pull(store: ImageStore, image: String) {
    let pulled = timeout(DEADLINE, store.pull(&image, &Credentials::Anonymous)).await;
    pulled.expect("the pull waits for another").unwrap();
}

#[tokio::test]
async fn no_pulls_from_a_stalled_registry_hold_up_another_namespace_or_outlast_their_callers() {
    for seed in 0..6 {
        let mut random = StdRng::seed_from_u64(seed);
        let (all, stalled) = (layers(6), Arc::new(Notify::new()));
        let (dir, store) = testing::store(Config::default());
        // The agents of a local cluster share a store.
        let other_agent = ImageStore::open(Config {
            dir: store.inner.config.dir.clone(),
            ..Config::default()
        });
        let red = [store.clone(), other_agent.unwrap()][seed as usize % 2].for_namespace("red");
        let (mut pulls, mut registries) = (JoinSet::new(), Vec::new());
        for _ in 0..random.random_range(1..PULLS.total * 2) {
            let count = random.random_range(1..=all.len());
            let own = Vec::from_iter(all.sample(&mut random, count).cloned());
            let ((release, released), stalled) = (mpsc::channel::<()>(), stalled.clone());
            let slow = registry(&own, move || {
                stalled.notify_one();
                let _ = released.recv();
            });
            pulls.spawn(pull(red.clone(), slow.image()));
            registries.push((release, slow));
        }
        stalled.notified().await;
        let fast = registry(&all, || {});
        pull(store.for_namespace("blue"), fast.image()).await;

        pulls.shutdown().await;
        let other = registry(&layers(7), || {});
        pull(red, other.image()).await;
        drop((registries, dir));
    }
}

#[tokio::test]
async fn a_slow_layer_is_downloaded_once_by_one_namespace_or_from_one_source() {
    for pulls in [[("red", "a"), ("red", "b")], [("red", "a"), ("blue", "a")]] {
        let (_dir, store) = testing::store(Config::default());
        let (downloaded, downloads) = mpsc::channel();
        let start = || {
            let downloaded = downloaded.clone();
            registry(&layers(1), move || {
                downloaded.send(()).unwrap();
                std::thread::sleep(NEIGHBOUR_TIMEOUT * 6);
            })
        };
        let (a, b) = (start(), start());
        let pulls = pulls.map(|(namespace, source)| {
            let server = if source == "a" { &a } else { &b };
            pull(store.for_namespace(namespace), server.image())
        });
        join_all(pulls).await;
        assert_eq!(downloads.try_iter().count(), 1);
    }
}
