//! Tells skiff's files in the data and run directories from those of the user, and removes only the former.
//!
//! Once skiff uses a directory, `agent` and the regular files with the names in `IN_DATA` and `IN_RUN` are
//! its own. Each command that removes or replaces them first proves that they are this cluster's, and not in
//! use:
//! - `down` needs a matching pair of directories, and a file that only skiff writes. It stops the processes,
//!   locks `server.lock` and `forwarder`, and refuses while a pod runs from another run directory.
//! - `down --purge` also removes `store` and `pki` only if skiff's files are in them, and of `logs` and
//!   `snapshots` only skiff's files.
//! - `server reset` only moves files. It locks `server.lock`, and refuses while a monitor runs or if it would
//!   move a mount point.
//! - `restore` and `snapshot restore` lock `server.lock`, and need a store that no server has written. For
//!   `restore`, existing keys must be the backup's, unless the `pki` has no CA key.
//! - `server --recover` locks the store, and needs a confirmation.
//! - `server --join` locks `server.lock`, and refuses a directory that holds a cluster.
//! - `agent --join` replaces `node.kubeconfig` and `cluster.json` only if the token's cluster accepts the
//!   node, and has the settings of any server in this data directory.
//!   In another cluster, the agent then removes the old pods and keeps the volumes.

