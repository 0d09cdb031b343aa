//! The store on a real file system.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use serde_json::json;
use skiff_support::chain;
use tar::{Builder, EntryType, Header};
use tempfile::TempDir;

use super::{Info, Owner, Store, StoreError, Volume, fence::Binding};
use crate::{
    fs::entries,
    holds::VolumeUse,
    provisioned::{is_stored_on, monitor::is_to_be_deleted},
};

pub(super) const NAME: &str = "pvc-1";

fn store_in(dir: &Path) -> Store {
    fs::create_dir_all(dir.join("data")).unwrap();
    Store {
        data_dir: dir.join("data"),
        run_dir: dir.join("run"),
    }
}

/// A store with one volume that holds `file`.
pub(super) fn filled() -> (TempDir, Store, Volume) {
    let dir = tempfile::tempdir().unwrap();
    let store = store_in(dir.path());
    let volume = store.create(NAME, &Info::default()).unwrap();
    fs::write(volume.path().join("file"), "old").unwrap();
    (dir, store, volume)
}

fn binding(policy: &str, serial: u64) -> Binding {
    Binding {
        policy: policy.into(),
        claim_uid: "1".into(),
        serial,
    }
}

fn reclaim(store: &Store, name: &str, home: &Path) -> Result<(), StoreError> {
    store.reclaim(name, home, binding("Delete", 1))
}

fn assert_unchanged(volume: &Volume) {
    assert_eq!(entries(&volume.path()), [volume.path().join("file")]);
    assert_eq!(fs::read_to_string(volume.path().join("file")).unwrap(), "old");
    assert_eq!(
        entries(volume.dir.parent().unwrap()).len(),
        1,
        "staged files are left"
    );
}

/// An archive of entries (kind, path, link target) whose paths are not checked.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (kind, path, target) in entries {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(*kind);
        header.set_uid(nix::unistd::geteuid().as_raw().into());
        header.set_gid(nix::unistd::getegid().as_raw().into());
        header.set_mode(0o777);
        header.set_size(0);
        header.set_cksum();
        builder.append(&header, &b""[..]).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn a_held_volume_is_neither_deleted_nor_replaced() {
    let (dir, store, volume) = filled();
    let pod = dir.path().join("run/pods/uid");
    VolumeUse::new(&pod, NAME).take().unwrap();
    assert!(matches!(
        reclaim(&store, NAME, dir.path()),
        Err(StoreError::InUse(_))
    ));
    assert!(matches!(
        store.import(NAME, &archive(&[])[..], true),
        Err(StoreError::InUse(_))
    ));
    assert_unchanged(&volume);
    crate::holds::release_all(&pod).unwrap();
    for _ in 0..2 {
        reclaim(&store, NAME, dir.path()).unwrap();
        assert!(entries(volume.dir.parent().unwrap()).is_empty());
    }
}

#[test]
fn a_volume_whose_holds_cannot_be_read_counts_as_held() {
    let (dir, store, volume) = filled();
    fs::create_dir(dir.path().join("run")).unwrap();
    symlink("pods", dir.path().join("run/pods")).unwrap();
    assert!(store.is_in_use(NAME));
    reclaim(&store, NAME, dir.path()).unwrap_err();
    store.delete(&volume).unwrap_err();
    store.import(NAME, &archive(&[])[..], true).unwrap_err();
    assert_unchanged(&volume);
}

#[test]
fn a_volume_directory_that_cannot_be_listed_is_not_taken_for_empty() {
    let dir = tempfile::tempdir().unwrap();
    let store = store_in(dir.path());
    assert!(store.list().unwrap().is_empty());
    symlink("volumes", store.data_dir.join("volumes")).unwrap();
    assert!(matches!(store.list(), Err(StoreError::List(_))));
    store.own_volumes().unwrap_err();
    store.presence().unwrap_err();
    store.purge(&[], true).unwrap_err();
    assert!(store.data_dir.join("volumes").is_symlink());
}

