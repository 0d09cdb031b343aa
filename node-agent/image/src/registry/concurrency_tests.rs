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
    decoders::DECODERS,
    manifest::sha256,
    pull_locks::PULLS,
    testing::{self, Blobs, NEIGHBOUR_TIMEOUT, entry, layer},
};

/// The time limit of a pull, which is less than the silence after which a download fails.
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
        let all = layers(6);
        let stalled = Arc::new(Notify::new());
        let (dir, store) = testing::store(Config::default());
        // The agents of a local cluster share a store.
        let other_agent = ImageStore::open_with(store.inner.config.clone(), NEIGHBOUR_TIMEOUT);
        let red = [store.clone(), other_agent.unwrap()][seed as usize % 2].for_namespace("red");
        let mut pulls = JoinSet::new();
        let mut registries = Vec::new();
        for _ in 0..random.random_range(1..PULLS.total * 2) {
            let count = random.random_range(1..=all.len());
            let own = Vec::from_iter(all.sample(&mut random, count).cloned());
            let (release, released) = mpsc::channel::<()>();
            let stalled = stalled.clone();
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
        let a = start();
        let b = start();
        let pulls = pulls.map(|(namespace, source)| {
            let server = if source == "a" { &a } else { &b };
            pull(store.for_namespace(namespace), server.image())
        });
        join_all(pulls).await;
        assert_eq!(downloads.try_iter().count(), 1);
    }
}

fn zstd_layers(count: usize) -> Vec<Vec<u8>> {
    Vec::from_iter(
        layers(count)
            .iter()
            .map(|layer| zstd::encode_all(&layer[..], 1).unwrap()),
    )
}

#[tokio::test]
async fn a_zstd_layer_waits_for_a_decoder_of_its_namespace_and_holds_up_no_other() {
    let (_dir, store) = testing::store(Config::default());
    let decoders = &store.inner.decoders;
    let diff_id = sha256(&layers(1)[0]);
    let take = |_| decoders.slots.try_acquire("red").unwrap();
    let taken = Vec::from_iter((0..DECODERS.per_tenant).map(take));
    let server = registry(&zstd_layers(1), || {});
    let red = tokio::spawn(pull(store.for_namespace("red"), server.image()));
    timeout(DEADLINE, decoders.queued(&diff_id)).await.unwrap();
    assert!(!store.has_layer(&diff_id));

    pull(store.for_namespace("blue"), server.image()).await;
    drop(taken);
    red.await.unwrap();
}

#[tokio::test]
async fn zstd_layers_that_stall_or_are_abandoned_hold_no_decoder() {
    let (_dir, store) = testing::store(Config::default());
    let blob = zstd_layers(1).remove(0);
    let diff_id = sha256(&layers(1)[0]);
    let stores =
        Vec::from_iter((0..DECODERS.total * 2).map(|number| store.for_namespace(&number.to_string())));
    let mut stalled = Vec::new();
    for store in &stores {
        let (chunks, unpacked) = store.unpacker(&diff_id, None, None);
        // The queue is short, so the thread has read past the frame's header when these are sent.
        for byte in &blob[..blob.len() - 1] {
            chunks.send(vec![*byte].into()).await.unwrap();
        }
        stalled.push((chunks, unpacked));
    }
    let take = |_| store.inner.decoders.slots.try_acquire("red").unwrap();
    let taken = Vec::from_iter((0..DECODERS.per_tenant).map(take));

    let red = store.for_namespace("red");
    let runtime = tokio::runtime::Handle::current();
    let abandoned = tokio_util::sync::CancellationToken::new();
    let id = diff_id.clone();
    let token = abandoned.clone();
    let waiting =
        tokio::task::spawn_blocking(move || red.unpack_pulled(&id, &blob[..], None, &runtime, &token));
    timeout(DEADLINE, store.inner.decoders.queued(&diff_id))
        .await
        .unwrap();
    abandoned.cancel();
    timeout(DEADLINE, waiting).await.unwrap().unwrap().unwrap_err();

    drop(taken);
    let server = registry(&zstd_layers(7), || {});
    pull(store.for_namespace("red"), server.image()).await;
    for (chunks, unpacked) in stalled {
        drop(chunks);
        let _ = unpacked.await;
    }
}
