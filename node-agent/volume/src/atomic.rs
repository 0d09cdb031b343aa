//! Writes a set of files so that a reader sees the old set or the new one, never a mixture: files live in a
//! directory with a unique name, `..data` is a link to it that is replaced by rename, and the visible names
//! are links through `..data`. Source: Kubernetes, "Mounted ConfigMaps are updated automatically".

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read as _},
    os::{
        fd::AsFd as _,
        unix::fs::{PermissionsExt as _, chown, symlink},
    },
    path::{Component, Path},
    sync::Arc,
};

use rustix::fs::{Mode, OFlags};
use skiff_support::absence::if_present;
use skiff_sys::path::open_in_root;

use crate::nested::is_placeholder;

/// The most bytes that are read of a file, which is more than any API object holds.
const MAX_READ_BYTES: u64 = 4 << 20;

/// A file of a volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct File {
    /// Shared with the cached object, and with the other files of the same key.
    pub content: Arc<[u8]>,
    pub mode: u32,
    /// `None` means root.
    pub owner: Option<u32>,
}

#[cfg(test)]
impl File {
    pub fn new(content: Vec<u8>, mode: u32) -> Self {
        Self {
            content: content.into(),
            mode,
            owner: None,
        }
    }
}

/// Files by their clean path below the volume.
pub(super) type Files = BTreeMap<String, File>;

/// Writes `files` to the volume at `dir`; does nothing when they are there already.
pub(super) fn write(dir: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    for path in files.keys() {
        let plain = Path::new(path)
            .components()
            .all(|component| matches!(component, Component::Normal(_)));
        if !plain || path.is_empty() || path.starts_with("..") {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("bad file name {path:?}"),
            ));
        }
    }
    let data = dir.join("..data");
    let tops: BTreeSet<&str> = files
        .keys()
        .map(|path| path.split('/').next().unwrap_or(path))
        .collect();
    // A write can end between the switch of `..data` and the creation of the links to it.
    let is_linked = tops.iter().all(|top| dir.join(top).symlink_metadata().is_ok());
    // Files that cannot be read are rewritten. They are only a copy of objects in the API.
    if is_linked && data.is_symlink() && holds_exactly(&data, files) {
        return Ok(());
    }
    // A write that keeps failing would otherwise leave one directory for each attempt.
    remove_unlinked(dir)?;
    let name = format!("..{}", jiff::Timestamp::now().as_nanosecond());
    let fresh = dir.join(&name);
    fs::create_dir(&fresh)?;
    fs::set_permissions(&fresh, fs::Permissions::from_mode(0o755))?;
    for (path, file) in files {
        let path = fresh.join(path);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(&path, &file.content)?;
        if file.owner.is_some() {
            chown(&path, file.owner, None)?;
        }
        let mut mode = file.mode;
        // The change fails for a group that a rootless node lacks, which the creation of a container reports.
        if let Some(group) = group
            && chown(&path, None, Some(group)).is_ok()
        {
            mode |= 0o440;
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
    }
    let link = dir.join("..data_tmp");
    symlink(&name, &link)?;
    fs::rename(&link, &data)?;
    for top in &tops {
        let visible = dir.join(top);
        // After any other error than a missing name, the creation fails too.
        if fs::symlink_metadata(&visible).is_err() {
            symlink(Path::new("..data").join(top), &visible)?;
        }
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let entry_name = entry.file_name();
        let Some(text) = entry_name.to_str() else { continue };
        // An entry that is not a symlink is the mount point of a nested volume.
        if !text.starts_with("..") && !tops.contains(text) && entry.file_type()?.is_symlink() {
            fs::remove_file(entry.path())?;
        }
    }
    remove_unlinked(dir)
}

/// Removes the earlier sets of files, and what an incomplete write has left.
fn remove_unlinked(dir: &Path) -> io::Result<()> {
    let linked = if_present(fs::read_link(dir.join("..data")))?;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let is_in_use = name == "..data" || linked.as_deref() == Some(Path::new(&name));
        if name.as_encoded_bytes().starts_with(b"..") && !is_in_use {
            skiff_sys::tree::remove(dir.join(name))?;
        }
    }
    Ok(())
}

