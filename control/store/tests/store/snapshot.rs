//! Tests snapshot files and offline access to a store.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use skiff_store::{
    Config, Error, OpenError, Range, Store,
    snapshot::{self, Offline},
};

use super::{put, wires::Wires};

fn all(store: &Store) -> Vec<(Bytes, Bytes)> {
    let page = store.range(&Range::default()).unwrap();
    page.entries
        .into_iter()
        .map(|entry| (entry.key, entry.value))
        .collect()
}

async fn filled(dir: &Path) -> Store {
    let store = Store::open(Config::new(dir)).await.unwrap();
    for number in 0..40 {
        let key = format!("/registry/core/configmaps/default/c{number:02}");
        store.commit(put(&key, &"v".repeat(number * 10))).await.unwrap();
    }
    store
        .commit(put("/registry/apps/deployments/default/d", "d"))
        .await
        .unwrap();
    store
}

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/snapshot-format-1")
}

#[tokio::test]
async fn a_snapshot_of_a_running_store_is_restored_with_later_revisions() {
    let dir = tempfile::tempdir().unwrap();
    let store = filled(&dir.path().join("old")).await;
    let file = dir.path().join("snapshot");
    store.snapshot().save(&file).unwrap();
    store
        .commit(put("/registry/core/configmaps/default/later", "x"))
        .await
        .unwrap();
    let seen = store.revision();

    let summary = snapshot::inspect(&file).unwrap();
    assert_eq!((summary.revision, summary.keys), (seen - 1, 41));
    assert_eq!(summary.kinds["core/configmaps"], 40);
    assert_eq!(summary.kinds["apps/deployments"], 1);

    let new = dir.path().join("new");
    snapshot::restore(&file, &new, 7).unwrap();
    let restored = Store::open(Config {
        member: 7,
        ..Config::new(&new)
    })
    .await
    .unwrap();
    let first = restored.revision();
    assert!(first > seen + 1_000_000_000);
    assert_eq!(all(&restored).len(), 41);
    // Watchers of the old store must list again, whatever their position.
    assert!(matches!(
        restored.watch(b"/", seen).err(),
        Some(Error::Compacted { .. })
    ));
    let committed = restored.commit(put("/a", "b")).await.unwrap();
    assert_eq!(committed.revision, first + 1);
    restored.close().await.unwrap();
    drop(restored);
    let again = snapshot::restore(&file, &new, 7);
    assert!(matches!(again, Err(OpenError::NotEmpty { .. })), "{again:?}");
    // A second restore of the snapshot repeats no revision of the first.
    let second = snapshot::restore(&file, &dir.path().join("second"), 7).unwrap();
    assert!(second.revision > committed.revision);
}

#[tokio::test]
async fn a_stopped_store_is_saved_with_what_is_only_in_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let store = filled(&path).await;
    let before = all(&store);
    let revision = store.revision();
    let in_use = Offline::open(&path, 1).err();
    assert!(matches!(in_use, Some(OpenError::Locked { .. })), "{in_use:?}");
    // No checkpoint is written when it is dropped.
    drop(store);
    let offline = Offline::open(&path, 1).unwrap();
    assert_eq!(offline.summary().revision, revision);
    assert_eq!(offline.members().voters, [1]);
    let file = dir.path().join("snapshot");
    offline.snapshot().save(&file).unwrap();
    drop(offline);
    assert_eq!(snapshot::inspect(&file).unwrap().revision, revision);
    // The store reopens unchanged.
    let store = Store::open(Config::new(&path)).await.unwrap();
    assert_eq!(all(&store), before);
    assert_eq!(store.revision(), revision);
}

#[tokio::test]
async fn a_snapshot_of_the_first_format_is_restored() {
    if std::env::var_os("SKIFF_WRITE_GOLDEN").is_some() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(golden().parent().unwrap()).unwrap();
        filled(dir.path()).await.snapshot().save(&golden()).unwrap();
    }
    let summary = snapshot::inspect(&golden()).unwrap();
    assert_eq!((summary.revision, summary.keys), (42, 41));
    let dir = tempfile::tempdir().unwrap();
    snapshot::restore(&golden(), dir.path(), 1).unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    let entries = all(&store);
    assert_eq!(entries.len(), 41);
    assert_eq!(entries[40].1.len(), 390);
}

#[test]
fn snapshots_that_were_cut_short_are_none_and_go() {
    let dir = tempfile::tempdir().unwrap();
    let names = ["auto-1", "auto-2", "auto-3", "auto-4.tmp", "mine.tmp"];
    for name in names {
        std::fs::write(dir.path().join(name), name).unwrap();
    }
    snapshot::prune(dir.path(), "auto-", 2).unwrap();
    let left = names.map(|name| dir.path().join(name).exists());
    assert_eq!(left, [false, true, true, false, true]);
}

#[test]
fn a_damaged_snapshot_and_one_of_an_unknown_format_are_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let good = std::fs::read(golden()).unwrap();
    let file = dir.path().join("snapshot");
    let reason = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        let refused = snapshot::restore(&file, &dir.path().join("store"), 1).unwrap_err();
        let source = std::error::Error::source(&refused).unwrap();
        source.to_string()
    };
    for at in [12, good.len() / 2, good.len() - 9] {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert!(!reason(&bad).is_empty());
        assert_eq!(reason(&good[..at]), "it is truncated");
    }
    let more = [&good[..], b"more"].concat();
    assert_eq!(reason(&more), "it has trailing data");
    let mut newer = good.clone();
    newer[8] = 200;
    assert_eq!(reason(&newer), "its format is 200; this version supports 1");
    newer[0] = b'x';
    assert_eq!(reason(&newer), "it is neither a checkpoint nor a snapshot");
    // Nothing was created.
    assert!(!dir.path().join("store").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_of_three_members_goes_on_alone_with_all_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Wires::default();
    let stores = wires.connect(dir.path(), &Config::new("")).await;
    for number in 0..20 {
        stores[0].commit(put(&format!("/{number}"), "v")).await.unwrap();
    }
    stores[1].read_barrier().await.unwrap();
    let before = all(&stores[1]);
    let revision = stores[1].revision();
    // All members stop; two lose their disks.
    wires.cut();
    drop(stores);
    let path = dir.path().join("2");
    let offline = Offline::open(&path, 2).unwrap();
    assert_eq!(offline.members().voters, [1, 2, 3]);
    assert_eq!(offline.summary().revision, revision);
    offline.force_single_member().unwrap();

    let config = Config {
        member: 2,
        ..Config::new(&path)
    };
    let store = Store::open(config.clone()).await.unwrap();
    assert!(store.members().borrow().is_only(2));
    let ahead = store.revision();
    assert_eq!(all(&store), before);
    assert!(ahead > revision + 1_000_000_000);
    // A client that saw revisions that only the others had must list again, whatever this member writes
    // later.
    for seen in [revision, revision + 5] {
        let watch = store.watch(b"/", seen).err();
        assert!(matches!(watch, Some(Error::Compacted { .. })), "{watch:?}");
    }
    store.commit(put("/more", "v")).await.unwrap();
    // The revision stays ahead after a restart.
    drop(store);
    let store = Store::open(config).await.unwrap();
    assert_eq!(store.revision(), ahead + 1);
}

#[test]
fn only_the_newest_snapshots_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["auto-1", "auto-3", "auto-2", "mine"] {
        std::fs::write(dir.path().join(name), "").unwrap();
    }
    snapshot::prune(dir.path(), "auto-", 2).unwrap();
    let mut left: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    left.sort();
    assert_eq!(left, ["auto-2", "auto-3", "mine"]);
}
