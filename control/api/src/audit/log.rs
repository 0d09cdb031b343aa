//! The log file: written by one thread, rotated by size, old ones removed by number and age.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    time::{Duration, SystemTime},
};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};
use serde_json::Value;
use skiff_store::Store;
use skiff_tasks::Tasks;
use skiff_tasks::shares::{Allowance, Charge};

use super::Config;
use crate::confirmation;

/// The most bytes of queued events. Events beyond a tenant's share are dropped and counted, so that requests
/// never wait for the disk.
const QUEUE_BYTES: usize = 64 << 20;

/// An event as a line of JSON, and its part of the queue.
type Line = (String, Charge);

/// The rotation and retention settings of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The size at which the file is rotated, in megabytes.
    pub max_size: u64,
    /// The number of rotated files to keep; 0: all.
    pub max_backups: usize,
    /// The days to keep rotated files; 0: forever.
    pub max_age: u64,
}

pub(super) struct Log {
    queue: Sender<Line>,
    room: Allowance,
    lost: AtomicU64,
}

impl Log {
    pub(super) fn open(config: &Config, store: &Store, tasks: &Tasks) -> io::Result<Self> {
        let (log, events) = Self::with_queue();
        if config.path == Path::new("-") {
            tasks.spawn_essential_thread("audit", move || write_all(&events, &mut io::stdout().lock()))?;
        } else {
            let mut file = Destination::open(config, store)?;
            tasks.spawn_essential_thread("audit", move || write_all(&events, &mut file))?;
        }
        Ok(log)
    }

    /// Returns a log, and the events that it queues.
    pub(super) fn with_queue() -> (Self, Receiver<Line>) {
        let (queue, events) = mpsc::channel();
        let room = Allowance::new(QUEUE_BYTES);
        let lost = AtomicU64::new(0);
        (Self { queue, room, lost }, events)
    }

    pub(super) fn write(&self, tenant: &str, event: &Value) {
        let mut line = event.to_string();
        line.push('\n');
        line.shrink_to_fit();
        if let Some(charge) = self.room.take(tenant, line.len()) {
            let queued = self.queue.send((line, charge));
            if queued.is_ok() {
                return;
            }
        }
        let lost = self.lost.fetch_add(1, Ordering::Relaxed) + 1;
        if lost.is_power_of_two() {
            tracing::error!(
                lost,
                tenant,
                "audit events were lost: the disk is too slow, or writing failed"
            );
        }
    }
}

/// Writes events until the server is dropped.
fn write_all(events: &Receiver<Line>, out: &mut impl Write) {
    let mut failing = false;
    while let Ok((mut line, _)) = events.recv() {
        // The queued events are batched into one write.
        while line.len() < 64 << 10
            && let Ok((next, _)) = events.try_recv()
        {
            line.push_str(&next);
        }
        let written = out.write_all(line.as_bytes()).and_then(|()| out.flush());
        match written {
            Ok(()) => failing = false,
            Err(error) if !failing => {
                failing = true;
                tracing::error!(%error, "writing the audit log failed");
            }
            Err(_) => {}
        }
    }
}

/// The file that gets the events. A restored cluster has its original's settings, so it keeps to a file of
/// its own until it is confirmed.
struct Destination {
    file: RotatingFile,
    /// The store that will show the confirmation, and the file to use from then on.
    pending: Option<(Store, PathBuf)>,
}

impl Destination {
    fn open(config: &Config, store: &Store) -> io::Result<Self> {
        let (path, pending) = match &config.unconfirmed_path {
            Some(own) if confirmation::is_pending(store) => (own, Some((store.clone(), config.path.clone()))),
            _ => (&config.path, None),
        };
        let file = RotatingFile::open(path, config.rotation, config.follows_links)?;
        Ok(Self { file, pending })
    }
}