use std::{
    fs,
    io::{self, ErrorKind},
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use skiff_control::members::identity::Identity;
use skiff_support::temporary;
use skiff_sys::mount_point::is_mount_point;

use super::{if_present, list, names, run_dir};
use crate::{earlier_releases, process};

/// The entries that skiff makes in the data directory. Only the volume store removes `agent`.
pub const IN_DATA: &[&str] = &[
    "agent",
    names::FIXED_SETTINGS,
    "forwarder",
    names::KIND,
    names::KIND_CREATING,
    names::KIND_REGISTRIES,
    "kubeconfig",
    names::LAYOUT,
    "logs",
    "member.json",
    "node.kubeconfig",
    "pki",
    "pki.joining",
    names::PUBLISHED_PORTS,
    run_dir::RECORD,
    "server.lock",
    names::RESET,
    names::RESETTING,
    names::RESTORING,
    "scheduled-backups",
    "servers",
    "snapshots",
    "store",
    names::STORE_ORIGIN,
    skiff_manifests::INVENTORY_FILE,
    names::RECORD,
];
/// The entries that skiff makes in the run directory.
pub const IN_RUN: &[&str] = &[
    names::ADDED_NODE,
    "agent",
    "agent.foreground.json",
    "agent.json",
    "monitor.json",
    "notify.sock",
    run_dir::OWNER,
    names::BACKUP_HISTORY,
    skiff_manifests::REPORT_FILE,
    names::SERVER_ADDRESS,
    "server.foreground.json",
    "server.json",
    "switch.json",
    "switch-monitor.json",
    names::SWITCH_NOTIFY_SOCKET,
    names::TOPOLOGY,
    process::SWITCH_DIR,
    names::SWITCH_SOCKET,
];

/// Whether a directory has a file that only skiff makes. A common name counts only with skiff's content. A
/// file that cannot be read is no mark, so the directory is left alone.
pub fn is_marked(dir: &Path) -> bool {
    const UNIQUE: [&str; 7] = [
        "agent/images/layers",
        "agent/volume-owner.json",
        "agent.foreground.json",
        names::KIND,
        "node.kubeconfig",
        names::SERVER_ADDRESS,
        "server.foreground.json",
    ];
    let is_lock = |name: &&str| {
        dir.join(name)
            .metadata()
            .is_ok_and(|found| found.is_file() && found.len() == 0)
    };
    UNIQUE.iter().any(|name| dir.join(name).exists())
        || ["agent/lock", "server.lock"].iter().any(is_lock)
        || run_dir::recorded(dir).is_some()
        || run_dir::has_owner(dir)
        || has_fixed_settings(dir)
        || matches!(Identity::load(dir), Ok(Some(_)))
        || process::ROLES
            .iter()
            .any(|role| process::is_record(&process::file(dir, role)))
}

/// Whether a directory has skiff's `cluster.json`, and not another program's.
fn has_fixed_settings(dir: &Path) -> bool {
    let bytes = fs::read(dir.join(names::FIXED_SETTINGS)).unwrap_or_default();
    serde_json::from_slice::<serde_json::Value>(&bytes).is_ok_and(|found| {
        let keys = ["cluster_cidr", "service_cidr", "cluster_domain"];
        keys.iter().all(|key| found[key].is_string())
    })
}

/// Refuses a directory that was mistyped: one that is not marked, and has entries with these names that are
/// not empty.
pub fn check_own(dir: &Path, names: &[&str]) -> Result<()> {
    match names
        .iter()
        .map(|name| dir.join(name))
        .find(|path| has_content(path))
    {
        Some(path) if !is_marked(dir) => {
            bail!(
                "{dir:?} is not a skiff directory; refusing to replace or remove {path:?}. Give skiff a directory of its own"
            )
        }
        _ => Ok(()),
    }
}

/// Whether a path is a file or directory that is not empty. A new filesystem counts as empty, and
/// so does a directory with only temporary files.
fn has_content(path: &Path) -> bool {
    match if_present(path.metadata()) {
        Ok(Some(found)) if found.is_dir() => has_entry(path, |entry| {
            !entry.ends_with("lost+found") && !entry.file_name().is_some_and(temporary::is_temporary)
        }),
        Ok(Some(found)) => found.len() > 0,
        Ok(None) => false,
        // A link can be removed although its target cannot be inspected. Any other such entry cannot.
        Err(_) => path.is_symlink(),
    }
}

/// Whether a directory has an entry that `counts` accepts, or cannot be read.
fn has_entry(dir: &Path, counts: impl Fn(&Path) -> bool) -> bool {
    let counts = |entry: io::Result<fs::DirEntry>| entry.map_or(true, |entry| counts(&entry.path()));
    fs::read_dir(dir).map_or(true, |mut entries| entries.any(counts))
}

/// Refuses a data directory that is given as the run directory, which `skiff down` empties, and the reverse.
pub fn check_roles(data: &Path, run: &Path) -> Result<()> {
    const KEPT: [&str; 7] = [
        "agent/images",
        "agent/volume-dirs.json",
        "agent/volume-owner.json",
        "agent/volumes",
        "node.kubeconfig",
        run_dir::RECORD,
        "server.lock",
    ];
    let holds_data = |dir: &Path| KEPT.iter().any(|name| dir.join(name).exists());
    ensure!(
        super::is_same(data, run) || !holds_data(run),
        "{run:?} is a data directory, not a run directory: pass it as --data-dir"
    );
    ensure!(
        holds_data(data) || !(run_dir::has_owner(data) || data.join("agent/lock").exists()),
        "{data:?} is a run directory, not a data directory: pass the cluster's --data-dir"
    );
    Ok(())
}

/// Applies [`check_own`] to a directory that skiff is about to use. A store, keys and volumes may have been
/// copied into it.
pub fn check_usable(dir: &Path, names: &[&str]) -> Result<()> {
    let mut names = names.to_vec();
    names.retain(|name| match *name {
        "logs" | "scheduled-backups" | "snapshots" => false,
        "agent" => has_entry(&dir.join(name), |entry| {
            !entry.ends_with("volumes") && has_content(entry)
        }),
        "pki" | "pki.joining" | "store" => !is_made(name, &dir.join(name)),
        _ => true,
    });
    check_own(dir, &names)
}

/// Returns the marker files, any of which shows that skiff created the directory with this name.
fn markers(name: &str) -> &'static [&'static str] {
    match name {
        "store" => &["FORMAT", "LOCK"],
        "pki" | "pki.joining" => &["member.key", "secrets.key"],
        _ => &[],
    }
}

/// Whether skiff made everything in the directory at `path`, whose name is `name`. A marker that cannot be
/// inspected does not count, so the directory is kept.
fn is_made(name: &str, path: &Path) -> bool {
    ["agent", process::SWITCH_DIR].contains(&name)
        || markers(name).iter().any(|marker| path.join(marker).exists())
}

