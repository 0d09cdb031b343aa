//! A host on which the rows run, one trial after another. Each trial starts and ends without a cluster.

use std::{
    ffi::OsStr,
    fs::{self, File},
    os::unix::{fs::PermissionsExt as _, net::UnixDatagram, process::ExitStatusExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Mutex,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use skiff_tests::{
    Background, Effect, Fault, Host, Lan, Operation, Output, Trace, User, deadline, inject, need, run,
};

use super::table::{Row, Table};

/// Where the host serves the files of its fixtures.
const MIRROR: &str = "127.0.0.1:8099";
/// The name is short, because the paths of sockets are below it.
const RUNTIME_DIR: &str = "r";
const NOTIFY_POLL: Duration = Duration::from_millis(20);

/// The step that follows the interrupted command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    Retry,
    Purge,
}

/// One interruption of a row's command.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    pub number: usize,
    pub fault: Fault,
    pub recovery: Recovery,
}

/// The run of a row in which nothing fails.
pub struct Reference {
    pub operations: Vec<Operation>,
    /// The [shapes](shape) of the files that it leaves.
    shapes: Vec<String>,
}

pub struct Bench<'a> {
    /// The mutex only lets another thread borrow the bench.
    _mirror: Mutex<Background>,
    host: Host,
    table: &'a Table,
    /// The directory that holds the fixtures and the watched directories.
    dir: PathBuf,
}

impl<'a> Bench<'a> {
    pub fn new(lan: &Lan, user: User, table: &'a Table) -> Result<Self> {
        let host = lan.host(user)?;
        let dir = host.home().parent().context("the host's directory")?.to_owned();
        let fixtures = dir.join("fixtures");
        for made in [&fixtures, &dir.join(RUNTIME_DIR)] {
            fs::create_dir(made)?;
            user.own(made)?;
        }
        fs::write(
            fixtures.join("image.sh"),
            include_str!("../../../../../examples/hello-image.sh"),
        )?;
        let mut httpd = host.users_command(&need("busybox")?, ["httpd", "-f", "-p", MIRROR, "-h"])?;
        let bench = Self {
            _mirror: Mutex::new(Background::start(httpd.arg(&fixtures))?),
            host,
            table,
            dir,
        };
        // The program is the last word of the harness's command.
        let skiff = bench.host.skiff_command("")?;
        let skiff = skiff.get_args().last().context("the path of skiff")?;
        let mut script = bench.shell(&Row::default(), &table.fixtures)?;
        let output = run(script.env("SKIFF", skiff))?;
        ensure!(output.code == 0, "make the fixtures: {}", output.stderr);
        bench.clear()?;
        Ok(bench)
    }

    /// Runs a row without a fault, and purges.
    pub fn reference(&self, row: &Row) -> Result<Reference> {
        self.and_clear(|| {
            self.script(row, &row.setup).context("set up")?;
            let (output, trace) = inject(&self.watched(), None, || self.command(row))?;
            ensure!(output.code == 0, "exit code {}\n{}", output.code, output.stderr);
            ensure!(!trace.operations.is_empty(), "the command has changed no file");
            let shapes = self.files().iter().map(|path| shape(path)).collect();
            self.script(row, &row.check).context("the result is wrong")?;
            self.purge(row)?;
            Ok(Reference {
                operations: trace.operations,
                shapes,
            })
        })
    }

    /// Interrupts a row's command, recovers, and purges.
    pub fn trial(&self, row: &Row, reference: &Reference, trial: Trial) -> Result<()> {
        self.and_clear(|| {
            self.script(row, &row.setup).context("set up")?;
            let fault = Some((trial.fault, trial.number));
            let (output, trace) = inject(&self.watched(), fault, || self.command(row))?;
            let failed = trace
                .failed
                .as_ref()
                .map_or("no operation".into(), Operation::to_string);
            self.recover(row, reference, trial.recovery, &output, &trace)
                .with_context(|| format!("at {failed}, with exit code {}\n{}", output.code, output.stderr))
        })
    }

