//! The directories and files that add-ons and scripts expect in a node. Those that exist stay as they are.

use std::{
    fs, io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use skiff_support::{AtomicFile, absence::if_present};
use skiff_sys::path::Kind;

use super::{Machine, PROGRAM, follow};
use crate::{Error, HostPaths, join};

const DIRS: [&str; 22] = [
    "/boot",
    "/etc/cni/net.d",
    "/etc/containerd/certs.d",
    "/etc/kubernetes/manifests",
    "/etc/kubernetes/pki",
    "/home",
    "/media",
    "/mnt",
    "/opt/cni/bin",
    "/proc",
    "/root",
    "/run/containerd",
    "/run/lock",
    "/srv",
    "/usr/lib/modules",
    "/usr/local/sbin",
    "/usr/local/share/ca-certificates",
    "/usr/src",
    "/var/lib/containerd",
    "/var/local-path-provisioner",
    "/var/log/journal",
    "/var/opt",
];

/// The directories in which every user may create files.
const TEMPORARY_DIRS: [&str; 2] = ["/tmp", "/var/tmp"];

const LINKS: [(&str, &str); 3] = [
    ("/etc/mtab", "../proc/self/mounts"),
    ("/var/lock", "../run/lock"),
    ("/var/run", "../run"),
];

/// The directories of programs that most hosts have as symlinks into `/usr`.
pub(super) const MERGED_DIRS: [&str; 6] = ["/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"];

const TOOLS_DIR: &str = "/usr/local/bin";

/// The host's files that describe its programs, and nothing of its users.
const COPIED: [&str; 6] = [
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/os-release",
    "/etc/protocols",
    "/etc/services",
    "/etc/ssl/certs/ca-certificates.crt",
];

/// As in Docker, each start copies this file again.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The file to which `kind create` writes the version of Kubernetes.
pub const KIND_VERSION: &str = "/kind/version";

/// The file that is written last, so that it marks a complete tree.
const HOST_NAME: &str = "/etc/hostname";

/// Returns the paths and the texts of the files that are the node's own.
fn texts(name: &str, id: &str) -> [(&'static str, String); 7] {
    let users = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/nonexistent:/usr/sbin/nologin\n";
    let containerd = "version = 2\n\n[plugins.\"io.containerd.grpc.v1.cri\".registry]\n  config_path = \"/etc/containerd/certs.d\"\n";
    [
        ("/etc/containerd/config.toml", containerd.into()),
        ("/etc/group", "root:x:0:\nnogroup:x:65534:\n".into()),
        (
            "/etc/hosts",
            "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n".into(),
        ),
        ("/etc/machine-id", format!("{id}\n")),
        (
            "/etc/nsswitch.conf",
            "passwd: files\ngroup: files\nhosts: files dns\n".into(),
        ),
        ("/etc/passwd", users.into()),
        (HOST_NAME, format!("{name}\n")),
    ]
}

/// Returns whether every machine has a file at this path, which therefore holds no data of a pod.
pub(crate) fn is_seeded(path: &Path) -> bool {
    let own = texts("", "").map(|(path, _)| path);
    let links = LINKS.map(|(path, _)| path);
    let mut all = [
        &own[..],
        &links,
        &MERGED_DIRS,
        &COPIED,
        &[RESOLV_CONF, KIND_VERSION],
    ]
    .concat()
    .into_iter();
    all.any(|seeded| path == Path::new(seeded)) || path.parent() == Some(TOOLS_DIR.as_ref())
}

impl HostPaths {
    /// Returns whether the tree has got its files before.
    pub(crate) fn has_tree(&self) -> Result<bool, Error> {
        let file = join(&self.root(), HOST_NAME.as_ref());
        let found = if_present(file.symlink_metadata()).map_err(Error::io("inspect", &file))?;
        Ok(found.is_some())
    }

    /// Creates the missing files. Nothing may be mounted in the tree, or they would be written to the host.
    pub(super) fn seed(&self, machine: &Machine) -> Result<(), Error> {
        for dir in DIRS.map(Path::new) {
            self.make(dir, Kind::Directory)
                .map_err(Error::io("create", dir))?;
        }
        for dir in TEMPORARY_DIRS {
            self.add(dir, |place| {
                fs::create_dir(place)?;
                fs::set_permissions(place, fs::Permissions::from_mode(0o1777))
            })?;
        }
        for (path, target) in LINKS {
            self.add(path, |place| symlink(target, place))?;
        }
        for dir in MERGED_DIRS {
            if Path::new(dir).is_symlink() {
                self.add(dir, |place| symlink(fs::read_link(dir)?, place))?;
            }
        }
        for tool in machine.tools {
            self.add(&format!("{TOOLS_DIR}/{tool}"), |place| symlink(PROGRAM, place))?;
        }
        for path in COPIED {
            self.add(path, |place| copy(path, place))?;
        }
        let place = self.entry(RESOLV_CONF.as_ref());
        (place.and_then(|place| copy(RESOLV_CONF, &place)))
            .map_err(Error::io("copy", RESOLV_CONF.as_ref()))?;
        let id = uuid::Uuid::new_v4().simple().to_string();
        for (path, text) in texts(&machine.name, &id) {
            self.add(path, |place| AtomicFile::new(place).unsynced().write(text))?;
        }
        Ok(())
    }

    /// Calls `create` with the place of `path`, unless something is there.
    fn add(&self, path: &str, create: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), Error> {
        let add = || {
            let place = self.entry(path.as_ref())?;
            match if_present(place.symlink_metadata())? {
                Some(_) => Ok(()),
                None => create(&place),
            }
        };
        add().map_err(Error::io("create", path.as_ref()))
    }

    /// Creates the parents of `path`, and returns the place of the path itself, even if that is a symlink.
    fn entry(&self, path: &Path) -> io::Result<PathBuf> {
        let parent = follow(&self.root(), path.parent().unwrap_or(path))?;
        self.make(&parent, Kind::Directory)?;
        Ok(join(&self.root(), &parent).join(path.file_name().unwrap_or_default()))
    }
}

/// Copies a file of the host, if the host has it.
fn copy(path: &str, to: &Path) -> io::Result<()> {
    match if_present(fs::read(path))? {
        Some(bytes) => AtomicFile::new(to).unsynced().write(bytes),
        None => Ok(()),
    }
}
