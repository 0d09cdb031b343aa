//! Real filesystems and user namespaces. Each test runs again in a process with a mount namespace of its own.

use std::{
    io::Write as _,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::{fs::MetadataExt as _, net::UnixStream},
    },
    process::Stdio,
};

use super::*;

const DIR_VARIABLE: &str = "SKIFF_MIRROR_TEST_DIR";
const ROLE_VARIABLE: &str = "SKIFF_MIRROR_TEST_ROLE";

/// Returns a command that runs the current test under `unshare`.
fn again(arguments: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args(arguments).arg(std::env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap()]);
    command
}

/// In the inner process, returns a directory in memory. In the outer one, runs the inner process and returns
/// `None`.
fn isolated() -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os(DIR_VARIABLE) {
        shell(dir.as_ref(), "mount -t tmpfs none .");
        return Some(dir.into());
    }
    if !rustix::process::geteuid().is_root() {
        skiff_test_skip::unmet("needs root");
        return None;
    }
    let dir = TempDir::new().unwrap();
    let output = again(&["--mount"])
        .env(DIR_VARIABLE, dir.path())
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    None
}

/// Mounts a new filesystem from the image `KIND.img`.
fn mount(dir: &Path, kind: &str) -> Option<PathBuf> {
    shell(
        dir,
        &format!("mkdir {kind}; truncate -s 320M {kind}.img; mkfs.{kind} -q {kind}.img"),
    );
    let refusal = shell(dir, &format!("mount -o loop {kind}.img {kind} 2>&1 || true"));
    if !refusal.is_empty() {
        skiff_test_skip::unavailable(refusal.trim());
    }
    refusal.is_empty().then(|| dir.join(kind))
}

#[test]
fn writes_through_a_mapping_are_seen_and_files_at_rest_are_not_read() {
    let Some(dir) = isolated() else { return };
    let writer = "import mmap, os\nm = mmap.mmap(os.open('file', os.O_RDWR), 0)\nwhile b := os.read(0, 1): m[0] = b[0]; os.write(1, b)";
    let disks = ["ext4", "xfs", "btrfs"].map(|kind| mount(&dir, kind));
    for disk in disks.iter().flatten().chain([&dir]) {
        for target in [disk, &dir] {
            let pair = Pair::within(disk, target);
            pair.write("file", 0, 2 * MIB);
            let mut child = Command::new("python3")
                .args(["-c", writer])
                .current_dir(&pair.source)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            for byte in 0..3 {
                child.stdin.as_mut().unwrap().write_all(&[byte]).unwrap();
                child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
                settle();
                pair.copy(Pass::Live).unwrap();
                pair.assert_equal();
            }
            let before = bytes_read();
            assert_eq!(pair.copy(Pass::Still).unwrap().changed_bytes, 0);
            assert_eq!(bytes_read() - before > MIB, *disk == dir, "{disk:?}");
            child.wait().unwrap();
        }
    }
}

#[test]
fn reflinks_need_no_space_and_give_exact_copies() {
    let Some(dir) = isolated() else { return };
    for disk in ["xfs", "btrfs"].into_iter().filter_map(|kind| mount(&dir, kind)) {
        (0..2).for_each(|seed| passes::run_history(&Pair::within(&disk, &disk), seed));
        let pair = Pair::within(&disk, &disk);
        shell(&pair.source, "touch in-place; chattr +C in-place || true");
        [0, 31, 70]
            .into_iter()
            .for_each(|offset| pair.write("file", offset * MIB, 8 * MIB + 1));
        let used = || {
            shell(&disk, "sync -f .; df -m --output=used . | tail -1")
                .trim()
                .parse::<u64>()
                .unwrap()
        };
        let before = used();
        pair.checkpoint("1").unwrap();
        assert!(used() < before + 8);
        for change in ["true", "fallocate -p -l 33MiB file", "truncate -s 38000001 file"] {
            shell(&pair.source, change);
            pair.write("in-place", 5, 2 * MIB);
            pair.checkpoint("2").unwrap();
            pair.assert_equal();
        }
    }
}