    fn recover(
        &self,
        row: &Row,
        reference: &Reference,
        recovery: Recovery,
        first: &Output,
        trace: &Trace,
    ) -> Result<()> {
        const PANIC: i32 = 101;
        ensure!(first.code != PANIC, "the command has panicked");
        if recovery == Recovery::Retry {
            // A command that reports success gets no second chance.
            if first.code != 0 {
                let retry = self.command(row)?;
                let was_done = row.done.as_ref().is_some_and(|text| retry.stderr.contains(text));
                ensure!(retry.code == 0 || was_done, "the retry fails: {}", retry.stderr);
            }
            let mut surplus = self.surplus(reference, trace);
            if let Some(start) = &row.history {
                let is_record = |name: &OsStr| name.to_string_lossy().starts_with(start);
                surplus.retain(|path| !path.file_name().is_some_and(is_record));
            }
            self.script(row, &row.check).context("the result is wrong")?;
            ensure!(surplus.is_empty(), "files pile up: {surplus:?}");
        }
        self.purge(row)?;
        let mut surplus = self.surplus(reference, trace);
        // No rename crosses filesystems, so the complete file gets a temporary name beside the one that it
        // replaces. A purge does not know that directory; the next write there removes the file.
        if let Some(file) = &row.replaces
            && trace
                .failed
                .as_ref()
                .is_some_and(|failed| failed.path == self.host.home().join(file))
        {
            surplus.retain(|path| !is_temporary(path));
        }
        if let Some(dir) = &row.unrecorded {
            let dir = self.host.home().join(dir);
            surplus.retain(|path| path.parent() != Some(&dir));
        }
        ensure!(surplus.is_empty(), "the purge leaves {surplus:?}");
        Ok(())
    }

    /// Returns the files that the interrupted command has created, and of whose shape there are now more than
    /// after the reference run. Other files are those of servers and agents, which come and go.
    fn surplus(&self, reference: &Reference, trace: &Trace) -> Vec<PathBuf> {
        let is_created = |path: &Path| {
            let mut operations = trace.operations.iter();
            // A temporary file has a name of its own, and may have been moved with its directory.
            operations.any(|one| {
                let is_moved = is_temporary(path) && one.path.file_name() == path.file_name();
                one.effect == Effect::Creates && (one.path == path || is_moved)
            })
        };
        let mut files = self.files();
        let shapes: Vec<_> = files.iter().map(|path| shape(path)).collect();
        files.retain(|path| {
            let own = shape(path);
            let count = |shapes: &[String]| shapes.iter().filter(|other| **other == own).count();
            is_created(path) && count(&shapes) > count(&reference.shapes)
        });
        files
    }

    /// Purges, and fails if a file of skiff, a process, a mount or a link is left.
    fn purge(&self, row: &Row) -> Result<()> {
        let script = row.purge.as_deref().unwrap_or("purge");
        self.script(row, script).context("the purge fails")?;
        // The purge of a named cluster leaves the empty directories above it.
        let above = [self.host.data_dir(), self.host.data_dir().join("clusters")];
        let mut files = walk(&self.dir.join("state"));
        files.extend(walk(&self.dir.join(RUNTIME_DIR)));
        files.retain(|path| !above.contains(path));
        ensure!(files.is_empty(), "the purge leaves {files:?}");
        let left = self.host.left_after_down();
        ensure!(left.is_empty(), "the purge leaves {left:?}");
        Ok(())
    }

