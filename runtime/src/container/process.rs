//! The final setup of a container's first process and of exec processes: from a child in the right namespaces
//! to the exec.

use std::{
    borrow::Cow,
    collections::HashSet,
    ffi::CString,
    fs, io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    path::Path,
};

use oci_spec::runtime::Process;
use rustix::{
    fs::{FileType, Mode, OFlags, Uid},
    termios::{self, OptionalActions, OutputModes},
    thread::CapabilitySet,
};

use super::{FromChild, Groups, Stdio, fork::hide, lookup, privileges, schedule};
use crate::{
    error::{Context, Stage, invalid},
    lsm, rootfs,
    seccomp::Filter,
    wire,
};

const OOM_SCORE: &str = "/proc/self/oom_score_adj";

/// The origin of a container's `/dev`. One that is bound from elsewhere may lack the null device.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dev {
    Own,
    Bound,
}

/// Sets `oomScoreAdj`, which children inherit.
pub(super) fn oom_score(process: &Process) -> io::Result<()> {
    let Some(score) = process.oom_score_adj().map(|score| score.to_string()) else {
        return Ok(());
    };
    match fs::write(OOM_SCORE, &score) {
        // A non-dumpable process cannot write the score, but has inherited it.
        Err(_) if fs::read_to_string(OOM_SCORE).is_ok_and(|now| now.trim_end() == score) => Ok(()),
        done => done,
    }
}

/// Does the setup that needs only the host's `/proc`, then makes the process non-dumpable, which ends its
/// ownership of its files there. Call it before changing the user or the root.
pub(super) fn early(process: &Process, notes: &mut Vec<String>) -> io::Result<()> {
    match oom_score(process) {
        // Only the host's root may lower it.
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            let score = process.oom_score_adj().unwrap_or_default();
            notes.push(format!(
                "oom_score_adj {score} is not permitted; keeping the current value"
            ));
        }
        done => done.context(|| "set oom_score_adj".into())?,
    }
    if let Some(label) = process.selinux_label().as_deref().filter(|l| !l.is_empty()) {
        // The session keyring is created before the exec, and by default gets its creator's label.
        label_next(&["exec", "keycreate"], label, "SELinux", notes)?;
    }
    if let Some(profile) = process.apparmor_profile().as_deref().filter(|p| !p.is_empty()) {
        let file = if Path::new("/proc/self/attr/apparmor/exec").exists() {
            "apparmor/exec"
        } else {
            "exec"
        };
        label_next(&[file], &format!("exec {profile}"), "AppArmor", notes)?;
    }
    hide()
}

/// Writes the label for subsequent operations to `files` in `/proc/self/attr`.
fn label_next(files: &[&str], value: &str, module: &str, notes: &mut Vec<String>) -> io::Result<()> {
    if !lsm::active(&module.to_lowercase()) {
        notes.push(format!("{module} is not active: {value:?} is ignored"));
        return Ok(());
    }
    files
        .iter()
        .try_for_each(|file| fs::write(format!("/proc/self/attr/{file}"), value))
        .context(|| format!("set the {module} label {value:?}"))
}

/// Connects the standard streams of a process of user `uid`. With a terminal, `console` is the slave, which
/// becomes the controlling terminal. Call it in the container's root.
pub(super) fn streams(stdio: &Stdio, console: Option<&OwnedFd>, uid: u32, dev: Dev) -> io::Result<()> {
    if let Some(console) = console {
        rustix::process::ioctl_tiocsctty(console).context(|| "take the controlling terminal".into())?;
        return connect([Some(console.as_fd()); 3]);
    }
    let mut fds = match stdio {
        Stdio::Files {
            stdin,
            stdout,
            stderr,
        } => [stdin, stdout, stderr].map(|fd| fd.as_ref().map(AsFd::as_fd)),
        Stdio::Inherit => skiff_sys::file::standard_streams().map(Some),
        Stdio::Terminal { .. } => return Err(invalid("no terminal was allocated")),
    };
    for fd in &mut fds {
        let Some(open) = *fd else { continue };
        let found = rustix::fs::fstat(open).context(|| "inspect the standard streams".into())?;
        if dev == Dev::Own && rootfs::is_null(&found) {
            // This is the host's /dev/null, whose mode and owner the container's root could change.
            *fd = None;
        } else if FileType::from_raw_mode(found.st_mode).is_fifo() && found.st_uid != uid {
            // Only the owner can reopen a pipe by name (/dev/stdout and so on). If the chown fails, the pipe
            // is still usable.
            let _ = rustix::fs::fchown(open, Some(Uid::from_raw(uid)), None);
        }
    }
    connect(fds)
}

