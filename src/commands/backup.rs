//! `skiff backup`: the cluster in one file.

use std::{fs::File, io};

use anyhow::{Context as _, Result};
use skiff_support::Temporary;

use super::{backup_sources::Sources, backup_volumes as volumes, snapshot as snapshots};
use crate::{
    args::BackupArgs,
    backup::{Builder, Manifest, SNAPSHOT, coverage::Coverage, encryption, rotation, write_archive},
    output::{self, say},
    paths::Paths,
    settings::FixedSettings,
};

/// Writes a backup of the running server, or of the data directory while it is stopped.
pub fn save(paths: &Paths, args: &BackupArgs) -> Result<()> {
    let encryptor = encryption::encryptor(&args.recipient, args.passphrase_file.as_deref())?;
    let cluster = FixedSettings::read(&paths.data)?.filter(|_| paths.ca_key().exists());
    let cluster =
        cluster.with_context(|| format!("{:?} holds no server; run this on a server", paths.data))?;
    let target = output::regular_file(&args.file, "give the path of a regular file for the backup")?;
    // The unencrypted snapshot stays in the data directory, which holds the same data.
    let scratch = scratch(paths)?;
    let snapshot = scratch.path().join(SNAPSHOT);
    let summary = snapshots::take(paths, &snapshot)?;
    let sources = Sources::new(paths);
    let (coverage, saved) = match Coverage::in_snapshot(&snapshot) {
        Ok(coverage) if args.objects_only => (coverage, Vec::new()),
        Ok(coverage) => {
            let saved = sources.select(&coverage)?;
            (coverage, saved)
        }
        // The volumes would only be named, and a damaged object must not prevent every backup.
        Err(_) if args.objects_only => (Vec::new(), Vec::new()),
        Err(error) => return Err(error.context("cannot list the volumes; pass --objects-only to save none")),
    };
    let manifest = Manifest::encode(paths, cluster, &rotation::latest_keys(paths)?, &saved)?;
    let is_encrypted = encryptor.is_some();
    let mut included = Vec::new();
    output::save(&target, |file| {
        let mut snapshot = File::open(&snapshot)?;
        let bytes = snapshot.metadata()?.len();
        let copy = |out: &mut dyn io::Write| io::copy(&mut snapshot, out).map(drop);
        let append = |archive: &mut Builder<'_>| {
            for volume in &saved {
                if sources.append(archive, volume).map_err(io::Error::other)? {
                    included.push(volume.clone());
                }
            }
            Ok(())
        };
        write_archive(file, encryptor, &manifest, bytes, copy, append)
            .with_context(|| format!("write {target:?}"))
    })?;
    snapshots::print(&summary);
    volumes::report_saved(&coverage, &included);
    say!("saved {}", args.file.display());
    if !is_encrypted {
        say!("It is not encrypted and contains the cluster's keys and Secrets: keep it private.");
    }
    sources.check_exact()
}

pub(super) fn scratch(paths: &Paths) -> Result<Temporary> {
    Temporary::dir(&paths.data).with_context(|| format!("create a directory in {:?}", paths.data))
}
