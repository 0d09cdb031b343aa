//! `skiff backup`: the cluster in one file.

use std::{fs::File, io, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{
    administration::{self, Query},
    backup_sources::Sources,
    backup_volumes as volumes, snapshot as snapshots,
};
use crate::{
    args::BackupArgs,
    backup::{Builder, Manifest, coverage::Coverage, encryption, write_archive},
    choice::Choice,
    executor,
    output::{self, say},
    settings::FixedSettings,
};

/// Writes a backup of a running cluster, or of this machine's data directory while its server is stopped.
pub fn save(choice: &Choice, args: &BackupArgs) -> Result<()> {
    let encryptor = encryption::encryptor(&args.recipient, args.passphrase_file.as_deref())?;
    write(choice, &args.file, encryptor, args.objects_only)
}

/// Writes a backup as [`save`] does, with keys that have been read.
pub fn write(
    choice: &Choice,
    file: &Path,
    encryptor: Option<age::Encryptor>,
    objects_only: bool,
) -> Result<()> {
    if let Some(paths) = choice.server_paths() {
        ensure!(
            FixedSettings::read(&paths.data)?.is_some() && paths.ca_key().exists(),
            "{:?} holds no server; run this on a server, or pass --kubeconfig",
            paths.data
        );
    }
    let target = output::regular_file(file, "give the path of a regular file for the backup")?;
    // The unencrypted snapshot has no name, and is not beside the backup, whose disk may not be trusted. A
    // server's data directory holds the same data anyway.
    let dir = choice
        .server_paths()
        .map_or_else(std::env::temp_dir, |paths| paths.data.clone());
    let mut unnamed = tempfile::tempfile_in(&dir).with_context(|| format!("create a file in {dir:?}"))?;
    let manifest = take(choice, &mut unnamed)?;
    let summary = snapshots::verify(&unnamed)?;
    let snapshot = snapshots::path_of(&unnamed);
    let sources = Sources::new(choice);
    let (coverage, saved) = match Coverage::in_snapshot(&snapshot) {
        Ok(coverage) if objects_only => (coverage, Vec::new()),
        Ok(coverage) => {
            let saved = sources.select(&coverage)?;
            (coverage, saved)
        }
        // The volumes would only be named, and a damaged object must not prevent every backup.
        Err(_) if objects_only => (Vec::new(), Vec::new()),
        Err(error) => return Err(error.context("cannot list the volumes; pass --objects-only to save none")),
    };
    let manifest = Manifest::add_volumes(manifest, &saved)?;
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
    say!("saved {}", file.display());
    if !is_encrypted {
        say!("It is not encrypted and contains the cluster's keys and Secrets: keep it private.");
    }
    sources.check_exact()
}

/// Writes a snapshot to `out`, and then returns the manifest, whose keys therefore open it.
fn take(choice: &Choice, out: &mut File) -> Result<Value> {
    let manifest: Value = if let Some(paths) = choice.server_paths()
        && let Some(store) = snapshots::stopped(paths)?
    {
        snapshots::write_stopped(&store, out)?;
        administration::ask_offline(paths, &Query::Manifest)?
    } else {
        executor::runtime()?.block_on(async {
            // Both come from one server, because another may not have adopted the newest keys yet.
            let client = administration::connect(choice).await?.client_of_one().await?;
            snapshots::download(&client, out).await?;
            administration::ask(choice, &client, &Query::Manifest).await
        })?
    };
    if manifest["settings"].is_null() {
        eprintln!(
            "skiff: warning: the backup will lack the settings, because the server cannot read their record"
        );
    }
    Ok(manifest)
}
