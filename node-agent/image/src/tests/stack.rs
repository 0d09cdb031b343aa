//! Root filesystems of layer stacks, mounted and copied, against what umoci unpacks.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
};

use nix::mount::{MsFlags, mount, umount};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tar::EntryType;

use crate::{
    Config, Image, ImageStore, Progress,
    index::Index,
    stack::Attributes,
    testing::{self, Blobs, Entry, entry, layer},
};

const SEEDS: u64 = 60;
const OPAQUE: &str = ".wh..wh..opq";

/// Imports the layers through the layout `dir/layout`.
fn import(store: &ImageStore, dir: &Path, layers: &[Vec<Entry>]) -> Image {
    let mut blobs = Blobs::default();
    let top = blobs.image(
        "sh",
        &layers.iter().map(|entries| layer(entries)).collect::<Vec<_>>(),
    );
    let layout = dir.join("layout");
    let progress = Progress::default();
    blobs.write_layout(&layout, &top);
    let archive = crate::Archive::open(&layout, None, Some("r.test/app:v1"), dir, &progress).unwrap();
    store
        .unpack(&archive, &progress)
        .unwrap()
        .commit(&[])
        .unwrap()
        .remove(0)
}

/// Which paths exist, and whether each is a directory.
#[derive(Clone, Default)]
struct Model(BTreeMap<PathBuf, bool>);

impl Model {
    /// Applies an entry. Returns false for one below a file or symlink, or a whiteout of nothing: there
    /// containerd and umoci differ.
    fn apply(&mut self, entry: &Entry) -> bool {
        let path = Path::new(&entry.path);
        let parent = path.parent().unwrap();
        let name = path.file_name().unwrap().to_str().unwrap();
        if parent.ancestors().any(|above| self.0.get(above) == Some(&false)) {
            return false;
        }
        if let Some(hidden) = name.strip_prefix(".wh.") {
            let target = if name == OPAQUE {
                parent.to_owned()
            } else {
                parent.join(hidden)
            };
            let exists = self.0.contains_key(&target);
            self.0
                .retain(|path, _| !path.starts_with(&target) || name == OPAQUE && *path == target);
            return exists;
        }
        if !entry.kind.is_dir() {
            self.0.retain(|other, _| !other.starts_with(path));
        }
        self.0
            .extend(parent.ancestors().map(|above| (above.to_owned(), true)));
        self.0.insert(path.to_owned(), entry.kind.is_dir());
        true
    }
}

fn random_path(random: &mut StdRng) -> String {
    let names = (0..random.random_range(1..=3)).map(|_| *["a", "b", "c"].choose(random).unwrap());
    names.collect::<Vec<_>>().join("/")
}

fn random_entry(random: &mut StdRng, earlier: &[Entry]) -> Entry {
    let mut new = entry(&random_path(random), "x".repeat(random.random_range(1..600)));
    new.owner = (random.random_range(0..3), random.random_range(0..3) * 1000);
    new.mode = *[0o755, 0o700, 0o1777, 0o4750].choose(random).unwrap();
    let last_file = earlier.last().filter(|last| {
        let is_apart = !last.path.starts_with(&new.path) && !last.path.contains(".wh.");
        last.kind.is_file() && is_apart
    });
    match (random.random_range(0..10), last_file) {
        (0..3, _) => (new.kind, new.data) = (EntryType::Directory, Vec::new()),
        (3, _) => (new.kind, new.data) = (EntryType::Symlink, random_path(random).into()),
        (4, _) => (new.kind, new.data) = (EntryType::Fifo, Vec::new()),
        (5, Some(file)) => (new.kind, new.data) = (EntryType::Link, file.path.clone().into()),
        _ => {}
    }
    // The capabilities 1 and 3 make a newline.
    let capabilities = [0x0200_0001_u32, 0x0a, 0, 0, 0].map(u32::to_le_bytes).concat();
    new.xattr = match (new.kind, random.random_range(0..4)) {
        (EntryType::Regular, 0) => Some(("security.capability", capabilities)),
        (EntryType::Regular | EntryType::Directory, 1) => {
            Some(("user.test", vec![b'\n', random.random(), 0]))
        }
        _ => None,
    };
    new
}

