//! The supervisor behind `skiff up`: starts server and agent, and restarts them when they exit or retire.
//! [`supervise`] is the main loop.
//!
//! The monitor has no threads and no state of its own. Children are recorded in the run directory, so the
//! next `skiff up` replaces a killed monitor and adopts the processes that still run. The monitor reports to
//! the waiting `skiff up` on standard output, one line each: `server ready`, `failed <text>`.
//!
//! The monitor stores the agent's listening sockets for the next agent, as systemd does
//! (`FileDescriptorStoreMax`).
//!
//! A *role* names a process, such as `server`, `agent` or `switch`. A process *retires* when it gives up its
//! role to a successor but keeps draining its connections.

pub mod launch;
pub mod notify;
pub mod retired;
pub mod scope;
pub mod service;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd, RawFd},
        unix::{fs::FileExt as _, net::UnixDatagram},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use nix::sys::{
    resource::{Resource, getrlimit},
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use skiff_support::Backoff;

use crate::{
    local_server,
    output::say,
    paths::{Paths, names},
    process::{self, Process},
    settings::Settings,
};

/// The report that the server or the switch serves.
const READY: &str = "server ready";
/// Time for a child to exit before it is killed.
const CHILD_STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for the monitor to stop both children and exit.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(40);
/// Size at which a log is rotated; one previous log is kept.
const MAX_LOG_BYTES: u64 = 10 << 20;
/// Interval between checks of the logs' sizes.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A child that ran for this long is restarted without delay.
const STABLE_UPTIME: Duration = Duration::from_secs(10);
const FIRST_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(10);
/// Caps the descriptor limit, so that the names of half this many file descriptors fit into one environment
/// variable.
const MAX_FD_LIMIT: u64 = 16384;

/// A supervised child: its command line and its current process.
struct Child {
    role: &'static str,
    arguments: Vec<String>,
    running: Option<(Process, OwnedFd)>,
    started: Instant,
    start_at: Option<Instant>,
    backoff: Backoff,
}

/// Supervises a node until SIGTERM.
pub fn run(paths: &Paths, settings: &Settings) -> Result<()> {
    supervise(paths, "monitor", process::notify_socket(&paths.run), || {
        // The agent is adopted first: if it must exit, it still needs its server.
        let agent = Child::adopt(paths, "agent", settings.agent_arguments());
        if paths.is_node_only() {
            return [Some(agent), None];
        }
        let server = Child::adopt(paths, "server", settings.server_arguments());
        [Some(agent), Some(server)]
    })
}

/// Supervises the switch of a cluster with several nodes until SIGTERM.
pub fn run_for_switch(paths: &Paths) -> Result<()> {
    supervise(
        paths,
        process::SWITCH_MONITOR,
        paths.run.join(names::SWITCH_NOTIFY_SOCKET),
        || [None, Some(Child::adopt(paths, process::SWITCH, Vec::new()))],
    )
}

/// Ends a monitor of an earlier version, and makes its child with this role give way to that of the next one.
pub fn end_outdated(run: &Path, monitor: Process, role: &str) {
    // The monitor is killed, because on SIGTERM it would end its children with their connections.
    monitor.signal(Signal::SIGKILL);
    monitor.wait(STOP_TIMEOUT);
    if let Some(child) = Process::load(&process::file(run, role)) {
        retired::retire(run, role, child);
    }
}

/// Runs the monitor's main loop. `adopt` returns the agent, and the child that must serve before the agent
/// starts.
fn supervise(
    paths: &Paths,
    role: &str,
    notify_path: PathBuf,
    adopt: impl FnOnce() -> [Option<Child>; 2],
) -> Result<()> {
    launch::await_record(paths, role)?;
    paths.create()?;
    // Leave the session of `skiff up`, so that closing its terminal does not affect the monitor. The call
    // fails only in a group leader, which a new child is not.
    let _ = nix::unistd::setsid();
    Process::record_current(&paths.run, role)?;

    let signals = block_signals(&[Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD])?;
    let notify = notify::listen(&notify_path)?;

    let [mut agent, mut server] = adopt();
    if let Some(server) = &mut server {
        server.replace_if_outdated(paths);
    }
    // An outdated agent keeps working until the server serves, which may take long or fail.
    let report_ready = |agent: Option<&mut Child>| {
        if let Some(agent) = agent {
            agent.replace_if_outdated(paths);
        }
        say!("{READY}");
        launch::end_start();
    };
    let mut kept = FdStore::new();
    // A failure only costs memory.
    let _ = skiff_sys::process::forget_unused_pages();
    let mut is_serving = server.as_ref().is_none_or(|server| server.running.is_some());
    if is_serving {
        report_ready(agent.as_mut());
    }
    loop {
        for role in server.iter().chain(&agent).map(|child| child.role).chain([role]) {
            // The error is ignored: the rotation is retried soon, and there is no better place to report it.
            let _ = rotate_log(&log_file(paths, role), MAX_LOG_BYTES);
        }
        if let Some(server) = &mut server {
            match server.start_if_due(paths, &notify_path, &FdStore::new()) {
                Err(error) if is_serving => server.retry_later(&error),
                started => started?,
            }
        }
        let mut children = Vec::from_iter(&server);
        // An agent that waits for its server is not due.
        if is_serving && let Some(agent) = &mut agent {
            if let Err(error) = agent.start_if_due(paths, &notify_path, &kept) {
                agent.retry_later(&error);
            }
            children.push(agent);
        }
        match wait(&signals, &notify, &children, &mut kept)? {
            WakeReason::Terminate => break,
            WakeReason::Ready => {
                is_serving = true;
                report_ready(agent.as_mut());
            }
            WakeReason::Other => {}
        }
        if let Some(server) = &mut server {
            let has_ended = server.restart_if_ended(paths);
            if has_ended && !is_serving {
                say!("failed {}", last_line(paths, server.role));
                bail!("the {} exited before it was ready", server.role);
            }
        }
        if let Some(agent) = &mut agent {
            agent.restart_if_ended(paths);
        }
    }
    for child in agent.iter_mut().chain(&mut server) {
        if let Some((process, _)) = child.running.take() {
            process.end(CHILD_STOP_TIMEOUT);
        }
        retired::end_all(&paths.run, child.role);
        crate::paths::remove_stale(&process::file(&paths.run, child.role));
    }
    crate::paths::remove_stale(&notify_path);
    crate::paths::remove_stale(&process::file(&paths.run, role));
    Ok(())
}

/// Blocks these signals, and returns the descriptor from which they are read instead.
fn block_signals(signals: &[Signal]) -> nix::Result<SignalFd> {
    let set = SigSet::from_iter(signals.iter().copied());
    set.thread_block()?;
    SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
}

impl Child {
    /// Adopts the child that a previous monitor started, if it still runs.
    fn adopt(paths: &Paths, role: &'static str, arguments: Vec<String>) -> Self {
        let process = Process::load(&process::file(&paths.run, role));
        let running = process.and_then(|p| Some((p, p.pidfd()?)));
        let start_at = running.is_none().then(Instant::now);
        Self {
            role,
            arguments,
            running,
            started: Instant::now(),
            start_at,
            backoff: Backoff::new(FIRST_RESTART_DELAY, MAX_RESTART_DELAY),
        }
    }

    /// Makes a process of an earlier version give way, and schedules the next one.
    fn replace_if_outdated(&mut self, paths: &Paths) {
        if let Some((outdated, _)) = self.running.take_if(|(process, _)| process.is_outdated()) {
            retired::retire(&paths.run, self.role, outdated);
            self.start_at = Some(Instant::now());
        }
    }

    fn start_if_due(&mut self, paths: &Paths, notify: &Path, kept: &FdStore) -> Result<()> {
        if self.running.is_some() || self.start_at.is_none_or(|at| at > Instant::now()) {
            return Ok(());
        }
        let log = open_log(paths, self.role)?;
        let program = process::own_program();
        let mut command = if self.role == "agent" {
            scope::command(&program)
        } else {
            Command::new(program)
        };
        command.arg("--data-dir").arg(&paths.data);
        command.arg("--run-dir").arg(&paths.run);
        command.arg(self.role).args(&self.arguments);
        let child = spawn_child(command, notify, kept, Some(log));
        let child = child.with_context(|| format!("start the {}", self.role))?;
        let process = Process::from_child(&child);
        if let Some(process) = process
            && let Err(error) = process.save(&process::file(&paths.run, self.role))
        {
            // The child also records itself, and exits if it cannot.
            let pid = process.pid();
            log_error(&format!("process {pid} of the {}: {error:#}", self.role));
        }
        self.running = process.and_then(|p| Some((p, p.pidfd()?)));
        self.started = Instant::now();
        // If the child has exited already, it is restarted as after any other exit.
        self.start_at = self
            .running
            .is_none()
            .then(|| Instant::now() + Duration::from_secs(1));
        Ok(())
    }

    /// Schedules the child's restart if it has exited or retired, and returns whether it has.
    fn restart_if_ended(&mut self, paths: &Paths) -> bool {
        let left = self
            .running
            .take_if(|(process, _)| retired::has_left(&paths.run, self.role, *process));
        let Some((process, _)) = left else { return false };
        if process.is_alive() || self.started.elapsed() > STABLE_UPTIME {
            self.backoff.reset();
            self.start_at = Some(Instant::now());
        } else {
            self.back_off();
        }
        true
    }

    /// Retries later after a failed start (a full disk, the process limit). Such errors are transient, and
    /// the monitor must keep running.
    fn retry_later(&mut self, error: &anyhow::Error) {
        log_error(&format!("{error:#}"));
        self.back_off();
    }

    fn back_off(&mut self) {
        self.start_at = Some(Instant::now() + self.backoff.next_delay());
    }
}

/// Stored file descriptors with their names, by number.
type FdStore = BTreeMap<RawFd, (String, OwnedFd)>;

/// Starts a child that reports to the socket `notify`, may retire, and inherits the `kept` descriptors.
/// Without a `log`, it has this process's streams.
fn spawn_child(
    mut command: Command,
    notify: &Path,
    kept: &FdStore,
    log: Option<File>,
) -> io::Result<std::process::Child> {
    if !kept.is_empty() {
        command = with_listen_fds(&command, kept);
    }
    command.env("NOTIFY_SOCKET", notify).env(retired::VARIABLE, "1");
    if let Some(log) = log {
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    }
    let descriptors: Vec<_> = kept.values().map(|(_, kept)| kept.as_fd()).collect();
    skiff_sys::process::spawn_with(command, &descriptors)
}

/// Wraps a command with the environment of sd_listen_fds(3). A shell sets `LISTEN_PID`, because only the
/// process itself knows its PID.
fn with_listen_fds(command: &Command, kept: &FdStore) -> Command {
    let names: Vec<&str> = kept.values().map(|(name, _)| name.as_str()).collect();
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", "export LISTEN_PID=$$; exec \"$@\"", "sh"])
        .arg(command.get_program())
        .args(command.get_args())
        .envs(
            command
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .env("LISTEN_FDS", names.len().to_string())
        .env("LISTEN_FDNAMES", names.join(":"));
    shell
}

