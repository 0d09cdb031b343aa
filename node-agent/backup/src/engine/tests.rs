use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, symlink},
    },
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, UNIX_EPOCH},
};

use jiff::{Span, Timestamp};
use rustic_core::{
    ReadSource, ReadSourceEntry, RusticResult,
    repofile::{Metadata, Node, NodeType},
};
use skiff_backup_repository::{Definition, Depth, MARKER, Operation, Owner, key};
use skiff_protocol::volume::{ADOPTED_BACKUPS, Content, MAX_TIMELINES};
use tempfile::TempDir;

use super::*;
use crate::Selection;

struct Fixture {
    base: TempDir,
    tree: TempDir,
    grant: Grant,
    status: Status,
    lineage: parking_lot::Mutex<Lineage>,
}

fn hour(hour: i64) -> Timestamp {
    Timestamp::from_second(hour * 3600).unwrap()
}

fn owner(uid: &str, adopted: &[&str]) -> Owner {
    let adoption = serde_json::json!({"uid": uid, "from": adopted}).to_string();
    let metadata = serde_json::json!({"uid": uid, "creationTimestamp": hour(0), "annotations": {ADOPTED_BACKUPS: adoption}});
    Owner::new(&serde_json::json!({"metadata": metadata}), 1, "")
}

impl Engine {
    fn restore_into(&self, id: Option<&str>, into: &Path) -> Result<Timestamp, Error> {
        let backup = self.choose(&id.map_or(Selection::Latest, |id| Selection::Id(id.into())))?;
        Ok(self.restore(&backup, into, false)?.time)
    }

    /// Takes a backup as release 0.3.0 did.
    fn back_up_without_lineage(&self, f: &Fixture, at: i64) {
        fs::write(f.path("time"), hour(at).to_string()).unwrap();
        self.initialize().unwrap();
        self.archive(f.tree.path(), &f.content(at), "", None).unwrap();
    }
}

impl Fixture {
    fn new() -> Self {
        let base = TempDir::new().unwrap();
        let tree = TempDir::new().unwrap();
        let data = [
            (key::LOCATION, base.path().display().to_string()),
            (key::PASSWORD, "secret".into()),
            (key::ID, "0".repeat(64)),
        ];
        let definition = Definition::parse(data.into()).unwrap();
        let root = definition.root_key().unwrap();
        fs::write(
            base.path().join(MARKER),
            serde_json::to_vec(&root.marker()).unwrap(),
        )
        .unwrap();
        let grant = Grant {
            scope: String::new(),
            repository: "r".into(),
            location: definition.location,
            marker: root.marker(),
            namespace: "n".into(),
            owner: Some(owner("first", &[])),
            claim: "c".into(),
            key: root.claim_key("n/c"),
            claim_uid: String::new(),
            capacity: "1Gi".into(),
            shape: Default::default(),
            is_recovery: false,
        };
        Self {
            base,
            tree,
            grant,
            status: Status::default(),
            lineage: Lineage::new(Id(10)).into(),
        }
    }

    fn limited(&self, volume: &str, allows: impl Fn(&Operation) -> bool + Send + Sync + 'static) -> Engine {
        let permits = move |operation: &Operation, _: Option<&str>| {
            assert!(operation.is_within("n/c", true));
            allows(operation)
                .then(String::new)
                .ok_or(StoreError::Denied("this".into()))
        };
        Engine::open(
            self.grant.clone(),
            volume.into(),
            self.status.clone(),
            None,
            Box::new(permits),
            Box::new(|_, _| ()),
        )
        .unwrap()
    }

    fn engine(&self, volume: &str) -> Engine {
        self.limited(volume, |_| true)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.tree.path().join(name)
    }

    /// Returns the volume's next generation.
    fn content(&self, at: i64) -> Content {
        let mut lineage = self.lineage.lock();
        *lineage = lineage.clone().next(Some(lineage.head()), Id::default());
        Content {
            lineage: lineage.clone(),
            time: hour(at),
        }
    }