/// Installs `fds` as the standard streams, with the null device for missing ones. A file descriptor that is
/// already a standard stream must be in its own position.
fn connect(fds: [Option<BorrowedFd<'_>>; 3]) -> io::Result<()> {
    let null = if fds.iter().any(Option::is_none) {
        Some(null()?)
    } else {
        None
    };
    for (number, fd) in fds.into_iter().enumerate() {
        let fd = fd
            .or(null.as_ref().map(AsFd::as_fd))
            .expect("opened when one is missing");
        match number {
            _ if fd.as_raw_fd() == number as i32 => (),
            0 => nix::unistd::dup2_stdin(fd)?,
            1 => nix::unistd::dup2_stdout(fd)?,
            _ => nix::unistd::dup2_stderr(fd)?,
        }
    }
    Ok(())
}

/// Opens the container's null device. A running container may have put anything there, so links are not
/// followed, and it is opened read-write, which does not block on a FIFO.
fn null() -> io::Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
    let null = rustix::fs::open("/dev/null", flags, Mode::empty()).context(|| "open /dev/null".into())?;
    rootfs::check_null(&null)?;
    Ok(null)
}

/// A process that only has to be executed.
#[derive(Debug)]
pub(super) struct Program {
    path: CString,
    args: Vec<CString>,
    env: Vec<CString>,
    seccomp: Option<Filter>,
}

/// The inputs of [`prepare`] besides the process itself.
#[derive(Debug)]
pub(super) struct PrepareOptions<'a> {
    pub seccomp: Option<&'a Filter>,
    /// The process dies with its creator.
    pub die_with_parent: bool,
    /// Number of file descriptors, from 3 up, that the process inherits.
    pub preserve_fds: u32,
    pub groups: Groups,
    /// The socket on which the creator is notified of readiness.
    pub creator: BorrowedFd<'a>,
    /// The socket on which the process waits for its start, if that is not the creator's.
    pub gate: Option<BorrowedFd<'a>>,
}

/// Loads a filter and sends its listener, if any, over `socket`.
fn load(filter: &Filter, socket: BorrowedFd<'_>) -> io::Result<()> {
    match filter.load()? {
        Some(listener) => wire::send(socket, &FromChild::Listener, &[listener.as_fd()]),
        None => Ok(()),
    }
}