/// Whiteouts first, as image-spec recommends, and none above an earlier one.
fn random_layer(random: &mut StdRng, model: &mut Model) -> Vec<Entry> {
    let mut entries = Vec::<Entry>::new();
    for _ in 0..random.random_range(0..5) {
        let target = random_path(random);
        let whiteout = match random.random_range(0..20) {
            0 => PathBuf::from(OPAQUE),
            1..8 => Path::new(&target).join(OPAQUE),
            _ => Path::new(&target).with_file_name(format!(".wh.{}", &target[target.len() - 1..])),
        };
        let whiteout = entry(whiteout.to_str().unwrap(), "");
        let is_above = |other: &Entry| whiteout.path == OPAQUE || other.path.starts_with(&target);
        if !entries.iter().any(is_above) && model.apply(&whiteout) {
            entries.push(whiteout);
        }
    }
    for _ in 0..random.random_range(0..10) {
        let new = random_entry(random, &entries);
        let is_repeated = |other: &Entry| other.path == new.path && other.kind.is_dir() && new.kind.is_dir();
        if !entries.iter().any(is_repeated) && model.apply(&new) {
            entries.push(new);
        }
    }
    entries
}

fn random_stack(seed: u64) -> Vec<Vec<Entry>> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut model = Model::default();
    let mut layers = Vec::<Vec<Entry>>::new();
    for _ in 0..random.random_range(2..8) {
        layers.push(random_layer(&mut random, &mut model));
        let repeated = layers.choose(&mut random).unwrap().clone();
        let mut after = model.clone();
        if random.random_bool(0.5) && repeated.iter().all(|entry| after.apply(entry)) {
            model = after;
            layers.push(repeated);
        }
    }
    layers
}

/// One line per file below `root`.
fn describe(root: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            // An overlay lists the whiteouts of a directory that it does not merge, as it does under
            // containerd.
            let Ok(metadata) = path.symlink_metadata() else {
                continue;
            };
            let content = metadata
                .is_file()
                .then(|| (fs::read(&path).unwrap().len(), metadata.mtime()));
            let name = path.strip_prefix(root).unwrap();
            let link = fs::read_link(&path).ok();
            lines.push(format!(
                "{name:?} {:?} {content:?} {link:?}",
                Attributes::read(&path).unwrap()
            ));
            pending.extend(metadata.is_dir().then_some(path));
        }
    }
    lines.sort();
    lines
}

#[test]
fn random_layer_stacks_give_the_root_filesystem_that_umoci_unpacks() {
    if !nix::unistd::getuid().is_root() || Command::new("umoci").arg("--version").output().is_err() {
        return skiff_test_skip::unmet("needs root and umoci");
    }
    // Mounts and umask of this thread only.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    mount(
        None::<&str>,
        "/",
        None::<&str>,
        MsFlags::MS_PRIVATE | MsFlags::MS_REC,
        None::<&str>,
    )
    .unwrap();
    let mut repeating = 0;
    let mut inheriting = 0;
    for seed in 0..SEEDS {
        let user_xattr = seed % 2 == 0;
        let (dir, store) = testing::store(Config {
            user_xattr,
            ..Config::default()
        });
        if rustix::fs::setxattr(dir.path(), "user.test", b"", rustix::fs::XattrFlags::empty()).is_err() {
            return skiff_test_skip::unavailable("tmpfs has no user attributes before Linux 6.6");
        }
        let layers = random_stack(seed);
        let image = import(&store, dir.path(), &layers);
        repeating += u64::from(image.layers.len() < layers.len());
        inheriting += u64::from(image.layers.last().unwrap().extension().is_some());

        let [expected, mounted, copied, empty] =
            ["umoci", "mounted", "copied", "empty"].map(|name| dir.path().join(name));
        let mut umoci = Command::new("umoci");
        testing::run(
            umoci
                .args(["raw", "unpack", "--image", "layout:v1", "umoci"])
                .current_dir(&dir),
        );
        image.copy_directory(Path::new("/"), &copied).unwrap();
        fs::create_dir(&mounted)
            .and_then(|()| fs::create_dir(&empty))
            .unwrap();
        let lower: Vec<_> = image
            .layers
            .iter()
            .rev()
            .chain([&empty])
            .map(|layer| layer.to_str().unwrap())
            .collect();
        let options = format!(
            "lowerdir={}{}",
            lower.join(":"),
            if user_xattr { ",userxattr" } else { "" }
        );
        mount(
            Some("overlay"),
            &mounted,
            Some("overlay"),
            MsFlags::empty(),
            Some(options.as_str()),
        )
        .unwrap();
        let ours = describe(&mounted);
        umount(&mounted).unwrap();
        let paths: Vec<Vec<_>> = layers
            .iter()
            .map(|layer| layer.iter().map(|e| (&e.path, e.kind)).collect())
            .collect();
        assert_eq!(ours, describe(&expected), "mounted, seed {seed}: {paths:?}");
        assert_eq!(describe(&copied), ours, "copied, seed {seed}: {paths:?}");
    }
    assert!(
        repeating > SEEDS / 10 && inheriting > SEEDS / 10,
        "{repeating} {inheriting}"
    );
}

