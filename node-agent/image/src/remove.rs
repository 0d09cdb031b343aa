//! Removing images: by name, and to free the disk.

use std::{
    collections::HashSet,
    fs::File,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::SystemTime,
};

use skiff_protocol::image::Pruned;

use crate::{
    Error, Image, ImageStore, Survey,
    blobs::CacheSelection,
    index::{self, Index},
    locks::Purpose,
    name,
    provenance::RECEIPTS,
    size_of, sweep,
};

/// The processes whose leases stop a removal. The mounts of containers always do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaseOwners {
    All,
    /// Only this process, for a removal by name, because an agent also leases the images of pods that have
    /// ended.
    ThisProcess,
}

impl ImageStore {
    /// Removes a name; the image and layers nothing refers to any more go too.
    pub fn remove(&self, reference: &str) -> Result<(), Error> {
        let name = name(reference)?;
        let dir = &self.inner.config.dir;
        let lock = index::lock(dir)?;
        let mut index = Index::read(dir)?;
        let Some((id, record)) = index.lookup(reference)? else {
            return Err(Error::NotFound {
                reference: reference.to_owned(),
            });
        };
        let id = id.clone();
        let is_by_id = name == id || index.find(&name).is_none();
        if is_by_id || record.tags.iter().all(|t| *t == name) {
            return self
                .remove_image(lock, index, &id, LeaseOwners::ThisProcess)
                .map(drop);
        }
        index.untag(&name);
        if let Some(record) = index.images.get_mut(&id) {
            record.digests.retain(|d| *d != name);
            record.inner_digests.retain(|d| *d != name);
        }
        index.write(dir)
    }

    /// Returns the number of images whose tags have all moved to other images.
    pub fn count_dangling(&self) -> Result<usize, Error> {
        let index = Index::read(&self.inner.config.dir)?;
        Ok(index
            .images
            .values()
            .filter(|record| record.is_dangling())
            .count())
    }

