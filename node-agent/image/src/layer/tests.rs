use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};

use proptest::prelude::*;

use super::*;
use crate::testing;

/// Owners are those of the tests' own user, so that no root is needed.
const OPTIONS: Options = Options {
    user_xattr: true,
    squash_owners: true,
};

struct Layer(tar::Builder<Vec<u8>>);

impl Layer {
    fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    fn add(self, path: &str, kind: EntryType, link: &str, data: &[u8]) -> Self {
        self.entry(tar::Header::new_gnu(), path, kind, link, data)
    }

    fn device(self, path: &str, (major, minor): (u32, u32)) -> Self {
        let mut header = tar::Header::new_gnu();
        header.set_device_major(major).unwrap();
        header.set_device_minor(minor).unwrap();
        self.entry(header, path, EntryType::Char, "", b"")
    }

    fn entry(
        mut self,
        mut header: tar::Header,
        path: &str,
        kind: EntryType,
        link: &str,
        data: &[u8],
    ) -> Self {
        // Written as bytes: the builder would refuse what a hostile archive may hold.
        header.as_gnu_mut().unwrap().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_gnu_mut().unwrap().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(if kind == EntryType::Directory {
            0o755
        } else {
            0o640
        });
        header.set_size(data.len() as u64);
        header.set_uid(nix::unistd::getuid().as_raw().into());
        header.set_gid(nix::unistd::getgid().as_raw().into());
        header.set_mtime(1_000_000_000);
        header.set_cksum();
        self.0.append(&header, data).unwrap();
        self
    }

    fn file(self, path: &str, data: &str) -> Self {
        self.add(path, EntryType::Regular, "", data.as_bytes())
    }

    fn bytes(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }
}

fn unpack_to(layer: Layer) -> (tempfile::TempDir, io::Result<String>) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("layer")).unwrap();
    std::fs::write(dir.path().join("outside"), "safe").unwrap();
    let result = unpack(
        io::Cursor::new(layer.bytes()),
        &dir.path().join("layer"),
        OPTIONS,
        |_| {},
    );
    (dir, result)
}

#[test]
fn files_links_times_and_modes_come_out_as_they_went_in() {
    let layer = Layer::new()
        .add("etc/", EntryType::Directory, "", b"")
        .file("etc/motd", "hello")
        .add("etc/motd2", EntryType::Link, "etc/motd", b"")
        .add("motd", EntryType::Symlink, "/etc/motd", b"")
        .file("deep/er/file", "x");
    let (dir, result) = unpack_to(layer);
    result.unwrap();
    let at = |p: &str| dir.path().join("layer").join(p);
    assert_eq!(std::fs::read_to_string(at("etc/motd")).unwrap(), "hello");
    assert_eq!(
        std::fs::metadata(at("etc/motd")).unwrap().ino(),
        std::fs::metadata(at("etc/motd2")).unwrap().ino()
    );
    assert_eq!(std::fs::read_link(at("motd")).unwrap(), Path::new("/etc/motd"));
    assert_eq!(
        std::fs::metadata(at("etc/motd")).unwrap().permissions().mode() & 0o777,
        0o640
    );
    assert_eq!(std::fs::metadata(at("etc")).unwrap().mtime(), 1_000_000_000);
    assert_eq!(std::fs::read_to_string(at("deep/er/file")).unwrap(), "x");
}

#[test]
fn nothing_reaches_outside_of_the_layer() {
    for layer in [
        Layer::new()
            .add("up", EntryType::Symlink, "..", b"")
            .file("up/outside", "broken"),
        Layer::new()
            .add("up", EntryType::Symlink, "/..", b"")
            .file("up/../outside", "broken"),
        Layer::new().file("../outside", "broken"),
        Layer::new()
            .add("x", EntryType::Link, "../outside", b"")
            .file("x", "broken"),
        Layer::new()
            .add("outside", EntryType::Symlink, "../outside", b"")
            .file("outside", "broken"),
    ] {
        let (dir, _) = unpack_to(layer);
        assert_eq!(
            std::fs::read_to_string(dir.path().join("outside")).unwrap(),
            "safe"
        );
    }
}

#[test]
fn a_later_entry_replaces_an_earlier_one() {
    let layer = Layer::new()
        .file("a", "one")
        .file("a", "two")
        .add("b", EntryType::Symlink, "a", b"")
        .file("b", "three")
        .add("d", EntryType::Directory, "", b"")
        .file("d/x", "kept")
        .add("d", EntryType::Directory, "", b"");
    let (dir, result) = unpack_to(layer);
    result.unwrap();
    let read = |p: &str| std::fs::read_to_string(dir.path().join("layer").join(p)).unwrap();
    assert_eq!(
        (read("a"), read("b"), read("d/x")),
        ("two".into(), "three".into(), "kept".into())
    );
}

#[test]
fn whiteouts_become_what_an_overlay_mount_understands() {
    let layer = Layer::new().file("d/.wh.gone", "").file("d/.wh..wh..opq", "");
    let (dir, result) = unpack_to(layer);
    if !nix::unistd::getuid().is_root() {
        return skiff_test_skip::unmet("making a whiteout device needs root or a user namespace");
    }
    result.unwrap();
    let gone = std::fs::symlink_metadata(dir.path().join("layer/d/gone")).unwrap();
    assert!(gone.file_type().is_char_device());
    assert_eq!(gone.rdev(), 0);
    let mut value = [0; 8];
    let path = dir.path().join("layer/d");
    assert_eq!(
        rustix::fs::getxattr(&path, "user.overlay.opaque", &mut value).unwrap(),
        1
    );
}