    /// Backs up a tree whose file `time` has the time of the backup, and keeps two.
    fn save(&self, engine: &Engine, at: i64) -> Result<(), Error> {
        fs::write(self.path("time"), hour(at).to_string()).unwrap();
        File::open(self.path("time"))
            .unwrap()
            .set_modified(UNIX_EPOCH)
            .unwrap();
        let content = self.content(at);
        let saved = engine.back_up(self.tree.path(), &content)?;
        engine.expire(&saved.snapshot, &content, &[("last".into(), 2)].into())
    }

    fn restore(&self, volume: &str, id: Option<&str>) -> Result<TempDir, Error> {
        let into = TempDir::new().unwrap();
        self.limited(volume, |_| false)
            .restore_into(id, into.path())
            .map(|_| into)
    }

    /// Restores every backup of [`Self::save`], and returns their hours.
    fn restorable(&self) -> Vec<i64> {
        let check = |backup: catalog::Backup| {
            let restored = self.restore("new", Some(&backup.id)).unwrap();
            assert_eq!(
                fs::read_to_string(restored.path().join("time")).unwrap(),
                backup.time.to_string()
            );
            backup.time.as_second() / 3600
        };
        self.engine("new")
            .backups()
            .unwrap()
            .0
            .into_iter()
            .map(check)
            .collect()
    }

    /// Returns the packs, the smallest first.
    fn packs(&self) -> Vec<PathBuf> {
        let mut packs = self
            .engine("new")
            .backend
            .store
            .list("n/c/data", Depth::Deep)
            .unwrap();
        packs.sort_by_key(|(_, size)| *size);
        packs
            .iter()
            .map(|(name, _)| self.base.path().join(format!("n/c/data/{}/{name}", &name[..2])))
            .collect()
    }
}

fn describe(path: &Path) -> String {
    let stat = fs::symlink_metadata(path).unwrap();
    let children = stat
        .is_dir()
        .then(|| fs::read_dir(path).unwrap().map(Result::unwrap));
    let children: BTreeMap<_, _> = children
        .into_iter()
        .flatten()
        .map(|entry| (entry.file_name(), describe(&entry.path())))
        .collect();
    let content = stat
        .is_file()
        .then(|| <sha2::Sha256 as sha2::Digest>::digest(fs::read(path).unwrap()));
    let mut value = [0; 4];
    let attribute = (rustix::fs::lgetxattr(path, "user.a", &mut value), value);
    format!(
        "{:?}",
        (
            stat.mode(),
            stat.uid(),
            stat.gid(),
            stat.nlink(),
            stat.modified(),
            fs::read_link(path).ok(),
            content,
            attribute,
            children
        )
    )
}

#[test]
fn a_restore_has_every_attribute_and_an_unchanged_tree_adds_nothing() {
    let f = Fixture::new();
    let odd = OsStr::from_bytes(b"\xff\\\"\n");
    fs::create_dir_all(f.path("a/empty")).unwrap();
    fs::write(f.path("a").join(odd), "").unwrap();
    let sparse = File::create(f.path("a.b")).unwrap();
    sparse
        .set_len(3 << 20)
        .and_then(|()| sparse.write_all_at(b"middle", 1_000_001))
        .unwrap();
    sparse.set_modified(UNIX_EPOCH - Duration::new(5, 123)).unwrap();
    fs::hard_link(f.path("a.b"), f.path("a/link")).unwrap();
    symlink(odd, f.path("symlink")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, f.path("fifo"), 0o640.into()).unwrap();
    rustix::fs::mknodat(
        rustix::fs::CWD,
        f.path("whiteout"),
        rustix::fs::FileType::CharacterDevice,
        0.into(),
        0,
    )
    .ok();
    for (name, mode) in [("", 0o3770), ("a.b", 0o6751)] {
        // Owners and extended attributes need root and a capable filesystem.
        std::os::unix::fs::chown(f.path(name), Some(70), Some(71)).ok();
        rustix::fs::setxattr(f.path(name), "user.a", b"\0\xff", rustix::fs::XattrFlags::empty()).ok();
        rustix::fs::chmod(f.path(name), mode.into()).unwrap();
    }
    assert!(
        f.engine("v")
            .back_up(f.tree.path(), &f.content(1))
            .unwrap()
            .added_bytes
            > 0
    );
    assert_eq!(
        f.engine("v")
            .back_up(f.tree.path(), &f.content(2))
            .unwrap()
            .added_bytes,
        0
    );
    let restored = f.restore("new", None).unwrap();
    assert_eq!(describe(restored.path()), describe(f.tree.path()));
    assert!(restored.path().join("a.b").metadata().unwrap().blocks() < 512);
}