/// Returns how many file descriptors to store at most: the receiver needs as many again before it can raise
/// its limit.
fn max_stored_fds() -> usize {
    // File descriptors cannot be passed on without a shell.
    if !Path::new("/bin/sh").exists() {
        return 0;
    }
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft.min(MAX_FD_LIMIT) as usize / 2)
}

enum WakeReason {
    Terminate,
    Ready,
    Other,
}

/// Sleeps until a signal, a notification, a child's exit, or a scheduled start.
fn wait(
    signals: &SignalFd,
    notify: &UnixDatagram,
    children: &[&Child],
    kept: &mut FdStore,
) -> Result<WakeReason> {
    let mut fds = vec![
        PollFd::new(signals, PollFlags::IN),
        PollFd::new(notify, PollFlags::IN),
    ];
    let running = children.iter().filter_map(|child| child.running.as_ref());
    fds.extend(running.map(|(_, fd)| PollFd::new(fd, PollFlags::IN)));
    let others = fds.len();
    fds.extend(kept.values().map(|(_, fd)| PollFd::new(fd, PollFlags::empty())));
    let stopped = children.iter().filter(|child| child.running.is_none());
    let due = stopped.filter_map(|child| child.start_at).min();
    let left = due.map_or(LOG_CHECK_INTERVAL, |at| {
        at.saturating_duration_since(Instant::now()) + Duration::from_millis(1)
    });
    let timeout = Timespec::try_from(left.min(LOG_CHECK_INTERVAL))?;
    match poll(&mut fds, Some(&timeout)) {
        Ok(_) | Err(rustix::io::Errno::INTR) => {}
        Err(error) => return Err(error).context("poll"),
    }
    // Drop the sockets that their listener has shut down.
    let hung_up: Vec<bool> = fds[others..].iter().map(|fd| !fd.revents().is_empty()).collect();
    let mut hung_up = hung_up.into_iter();
    kept.retain(|_, _| hung_up.next() == Some(false));
    let mut woken = WakeReason::Other;
    // The socket does not block, so the loop ends when it is empty.
    while let Ok(message) = notify::receive(notify) {
        if message.is_ready {
            woken = WakeReason::Ready;
        }
        if let Some((name, descriptor)) = message.kept
            && kept.len() < max_stored_fds()
        {
            kept.insert(descriptor.as_raw_fd(), (name, descriptor));
        }
    }
    while let Some(signal) = signals.read_signal()? {
        if signal.ssi_signo == Signal::SIGCHLD as u32 {
            reap();
        } else {
            return Ok(WakeReason::Terminate);
        }
    }
    Ok(woken)
}

