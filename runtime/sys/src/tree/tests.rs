use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::{PermissionsExt, symlink},
};

use rustix::{
    mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount_bind, unmount},
    thread::{CapabilitySet, CapabilitySets, UnshareFlags},
};

use super::*;

/// Creates a file and its parent directories.
fn create(path: &Path) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, "data").unwrap();
}

/// Gives the calling thread a private mount namespace, or reports the test as skipped.
fn enter_mount_namespace() -> bool {
    if !rustix::process::geteuid().is_root() {
        skiff_test_skip::unmet("mounting needs root");
        return false;
    }
    // SAFETY: only unsharing the descriptor table can invalidate descriptors, and that is not requested.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
    rustix::mount::mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
    true
}

#[test]
fn trees_files_and_missing_paths_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    for file in ["tree/a/b/c", "tree/a/d", "tree/e", "file"] {
        create(&dir.path().join(file));
    }
    create(&dir.path().join("tree").join(OsStr::from_bytes(b"\xff\n/\xfe")));
    for name in ["tree/", "file", "missing", "missing/below"] {
        remove(dir.path().join(name)).unwrap();
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn a_path_that_ends_in_dot_dot_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a/b/file");
    create(&file);
    let error = remove(dir.path().join("a/b/..")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(file.exists());
}

#[test]
fn symlinks_are_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    create(&at("outside/file"));
    create(&at("tree/file"));
    for (target, link) in [
        ("outside", "tree/directory"),
        ("tree/loop", "tree/loop"),
        ("missing", "tree/dangling"),
        ("outside", "link"),
    ] {
        symlink(at(target), at(link)).unwrap();
    }
    remove(at("tree")).unwrap();
    remove(at("link/")).unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    assert!(at("outside/file").exists());
}

#[test]
fn a_tree_deeper_than_path_max_and_the_usual_descriptor_limit_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut current = rustix::fs::open(dir.path(), flags, Mode::empty()).unwrap();
    for _ in 0..3000 {
        rustix::fs::mkdirat(&current, "deep", Mode::RWXU).unwrap();
        current = rustix::fs::openat(&current, "deep", flags, Mode::empty()).unwrap();
    }
    drop(current);
    let top = dir.path().join("deep");
    // A recursive walk would overflow this stack.
    let thread = std::thread::Builder::new().stack_size(64 << 10);
    thread.spawn(|| remove(top)).unwrap().join().unwrap().unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn the_owner_removes_directories_of_any_mode_without_capabilities() {
    let dir = tempfile::tempdir().unwrap();
    let tree = dir.path().join("tree");
    for mode in [0o000, 0o100, 0o300, 0o400, 0o555, 0o600] {
        let outer = tree.join(format!("{mode:o}"));
        create(&outer.join("inner/file"));
        for path in [outer.join("inner"), outer] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
    }
    // Capabilities belong to the thread.
    let sets = CapabilitySets {
        effective: CapabilitySet::empty(),
        ..rustix::thread::capabilities(None).unwrap()
    };
    rustix::thread::set_capabilities(None, sets).unwrap();
    remove(&tree).unwrap();
    assert!(!tree.exists());
}

#[test]
fn mount_points_keep_their_contents_and_everything_else_is_removed() {
    if !enter_mount_namespace() {
        return;
    }
    for (kind, target, content) in [
        ("directory", "tree/a/target", "tree/a/target/file"),
        ("directory", "tree", "tree/file"),
        ("file", "tree/a/target", "tree/a/target"),
        ("tmpfs", "tree/a/target", "tree/a/target/file"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let others = ["tree/a/before", "tree/a/z/after", "tree/b/file"];
        others.iter().for_each(|name| create(&at(name)));
        create(&at("volume/file"));
        create(&at(content));
        // Not even the mode of a mounted directory may change.
        fs::set_permissions(at("volume"), fs::Permissions::from_mode(0o500)).unwrap();
        match kind {
            "directory" => mount_bind(at("volume"), at(target)).unwrap(),
            "file" => mount_bind(at("volume/file"), at(target)).unwrap(),
            _ => rustix::mount::mount("tmpfs", at(target), "tmpfs", MountFlags::empty(), None).unwrap(),
        }
        fs::write(at(content), "mounted").unwrap();

        let error = remove(at("tree")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ResourceBusy, "{kind}: {error}");
        assert!(
            error.to_string().contains(&format!("{:?}", at(target))),
            "{error}"
        );
        assert_eq!(fs::read_to_string(at(content)).unwrap(), "mounted");
        assert!(others.iter().all(|name| !at(name).exists()), "{kind}");
        assert_eq!(
            fs::metadata(at("volume")).unwrap().permissions().mode() & 0o777,
            0o500
        );

        unmount(at(target), UnmountFlags::DETACH).unwrap();
        remove(at("tree")).unwrap();
        assert!(!at("tree").exists() && at("volume/file").exists());
    }
}