#[test]
fn files_that_differ_only_in_inode_and_content_are_read_again_when_they_swap_places() {
    let f = Fixture::new();
    let ctime = |dir: &str| {
        let stat = f.path(dir).join("file").metadata().unwrap();
        (stat.ctime(), stat.ctime_nsec())
    };
    // Two files have the same change time if they are written within one tick of the clock.
    let has_same_ctimes = (0..1000).any(|_| {
        for dir in ["a", "b"] {
            skiff_sys::tree::remove(f.path(dir)).unwrap();
            fs::create_dir(f.path(dir)).unwrap();
        }
        for dir in ["a", "b"] {
            fs::write(f.path(dir).join("file"), dir).unwrap();
        }
        ctime("a") == ctime("b")
    });
    assert!(has_same_ctimes);
    f.save(&f.engine("v"), 1).unwrap();
    for (from, to) in [("a", "c"), ("b", "a"), ("c", "b")] {
        fs::rename(f.path(from), f.path(to)).unwrap();
    }
    f.save(&f.engine("v"), 2).unwrap();
    let restored = f.restore("v", None).unwrap();
    assert_eq!(fs::read(restored.path().join("a/file")).unwrap(), b"b");
}

#[test]
fn a_new_claim_of_the_same_name_neither_expires_nor_shadows_the_earlier_backups() {
    let mut f = Fixture::new();
    for (volume, at) in [
        ("old", 1),
        ("empty", 99),
        ("empty", 2),
        ("empty", 3),
        ("empty", 4),
    ] {
        if at == 99 {
            *f.lineage.lock() = Lineage::new(Id(20));
        }
        f.save(&f.engine(volume), at).unwrap();
    }
    f.engine("empty").prune(Span::new()).unwrap();
    assert_eq!(f.restorable(), [1, 3, 4, 99]);
    assert!(matches!(
        f.restore("new", None),
        Err(Error::NoLatest(NoLatest::SeveralVolumes))
    ));
    f.grant.is_recovery = true;
    assert!(matches!(f.restore("new", None), Err(Error::NoOwnBackup)));
    assert_eq!(
        f.engine("old")
            .restore_into(None, TempDir::new().unwrap().path())
            .unwrap(),
        hour(1)
    );
}

#[test]
fn a_job_that_ends_after_any_write_leaves_every_backup_whole() {
    for allowed in 0.. {
        let f = Fixture::new();
        fs::write(f.path("constant"), "shares a pack with expired data").unwrap();
        (1..=2).for_each(|at| f.save(&f.engine("v"), at).unwrap());
        let writes = AtomicUsize::new(0);
        let cut = f.limited("v", move |_| writes.fetch_add(1, Ordering::SeqCst) < allowed);
        let result = f.save(&cut, 3).and_then(|()| cut.prune(Span::new()));
        assert!(
            matches!(f.restorable()[..], [1, 2] | [1, 2, 3] | [2, 3]),
            "{allowed}"
        );
        f.save(&f.engine("v"), 4).unwrap();
        let marked = f.packs();
        f.engine("v").prune(Span::new()).unwrap();
        assert!(matches!(f.restorable()[..], [2 | 3, 4]), "{allowed}");
        assert!(marked.iter().any(|pack| !pack.exists()), "{allowed}");
        if result.is_ok() {
            return assert!(allowed > 8);
        }
    }
}