    /// Removes the images whose tags have all moved to other images and, with `pulled`, all that came from a
    /// registry; blocks. Those that `keep` names stay, and so do those in use and those that `survey` does
    /// not give up.
    #[tracing::instrument(name = "prune_images", skip_all)]
    pub fn prune(&self, pulled: bool, keep: &[String], survey: &Survey) -> Result<Pruned, Error> {
        let dir = &self.inner.config.dir;
        let cached = if pulled {
            CacheSelection::All
        } else {
            CacheSelection::Stale
        };
        let mut pruned = Pruned {
            bytes: self.remove_blobs(cached) + self.remove_unrecorded_layers()?,
            ..Pruned::default()
        };
        for id in Index::read(dir)?.images.keys() {
            let lock = index::lock(dir)?;
            let index = Index::read(dir)?;
            let is_due = index
                .images
                .get(id)
                .is_some_and(|record| (pulled || record.is_dangling()) && survey.allows_removal(id, record));
            if !is_due || index.is_named_by(id, keep) {
                continue;
            }
            match self.remove_image(lock, index, id, LeaseOwners::All) {
                Ok(freed) => {
                    pruned.images.insert(id.clone());
                    pruned.bytes += freed;
                }
                Err(Error::InUse { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(pruned)
    }

    /// Notes that these images are in use now.
    pub fn note_used(&self, images: &[Image]) -> Result<(), Error> {
        let now = SystemTime::now();
        Index::update(&self.inner.config.dir, |index| {
            // A time from before the clock was set back would exempt its image from collection.
            for used in index
                .images
                .values_mut()
                .filter_map(|record| record.used.as_mut())
            {
                *used = now.min(*used);
            }
            for image in images {
                let record = index.images.get_mut(&image.id);
                if let Some(used) = record.and_then(|record| record.used.as_mut()) {
                    *used = now;
                }
            }
            Ok(())
        })
    }

    /// Removes replaced imports and then the images unused since `before`, least recently used first, until
    /// `bytes` are freed or no such image is left; blocks. The blob cache and the layers of unfinished pulls
    /// are removed first. Returns the bytes freed. Images in use stay, and so do those that `survey` does not
    /// give up.
    #[tracing::instrument(name = "collect_images", skip_all)]
    pub fn free(&self, bytes: u64, before: SystemTime, survey: &Survey) -> Result<u64, Error> {
        let dir = &self.inner.config.dir;
        let mut freed = if bytes > 0 {
            self.remove_blobs(CacheSelection::All) + self.remove_unrecorded_layers()?
        } else {
            0
        };
        for id in Index::read(dir)?.unused(before) {
            if freed >= bytes {
                break;
            }
            let lock = index::lock(dir)?;
            let index = Index::read(dir)?;
            // The previous removal may have taken long, and this image may have been imported since.
            if !index.unused(before).contains(&id) || !survey.allows_removal(&id, &index.images[&id]) {
                continue;
            }
            match self.remove_image(lock, index, &id, LeaseOwners::All) {
                Ok(more) => {
                    tracing::info!(id, bytes = more, "removed an unused image to free disk space");
                    freed += more;
                }
                Err(Error::InUse { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(freed)
    }

    /// Removes abandoned uploads, the selected cached blobs and the receipts of layers, and returns their
    /// bytes. A failure must not stop the removal of images.
    fn remove_blobs(&self, cached: CacheSelection) -> u64 {
        let warn = |error: &std::io::Error| tracing::warn!(%error, "failed to remove unused blobs");
        let results = [
            self.evict_blobs(cached),
            self.remove_abandoned(None),
            self.remove_files(RECEIPTS, |_, _| true),
        ];
        results
            .into_iter()
            .flat_map(|freed| freed.inspect_err(warn))
            .sum()
    }

    /// Removes layers that no image has; returns their bytes.
    fn remove_unrecorded_layers(&self) -> Result<u64, Error> {
        let dir = &self.inner.config.dir;
        let lock = index::lock(dir)?;
        sweep(dir)?;
        let index = Index::read(dir)?;
        let recorded = index.images.values().flat_map(|record| &record.layers);
        let recorded: HashSet<PathBuf> = recorded.map(|layer| self.layer_dir(layer)).collect();
        let layers = dir.join("layers");
        let all = std::fs::read_dir(&layers).map_err(|e| Error::store("read", &layers, e))?;
        let mut gone = Vec::new();
        // A layer that cannot be listed stays.
        for layer in all.flatten().map(|entry| entry.path()) {
            let layer = std::slice::from_ref(&layer);
            if !recorded.contains(&layer[0]) && user_of(layer)?.is_none() {
                gone.extend(self.move_to_tmp(layer, LeaseOwners::All)?.unwrap_or_default());
            }
        }
        drop(lock);
        let bytes = delete(gone)?;
        if bytes > 0 {
            tracing::info!(bytes, "removed layers of incomplete pulls to free disk space");
        }
        Ok(bytes)
    }

    /// Removes an image and the layers that no other has; returns their bytes.
    fn remove_image(
        &self,
        lock: File,
        mut index: Index,
        id: &str,
        owners: LeaseOwners,
    ) -> Result<u64, Error> {
        let record = index.images.remove(id).unwrap_or_default();
        let is_shared = |layer: &String| index.images.values().any(|r| r.layers.contains(layer));
        let unused: Vec<PathBuf> = record
            .layers
            .iter()
            .filter(|l| !is_shared(l))
            .map(|l| self.layer_dir(l))
            .collect();
        let in_use = |pid| Error::InUse {
            reference: record.tags.first().map_or(id, |tag| tag).to_owned(),
            pid,
        };
        if let Some(pid) = user_of(&unused)? {
            return Err(in_use(pid));
        }
        let gone = self
            .move_to_tmp(&unused, owners)?
            .ok_or_else(|| in_use(nix::unistd::getpid().as_raw()))?;
        // A full disk has no room for the index before the layers are gone; until then it is locked.
        let dir = &self.inner.config.dir;
        let still_locked = match index.write(dir) {
            Ok(()) => {
                drop(lock);
                None
            }
            // The second write below reports a failure that lasts.
            Err(_) => Some(lock),
        };
        let mut bytes = delete(gone)?;
        match self.evict_blobs(CacheSelection::Stale) {
            Ok(evicted) => bytes += evicted,
            Err(error) => tracing::warn!(%error, "failed to remove unused blobs"),
        }
        if still_locked.is_some() {
            index.write(dir)?;
        }
        Ok(bytes)
    }

    /// Moves layers to where they can be deleted gradually; `None` if one of them is leased.
    fn move_to_tmp(&self, layers: &[PathBuf], owners: LeaseOwners) -> Result<Option<Vec<PathBuf>>, Error> {
        let own = self.inner.locks.leases.lock();
        let exclusive = self.inner.locks.try_exclusive(layers, Purpose::Use);
        let exclusive = exclusive.map_err(|e| Error::store("lock", &self.inner.config.dir, e))?;
        if layers.iter().any(|layer| own.contains_key(layer))
            || exclusive.is_none() && owners == LeaseOwners::All
        {
            return Ok(None);
        }
        let mut gone = Vec::new();
        for layer in layers {
            let to = self.inner.tmp.path().join(layer.file_name().unwrap_or_default());
            match std::fs::rename(layer, &to) {
                Ok(()) => gone.push(to),
                // An image may have one layer twice.
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => return Err(Error::store("remove", layer, e)),
            }
        }
        Ok(Some(gone))
    }
}

/// Removes directories; returns their bytes.
fn delete(layers: Vec<PathBuf>) -> Result<u64, Error> {
    let mut bytes = 0;
    for layer in layers {
        bytes += size_of(&layer);
        skiff_sys::tree::remove(&layer).map_err(|e| Error::store("remove", &layer, e))?;
    }
    Ok(bytes)
}

/// Returns a process that has mounted one of these layers of this store.
fn user_of(layers: &[PathBuf]) -> Result<Option<i32>, Error> {
    skiff_runtime::find_layer_user(layers)
        .map_err(|error| Error::store("search the mount tables in", Path::new("/proc"), error))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        Config,
        index::{Names, Record},
    };

    /// A store with images: name, layers (each of 100 bytes), seconds since the last use.
    fn store(dir: &std::path::Path, images: &[(&str, &[&str], Option<u64>)]) -> ImageStore {
        let store = ImageStore::open(Config {
            dir: dir.to_owned(),
            ..Config::default()
        })
        .unwrap();
        for (name, layers, age) in images {
            for layer in *layers {
                std::fs::create_dir_all(store.layer_dir(layer)).unwrap();
                std::fs::write(store.layer_dir(layer).join("file"), [0; 100]).unwrap();
            }
            let record = Record {
                layers: layers.iter().map(|&l| l.to_owned()).collect(),
                used: age.map(|age| SystemTime::now() - Duration::from_secs(age)),
                ..Record::default()
            };
            let names = Names::new(&[format!("r.test/{name}:1").parse().unwrap()], &[]);
            let added = store.add(&format!("sha256:{name}"), record, &names);
            assert!(added.unwrap().is_some());
        }
        store
    }

    fn names(store: &ImageStore) -> Vec<String> {
        let images = store.list().unwrap().into_iter();
        images.map(|image| image.id.replace("sha256:", "")).collect()
    }

    #[test]
    fn the_longest_unused_images_go_until_enough_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let images: [(&str, &[&str], _); 5] = [
            ("base", &["test-l0"], Some(5000)),
            ("imported", &["test-l1"], None),
            ("new", &["test-l0", "test-l2"], Some(1000)),
            ("old", &["test-l0", "test-l3", "test-l3"], Some(2000)),
            ("young", &["test-l0", "test-l4"], Some(10)),
        ];
        let store = store(dir.path(), &images);
        let before = SystemTime::now() - Duration::from_secs(100);
        assert_eq!(store.free(0, before, &Survey::default()).unwrap(), 0);
        assert_eq!(names(&store).len(), 5);
        // The first image shares its layer, so another image has to go too.
        assert_eq!(store.free(50, before, &Survey::default()).unwrap(), 100);
        assert_eq!(names(&store), ["imported", "new", "young"]);
        assert_eq!(store.free(u64::MAX, before, &Survey::default()).unwrap(), 100);
        assert_eq!(names(&store), ["imported", "young"]);
        let layers = std::fs::read_dir(dir.path().join("layers")).unwrap();
        assert_eq!(layers.count(), 3);
    }

    #[test]
    fn an_image_that_somebody_holds_stays_with_its_layers() {
        let dir = tempfile::tempdir().unwrap();
        let images: [(&str, &[&str], _); 2] = [
            ("a", &["test-l0"], Some(1000)),
            ("b", &["test-l0", "test-l1"], Some(900)),
        ];
        let store = store(dir.path(), &images);
        let held = store.find("r.test/a:1").unwrap().unwrap();
        let refused = store.remove("r.test/b:1").map(|()| store.remove("r.test/a:1"));
        assert!(matches!(refused, Ok(Err(Error::InUse { .. }))), "{refused:?}");
        assert_eq!(
            store
                .free(u64::MAX, SystemTime::now(), &Survey::default())
                .unwrap(),
            0
        );
        assert!(held.layers[0].join("file").exists());
        drop(held);
        let held = store.lease_all(&["not a name", "absent", "r.test/a:1"].map(String::from));
        assert_eq!(
            store
                .free(u64::MAX, SystemTime::now(), &Survey::default())
                .unwrap(),
            0
        );
        drop(held);
        assert_eq!(
            store
                .free(u64::MAX, SystemTime::now(), &Survey::default())
                .unwrap(),
            100
        );
        assert_eq!(store.find("r.test/a:1").unwrap(), None);
    }

    #[test]
    fn layers_of_a_pull_that_did_not_end_go_first_and_those_of_one_under_way_stay() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path(), &[("old", &["test-l0"], Some(1000))]);
        let unpacked = |name| {
            std::fs::create_dir(store.layer_dir(name)).unwrap();
            std::fs::write(store.layer_dir(name).join("file"), [0; 100]).unwrap();
            store.layer_dir(name)
        };
        let left = unpacked("test-left");
        let coming = unpacked("test-coming");
        let lease = store.lease(vec![coming.clone()]);
        // A second store stands for another process that is importing.
        let other = ImageStore::open(store.inner.config.clone())
            .unwrap()
            .lease(vec![left.clone()]);
        assert_eq!(
            store.free(1, SystemTime::UNIX_EPOCH, &Survey::default()).unwrap(),
            0
        );
        drop(other);
        assert_eq!(store.free(1, SystemTime::now(), &Survey::default()).unwrap(), 100);
        assert_eq!((left.exists(), coming.exists()), (false, true));
        assert_eq!(names(&store), ["old"]);
        drop(lease);
        assert_eq!(store.free(1, SystemTime::now(), &Survey::default()).unwrap(), 100);
        assert!(!coming.exists());
    }

    #[test]
    fn a_layer_that_a_container_has_mounted_stays() {
        if !nix::unistd::getuid().is_root() {
            return skiff_test_skip::unmet("mounting needs root");
        }
        let dir = tempfile::tempdir().unwrap();
        let name = "test-mounted-by-a-container";
        let store = store(dir.path(), &[("a", &[name], Some(1000))]);
        // As release 0.5.0 names many layers, without their store.
        let script = format!(
            "mount -t tmpfs other,{},other \"$0\" && echo && read _",
            &name[..12]
        );
        let mut container = std::process::Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .arg(dir.path().join("layers"))
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = [0];
        std::io::Read::read_exact(container.stdout.as_mut().unwrap(), &mut line).unwrap();
        let refused = store.remove("r.test/a:1");
        assert!(matches!(refused, Err(Error::InUse { .. })), "{refused:?}");
        container.wait().unwrap();
        store.remove("r.test/a:1").unwrap();
    }

    #[test]
    fn a_mounted_layer_stays_in_its_own_store_under_any_path_and_in_no_other() {
        use nix::mount::{MsFlags, mount};
        if !nix::unistd::getuid().is_root() {
            return skiff_test_skip::unmet("mounting needs root");
        }
        let dir = tempfile::tempdir().unwrap();
        // For this thread only.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        mount(
            Some("test"),
            dir.path(),
            Some("tmpfs"),
            MsFlags::empty(),
            None::<&str>,
        )
        .unwrap();
        // The paths of a hundred layers do not fit into the options of a mount.
        for count in [1, 100] {
            let at = |name: &str| dir.path().join(format!("{name}-{count}"));
            let layers =
                Vec::from_iter((0..count).map(|n| format!("{n:03}{count}-in-two-stores-on-one-machine")));
            let layers = Vec::from_iter(layers.iter().map(String::as_str));
            let [used, other] = ["used", "other"].map(|name| store(&at(name), &[("a", &layers, None)]));
            for name in ["root", "upper", "work"] {
                std::fs::create_dir(at(name)).unwrap();
            }
            std::os::unix::fs::symlink(at("used"), at("link")).unwrap();
            let lower = Vec::from_iter(layers.iter().map(|name| at("link").join("layers").join(name)));
            skiff_runtime::mount_overlay(&at("root"), &lower, &at("upper"), &at("work"), false).unwrap();
            // The path by which the layers were mounted now leads to the other store.
            std::fs::remove_file(at("link")).unwrap();
            std::os::unix::fs::symlink(at("other"), at("link")).unwrap();
            // Only the mounts of whole processes are searched.
            let mut container = std::process::Command::new("cat")
                .stdin(std::process::Stdio::piped())
                .spawn()
                .unwrap();

            other.remove("r.test/a:1").unwrap();
            let refused = used.remove("r.test/a:1");
            assert!(matches!(refused, Err(Error::InUse { .. })), "{refused:?}");
            container.wait().unwrap();
            nix::mount::umount(&at("root")).unwrap();
            used.remove("r.test/a:1").unwrap();
        }
        nix::mount::umount2(dir.path(), nix::mount::MntFlags::MNT_DETACH).unwrap();
    }

    #[test]
    fn no_removal_in_the_store_crosses_a_mount_point() {
        use nix::mount::{MsFlags, mount};
        if !nix::unistd::getuid().is_root() {
            return skiff_test_skip::unmet("mounting needs root");
        }
        // For this thread only.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
        let file = volume.path().join("file");
        std::fs::write(&file, "data").unwrap();
        let bind_below = |parent: &std::path::Path| {
            std::fs::create_dir(parent.join("mounted")).unwrap();
            rustix::mount::mount_bind(volume.path(), parent.join("mounted")).unwrap();
        };

        let first = store(dir.path(), &[("a", &["test-bound"], Some(1000))]);
        let tmp = first.inner.tmp.path().to_owned();
        bind_below(&first.layer_dir("test-bound"));
        assert!(matches!(first.remove("r.test/a:1"), Err(Error::Store { .. })));
        let scratch = first.scratch("layer-").unwrap();
        bind_below(scratch.path());
        let mounts = [scratch.path().join("mounted"), tmp.join("test-bound/mounted")];
        drop((scratch, first));
        // The store still opens, and its sweep stops at the mounts too.
        drop(store(dir.path(), &[]));
        assert!(file.exists());

        mounts.iter().for_each(|path| nix::mount::umount(path).unwrap());
        drop(store(dir.path(), &[]));
        assert!(file.exists() && !tmp.exists());
    }

    #[test]
    fn what_is_noted_as_used_is_young_and_what_was_imported_stays_so() {
        let dir = tempfile::tempdir().unwrap();
        let images: [(&str, &[&str], _); 3] = [
            ("a", &["test-l0"], Some(1000)),
            ("b", &["test-l1"], None),
            // Pulled after it was imported.
            ("b", &["test-l1"], Some(1000)),
        ];
        let store = store(dir.path(), &images);
        let before = SystemTime::now();
        store.note_used(&store.list().unwrap()).unwrap();
        assert_eq!(store.free(u64::MAX, before, &Survey::default()).unwrap(), 0);
        assert_eq!(
            store
                .free(u64::MAX, SystemTime::now(), &Survey::default())
                .unwrap(),
            100
        );
        assert_eq!(names(&store), ["b"]);
    }

    #[test]
    fn an_image_that_has_lost_a_layer_is_not_there() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path(), &[("a", &["test-l0", "test-l1"], Some(0))]);
        skiff_sys::tree::remove(store.layer_dir("test-l1")).unwrap();
        assert_eq!(store.find("r.test/a:1").unwrap(), None);
        let record = Record {
            layers: vec!["test-l0".into(), "test-l1".into()],
            ..Record::default()
        };
        assert_eq!(store.add("sha256:a", record, &Names::default()).unwrap(), None);
        store.remove("r.test/a:1").unwrap();
        assert!(names(&store).is_empty());
    }

    #[test]
    fn an_image_last_used_in_the_future_is_collected() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path(), &[("a", &["test-l0"], Some(0))]);
        let now = SystemTime::now();
        let day = Duration::from_secs(86_400);
        let mut index = Index::read(dir.path()).unwrap();
        index.images.get_mut("sha256:a").unwrap().used = Some(now + 2 * day);
        index.write(dir.path()).unwrap();
        store.note_used(&[]).unwrap();
        assert_eq!(store.free(u64::MAX, now + day, &Survey::default()).unwrap(), 100);
    }
}