/// Sets limits, user, capabilities and working directory, and finds the program. Closes all file descriptors
/// except the standard streams, the inherited ones and those in `setting`; the caller must own no others
/// afterwards.
pub(super) fn prepare(
    process: &Process,
    setting: &PrepareOptions<'_>,
    notes: &mut Vec<String>,
) -> io::Result<Program> {
    privileges::rlimits(process.rlimits().as_deref().unwrap_or_default(), notes)?;
    schedule::process(process)?;
    let user = process.user();
    let no_new_privs = process.no_new_privileges().unwrap_or(false);
    if no_new_privs {
        rustix::thread::set_no_new_privs(true).context(|| "set no_new_privs".into())?;
    }
    // The directory may be readable for root only or for the user only.
    let cwd = if process.cwd().as_os_str().is_empty() {
        Path::new("/")
    } else {
        process.cwd().as_path()
    };
    let early_cwd = rustix::process::chdir(cwd);
    // Other processes in the container may have the credentials that we are about to take, and could then
    // inspect us. Everything opened from here on is close-on-exec from the start.
    let keep: Vec<_> = [setting.creator].into_iter().chain(setting.gate).collect();
    skiff_sys::process::close_from(3 + setting.preserve_fds, &keep)?;
    privileges::bounding(process.capabilities().as_ref())?;
    privileges::user(user, setting.groups)?;
    // The filter is loaded last, or it would have to allow our remaining calls. Without no_new_privs, loading
    // needs a capability.
    let for_filter = if setting.seccomp.is_some() && !no_new_privs {
        CapabilitySet::SYS_ADMIN
    } else {
        CapabilitySet::empty()
    };
    privileges::capabilities(process.capabilities().as_ref(), for_filter, notes)?;
    if setting.die_with_parent {
        // The kernel forgets this when the user changes, so it comes after.
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    }
    rustix::process::umask(Mode::from_raw_mode(user.umask().unwrap_or(0o022)));
    if early_cwd.is_err() {
        rustix::process::chdir(cwd)
            .context(|| format!("chdir to cwd ({cwd:?}) set in config.json failed"))?;
    }
    check_directory()?;
    let args = process.args().as_deref().unwrap_or_default();
    let Some(name) = args.first() else {
        return Err(invalid("process.args is empty"));
    };
    let env = environment(process.env().as_deref().unwrap_or_default(), user.uid());
    let path = lookup::executable(name, &env, cwd)?;
    Ok(Program {
        path: lookup::c_string(&path)?,
        args: args.iter().map(lookup::c_string).collect::<io::Result<_>>()?,
        env: env
            .iter()
            .map(|variable| lookup::c_string(&**variable))
            .collect::<io::Result<_>>()?,
        seccomp: setting.seccomp.cloned(),
    })
}

/// Rejects a working directory outside the root (through a leaked host file descriptor), which has no path
/// inside.
fn check_directory() -> io::Result<()> {
    let here = rustix::process::getcwd(Vec::new()).context(|| "find the working directory".into())?;
    if here.as_bytes().starts_with(b"/") {
        Ok(())
    } else {
        Err(invalid("the working directory lies outside the container"))
    }
}

/// Deduplicates variables, keeping the last value, and makes sure that `HOME` is set.
fn environment(asked: &[String], uid: u32) -> Vec<Cow<'_, str>> {
    fn name(variable: &str) -> &str {
        variable.split_once('=').map_or(variable, |(name, _)| name)
    }
    let mut seen = HashSet::with_capacity(asked.len());
    let mut env: Vec<Cow<'_, str>> = asked
        .iter()
        .rev()
        .filter(|variable| seen.insert(name(variable)))
        .filter(|variable| *variable != "HOME=")
        .map(Cow::from)
        .collect();
    env.reverse();
    if !env.iter().any(|variable| name(variable) == "HOME") {
        env.push(format!("HOME={}", home(uid)).into());
    }
    env
}

/// Looks up the home directory in the container's /etc/passwd.
fn home(uid: u32) -> String {
    let home = passwd(uid, 5).filter(|home| !home.is_empty());
    home.unwrap_or_else(|| "/".to_owned())
}

/// Returns a field of a user's line in /etc/passwd: 0 is the name, 5 the home directory. (The C library would
/// load the host's NSS modules, which a static binary cannot do.)
pub(crate) fn passwd(uid: u32, field: usize) -> Option<String> {
    // An image need not have this file, and the callers then use a default.
    let passwd = fs::read("/etc/passwd").ok()?;
    String::from_utf8_lossy(&passwd).lines().find_map(|line| {
        let fields: Vec<_> = line.split(':').collect();
        (fields.len() >= 6 && fields[2].parse() == Ok(uid)).then(|| fields[field].to_owned())
    })
}

impl Program {
    /// Loads only the rules that notify a seccomp agent, and sends the listener to `creator`.
    /// [`Program::confine`] loads the rest.
    pub fn attach_agent(&mut self, creator: BorrowedFd<'_>) -> io::Result<()> {
        let Some((notifying, rest)) = self.seccomp.as_ref().and_then(Filter::split_notifying) else {
            return Ok(());
        };
        self.seccomp = Some(rest);
        load(&notifying, creator)
    }