#[test]
fn a_restore_in_progress_keeps_its_data_when_its_backup_expires() {
    let f = Fixture::new();
    f.save(&f.engine("v"), 1).unwrap();
    let reader = f.engine("new");
    let repository = reader.repository().unwrap().to_indexed().unwrap();
    let tree = repository.get_all_snapshots().unwrap()[0].tree;
    (2..=4).for_each(|at| f.save(&f.engine("v"), at).unwrap());
    assert_eq!(reader.verify(&repository, tree).unwrap(), 2);
}

#[test]
fn a_failed_write_leaves_no_packs() {
    let f = Fixture::new();
    let packs = AtomicUsize::new(0);
    let is_pack =
        |operation: &Operation| matches!(operation, Operation::Write(path) if path.contains("/data/"));
    let full = f.limited("v", move |operation| {
        !is_pack(operation) || packs.fetch_add(1, Ordering::SeqCst) == 0
    });
    assert!(matches!(
        f.save(&full, 1),
        Err(Error::Store(StoreError::Denied(_)))
    ));
    assert!(f.packs().is_empty() && f.restorable().is_empty());
}

#[test]
fn the_latest_is_not_guessed_beside_a_backup_that_is_from_the_future_or_unreadable() {
    let f = Fixture::new();
    for at in [9_000_000, 1] {
        f.engine("v").back_up_without_lineage(&f, at);
    }
    let Err(Error::NoLatest(NoLatest::Future(id))) = f.restore("v", None) else {
        panic!("not refused")
    };
    let future = f.engine("v").choose(&Selection::Id(id.to_string())).unwrap();
    let file = format!("n/c/snapshots/{}", future.id);
    fs::write(f.base.path().join(&file), "").unwrap();
    assert!(matches!(
        f.restore("v", None),
        Err(Error::Store(StoreError::UnreadableRecord(_)))
    ));
    assert_eq!(f.restorable(), [1]);
    fs::remove_file(f.base.path().join(file)).unwrap();
    f.restore("v", None).unwrap();
}

#[test]
fn the_latest_backup_is_the_one_that_continues_the_others_whatever_the_clocks_said() {
    let f = Fixture::new();
    for at in [5, 9_000_000, 1] {
        f.save(&f.engine("v"), at).unwrap();
    }
    let into = TempDir::new().unwrap();
    assert_eq!(f.engine("v").restore_into(None, into.path()).unwrap(), hour(1));
}

#[test]
fn a_backup_is_expired_only_by_one_that_continues_it() {
    let f = Fixture::new();
    let others = || {
        let latest = f.engine("v").inspect().unwrap().0.found;
        let lineages = latest.into_iter().map(|backup| backup.content.unwrap().lineage);
        lineages.filter(|other| !f.lineage.lock().covers(other)).count()
    };
    f.engine("v").back_up_without_lineage(&f, 1);
    let upgraded = Lineage::for_old_volume().next(None, Id(11));
    *f.lineage.lock() = upgraded.clone();
    f.save(&f.engine("v"), 2).unwrap();
    assert_eq!((f.restorable(), others()), (vec![1, 2], 0));

    // The volume is returned to its earlier state, and written to.
    *f.lineage.lock() = upgraded.next(None, Id(12));
    assert_eq!(others(), 1);
    (3..=5).for_each(|at| f.save(&f.engine("v"), at).unwrap());
    assert_eq!((f.restorable(), others()), (vec![2, 4, 5], 1));
}

