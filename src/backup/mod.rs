//! The backup of a cluster in one file, which `skiff backup` writes on request and a server on a
//! [`Schedule`].
//!
//! The file is a tar archive, optionally inside age encryption, of `backup.json` (the cluster's settings and
//! keys), `snapshot`, and the [`parts`] of each volume's export.

pub mod coverage;
mod destination;
pub mod encryption;
mod history;
pub mod parts;
pub mod rotation;
mod s3;
mod schedule;

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use skiff_control::pki::{Keys, Pki};
use skiff_node_agent::volumes::Info;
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
    version: 2,
    remedy: "use another backup",
};
const MAX_MANIFEST_BYTES: u64 = 64 << 20;
const TAR_BLOCK_BYTES: u64 = 512;

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    release: String,
    pub created: jiff::Timestamp,
    pub cluster: FixedSettings,
    pub keys: Keys,
    /// The record of the machine's last start. The backups of releases up to 0.4.0 lack it.
    #[serde(default)]
    pub settings: Option<Layer>,
    /// The volumes whose files follow the snapshot, in their order. Version 1 has none.
    #[serde(default)]
    pub volumes: Vec<SavedVolume>,
    /// Whether the cluster is one of `kind create`, whose pods expect nodes with files of their own.
    #[serde(default)]
    pub is_kind: bool,
}

/// A volume whose files are in a backup.
#[derive(Clone, Serialize, Deserialize)]
pub struct SavedVolume {
    /// The name of its PersistentVolume.
    pub name: String,
    /// The name of its node.
    pub node: String,
    /// The description that its node kept.
    pub info: Info,
}

impl Manifest {
    /// Encodes a manifest without volumes. Call this after taking the snapshot: a rotation keeps former keys,
    /// so later keys still open the snapshot.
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
            volumes: Vec::new(),
            is_kind: topology::is_of_kind(paths)?,
        }))
    }

    /// Adds volumes to a server's encoded manifest. Fields that this release does not know are kept.
    pub fn add_volumes(mut manifest: serde_json::Value, volumes: &[SavedVolume]) -> Result<String> {
        ensure!(
            manifest["version"] == FORMAT.version,
            "the server writes backups of format {}, and this program of format {}: use the server's release of skiff",
            manifest["version"],
            FORMAT.version
        );
        manifest["volumes"] = serde_json::to_value(volumes)?;
        Ok(manifest.to_string())
    }
}

/// An archive that is being written.
pub type Builder<'a> = tar::Builder<&'a mut dyn Write>;

/// Writes a backup. `snapshot` must write exactly `bytes` bytes, and `volumes` must [append](parts::Writer)
/// each volume of the manifest.
pub fn write_archive(
    mut out: impl Write,
    encryptor: Option<age::Encryptor>,
    manifest: &str,
    bytes: u64,
    snapshot: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    volumes: impl FnOnce(&mut Builder<'_>) -> io::Result<()>,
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
        volumes(&mut archive)?;
        archive.finish()
    };
    let Some(encryptor) = encryptor else {
        return pack(&mut out);
    };
    let mut stream = encryptor.wrap_output(out)?;
    pack(&mut stream)?;
    stream.finish().map(drop)
}

/// Writes the manifest and the snapshot into `dir`, and verifies the files of the volumes. The archive
/// chooses no path.
pub fn unpack(input: impl Read, dir: &Path) -> Result<Manifest> {
    let mut parts = parts::Reader::default();
    for_each_entry(input, |path, entry| {
        let (name, limit) = match path {
            MANIFEST => (MANIFEST, MAX_MANIFEST_BYTES),
            SNAPSHOT => (SNAPSHOT, u64::MAX),
            _ => return parts.read(path, entry).map(drop),
        };
        io::copy(&mut entry.take(limit), &mut File::create(dir.join(name))?)?;
        Ok(())
    })?;
    let manifest: Option<Manifest> = FORMAT.read(&dir.join(MANIFEST))?;
    let manifest = manifest.context("it has no backup.json")?;
    check_complete(&parts, &manifest.volumes)?;
    Ok(manifest)
}

