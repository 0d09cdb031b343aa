//! The files of an image directory or archive. An archive is not extracted: its files are ranges of one file.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufWriter, Read, Seek as _, Write as _},
    os::unix::fs::FileExt as _,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt as _, stream};

use crate::{
    Chunks, Progress,
    layer::{decompress, is_compressed},
    manifest::{self, MAX_DOCUMENT_BYTES},
};

const MAX_PADDING_BYTES: u64 = 1 << 20;
const MAX_ENTRIES: usize = 100_000;
const MAX_LINK_DEPTH: usize = 256;
const CHUNK_BYTES: u64 = 512 << 10;

/// A range of a file. Reading advances the start of the range.
#[derive(Clone, Debug)]
pub struct Section {
    file: Arc<File>,
    offset: u64,
    length: u64,
}

impl Section {
    fn whole(file: File) -> io::Result<Self> {
        Ok(Self {
            offset: 0,
            length: file.metadata()?.len(),
            file: file.into(),
        })
    }

    /// Returns the number of bytes that are left to read.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Streams the bytes that are left. They are read on blocking threads.
    pub fn chunks(self) -> Chunks {
        let chunks = stream::try_unfold(self, |mut rest| async move {
            if rest.length == 0 {
                return Ok(None);
            }
            let read = tokio::task::spawn_blocking(move || {
                let mut chunk = vec![0; CHUNK_BYTES.min(rest.length) as usize];
                rest.read_exact(&mut chunk)?;
                Ok(Some((chunk.into(), rest)))
            });
            read.await?
        });
        chunks.boxed()
    }

    pub(super) fn magic(&self) -> io::Result<Vec<u8>> {
        let mut magic = Vec::new();
        self.clone().take(4).read_to_end(&mut magic).map(|_| magic)
    }
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.length.min(buffer.len() as u64) as usize;
        let length = self.file.read_at(&mut buffer[..wanted], self.offset)?;
        if length == 0 && wanted > 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the archive is truncated",
            ));
        }
        (self.offset, self.length) = (self.offset + length as u64, self.length - length as u64);
        Ok(length)
    }
}

pub enum Member {
    File(Section),
    /// A symlink to another member. Old versions of `docker save` link equal layers to each other.
    Link(PathBuf),
}

pub enum Files {
    Directory(PathBuf),
    Archive(HashMap<PathBuf, Member>),
}

