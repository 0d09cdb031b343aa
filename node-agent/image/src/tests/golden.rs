//! A store written by 0.1.0, with one imported and one pulled image that share a layer.

use std::{fs, process::Command, time::SystemTime};

use crate::{Config, ImageStore, index::Index};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v1/store");
const PULLED: &str = "127.0.0.1:19872/pulled:v1";

fn open_copy() -> (tempfile::TempDir, ImageStore) {
    let dir = tempfile::tempdir().unwrap();
    let copied = Command::new("cp").args(["-rT", GOLDEN]).arg(dir.path()).status();
    assert!(copied.unwrap().success());
    let store = ImageStore::open(Config {
        dir: dir.path().to_owned(),
        ..Config::default()
    });
    (dir, store.unwrap())
}

#[test]
fn the_index_of_version_1_is_read_whole_and_written_unchanged() {
    let (dir, _store) = open_copy();
    let path = dir.path().join("index.json");
    let golden = fs::read_to_string(&path).unwrap();
    Index::read(dir.path()).unwrap().write(dir.path()).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), golden);
}

#[test]
fn images_of_version_1_are_found_with_their_layers() {
    let (_dir, store) = open_copy();
    let image = store.find(PULLED).unwrap().unwrap();
    for name in [&image.id, &image.digests[0]] {
        assert_eq!(store.find(name).unwrap().unwrap(), image);
    }
    assert_eq!(image.process.entrypoint, ["/bin/serve"]);
    let read = |layer: usize, file| fs::read_to_string(image.layers[layer].join(file)).unwrap();
    assert_eq!(
        [read(0, "etc/base.txt"), read(1, "srv/top.txt")],
        ["base\n", "top\n"]
    );
    let imported = store.find("localhost/imported:v1").unwrap().unwrap();
    assert_eq!(imported.layers, image.layers[..1]);
    for name in [&imported.tags[0], &imported.digests[0]] {
        assert!(matches!(imported.origin(name), Some(crate::Origin::Imported(_))));
    }
    assert_eq!(image.origin(PULLED), None);
}

#[test]
fn only_the_pulled_image_of_version_1_is_collected() {
    let (_dir, store) = open_copy();
    let far_future = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(u32::MAX.into());
    store
        .free(u64::MAX, far_future, &crate::Survey::default())
        .unwrap();
    assert_eq!(store.find(PULLED).unwrap(), None);
    assert!(store.find("localhost/imported:v1").unwrap().is_some());
}
