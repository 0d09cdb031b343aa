//! Takes a server's scheduled backups: wait until one is due, record its name, write it, record the success,
//! prune.

use std::{
    fs::File,
    io::{self, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use prometheus_client::metrics::gauge::Gauge;
use rustix::fs::Access;
use skiff_control::{
    Store,
    member::Member,
    members::{BackupState, Membership},
    pki::Pki,
};

use super::{
    Manifest, destination::Destination, encryption, history::BackupHistory, s3::Remote, write_archive,
};
use crate::{
    executor,
    output::error_chain,
    paths::Paths,
    settings::{FixedSettings, ScheduleArgs},
    store_origin,
};

const DEFAULT_INTERVAL: Duration = Duration::from_secs(12 * 3600);
const DEFAULT_KEEP: u16 = 3;
const DEFAULT_REGION: &str = "us-east-1";
/// The age of a store at its first backup. A new store has nothing to save.
const FIRST_DELAY: Duration = Duration::from_secs(3600);
/// The time between retries, and between readings of a clock that may have jumped.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Gauges {
    last_success: Gauge,
    due: Gauge,
    failed: Gauge,
}

/// The validated settings of scheduled backups.
pub struct Schedule {
    paths: Paths,
    interval: Duration,
    keep: usize,
    recipients: Vec<String>,
    destination: Destination,
}

impl Schedule {
    /// Validates the settings and refuses those that can never work. Reads no file.
    pub fn new(paths: &Paths, args: &ScheduleArgs) -> Result<Self> {
        let interval = args.backup_interval.unwrap_or(DEFAULT_INTERVAL);
        ensure!(
            interval.is_zero() || interval.as_secs() > 0,
            "--backup-interval must be 0s, or at least 1s"
        );
        encryption::to_recipients(&args.backup_recipient, "--backup-recipient")?;
        let dir = args.backup_dir.clone().unwrap_or(paths.scheduled_backups());
        let destination = match (&args.backup_s3_url, args.backup_s3_credentials_file.clone()) {
            (Some(url), Some(credentials)) => {
                ensure!(
                    !args.backup_recipient.is_empty(),
                    "backups in S3 must be encrypted: give --backup-recipient"
                );
                let region = args.backup_s3_region.as_deref().unwrap_or(DEFAULT_REGION);
                Destination::S3 {
                    remote: Box::new(Remote::new(url, region, credentials)?),
                    staging: dir,
                }
            }
            _ => Destination::Directory(dir),
        };
        Ok(Self {
            paths: paths.clone(),
            interval,
            keep: args.backup_keep.unwrap_or(DEFAULT_KEEP).into(),
            recipients: args.backup_recipient.clone(),
            destination,
        })
    }

    /// Fails if a file or directory that the settings name is unusable now.
    pub fn check(&self) -> Result<()> {
        match &self.destination {
            _ if self.interval.is_zero() => Ok(()),
            Destination::Directory(dir) if *dir == self.paths.scheduled_backups() => Ok(()),
            Destination::Directory(dir) => rustix::fs::access(dir.join("."), Access::WRITE_OK)
                .with_context(|| format!("--backup-dir {dir:?} must be a writable directory")),
            Destination::S3 { remote, .. } => Ok(remote.credentials().map(drop)?),
        }
    }

    /// Takes backups until the process exits, on a thread of its own: the runtime's shutdown would wait for a
    /// destination that hangs.
    pub fn start(self, member: &Member, pki: Arc<Pki>) -> Result<()> {
        if self.interval.is_zero() {
            tracing::info!("scheduled backups are off");
            return Ok(());
        }
        let gauges = Gauges::default();
        member.registry().register_metrics(|all| {
            let mut add = |name: &str, help: &str, gauge: &Gauge| all.register(name, help, gauge.clone());
            let help = "Time of this server's last scheduled backup, or 0";
            add(
                "skiff_backup_last_success_timestamp_seconds",
                help,
                &gauges.last_success,
            );
            let help = "Time at which this server's next scheduled backup is due";
            add("skiff_backup_due_timestamp_seconds", help, &gauges.due);
            let help = "1 if the latest attempt failed";
            add("skiff_backup_failed", help, &gauges.failed);
        });
        let store = member.store();
        let membership = member.membership();
        member
            .tasks()
            .spawn_essential_thread("backup", move || self.run(&store, &pki, &gauges, &membership))
            .context("start the backup thread")
    }

    #[tracing::instrument(name = "backups", skip_all, fields(destination = self.destination.name()))]
    fn run(&self, store: &Store, pki: &Pki, gauges: &Gauges, membership: &Membership) {
        // A disk that is missing at boot must not keep the control plane down.
        if let Err(error) = self.check() {
            tracing::warn!(error = error_chain(&error), "scheduled backups will fail");
        }
        let mut history = BackupHistory::open(&self.paths, self.destination.name());
        // A store of unknown age gets its first backup at once.
        let created = store_origin::created(&self.paths).unwrap_or(Timestamp::UNIX_EPOCH);
        let publish = |history: &BackupHistory, due_since: Option<Instant>| {
            let last = history.status.last_success;
            let since = last.unwrap_or(created);
            let delay = time_until_due(self.interval, created, last, since);
            gauges.last_success.set(last.map_or(0, Timestamp::as_second));
            gauges
                .due
                .set(since.as_second().saturating_add_unsigned(delay.as_secs()));
            gauges.failed.set(history.status.error.is_some().into());
            membership.note_backups(BackupState {
                last_success: last,
                due_since,
                has_failed: history.status.error.is_some(),
            });
        };
        let mut due_since = None;
        publish(&history, due_since);
        loop {
            let last = history.status.last_success;
            let mut pause = time_until_due(self.interval, created, last, Timestamp::now());
            let mut has_changed = history.refresh_origin(&self.paths);
            if pause.is_zero() || history.predates(pki.stage()) {
                has_changed = true;
                due_since.get_or_insert_with(Instant::now);
                publish(&history, due_since);
                match self.take(store, pki, &mut history) {
                    Ok(()) => due_since = None,
                    Err(error) => {
                        let error = error_chain(&error);
                        tracing::warn!(%error, "scheduled backup failed");
                        history.status.error = Some(error);
                    }
                }
                pause = self.interval;
            }
            if has_changed && let Err(error) = history.save(&self.paths) {
                tracing::warn!(%error, "failed to record the outcome of a backup");
            }
            publish(&history, due_since);
            std::thread::sleep(pause.min(CHECK_INTERVAL));
        }
    }

    fn take(&self, store: &Store, pki: &Pki, history: &mut BackupHistory) -> Result<()> {
        // A copy's backup would pass for the original's latest in a destination that both have.
        let is_own = matches!(&self.destination, Destination::Directory(dir) if *dir == self.paths.scheduled_backups());
        ensure!(
            is_own || !skiff_control::confirmation::is_pending(store),
            skiff_protocol::volume::AWAITS_CONFIRMATION
        );
        // A member that is cut off would report stale state as a new backup.
        let barrier = async { tokio::time::timeout(QUORUM_TIMEOUT, store.read_barrier()).await };
        let barrier = executor::local_runtime()?.block_on(barrier);
        barrier.context("wait for a quorum")??;
        let snapshot = store.snapshot();
        let cluster = FixedSettings::read(&self.paths.data)?.context("cluster.json is missing")?;
        let stage = pki.stage();
        let manifest = Manifest::encode(&self.paths, cluster, pki)?;
        let encryptor = encryption::to_recipients(&self.recipients, "--backup-recipient")?;
        // A tar header needs the size. Encoding twice avoids a copy in memory or on disk.
        let mut counter = ByteCounter(0);
        snapshot.write(&mut counter)?;
        let bytes = counter.0;
        self.rotate(history, Timestamp::now(), bytes, move |file| {
            let write_snapshot = |out: &mut dyn Write| snapshot.write(out);
            write_archive(file, encryptor, &manifest, bytes, write_snapshot, |_| Ok(()))
        })?;
        history.note_keys(stage);
        Ok(())
    }

    /// Adds a backup, and then deletes the expired ones.
    fn rotate(
        &self,
        history: &mut BackupHistory,
        now: Timestamp,
        bytes: u64,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<()> {
        for name in &history.obsolete {
            self.destination.discard_unfinished(name);
        }
        let name = history.begin(now);
        history
            .save(&self.paths)
            .context("record the attempt in the data directory")?;
        self.destination.put(&name, bytes, fill)?;
        history.finish(now, self.keep);
        history
            .save(&self.paths)
            .context("record the backup in the data directory")?;
        tracing::info!(file = %name, "saved a backup");
        history.obsolete.retain(|file| {
            let deleted = self.destination.delete(file);
            if let Err(error) = &deleted {
                tracing::warn!(%file, error = error_chain(error), "failed to delete an old backup");
                history.status.error = Some(format!("delete the old backup {file}: {}", error_chain(error)));
            }
            deleted.is_err()
        });
        Ok(())
    }
}

/// Returns the time until the next backup. Counts from stored times, so that restarts neither delay nor add
/// backups. A stored time in the future makes a backup due at once.
fn time_until_due(
    interval: Duration,
    created: Timestamp,
    last: Option<Timestamp>,
    now: Timestamp,
) -> Duration {
    let (since, delay) = last.map_or((created, interval.min(FIRST_DELAY)), |last| (last, interval));
    Duration::try_from(now.duration_since(since)).map_or(Duration::ZERO, |age| delay.saturating_sub(age))
}

struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use super::*;
    use crate::settings::Settings;

    fn hour(number: i64) -> Timestamp {
        Timestamp::from_second(number * 3600).unwrap()
    }

    fn parse(dir: &tempfile::TempDir, flags: &str) -> Result<Schedule> {
        let paths = Paths::new(dir.path().into(), dir.path().into());
        // The flags take the round trip through the monitor's command line.
        let words = Settings::from_arguments(flags.split(' '))?.arguments();
        Schedule::new(&paths, &Settings::from_arguments(&words)?.server.backups)
    }

    /// Takes a backup as a freshly started server would.
    fn take(schedule: &Schedule, at: i64, bytes: u64) -> Result<PathBuf> {
        let mut history = BackupHistory::open(&schedule.paths, schedule.destination.name());
        schedule.rotate(&mut history, hour(at), bytes, |file| file.write_all(b"backup"))?;
        Ok(schedule
            .paths
            .scheduled_backups()
            .join(history.kept.last().unwrap()))
    }

    #[test]
    fn a_backup_is_due_by_stored_times_whatever_the_clock_does() {
        for (last, now, hours) in [
            (None, 0, 1),
            (None, 1, 0),
            (Some(5), 7, 10),
            (Some(5), 900, 0),
            (Some(900), 7, 0),
        ] {
            let pause = time_until_due(DEFAULT_INTERVAL, hour(0), last.map(hour), hour(now));
            assert_eq!(pause.as_secs(), hours * 3600, "{last:?} {now}");
        }
    }

    #[test]
    fn a_backup_is_due_after_each_step_of_a_rotation_of_keys() {
        let stage = |generation, is_settled| skiff_control::pki::Stage {
            generation,
            is_settled,
        };
        let mut history = BackupHistory::default();
        assert!(!history.predates(stage(1, true)));
        history.note_keys(stage(1, true));
        for next in [stage(2, false), stage(2, true)] {
            assert!(history.predates(next));
            history.note_keys(next);
            assert!(!history.predates(next));
        }
    }

    #[test]
    fn only_own_backups_are_pruned_in_written_order_and_after_a_success() {
        let dir = tempfile::tempdir().unwrap();
        let schedule = parse(&dir, "--backup-keep=2").unwrap();
        let [first, second] = [9, 8].map(|at| take(&schedule, at, 6).unwrap());
        let foreign = first.with_file_name(BackupHistory::default().begin(hour(1)));
        fs::write(&foreign, "").unwrap();
        let full = take(&schedule, 7, 1 << 60).unwrap_err();
        assert!(error_chain(&full).contains("are free") && first.exists());
        let third = take(&schedule, 7, 6).unwrap();
        assert!(!first.exists() && second.exists() && third.exists() && foreign.exists());
    }

    #[test]
    fn another_store_inherits_no_backups_to_prune() {
        let dir = tempfile::tempdir().unwrap();
        let schedule = parse(&dir, "--backup-keep=1").unwrap();
        let earlier = take(&schedule, 1, 6).unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        fs::write(dir.path().join("store/FORMAT"), "").unwrap();
        take(&schedule, 2, 6).unwrap();
        assert!(earlier.exists());
    }

    #[test]
    fn nothing_is_pruned_by_an_older_history_if_the_newer_cannot_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let schedule = parse(&dir, "--backup-keep=1").unwrap();
        let earlier = take(&schedule, 1, 6).unwrap();
        fs::write(schedule.paths.run.join(crate::paths::names::BACKUP_HISTORY), "").unwrap();
        take(&schedule, 2, 6).unwrap();
        assert!(earlier.exists());
    }

    #[test]
    fn the_files_of_a_killed_attempt_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let schedule = parse(&dir, "--backup-keep=2").unwrap();
        let mut history = BackupHistory::open(&schedule.paths, schedule.destination.name());
        let complete = schedule.paths.scheduled_backups().join(history.begin(hour(1)));
        let partial = complete.with_added_extension("tmp");
        history.save(&schedule.paths).unwrap();
        fs::write(&complete, "").unwrap();
        fs::write(&partial, "").unwrap();
        take(&schedule, 2, 1 << 60).unwrap_err();
        assert!(complete.exists() && !partial.exists());
        take(&schedule, 3, 6).unwrap();
        assert!(!complete.exists());
    }

    #[test]
    fn settings_that_cannot_work_are_refused_without_quoting_a_key() {
        let dir = tempfile::tempdir().unwrap();
        for (flags, words) in [
            ("--backup-keep=0", "--backup-keep"),
            ("--backup-interval=1ms", "at least 1s"),
            ("--backup-dir=/dev/null", "writable directory"),
            ("--backup-recipient=hunter2", "public key"),
            (
                "--backup-s3-url=https://s3.test/b",
                "--backup-s3-credentials-file",
            ),
            (
                "--backup-s3-url=https://s3.test/b --backup-s3-credentials-file=c",
                "must be encrypted",
            ),
        ] {
            let error = error_chain(
                &parse(&dir, flags)
                    .and_then(|schedule| schedule.check())
                    .unwrap_err(),
            );
            assert!(error.contains(words) && !error.contains("hunter2"), "{error}");
        }
    }
}
