//! `skiff backup` and `skiff restore`: the cluster in one file.

use std::{fs::File, io};

use anyhow::{Context as _, Result, ensure};
use skiff_control::{
    members::identity::Identity,
    pki::{self, Pki},
    snapshot,
};
use skiff_support::remedy;

use super::{backup_volumes as volumes, reset, server, snapshot as snapshots};
use crate::{
    args::{BackupArgs, RestoreArgs},
    backup::{Builder, Manifest, SNAPSHOT, coverage::Coverage, encryption, rotation, unpack, write_archive},
    output::{self, say},
    paths::{Paths, exists, list},
    settings::{self, FixedSettings, Layer, Record},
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
    let (coverage, saved) = match Coverage::in_snapshot(&snapshot) {
        Ok(coverage) if args.objects_only => (coverage, Vec::new()),
        Ok(coverage) => {
            let saved = volumes::select(paths, &coverage)?;
            (coverage, saved)
        }
        // The volumes would only be named, and a damaged object must not prevent every backup.
        Err(_) if args.objects_only => (Vec::new(), Vec::new()),
        Err(error) => return Err(error.context("cannot list the volumes; pass --objects-only to save none")),
    };
    let manifest = Manifest::encode(paths, cluster, &rotation::latest_keys(paths)?, &saved)?;
    let is_encrypted = encryptor.is_some();
    output::save_unnamed(&target, |file| {
        let mut snapshot = File::open(&snapshot)?;
        let bytes = snapshot.metadata()?.len();
        let copy = |out: &mut dyn io::Write| io::copy(&mut snapshot, out).map(drop);
        let append = |archive: &mut Builder<'_>| {
            let mut saved = saved.iter();
            let appended = saved.try_for_each(|volume| volumes::append(paths, archive, volume));
            appended.map_err(io::Error::other)
        };
        write_archive(file, encryptor, &manifest, bytes, copy, append)
            .with_context(|| format!("write {target:?}"))
    })?;
    snapshots::print(&summary);
    volumes::report_saved(&coverage, &saved);
    say!("saved {}", args.file.display());
    if !is_encrypted {
        say!("It is not encrypted and contains the cluster's keys and Secrets: keep it private.");
    }
    Ok(())
}

/// Fills a data directory without a store from a backup. Nothing changes before the whole file has been
/// verified.
pub fn restore(paths: &Paths, args: &RestoreArgs) -> Result<()> {
    let open = || {
        encryption::open(
            &args.file,
            args.identity.as_deref(),
            args.passphrase_file.as_deref(),
        )
        .with_context(|| format!("read {:?}", args.file))
    };
    let input = open()?;
    let store = paths.data.join("store");
    paths.create()?;
    let _lock = server::lock(paths)?;
    reset::check_finished(paths)?;
    ensure!(
        list(&store)?.is_empty(),
        "{store:?} holds a cluster: run {}, or give another --data-dir",
        remedy!("server reset")
    );
    let scratch = scratch(paths)?;
    let snapshot = scratch.path().join(SNAPSHOT);
    let keys = scratch.path().join("pki");
    let verified = unpack(input, scratch.path()).and_then(|manifest| {
        snapshot::inspect(&snapshot)?;
        pki::prepare_member_key(&keys)?;
        manifest.keys.install(&keys)?;
        Pki::open(&keys)?;
        Ok(manifest)
    });
    let mut manifest = verified.with_context(|| format!("{:?} is corrupt, or is not a backup", args.file))?;
    if args.objects_only {
        manifest.volumes.clear();
    }
    let files = if manifest.volumes.is_empty() {
        None
    } else {
        ensure!(
            args.file.is_file(),
            "a backup with volumes is read twice, so {:?} must be a regular file",
            args.file
        );
        Some(open()?)
    };
    let rotation = rotation::keep_newer_keys(paths, &keys, scratch.path())?;
    let pins = Pki::open(&keys)?.pins();
    let has_keys = exists(&paths.ca_key())?;
    // This file remains after a reset or an interrupted restore.
    let was_server = exists(&paths.data.join("member.json"))?;
    let is_node_only = exists(&paths.node_kubeconfig())? && paths.is_node_only();
    ensure!(
        (!is_node_only || was_server) && (!has_keys || Pki::open(&paths.pki())?.pins() == pins),
        "{:?} holds keys that are not the backup's: run {} if it is a server, or give another --data-dir",
        paths.data,
        remedy!("server reset")
    );
    if let Some(doubt) = &rotation.doubt {
        eprintln!("skiff: {doubt}");
        if !args.yes {
            output::confirm_change("Restore with keys that may have been revoked?")?;
        }
    }
    // The settings are recorded before the keys and the store, so that no start finds those without their
    // protection.
    let restored = match &manifest.settings {
        Some(settings) => Some(Record::restore(paths, settings).context("record the backup's settings")?),
        None => None,
    };
    // The identity is next: if we are killed, no server starts an empty cluster here, and the restore can be
    // repeated.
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
    // The store is last, so that no server starts with only some of the volumes.
    if let Some(files) = files {
        volumes::restore(paths, files, &manifest)?;
    }
    snapshots::print(&snapshot::restore(&snapshot, &store, identity.id)?);
    match Coverage::in_snapshot(&snapshot) {
        Ok(coverage) => volumes::report_left_out(&coverage, &manifest.volumes),
        Err(error) => eprintln!("skiff: warning: cannot list the volumes: {error:#}"),
    }
    if let Some(source) = &rotation.kept {
        say!("The cluster keeps its rotation of keys, which {source:?} has and the backup lacks.");
    }
    say!("{}", snapshots::RETAINED);
    say!("{}", super::confirm_restore::advice());
    match manifest.settings.zip(restored) {
        Some((backup, restored)) => report_settings(paths, &backup, restored),
        None => say!("This backup has no settings, so give the flags of the old server again."),
    }
    // A named cluster cannot be installed.
    let install = match paths.name() {
        Some(_) => String::new(),
        None => format!("{} or ", remedy!("install server")),
    };
    say!(
        "restored the backup of {:.0}. Start the server with {install}{}.",
        manifest.created,
        remedy!("up")
    );
    Ok(())
}

/// Says which settings the next start keeps, and which of the backup it lacks.
fn report_settings(paths: &Paths, backup: &Layer, mut restored: Layer) {
    // A named cluster gets addresses of its own.
    restored.retain(|_, entry| entry.source != settings::Source::Slot || paths.name().is_none());
    let kept = settings::arguments(&restored, |_| true);
    if !kept.is_empty() {
        say!("The next start keeps {}.", output::printable(&kept.join(" ")));
    }
    let mut lacking = backup.clone();
    lacking.retain(|name, entry| {
        settings::Key::named(name).is_some_and(|key| key.is_chosen(entry))
            && restored.get(name).is_none_or(|kept| kept.values != entry.values)
    });
    let lacking = settings::arguments(&lacking, |_| true);
    if !lacking.is_empty() {
        say!(
            "The old server also had {}; give those again if you need them.",
            output::printable(&lacking.join(" "))
        );
    }
}

fn scratch(paths: &Paths) -> Result<tempfile::TempDir> {
    let parent = paths.snapshots();
    let made = std::fs::create_dir_all(&parent)
        .and_then(|()| tempfile::Builder::new().prefix(".backup-").tempdir_in(&parent));
    made.with_context(|| format!("create a directory in {parent:?}"))
}