#[test]
fn a_data_directory_that_cannot_be_inspected_may_have_volumes() {
    let dir = tempfile::tempdir().unwrap();
    let store = store_in(dir.path());
    assert!(!store.may_have_volumes());
    fs::remove_dir(&store.data_dir).unwrap();
    symlink("data", &store.data_dir).unwrap();
    assert!(store.may_have_volumes());
}

#[test]
fn an_object_from_before_a_retain_deletes_nothing() {
    let (dir, store, volume) = filled();
    let mut info = volume.info().unwrap();
    info.binding = Some(binding("Retain", 2));
    volume.describe(&info).unwrap();
    assert!(matches!(
        reclaim(&store, NAME, dir.path()),
        Err(StoreError::RolledBack(_))
    ));
    assert_unchanged(&volume);
    store.reclaim(NAME, dir.path(), binding("Delete", 2)).unwrap();
    assert!(store.list().unwrap().is_empty());
}

#[test]
fn one_of_the_nodes_that_start_at_once_gets_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    let start = std::sync::Barrier::new(8);
    let claim = |number: u32| {
        let store = store_in(&dir.path().join(number.to_string()));
        start.wait();
        match store.use_dir(&disk) {
            Err(StoreError::Shared(_)) => 0,
            claimed => claimed.map(|()| 1).unwrap(),
        }
    };
    let winners: u32 = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|number| scope.spawn(move || claim(number))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(winners, 1);
}

#[test]
fn in_a_directory_that_release_0_2_0_shared_only_own_volumes_are_changed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    let [one, two, new] = ["one", "two", "new"].map(|name| store_in(&dir.path().join(name)));
    let put = |path: PathBuf, json: serde_json::Value| fs::write(path, json.to_string()).unwrap();
    fs::create_dir_all(disk.join("pvc-old/data")).unwrap();
    put(
        disk.join("pvc-old/volume.json"),
        json!({"claim": "a/b", "capacity": "1Gi", "version": 1}),
    );
    put(
        disk.join("skiff-volumes.json"),
        json!({"owner": new.data_dir, "version": 1}),
    );
    for (store, name) in [(&one, "pvc-1"), (&two, "pvc-2")] {
        put(
            store.data_dir.join("volume-dirs.json"),
            json!({"dirs": [disk], "version": 1}),
        );
        store.use_dir(&disk).unwrap();
        store.create(name, &Info::default()).unwrap();
    }
    assert!(matches!(new.use_dir(&disk), Err(StoreError::Shared(_))));
    let owners = |store: &Store| -> Vec<_> {
        let volumes = store.list().unwrap();
        volumes
            .iter()
            .map(|volume| store.owner(volume).unwrap())
            .collect()
    };
    assert_eq!(owners(&two), [Owner::OtherNode, Owner::ThisNode, Owner::Unknown]);
    two.find_writable("pvc-old").unwrap().unwrap();
    assert!(matches!(
        reclaim(&two, "pvc-1", &disk),
        Err(StoreError::Foreign { .. })
    ));
    for name in ["pvc-1", "pvc-old"] {
        two.import(name, &archive(&[])[..], true).unwrap_err();
        two.purge(&[name.into()], true).unwrap_err();
    }
    two.purge(&["pvc-2".into()], true).unwrap();
    assert!(one.unavailable().unwrap().is_empty());
    assert_eq!(owners(&one), [Owner::ThisNode, Owner::Unknown]);

    new.adopt(&disk).unwrap();
    assert_eq!(owners(&new), [Owner::ThisNode; 2]);
    one.purge(&[], true).unwrap();
    assert!(!one.data_dir.exists() && new.unavailable().unwrap().is_empty());
}

#[test]
fn a_default_directory_that_another_node_has_adopted_is_not_purged() {
    let (dir, old, volume) = filled();
    let new = store_in(&dir.path().join("new"));
    new.adopt(&old.default_dir().unwrap()).unwrap();
    assert_eq!(old.owner(&volume).unwrap(), Owner::OtherNode);
    old.purge(&[NAME.into()], true).unwrap_err();
    old.purge(&[], true).unwrap();
    assert_eq!(fs::read_to_string(volume.path().join("file")).unwrap(), "old");
    assert_eq!(new.owner(&volume).unwrap(), Owner::ThisNode);
    assert!(new.unavailable().unwrap().is_empty());
}

