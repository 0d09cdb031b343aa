//! Packs and unpacks the tar streams of `docker cp`, with its rules for the two paths.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufRead, Read as _, Write},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::{ffi::OsStrExt as _, fs::FileTypeExt as _},
    },
    path::{Component, Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::{
    fs::{AtFlags, FileType, Gid, Mode, OFlags, Timestamps, Uid},
    io::Errno,
};
use skiff_image::tar_reader::{Dialect, Entry, Reader};
use skiff_sys::path::open_without_symlinks;
use tar::{Builder, EntryType};

use crate::paths::if_present;

const DIRECTORY: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Writes a file or a tree under its last name, which is `.` for a path that ends with `/.`.
pub fn pack(source: &str, follows_link: bool, stream: &mut impl Write) -> Result<()> {
    let name = match Path::new(source).file_name() {
        Some(name) if !source.trim_end_matches('/').ends_with("/.") => name,
        _ => ".".as_ref(),
    };
    let path = if follows_link {
        fs::canonicalize(source)
    } else {
        fs::symlink_metadata(source).map(|_| source.into())
    };
    let path = path.with_context(|| format!("read {source:?}"))?;
    // A builder that is dropped ends the archive, and the reader would take it for complete.
    let mut builder = std::mem::ManuallyDrop::new(Builder::new(stream));
    builder.follow_symlinks(false);
    builder.sparse(false);
    let mut pending = vec![(path, PathBuf::from(name))];
    while let Some((path, name)) = pending.pop() {
        let mut add = || {
            let kind = fs::symlink_metadata(&path)?.file_type();
            // Sockets, devices and named pipes have no content to copy.
            if kind.is_socket() || kind.is_fifo() || kind.is_char_device() || kind.is_block_device() {
                return Ok(());
            }
            append(&mut builder, &path, &name)?;
            if kind.is_dir() {
                for entry in fs::read_dir(&path)? {
                    let entry = entry?;
                    pending.push((entry.path(), name.join(entry.file_name())));
                }
            }
            io::Result::Ok(())
        };
        add().with_context(|| format!("copy {path:?}"))?;
    }
    std::mem::ManuallyDrop::into_inner(builder).into_inner()?;
    Ok(())
}

/// Adds one entry. A file has the size of its header, even if a pod is writing it.
fn append(builder: &mut Builder<impl Write>, path: &Path, name: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path)?.is_file() {
        return builder.append_path_with_name(path, name);
    }
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    let mut header = tar::Header::new_gnu();
    header.set_metadata(&metadata);
    builder.append_data(&mut header, name, file.chain(io::repeat(0)).take(metadata.len()))
}

pub struct Unpacker<'a> {
    pub destination: &'a str,
    /// Whether [`pack`] wrote the stream, so that the destination may be a new name for its one source.
    pub has_one_source: bool,
    pub keeps_owners: bool,
    /// The bits of a mode that are kept.
    pub mode_mask: u32,
}

impl Unpacker<'_> {
    /// Unpacks a stream. It follows no link below the destination, not even one that was there before.
    pub fn run(&self, stream: impl BufRead) -> Result<()> {
        let mut reader = Reader::new(stream, Dialect::Volume);
        let mut next = reader.next_entry().context("read the archive")?;
        let Some(first) = &next else {
            return Ok(());
        };
        let (root, new_name) = self
            .place(first.kind.is_dir())
            .with_context(|| format!("copy to {:?}", self.destination))?;
        let source = relative(&first.path)?;
        let mut directories = Vec::new();
        while let Some(entry) = next {
            let mut path = relative(&entry.path)?;
            if let Some(new_name) = new_name {
                path = Path::new(new_name)
                    .iter()
                    .chain(path.strip_prefix(&source)?)
                    .collect();
            }
            // The entry `.` is the destination, which stays as it is.
            if path.file_name().is_some() {
                self.create(&root, &path, &entry, &mut reader)
                    .with_context(|| format!("write {path:?}"))?;
                if entry.kind.is_dir() {
                    directories.push((path, entry));
                }
            }
            next = reader.next_entry().context("read the archive")?;
        }
        // A directory gets its mode last, because the mode may forbid writing.
        for (path, entry) in directories.iter().rev() {
            let dir = open_without_symlinks(root.as_fd(), path, OFlags::DIRECTORY)?;
            self.set_attributes(&dir.into(), entry)
                .with_context(|| format!("write {path:?}"))?;
        }
        Ok(())
    }

    /// Opens the directory that gets the copy, and returns the name that replaces the source's, if any.
    fn place(&self, is_directory: bool) -> Result<(OwnedFd, Option<&OsStr>)> {
        let path = Path::new(self.destination);
        let open = |dir: &Path| rustix::fs::open(Path::new(".").join(dir), DIRECTORY, Mode::empty());
        match if_present(fs::metadata(Path::new(".").join(path)))? {
            Some(found) if found.is_dir() => return Ok((open(path)?, None)),
            _ if !self.has_one_source => bail!("the destination of an archive must be a directory"),
            Some(_) if is_directory => bail!("cannot copy a directory to a file"),
            None if !is_directory && self.destination.ends_with('/') => bail!("no such directory"),
            _ => {}
        }
        let (parent, name) = path.parent().zip(path.file_name()).context("no such directory")?;
        Ok((open(parent)?, Some(name)))
    }

    fn create(
        &self,
        root: &OwnedFd,
        path: &Path,
        entry: &Entry,
        reader: &mut Reader<impl BufRead>,
    ) -> Result<()> {
        let (parent, name) = open_parent(root, path)?;
        let is_directory = match rustix::fs::statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => None,
            found => Some(FileType::from_raw_mode(found?.st_mode).is_dir()),
        };
        match (is_directory, entry.kind.is_dir()) {
            (Some(true), true) => return Ok(()),
            (Some(true), false) => bail!("cannot replace a directory with a file"),
            (Some(false), true) => bail!("cannot replace a file or a link with a directory"),
            (Some(false), false) => rustix::fs::unlinkat(&parent, name, AtFlags::empty())?,
            (None, _) => {}
        }
        match entry.kind {
            EntryType::Directory => rustix::fs::mkdirat(&parent, name, Mode::RWXU)?,
            EntryType::Symlink => rustix::fs::symlinkat(&entry.link[..], &parent, name)?,
            EntryType::Link => {
                let target = relative(&entry.link)?;
                let (target_parent, target_name) = open_parent(root, &target)?;
                rustix::fs::linkat(target_parent, target_name, &parent, name, AtFlags::empty())?;
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mut file = rustix::fs::openat(&parent, name, flags, Mode::RUSR | Mode::WUSR)?.into();
                reader.copy_content(&mut file)?;
                self.set_attributes(&file, entry)?;
            }
            other => bail!("cannot create a file of the type {other:?}"),
        }
        Ok(())
    }

    fn set_attributes(&self, file: &File, entry: &Entry) -> Result<()> {
        if self.keeps_owners {
            let owner = Uid::from_raw_unchecked(entry.uid.try_into()?);
            let group = Gid::from_raw_unchecked(entry.gid.try_into()?);
            rustix::fs::fchown(file, Some(owner), Some(group))?;
        }
        rustix::fs::fchmod(file, Mode::from_raw_mode(entry.mode & self.mode_mask))?;
        let times = Timestamps {
            last_access: entry.mtime,
            last_modification: entry.mtime,
        };
        Ok(rustix::fs::futimens(file, &times)?)
    }
}