fn sticky_tmp() -> Vec<Entry> {
    vec![Entry {
        mode: 0o1777,
        ..entry("tmp/", "")
    }]
}

/// The mode of `/tmp` in the topmost layer that has it.
fn tmp_mode(image: &Image) -> u32 {
    let mut found = image
        .layers
        .iter()
        .rev()
        .filter_map(|layer| layer.join("tmp").metadata().ok());
    found.next().unwrap().mode() & 0o7777
}

#[test]
fn a_shared_layer_inherits_from_the_layers_of_each_image() {
    let (dir, store) = testing::store(Config::default());
    let shared = vec![entry("tmp/seed", "")];
    let private = vec![Entry {
        mode: 0o700,
        ..entry("tmp/", "")
    }];
    let first = import(&store, dir.path(), &[sticky_tmp(), shared.clone()]);
    let second = import(&store, dir.path(), &[private, shared]);
    assert_eq!(first.layers[1], second.layers[1]);
    assert_eq!((tmp_mode(&first), tmp_mode(&second)), (0o1777, 0o700));
    for id in [first, second].map(|image| image.id) {
        store.remove(&id).unwrap();
    }
    assert_eq!(fs::read_dir(dir.path().join("store/layers")).unwrap().count(), 0);
}

#[test]
fn an_image_recorded_by_0_1_0_loses_repeated_layers_and_inherits_when_imported_again() {
    let (dir, store) = testing::store(Config::default());
    let layers = [sticky_tmp(), vec![], vec![entry("tmp/seed", "")], vec![]];
    let image = import(&store, dir.path(), &layers);
    skiff_sys::tree::remove(&image.layers[3]).unwrap();
    Index::update(&dir.path().join("store"), |index| {
        Ok(index.images.get_mut(&image.id).unwrap().layers.pop())
    })
    .unwrap();
    assert_eq!(store.find(&image.id).unwrap().unwrap().layers, image.layers[..3]);
    assert_eq!(tmp_mode(&import(&store, dir.path(), &layers)), 0o1777);
}

#[test]
fn an_image_without_layers_has_an_empty_lower_directory() {
    let (dir, store) = testing::store(Config::default());
    let image = import(&store, dir.path(), &[]);
    assert_eq!(fs::read_dir(&image.layers[0]).unwrap().count(), 0);
}

#[test]
fn a_copied_directory_is_found_through_symlinks_that_stay_in_the_image() {
    let link = |path, target| Entry {
        kind: EntryType::Symlink,
        ..entry(path, target)
    };
    let (dir, store) = testing::store(Config::default());
    let links = vec![
        link("var/run", "../../../run"),
        link("host", "/etc"),
        link("loop", "loop"),
    ];
    let image = import(&store, dir.path(), &[vec![entry("run/file", "data")], links]);
    assert_eq!(
        image.resolve(Path::new("var/run/new/")).unwrap(),
        Path::new("/run/new")
    );
    assert!(image.resolve(Path::new("/loop")).is_err());
    let copy = |path: &str, to: &str| image.copy_directory(Path::new(path), &dir.path().join(to));
    copy("/var/run", "run").unwrap();
    assert_eq!(fs::read(dir.path().join("run/file")).unwrap(), b"data");
    copy("/host", "host").unwrap();
    assert_eq!(fs::read_dir(dir.path().join("host")).unwrap().count(), 0);
    assert_eq!(
        copy("/run/file", "file").unwrap_err().kind(),
        std::io::ErrorKind::NotADirectory
    );
}
