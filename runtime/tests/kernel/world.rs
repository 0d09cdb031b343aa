//! The fixture of every test: a directory and a root file system made of busybox.

use std::{
    fs, io,
    os::{fd::AsFd, unix::fs::symlink},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use oci_spec::runtime::Spec;
use serde_json::json;
use skiff_runtime::supervisor::{Container, ContainerState, Event, Pod, RootFs, Sandbox};

/// One test's environment, removed on drop.
pub struct World {
    /// Temporary directory.
    pub dir: tempfile::TempDir,
    /// In a user namespace of an ordinary user.
    pub rootless: bool,
    /// Mark in the environment of every process.
    pub mark: String,
}

impl World {
    /// Creates the directory of one test.
    pub fn new(rootless: bool) -> Self {
        let dir = tempfile::Builder::new()
            .prefix("skiff-rt-")
            .tempdir_in("/tmp")
            .expect("a temporary directory");
        // `list` rejects a missing root directory.
        fs::create_dir(dir.path().join("state")).expect("a place for containers");
        World {
            dir,
            rootless,
            mark: std::env::var("SKIFF_TEST").unwrap_or_default(),
        }
    }

    /// A read-only layer with busybox.
    pub fn layer(&self) -> PathBuf {
        let layer = self.dir.path().join("layer");
        if !layer.exists() {
            make_rootfs(&layer).expect("a root file system");
        }
        layer
    }

    /// A new overlay root over [`World::layer`].
    pub fn overlay(&self, name: &str) -> RootFs {
        let base = self.dir.path().join("overlay").join(name);
        let upper = base.join("upper");
        let work = base.join("work");
        fs::create_dir_all(&upper).expect("an upper directory");
        fs::create_dir_all(&work).expect("a work directory");
        RootFs::Overlay {
            lower: vec![self.layer()],
            upper,
            work,
            userxattr: self.rootless,
        }
    }

    /// A pod with all namespaces of its own.
    pub fn sandbox(&self) -> Sandbox {
        Sandbox {
            dir: self.dir.path().join("run/pods/one"),
            uid: "one".into(),
            hostname: Some("pod-one".into()),
            net: true,
            ipc: true,
            shared_pid: false,
            host_pid: false,
            users: None,
            sysctls: Vec::new(),
            cgroup: None,
            resources: None,
        }
    }

    /// Returns a container's log path.
    pub fn log(&self, id: &str) -> PathBuf {
        self.dir.path().join("logs").join(id)
    }

    /// A container running a shell command.
    pub fn shell(&self, id: &str, script: &str) -> Container {
        self.container(id, &["/bin/sh", "-c", script])
    }

    /// A container as the agent describes it.
    pub fn container(&self, id: &str, args: &[&str]) -> Container {
        let mut spec = Spec::default();
        let mut process = spec.process().clone().expect("a default process");
        process.set_args(Some(args.iter().map(|a| (*a).to_owned()).collect()));
        let env = vec!["PATH=/bin".to_owned(), format!("SKIFF_TEST={}", self.mark)];
        process.set_env(Some(env));
        process.set_capabilities(
            serde_json::from_value(json!({
                "bounding": ["CAP_CHOWN", "CAP_KILL", "CAP_SETUID", "CAP_SETGID", "CAP_NET_BIND_SERVICE"],
                "effective": ["CAP_CHOWN", "CAP_KILL", "CAP_SETUID", "CAP_SETGID", "CAP_NET_BIND_SERVICE"],
                "permitted": ["CAP_CHOWN", "CAP_KILL", "CAP_SETUID", "CAP_SETGID", "CAP_NET_BIND_SERVICE"],
            }))
            .expect("capabilities"),
        );
        spec.set_process(Some(process));
        let mut root = spec.root().clone().expect("a default root");
        root.set_readonly(Some(false));
        spec.set_root(Some(root));
        let mut linux = spec.linux().clone().expect("a default linux section");
        linux.set_seccomp(Some(skiff_runtime::default_seccomp()));
        linux.set_resources(None);
        spec.set_linux(Some(linux));
        Container {
            id: id.into(),
            spec,
            rootfs: self.overlay(id),
            log: Some(self.log(id)),
            log_max_bytes: 0,
            log_files: 1,
            stdin: false,
            stdin_once: false,
            cgroup: None,
            labels: Default::default(),
        }
    }

    /// The messages of a log, without time and stream.
    pub fn logged(&self, id: &str) -> String {
        let text = fs::read_to_string(self.log(id)).unwrap_or_default();
        text.lines()
            .map(|l| l.splitn(4, ' ').nth(3).unwrap_or("").to_owned() + "\n")
            .collect()
    }

    /// Runs a container to its end; returns its state and log.
    pub fn run(&self, pod: &Pod, container: &Container) -> anyhow::Result<(ContainerState, String)> {
        pod.create(container).context("create")?;
        pod.start(&container.id).context("start")?;
        let state = exited(pod, &container.id)?;
        Ok((state, self.logged(&container.id)))
    }

    /// Our own program as `skiff oci`.
    pub fn oci(&self, args: &[&str]) -> Command {
        self.oci_from(&std::env::current_exe().expect("our own path"), args)
    }

    /// Like [`World::oci`], from a copy of the program.
    pub fn oci_from(&self, program: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .arg("__oci")
            .arg("--root")
            .arg(self.dir.path().join("state"))
            .args(args);
        command.env("SKIFF_TEST", &self.mark);
        command
    }
}

/// Moves this process into a mount namespace of its own, so that its mounts end with the test.
pub fn isolate_mounts() -> anyhow::Result<()> {
    use rustix::mount::{MountPropagationFlags as Flags, mount_change};
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)?;
    Ok(mount_change("/", Flags::PRIVATE | Flags::REC)?)
}

