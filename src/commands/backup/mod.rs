//! `skiff backup` and `skiff restore`: the control plane in one file. A server writes the same file on a [`Schedule`].
//!
//! The file is a tar archive, optionally inside age encryption, of `backup.json` (the cluster's settings and keys) and `snapshot`.

mod destination;
mod encryption;
mod ledger;
mod rotation;
mod s3;
mod schedule;

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use skiff_control::{
    members::identity::Identity,
    pki::{self, Keys, Pki},
    snapshot,
};
use skiff_support::versioned::Format;

pub use self::{
    ledger::{BackupStatus, FILE as LEDGER_FILE, is_scheduled_file},
    s3::read_credentials as read_s3_credentials,
    schedule::Schedule,
};
use super::{reset, server, snapshot as snapshots};
use crate::{
    cli::{BackupArgs, RestoreArgs},
    cluster::FixedSettings,
    output::{self, say},
    paths::Paths,
};

const MANIFEST: &str = "backup.json";
const SNAPSHOT: &str = "snapshot";
const FORMAT: Format = Format {
    version: 1,
    remedy: "use another backup",
};
const MAX_MANIFEST_BYTES: u64 = 1 << 20;
const TAR_BLOCK_BYTES: u64 = 512;

#[derive(Serialize, Deserialize)]
struct Manifest {
    release: String,
    created: jiff::Timestamp,
    cluster: FixedSettings,
    keys: Keys,
}

impl Manifest {
    /// Encodes the manifest. Call this after taking the snapshot: a rotation keeps former keys, so later keys still open the snapshot.
    fn encode(cluster: FixedSettings, pki: &Pki) -> Result<String> {
        Ok(FORMAT.encode(&Self {
            release: env!("CARGO_PKG_VERSION").into(),
            created: jiff::Timestamp::now(),
            cluster,
            keys: pki.keys()?,
        }))
    }
}

/// Writes a backup of the running server, or of the data directory while it is stopped.
pub fn save(paths: &Paths, args: &BackupArgs) -> Result<()> {
    let encryptor = encryption::encryptor(args)?;
    let cluster = FixedSettings::read(&paths.data)?.filter(|_| paths.ca_key().exists());
    let cluster =
        cluster.with_context(|| format!("{:?} holds no server; run this on a server", paths.data))?;
    let target = output::regular_file(&args.file, "give the path of a regular file for the backup")?;
    // The unencrypted snapshot stays in the data directory, which holds the same data.
    let scratch = scratch(paths)?;
    let snapshot = scratch.path().join(SNAPSHOT);
    let summary = snapshots::take(paths, &snapshot)?;
    // The keys come from a serving server, because the first of several nodes may have missed a rotation.
    let server = crate::local_nodes::command::serving_server(paths)?;
    let manifest = Manifest::encode(cluster, &Pki::open(&server.as_ref().unwrap_or(paths).pki())?)?;
    let is_encrypted = encryptor.is_some();
    output::save(&target, |file| {
        let mut snapshot = File::open(&snapshot)?;
        let bytes = snapshot.metadata()?.len();
        let written = write_archive(file, encryptor, &manifest, bytes, |out| {
            io::copy(&mut snapshot, out).map(drop)
        });
        written.with_context(|| format!("write {target:?}"))
    })?;
    snapshots::print(&summary);
    say!("saved {}", args.file.display());
    if !is_encrypted {
        say!("It is not encrypted and contains the cluster's keys and Secrets: keep it private.");
    }
    Ok(())
}

/// Fills a data directory without a store from a backup. Nothing changes before the whole file has been verified.
pub fn restore(paths: &Paths, args: &RestoreArgs) -> Result<()> {
    let input = encryption::open(args).with_context(|| format!("read {:?}", args.file))?;
    let store = paths.data.join("store");
    paths.create()?;
    let _lock = server::lock(paths)?;
    reset::check_finished(paths)?;
    ensure!(
        store
            .read_dir()
            .map_or(true, |mut entries| entries.next().is_none()),
        "{store:?} holds a cluster: run `skiff server reset`, or give another --data-dir"
    );
    let scratch = scratch(paths)?;
    let snapshot = scratch.path().join(SNAPSHOT);
    let keys = scratch.path().join("pki");
    let verified = unpack(input, scratch.path()).and_then(|manifest| {
        snapshot::inspect(&snapshot)?;
        pki::prepare_member_key(&keys)?;
        manifest.keys.install(&keys)?;
        Ok((manifest, Pki::open(&keys)?.pins()))
    });
    let (manifest, pins) =
        verified.with_context(|| format!("{:?} is corrupt, or is not a backup", args.file))?;
    let has_keys = paths.ca_key().exists();
    // This file remains after a reset or an interrupted restore.
    let was_server = paths.data.join("member.json").exists();
    ensure!(
        (!paths.is_node_only() || was_server) && (!has_keys || Pki::open(&paths.pki())?.pins() == pins),
        "{:?} holds keys that are not the backup's: run `skiff server reset` if it is a server, or give another --data-dir",
        paths.data
    );
    rotation::warn(paths, &keys, &snapshot, scratch.path());
    // First: if we are killed, no server starts an empty cluster here, and the restore can be repeated.
    let identity = Identity {
        stored: true,
        ..Identity::first().alone()
    };
    identity.save(&paths.data)?;
    manifest.cluster.record(&paths.data)?;
    if !has_keys {
        skiff_sys::tree::remove(paths.pki())?;
        skiff_support::atomic_file::rename_synced(&keys, &paths.pki()).context("store the keys")?;
    }
    snapshots::print(&snapshot::restore(&snapshot, &store, identity.id)?);
    say!("{}", snapshots::RETAINED);
    say!(
        "restored the backup of {:.0}. Start the server with `{1} install server` or `{1} up`. A backup has no flags, so give \
         those of the old server again, such as --local-only.",
        manifest.created,
        paths.command()
    );
    Ok(())
}

fn scratch(paths: &Paths) -> Result<tempfile::TempDir> {
    let parent = paths.snapshots();
    let made = std::fs::create_dir_all(&parent)
        .and_then(|()| tempfile::Builder::new().prefix(".backup-").tempdir_in(&parent));
    made.with_context(|| format!("create a directory in {parent:?}"))
}

fn block_on<T>(future: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(future))
}

/// Writes a backup. `snapshot` must write exactly `bytes` bytes.
fn write_archive(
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
fn unpack(input: impl Read, dir: &Path) -> Result<Manifest> {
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