    /// Runs `work`, and then removes what it has left, so that one failure does not fail the later trials.
    fn and_clear<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let result = work();
        if result.is_err() {
            // The purge may be what has failed.
            let _ = self.script(&Row::default(), "purge_named; purge");
            for process in self.host.processes() {
                process.kill();
            }
        }
        self.clear()?;
        result
    }

    fn clear(&self) -> Result<()> {
        for dir in self.watched() {
            for entry in fs::read_dir(dir)? {
                skiff_sys::tree::remove(entry?.path())?;
            }
        }
        Ok(())
    }

    fn watched(&self) -> [PathBuf; 3] {
        [
            self.dir.join("state"),
            self.dir.join(RUNTIME_DIR),
            self.host.home(),
        ]
    }

    fn files(&self) -> Vec<PathBuf> {
        self.watched().iter().flat_map(|dir| walk(dir)).collect()
    }

    fn script(&self, row: &Row, script: &str) -> Result<()> {
        let output = run(&mut self.shell(row, &format!("set -x\n{script}"))?)?;
        ensure!(output.code == 0, "{}{}", output.stdout, output.stderr);
        Ok(())
    }

    /// Runs the row's command in the place of the shell.
    fn command(&self, row: &Row) -> Result<Output> {
        let mut command = self.shell(row, &format!("exec {}", row.run))?;
        if row.foreground {
            self.run_until_ready(&mut command)
        } else {
            run(&mut command)
        }
    }

    /// Runs a server or an agent, and stops it once it reports that it is ready.
    fn run_until_ready(&self, command: &mut Command) -> Result<Output> {
        let [socket, log] = ["notify.sock", "foreground.log"].map(|name| self.dir.join(name));
        skiff_sys::tree::remove(&socket)?;
        let notify = UnixDatagram::bind(&socket)?;
        fs::set_permissions(&socket, fs::Permissions::from_mode(0o666))?;
        notify.set_read_timeout(Some(NOTIFY_POLL))?;
        command.env("NOTIFY_SOCKET", &socket).stdin(Stdio::null());
        let mut child = command
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()?;
        let end = Instant::now() + deadline();
        let mut message = [0; 256];
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            if Instant::now() > end {
                child.kill()?;
                child.wait()?;
                anyhow::bail!(
                    "it neither exits nor becomes ready:\n{}",
                    fs::read_to_string(&log)?
                );
            }
            if notify
                .recv(&mut message)
                .is_ok_and(|length| message[..length].starts_with(b"READY=1"))
            {
                kill_process(Pid::from_child(&child), Signal::INT)?;
            }
        };
        Ok(Output {
            command: format!("{command:?}"),
            code: status.code().unwrap_or(128 + status.signal().unwrap_or(0)),
            stdout: String::new(),
            stderr: fs::read_to_string(&log)?,
        })
    }

    fn shell(&self, row: &Row, script: &str) -> Result<Command> {
        let script = format!(
            "set -eu; cd; PATH=$FIXTURES/bin:$PATH\n{}\n{script}",
            self.table.functions
        );
        let mut command = self.host.users_command("/bin/sh".as_ref(), ["-c", &script])?;
        command
            .env("FIXTURES", self.dir.join("fixtures"))
            .env("MIRROR", MIRROR)
            .env("REGISTRY", self.host.registry()?.address())
            .env("IMAGE", self.host.image("v1")?)
            .env("KUBERNETES_MINOR", skiff_schema::KUBERNETES_MINOR)
            // The run directories of named clusters are then among the watched files.
            .env("XDG_RUNTIME_DIR", self.dir.join(RUNTIME_DIR))
            .env_remove("XDG_CONFIG_HOME");
        Ok(if row.systemd {
            as_if_under_systemd(&command)
        } else {
            command
        })
    }
}

/// Wraps a command in a mount namespace whose `/run` says that systemd runs, and hides a real one.
fn as_if_under_systemd(command: &Command) -> Command {
    let script = "mount -t tmpfs tmpfs /run && mkdir -p /run/systemd/system && exec \"$@\"";
    let mut outer = Command::new("unshare");
    outer.args(["--mount", "sh", "-c", script, "sh"]);
    outer
        .arg(command.get_program())
        .args(command.get_args())
        .current_dir("/");
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer
}

fn is_temporary(path: &Path) -> bool {
    path.file_name()
        .is_some_and(skiff_support::temporary::is_temporary)
}

/// Returns all paths below a directory. A running cluster may remove any of them meanwhile.
fn walk(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        found.push(entry.path());
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(walk(&entry.path()));
        }
    }
    found
}

/// Returns a path without the hexadecimal digits that make up its times, PIDs and hashes.
fn shape(path: &Path) -> String {
    path.to_string_lossy()
        .replace(|c: char| c.is_ascii_hexdigit(), "")
}
