//! `skiff backup` and `skiff restore`: the control plane in one file.

use std::{fs::File, io};

use anyhow::{Context as _, Result, ensure};
use skiff_control::{
    members::identity::Identity,
    pki::{self, Pki},
    snapshot,
};
use skiff_support::remedy;

use super::{reset, server, snapshot as snapshots};
use crate::{
    args::{BackupArgs, RestoreArgs},
    backup::{Manifest, SNAPSHOT, encryption, rotation, unpack, write_archive},
    output::{self, say},
    paths::{Paths, exists, list},
    settings::{self, FixedSettings, Layer, Record},
    topology,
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
    // The keys come from a serving server, because the first of several nodes may have missed a rotation.
    let server = topology::serving_server(paths)?;
    let manifest = Manifest::encode(
        paths,
        cluster,
        &Pki::open(&server.as_ref().unwrap_or(paths).pki())?,
    )?;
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

/// Fills a data directory without a store from a backup. Nothing changes before the whole file has been
/// verified.
pub fn restore(paths: &Paths, args: &RestoreArgs) -> Result<()> {
    let input = encryption::open(
        &args.file,
        args.identity.as_deref(),
        args.passphrase_file.as_deref(),
    )
    .with_context(|| format!("read {:?}", args.file))?;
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
        Ok((manifest, Pki::open(&keys)?.pins()))
    });
    let (manifest, pins) =
        verified.with_context(|| format!("{:?} is corrupt, or is not a backup", args.file))?;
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
    rotation::warn(paths, &keys, &snapshot, scratch.path());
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
    snapshots::print(&snapshot::restore(&snapshot, &store, identity.id)?);
    say!("{}", snapshots::RETAINED);
    match manifest.settings.zip(restored) {
        Some((backup, restored)) => report_settings(paths, &backup, restored),
        None => say!(
            "This backup has no settings, so give the flags of the old server again, such as --local-only."
        ),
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
    let outputs = ["audit-log-path", "backup-dir", "backup-s3-url"];
    let shared = Vec::from_iter(outputs.into_iter().filter(|name| restored.contains_key(*name)));
    if !shared.is_empty() {
        say!(
            "If the original cluster still runs, give this copy its own --{}.",
            shared.join(" and --")
        );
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
