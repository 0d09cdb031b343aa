//! Tests that skiff and GNU tar read each other's archives.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    },
    path::Path,
    process::Command,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::fs::{FileType, readlinkat};
use skiff_support::chain;
use tar::{Builder, Header};
use tempfile::TempDir;

use crate::{
    local::{Info, Store, Volume, tests::filled},
    walk::{Entry, walk},
};

/// A script that prints the metadata and contents that every format keeps.
const BASICS: &str =
    "find . -printf '%p %M %U:%G %n %l %Ts\\n' | sort; find . -type f -exec cksum {} + | sort";
const EXTRAS: &str =
    "find . -printf '%p %T@\\n' | sort; find . -print0 | sort -z | xargs -0 getfattr -hd -m - -e hex";

fn shell(dir: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(dir)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{script}: {errors}");
    output.stdout
}

fn fixture() -> (TempDir, Store, Volume) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store {
        data_dir: dir.path().into(),
        run_dir: dir.path().join("run"),
    };
    let volume = store.create("pvc-1", &Info::default()).unwrap();
    let sparse = File::create(volume.path().join("sparse")).unwrap();
    (1..60).for_each(|index| sparse.write_all_at(b"data", index << 16).unwrap());
    shell(
        &volume.path(),
        r#"long=$(printf 'a\n\377%0120d' 0); mkdir dir; echo 1 | tee file dir/plain >"$long"
        truncate -s 1M hole "$long"; ln "$long" hard; ln -s "$long" soft; mknod whiteout c 0 0; mkfifo fifo; ln fifo fifo2
        setfattr -n 'user.a=%3D' -v 0x0a0a00ff file sparse .; setfattr -n user.empty dir
        setfacl -m u:54321:rw,m::r file; setfacl -dm g:54321:rx dir; touch -hd @-1.25 soft hole
        if [ "$(id -u)" = 0 ]; then
            chown 3000000:10 file; setfattr -n security.capability -v 0x01000002000400$(printf %026d 0) file
        fi"#,
    );
    (dir, store, volume)
}

#[track_caller]
fn assert_same(volume: &Volume, copy: &Path, scripts: &[&str]) {
    for script in scripts {
        let [expected, found] =
            [&volume.path(), copy].map(|dir| shell(dir, script).escape_ascii().to_string());
        assert_eq!(found, expected);
    }
}

fn has_holes(dir: &Path) -> bool {
    ["sparse", "hole", "hard"]
        .iter()
        .all(|name| dir.join(name).metadata().unwrap().blocks() < 600)
}

#[test]
fn skiff_and_gnu_tar_restore_everything_from_an_export() {
    let (dir, store, volume) = fixture();
    let mut bytes = Vec::new();
    assert!(store.export(&volume, &mut bytes).unwrap().warnings.is_empty());
    fs::write(dir.path().join("a.tar"), &bytes).unwrap();
    shell(
        dir.path(),
        "mkdir out; tar -xpf a.tar -C out --xattrs --xattrs-include='*' --warning=no-timestamp",
    );
    for copy in [
        store.import("pvc-2", &bytes[..], true).unwrap().path(),
        dir.path().join("out"),
    ] {
        assert_same(&volume, &copy, &[BASICS, EXTRAS]);
        assert!(has_holes(&copy));
    }
}

#[test]
fn every_format_of_gnu_tar_is_imported() {
    let (_dir, store, volume) = fixture();
    for (options, extras) in [
        ("--format=gnu", "true"),
        ("--xattrs --sparse-version=0.0", EXTRAS),
        ("--xattrs --sparse-version=0.1", EXTRAS),
        ("--xattrs --acls", EXTRAS),
        ("--acls", "getfacl -n file dir dir/plain"),
    ] {
        // GNU tar stores a second name of a FIFO as another FIFO.
        let bytes = shell(
            &volume.path(),
            &format!("rm -f fifo2 whiteout; tar -cS {options} ."),
        );
        let copy = store.import("pvc-2", &bytes[..], true).unwrap().path();
        assert_same(&volume, &copy, &[BASICS, extras]);
        assert!(has_holes(&copy), "{options}");
    }
}

#[test]
fn a_device_0_0_that_no_export_has_marked_is_refused() {
    let (_dir, store, volume) = fixture();
    let before = shell(&volume.path(), BASICS);
    let bytes = shell(&volume.path(), "tar -c whiteout");
    let error = chain(&store.import("pvc-1", &bytes[..], true).unwrap_err());
    assert!(error.contains("devices"), "{error}");
    assert_eq!(shell(&volume.path(), BASICS), before);
}