#[test]
fn a_label_is_true_after_a_power_cut() {
    let Some(dir) = isolated() else { return };
    let stride = if std::env::var_os("SKIFF_MIRROR_SEEDS").is_some() {
        1
    } else {
        19
    };
    for (kind, is_local) in [("ext4", false), ("xfs", true)] {
        let Some(disk) = mount(&dir, kind) else { continue };
        let mut pair = Pair::within(&dir, &disk);
        let [old, new] = pair.two_versions();
        for point in (0..).step_by(stride) {
            pair.source = old.clone();
            pair.send(Some("old")).unwrap();
            pair.assert_equal();
            pair.source = new.clone();
            let done = killed_at(point, || {
                if is_local {
                    pair.checkpoint("new")
                } else {
                    pair.send(Some("new"))
                }
                .unwrap()
            });
            // With `-f`, the metadata reaches the disk without the data.
            let flag = ["", "-f"][point as usize % 2];
            shell(
                &dir,
                &format!(
                    "xfs_io -x -c 'shutdown {flag}' {kind}; umount {kind}; mount -o loop {kind}.img {kind}"
                ),
            );
            match pair.label() {
                Some(label) => pair.assert_holds(&snapshot(&old.with_file_name(label))),
                None => assert!(is_local),
            }
            if done.is_some() {
                assert_eq!(pair.label().unwrap(), "new");
                break;
            }
        }
    }
}

#[test]
fn a_full_disk_at_any_point_leaves_the_old_or_the_new_tree() {
    let Some(dir) = isolated() else { return };
    shell(
        &dir,
        "mkdir small; mount -t tmpfs -o size=1m,nr_inodes=100 none small",
    );
    let mut pair = Pair::within(&dir, &dir.join("small"));
    let [old, new] = pair.two_versions();
    let filler = dir.join("small/filler");
    for point in 0.. {
        pair.source = old.clone();
        pair.send(Some("old")).unwrap();
        pair.source = new.clone();
        let mut points = 0..;
        let path = filler.clone();
        let fill = move || points.next() == Some(point) && fs::write(&path, vec![1; MIB as usize]).is_ok();
        if let failed @ Err(_) = hooked(fill, || pair.send(Some("new"))).unwrap() {
            assert_permanent(failed, "space");
        }
        // Only a writer that takes the ballast's space in the middle of the redo delays the update.
        if let Err(error) = Replica::open(&pair.dir) {
            assert!(error.is_permanent() && Replica::label_of(&pair.dir).unwrap().unwrap() == "new");
            fs::write(&filler, "").unwrap();
        }
        pair.assert_holds(&snapshot(&old.with_file_name(pair.label().unwrap())));
        if fs::remove_file(&filler).is_err() {
            break;
        }
    }
    for (script, unit) in [
        ("seq 100 | xargs touch", "inodes"),
        ("yes | head -c 2M >large", "bytes"),
    ] {
        shell(&new, script);
        assert_permanent(pair.send(Some("large")), unit);
        assert_permanent(pair.checkpoint("large"), unit);
        assert_eq!(pair.label().unwrap(), "new");
    }
}

#[test]
fn an_update_needs_room_only_for_its_changes_and_a_busy_sender_hears_if_it_lacks_that() {
    let Some(dir) = isolated() else { return };
    shell(&dir, "mkdir small; mount -t tmpfs -o size=12m none small");
    let pair = Pair::within(&dir, &dir.join("small"));
    for length in [9 * MIB, 2 * MIB] {
        pair.write("file", 0, length);
        pair.send(Some("fits")).unwrap();
    }
    let before = snapshot(&pair.source);
    pair.write("file", 0, 9 * MIB);
    assert_permanent(pair.send(Some("too much")), "on the other node: not enough space");
    pair.assert_holds(&before);
    assert_eq!(pair.dir.join("mirror/stage").read_dir().unwrap().count(), 0);
}

#[test]
fn mounts_are_not_crossed_and_nothing_else_is_dropped_silently() {
    let Some(dir) = isolated() else { return };
    let Some(disk) = mount(&dir, "ext4") else { return };
    let pair = Pair::within(&dir, &disk);
    shell(
        &pair.source,
        "mkdir a b; touch a/f g; mount --bind a b; mount --bind a/f g; mknod whiteout c 0 0",
    );
    assert_eq!(pair.send(Some("1")).unwrap().skipped.len(), 2);
    assert_eq!(shell(&pair.data(), "ls"), "a\nwhiteout\n");
    let before = snapshot(&pair.data());
    shell(&pair.source, "touch -d 9000-01-01 a/f");
    assert_permanent(pair.send(Some("2")), "modification time");
    setxattr(&pair.source, "trusted.large", &[1; 9000], XattrFlags::empty()).unwrap();
    assert_permanent(pair.send(Some("2")), "trusted.large");
    shell(&pair.source, "mknod null c 1 3");
    assert_permanent(pair.send(Some("2")), "device");
    assert_eq!(pair.label().unwrap(), "1");
    pair.assert_holds(&before);
}

