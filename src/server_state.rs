//! The guards of a server's state: its lock, and the marks of a reset or a restore that has not finished. No
//! server starts while a mark exists.

use std::{
    fs::{self, File},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use skiff_control::members::identity::Identity;
use skiff_support::remedy;

use crate::{
    output::{printable, shell_word},
    paths::{Paths, exists, if_present, list, names, read_if_present},
    process,
};

/// Locks the data directory for one server, before its first write there: the store takes its own lock only
/// after the kubeconfig is written.
pub fn lock(paths: &Paths) -> Result<File> {
    try_lock(paths, Duration::from_secs(5))?.with_context(|| {
        format!(
            "{:?} is in use by another server: give this one another --data-dir",
            paths.data
        )
    })
}

/// Takes the lock of [`lock`]; `None` if a server still holds it after `timeout`.
pub fn try_lock(paths: &Paths, timeout: Duration) -> Result<Option<File>> {
    let path = paths.server_lock();
    let file = skiff_support::open_private(&path).with_context(|| format!("open {path:?}"))?;
    process::lock(file, timeout).with_context(|| format!("lock {path:?}"))
}

/// Fails while a reset or a restore is interrupted.
pub fn check_finished(paths: &Paths) -> Result<()> {
    check_reset_finished(paths, remedy::program())?;
    if let Some(words) = interrupted_restore(paths)? {
        bail!(
            "the restore of this server was interrupted: repeat it with {}, or give it up with {}",
            remedy!("{}", printable(&words)),
            remedy!("server reset")
        );
    }
    Ok(())
}

/// Fails while a reset is interrupted. `skiff` is the start of a command for these directories.
pub fn check_reset_finished(paths: &Paths, skiff: &str) -> Result<()> {
    ensure!(
        !exists(&paths.data.join(names::RESETTING))?,
        "the reset of this server was interrupted: run {} again",
        remedy!("server reset").via(skiff)
    );
    Ok(())
}

/// Whether the server was reset, or its join was interrupted, so that it has no cluster yet.
pub fn is_waiting(paths: &Paths) -> bool {
    let has_state = ["pki", "store", names::RESETTING, names::RESTORING]
        .iter()
        .any(|name| paths.data.join(name).exists());
    !has_state && matches!(Identity::load(&paths.data), Ok(Some(known)) if known.joined)
}

/// Returns the arguments of the restore that was interrupted, if there is one.
pub fn interrupted_restore(paths: &Paths) -> Result<Option<String>> {
    let words = read_if_present(&paths.data.join(names::RESTORING))?;
    // The mark of a finished restore may return after a power loss.
    if words.is_some() && has_log(paths)? {
        return Ok(None);
    }
    Ok(words)
}

/// Whether a server has run on the store. A restore writes only the checkpoint.
fn has_log(paths: &Paths) -> Result<bool> {
    Ok(!list(&paths.data.join("store/log"))?.is_empty())
}

/// Whether a restore may fill the store, because it holds nothing but what an interrupted one has written.
pub fn is_store_vacant(paths: &Paths) -> Result<bool> {
    let store = paths.data.join("store");
    if !exists(&store.join("LOCK"))? && !exists(&store.join("FORMAT"))? {
        return Ok(list(&store)?
            .iter()
            .all(|entry| entry.file_name() == "lost+found"));
    }
    let has_state = exists(&store.join("checkpoint"))? && interrupted_restore(paths)?.is_none();
    Ok(!has_state && !has_log(paths)?)
}

/// Marks a restore as begun, and empties the [vacant](is_store_vacant) store. `words` are the arguments that
/// repeat the restore. Call this before the first change, with the server's lock.
pub fn begin_restore(paths: &Paths, words: &str) -> Result<()> {
    skiff_control::pki::write_private(&paths.data.join(names::RESTORING), words)?;
    let checkpoint = paths.data.join("store/checkpoint");
    if_present(fs::remove_file(&checkpoint)).with_context(|| format!("remove {checkpoint:?}"))?;
    Ok(())
}

/// Removes the mark of a restore, which lets a server start.
pub fn finish_restore(paths: &Paths) -> Result<()> {
    let mark = paths.data.join(names::RESTORING);
    fs::remove_file(&mark).with_context(|| format!("remove {mark:?}"))?;
    // The restore is complete even if this fails. A mark that returns after a power loss only asks for a
    // repetition, or is ignored once a server has run.
    let _ = File::open(&paths.data).and_then(|dir| dir.sync_all());
    Ok(())
}

/// Returns a file as an argument that also works from another directory.
pub fn file_argument(file: &Path) -> Result<String> {
    let file = std::path::absolute(file).with_context(|| format!("resolve {file:?}"))?;
    Ok(shell_word(&file.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_replaces_only_a_store_that_an_interrupted_one_has_written() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        let write = |name: &str| fs::write(dir.path().join("store").join(name), "").unwrap();
        assert!(is_store_vacant(&paths).unwrap());
        fs::create_dir_all(dir.path().join("store/log")).unwrap();
        write("FORMAT");
        assert!(is_store_vacant(&paths).unwrap());
        begin_restore(&paths, "restore /b").unwrap();
        write("checkpoint");
        assert!(is_store_vacant(&paths).unwrap());
        let error = check_finished(&paths).unwrap_err().to_string();
        assert!(error.contains(" restore /b`"), "{error}");

        write("log/1");
        assert!(!is_store_vacant(&paths).unwrap() && check_finished(&paths).is_ok());
        fs::remove_file(dir.path().join("store/log/1")).unwrap();
        finish_restore(&paths).unwrap();
        assert!(!is_store_vacant(&paths).unwrap() && check_finished(&paths).is_ok());
    }
}