    /// Loads the seccomp filter and sends its listener to `starter`, the process that started the program.
    pub fn confine(&self, starter: BorrowedFd<'_>) -> io::Result<()> {
        match &self.seccomp {
            Some(filter) => load(filter, starter),
            None => Ok(()),
        }
    }

    pub fn environment(&self) -> Vec<String> {
        let pairs = self.env.iter();
        pairs.map(|pair| pair.to_string_lossy().into_owned()).collect()
    }

    /// Executes the program. Returns only when that fails.
    pub fn execute(self) -> io::Error {
        skiff_sys::process::reset_signals();
        let Err(errno) = nix::unistd::execve(&self.path, &self.args, &self.env);
        let e = io::Error::from(errno);
        let text = format!(
            "exec {}: {}",
            self.path.to_string_lossy(),
            errno.desc().to_lowercase()
        );
        Stage::Exec.mark(io::Error::new(e.kind(), text))
    }
}

/// Opens a new terminal of the devpts at `/dev/pts` below `root`.
fn open_master(root: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let open = |path: &str, flags| skiff_sys::path::open_in_root(root, Path::new(path), flags, Mode::empty());
    let flags = OFlags::RDWR | OFlags::NOCTTY;
    let opened = open("/dev/pts/ptmx", flags);
    // In the host's /dev, `pts/ptmx` has mode 0. Users open the device 5:2, which finds the devpts beside it.
    if opened
        .as_ref()
        .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
        && let Ok(master) = open("/dev/ptmx", flags | OFlags::NOFOLLOW)
        && let found = rustix::fs::fstat(&master)?
        && rustix::fs::FileType::from_raw_mode(found.st_mode).is_char_device()
        && found.st_rdev == rustix::fs::makedev(5, 2)
    {
        return Ok(master);
    }
    let master = opened.context(|| "open /dev/pts/ptmx in the container".into())?;
    if rustix::fs::fstatfs(&master)?.f_type != libc::DEVPTS_SUPER_MAGIC {
        return Err(invalid("/dev/pts in the container is not a devpts mount"));
    }
    Ok(master)
}

/// Opens a terminal in the devpts at `/dev/pts` below `root`. Returns its master and its slave.
pub(super) fn terminal(
    root: BorrowedFd<'_>,
    size: Option<(u16, u16)>,
    relayed: bool,
    uid: u32,
) -> io::Result<(OwnedFd, OwnedFd)> {
    let ours = open_master(root)?;
    let theirs = skiff_sys::pty::open_peer(ours.as_fd()).context(|| "open the terminal".into())?;
    if let Some((columns, rows)) = size {
        let size = termios::Winsize {
            ws_col: columns,
            ws_row: rows,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        termios::tcsetwinsize(&ours, size)?;
    }
    if relayed {
        let mut modes = termios::tcgetattr(&theirs)?;
        modes.output_modes.remove(OutputModes::ONLCR);
        termios::tcsetattr(&theirs, OptionalActions::Now, &modes)?;
    }
    // A process of another user opens it again by name (/dev/stdout and so on). If the chown fails, the open
    // terminal is still usable.
    let _ = rustix::fs::fchown(&theirs, Some(Uid::from_raw(uid)), None);
    Ok((ours, theirs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_named_twice_has_its_last_value_and_home_is_never_empty() {
        let text = ["A=1", "HOME=/x", "B=2", "A=3", "HOME="].map(str::to_owned);
        let env = environment(&text, 0);
        assert_eq!(env[..2], ["B=2", "A=3"]);
        assert!(
            env[2].starts_with("HOME=/") && env[2] != "HOME=/x" && env.len() == 3,
            "{env:?}"
        );
        assert_eq!(environment(&["HOME=/y".to_owned()], 0), ["HOME=/y"]);
    }

    #[test]
    fn users_have_the_names_of_etc_passwd() {
        assert_eq!(passwd(0, 0).as_deref(), Some("root"));
        assert_eq!(passwd(u32::MAX, 0), None);
    }
}
