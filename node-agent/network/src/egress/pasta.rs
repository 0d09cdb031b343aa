//! Egress by pasta (the passt project's program), for kernels whose nftables cannot hand packets to our
//! sockets.
//!
//! pasta creates an interface in the node namespace and forwards its packets through sockets of the host. It
//! accepts only one source address, so pods' packets are masqueraded first. It exits with the agent, and is
//! restarted if it exits earlier.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use skiff_netns_proxy::netns::Namespace;
use tokio::io::unix::AsyncFd;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{masquerade, uplink::Names};
use crate::{Config, Error, link, nftables::Family, node, run_in, syn::Groups};

const PROGRAM: &str = "pasta";
/// The interface that pasta creates in the node namespace.
pub(super) const INTERFACE: &str = "pasta";
/// The timeout for pasta's interface to appear.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The first delay before a restart of pasta. It doubles up to [`MAX_RESTART_DELAY`].
const FIRST_RESTART_DELAY: Duration = Duration::from_millis(200);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(10);
/// The size at which pasta's log is emptied, and the interval between checks of its size.
const MAX_LOG_BYTES: u64 = 1 << 20;
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A running pasta; it ends when this is dropped.
pub(crate) struct Pasta {
    _keeper: AbortOnDropHandle<()>,
    current: Arc<CurrentChild>,
}

/// The process that the keeper has started last.
type CurrentChild = Mutex<Weak<Mutex<Child>>>;

impl Drop for Pasta {
    fn drop(&mut self) {
        // An aborted task is dropped only later, on a thread of the runtime, and pasta must be gone before
        // its network is set up again.
        if let Some(child) = self.current.lock().upgrade() {
            end(&mut child.lock());
        }
    }
}