impl Files {
    /// Lists a tar archive. A stream or a compressed file is copied to an unnamed file in `spool`, which no
    /// crash leaves behind.
    #[expect(
        clippy::disallowed_methods,
        reason = "it seeks past the blobs, and uses no attributes of files"
    )]
    pub fn from_archive(mut input: File, spool: &Path, progress: &Progress) -> Result<Self> {
        let whole = Section::whole(input.try_clone()?)?;
        if input.metadata()?.is_file() && input.stream_position()? == 0 && !is_compressed(&whole.magic()?) {
            return Self::list(tar::Archive::new(input).entries_with_seek()?, |entry| {
                let offset = entry.raw_file_position();
                let length = entry.size();
                ensure!(
                    offset.saturating_add(length) <= whole.length,
                    "the archive is truncated"
                );
                Ok(Section {
                    offset,
                    length,
                    ..whole.clone()
                })
            });
        }
        progress.start(whole.length);
        let file =
            Arc::new(tempfile::tempfile_in(spool).with_context(|| format!("create a file in {spool:?}"))?);
        let mut writer = BufWriter::with_capacity(256 << 10, &*file);
        let mut end = 0;
        let mut tar = tar::Archive::new(decompress(progress.counting(input))?);
        let files = Self::list(tar.entries()?, |entry| {
            let offset = end;
            let length =
                io::copy(entry, &mut writer).with_context(|| format!("copy the archive to {spool:?}"))?;
            end += length;
            Ok(Section {
                file: file.clone(),
                offset,
                length,
            })
        })?;
        writer.flush()?;
        // The archive's padding is read too, because a process that writes it into a pipe would fail
        // otherwise. All entries have been read, so a failure loses nothing.
        let _ = io::copy(&mut tar.into_inner().take(MAX_PADDING_BYTES), &mut io::sink());
        Ok(files)
    }

    fn list<R: Read>(
        entries: tar::Entries<R>,
        mut locate: impl FnMut(&mut tar::Entry<R>) -> Result<Section>,
    ) -> Result<Self> {
        let mut members = HashMap::new();
        for entry in entries {
            let mut entry = entry?;
            let path = normalize_path(&entry.path()?)?;
            let member = match entry.header().entry_type() {
                tar::EntryType::Regular | tar::EntryType::Continuous => Member::File(locate(&mut entry)?),
                tar::EntryType::Symlink => {
                    let target = entry.link_name()?.context("a link has no target")?;
                    Member::Link(normalize_path(&path.with_file_name(&*target))?)
                }
                _ => continue,
            };
            ensure!(
                members.insert(path.clone(), member).is_none(),
                "duplicate entry {path:?}"
            );
            ensure!(members.len() <= MAX_ENTRIES, "more than {MAX_ENTRIES} files");
        }
        Ok(Self::Archive(members))
    }

    /// Returns the bytes of all files.
    pub fn size(&self) -> u64 {
        let size = |member: &Member| match member {
            Member::File(section) => section.length,
            Member::Link(_) => 0,
        };
        match self {
            Self::Directory(dir) => crate::size_of(dir),
            Self::Archive(members) => members.values().map(size).sum(),
        }
    }

    /// Returns whether a file is known to exist. An import fails without a file that it needs.
    pub fn has(&self, path: &str) -> bool {
        match self {
            Self::Directory(dir) => dir.join(path).exists(),
            Self::Archive(members) => members.contains_key(Path::new(path)),
        }
    }

    pub fn open(&self, path: &str) -> Result<Section> {
        let mut at = &normalize_path(path.as_ref())?;
        let members = match self {
            Self::Directory(dir) => {
                return File::open(dir.join(at))
                    .and_then(Section::whole)
                    .with_context(|| format!("open {path:?}"));
            }
            Self::Archive(members) => members,
        };
        for _ in 0..MAX_LINK_DEPTH {
            match members.get(at) {
                Some(Member::File(section)) => return Ok(section.clone()),
                Some(Member::Link(target)) => at = target,
                None => break,
            }
        }
        bail!("the archive has no file {path:?}")
    }

    pub fn document(&self, path: &str) -> Result<Vec<u8>> {
        let mut section = self.open(path)?;
        let mut bytes = Vec::new();
        ensure!(
            section.length <= MAX_DOCUMENT_BYTES as u64,
            "{path:?} is larger than 16 MiB"
        );
        section
            .read_to_end(&mut bytes)
            .with_context(|| format!("read {path:?}"))?;
        Ok(bytes)
    }

    pub fn json<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T> {
        skiff_formats::go_json::from_slice(&self.document(path)?).with_context(|| format!("parse {path:?}"))
    }

    /// Reads and verifies a manifest or config of an OCI layout.
    pub fn blob(&self, digest: &str) -> Result<Vec<u8>> {
        let path = blob_path(digest)?;
        let bytes = self.document(&path)?;
        manifest::verify(&bytes, digest).with_context(|| format!("read {path:?}"))?;
        Ok(bytes)
    }
}

pub fn blob_path(digest: &str) -> Result<String> {
    let (algorithm, hex) = manifest::split_digest(digest)?;
    Ok(format!("blobs/{algorithm}/{hex}"))
}

/// Normalizes a path in the archive. Fails if the path leads out of the archive.
fn normalize_path(path: &Path) -> Result<PathBuf> {
    let mut flat = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => flat.push(name),
            Component::CurDir => {}
            Component::ParentDir if flat.pop() => {}
            _ => bail!("{path:?} is outside the image directory"),
        }
    }
    Ok(flat)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_of_an_archive_may_come_before_what_it_leads_to() {
        let mut archive = tar::Builder::new(Vec::new());
        let mut add = |path: &str, link: Option<&str>, data: &[u8]| {
            let mut header = tar::Header::new_gnu();
            header.set_path(path).unwrap();
            if let Some(link) = link {
                header.set_entry_type(tar::EntryType::Symlink);
                header.set_link_name(link).unwrap();
            }
            header.set_size(data.len() as u64);
            header.set_cksum();
            archive.append(&header, data).unwrap();
        };
        add("a/layer.tar", Some("../b/layer.tar"), b"");
        add("b/layer.tar", Some("../c/layer.tar"), b"");
        add("c/layer.tar", None, b"layer");
        add("d/layer.tar", Some("../nowhere"), b"");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("archive");
        std::fs::write(&file, archive.into_inner().unwrap()).unwrap();
        let files =
            Files::from_archive(File::open(&file).unwrap(), dir.path(), &Progress::default()).unwrap();
        assert_eq!(files.document("./a/layer.tar").unwrap(), b"layer");
        assert!(files.open("d/layer.tar").is_err());
    }
}
