//! Takes periodic snapshots of the store, and keeps the newest few.

use std::{
    io::ErrorKind,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use skiff_store::{Store, snapshot};

/// Time between two snapshots.
const INTERVAL: Duration = Duration::from_secs(6 * 3600);
const RETAINED_SNAPSHOTS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_secs(60);
const NAME_PREFIX: &str = "auto-";
/// The disk space that the store may use beyond three times its data: see `docs/internals/store.md`,
/// Checkpoints.
const LOG_ALLOWANCE_BYTES: u64 = 64 << 20;

/// Saves a snapshot into `dir` at each interval, counted from the newest existing one. Never returns.
pub(crate) async fn take(store: Store, dir: PathBuf) {
    // The files' dates are read only once: a file dated in the future would make every snapshot due at once,
    // and those would displace the older ones.
    let mut wait = pause(newest(&dir), SystemTime::now());
    loop {
        tokio::time::sleep(wait).await;
        let store = store.clone();
        let dir = dir.clone();
        let saved = tokio::task::spawn_blocking(move || save(&store, &dir)).await;
        wait = RETRY_DELAY;
        match saved {
            Ok(Ok(())) => wait = INTERVAL,
            Ok(Err(error)) => tracing::warn!(%error, "failed to save a snapshot"),
            Err(error) => tracing::error!(%error, "failed to save a snapshot"),
        }
    }
}

/// Returns the time until the next snapshot. The clock may have jumped, so the result is capped at one
/// interval.
fn pause(newest: Option<SystemTime>, now: SystemTime) -> Duration {
    let Some(newest) = newest else { return INTERVAL };
    let age = now.duration_since(newest).unwrap_or(INTERVAL);
    INTERVAL.saturating_sub(age)
}

/// Returns the time of the newest snapshot. Files that cannot be read only shift the time of the next one.
fn newest(dir: &Path) -> Option<SystemTime> {
    let saved = snapshot::saved(dir, NAME_PREFIX).ok()?;
    let times = saved
        .iter()
        .filter_map(|file| file.metadata().ok()?.modified().ok());
    times.max()
}

fn save(store: &Store, dir: &Path) -> std::io::Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)?;
    save_into(dir, store, skiff_raft::free_space(dir)?)
}

/// Saves a snapshot if `free` allows it. The store shares the disk, and needs space for its next checkpoint
/// and as much log.
/// Older snapshots are removed only after the new one is complete, and only those with `NAME_PREFIX`.
fn save_into(dir: &Path, store: &Store, free: u64) -> std::io::Result<()> {
    if free < 3 * store.stats().live_bytes as u64 + LOG_ALLOWANCE_BYTES {
        let reason = format!("only {free} bytes are free on its disk, and the store needs them");
        return Err(std::io::Error::new(ErrorKind::StorageFull, reason));
    }
    // Revisions only grow, so the names sort by age.
    let name = format!("{NAME_PREFIX}{:020}", store.revision());
    store.snapshot().save(&dir.join(name))?;
    snapshot::prune(dir, NAME_PREFIX, RETAINED_SNAPSHOTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_snapshot_is_due_six_hours_after_the_last_whatever_the_clock_does() {
        let now = SystemTime::now();
        let hour = Duration::from_secs(3600);
        assert_eq!(pause(None, now), INTERVAL);
        assert_eq!(pause(Some(now - hour), now), 5 * hour);
        assert_eq!(pause(Some(now - 100 * hour), now), Duration::ZERO);
        assert_eq!(pause(Some(now + 100 * hour), now), Duration::ZERO);
    }

    #[tokio::test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn a_snapshot_dated_in_the_future_does_not_shorten_the_interval() {
        let dir = tempfile::tempdir().unwrap();
        let config = skiff_store::Config::new(dir.path().join("store"));
        let store = Store::open(config).await.unwrap();
        store.close().await.unwrap();
        let postdated = std::fs::File::create(dir.path().join("auto-0")).unwrap();
        postdated
            .set_modified(SystemTime::now() + 100 * INTERVAL)
            .unwrap();
        let next = dir.path().join(format!("{NAME_PREFIX}{:020}", store.revision()));
        // Paused time stands still while a snapshot is being saved.
        tokio::time::pause();
        tokio::spawn(take(store, dir.path().to_owned()));
        for is_due in [true, false, true] {
            tokio::time::sleep(INTERVAL * 2 / 5).await;
            assert_eq!(std::fs::remove_file(&next).is_ok(), is_due);
        }
    }

    #[tokio::test]
    async fn no_snapshot_is_begun_in_the_space_that_the_store_needs() {
        let dir = tempfile::tempdir().unwrap();
        let config = skiff_store::Config::new(dir.path().join("store"));
        let store = Store::open(config).await.unwrap();
        let place = dir.path().join("snapshots");
        std::fs::create_dir(&place).unwrap();
        let refused = save_into(&place, &store, LOG_ALLOWANCE_BYTES - 1).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::StorageFull);
        assert_eq!(newest(&place), None);
        save_into(&place, &store, LOG_ALLOWANCE_BYTES).unwrap();
        assert!(newest(&place).is_some());
    }
}