#[test]
fn a_copy_of_a_data_directory_changes_no_volume_while_the_original_exists() {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    let [original, copy] = ["original", "copy"].map(|name| store_in(&dir.path().join(name)));
    original.use_dir(&disk).unwrap();
    let volume = original.create(NAME, &Info::default()).unwrap();
    // File times are too coarse to tell two files apart that are created in one test.
    let mut info = volume.info().unwrap();
    info.owner = Some(format!("{}/1.0", original.id().unwrap()));
    volume.describe(&info).unwrap();
    for file in entries(&original.data_dir) {
        fs::copy(&file, copy.data_dir.join(file.file_name().unwrap())).unwrap();
    }
    assert!(copy.is_borrowed(&volume).unwrap() && !original.is_borrowed(&volume).unwrap());
    assert!(matches!(
        reclaim(&copy, NAME, &disk),
        Err(StoreError::Unproven { .. })
    ));
    let is_refused = |error: Option<StoreError>| matches!(error, Some(StoreError::OfOriginal(_)));
    assert!(is_refused(copy.find_writable(NAME).err()));
    assert!(is_refused(copy.create("pvc-new", &Info::default()).err()));
    assert!(is_refused(copy.stage(NAME).err()));
    original.find_writable(NAME).unwrap().unwrap();
    copy.purge(&[], true).unwrap();
    assert!(volume.path().exists() && original.unavailable().unwrap().is_empty());

    skiff_sys::tree::remove(&original.data_dir).unwrap();
    copy.find_writable(NAME).unwrap().unwrap();
    reclaim(&copy, NAME, &disk).unwrap();
    assert!(!volume.path().exists());
}

#[test]
fn a_purge_leaves_what_a_later_node_needs_for_the_volumes_that_stay() {
    let (dir, store, volume) = filled();
    fs::create_dir(store.data_dir.join("images")).unwrap();
    store.use_dir(&dir.path().join("disk")).unwrap();
    let other = store.create("pvc-2", &Info::default()).unwrap();
    store.purge(&[], true).unwrap();
    assert_unchanged(&volume);
    assert!(volume.info().unwrap().is_left_over && !store.data_dir.join("images").exists());
    store.purge(&[NAME.into()], true).unwrap();
    assert_eq!(store.owner(&other).unwrap(), Owner::ThisNode);
    store.purge(&["pvc-2".into()], true).unwrap();
    assert!(!store.data_dir.exists() && entries(&dir.path().join("disk")).is_empty());
}

#[test]
fn an_unmounted_disk_is_neither_written_to_nor_taken_for_empty() {
    let (dir, store, first) = filled();
    let disk = dir.path().join("disk");
    let away = dir.path().join("away");
    store.use_dir(&disk).unwrap();
    assert!(
        store
            .create("pvc-2", &Info::default())
            .unwrap()
            .path()
            .starts_with(&disk)
    );
    fs::rename(&disk, &away).unwrap();
    fs::create_dir(&disk).unwrap();
    store.use_dir(&disk).unwrap();
    let unavailable = |error| matches!(error, StoreError::Unavailable { .. });
    assert!(unavailable(store.create("pvc-3", &Info::default()).unwrap_err()));
    assert!(unavailable(reclaim(&store, "pvc-2", &disk).unwrap_err()));
    assert!(unavailable(
        store.import("pvc-2", &archive(&[])[..], true).unwrap_err()
    ));
    assert!(entries(&disk).is_empty());
    assert_eq!(store.find(NAME).unwrap().unwrap().path(), first.path());
    fs::rename(&away, &disk).unwrap();
    assert_eq!(store.list().unwrap().len(), 2);
}