/// Release 0.2.0 used the writer and the reader of the `tar` crate.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "it stands for the reader of that release"
)]
fn archives_pass_to_and_from_release_0_2_0() {
    let (dir, store, volume) = fixture();
    shell(&volume.path(), "rm fifo* hard whiteout; touch -h soft hole");
    let mut builder = Builder::new(Vec::new());
    builder.sparse(false);
    builder.follow_symlinks(false);
    builder.append_dir_all(".", volume.path()).unwrap();
    let copy = store
        .import("pvc-2", &builder.into_inner().unwrap()[..], true)
        .unwrap();
    assert_same(&volume, &copy.path(), &[BASICS]);

    let mut bytes = Vec::new();
    let out = dir.path().join("out");
    store.export(&volume, &mut bytes).unwrap();
    tar::Archive::new(&bytes[..]).unpack(&out).unwrap();
    assert_same(&volume, &out, &["cksum a* file hole soft sparse"]);
}

#[test]
fn a_terabyte_of_holes_is_never_expanded() {
    let (_dir, store, volume) = fixture();
    shell(&volume.path(), "truncate -s 1T hole; echo end >>hole");
    let mut bytes = vec![0; 1 << 20];
    store.export(&volume, &mut bytes[..]).unwrap();
    let copy = store.import("pvc-2", &bytes[..], true).unwrap().path();
    assert_same(&volume, &copy, &["stat -c '%s %b' hole; tail -c 9 hole"]);
}

/// Describes every entry of a tree, however deep it is.
fn describe(dir: &Path) -> Vec<String> {
    let root = Entry::root(dir).unwrap();
    let describe = |entry: Entry| {
        let content = match entry.kind() {
            FileType::RegularFile => fs::read(entry.pinned()).unwrap(),
            FileType::Symlink => readlinkat(&entry.fd, "", Vec::new()).unwrap().into_bytes(),
            _ => Vec::new(),
        };
        let stat = entry.stat;
        let attributes = (stat.st_mode, stat.st_nlink, stat.st_mtime, stat.st_mtime_nsec);
        format!("{} {:?} {attributes:?} {content:?}", entry.depth, entry.name())
    };
    let entries = [Entry::root(dir)].into_iter().chain(walk(&root).unwrap());
    entries.map(|entry| describe(entry.unwrap())).collect()
}

/// Fills `root` with `depth` nested directories. They and the entries beside them have random names.
fn grow(root: &Path, depth: usize, longest_name: usize, random: &mut StdRng) {
    let first = root.join("first");
    fs::write(&first, "linked").unwrap();
    let mut dir = Entry::root(root).unwrap();
    for _ in 0..depth {
        let mut path = |last: u8| {
            let length = random.random_range(0..longest_name);
            let mut name =
                Vec::from_iter((0..length).map(|_| b"..\n\xff\xc3 a\\"[random.random_range(0..8)]));
            name.push(last);
            dir.pinned().join(OsStr::from_bytes(&name))
        };
        let [child, file, link, soft] = b"dfls".map(&mut path);
        fs::write(&file, file.file_name().unwrap().as_bytes()).unwrap();
        fs::hard_link(&first, link).unwrap();
        symlink(format!("{}x//", "./".repeat(random.random_range(0..100))), soft).unwrap();
        fs::create_dir(&child).unwrap();
        fs::set_permissions(
            &child,
            Permissions::from_mode(0o700 | random.random_range(0..0o100)),
        )
        .unwrap();
        dir = Entry::root(&child).unwrap();
    }
    fs::write(dir.pinned().join("last"), "deep").unwrap();
    fs::hard_link(dir.pinned().join("last"), root.join("zz")).unwrap();
}

#[test]
fn trees_of_any_depth_and_names_come_back_exactly_from_an_archive_of_linear_size() {
    for (seed, depth, longest_name) in [(1, 80, 255), (2, 150, 120), (3, 2100, 1)] {
        let (dir, store, volume) = filled();
        grow(
            &volume.path(),
            depth,
            longest_name,
            &mut StdRng::seed_from_u64(seed),
        );
        let mut bytes = Vec::new();
        assert!(store.export(&volume, &mut bytes).unwrap().warnings.is_empty());
        let copy = store.import("pvc-2", &bytes[..], true).unwrap();
        let expected = describe(&volume.path());
        assert_eq!(expected.len(), 4 * depth + 5);
        assert!(describe(&copy.path()) == expected, "seed {seed}");
        assert!(bytes.len() < expected.len() * 8192, "seed {seed}");
        if seed == 1 {
            fs::write(dir.path().join("a.tar"), &bytes).unwrap();
            let found = shell(dir.path(), "mkdir out; tar -xf a.tar -C out; cat out/zz");
            assert_eq!(found, b"deep");
        }
        skiff_sys::tree::remove(&store.data_dir).unwrap();
    }
}