fn reap() {
    use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status != WaitStatus::StillAlive) {}
}

/// Writes to the monitor's log, and ignores errors: its disk may be the full one. A support bundle selects
/// lines by the prefix.
fn log_error(line: &str) {
    let _ = writeln!(std::io::stderr(), "skiff: {line}");
}

pub fn log_file(paths: &Paths, role: &str) -> PathBuf {
    paths.logs().join(format!("{role}.log"))
}

fn open_log(paths: &Paths, role: &str) -> Result<File> {
    let path = log_file(paths, role);
    // NFS grants a shared lock only to a reader.
    let opened = File::options().create(true).read(true).append(true).open(&path);
    opened.with_context(|| format!("open {path:?}"))
}

/// Rotates a log that has reached the given size, by copying and truncating it. The writer holds an appending
/// file descriptor, so the inode must stay the same; lines written between the two steps are lost.
fn rotate_log(log: &Path, max_bytes: u64) -> io::Result<()> {
    if fs::metadata(log)?.len() < max_bytes {
        return Ok(());
    }
    let before = log.with_extension("log.1");
    if fs::copy(log, &before).is_err() {
        // On a full disk the space is worth more than old lines.
        fs::remove_file(&before)?;
    }
    File::options().write(true).open(log)?.set_len(0)
}

