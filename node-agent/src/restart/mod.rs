//! Graceful restarts of the agent and the switch. `docs/internals/network.md` has the overview.
//!
//! A process has two runtimes. To retire, it ends the one that acts on the cluster and on the node's files
//! ([`Runtimes::retire`]), and goes on with the one that carries traffic. Its successor begins at
//! [`Predecessor::find`].
//!
//! 1. The old agent retires, and records that for its parent, which starts the next agent.
//! 2. Blocking calls get a second to end. Then the `fence` goes up, and only then are the locks released.
//! 3. The new agent fetches the sockets, but does not read them yet. It adopts the pods and lists its
//!    objects. The Node stays ready. No new pod gets an address, because the old proxy would not know its
//!    policies.
//! 4. The old agent stops reading, and the new one begins. Clients in between wait in the sockets' queues.
//! 5. The old agent exits when no connection draws on its descriptor budget, or after the drain timeout.
//!
//! | traffic | passes to the new agent | stays with the old one |
//! | --- | --- | --- |
//! | Ingress, Gateways | the listeners | requests and upgraded connections |
//! | TCP Services, host ports, health checks | the listeners | connections |
//! | UDP Services, DNS | the sockets; flows are balanced again | replies that are under way |
//! | relay | the listener | streams; idle connections close |
//! | egress by sockets | the rules, which point to new listeners | connections and UDP flows |
//! | tunnel | the device and the socket; sessions are negotiated again | nothing |
//! | load balancer addresses | the Lease, unless the restart outlasts it | nothing |
//!
//! A retired agent follows no changes, so its relay streams outlast the displacement of their peer.
//!
//! | failure | result |
//! | --- | --- |
//! | no successor connects, or none loads in time | The old agent stops accepting, and drains. |
//! | the successor exits while it loads | The old agent waits for the next one. |
//! | one part of the successor does not load in time | The successor takes over, and logs the part. |
//! | the sockets cannot be passed | The successor kills the retired agents. |
//! | the run directory is full | The old agent exits instead of retiring. |
//! | the old agent is killed | Its connections break, and the successor takes over at once. |
//! | a filesystem hangs | The successor takes over. The old agent may stay as a zombie. |

mod channel;
mod fence;
mod predecessor;

use std::{io, path::Path, time::Duration};

use anyhow::{Context as _, Result};
use skiff_netns_proxy::succession::{self, Phase};
use skiff_traffic::DataPath;
use tokio::{
    net::{UnixListener, UnixStream},
    runtime::{Builder, Runtime},
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, timeout},
};
use tracing::{info, warn};

pub(crate) use self::predecessor::Predecessor;
use crate::fatal;

/// The name of the main thread once the process has retired.
const TITLE: &std::ffi::CStr = c"skiff-draining";
/// How long blocking calls get to end by themselves.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a retired process serves without a successor, and in all. Its endpoints and policies age
/// meanwhile.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(60);
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(600);

/// How long readiness and a further restart wait for the takeover. This is less than the time that a parent
/// gives a process to retire.
const LOADING_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits a limited time until this process serves, and returns whether it does.
pub(crate) async fn takeover() -> bool {
    timeout(LOADING_TIMEOUT, succession::reached(Phase::Serving))
        .await
        .is_ok()
}

/// Settings of graceful restarts.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestartConfig {
    /// How long open connections may go on after a restart. With zero, SIGTERM ends the process.
    pub drain_timeout: Duration,
    /// The PID of the predecessor that retired last, if it still runs.
    pub predecessor: Option<u32>,
}

/// The signals that end or retire a process.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    may_retire: bool,
}

impl Signals {
    pub fn new(config: RestartConfig) -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            may_retire: !config.drain_timeout.is_zero(),
        })
    }

    /// Waits for a signal, and returns whether to retire. A process that is still loading already carries
    /// egress, so it takes over first.
    pub async fn next(&mut self) -> bool {
        let terminated = async {
            self.terminate.recv().await;
            self.may_retire && takeover().await
        };
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => false,
            retires = terminated => retires,
        }
    }
}

/// The two runtimes of a process.
pub(crate) struct Runtimes {
    pub control: Runtime,
    traffic: Runtime,
}

impl Runtimes {
    /// Starts `control`, and a runtime with this many threads for traffic.
    pub fn start(mut control: Builder, traffic_threads: usize) -> io::Result<Self> {
        let finish = |builder: &mut Builder, name| {
            builder
                .thread_name(name)
                .thread_keep_alive(Duration::from_secs(2))
                .enable_all()
                .build()
        };
        let traffic = finish(
            Builder::new_multi_thread().worker_threads(traffic_threads),
            "traffic",
        )?;
        succession::set_runtime(traffic.handle().clone());
        Ok(Self {
            control: finish(&mut control, fatal::CONTROL_THREAD)?,
            traffic,
        })
    }

