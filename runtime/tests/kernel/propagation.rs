//! Mount propagation between a container and a host whose mounts are all shared, as under systemd.
//!
//! The names do not start with `oci`, so the rootless runs are root of a user namespace, as under rootless
//! podman.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::ensure;
use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountFlags, MountPropagationFlags as Flags, UnmountFlags, mount_change};
use serde_json::{Value, json};

use crate::{
    Outcome, Test,
    oci::{detached, ok, output},
    world::World,
};

pub const TESTS: &[Test] = &[
    ("propagation_never_leaks_mounts_to_the_host", no_leak),
    ("propagation_from_the_host_reaches_slave_roots_only", from_host),
    ("propagation_of_a_shared_volume_reaches_the_host", to_host),
    ("delete_stops_at_a_mount_in_the_state_directory", mounted_state),
];

const WORDS: [&str; 8] = [
    "private",
    "rprivate",
    "slave",
    "rslave",
    "unbindable",
    "runbindable",
    "shared",
    "rshared",
];

/// A bundle on a shared tmpfs, in a mount namespace that stands in for the host.
struct Host<'a> {
    world: &'a World,
    bundle: PathBuf,
}

impl<'a> Host<'a> {
    fn new(world: &'a World) -> anyhow::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        // Private first, so that the new peer groups exclude the real host.
        mount_change("/", Flags::PRIVATE | Flags::REC)?;
        mount_change("/", Flags::SHARED | Flags::REC)?;
        let bundle = world.dir.path().join("bundle");
        tmpfs(&bundle)?;
        tmpfs(&bundle.join("volume"))?;
        tmpfs(&bundle.join("rootfs/submount"))?;
        fs::copy("/bin/busybox", bundle.join("rootfs/busybox"))?;
        Ok(Host { world, bundle })
    }

    fn configure(&self, word: &str, args: &[&str], last_mount: Value) -> anyhow::Result<()> {
        let tmpfs = |at: &str| json!({"destination": at, "type": "tmpfs", "source": "tmpfs"});
        let config = json!({
            "ociVersion": "1.0.2",
            "root": {"path": "rootfs"},
            "process": {"args": args, "cwd": "/", "env": [format!("SKIFF_TEST={}", self.world.mark)]},
            "mounts": [
                {"destination": "/proc", "type": "proc", "source": "proc"},
                tmpfs("/dev"),
                tmpfs("/submount/inner"),
                last_mount,
            ],
            "linux": {"rootfsPropagation": word, "namespaces": [{"type": "mount"}, {"type": "pid"}]},
        });
        Ok(fs::write(self.bundle.join("config.json"), config.to_string())?)
    }

    fn oci(&self, args: &[&str]) -> Command {
        let mut command = self.world.oci(&["--cgroup-manager", "disabled"]);
        command.args(args).current_dir(&self.bundle);
        command
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        let _ = output(&mut self.oci(&["delete", "--force", "a"]));
        let _ = rustix::mount::unmount(&self.bundle, UnmountFlags::DETACH);
    }
}

fn tmpfs(at: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(at)?;
    Ok(rustix::mount::mount(
        "tmpfs",
        at,
        "tmpfs",
        MountFlags::empty(),
        None,
    )?)
}

fn volume(source: &str, options: &[&str]) -> Value {
    json!({"destination": "/data", "type": "bind", "source": source, "options": options})
}

/// The mount points of this test and of the system. Others vanish when concurrent tests remove their
/// directories.
fn mount_points(world: &World) -> anyhow::Result<Vec<String>> {
    let is_stable = |at: &&str| {
        let at = Path::new(at);
        let mut prefixes = [world.dir.path(), Path::new("/proc"), Path::new("/sys")].into_iter();
        at == Path::new("/") || prefixes.any(|prefix| at.starts_with(prefix))
    };
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    let points = table.lines().filter_map(|line| line.split(' ').nth(4));
    Ok(points.filter(is_stable).map(str::to_owned).collect())
}

fn no_leak(world: &World) -> Outcome {
    let host = Host::new(world)?;
    let before = mount_points(world)?;
    for word in WORDS {
        for (source, args) in [
            ("volume", &["run", "a"][..]),
            ("volume", &["run", "--no-pivot", "a"]),
            ("missing", &["run", "a"]),
        ] {
            host.configure(word, &["/busybox", "true"], volume(source, &["rbind"]))?;
            let done = output(&mut host.oci(args))?;
            let after = mount_points(world)?;
            ensure!(
                after == before,
                "{word}, {source}, {args:?}: {before:?} became {after:?}"
            );
            ensure!(
                done.status.success() == (source == "volume"),
                "{word}, {args:?}: {done:?}"
            );
        }
    }
    Ok(None)
}

fn from_host(world: &World) -> Outcome {
    let host = Host::new(world)?;
    for word in WORDS {
        host.configure(word, &["/busybox", "sleep", "1000"], volume("volume", &["rbind"]))?;
        detached(&mut host.oci(&["run", "--detach", "a"]))?;
        let late = host.bundle.join("rootfs").join(word);
        tmpfs(&late)?;
        fs::write(late.join("file"), "")?;
        let seen = ok(&mut host.oci(&["exec", "a", "/busybox", "ls", word]))?;
        ensure!((seen == "file\n") == word.ends_with("slave"), "{word}: {seen:?}");
        detached(&mut host.oci(&["delete", "--force", "a"]))?;
    }
    Ok(None)
}

/// Kubernetes calls this `mountPropagation: Bidirectional`.
fn to_host(world: &World) -> Outcome {
    let host = Host::new(world)?;
    for word in ["shared", "rshared"] {
        let script = format!("/busybox mkdir /data/{word} && /busybox mount -t tmpfs tmpfs /data/{word}");
        let shared = volume("volume", &["rbind", "rshared"]);
        host.configure(word, &["/busybox", "sh", "-c", &script], shared)?;
        let path = host.bundle.join("config.json");
        let mut config: Value = serde_json::from_slice(&fs::read(&path)?)?;
        let admin = ["CAP_SYS_ADMIN"];
        config["process"]["capabilities"] =
            json!({"bounding": admin, "permitted": admin, "effective": admin});
        fs::write(path, config.to_string())?;
        ok(&mut host.oci(&["run", "a"]))?;
        let expected = host.bundle.join("volume").join(word);
        let points = mount_points(world)?;
        ensure!(
            points.iter().any(|at| Path::new(at) == expected),
            "{word}: {points:?}"
        );
    }
    Ok(None)
}

fn mounted_state(world: &World) -> Outcome {
    let host = Host::new(world)?;
    host.configure("", &["/busybox", "true"], volume("volume", &["rbind"]))?;
    ok(&mut host.oci(&["run", "--keep", "a"]))?;
    let data = world.dir.path().join("data");
    let mounted = world.dir.path().join("state/a/mounted");
    fs::create_dir(&data)?;
    fs::create_dir(&mounted)?;
    fs::write(data.join("file"), "")?;
    rustix::mount::mount_bind(&data, &mounted)?;
    let done = output(&mut host.oci(&["delete", "a"]))?;
    rustix::mount::unmount(&mounted, UnmountFlags::DETACH)?;
    ensure!(data.join("file").exists());
    ensure!(
        String::from_utf8_lossy(&done.stderr).contains("is a mount point"),
        "{done:?}"
    );
    ok(&mut host.oci(&["delete", "--force", "a"]))?;
    ensure!(!world.dir.path().join("state/a").exists());
    Ok(None)
}
