use std::collections::BTreeSet;

use skiff_protocol::image::Blob;

use super::*;
use crate::{Config, testing};

/// Uploads a blob, long ago.
fn upload(store: &ImageStore, content: &str) -> Blob {
    let digest = sha256(content.as_bytes());
    let mut writer = store.create_blob().unwrap();
    writer.append(content.as_bytes()).unwrap();
    writer
        .file
        .as_file()
        .set_modified(SystemTime::UNIX_EPOCH)
        .unwrap();
    writer
        .commit(&BlobKey::pushed(&digest).unwrap(), &digest)
        .unwrap();
    Blob {
        digest,
        size: content.len() as u64,
    }
}

#[test]
fn a_blob_stays_while_a_pin_or_a_push_needs_it() {
    let (_dir, store) = testing::store(Config::default());
    let [base, own, asked_for, _abandoned] =
        ["1", "22", "4444", "88888888"].map(|content| upload(&store, content));
    store.pin("a", &[base.clone(), own, asked_for.clone()]).unwrap();
    store.pin("b", &[base]).unwrap();
    assert_eq!(
        store
            .free(u64::MAX, SystemTime::now(), &crate::Survey::default())
            .unwrap(),
        8
    );
    assert_eq!(store.remove_abandoned(Some(&BTreeSet::new())).unwrap(), 0);
    store
        .touch_blob(&BlobKey::pushed(&asked_for.digest).unwrap())
        .unwrap();
    assert_eq!(store.unpin(&["a".into()]).unwrap(), 2);
    assert_eq!(store.whole_pins().unwrap(), [("b".to_owned(), 1)].into());
}

#[test]
fn a_corrupt_pin_protects_all_blobs() {
    let (_dir, store) = testing::store(Config::default());
    let blobs = [upload(&store, "only copy")];
    std::fs::write(store.inner.config.dir.join("blobs/pins/a"), "{").unwrap();
    assert_eq!(
        store
            .free(u64::MAX, SystemTime::now(), &crate::Survey::default())
            .unwrap(),
        0
    );
    assert!(store.whole_pins().unwrap().is_empty());
    store.pin("a", &blobs).unwrap();
}

#[tokio::test]
async fn a_reader_follows_a_growing_blob_and_fails_with_its_digest() {
    let (_dir, store) = testing::store(Config::default());
    for (content, is_right) in [("abc", true), ("abd", false)] {
        let digest = sha256(content.as_bytes());
        let key = BlobKey::pulled("r.test/a", &digest, None);
        let mut writer = store.create_blob().unwrap();
        writer.offer(&key).unwrap();
        let mut chunks = store.open_blob(&key).unwrap().chunks(1);
        writer.append(b"abc").unwrap();
        assert_eq!(chunks.next().await.unwrap().unwrap(), "bc");
        assert_eq!(writer.commit(&key, &digest).is_ok(), is_right);
        assert_eq!(chunks.next().await.is_none(), is_right);
        assert_eq!(store.open_blob(&key).is_ok(), is_right);
        assert!(
            store
                .open_blob(&BlobKey::pulled("r.test/b", &digest, None))
                .is_err()
        );
    }
}

/// Returns how many write calls this thread has made.
fn write_calls() -> u64 {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let count = counters.lines().find_map(|line| line.strip_prefix("syscw: "));
    count.unwrap().parse().unwrap()
}

#[test]
fn the_small_chunks_of_a_received_blob_are_written_in_batches() {
    let (_dir, store) = testing::store(Config::default());
    let content = Bytes::from_iter((0..2 * BATCH_BYTES + 1).map(|at| (at % 251) as u8));
    let chunks = Vec::from_iter(content.chunks(1000).map(|chunk| Ok(content.slice_ref(chunk))));
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.max_blocking_threads(1).build().unwrap().block_on(async {
        let writer = store.create_blob().unwrap();
        let before = store.on_disk(|_| write_calls()).await;
        let writer = writer.receive(stream::iter(chunks).boxed()).await.unwrap();
        assert_eq!(store.on_disk(|_| write_calls()).await - before, 3);
        let key = BlobKey::pushed(&sha256(&content)).unwrap();
        writer.commit(&key, key.id()).unwrap();
        assert!(std::fs::read(store.blob_path(&key)).unwrap() == content);
    });
}

#[tokio::test]
async fn a_blob_whose_stream_fails_is_deleted() {
    let (_dir, store) = testing::store(Config::default());
    for length in [0, 1, BATCH_BYTES, BATCH_BYTES + 1] {
        let writer = store.create_blob().unwrap();
        let path = writer.file.path().to_owned();
        let chunks = [Ok(vec![0; length].into()), Err(io::ErrorKind::TimedOut.into())];
        let received = writer.receive(stream::iter(chunks).boxed()).await;
        assert_eq!(received.err().unwrap().kind(), io::ErrorKind::TimedOut);
        assert!(!path.exists());
    }
}

#[test]
fn a_pin_that_cannot_be_read_is_not_replaced() {
    let (_dir, store) = testing::store(Config::default());
    let blobs = [upload(&store, "new")];
    let pin = store.inner.config.dir.join("blobs/pins/a");
    // Not even root can read a link to itself.
    std::os::unix::fs::symlink("a", &pin).unwrap();
    store.pin("a", &blobs).unwrap_err();
    assert!(pin.is_symlink());
}

#[test]
fn no_cached_blob_is_stale_while_the_index_cannot_be_read() {
    let (_dir, store) = testing::store(Config::default());
    let cached = store.blob_path(&BlobKey::pulled("r.test/a", &sha256(b"{}"), None));
    std::fs::write(&cached, "{}").unwrap();
    std::fs::write(store.inner.config.dir.join("index.json"), "{").unwrap();
    store.evict_blobs(CacheSelection::Stale).unwrap_err();
    assert!(cached.exists());
    assert_eq!(store.evict_blobs(CacheSelection::All).unwrap(), 2);
}