#[test]
fn a_rejected_backup_is_not_the_latest_even_after_its_volume_is_gone() {
    let mut f = Fixture::new();
    f.save(&f.engine("v"), 1).unwrap();
    let good = f.engine("v").choose(&Selection::Latest).unwrap();
    f.save(&f.engine("v"), 2).unwrap();
    let ruined = f.engine("v").choose(&Selection::Latest).unwrap();
    let record = |f: &Fixture| {
        let engine = f.engine("v");
        engine.reject(engine.inspect().unwrap().1.unwrap()).unwrap();
        assert_eq!(engine.inspect().unwrap().1, None);
    };
    let latest_of_new_claim = |f: &mut Fixture| {
        let status = std::mem::take(&mut f.status);
        let latest = f.engine("new").choose(&Selection::Latest).unwrap();
        f.status = status;
        latest.id
    };
    f.status.placement.abandoned = vec![backup_id(&ruined.id)];
    f.status.placement.basis = good.lineage.clone();
    assert_eq!(f.engine("v").choose(&Selection::LatestOwn).unwrap().id, good.id);
    record(&f);
    assert_eq!(latest_of_new_claim(&mut f), good.id);

    // The user undoes the rollback.
    f.status.placement.basis = ruined.lineage.clone();
    record(&f);
    assert_eq!(latest_of_new_claim(&mut f), ruined.id);
}

#[test]
fn backups_vouch_for_those_that_the_volume_has_forgotten() {
    let f = Fixture::new();
    let mut ids = 100..;
    let engine = f.engine("v");
    let mut save = |keep: &[(String, u16)]| {
        let restarted = ids
            .by_ref()
            .take(MAX_TIMELINES * 2 / 3)
            .fold(f.lineage.lock().clone(), |last, id| last.next(None, Id(id)));
        *f.lineage.lock() = restarted;
        let content = f.content(ids.start as i64);
        let saved = engine.back_up(f.tree.path(), &content).unwrap();
        engine
            .expire(&saved.snapshot, &content, &keep.iter().cloned().collect())
            .unwrap();
        engine.backups().unwrap().0
    };
    save(&[]);
    // Only the oldest and the latest stay, as under a yearly rule.
    for _ in 0..3 {
        let backups = save(&[]);
        for between in &backups[1..backups.len() - 1] {
            engine
                .backend
                .store
                .delete(&format!("n/c/snapshots/{}", between.id))
                .unwrap();
        }
    }
    assert_eq!(save(&[("last".into(), 1)]).len(), 1);
}

#[test]
fn pruning_holds_a_lock_and_leaves_none_and_waits_for_any_other() {
    let f = Fixture::new();
    let locks = f.base.path().join("n/c/locks");
    let engine = f.engine("v");
    engine.prepare_backup().unwrap();
    assert!(f.base.path().join("n/c/data/ff").is_dir());
    let count = move || fs::read_dir(&locks).unwrap().count();
    let checked = f.limited("v", {
        let count = count.clone();
        move |operation| !matches!(operation, Operation::Delete(_)) || count() == 1
    });
    (1..=3).for_each(|at| f.save(&checked, at).unwrap());
    assert_eq!((f.restorable(), count()), (vec![2, 3], 0));

    let other = f.engine("other");
    let lock = other.locks().take().unwrap();
    assert!(matches!(
        engine.prepare_backup(),
        Err(Error::Store(StoreError::Locked))
    ));
    assert!(matches!(engine.locks().take(), Err(StoreError::Locked)));
    // The lock's job is killed, and the next job of the same volume cleans up.
    std::mem::forget(lock);
    other.prepare_backup().unwrap();
    assert_eq!(count(), 0);
}