/// Runs one end of a pass in a user namespace whose 65536 IDs start at 100000, and `other_end` here.
fn with_rootless(
    role: &str,
    dir: &Path,
    other_end: impl FnOnce(&UnixStream) -> Result<Summary>,
) -> Result<Summary> {
    // The namespace's root may be unable to reach the program by its path.
    let script = r#"exec 3<"$0"; echo >&0; read _; exec setpriv --reuid 0 --regid 0 --clear-groups /proc/self/fd/3 "$@""#;
    let (mut stream, theirs) = UnixStream::pair().unwrap();
    let mut child = again(&["--user", "--keep-caps", "sh", "-c", script])
        .env(ROLE_VARIABLE, role)
        .current_dir(dir)
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    stream.read_exact(&mut [0]).unwrap();
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{}/{map}", child.id()), "0 100000 65536").unwrap();
    }
    stream.write_all(b"\n").unwrap();
    let result = other_end(&stream);
    assert_eq!(child.wait().unwrap().success(), result.is_ok());
    result
}

#[test]
fn ids_are_those_of_the_user_namespace_and_unmapped_ones_are_errors() {
    let control = test_control();
    let give = |dir: &Path, stream: &UnixStream| send(dir, Pass::Still, stream, stream, &control);
    let take =
        |dir: &Path, stream: &UnixStream| Replica::open(dir)?.receive(stream, stream, Some("1"), &control);
    if let Ok(role) = std::env::var(ROLE_VARIABLE) {
        let stream = io::stdin().as_fd().try_clone_to_owned().unwrap().into();
        if role == "send" {
            give(".".as_ref(), &stream)
        } else {
            take(".".as_ref(), &stream)
        }
        .unwrap();
        return;
    }
    let Some(dir) = isolated() else { return };
    let root = Pair::within(&dir, &dir);
    let rootless = Pair::within(&dir, &dir);
    let there = || with_rootless("receive", &rootless.dir, |stream| give(&root.source, stream));
    let back = || with_rootless("send", &rootless.data(), |stream| take(&root.dir, stream));
    let set =
        |name, value: Vec<u8>| setxattr(root.source.join("f"), name, &value, XattrFlags::empty()).unwrap();
    shell(
        &root.source,
        "mkdir -m 0 d; echo 1 | tee f >d/f; ln -s f link; chown -h 65534:65534 f link; chown 7:8 . d",
    );
    set("system.posix_acl_access", trees::acl(999));
    set("security.capability", trees::capability());
    shell(&rootless.dir, "chown 100000:100000 .");
    there().unwrap();
    assert_eq!(rootless.data().join("f").metadata().unwrap().uid(), 165_534);
    back().unwrap();
    root.assert_equal();

    set("system.posix_acl_access", trees::acl(70_000));
    assert_permanent(there(), "an ID outside");
    shell(&root.source, "chown 70000 d");
    assert_permanent(there(), "70000:8 is outside");
    for owner in ["5:100000", "100000:5"] {
        shell(&rootless.data(), &format!("chown -h {owner} link"));
        assert_permanent(back(), "owner or group is outside");
    }
    shell(&rootless.data(), "chown 5 d");
    assert_permanent(back(), "Permission denied");
}

#[test]
fn a_copy_stays_clear_of_the_eviction_threshold_of_its_own_disk() {
    let Some(dir) = isolated() else { return };
    shell(&dir, "mkdir small; mount -t tmpfs -o size=20m none small");
    let pair = Pair::within(&dir, &dir.join("small"));
    pair.write("file", 0, 2 * MIB);
    let copy = |capacity| {
        let control = Control::above(crate::Floor {
            capacity,
            bytes: 17 * MIB,
            inodes: 0,
        });
        Replica::open(&pair.dir)?.copy_from(&pair.source, Pass::Live, &control)
    };
    assert_permanent(copy(20 * MIB), "not enough space");
    assert!(!pair.data().join("file").exists());
    copy(500 * MIB).unwrap();
}
