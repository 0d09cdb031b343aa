//! The fixture of all tests: a source, a replica, streams that break and passes that are killed.

mod hostile;
mod kernel;
mod passes;
mod trees;

use std::{
    cell::RefCell,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use rustix::fs::{XattrFlags, setxattr};
use tempfile::TempDir;

use self::trees::{Mutator, Snapshot, snapshot};
use crate::{Control, Error, Pass, Replica, Summary, blocks::BLOCK, error::Result, limits::Limits, send};

const MIB: u64 = 1 << 20;
const SMALL_LIMITS: Limits = Limits {
    turn_bytes: 256 << 10,
    batch_bytes: 1 << 10,
    settle_time: std::time::Duration::from_millis(20),
    page_entries: 4,
    walk_bytes: 256 << 10,
};

/// Returns a control with which small trees take several turns, batches and pages.
fn test_control() -> Control {
    Control {
        limits: SMALL_LIMITS,
        ..Control::default()
    }
}

thread_local! {
    static HOOK: RefCell<Option<Box<dyn FnMut()>>> = const { RefCell::new(None) };
}

pub fn crash_point() {
    HOOK.with_borrow_mut(|hook| hook.as_mut().map(|hook| hook()));
}

struct Killed;

/// Calls `hook` at each crash point of this thread. If it returns true, `run` ends without any error
/// handling.
fn hooked<T>(mut hook: impl FnMut() -> bool + 'static, run: impl FnOnce() -> T) -> Option<T> {
    HOOK.set(Some(Box::new(move || {
        if hook() {
            resume_unwind(Box::new(Killed))
        }
    })));
    let result = catch_unwind(AssertUnwindSafe(run));
    HOOK.set(None);
    match result {
        Err(panic) if !panic.is::<Killed>() => resume_unwind(panic),
        result => result.ok(),
    }
}

fn killed_at<T>(point: u64, run: impl FnOnce() -> T) -> Option<T> {
    let mut points = 0..;
    hooked(move || points.next() == Some(point), run)
}

/// Lets all change times become old enough to be trusted.
fn settle() {
    thread::sleep(2 * SMALL_LIMITS.settle_time);
}

fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the bytes that this thread has read.
fn bytes_read() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[track_caller]
fn assert_permanent(result: Result<Summary>, expected: &str) {
    let error = result.unwrap_err();
    assert!(
        error.is_permanent() && format!("{error} {error:?}").contains(expected),
        "{error:?}"
    );
}

struct Pair {
    source: PathBuf,
    dir: PathBuf,
    _temporary: [TempDir; 2],
}

impl Pair {
    /// Creates a source and a replica. The replica is in memory if tmpfs can store its attributes, because
    /// syncing a busy disk is slow.
    fn new() -> Self {
        let has_xattrs = |dir: TempDir| setxattr(dir.path(), "user.a", b"", XattrFlags::empty()).is_ok();
        let disk = std::env::temp_dir();
        let in_memory = TempDir::new_in("/dev/shm").is_ok_and(has_xattrs);
        Self::within(&disk, if in_memory { "/dev/shm".as_ref() } else { &disk })
    }

    fn within(source: &Path, replica: &Path) -> Self {
        let dirs = [source, replica].map(|parent| TempDir::new_in(parent).unwrap());
        Self {
            source: dirs[0].path().into(),
            dir: dirs[1].path().into(),
            _temporary: dirs,
        }
    }

    fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Writes bytes that no earlier call wrote.
    fn write(&self, name: &str, offset: u64, length: u64) {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.source.join(name));
        file.unwrap()
            .write_all_at(&Mutator::new(rand::random()).bytes(length), offset)
            .unwrap();
    }

    /// Returns the results of the sender and the receiver, which read no more than `limits`.
    fn exchange(&self, pass: Pass, label: Option<&str>, limits: [u64; 2]) -> [Result<Summary>; 2] {
        thread::scope(|scope| {
            let up = io::pipe().unwrap();
            let down = io::pipe().unwrap();
            let sender =
                scope.spawn(move || send(&self.source, pass, down.0.take(limits[0]), up.1, &test_control()));
            let received = Replica::open(&self.dir).and_then(|mut replica| {
                replica.receive(up.0.take(limits[1]), down.1, label, &test_control())
            });
            [sender.join().unwrap(), received]
        })
    }

    /// Runs a still pass with a label, or a live one without. Both ends must agree on the outcome.
    fn send(&self, label: Option<&str>) -> Result<Summary> {
        let results = self.exchange(label.map_or(Pass::Live, |_| Pass::Still), label, [u64::MAX; 2]);
        let outcomes = results.each_ref().map(|result| {
            result
                .as_ref()
                .map(|summary| summary.total_bytes)
                .map_err(Error::is_permanent)
        });
        assert_eq!(outcomes[0], outcomes[1], "{results:?}");
        let [sent, _] = results;
        sent
    }

    fn copy(&self, pass: Pass) -> Result<Summary> {
        Replica::open(&self.dir)?.copy_from(&self.source, pass, &test_control())
    }

    fn checkpoint(&self, label: &str) -> Result<Summary> {
        let mut replica = Replica::open(&self.dir)?;
        let summary = replica.copy_from(&self.source, Pass::Still, &test_control())?;
        replica.seal(label).map(|()| summary)
    }

    /// Opens the replica, and returns its label.
    fn label(&self) -> Option<String> {
        let announced = Replica::label_of(&self.dir).unwrap();
        assert_eq!(Replica::open(&self.dir).unwrap().label(), announced.as_deref());
        announced
    }

    #[track_caller]
    fn assert_holds(&self, expected: &Snapshot) {
        let found = snapshot(&self.data());
        for path in found.keys().chain(expected.keys()) {
            assert_eq!(found.get(path), expected.get(path), "{path:?}");
        }
    }

    #[track_caller]
    fn assert_equal(&self) {
        self.assert_holds(&snapshot(&self.source));
    }

    /// Builds two trees between which every kind of change occurs, and returns their paths.
    fn two_versions(&self) -> [PathBuf; 2] {
        shell(&self.source, "mkdir old; cd old; mkdir -p to-file/x gone/x same
            for f in to-dir split joined other same/f gone/x/f; do echo $f >$f; done
            for f in grows shrinks; do head -c 50000 /dev/urandom >$f; done
            ln split split2; ln -s a symlink; truncate -s 2M grows
            cp -a . ../new; cd ../new; rm -r to-file to-dir gone split2 symlink
            mkdir to-dir; echo 1 >to-dir/f; echo 2 >to-file; cp split split2; echo 3 >>split; ln -f joined other
            ln -s b symlink; mkfifo fifo; echo 4 >>grows; fallocate -p -l 20480 grows; truncate -s 20000 shrinks
            chmod 4750 grows same");
        ["old", "new"].map(|name| self.source.join(name))
    }
}