#[test]
fn a_restore_goes_on_with_the_files_that_are_intact() {
    let f = Fixture::new();
    let noise = |seed: u32| {
        Vec::from_iter((0..2000).flat_map(|n| <sha2::Sha256 as sha2::Digest>::digest(format!("{seed} {n}"))))
    };
    fs::create_dir(f.path("d")).unwrap();
    for (name, seed) in [("intact", 1), ("d/torn", 2), ("missing", 3)] {
        fs::write(f.path(name), noise(seed)).unwrap();
    }
    fs::hard_link(f.path("intact"), f.path("link")).unwrap();
    symlink("intact", f.path("symlink")).unwrap();
    f.save(&f.engine("v"), 1).unwrap();
    let staging = TempDir::new().unwrap();
    let backup = f.engine("v").choose(&Selection::Latest).unwrap();
    let tree = staging.path().join("data");
    let attempt = || {
        let engine = f.engine("v");
        engine
            .restore(&backup, &tree, prepare_restore(&tree, &backup.id)?)
            .map(|_| *engine.backend.restored.lock())
    };
    attempt().unwrap();
    File::options()
        .write(true)
        .open(tree.join("d/torn"))
        .unwrap()
        .write_all_at(b"torn", 9)
        .unwrap();
    fs::remove_file(tree.join("missing")).unwrap();
    let (bytes, total_bytes) = attempt().unwrap();
    assert_eq!(describe(&tree), describe(f.tree.path()));
    assert!(bytes >= total_bytes && total_bytes >= 3 * 64_000);

    // Files that are there need no download.
    let data = f.packs().pop().unwrap();
    fs::write(&data, vec![0; data.metadata().unwrap().len() as usize]).unwrap();
    attempt().unwrap();
    assert!(!prepare_restore(&tree, "another").unwrap());
    assert!(attempt().is_err());
}

#[test]
fn a_terabyte_of_holes_is_refused() {
    let f = Fixture::new();
    File::create(f.path("holes")).unwrap().set_len(1 << 40).unwrap();
    assert!(matches!(f.save(&f.engine("v"), 1), Err(Error::TooSparse(1024))));
}

#[test]
fn an_unreadable_file_fails_the_backup() {
    let f = Fixture::new();
    fs::write(f.path("file"), "x").unwrap();
    rustix::fs::chmod(f.path("file"), 0.into()).unwrap();
    let without_capabilities = || {
        let mut sets = rustix::thread::capabilities(None).unwrap();
        sets.effective = rustix::thread::CapabilitySet::empty();
        rustix::thread::set_capabilities(None, sets).unwrap();
        f.save(&f.engine("v"), 1)
    };
    let result = std::thread::scope(|scope| scope.spawn(without_capabilities).join().unwrap());
    assert!(matches!(result, Err(Error::File { path, .. }) if path == f.path("file")));
    assert!(f.restorable().is_empty());
}

#[test]
fn a_damaged_pack_fails_the_restore_and_a_lost_one_the_next_backup() {
    let f = Fixture::new();
    f.save(&f.engine("v"), 1).unwrap();
    File::options()
        .write(true)
        .open(&f.packs()[0])
        .unwrap()
        .write_all_at(b"rotten", 20)
        .unwrap();
    assert!(f.restore("new", None).unwrap_err().is_permanent());
    fs::remove_file(&f.packs()[0]).unwrap();
    assert!(matches!(
        f.engine("v").back_up(f.tree.path(), &f.content(2)),
        Err(Error::Damaged(_))
    ));
}

#[test]
fn the_loss_of_any_pack_fails_a_restore_for_good() {
    let f = Fixture::new();
    f.save(&f.engine("v"), 1).unwrap();
    let packs = f.packs();
    assert_eq!(
        packs.len(),
        2,
        "one pack has the directories, and one the content"
    );
    for pack in packs {
        let away = f.base.path().join("away");
        fs::rename(&pack, &away).unwrap();
        assert!(matches!(f.restore("new", None), Err(Error::Damaged(_))));
        fs::rename(&away, &pack).unwrap();
    }
}

#[test]
fn a_file_that_equals_the_record_of_a_directory_survives() {
    let f = Fixture::new();
    fs::create_dir(f.path("empty")).unwrap();
    fs::write(f.path("graph.json"), "{\"nodes\":[]}\n").unwrap();
    assert!(matches!(f.save(&f.engine("v"), 1), Err(Error::SharedId)));
    assert_eq!(f.restorable(), [1]);
}