impl Write for Destination {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        if let Some((store, path)) = &self.pending
            && !confirmation::is_pending(store)
        {
            match RotatingFile::open(path, self.file.rotation, self.file.follows_links) {
                Ok(file) => self.file = file,
                Err(error) => {
                    let used = &self.file.path;
                    tracing::error!(%error, ?path, ?used, "cannot open the audit log, so its events stay in another file");
                }
            }
            self.pending = None;
        }
        self.file.write(lines)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A log file that is rotated when it is full.
struct RotatingFile {
    path: PathBuf,
    rotation: Rotation,
    follows_links: bool,
    file: File,
    size: u64,
}

impl RotatingFile {
    fn open(path: &Path, rotation: Rotation, follows_links: bool) -> io::Result<Self> {
        let file = append(path, follows_links)?;
        let size = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            rotation,
            follows_links,
            file,
            size,
        })
    }

    /// Returns the path of a file that is rotated at `time`.
    fn rotated_path(&self, time: SystemTime) -> PathBuf {
        let time = jiff::Timestamp::try_from(time).unwrap_or_default();
        let stamp = time.strftime(STAMP).to_string();
        let (stem, extension) = self.parts();
        self.path.with_file_name(format!("{stem}-{stamp}{extension}"))
    }

    fn rotate(&mut self) -> io::Result<()> {
        let now = SystemTime::now();
        match fs::rename(&self.path, self.rotated_path(now)) {
            // The file is missing if the previous rotation stopped after the rename.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.file = append(&self.path, self.follows_links)?;
        self.size = 0;
        self.clean(now)
    }

    /// Truncates a partial line after a failed write, or the next event would be appended to it.
    fn truncate_partial_line(&mut self, lines: &[u8]) -> io::Result<()> {
        let there = self.file.metadata()?.len().saturating_sub(self.size) as usize;
        let there = &lines[..there.min(lines.len())];
        let whole = there
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        self.size += whole as u64;
        self.file.set_len(self.size)
    }

    /// Returns the file's stem and its extension, with the dot.
    fn parts(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.map(|p| p.to_string_lossy().into_owned());
        let stem = text(self.path.file_stem()).unwrap_or_default();
        let extension = text(self.path.extension()).map(|e| format!(".{e}"));
        (stem, extension.unwrap_or_default())
    }

    /// Removes old files that are too many or too old.
    ///
    /// The directory may hold the user's own files, so only names of the exact form of a rotated file count.
    fn clean(&self, now: SystemTime) -> io::Result<()> {
        let (stem, extension) = self.parts();
        let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let mut old: Vec<(PathBuf, SystemTime)> = Vec::new();
        for entry in fs::read_dir(dir.unwrap_or(Path::new(".")))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_old = name
                .strip_prefix(&format!("{stem}-"))
                .and_then(|rest| rest.strip_suffix(&extension))
                .is_some_and(is_stamp);
            if is_old {
                old.push((entry.path(), entry.metadata()?.modified()?));
            }
        }
        // The timestamps sort chronologically, so this puts the newest file first.
        old.sort_by(|a, b| b.0.cmp(&a.0));
        // Files dated in the future are from before the clock was set back.
        let latest = self.rotated_path(now);
        old.sort_by_key(|(path, _)| path.file_name() > latest.file_name());
        let longest = Duration::from_secs(self.rotation.max_age * 24 * 3600);
        for (index, (path, modified)) in old.into_iter().enumerate() {
            let too_many = self.rotation.max_backups > 0 && index >= self.rotation.max_backups;
            let too_old =
                self.rotation.max_age > 0 && now.duration_since(modified).is_ok_and(|age| age > longest);
            if too_many || too_old {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

impl Write for RotatingFile {
    /// Writes all of these lines, or as many as there is space for.
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        if self.size > 0 && self.size + lines.len() as u64 > self.rotation.max_size << 20 {
            self.rotate()?;
        }
        if let Err(error) = self.file.write_all(lines) {
            self.truncate_partial_line(lines)?;
            return Err(error);
        }
        self.size += lines.len() as u64;
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The timestamp format in the name of a rotated file.
const STAMP: &str = "%Y-%m-%dT%H-%M-%S%.3f";

fn is_stamp(text: &str) -> bool {
    jiff::civil::DateTime::strptime(STAMP, text).is_ok_and(|time| time.strftime(STAMP).to_string() == text)
}

fn append(path: &Path, follows_links: bool) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::APPEND | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    let file = if follows_links {
        openat(CWD, path, flags, mode)?
    } else {
        openat2(CWD, path, flags, mode, ResolveFlags::NO_SYMLINKS)?
    };
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_restored_cluster_writes_to_a_file_of_its_own_until_it_is_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let [shared, own] = ["shared", "own"].map(|name| dir.path().join(name));
        let config = Config {
            policy: PathBuf::new(),
            path: shared.clone(),
            unconfirmed_path: Some(own.clone()),
            follows_links: true,
            rotation: Rotation {
                max_size: 1,
                max_backups: 0,
                max_age: 0,
            },
        };
        let store = Store::in_memory().await.unwrap();
        confirmation::tests::set_pending(&store, true).await;
        let mut log = Destination::open(&config, &store).unwrap();
        log.write_all(b"drill\n").unwrap();
        assert!(!shared.exists());
        confirmation::tests::set_pending(&store, false).await;
        log.write_all(b"successor\n").unwrap();
        let texts = [own, shared].map(|path| fs::read_to_string(path).unwrap());
        assert_eq!(texts, ["drill\n", "successor\n"]);
    }

    #[test]
    fn a_flood_while_the_disk_hangs_loses_no_event_of_another_tenant() {
        let (log, events) = Log::with_queue();
        let large = Value::from("x".repeat(1 << 20));
        for number in 0..40 {
            log.write("red", &large);
            log.write("blue", &number.into());
        }
        let (blue, red): (Vec<_>, Vec<_>) = events
            .try_iter()
            .partition(|(_, charge)| charge.tenant() == "blue");
        assert!(
            blue.iter()
                .map(|(line, _)| line.trim().parse::<u32>().unwrap())
                .eq(0..40)
        );
        assert!(red.len() <= 32 && red.len() as u64 + log.lost.into_inner() == 40);
    }

    #[test]
    fn a_line_that_the_disk_had_no_space_for_does_not_spoil_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let rotation = Rotation {
            max_size: 1,
            max_backups: 0,
            max_age: 0,
        };
        let mut log = RotatingFile::open(&path, rotation, true).unwrap();
        log.write_all(b"first\n").unwrap();
        log.file.write_all(b"second\nthi").unwrap();
        log.truncate_partial_line(b"second\nthird\n").unwrap();
        log.write_all(b"fourth\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "first\nsecond\nfourth\n");
    }

    #[test]
    fn a_full_log_is_rotated_and_old_ones_go_by_number_and_age() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        fs::write(dir.path().join("audit-2020-01-01.log"), "not ours").unwrap();
        let rotation = Rotation {
            max_size: 1,
            max_backups: 2,
            max_age: 3,
        };
        let mut log = RotatingFile::open(&path, rotation, true).unwrap();
        let line = vec![b'x'; 600 << 10];
        for _ in 0..5 {
            log.write_all(&line).unwrap();
            log.flush().unwrap();
            // Files of the same millisecond would have the same name.
            std::thread::sleep(Duration::from_millis(2));
        }
        let names = || -> Vec<String> {
            let entries = fs::read_dir(dir.path()).unwrap();
            entries
                .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
                .collect()
        };
        // The files are the current one, two rotated ones, and one with a similar name.
        assert_eq!(names().len(), 4, "{:?}", names());
        assert_eq!(fs::metadata(&path).unwrap().len(), line.len() as u64);
        // Removing the file imitates an interrupted or external rotation.
        fs::remove_file(&path).unwrap();
        log.write_all(&line).unwrap();
        log.flush().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), line.len() as u64);
        log.clean(SystemTime::now() + Duration::from_secs(4 * 24 * 3600))
            .unwrap();
        let mut left = names();
        left.sort();
        assert_eq!(left, ["audit-2020-01-01.log", "audit.log"]);
    }

    #[test]
    fn the_latest_file_is_kept_after_the_clock_is_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let rotation = Rotation {
            max_size: 1,
            max_backups: 1,
            max_age: 0,
        };
        let log = RotatingFile::open(&dir.path().join("audit.log"), rotation, true).unwrap();
        let now = SystemTime::now();
        let files = [now + Duration::from_secs(3600), now].map(|time| log.rotated_path(time));
        for file in &files {
            fs::write(file, "").unwrap();
        }
        log.clean(now).unwrap();
        assert_eq!(files.map(|file| file.exists()), [false, true]);
    }
}