/// Kills and reaps a process. Both calls do nothing for one that is already reaped.
fn end(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

impl Pasta {
    /// Starts pasta, or returns why it cannot run.
    pub async fn start(
        config: &Config,
        node: &Arc<Namespace>,
        host: &Arc<Namespace>,
        hold: Option<Groups>,
    ) -> Result<Self, Error> {
        let launcher = Launcher {
            program: find(PROGRAM).ok_or_else(|| {
                let text = format!("{PROGRAM} is not installed (package passt)");
                Error::new("find pasta", io::Error::new(io::ErrorKind::NotFound, text))
            })?,
            target: node::mount_point(&config.dir),
            log: config.dir.join("pasta.log"),
            names: Names::read(&config.dir)?,
            node: Arc::clone(node),
            host: Arc::clone(host),
            hold,
            current: Arc::default(),
        };
        let first = launcher.launch().await?;
        let current = Arc::clone(&launcher.current);
        let keeper = AbortOnDropHandle::new(tokio::spawn(async move { launcher.keep(first).await }));
        Ok(Self {
            _keeper: keeper,
            current,
        })
    }

    /// Stops pasta and removes its setup.
    pub async fn stop(self, node: &Namespace) -> Result<(), Error> {
        drop(self);
        remove_interface(node)
            .await
            .and(super::forget(node, Family::V4).await)
    }
}

/// Removes the interface, with which a pasta of an earlier agent ends if it is still there. The egress table
/// stays until it is replaced, since it also holds SYNs.
pub(super) async fn remove_interface(node: &Namespace) -> Result<(), Error> {
    run_in(node, || link::delete(INTERFACE)).await
}

/// The parameters for starting pasta.
struct Launcher {
    program: PathBuf,
    /// The file of the node namespace.
    target: PathBuf,
    log: PathBuf,
    names: Names,
    node: Arc<Namespace>,
    host: Arc<Namespace>,
    hold: Option<Groups>,
    current: Arc<CurrentChild>,
}

impl Launcher {
    async fn launch(&self) -> Result<PastaProcess, Error> {
        remove_interface(&self.node).await?;
        // pasta appends, so that it goes on at the start of a log that was emptied.
        let log = File::create(&self.log).and_then(|_| File::options().append(true).open(&self.log));
        let log = log.map_err(Error::during("write the log of pasta"))?;
        let mut command = self.command(log);
        // On a thread that lives as long as the process: it is the parent whose death ends pasta.
        let spawned = self.host.run(move || command.spawn()).await.flatten();
        let running = spawned.and_then(PastaProcess::new);
        let running = running.map_err(Error::during("start pasta"))?;
        *self.current.lock() = Arc::downgrade(&running.child);
        let connected = tokio::select! {
            connected = self.connect() => connected,
            () = running.ended() => Err(Error::new("start pasta", io::Error::other(self.last_output_line()))),
        };
        connected.map(|()| running)
    }

    fn command(&self, log: File) -> Command {
        let mut command = Command::new(&self.program);
        let near = self.names.node_address.to_string();
        let far = self.names.host_address.to_string();
        command
            .args([
                "--foreground",
                "--quiet",
                "--ipv4-only",
                "--netns-only",
                "--netns",
            ])
            .arg(&self.target)
            .args(["--ns-ifname", INTERFACE])
            .args([
                "--address",
                &near,
                "--netmask",
                "255.255.255.252",
                "--gateway",
                &far,
            ])
            // Pods must not reach the host's loopback, and inbound ports are the proxy's job.
            .args(["--no-map-gw", "--tcp-ports", "none", "--udp-ports", "none"])
            .args(["--tcp-ns", "none", "--udp-ns", "none"])
            .args(["--no-dhcp", "--no-dhcpv6", "--no-ndp", "--no-ra"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .current_dir("/");
        if rustix::process::geteuid().is_root() {
            // It would become another user, who can't enter the namespace; changing users also undoes the
            // next line.
            command.args(["--runas", "0:0"]);
        }
        skiff_sys::process::end_with_thread(&mut command);
        command
    }

    /// Waits for pasta's interface, and routes external traffic to it.
    async fn connect(&self) -> Result<(), Error> {
        let appears = async {
            loop {
                match self.node.run(|| link::find(INTERFACE)).await.flatten() {
                    Ok(Some(_)) => return Ok(()),
                    Ok(None) => tokio::time::sleep(Duration::from_millis(5)).await,
                    Err(source) => return Err(Error::new("find the interface of pasta", source)),
                }
            }
        };
        match tokio::time::timeout(START_TIMEOUT, appears).await {
            Ok(found) => found?,
            Err(_) => {
                let text = format!(
                    "it created no interface within {START_TIMEOUT:?}: {}",
                    self.last_output_line()
                );
                return Err(Error::new(
                    "start pasta",
                    io::Error::new(io::ErrorKind::TimedOut, text),
                ));
            }
        }
        let names = self.names.clone();
        let hold = self.hold;
        run_in(&self.node, move || {
            masquerade::route_outbound(INTERFACE, &names, hold)
        })
        .await
    }

    /// Restarts pasta whenever it exits.
    #[tracing::instrument(name = "pasta", skip_all)]
    async fn keep(self, mut running: PastaProcess) {
        let mut backoff = skiff_support::Backoff::new(FIRST_RESTART_DELAY, MAX_RESTART_DELAY);
        loop {
            let begun = tokio::time::Instant::now();
            while tokio::time::timeout(LOG_CHECK_INTERVAL, running.ended())
                .await
                .is_err()
            {
                // After a failure, the next check tries again.
                if fs::metadata(&self.log).is_ok_and(|log| log.len() >= MAX_LOG_BYTES) {
                    let _ = File::create(&self.log);
                }
            }
            warn!(
                reason = self.last_output_line(),
                "pasta exited: pods have no egress until it restarts"
            );
            if begun.elapsed() > MAX_RESTART_DELAY {
                backoff.reset();
            }
            running = loop {
                tokio::time::sleep(backoff.next_delay()).await;
                match self.launch().await {
                    Ok(running) => break running,
                    Err(error) => {
                        warn!(error = skiff_support::chain(&error), "failed to restart pasta");
                    }
                }
            };
            info!("pasta restarted");
        }
    }

    /// Returns the last line that pasta wrote.
    fn last_output_line(&self) -> String {
        // The line only adds detail to the report of another failure.
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let last = text.lines().rfind(|line| !line.trim().is_empty());
        last.unwrap_or("no output").to_owned()
    }
}

/// The process. It is killed when this is dropped.
struct PastaProcess {
    child: Arc<Mutex<Child>>,
    pidfd: AsyncFd<std::os::fd::OwnedFd>,
}

impl PastaProcess {
    fn new(mut child: Child) -> io::Result<Self> {
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let watched = pid
            .ok_or_else(|| io::ErrorKind::NotFound.into())
            .and_then(|pid| Ok(pidfd_open(pid, PidfdFlags::empty())?));
        let watched = watched.and_then(skiff_tasks::watch_readable);
        match watched {
            Ok(pidfd) => Ok(Self {
                child: Arc::new(Mutex::new(child)),
                pidfd,
            }),
            Err(error) => {
                end(&mut child);
                Err(error)
            }
        }
    }

    /// Waits for the process to exit. May be cancelled.
    async fn ended(&self) {
        // The wait only reaps the process, whose exit status the caller does not need.
        let _ = self.pidfd.readable().await;
        let _ = self.child.lock().wait();
    }
}

impl Drop for PastaProcess {
    fn drop(&mut self) {
        end(&mut self.child.lock());
    }
}

/// Finds a program in PATH.
fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut places = std::env::split_paths(&path).map(|dir| dir.join(program));
    places.find(|place| is_executable(place))
}

fn is_executable(path: &Path) -> bool {
    rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok() && path.is_file()
}
