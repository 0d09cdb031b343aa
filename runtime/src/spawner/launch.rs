//! Starts the spawner by re-executing the binary.
//!
//! Pods see descendants of the spawner: `pause`, and every process between its fork and its exec. A spawner
//! that was executed afresh never had the agent's arguments, environment, heap or descriptors, so none of
//! them can reveal those.
//!
//! The exec must come *before* the agent enters its user namespace. Tracing a non-dumpable process takes
//! `CAP_SYS_PTRACE` in the user namespace in which it was last executed, and rootless containers can have
//! that capability in the agent's. So the spawner is executed outside and joins afterwards. Source:
//! ptrace(2), "Ptrace access mode checking".

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::{fs::MetadataExt, process::CommandExt},
    },
    process::{Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::process::{DumpableBehavior, Pid, PidfdFlags};
use skiff_sys::process::Child;

use super::{Spawner, TITLE, serve};
use crate::{
    error::{Context, Failure},
    rootfs, wire,
};

const OWN_BINARY: &str = "/proc/self/exe";

/// The namespaces that the spawner joins. The first grants the right to join the others.
const NAMESPACES: [&str; 5] = [
    "/proc/self/ns/user",
    "/proc/self/ns/mnt",
    "/proc/self/ns/net",
    "/proc/self/ns/uts",
    "/proc/self/ns/ipc",
];

/// Whether `main` calls [`serve_if_launched`]. Otherwise a launch would run the whole program a second time.
static CAN_LAUNCH: AtomicBool = AtomicBool::new(false);

/// Runs the spawner and exits if [`Spawner::launch`] started this process; otherwise returns at once. Call it
/// first in `main`.
pub fn serve_if_launched() {
    let mut args = std::env::args_os();
    if args.len() != 1
        || args
            .next()
            .is_none_or(|name| name.as_encoded_bytes() != TITLE.to_bytes())
    {
        CAN_LAUNCH.store(true, Ordering::Relaxed);
        return;
    }
    if let Err(error) = join_and_serve() {
        eprintln!("skiff-spawner: {error}");
        skiff_sys::process::exit(1);
    }
    skiff_sys::process::exit(0)
}

/// A spawner that has been executed and waits to join its owner's namespaces. It exits when this is dropped.
#[derive(Debug)]
pub struct Launched {
    socket: OwnedFd,
    child: Child,
}

impl Spawner {
    /// Executes this binary again as the spawner, without arguments or environment. Call it before entering a
    /// user namespace, and [`Launched::join`] afterwards. Moves the caller within its cgroup as
    /// [`Spawner::start`] does.
    ///
    /// # Errors
    /// `Unsupported` if `main` has not called [`serve_if_launched`]; otherwise those of the exec.
    ///
    /// # Examples
    /// ```no_run
    /// use skiff_runtime::spawner::{Spawner, serve_if_launched};
    ///
    /// fn main() -> std::io::Result<()> {
    ///     serve_if_launched();
    ///     let launched = Spawner::launch()?;
    ///     // A rootless agent enters its user and mount namespaces here.
    ///     let spawner = launched.join(&[])?;
    ///     println!("the spawner has PID {}", spawner.pid());
    ///     Ok(())
    /// }
    /// ```
    pub fn launch() -> io::Result<Launched> {
        if !CAN_LAUNCH.load(Ordering::Relaxed) {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "main must call spawner::serve_if_launched before Spawner::launch",
            ));
        }
        // The result is not needed here: the first call looks the cgroups up for all later ones.
        let _ = crate::cgroups_available();
        let (socket, theirs) = wire::pair()?;
        // Mounting takes root, and only root's containers can follow /proc/PID/exe of a non-dumpable process.
        let read_only = rootfs::read_only_mount(OWN_BINARY.as_ref()).ok();
        let path = match &read_only {
            Some(mount) => format!("/proc/self/fd/{}", mount.as_raw_fd()),
            None => OWN_BINARY.to_owned(),
        };
        let process = Command::new(path)
            .arg0(&*TITLE.to_string_lossy())
            .env_clear()
            .current_dir("/")
            .stdin(theirs)
            .stdout(Stdio::null())
            .spawn()
            .context(|| format!("execute {OWN_BINARY}"))?;
        let pidfd = rustix::process::pidfd_open(Pid::from_child(&process), PidfdFlags::empty())
            .context(|| "open the spawner's pidfd".into())?;
        let pid = process.id();
        Ok(Launched {
            socket,
            child: Child { pid, pidfd },
        })
    }
}

impl Launched {
    /// Moves the spawner into the caller's user, mount, network, UTS and IPC namespaces, and waits until it
    /// is there. The spawner keeps the descriptors in `hold` (at most 13; a lock, for example) open until it
    /// exits; supervisors do not.
    ///
    /// # Errors
    /// If the spawner has exited or cannot join.
    pub fn join(self, hold: &[BorrowedFd<'_>]) -> io::Result<Spawner> {
        let open = |path| File::open(path).context(|| format!("open {path}"));
        let namespaces = NAMESPACES.into_iter().map(open).collect::<io::Result<Vec<_>>>()?;
        let mut fds: Vec<_> = namespaces.iter().map(AsFd::as_fd).collect();
        fds.extend_from_slice(hold);
        let (joined, _) = wire::send(&self.socket, &(), &fds)
            .and_then(|()| wire::receive::<Result<(), Failure>>(&self.socket))
            .context(|| "wait for the spawner".into())?;
        joined?;
        Ok(Spawner {
            socket: Mutex::new(self.socket),
            child: self.child,
        })
    }
}

/// The launched process. Its socket is its standard input.
fn join_and_serve() -> io::Result<()> {
    // The agent may itself have inherited descriptors that are not close-on-exec.
    skiff_sys::process::close_inherited(&[])?;
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    let ((), fds) = match wire::receive(&socket) {
        // The agent failed before it had its namespaces, and reports that itself.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
        received => received?,
    };
    let mut fds = fds.into_iter();
    let joined = NAMESPACES.into_iter().try_for_each(|own| {
        let namespace = fds.next().ok_or(io::ErrorKind::InvalidData)?;
        join(own, &namespace.into()).context(|| format!("join the agent's {own}"))
    });
    if let Err(error) = joined {
        return wire::send(&socket, &Err::<(), _>(Failure::from(error)), &[]);
    }
    let _held: Vec<OwnedFd> = fds.collect();
    // Agents open /proc/PID/ns of supervisors. Their children become non-dumpable before a pod can see them.
    rustix::process::set_dumpable_behavior(DumpableBehavior::Dumpable)?;
    wire::send(&socket, &Ok::<_, Failure>(()), &[])?;
    // Looked up once, for all supervisors.
    let _ = crate::cgroups_available();
    serve(&socket)
}

/// Joins `namespace` unless it is `own` already, which setns(2) refuses for user namespaces.
fn join(own: &str, namespace: &File) -> io::Result<()> {
    if fs::metadata(own)?.ino() != namespace.metadata()?.ino() {
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_without_the_entry_point_is_not_executed_again() {
        assert_eq!(Spawner::launch().unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
}