/// Whether skiff made an entry of a directory that has no marker, where users may put files too.
fn is_made_in(parent: &str, name: &str) -> bool {
    match parent {
        "logs" if name.starts_with(names::UNCONFIRMED_AUDIT_LOG) => true,
        "logs" => name
            .trim_end_matches(".1")
            .strip_suffix(".log")
            .is_some_and(|role| process::ALL_ROLES.contains(&role)),
        "pki" | "pki.joining" => is_unfinished(name, markers(parent)),
        "scheduled-backups" => names::is_scheduled_file(name),
        "snapshots" => {
            let revision = name.strip_prefix("auto-").and_then(|rest| rest.get(..20));
            name.starts_with(".backup-") || revision.is_some_and(|digits| digits.parse::<u64>().is_ok())
        }
        _ => false,
    }
}

/// Removes skiff's files from a directory, and the directory itself if it is then empty.
pub fn remove(dir: &Path, names: &[&str]) -> Result<()> {
    temporary::sweep(dir);
    let mut found: Vec<_> = list(dir)?.iter().map(fs::DirEntry::path).collect();
    found.sort_by_key(|path| removal_order(path));
    for path in &found {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(earlier_releases::OVERLAY_TRIAL) {
            skiff_sys::tree::remove(path)?;
            continue;
        }
        let is_ours = names.contains(&&*name) || path.is_file() && is_unfinished(&name, names);
        if !is_ours {
            continue;
        }
        // Symlinks are removed, not followed.
        if !path.is_dir() || path.is_symlink() {
            skiff_sys::tree::remove(path)?;
            continue;
        }
        if is_made(&name, path) {
            // The markers go last, so that a retry still recognizes the directory.
            let is_mounted = is_mount_point(path).with_context(|| format!("inspect {path:?}"))?;
            let entries = if is_mounted { Vec::new() } else { list(path)? };
            for entry in entries {
                if !markers(&name).iter().any(|marker| entry.file_name() == *marker) {
                    skiff_sys::tree::remove(entry.path())?;
                }
            }
            skiff_sys::tree::remove(path)?;
            continue;
        }
        temporary::sweep(path);
        for entry in list(path)? {
            if name == names::RESET && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                remove(&entry.path(), names)?;
            } else if is_made_in(&name, &entry.file_name().to_string_lossy()) {
                skiff_sys::tree::remove(entry.path())?;
            }
        }
        if name == names::RESETTING {
            remove(path, names)?;
        }
        remove_if_empty(path)?;
    }
    remove_if_empty(dir)
}

/// Returns the key by which the entries of a directory are sorted for removal. The files that can [mark
/// it](is_marked) go last, because a retry refuses a directory that has only the others. The very last is the
/// one without which `kind delete` could not be repeated.
fn removal_order(path: &Path) -> (bool, bool, bool) {
    const MARKS: [&str; 8] = [
        names::FIXED_SETTINGS,
        names::KIND,
        "member.json",
        "node.kubeconfig",
        run_dir::OWNER,
        run_dir::RECORD,
        names::SERVER_ADDRESS,
        "server.lock",
    ];
    let is_mark = MARKS.iter().any(|name| path.ends_with(name));
    (!path.is_dir(), is_mark, path.ends_with(names::KIND))
}

fn remove_if_empty(dir: &Path) -> Result<()> {
    remove_empty(dir).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty => Ok(()),
        // The empty directory must stay if another user owns its parent, or if it is a mount point.
        ErrorKind::PermissionDenied | ErrorKind::ResourceBusy => Ok(()),
        _ => Err(error).with_context(|| format!("remove {dir:?}")),
    })
}

/// Removes an empty directory. For a symlink, removes its target, which may be on another disk, and then the
/// link.
fn remove_empty(dir: &Path) -> io::Result<()> {
    let is_link = dir.is_symlink();
    fs::remove_dir(dir.canonicalize()?)?;
    if is_link { fs::remove_file(dir) } else { Ok(()) }
}