/// Returns an entry's path without a root and without dots. It is empty for `.`.
fn relative(path: &[u8]) -> Result<PathBuf> {
    let path = Path::new(OsStr::from_bytes(path));
    ensure!(
        !path.components().any(|part| part == Component::ParentDir),
        "the archive's path {path:?} leaves the destination"
    );
    let is_name = |part: &Component<'_>| matches!(part, Component::Normal(_));
    Ok(path.components().filter(is_name).collect())
}

/// Opens the directory of a path, and returns it with the last name. Creates those that an archive omits.
fn open_parent<'a>(root: &OwnedFd, path: &'a Path) -> Result<(OwnedFd, &'a OsStr)> {
    let mut names = path.iter();
    let last = names.next_back().context("a path in the archive is empty")?;
    let mut dir = root.try_clone()?;
    for name in names {
        match rustix::fs::mkdirat(&dir, name, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST) => dir = open_without_symlinks(dir.as_fd(), name.as_ref(), DIRECTORY)?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok((dir, last))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn unpack(stream: &[u8], destination: &str, has_one_source: bool) -> Result<()> {
        let unpacker = Unpacker {
            destination,
            has_one_source,
            keeps_owners: false,
            mode_mask: 0o777,
        };
        unpacker.run(stream)
    }

    fn copy(dir: &Path, source: &str, destination: &str) -> Result<()> {
        let mut stream = Vec::new();
        pack(&format!("{}/{source}", dir.display()), false, &mut stream)?;
        unpack(&stream, &format!("{}/{destination}", dir.display()), true)
    }

    /// Returns a directory with `from/file`, `old` and the empty directory `to`.
    fn files() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["from", "to"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        fs::write(dir.path().join("from/file"), "new").unwrap();
        fs::write(dir.path().join("old"), "old").unwrap();
        dir
    }

    #[test]
    fn the_two_paths_follow_dockers_rules() {
        for (source, destination, result) in [
            ("from/file", "absent", Some("absent")),
            ("from/file", "absent/", None),
            ("from/file", "absent/file", None),
            ("from/file", "old", Some("old")),
            ("from/file", "to", Some("to/file")),
            ("from", "absent", Some("absent/file")),
            ("from/.", "absent/", Some("absent/file")),
            ("from", "old", None),
            ("from/", "to", Some("to/from/file")),
            ("from/.", "to", Some("to/file")),
        ] {
            let dir = files();
            let copied = copy(dir.path(), source, destination);
            assert_eq!(
                copied.is_ok(),
                result.is_some(),
                "{source} {destination}: {copied:?}"
            );
            if let Some(path) = result {
                assert_eq!(fs::read_to_string(dir.path().join(path)).unwrap(), "new");
            }
        }
    }

    #[test]
    fn no_link_in_the_destination_or_in_the_stream_is_followed() {
        let files = files();
        let dir = files.path();
        symlink(dir.join("old"), dir.join("to/file")).unwrap();
        copy(dir, "from/.", "to").unwrap();

        let mut builder = Builder::new(Vec::new());
        builder.follow_symlinks(false);
        symlink(dir, dir.join("link")).unwrap();
        builder.append_path_with_name(dir.join("link"), "link").unwrap();
        builder
            .append_path_with_name(dir.join("from/file"), "link/old")
            .unwrap();
        let to = dir.join("to");
        assert!(unpack(&builder.into_inner().unwrap(), to.to_str().unwrap(), false).is_err());
        assert_eq!(fs::read_to_string(dir.join("old")).unwrap(), "old");
        assert!(relative(b"a/../../b").is_err());
    }
}