#[test]
fn the_place_of_a_directory_leads_nowhere_outside_the_volume() {
    let (dir, store, _) = filled();
    for (place, expected) in [
        ("../x", "contains `..`"),
        ("link/x", "through a symlink"),
        ("link", "exists"),
    ] {
        let mut builder = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_metadata(&store.data_dir.metadata().unwrap());
        header.set_size(0);
        header.set_entry_type(tar::EntryType::Symlink);
        builder
            .append_link(&mut header.clone(), "link", dir.path())
            .unwrap();
        let comment = [super::pax::PLACE, place.as_bytes()].concat();
        builder
            .append_pax_extensions([("comment", &comment[..])])
            .unwrap();
        header.set_entry_type(tar::EntryType::Directory);
        builder.append_data(&mut header, "deep", &b""[..]).unwrap();
        let bytes = builder.into_inner().unwrap();
        let error = chain(&store.import("pvc-2", &bytes[..], true).unwrap_err());
        assert!(error.contains(expected), "{place}: {error}");
        assert!(!dir.path().join("x").exists());
    }
}

#[test]
fn records_that_cannot_be_honoured_are_refused() {
    let (_dir, store, _) = fixture();
    let map = |map| vec![("GNU.sparse.size", "9"), ("GNU.sparse.map", map)];
    for (records, expected) in [
        (vec![("GNU.sparse.major", "2")], "sparse file"),
        (map("0,3"), "sparse file"),
        (map("8,4"), "sparse file"),
        (map("2,2,3,2"), "sparse file"),
        (map("18446744073709551615,4"), "sparse file"),
        (vec![("size", "18446744073709551615")], "truncated"),
        (vec![("mtime", "soon")], "pax header"),
        (
            vec![("GNU.sparse.name", "../a"), map("")[0], map("0,4")[1]],
            "contains `..`",
        ),
        (
            vec![("SCHILY.acl.access", "user:alice:r--")],
            "names instead of IDs",
        ),
        (vec![("SCHILY.xattr.system.unknown", "1")], "system.unknown"),
    ] {
        let mut builder = Builder::new(Vec::new());
        let mut header = Header::new_ustar();
        builder
            .append_pax_extensions(records.iter().map(|(key, value)| (*key, value.as_bytes())))
            .unwrap();
        header.set_metadata(&store.data_dir.metadata().unwrap());
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(4);
        builder.append_data(&mut header, "file", &b"data"[..]).unwrap();
        let bytes = builder.into_inner().unwrap();
        let error = chain(&store.import("pvc-2", &bytes[..], true).unwrap_err());
        assert!(error.contains(expected), "{records:?}: {error}");
        assert_eq!(
            store.import_without_xattrs("pvc-2", &bytes[..], true).is_ok(),
            error.contains("--no-xattrs")
        );
    }
}

#[test]
fn an_incomplete_export_is_refused_by_an_import_and_restored_with_a_warning() {
    let (_dir, store, volume) = filled();
    let mut bytes = Vec::new();
    store.export_in_place(&volume).write_entries(&mut bytes).unwrap();
    let mut builder = Builder::new(bytes);
    let mut header = Header::new_gnu();
    header.set_metadata(&volume.path().metadata().unwrap());
    header.set_size(0);
    let comment = [("comment", super::pax::INCOMPLETE)];
    builder.append_pax_extensions(comment).unwrap();
    builder.append_data(&mut header, ".", &b""[..]).unwrap();
    let bytes = builder.into_inner().unwrap();

    let error = chain(&store.import(&volume.name, &bytes[..], true).unwrap_err());
    assert!(error.contains("has left out data"), "{error}");
    let lineage = volume.lineage().unwrap().unwrap();
    let info = volume.info().unwrap();
    skiff_sys::tree::remove(volume.dir()).unwrap();
    let mut warnings = Vec::new();
    let warn = |text| warnings.push(text);
    store
        .restore(&volume.name, &info, Default::default(), &bytes[..], warn)
        .unwrap();
    assert!(warnings.concat().contains("has left out data"), "{warnings:?}");
    assert!(!volume.lineage().unwrap().unwrap().covers(&lineage));
}
