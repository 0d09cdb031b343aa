//! The backup of the control plane in one file, which `skiff backup` writes on request and a server on a
//! [`Schedule`].
//!
//! The file is a tar archive, optionally inside age encryption, of `backup.json` (the cluster's settings and
//! keys) and `snapshot`.

mod destination;
pub mod encryption;
mod history;
pub mod rotation;
mod s3;
mod schedule;

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
};

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use skiff_control::pki::{Keys, Pki};
use skiff_support::versioned::Format;

pub use self::{history::BackupStatus, s3::read_credentials as read_s3_credentials, schedule::Schedule};
use crate::{
    paths::Paths,
    settings::{FixedSettings, Layer, Record},
    topology,
};

const MANIFEST: &str = "backup.json";
pub const SNAPSHOT: &str = "snapshot";
const FORMAT: Format = Format {
    version: 1,
    remedy: "use another backup",
};
const MAX_MANIFEST_BYTES: u64 = 1 << 20;
const TAR_BLOCK_BYTES: u64 = 512;

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    release: String,
    pub created: jiff::Timestamp,
    pub cluster: FixedSettings,
    pub keys: Keys,
    /// The record of the machine's last start. Releases up to 0.4.0 neither write nor read it.
    #[serde(default)]
    pub settings: Option<Layer>,
}

impl Manifest {
    /// Encodes the manifest. Call this after taking the snapshot: a rotation keeps former keys, so later keys
    /// still open the snapshot.
    pub fn encode(paths: &Paths, cluster: FixedSettings, pki: &Pki) -> Result<String> {
        // Of several nodes on one machine, the first has the record.
        let first = topology::cluster_of(&paths.data).map(|data| Paths::new(data.into(), paths.run.clone()));
        // A backup without the settings is better than none, and its restore says that it lacks them.
        let record = Record::load(first.as_ref().unwrap_or(paths))
            .inspect_err(|error| eprintln!("skiff: warning: the backup will lack the settings: {error:#}"));
        Ok(FORMAT.encode(&Self {
            release: env!("CARGO_PKG_VERSION").into(),
            created: jiff::Timestamp::now(),
            cluster,
            keys: pki.keys()?,
            settings: record.ok().map(|record| record.settings),
        }))
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(future))
}

/// Writes a backup. `snapshot` must write exactly `bytes` bytes.
pub fn write_archive(
    mut out: impl Write,
    encryptor: Option<age::Encryptor>,
    manifest: &str,
    bytes: u64,
    snapshot: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let pack = |out: &mut dyn Write| -> io::Result<()> {
        let mut archive = tar::Builder::new(out);
        let mut header = tar::Header::new_gnu();
        header.set_size(manifest.len() as u64);
        header.set_mode(0o600);
        archive.append_data(&mut header, MANIFEST, manifest.as_bytes())?;
        // The builder takes content only from a reader, so it writes just the header.
        header.set_size(bytes);
        archive.append_data(&mut header, SNAPSHOT, io::empty())?;
        snapshot(&mut **archive.get_mut())?;
        let padding = bytes.next_multiple_of(TAR_BLOCK_BYTES) - bytes;
        io::copy(&mut io::repeat(0).take(padding), archive.get_mut())?;
        archive.finish()
    };
    let Some(encryptor) = encryptor else {
        return pack(&mut out);
    };
    let mut stream = encryptor.wrap_output(out)?;
    pack(&mut stream)?;
    stream.finish().map(drop)
}

/// Writes the two files into `dir`. The archive chooses no path.
#[expect(
    clippy::disallowed_methods,
    reason = "skiff writes these two files without pax records or holes"
)]
pub fn unpack(input: impl Read, dir: &Path) -> Result<Manifest> {
    let mut archive = tar::Archive::new(input);
    // The reader's message would quote the bytes of a file that is no archive.
    for entry in archive.entries()? {
        let Ok(entry) = entry else {
            bail!("the archive cannot be read")
        };
        let (name, limit) = match entry.path()?.to_str() {
            Some(MANIFEST) => (MANIFEST, MAX_MANIFEST_BYTES),
            Some(SNAPSHOT) => (SNAPSHOT, u64::MAX),
            _ => continue,
        };
        io::copy(&mut entry.take(limit), &mut File::create(dir.join(name))?)?;
    }
    FORMAT.read(&dir.join(MANIFEST))?.context("it has no backup.json")
}
