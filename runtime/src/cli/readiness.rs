//! Forwards the readiness of a service in a container to the service manager that started us. Source:
//! sd_notify(3).
//!
//! With `NOTIFY_SOCKET` in our environment, the container gets a proxy socket at the same path, in a
//! bind-mounted directory of its own, because the manager accepts messages only from its own services. We
//! forward what arrives.

use std::{
    fs, io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd},
        unix::{ffi::OsStrExt, fs::PermissionsExt, net::UnixDatagram},
    },
    path::{Path, PathBuf},
};

use oci_spec::runtime::{MountBuilder, Spec};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{Mode, OFlags},
    io::retry_on_intr,
    net::{SendFlags, SocketAddrUnix},
};

use crate::error::{Context, invalid};

/// Name of the socket in its directory.
const NAME: &str = "notify";

/// The manager's socket and ours.
#[derive(Debug)]
pub(super) struct Readiness {
    manager: PathBuf,
    /// Directory in the container's state directory.
    dir: PathBuf,
}

/// The relay's socket, from the start of the container until it is ready.
#[derive(Debug)]
pub(super) struct Relay {
    socket: UnixDatagram,
    manager: PathBuf,
    pid: u32,
}

impl Readiness {
    /// Reads `NOTIFY_SOCKET`; `None` without a manager. `state` is the container's state directory.
    pub fn wanted(state: &Path) -> Option<Self> {
        let manager = PathBuf::from(std::env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())?);
        Some(Readiness {
            manager,
            dir: state.join(NAME),
        })
    }

    /// Creates the directory and mounts it into the container.
    pub fn prepare(&self, spec: &mut Spec) -> io::Result<()> {
        fs::create_dir(&self.dir).context(|| format!("create {:?}", self.dir))?;
        fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o755))?;
        // An abstract socket name has no path.
        let place = if self.manager.is_absolute() {
            self.manager.clone()
        } else {
            "/run/notify".into()
        };
        let mount = MountBuilder::default()
            .destination(&place)
            .typ("bind")
            .source(&self.dir)
            .options(["bind", "nosuid", "nodev", "noexec"].map(str::to_owned))
            .build()
            .map_err(|e| invalid(e.to_string()))?;
        spec.mounts_mut().get_or_insert_default().push(mount);
        if let Some(process) = spec.process_mut() {
            let env = process.env_mut().get_or_insert_default();
            env.retain(|pair| !pair.starts_with("NOTIFY_SOCKET="));
            env.push(format!("NOTIFY_SOCKET={}", place.join(NAME).display()));
        }
        Ok(())
    }

    /// Listens for notifications from the container's process `pid`. Call it before the process starts.
    ///
    /// # Errors
    /// Socket errors; `NotFound` if the container was created without a manager.
    pub fn listen(self, pid: u32) -> io::Result<Relay> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = rustix::fs::open(&self.dir, flags, Mode::empty())?;
        let path = format!("/proc/self/fd/{}/{NAME}", dir.as_raw_fd());
        let socket = UnixDatagram::unbound()?;
        rustix::net::bind(&socket, &SocketAddrUnix::new(&path)?)
            .context(|| "bind the notify socket".into())?;
        // The service may run as any user.
        rustix::fs::chmod(&path, Mode::from_raw_mode(0o777))?;
        Ok(Relay {
            socket,
            manager: self.manager,
            pid,
        })
    }
}

impl Relay {
    /// Readable when there is something to [`Relay::pass_on`].
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Reads one message. If it reports readiness, notifies the manager and returns true; nothing more is
    /// expected then.
    pub fn pass_on(&self) -> io::Result<bool> {
        let mut buffer = [0; 4096];
        let length = rustix::io::read(&self.socket, &mut buffer)?;
        if !buffer[..length]
            .split(|b| *b == b'\n')
            .any(|line| line == b"READY=1")
        {
            return Ok(false);
        }
        let address = match self.manager.as_os_str().as_bytes() {
            [b'@', name @ ..] => SocketAddrUnix::new_abstract_name(name)?,
            path => SocketAddrUnix::new(path)?,
        };
        let out = UnixDatagram::unbound()?;
        for message in ["READY=1".to_owned(), format!("MAINPID={}", self.pid)] {
            rustix::net::sendto(&out, message.as_bytes(), SendFlags::NOSIGNAL, &address)
                .context(|| format!("send the readiness notification to {:?}", self.manager))?;
        }
        Ok(true)
    }

    /// Drains the messages of a process that has exited.
    pub fn pass_on_rest(&self) -> io::Result<()> {
        let now = Timespec::default();
        let has_message = || poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&now));
        while has_message()? > 0 && !self.pass_on()? {}
        Ok(())
    }

    /// Waits until the service is ready or its process has ended.
    pub fn wait(&self, process: impl AsFd) -> io::Result<()> {
        loop {
            let mut polled = [
                PollFd::new(&self.socket, PollFlags::IN),
                PollFd::new(&process, PollFlags::IN),
            ];
            retry_on_intr(|| poll(&mut polled, None)).context(|| "wait for readiness".into())?;
            let has_message = !polled[0].revents().is_empty();
            if (has_message && self.pass_on()?) || (!has_message && !polled[1].revents().is_empty()) {
                return Ok(());
            }
        }
    }
}
