//! Network namespaces for tests.

use std::{fs::File, os::fd::AsRawFd, process::Command, sync::Arc};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns, unshare};

use crate::{need, need_root};

/// An unnamed network namespace. It lasts as long as a handle, process or socket refers to it.
#[derive(Clone, Debug)]
pub struct Netns(Arc<File>);

impl Netns {
    /// Creates an empty namespace with loopback up.
    ///
    /// # Errors
    /// [`UnmetNeed`](crate::UnmetNeed) for ordinary users, and without iproute2 and util-linux.
    pub fn create() -> Result<Self> {
        need_root()?;
        for program in ["ip", "nsenter"] {
            need(program)?;
        }
        // The namespace is created on a throwaway thread, which never leaves it.
        let made = std::thread::spawn(|| -> Result<File> {
            unshare(CloneFlags::CLONE_NEWNET).context("make a network namespace")?;
            Self::open_current()
        });
        let file = made
            .join()
            .map_err(|_| anyhow::anyhow!("the thread panicked"))??;
        let netns = Self(Arc::new(file));
        netns.ip("link set lo up")?;
        Ok(netns)
    }

    fn open_current() -> Result<File> {
        File::open("/proc/thread-self/ns/net").context("look at our network namespace")
    }

    /// Moves the calling thread into this namespace permanently.
    pub(crate) fn enter(&self) {
        setns(&*self.0, CloneFlags::CLONE_NEWNET).expect("enter a network namespace that we made");
    }

    /// Runs `work` on the calling thread in this namespace. Threads it starts are in it, too.
    pub fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        struct RestoreOnDrop(File);
        impl Drop for RestoreOnDrop {
            fn drop(&mut self) {
                setns(&self.0, CloneFlags::CLONE_NEWNET).expect("go back to our network namespace");
            }
        }
        let _home = RestoreOnDrop(Self::open_current().expect("/proc is there"));
        self.enter();
        work()
    }

    /// Wraps a command to run in this namespace, which is entered before any change of user.
    pub fn wrap(&self, command: &Command) -> Command {
        let mut wrapped = Command::new("nsenter");
        wrapped
            .arg(format!(
                "--net=/proc/{}/fd/{}",
                std::process::id(),
                self.0.as_raw_fd()
            ))
            .arg("--")
            .arg(command.get_program())
            .args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapped.env(name, value),
                None => wrapped.env_remove(name),
            };
        }
        if let Some(dir) = command.get_current_dir() {
            wrapped.current_dir(dir);
        }
        wrapped
    }

    /// Returns a command that runs a program in this namespace as the test's user.
    pub fn command(&self, program: &str) -> Command {
        self.wrap(&Command::new(program))
    }

    /// Runs `ip` in this namespace and returns what it prints.
    pub fn ip(&self, words: &str) -> Result<String> {
        crate::run(self.command("ip").args(words.split_whitespace()))?.succeeds()
    }

    /// Connects this namespace with `other` by a veth pair: `name` here, `peer` there; both are up.
    pub fn connect(&self, name: &str, other: &Self, peer: &str) -> Result<()> {
        self.ip(&format!(
            "link add {name} type veth peer name {peer} netns /proc/{}/fd/{}",
            std::process::id(),
            other.0.as_raw_fd()
        ))?;
        self.ip(&format!("link set {name} up"))?;
        other.ip(&format!("link set {peer} up"))?;
        Ok(())
    }
}
