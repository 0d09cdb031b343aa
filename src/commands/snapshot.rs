//! `skiff snapshot`: the cluster's whole store in one file.

use std::{
    fs::File,
    io::{BufWriter, Write as _},
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use http_body_util::BodyExt as _;
use hyper::Request;
use kube::Client;
use serde_json::Value;
use skiff_control::{
    OpenError,
    members::identity::Identity,
    snapshot::{self, Offline, Snapshot, Summary},
};

use crate::{
    args::{SnapshotArgs, SnapshotCommand},
    executor, kubeconfig,
    output::say,
    paths::{Paths, exists},
    server_state,
    settings::FixedSettings,
    topology::Node,
};

/// Tells the user of a restore what becomes of pending deletions.
pub const RETAINED: &str = "Volumes that this state was about to delete, or that may have been retained since, get the reclaim policy Retain, and a VolumeRetained event.\n\
     No volume backup expires until you confirm its claim's retention; `skiff volume status -A` shows how.";

pub fn run(paths: &Paths, args: &SnapshotArgs) -> Result<()> {
    match &args.command {
        SnapshotCommand::Save { file } => {
            print(&save(file, |out| write(paths, out))?);
            say!("saved {}", file.display());
        }
        SnapshotCommand::Inspect { file } => print(&snapshot::inspect(file)?),
        SnapshotCommand::Restore { file } => restore(paths, file)?,
    }
    Ok(())
}

/// Creates the store from a snapshot. Nothing changes before the whole file has been verified.
fn restore(paths: &Paths, file: &Path) -> Result<()> {
    const COMMAND: &str = "snapshot restore";
    let store = paths.data.join("store");
    paths.create()?;
    // A snapshot cannot finish the restore of a backup, which also has keys and volumes.
    match server_state::interrupted_restore(paths)? {
        Some(words) if words.starts_with(COMMAND) => {}
        _ => server_state::check_finished(paths)?,
    }
    if !server_state::is_store_vacant(paths)? {
        return Err(OpenError::NotEmpty { dir: store }.into());
    }
    let _lock = server_state::lock(paths)?;
    let settings = FixedSettings::read(&paths.data)?;
    let identity = Identity::load(&paths.data)?.unwrap_or_else(Identity::first);
    let snapshot = Snapshot::read(file)?;
    server_state::begin_restore(
        paths,
        &format!("{COMMAND} {}", server_state::file_argument(file)?),
    )?;
    let summary = snapshot.restore(&store, identity.id)?;
    // The snapshot lists the members of the time it was taken, not those of this cluster.
    identity.alone().save(&paths.data)?;
    server_state::finish_restore(paths)?;
    print(&summary);
    say!("{RETAINED}");
    say!("{}", super::confirm_restore::advice());
    say!(
        "restored; decrypting its Secrets needs the cluster's keys, {}",
        paths.pki().display()
    );
    if settings.is_none() {
        say!(
            "Its --cluster-cidr, --service-cidr and --cluster-domain are not in it: copy cluster.json of the old data directory to \
             {}, or give them at the first start, unless they were the defaults",
            paths.data.display()
        );
    }
    Ok(())
}

/// Writes a snapshot of the running server, or of the data directory while it is stopped.
fn write(paths: &Paths, out: &mut File) -> Result<()> {
    match stopped(paths)? {
        Some(store) => write_stopped(&store, out),
        None => {
            executor::runtime()?.block_on(async { download(&kubeconfig::client(paths).await?, out).await })
        }
    }
}

pub(super) fn write_stopped(store: &Offline, out: &mut File) -> Result<()> {
    let mut out = BufWriter::with_capacity(64 << 10, out);
    let written = store.snapshot().write(&mut out);
    written.context("write the snapshot")
}

/// Returns a path that opens a file again, even if it has no name.
pub(super) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Reads back a snapshot that has just been written.
pub(super) fn verify(file: &File) -> Result<Summary> {
    snapshot::inspect(&path_of(file)).context("the snapshot is incomplete")
}

/// Prints what a snapshot or a store holds.
pub fn print(summary: &Summary) {
    say!(
        "  revision {}, {} objects, {:.1} MB",
        summary.revision,
        summary.keys,
        summary.bytes as f64 / 1e6
    );
    for (kind, count) in &summary.kinds {
        say!("  {count:>8} {kind}");
    }
}

/// Writes a snapshot with `write`, and replaces `file` only once the snapshot is complete.
fn save(file: &Path, write: impl FnOnce(&mut File) -> Result<()>) -> Result<Summary> {
    let target = crate::output::regular_file(
        file,
        "a snapshot is verified by reading it back, so give the path of a regular file",
    )?;
    crate::output::save(&target, |unfinished| {
        write(unfinished)?;
        verify(unfinished)
    })
}

/// Opens the most advanced store of the servers on this machine, including entries that are only in its log;
/// `None` while a server has its store open, or serves.
pub(super) fn stopped(paths: &Paths) -> Result<Option<Offline>> {
    // Opening the store first waits for the holder of its lock, which may be a server that is stopping.
    if crate::topology::serving_server(paths)?.is_some() || kubeconfig::is_own_server_ready(paths) {
        return Ok(None);
    }
    let mut stores = Vec::new();
    let mut failures = Vec::new();
    for node in Node::all(paths) {
        let dir = node.paths.data.join("store");
        if !exists(&dir)? {
            continue;
        }
        let id = Identity::load(&node.paths.data)?.map_or(Identity::first().id, |known| known.id);
        match Offline::open(&dir, id) {
            Ok(offline) => stores.push(offline),
            Err(OpenError::Locked { .. }) => return Ok(None),
            Err(error) => failures.push(error),
        }
    }
    // Of equal logs, the first server's is saved.
    let Some(offline) = stores.into_iter().rev().max_by_key(Offline::log_end) else {
        let store = paths.data.join("store");
        let error = failures
            .pop()
            .with_context(|| format!("{store:?} does not exist: there is nothing to save"))?;
        return Err(error.into());
    };
    for error in failures {
        let error = skiff_support::chain(&error);
        eprintln!(
            "skiff: warning: the store of another server is saved, because one cannot be read: {error}"
        );
    }
    if offline.lost() > 0 {
        say!(
            "the last {} records of the log are corrupt or missing: writes in them may have been acknowledged, and are not saved",
            offline.lost()
        );
    }
    Ok(Some(offline))
}

/// Streams a snapshot from the running server.
pub(super) async fn download(client: &Client, out: &mut File) -> Result<()> {
    let request = Request::get("/skiff/v1/snapshot").body(kube::client::Body::empty())?;
    let response = client.send(request).await.context("request the snapshot")?;
    let code = response.status();
    let mut body = response.into_body();
    if !code.is_success() {
        let answer = body.collect().await.context("read the response")?.to_bytes();
        // If the body is no Status, the error has only the HTTP status.
        let status: Value = serde_json::from_slice(&answer).unwrap_or_default();
        bail!(
            "the server returned {code}: {}",
            status["message"].as_str().unwrap_or_default()
        );
    }
    while let Some(frame) = body.frame().await {
        if let Ok(piece) = frame.context("read the snapshot")?.into_data() {
            out.write_all(&piece).context("write the snapshot")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    const SNAPSHOT: &[u8] = include_bytes!("../../control/store/tests/data/snapshot-format-1");

    #[test]
    fn a_snapshot_follows_links_and_touches_nothing_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let place = |name: &str| dir.path().join(name);
        std::fs::write(place("old"), "old").unwrap();
        std::fs::write(place("link.unfinished"), "not ours").unwrap();
        symlink("old", place("link")).unwrap();

        save(&place("link"), |out| Ok(out.write_all(&SNAPSHOT[..99])?)).unwrap_err();
        assert_eq!(std::fs::read(place("old")).unwrap(), b"old");
        save(&place("link"), |out| Ok(out.write_all(SNAPSHOT)?)).unwrap();
        assert!(place("link").is_symlink());
        assert_eq!(std::fs::read(place("old")).unwrap(), SNAPSHOT);
        let mode = place("old").metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(std::fs::read(place("link.unfinished")).unwrap(), b"not ours");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn devices_are_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("stdout");
        symlink("/dev/null", &link).unwrap();
        let error = save(&link, |_| panic!("nothing is written")).unwrap_err();
        assert!(error.to_string().contains("not a regular file"), "{error:#}");
        assert!(link.is_symlink());
    }
}