/// Whether a file is the temporary file of one of `names`, left by a killed writer: `NAME.tmp` from
/// `skiff_support::atomic_file`, or `NAME.PID.tmp`, `STEM.PID.tmp`, `STEM.tmp` or `STEM.new` from earlier
/// releases.
pub fn is_unfinished(found: &str, names: &[&str]) -> bool {
    let stem = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
    (found.ends_with(".tmp") || found.ends_with(".new")) && names.iter().any(|name| stem(name) == stem(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(dir: &Path, names: &[&str]) {
        for path in names.iter().map(|name| dir.join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "{}").unwrap();
        }
    }

    #[test]
    fn files_that_only_share_a_name_with_ours_do_not_make_a_directory_ours() {
        for name in [
            "agent/images/cat.png",
            "cluster.json",
            "kubeconfig",
            "pki/ca.key",
            "server.json",
            "store/x",
        ] {
            let dir = tempfile::tempdir().unwrap();
            put(dir.path(), &[name]);
            let names = [IN_DATA, IN_RUN].concat();
            assert!(
                check_own(dir.path(), &names).is_err() && check_usable(dir.path(), &names).is_err(),
                "{name}"
            );
        }
        let dir = tempfile::tempdir().unwrap();
        put(
            dir.path(),
            &[
                "logs/mine",
                "snapshots/mine",
                "store/FORMAT",
                "pki/secrets.key",
                "thesis.tex",
            ],
        );
        put(
            dir.path(),
            &["agent/volumes/pvc-1/volume.json", "agent/images/lost+found/1"],
        );
        check_usable(dir.path(), IN_DATA).unwrap();
    }

    #[test]
    fn temporary_files_are_recognized_by_current_and_earlier_names() {
        for name in [IN_DATA, IN_RUN].concat() {
            for found in [format!("{name}.tmp"), format!("{name}.77.tmp")] {
                assert!(is_unfinished(&found, &[name]), "{found}");
            }
        }
        for found in ["cluster.tmp", "cluster.77.tmp", "cluster.new"] {
            assert!(is_unfinished(found, IN_DATA), "{found}");
        }
        for found in ["thesis.tex.tmp", "thesis.tex.77.tmp", "cluster.json.bak"] {
            assert!(!is_unfinished(found, IN_DATA), "{found}");
        }
    }

    #[test]
    fn what_is_not_ours_stays_and_what_a_link_points_to_goes_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("target");
        let link = dir.path().join("link");
        let snapshot = format!("snapshots/auto-{:020}", 7);
        let own = [
            "cluster.json",
            "cluster.77.tmp",
            "logs/agent.log.1",
            "store/FORMAT",
            &snapshot,
            "scheduled-backups/scheduled-backups.json",
            "scheduled-backups/skiff-20260101T000000Z-0123abcd.backup.tmp",
        ];
        let foreign = [
            "logs/app.log",
            "pki/ca.key",
            "servers/list",
            "servers.rs",
            "snapshots/auto-save",
            "scheduled-backups/skiff-monday.backup",
            "store.new/x",
        ];
        put(&target, &own);
        put(&target, &foreign);
        std::os::unix::fs::symlink(&target, &link).unwrap();
        remove(&link, IN_DATA).unwrap();
        assert!(own.iter().all(|name| !target.join(name).exists()));
        for name in foreign {
            fs::remove_file(target.join(name)).unwrap();
        }
        fs::remove_dir(target.join("store.new")).unwrap();
        remove(&link, IN_DATA).unwrap();
        assert!(!target.exists() && !link.is_symlink());
        remove(&link, IN_DATA).unwrap();
    }

    #[test]
    fn nothing_stays_of_a_first_start_that_was_killed() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let left = [
            names::KIND,
            "pki/member.key.77.tmp",
            "pki/.skiff-tmp-0123456789abcdef",
            ".skiff-tmp-0123456789abcdef/snapshot",
            ".skiff-overlay-a1B2c3/work/work/incompat/volatile/dirty",
        ];
        put(&data, &left);
        remove(&data, IN_DATA).unwrap();
        assert!(!data.exists());
    }

    #[test]
    fn a_removal_can_be_repeated_after_any_file_whatever_the_order_of_the_listing() {
        for is_reversed in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut names = ["kubeconfig", "node.kubeconfig", names::RECORD];
            put(dir.path(), &names);
            if is_reversed {
                names.reverse();
            }
            names.sort_by_key(|name| removal_order(&dir.path().join(name)));
            for name in names {
                fs::remove_file(dir.path().join(name)).unwrap();
                check_own(dir.path(), IN_DATA).unwrap();
            }
        }
    }

    #[test]
    fn what_cannot_be_inspected_is_neither_empty_nor_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        std::os::unix::fs::symlink(&store, &store).unwrap();
        assert!(check_own(dir.path(), IN_DATA).is_err());
        let error = remove(&store, IN_DATA).unwrap_err().to_string();
        assert!(error.starts_with("list "), "{error}");
    }
}