#[test]
fn devices_are_made_and_not_opened() {
    if !nix::unistd::getuid().is_root() {
        return skiff_test_skip::unmet("making a device needs root");
    }
    let mut layer = Layer::new();
    let attribute = [("SCHILY.xattr.user.a", &b"b"[..])];
    layer.0.append_pax_extensions(attribute).unwrap();
    // No driver with this major number has this minor: opening it fails with a distinct error.
    let (dir, result) = unpack_to(layer.device("device", (10, 0xf_ffff)));
    result.unwrap();
    let made = std::fs::symlink_metadata(dir.path().join("layer/device")).unwrap();
    assert!(made.file_type().is_char_device());
}

#[test]
fn the_digest_is_of_the_uncompressed_bytes_whatever_the_compression() {
    use std::io::Write;
    let plain = Layer::new().file("a", "hello").bytes();
    let expected = crate::manifest::sha256(&plain);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).unwrap();
    let zstd = zstd::encode_all(&plain[..], 1).unwrap();
    for compressed in [plain.clone(), gzip.finish().unwrap(), zstd] {
        let dir = tempfile::tempdir().unwrap();
        let digest = unpack(io::Cursor::new(compressed), dir.path(), OPTIONS, |_| {}).unwrap();
        assert_eq!(digest, expected);
    }
}

proptest! {
    #[test]
    fn broken_bytes_are_an_error_and_never_a_panic(flips in prop::collection::vec((0_usize..2048, any::<u8>()), 1..20)) {
        let mut bytes = Layer::new().file("a", "hello").add("l", EntryType::Symlink, "a", b"").bytes();
        let length = bytes.len();
        for (at, value) in flips {
            bytes[at % length] = value;
        }
        let dir = tempfile::tempdir().unwrap();
        let _ = unpack(io::Cursor::new(bytes), dir.path(), OPTIONS, |_| {});
    }
}

#[test]
fn binary_attributes_do_not_hide_the_pax_records_after_them() {
    let long = format!("{}\n\nname", "x".repeat(150));
    let value = b"\x01\n\n13 path=evil\n\xff";
    let mut layer = Layer::new();
    let records = [
        ("SCHILY.xattr.user.binary", &value[..]),
        ("SCHILY.xattr.user.empty", b""),
        ("SCHILY.xattr.com.apple.provenance", b"unknown to Linux"),
        ("SCHILY.xattr.user.huge", &[1; 70_000]),
        ("mtime", b"1234.5"),
        ("path", long.as_bytes()),
    ];
    layer.0.append_pax_extensions(records).unwrap();
    let (dir, result) = unpack_to(layer.file("short", "content"));
    result.unwrap();
    let file = dir.path().join("layer").join(long);
    assert_eq!(std::fs::read(&file).unwrap(), b"content");
    let metadata = file.metadata().unwrap();
    assert_eq!((metadata.mtime(), metadata.mtime_nsec()), (1234, 500_000_000));
    let xattrs = crate::stack::Attributes::read(&file).unwrap().xattrs;
    assert_eq!(xattrs[&b"user.binary"[..]], value);
    assert_eq!(xattrs[&b"user.empty"[..]], b"");
}

#[test]
fn sparse_files_and_long_names_of_gnu_tar_are_read_in_every_format() {
    use std::os::unix::fs::FileExt;
    let source = tempfile::tempdir().unwrap();
    let name = "n".repeat(120);
    let file = std::fs::File::create(source.path().join(&name)).unwrap();
    // More extents than one GNU header holds.
    for extent in 1..40 {
        file.write_all_at(b"data", extent << 14).unwrap();
    }
    file.set_len(1 << 20).unwrap();
    std::os::unix::fs::symlink(&name, source.path().join("link")).unwrap();
    let content = std::fs::read(source.path().join(&name)).unwrap();
    for format in [
        "--format=gnu",
        "--format=posix --sparse-version=0.0",
        "--format=posix --sparse-version=0.1",
        "--format=posix --sparse-version=1.0",
    ] {
        let mut tar = std::process::Command::new("tar");
        tar.args(format.split(' ')).args(["--sparse", "-cf-", "-C"]);
        let archive = testing::run(tar.arg(source.path()).args([&name, "link"]));
        let dir = tempfile::tempdir().unwrap();
        unpack(&archive[..], dir.path(), OPTIONS, |_| {}).unwrap();
        assert!(
            std::fs::read(dir.path().join("link")).unwrap() == content,
            "{format}"
        );
    }
}

#[test]
fn a_layer_may_end_after_its_last_content_but_not_within_it() {
    let bytes = Layer::new().file("a/../b", "hello").bytes();
    for (length, is_whole) in [(517, true), (1024, true), (516, false), (100, false)] {
        let dir = tempfile::tempdir().unwrap();
        let result = unpack(&bytes[..length], dir.path(), OPTIONS, |_| {});
        assert_eq!(result.is_ok(), is_whole, "{length}: {result:?}");
        assert!(!is_whole || dir.path().join("b").is_file());
    }
}

#[test]
fn an_unmapped_id_becomes_nobody_or_root() {
    let within = |limit| move |id| if id < limit { Ok(()) } else { Err(Errno::INVAL) };
    assert_eq!(set_existing_id(1000, within(65537)), Ok(1000));
    assert_eq!(set_existing_id(400_123, within(65537)), Ok(65534));
    assert_eq!(set_existing_id(1 << 40, within(65537)), Ok(65534));
    assert_eq!(set_existing_id(400_123, within(1000)), Ok(0));
}