/// Entries by their path in the snapshot, with any name and type.
struct Crafted(Vec<(&'static str, String, NodeType)>);

impl ReadSource for Crafted {
    type Open = io::Empty;
    type Iter = std::vec::IntoIter<RusticResult<ReadSourceEntry<io::Empty>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let uid = Some(rustix::process::getuid().as_raw());
        let gid = Some(rustix::process::getgid().as_raw());
        let entry = |(path, name, kind): &(&str, String, NodeType)| {
            let node = Node::new_node(
                name.as_ref(),
                kind.clone(),
                Metadata {
                    uid,
                    gid,
                    ..Default::default()
                },
            );
            Ok(ReadSourceEntry {
                path: path.into(),
                node,
                open: Some(io::empty()),
            })
        };
        Vec::from_iter(self.0.iter().map(entry)).into_iter()
    }
}

#[test]
fn a_crafted_backup_writes_nothing_outside_its_directory() {
    let f = Fixture::new();
    let engine = f.engine("v");
    engine.initialize().unwrap();
    let file = |path, name: &str| (path, name.to_owned(), NodeType::File);
    let dir = |name: &str| ("data/d", name.to_owned(), NodeType::Dir);
    let link = |target: &str| ("data/l", "l".to_owned(), NodeType::from_link(target.as_ref()));
    for entries in [
        vec![file("data/f", "../escaped")],
        vec![file("data/f", f.path("escaped").to_str().unwrap())],
        vec![dir(".."), file("data/d/f", "escaped")],
        vec![link(".."), file("data/f", "l/escaped")],
        vec![link(".."), dir("l"), file("data/d/f", "escaped")],
        vec![link("../escaped"), file("data/f", "l")],
        vec![("data/f", "null".into(), NodeType::Chardev { device: 259 })],
    ] {
        let repository = engine.repository().unwrap().to_indexed_ids().unwrap();
        repository
            .archive(
                &Default::default(),
                &Crafted(entries),
                Default::default(),
                &[ROOT.into()],
            )
            .unwrap();
        let (path, content) = engine.backend.withheld.lock().take().unwrap();
        engine.backend.store.write(&path, content).unwrap();
        let result = f
            .engine("new")
            .restore_into(None, TempDir::new_in(&f.tree).unwrap().path());
        assert!(
            matches!(
                result,
                Err(Error::InvalidEntry(_) | Error::File { action: "create", .. })
            ),
            "{result:?}"
        );
        assert!(!f.path("escaped").exists());
    }
}

#[test]
fn a_later_namespace_neither_restores_nor_expires_the_backups_of_an_earlier_one() {
    let mut f = Fixture::new();
    for at in [1, 2] {
        f.save(&f.engine("v"), at).unwrap();
    }
    let earlier = f.engine("v").backups().unwrap().0;

    // The later namespace even has the earlier one's volume, which was retained.
    f.grant.owner = Some(owner("second", &[]));
    let engine = f.engine("v");
    assert!(engine.inspect().unwrap().0.found.is_empty());
    for selection in [Selection::Latest, Selection::Id(earlier[1].id.clone())] {
        engine.choose(&selection).unwrap_err();
    }
    for at in [3, 4, 5] {
        f.save(&engine, at).unwrap();
    }

    f.grant.owner = Some(owner("second", &["first"]));
    let times = f
        .engine("v")
        .backups()
        .unwrap()
        .0
        .into_iter()
        .map(|backup| backup.time);
    assert_eq!(Vec::from_iter(times), [1, 2, 4, 5].map(hour));
}

#[test]
fn an_unused_volume_waits_for_the_backups_of_a_namespace_that_a_restore_has_removed() {
    let mut f = Fixture::new();
    let bound = |revision| {
        Some(skiff_protocol::volume::Succession {
            cluster: Id(1),
            revision,
        })
    };
    f.status.succession = bound(15);
    f.save(&f.engine("forgotten"), 1).unwrap();

    f.grant.owner = Some(owner("second", &[]));
    f.status.succession = bound(30);
    f.status.is_unused = true;
    assert!(f.engine("v").inspect().unwrap().0.found.is_empty());
    f.status.gaps = vec![skiff_protocol::volume::Gap { after: 10, until: 20 }];
    assert_eq!(f.engine("v").inspect().unwrap().0.found.len(), 1);
    f.engine("v").choose(&Selection::Latest).unwrap_err();
}