/// Reads a text file of the volume at `dir`. No link leads out of the volume.
pub(super) fn read(dir: &Path, path: &str) -> io::Result<String> {
    let root = fs::File::open(dir)?;
    let flags = OFlags::RDONLY | OFlags::NONBLOCK;
    let file = open_in_root(root.as_fd(), Path::new(path), flags, Mode::empty())?;
    io::read_to_string(fs::File::from(file).take(MAX_READ_BYTES))
}

/// Returns whether `data` is known to hold exactly `files`.
fn holds_exactly(data: &Path, files: &Files) -> bool {
    let mut found = 0;
    let mut stack = vec![data.to_owned()];
    while let Some(dir) = stack.pop() {
        let Ok(entries) = fs::read_dir(&dir) else {
            return false;
        };
        for entry in entries.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                stack.push(entry.path());
            } else if !entry.metadata().is_ok_and(|file| is_placeholder(&file)) {
                found += 1;
            }
        }
    }
    found
        == files
            .values()
            .filter(|file| !file.content.is_empty() || file.mode != 0)
            .count()
        && files
            .iter()
            .all(|(path, file)| fs::read(data.join(path)).is_ok_and(|existing| *existing == *file.content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_change_all_at_once_and_stale_ones_go() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let files = |list: &[(&str, &str)]| -> Files {
            list.iter()
                .map(|(path, text)| ((*path).to_owned(), File::new(text.as_bytes().to_vec(), 0o644)))
                .collect()
        };
        write(dir.path(), &files(&[("a", "1"), ("d/b", "2")]), None).expect("write");
        let first = fs::read_link(dir.path().join("..data")).expect("link");
        assert_eq!(fs::read_to_string(dir.path().join("d/b")).expect("read"), "2");
        write(dir.path(), &files(&[("a", "1"), ("d/b", "2")]), None).expect("write again");
        assert_eq!(fs::read_link(dir.path().join("..data")).expect("link"), first);
        write(dir.path(), &files(&[("a", "3")]), None).expect("write");
        assert_eq!(fs::read_to_string(dir.path().join("a")).expect("read"), "3");
        assert!(fs::symlink_metadata(dir.path().join("d")).is_err());
        assert!(!dir.path().join(first).exists());
    }

    #[test]
    fn failed_writes_keep_the_old_files_and_do_not_pile_up() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let file = |path: &str| (path.to_owned(), File::new(b"text".to_vec(), 0o644));
        let count = || fs::read_dir(dir.path()).expect("list").count();
        write(dir.path(), &[file("a")].into(), None).expect("write");
        let clean = count();
        for _ in 0..5 {
            write(dir.path(), &[file("b"), file("b/c")].into(), None).expect_err("a file as a directory");
            assert_eq!(count(), clean + 1);
            assert_eq!(fs::read_to_string(dir.path().join("a")).expect("read"), "text");
        }
        write(dir.path(), &[file("b")].into(), None).expect("write");
        assert_eq!(count(), clean);
    }

    #[test]
    fn a_write_that_ended_before_its_links_is_completed() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let files = [("a".to_owned(), File::new(b"text".to_vec(), 0o644))].into();
        write(dir.path(), &files, None).expect("write");
        fs::remove_file(dir.path().join("a")).expect("remove");
        write(dir.path(), &files, None).expect("write");
        assert_eq!(fs::read_to_string(dir.path().join("a")).expect("read"), "text");
    }

    #[test]
    fn a_file_name_can_not_leave_the_volume() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for bad in ["../x", "/etc/x", "a/../../x", "..data"] {
            let files = [(bad.to_owned(), File::new(vec![], 0o644))].into();
            assert!(write(dir.path(), &files, None).is_err(), "{bad}");
        }
    }
}
