//! Reads a kind node's files. Any pod with a `hostPath` may have written them, so each read is bounded.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result, ensure};
use rustls::pki_types::CertificateDer;
use skiff_formats::text_file;

use crate::registry::tls;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// The most entries of a directory, and of all directories of trusted certificates together.
const MAX_ENTRIES: usize = 2048;
const MAX_TRUSTED_BYTES: usize = 8 << 20;
/// Go trusts every certificate in this directory.
const TRUST_STORE: &str = "/etc/ssl/certs";
/// `update-ca-certificates` adds the files `*.crt` at and below this directory to the trust store.
const LOCAL_AUTHORITIES: &str = "/usr/local/share/ca-certificates";

type Open = dyn Fn(&Path) -> io::Result<OwnedFd> + Send + Sync;

/// The file tree of a kind node. Cheap to clone. All methods block.
#[derive(Clone)]
pub struct NodeFiles(Arc<Open>);

/// A file of the node that has been found, but not opened for reading.
struct FileHandle {
    handle: File,
    kind: fs::FileType,
}

impl FileHandle {
    /// Returns a path that leads to this very file.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd()).into()
    }

    /// Returns the path of a regular file. Opening a FIFO or a device could block for ever.
    fn regular(&self) -> Result<PathBuf> {
        ensure!(self.kind.is_file(), "it is not a regular file");
        Ok(self.path())
    }

    fn bytes(&self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let limit = MAX_FILE_BYTES;
        let file = File::open(self.regular()?)?;
        file.take(limit + 1).read_to_end(&mut bytes)?;
        ensure!(bytes.len() as u64 <= limit, text_file::Error::TooLarge { limit });
        Ok(bytes)
    }
}

/// Returns the context of an error in a file.
pub fn named(path: &Path) -> String {
    format!("the node's {path:?}")
}

impl NodeFiles {
    /// `open` opens a path of the node with `O_PATH`. It must not let a link or `..` lead out of the node.
    pub fn new(open: impl Fn(&Path) -> io::Result<OwnedFd> + Send + Sync + 'static) -> Self {
        Self(Arc::new(open))
    }

    /// Applies `read` to the file at `path`, if there is one.
    fn with<T>(&self, path: &Path, read: impl FnOnce(FileHandle) -> Result<T>) -> Result<Option<T>> {
        let handle = match (self.0)(path) {
            Ok(handle) => File::from(handle),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).context(named(path)),
        };
        let kind = handle.metadata().with_context(|| named(path))?.file_type();
        let read = read(FileHandle { handle, kind });
        read.map(Some).with_context(|| named(path))
    }

    pub(super) fn exists(&self, path: &Path) -> Result<bool> {
        Ok(self.with(path, |_| Ok(()))?.is_some())
    }

    /// Reads a text file. A missing one is empty.
    pub(super) fn text(&self, path: &Path) -> Result<String> {
        let read = |found: FileHandle| Ok(text_file::read(&found.regular()?, MAX_FILE_BYTES)?);
        Ok(self.with(path, read)?.unwrap_or_default())
    }

    /// Applies `parse` to the bytes of a file that must exist.
    pub(super) fn parse<T>(&self, path: &Path, parse: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        let parsed = self.with(path, |found| parse(&found.bytes()?))?;
        parsed.with_context(|| format!("{} does not exist", named(path)))
    }

    /// Returns the paths in a directory, in order. A missing directory is empty.
    pub(super) fn list(&self, dir: &Path) -> Result<Vec<PathBuf>> {
        let list = |found: FileHandle| {
            let mut paths = Vec::new();
            for entry in fs::read_dir(found.path())? {
                ensure!(paths.len() < MAX_ENTRIES, "it has over {MAX_ENTRIES} entries");
                paths.push(dir.join(entry?.file_name()));
            }
            paths.sort();
            Ok(paths)
        };
        Ok(self.with(dir, list)?.unwrap_or_default())
    }

    /// Returns the CAs that the node trusts for all servers.
    pub(in crate::registry) fn authorities(&self) -> Result<Vec<CertificateDer<'static>>> {
        let mut pending = self.list(TRUST_STORE.as_ref())?;
        pending.extend(self.list(LOCAL_AUTHORITIES.as_ref())?);
        let mut authorities = Vec::new();
        let mut entries = 0;
        let mut total_bytes = 0;
        while let Some(path) = pending.pop() {
            let is_local = path.starts_with(LOCAL_AUTHORITIES);
            self.with(&path, |found| {
                entries += 1;
                if found.kind.is_dir() {
                    if is_local {
                        pending.extend(self.list(&path)?);
                    }
                } else if !is_local || has_extension(&path, "crt") {
                    let bytes = found.bytes()?;
                    total_bytes += bytes.len();
                    // The trust store may also have keys and notes.
                    authorities.extend(if is_local {
                        tls::certificates(&bytes)?
                    } else {
                        tls::any_certificates(&bytes)?
                    });
                }
                ensure!(
                    entries + pending.len() <= MAX_ENTRIES && total_bytes <= MAX_TRUSTED_BYTES,
                    "the trusted certificates exceed {MAX_ENTRIES} files or {} MiB",
                    MAX_TRUSTED_BYTES >> 20
                );
                Ok(())
            })?;
        }
        Ok(authorities)
    }
}

pub fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}