/// Passes the verified parts of the volumes' exports to `visit`, in their order.
pub fn read_volumes(
    input: impl Read,
    volumes: &[SavedVolume],
    mut visit: impl FnMut(&SavedVolume, &[u8]) -> Result<()>,
) -> Result<()> {
    let mut parts = parts::Reader::default();
    for_each_entry(input, |path, entry| {
        let expected = volumes.get(parts.complete().len());
        let Some(part) = parts.read(path, entry)? else {
            return Ok(());
        };
        let volume = expected.filter(|volume| volume.name == part.volume);
        visit(
            volume.context("the backup has changed since it was verified")?,
            part.data,
        )
    })?;
    check_complete(&parts, volumes)
}

fn check_complete(parts: &parts::Reader, volumes: &[SavedVolume]) -> Result<()> {
    ensure!(
        parts
            .complete()
            .iter()
            .eq(volumes.iter().map(|volume| &volume.name)),
        "the files of its volumes are incomplete"
    );
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "skiff writes these entries without pax records or holes"
)]
fn for_each_entry(input: impl Read, mut visit: impl FnMut(&str, &mut dyn Read) -> Result<()>) -> Result<()> {
    let mut archive = tar::Archive::new(input);
    // The reader's message would quote the bytes of a file that is no archive.
    for entry in archive.entries()? {
        let Ok(mut entry) = entry else {
            bail!("the archive cannot be read")
        };
        let path = entry.path()?.to_string_lossy().into_owned();
        visit(&path, &mut entry)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a backup of two volumes, and their exports. The first has more than one part.
    fn backup(dir: &Path) -> (Vec<u8>, [Vec<u8>; 2]) {
        let paths = Paths::new(dir.into(), dir.join("run"));
        let pki = Pki::open(&paths.pki()).unwrap();
        std::fs::write(paths.pki().join("secrets.key"), [1; 32]).unwrap();
        let volumes = ["pvc-a", "pvc-b"].map(|name| SavedVolume {
            name: name.into(),
            node: "node".into(),
            info: Info::default(),
        });
        let exports = [vec![b'a'; parts::PART_BYTES as usize + 1], vec![b'b'; 700]];
        let manifest = Manifest::encode(&paths, FixedSettings::default(), &pki).unwrap();
        let manifest = Manifest::add_volumes(serde_json::from_str(&manifest).unwrap(), &volumes).unwrap();
        let append = |archive: &mut Builder<'_>| {
            let mut all = volumes.iter().zip(&exports);
            all.try_for_each(|(volume, export)| {
                let mut out = parts::Writer::new(archive, &volume.name);
                out.write_all(export)?;
                out.finish()
            })
        };
        let mut file = Vec::new();
        write_archive(&mut file, None, &manifest, 1, |out| out.write_all(b"s"), append).unwrap();
        (file, exports)
    }

    #[test]
    fn volumes_come_back_in_parts_of_a_bounded_size() {
        let dir = tempfile::tempdir().unwrap();
        let (file, exports) = backup(dir.path());
        let manifest = unpack(&file[..], dir.path()).unwrap();
        let mut read = [Vec::new(), Vec::new()];
        let collect = |volume: &SavedVolume, data: &[u8]| {
            assert!(data.len() as u64 <= parts::PART_BYTES);
            read[usize::from(volume.name == "pvc-b")].extend_from_slice(data);
            Ok(())
        };
        read_volumes(&file[..], &manifest.volumes, collect).unwrap();
        assert!(read == exports);
    }

    #[test]
    fn a_manifest_keeps_unknown_fields_and_is_refused_in_another_format() {
        let add =
            |version: u32| Manifest::add_volumes(serde_json::json!({"version": version, "later": 7}), &[]);
        assert!(add(FORMAT.version).unwrap().contains(r#""later":7"#));
        assert!(add(FORMAT.version + 1).is_err());
    }

    #[test]
    fn a_backup_with_a_truncated_damaged_or_missing_part_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (file, _) = backup(dir.path());
        let blocks = file.chunks(512).enumerate();
        let headers = blocks.filter(|(_, block)| block.starts_with(b"volumes/"));
        let starts = Vec::from_iter(headers.map(|(index, _)| index * 512));
        assert_eq!(starts.len(), 5);
        let is_refused = |file: &[u8]| unpack(file, dir.path()).is_err();
        for start in &starts {
            assert!(is_refused(&file[..*start]), "{start}");
        }
        for pair in starts.windows(2) {
            assert!(
                is_refused(&[&file[..pair[0]], &file[pair[1]..]].concat()),
                "{pair:?}"
            );
            let mut damaged = file.clone();
            damaged[pair[0] + 512] ^= 1;
            assert!(is_refused(&damaged), "{pair:?}");
        }
    }
}
