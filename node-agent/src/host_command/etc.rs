//! Gives the command of `skiff exec` an `/etc` of its own, in which some files are replaced.
//!
//! A mount on a single file would not last: the kernel detaches it when the host renames another file over it
//! (mount_namespaces(7)), and a changed symbolic link leads past it. So a tmpfs covers the directory, and
//! leads to the host's other entries.

use std::{
    fs, io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
};

use anyhow::{Context as _, Result};
use rustix::mount::{MountFlags, mount, mount_bind_recursive, mount_move, mount_remount};

const ETC: &str = "/etc";
/// The entry of the new directory at which the host's is mounted.
const HOST_ETC: &str = ".host";
const FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

/// Covers `/etc` with a directory that has these files, each a name and a text. The caller must have a mount
/// namespace of its own. The new directory is assembled in a mount on `stage`, which may be any directory,
/// and is unchanged afterwards.
pub(super) fn cover(stage: &Path, files: &[(&str, String)]) -> Result<()> {
    mount_tmpfs(stage)?;
    fill(stage, files)?;
    // A new entry would be lost with the tmpfs, so its creation fails instead.
    mount_remount(stage, FLAGS | MountFlags::BIND | MountFlags::RDONLY, "")
        .context("protect the new /etc")?;
    mount_move(stage, ETC).context("mount over /etc")
}

/// Covers a directory with an empty one.
pub(super) fn mount_tmpfs(dir: &Path) -> Result<()> {
    mount("tmpfs", dir, "tmpfs", FLAGS, c"mode=755").with_context(|| format!("mount a tmpfs on {dir:?}"))
}

fn fill(stage: &Path, files: &[(&str, String)]) -> Result<()> {
    bind_directory(Path::new(ETC), &stage.join(HOST_ETC)).context("mount the host's /etc")?;
    for (name, text) in files {
        let path = stage.join(name);
        fs::write(&path, text)
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o644)))
            .with_context(|| format!("write {name}"))?;
    }
    for entry in fs::read_dir(ETC).context("list /etc")? {
        let entry = entry.context("list /etc")?;
        let name = entry.file_name();
        if name == HOST_ETC || files.iter().any(|(replaced, _)| name == *replaced) {
            continue;
        }
        match pass_on(&entry, &stage.join(&name)) {
            // The host has just removed the entry.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            passed => passed.with_context(|| format!("pass on {:?}", entry.path()))?,
        }
    }
    Ok(())
}

/// Makes `to` lead to an entry of the host's directory. Links and directories keep their place, because
/// relative links depend on it. A file becomes a link, which also leads to the file that replaces it.
fn pass_on(entry: &fs::DirEntry, to: &Path) -> io::Result<()> {
    let kind = entry.file_type()?;
    if kind.is_dir() {
        bind_directory(&entry.path(), to)
    } else if kind.is_symlink() {
        symlink(fs::read_link(entry.path())?, to)
    } else {
        symlink(Path::new(ETC).join(HOST_ETC).join(entry.file_name()), to)
    }
}

fn bind_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    Ok(mount_bind_recursive(from, to)?)
}