/// Gives this process, and what it runs, a controlling terminal instead of the one it may have.
pub fn take_terminal() -> anyhow::Result<()> {
    nix::unistd::setsid()?;
    let terminal = nix::pty::openpty(None, None)?;
    rustix::process::ioctl_tiocsctty(&terminal.slave)?;
    // Closing the master would hang us up.
    std::mem::forget(terminal.master);
    Ok(())
}

/// Waits for the exit of a container.
pub fn exited(pod: &Pod, id: &str) -> anyhow::Result<ContainerState> {
    let found = event(pod, |e| match e {
        Event::Exited(state) if state.id == id => Some(state.clone()),
        _ => None,
    })?;
    Ok(found)
}

/// Waits for an event.
pub fn event<T>(pod: &Pod, wanted: impl Fn(&Event) -> Option<T>) -> anyhow::Result<T> {
    let fd = pod.events()?;
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        while let Some(event) = pod.next_event()? {
            if let Some(found) = wanted(&event) {
                return Ok(found);
            }
        }
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            bail!("no such event; containers: {:?}", pod.list()?);
        }
        let mut polled = [nix::poll::PollFd::new(fd.as_fd(), nix::poll::PollFlags::POLLIN)];
        nix::poll::poll(&mut polled, nix::poll::PollTimeout::try_from(left)?)?;
    }
}

/// Waits until `condition` returns a value.
pub fn eventually<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(found) = condition() {
            return Ok(found);
        }
        if Instant::now() > deadline {
            bail!("never: {what}");
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Whether a process exists and is not a zombie.
pub fn alive(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|s| {
        !s.rsplit_once(')')
            .is_some_and(|(_, rest)| rest.trim_start().starts_with(['Z', 'X']))
    })
}

fn make_rootfs(root: &Path) -> io::Result<()> {
    for dir in ["bin", "etc", "tmp", "proc", "sys", "dev", "root", "home/user"] {
        fs::create_dir_all(root.join(dir))?;
    }
    fs::copy("/bin/busybox", root.join("bin/busybox"))?;
    let applets = Command::new("/bin/busybox").arg("--list").output()?;
    for name in String::from_utf8_lossy(&applets.stdout)
        .lines()
        .filter(|n| *n != "busybox")
    {
        symlink("busybox", root.join("bin").join(name))?;
    }
    fs::write(
        root.join("etc/passwd"),
        "root:x:0:0::/root:/bin/sh\nuser:x:1000:1000::/home/user:/bin/sh\n",
    )?;
    fs::write(root.join("etc/group"), "root:x:0:\nuser:x:1000:\n")?;
    Ok(())
}
