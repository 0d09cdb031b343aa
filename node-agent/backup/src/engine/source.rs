//! Supplies rustic with the files of a tree that does not change.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rustic_core::{
    ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult, repofile::Node,
};

use super::{At as _, Backend, Error, ROOT, attributes};

/// The size of the read buffer, because rustic reads 4 KiB at a time.
const BUFFER_BYTES: usize = 256 << 10;
/// The limit on holes, unless ten times the data is more. Holes cost no disk but take as long to read as
/// data, so more would occupy the node for hours.
const MAX_HOLE_BYTES: u64 = 256 << 30;

#[derive(Clone)]
pub(super) struct Source {
    pub root: PathBuf,
    pub backend: Arc<Backend>,
    /// The first error, which ends the walk. rustic itself would skip the file.
    pub failure: Arc<Mutex<Option<Error>>>,
}

impl Source {
    /// Returns the number of entries, and the bytes of the files without their holes.
    pub fn measure(&self) -> Result<(u64, u64), Error> {
        let mut pending = vec![self.root.clone()];
        let mut entries = 0;
        let mut bytes = 0;
        let mut length = 0;
        while let Some((_, node, stat)) = self.advance(&mut pending)? {
            entries += 1;
            length = node.meta.size.saturating_add(length);
            bytes += node.meta.size.min(stat.blocks() * 512) / stat.nlink().max(1);
        }
        match length - bytes {
            holes if holes > MAX_HOLE_BYTES.max(10 * bytes) => Err(Error::TooSparse(holes >> 30)),
            _ => Ok((entries, bytes)),
        }
    }

    /// Returns the next entry, depth first and by name, as restic requires.
    fn advance(&self, pending: &mut Vec<PathBuf>) -> Result<Option<(PathBuf, Node, fs::Metadata)>, Error> {
        while let Some(path) = pending.pop() {
            self.backend.report_progress();
            let stat = fs::symlink_metadata(&path).at("read", &path)?;
            if stat.is_dir() {
                let first = pending.len();
                for entry in fs::read_dir(&path).at("list", &path)? {
                    pending.push(entry.at("list", &path)?.path());
                }
                pending[first..].sort_unstable_by(|a, b| b.as_os_str().cmp(a.as_os_str()));
            }
            let name = match path.file_name() {
                Some(name) if path != self.root => name,
                _ => ROOT.as_ref(),
            };
            if let Some(node) = attributes::read(&path, name, &stat).at("read the attributes of", &path)? {
                return Ok(Some((path, node, stat)));
            }
        }
        Ok(None)
    }

    /// Records an error. Returns the value, or `None` once the backup has failed.
    fn check<T>(&self, result: Result<T, Error>) -> Option<T> {
        let mut failure = self.failure.lock();
        match result {
            Ok(value) if failure.is_none() && !self.backend.is_closed() => return Some(value),
            Ok(_) => {}
            Err(error) => {
                failure.get_or_insert(error);
            }
        }
        None
    }
}

impl ReadSource for Source {
    type Open = UnopenedFile;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<UnopenedFile>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let source = self.clone();
        let mut pending = vec![self.root.clone()];
        Box::new(std::iter::from_fn(move || {
            let (path, node, _) = source.check(source.advance(&mut pending))??;
            let saved_as = Path::new(ROOT).join(path.strip_prefix(&source.root).ok()?);
            Some(Ok(ReadSourceEntry {
                path: saved_as,
                node,
                open: Some(UnopenedFile {
                    source: source.clone(),
                    path,
                }),
            }))
        }))
    }
}

pub(super) struct UnopenedFile {
    source: Source,
    path: PathBuf,
}

impl ReadSourceOpen for UnopenedFile {
    type Reader = BufReader<OpenFile>;

    fn open(self) -> RusticResult<Self::Reader> {
        let file = self.source.check(File::open(&self.path).at("read", &self.path));
        let file = file.ok_or_else(|| RusticError::new(ErrorKind::InputOutput, "the backup has failed"))?;
        Ok(BufReader::with_capacity(BUFFER_BYTES, OpenFile(self, file)))
    }
}

pub(super) struct OpenFile(UnopenedFile, File);

impl Read for OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(UnopenedFile { source, path }, file) = self;
        source.backend.report_progress();
        source
            .check(file.read(buffer).at("read", path))
            .ok_or(io::ErrorKind::Other.into())
    }
}