/// Returns the last line of a child's log, usually the reason for its exit.
pub fn last_line(paths: &Paths, role: &str) -> String {
    let log = log_file(paths, role);
    let mut end = [0; 4096];
    let read = File::open(&log).and_then(|file| {
        let from = file.metadata()?.len().saturating_sub(end.len() as u64);
        file.read_at(&mut end, from)
    });
    // If the log cannot be read, the message names the file instead.
    let text = String::from_utf8_lossy(&end[..read.unwrap_or(0)]);
    text.lines()
        .rfind(|line| !line.trim().is_empty())
        .map_or_else(|| format!("see {}", log.display()), str::to_owned)
}

/// Writes the agent's kubeconfig before a monitor starts, and the cluster's keys if there are none yet.
pub fn prepare(paths: &Paths, settings: &Settings, node: &str) -> Result<()> {
    let address = std::net::SocketAddr::new(settings.server.listen, settings.server.port);
    crate::join::join_local(paths, &local_server::local_url(address), node)
}

#[cfg(test)]
mod tests {
    use std::{io::IoSlice, mem::MaybeUninit};

    use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};

    use super::*;

    #[test]
    fn what_a_killed_monitor_has_left_goes_on_until_its_program_is_replaced_by_ours() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().into());
        let program = dir.path().join("skiff");
        // Copy in a child: a program cannot be executed while another thread's fork still has it open for
        // writing.
        let copied = Command::new("cp")
            .args(["/bin/sleep".as_ref(), program.as_os_str()])
            .status();
        assert!(copied.unwrap().success());
        let mut child = Command::new(&program).arg("1000").spawn().unwrap();
        let left = Process::find(child.id() as i32).unwrap();
        left.save(&process::file(&paths.run, "agent")).unwrap();
        let adopted = || {
            let mut child = Child::adopt(&paths, "agent", Vec::new());
            child.replace_if_outdated(&paths);
            child.running.map(|(process, _)| process)
        };
        assert_eq!(adopted(), Some(left));
        fs::remove_file(&program).unwrap();
        assert_eq!(adopted(), Some(left));
        std::os::unix::fs::symlink(std::env::current_exe().unwrap(), &program).unwrap();
        assert_eq!(adopted(), None);
        assert!(!left.is_alive());
        child.wait().unwrap();
    }

    #[test]
    fn sockets_are_kept_for_the_next_agent_until_they_are_shut_down() {
        let signals = SignalFd::with_flags(&SigSet::empty(), SfdFlags::SFD_NONBLOCK).unwrap();
        let (agent, notify) = UnixDatagram::pair().unwrap();
        notify.set_nonblocking(true).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let sockets = [listener.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(&sockets)));
        let text = [IoSlice::new(b"FDSTORE=1\nFDNAME=4026531840")];
        rustix::net::sendmsg(&agent, &text, &mut control, SendFlags::empty()).unwrap();
        let mut kept = FdStore::new();
        wait(&signals, &notify, &[], &mut kept).unwrap();

        let mut next = Command::new("sh");
        let told = "$LISTEN_PID $LISTEN_FDS $LISTEN_FDNAMES";
        next.args([
            "-c",
            &format!("test \"{told}\" = \"$$ 1 4026531840\" && test -S /proc/$$/fd/3"),
        ]);
        let descriptors: Vec<_> = kept.values().map(|(_, kept)| kept.as_fd()).collect();
        let next = skiff_sys::process::spawn_with(with_listen_fds(&next, &kept), &descriptors);
        assert!(next.unwrap().wait().unwrap().success());

        rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).unwrap();
        wait(&signals, &notify, &[], &mut kept).unwrap();
        assert!(kept.is_empty());
    }

    #[test]
    fn a_log_is_begun_anew_under_who_writes_to_it_and_its_last_line_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().into());
        fs::create_dir(paths.logs()).unwrap();
        let path = log_file(&paths, "server");
        assert!(last_line(&paths, "server").starts_with("see "));
        let mut log = File::options().create(true).append(true).open(&path).unwrap();
        writeln!(log, "{}\nwhy it ended\n", "x".repeat(9000)).unwrap();
        assert_eq!(last_line(&paths, "server"), "why it ended");
        let size = fs::metadata(&path).unwrap().len();
        rotate_log(&path, size + 1).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), size);
        rotate_log(&path, size).unwrap();
        writeln!(log, "goes on").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "goes on\n");
        let before = fs::read_to_string(path.with_extension("log.1")).unwrap();
        assert!(before.ends_with("why it ended\n\n"));
    }
}