    /// Ends both runtimes, before the process exits with `outcome`.
    pub fn end(self, outcome: Result<()>) -> Result<()> {
        fatal::ending_with(i32::from(outcome.is_err()));
        self.control.shutdown_timeout(BLOCKING_TIMEOUT);
        self.traffic.shutdown_background();
        outcome
    }

    /// Ends the control runtime, hands the sockets to a successor that finds them in `dir`, and drains.
    /// Returns when the process is to exit. `resign` is the last code that may change files or signal
    /// processes, and returns the locks that a successor waits for.
    pub fn retire(
        self,
        path: &DataPath,
        dir: &Path,
        config: RestartConfig,
        mut signals: Signals,
        resign: impl FnOnce() -> Result<Vec<std::fs::File>>,
    ) -> Result<()> {
        path.detach();
        let began = Instant::now();
        self.control.shutdown_timeout(BLOCKING_TIMEOUT);
        let is_quiet = began.elapsed() < BLOCKING_TIMEOUT;
        let outcome = self.traffic.block_on(async {
            path.network.retire().await;
            if let Some(proxy) = &path.proxy {
                proxy.retire().context("prepare to pass held connections on")?;
            }
            let listener = channel::listen(dir).context("listen for a successor")?;
            // The name is only for `ps`.
            let _ = rustix::thread::set_name(TITLE);
            let locks = resign()?;
            match fence::raise() {
                Err(error) if is_quiet => warn!(%error, "failed to give up write access"),
                raised => raised.context("stop the file operations that are under way")?,
            }
            locks
                .iter()
                .try_for_each(std::fs::File::unlock)
                .context("release a lock")?;
            skiff_sys::process::trim_heap();
            tokio::select! {
                _ = signals.next() => info!("ending the drain on a signal"),
                () = hand_over_and_drain(path, listener, config.drain_timeout) => {}
            }
            Ok(())
        });
        fatal::ending_with(i32::from(outcome.is_err()));
        self.traffic.shutdown_background();
        outcome
    }
}

#[tracing::instrument(name = "drain", skip_all)]
async fn hand_over_and_drain(path: &DataPath, listener: UnixListener, drain_timeout: Duration) {
    let pid = std::process::id();
    let successor = timeout(TAKEOVER_TIMEOUT, loaded_successor(listener))
        .await
        .ok()
        .flatten();
    path.give_way().await;
    // Closing the connection lets the successor begin.
    match successor.map(drop) {
        Some(()) => info!(pid, "a successor has taken over; draining"),
        None => warn!(pid, "no successor has taken over; closing the ports and draining"),
    }
    match timeout(drain_timeout, path.drain()).await {
        Ok(()) => info!(pid, "drained"),
        Err(_) => warn!(pid, "closing the connections that outlasted --drain-timeout"),
    }
}

/// Passes the sockets to one successor after another, until one has loaded. Returns `None` if none can be
/// accepted, which the caller logs.
async fn loaded_successor(listener: UnixListener) -> Option<UnixStream> {
    loop {
        let (successor, _) = timeout(SUCCESSOR_TIMEOUT, listener.accept()).await.ok()?.ok()?;
        match channel::offer(successor).await {
            Ok(successor) => return Some(successor),
            Err(error) => warn!(%error, "a successor ended before it took over"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_successor_ends() {
        let dir = tempfile::tempdir().unwrap();
        let began = Instant::now();
        assert!(
            loaded_successor(channel::listen(dir.path()).unwrap())
                .await
                .is_none()
        );
        assert_eq!(began.elapsed().as_secs(), SUCCESSOR_TIMEOUT.as_secs());
        assert!(channel::connect(dir.path()).unwrap().is_none());
    }

    #[tokio::test]
    async fn a_successor_that_dies_is_followed_by_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let waiting = tokio::spawn(loaded_successor(channel::listen(dir.path()).unwrap()));
        let second = tokio::task::spawn_blocking(move || {
            drop(channel::connect(dir.path()).unwrap().unwrap());
            channel::connect(dir.path()).unwrap().unwrap().0
        });
        let mut second = UnixStream::from_std(second.await.unwrap()).unwrap();
        channel::report_loaded(&mut second).await;
        assert!(waiting.await.unwrap().is_some());
    }
}
