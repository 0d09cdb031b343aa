//! `skiff restore`: fills a data directory from the file of `skiff backup`.

use anyhow::{Context as _, Result, bail, ensure};
use skiff_control::{
    members::identity::Identity,
    pki::{self, Pki},
    snapshot,
};
use skiff_support::{Temporary, remedy};

use super::{backup_volumes as volumes, snapshot as snapshots};
use crate::{
    args::RestoreArgs,
    backup::{SNAPSHOT, coverage::Coverage, encryption, rotation, unpack},
    join::NodeCredentials,
    output::{self, say},
    paths::{IN_DATA, Paths, exists, list, remove},
    server_state,
    settings::{self, Layer, Record},
    topology::{self, Layout, Node},
};

/// Fills a data directory without a store from a backup. Nothing changes before the whole file has been
/// verified.
pub fn run(paths: &Paths, args: &RestoreArgs) -> Result<()> {
    let open = || {
        let (identity, passphrase) = (args.identity.as_deref(), args.passphrase_file.as_deref());
        encryption::open(&args.file, identity, passphrase).with_context(|| format!("read {:?}", args.file))
    };
    let input = open()?;
    let store = paths.data.join("store");
    let is_new = list(&paths.data)?.is_empty();
    paths.create()?;
    let _lock = server_state::lock(paths)?;
    server_state::check_reset_finished(paths, remedy::program())?;
    ensure!(
        server_state::is_store_vacant(paths)?,
        "{store:?} holds a cluster: run {}, or give another --data-dir",
        remedy!("server reset")
    );
    let scratch =
        Temporary::dir(&paths.data).with_context(|| format!("create a directory in {:?}", paths.data))?;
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
    if manifest.is_kind && !topology::is_of_kind(paths)? {
        if is_new {
            // `kind create` takes no directory that another command has begun to use.
            drop(scratch);
            remove(&paths.data, IN_DATA)?;
        }
        bail!(
            "this is a backup of a kind cluster, whose hostPath volumes would get this machine's files here: run `kind create \
             cluster` with the same configuration, then {} and {} for that cluster, and restore into it",
            remedy!("down"),
            remedy!("server reset")
        );
    }
    if args.objects_only {
        manifest.volumes.clear();
    }
    let has_files = !manifest.volumes.is_empty();
    ensure!(
        !has_files || args.file.is_file(),
        "a backup with volumes is read twice, so {:?} must be a regular file",
        args.file
    );
    let files = if has_files { Some(open()?) } else { None };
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
    check_running_workers(paths, &Pki::open(&keys)?)?;
    if let Some(doubt) = &rotation.doubt {
        eprintln!("skiff: {doubt}");
        if !args.yes {
            output::confirm_change("Restore with keys that may have been revoked?")?;
        }
    }
    server_state::begin_restore(paths, &arguments(args)?)?;
    // The settings are recorded before the keys and the store, so that no start finds those without their
    // protection.
    let restored = match &manifest.settings {
        Some(settings) => Some(Record::restore(paths, settings).context("record the backup's settings")?),
        None => None,
    };
    // The identity says that a store must exist, so that no server starts an empty cluster with these keys.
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
    drop(scratch);
    server_state::finish_restore(paths)?;
    // A named cluster cannot be installed, nor can one with several nodes.
    let install = if paths.name().is_some() || Layout::exists(&paths.data) {
        String::new()
    } else {
        format!("{} or ", remedy!("install server"))
    };
    say!(
        "restored the backup of {:.0}. Start the server with {install}{}.",
        manifest.created,
        remedy!("up")
    );
    Ok(())
}

/// Fails if a local node runs with a certificate that the restored cluster would not accept. A node gets a
/// new one when it starts.
fn check_running_workers(paths: &Paths, restored: &Pki) -> Result<()> {
    for node in Node::others(paths).iter().filter(|node| node.is_running()) {
        let joined = NodeCredentials::load(&node.paths)?;
        ensure!(
            joined.is_none_or(|joined| joined.is_valid_for(&restored.join_token())),
            "{} is running with other keys than the backup's: run {} first, which keeps the data",
            node.id,
            remedy!("down")
        );
    }
    Ok(())
}

/// Returns the arguments that repeat a restore.
fn arguments(args: &RestoreArgs) -> Result<String> {
    let mut words = format!("restore {}", server_state::file_argument(&args.file)?);
    for (flag, file) in [
        ("identity", &args.identity),
        ("passphrase-file", &args.passphrase_file),
    ] {
        if let Some(file) = file {
            words.push_str(&format!(" --{flag} {}", server_state::file_argument(file)?));
        }
    }
    if args.objects_only {
        words.push_str(" --objects-only");
    }
    Ok(words)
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