#[test]
fn a_volume_directory_is_not_shared_nested_or_emptied_of_other_files() {
    let (dir, store, _) = filled();
    let disk = dir.path().join("disk");
    store.use_dir(&dir.path().join("data/../disk")).unwrap();
    assert_eq!(store.current_dir().unwrap(), disk);
    let other = store_in(&dir.path().join("other"));
    assert!(matches!(other.use_dir(&disk), Err(StoreError::Shared(_))));
    assert!(matches!(
        store.use_dir(&dir.path().join("data/pods/x")),
        Err(StoreError::Nested { .. })
    ));
    store.create("pvc-2", &Info::default()).unwrap();
    fs::create_dir_all(disk.join("pvc-foreign/data")).unwrap();
    for name in ["..", "pvc-foreign/data", "pvc-2/../pvc-foreign", ""] {
        assert!(
            matches!(reclaim(&store, name, &disk), Err(StoreError::Name(_))),
            "{name}"
        );
    }
    reclaim(&store, "pvc-foreign", &disk).unwrap();
    store.purge(&[NAME.into(), "pvc-2".into()], true).unwrap();
    assert!(store.list().unwrap().is_empty());
    assert_eq!(entries(&disk), [disk.join("pvc-foreign")]);
}

#[test]
fn a_volume_of_a_newer_format_is_refused() {
    let (dir, store, volume) = filled();
    fs::write(volume.dir.join("volume.json"), r#"{"version": 2}"#).unwrap();
    let error = reclaim(&store, NAME, dir.path()).unwrap_err();
    assert!(error.to_string().contains("format version 2"), "{error}");
    assert_unchanged(&volume);
}

#[test]
fn only_a_released_and_deleted_volume_of_the_provisioner_loses_its_data() {
    let object = json!({
        "metadata": {"name": NAME, "labels": {"skiff.dev/node": "n1"}, "finalizers": ["skiff.dev/local-volume"],
            "deletionTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"local": {"path": "/disk/pvc-1/data"}, "claimRef": {"uid": "1"}, "persistentVolumeReclaimPolicy": "Delete"},
        "status": {"phase": "Released"}});
    let is_deleted = |object| {
        let volume = serde_json::from_value(object).unwrap();
        is_stored_on(&volume, "n1") && is_to_be_deleted(&volume)
    };
    assert!(is_deleted(object.clone()));
    for (pointer, value) in [
        ("/metadata/deletionTimestamp", json!(null)),
        ("/metadata/finalizers", json!([])),
        ("/metadata/labels", json!({"skiff.dev/node": "n2"})),
        ("/spec/local/path", json!("/home")),
        ("/spec/claimRef", json!(null)),
        ("/spec/persistentVolumeReclaimPolicy", json!("Retain")),
        ("/status/phase", json!("Bound")),
    ] {
        let mut changed = object.clone();
        *changed.pointer_mut(pointer).unwrap() = value;
        assert!(!is_deleted(changed), "{pointer}");
    }
}

#[test]
fn an_export_is_imported_with_its_modes_times_and_links() {
    let (_dir, store, volume) = filled();
    let long: PathBuf = ["d".repeat(120), "f".repeat(120)].iter().collect();
    let path = |name: &Path| volume.path().join(name);
    fs::create_dir(path(long.parent().unwrap())).unwrap();
    fs::write(path(&long), vec![7; 70_000]).unwrap();
    fs::set_permissions(path(&long), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::File::open(path(&long))
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    fs::hard_link(path(&long), path("hard".as_ref())).unwrap();
    symlink("/etc/../x", path("soft".as_ref())).unwrap();
    symlink(&long, path("long".as_ref())).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(path("socket".as_ref())).unwrap();
    let mut bytes = Vec::new();
    let written = store.export(&volume, &mut bytes).unwrap();
    assert!(written.is_complete);
    assert_eq!(
        written.warnings,
        ["\"./socket\" is a socket or device and was left out"]
    );
    assert!(matches!(
        store.import(NAME, &bytes[..], false),
        Err(StoreError::NotEmpty(_))
    ));

    fs::write(path("later".as_ref()), "").unwrap();
    for name in [NAME, "pvc-2"] {
        let root = store.import(name, &bytes[..], true).unwrap().path();
        let file = fs::metadata(root.join("hard")).unwrap();
        assert_eq!((file.mode() & 0o7777, file.mtime(), file.nlink()), (0o4750, 0, 2));
        assert_eq!(fs::read(root.join("long")).unwrap(), vec![7; 70_000]);
        assert_eq!(fs::read_link(root.join("soft")).unwrap().as_os_str(), "/etc/../x");
        assert_eq!(fs::metadata(&root).unwrap().mode() & 0o7777, 0o777);
        assert!(!root.join("later").exists());
    }
    let usage = volume.usage().unwrap();
    assert!(usage.inodes == 5 && usage.bytes < 140_000, "{usage:?}");
}

#[test]
fn an_archive_that_is_cut_anywhere_changes_nothing() {
    let (_dir, store, volume) = filled();
    let mut bytes = Vec::new();
    store.export(&volume, &mut bytes).unwrap();
    for length in (0..bytes.len()).step_by(128) {
        let error = store.import(NAME, &bytes[..length], true).unwrap_err();
        assert!(matches!(error, StoreError::Archive(_)), "{length}: {error}");
        assert_unchanged(&volume);
    }
}

#[test]
fn no_entry_reaches_outside_the_volume() {
    use EntryType::{Char, Directory, Link, Regular, Symlink};
    let (dir, store, volume) = filled();
    let outside = dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "kept").unwrap();
    let mode = || [&outside, &outside.join("file")].map(|path| fs::metadata(path).unwrap().mode());
    let before = mode();
    let out = outside.to_str().unwrap();
    let file = outside.join("file");
    let file = file.to_str().unwrap();
    let refused: [(&[_], _); 8] = [
        (&[(Regular, "../../../../outside/file", "")], "contains `..`"),
        (&[(Regular, file, "")], "absolute"),
        (
            &[(Symlink, "a", out), (Regular, "a/file", "")],
            "through a symlink",
        ),
        (&[(Link, "a", file)], "absolute"),
        (&[(Symlink, "a", out), (Link, "b", "a/file")], "through a symlink"),
        (&[(Directory, "a", ""), (Symlink, "a", out)], "directory"),
        (&[(Symlink, ".", out)], "directory"),
        (&[(Char, "null", "")], "devices"),
    ];
    for (entries, expected) in refused {
        let error = chain(&store.import(NAME, &archive(entries)[..], true).unwrap_err());
        assert!(error.contains(expected), "{entries:?}: {error}");
        assert_unchanged(&volume);
    }
    let harmless = [
        (Symlink, "a", file),
        (Link, "b", "a"),
        (Regular, "a", ""),
        (Symlink, "c", out),
        (Directory, "c", ""),
    ];
    store.import(NAME, &archive(&harmless)[..], true).unwrap();
    assert_eq!(fs::read_to_string(file).unwrap(), "kept");
    assert_eq!((mode(), entries(&outside).len()), (before, 1));
}

#[test]
fn interrupted_deletions_are_finished_and_nothing_else_is_removed() {
    let (_dir, store, volume) = filled();
    let parent = volume.dir.parent().unwrap();
    for name in [".imported-pvc-2", ".new-pvc-2", ".deleted-by hand"] {
        fs::create_dir(parent.join(name)).unwrap();
    }
    let before = std::collections::BTreeSet::from_iter(entries(parent));
    for name in ["pvc-3", "pvc-4"] {
        super::store::retire(&store.create(name, &Info::default()).unwrap()).unwrap();
    }
    assert_eq!(entries(parent).len(), before.len() + 2);
    store.finish_deletions().unwrap();
    assert_eq!(before, entries(parent).into_iter().collect());
    assert_eq!(fs::read_to_string(volume.path().join("file")).unwrap(), "old");
}
