//! The async handle on a pod's supervisor. Events go to the worker, and exits of execs to their callers.

use std::{collections::HashMap, io, os::fd::OwnedFd, sync::Arc};

use parking_lot::Mutex;
use skiff_runtime::supervisor::{self, ContainerState, Event, Exec, Exit, Streams};
use skiff_tasks::offload::Lane;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};
use tracing::{Instrument as _, warn};

use crate::{discard::Discarder, message::Msg};

/// The number of later execs after which an exit without a caller, such as that of a quiesce hook, is
/// forgotten.
const UNCLAIMED_EXITS: u64 = 256;

/// A connection to a pod's supervisor.
#[derive(Debug)]
pub struct Handle {
    pod: supervisor::Pod,
    /// Queues the calls. A supervisor answers one at a time, and can hang in a mount while probes keep
    /// calling.
    calls: Lane,
    /// Locked by each call, and by a pause: an exec in a frozen cgroup would hang the supervisor.
    gate: Arc<tokio::sync::Mutex<()>>,
    /// See [`Handle::lock_exec_start`].
    starting_exec: Arc<tokio::sync::Mutex<()>>,
    execs: Mutex<HashMap<u64, ExecExit>>,
    pub(crate) discarder: Discarder,
}

/// The exit of an exec, which may arrive before or after its caller waits for it.
#[derive(Debug)]
enum ExecExit {
    Awaited(oneshot::Sender<Exit>),
    Exited(Exit),
}

impl Handle {
    /// Wraps a supervisor and starts reading its events. Exits go to `worker` until that is closed.
    pub(crate) fn new(pod: supervisor::Pod, worker: mpsc::UnboundedSender<Msg>) -> io::Result<Arc<Self>> {
        let events = skiff_tasks::watch_readable(pod.events()?)?;
        let handle = Arc::new(Self {
            pod,
            calls: Lane::default(),
            gate: Arc::default(),
            starting_exec: Arc::default(),
            execs: Mutex::default(),
            discarder: Discarder::default(),
        });
        let weak = Arc::downgrade(&handle);
        let read_events = async move {
            loop {
                let Ok(mut ready) = events.readable().await else {
                    return;
                };
                // The readiness is cleared before reading, so that later events make the socket readable
                // again.
                ready.clear_ready();
                let Some(handle) = weak.upgrade() else { return };
                loop {
                    match handle.pod.next_event() {
                        Ok(Some(Event::Exited(state))) => {
                            if worker.send(Msg::Exited(state)).is_err() {
                                return;
                            }
                        }
                        Ok(Some(Event::ExecExited { exec, exit })) => handle.exec_ended(exec, exit),
                        Ok(None) => break,
                        Err(error) => {
                            if error.kind() != io::ErrorKind::UnexpectedEof {
                                warn!(%error, "failed to read events of a supervisor");
                            }
                            // The callers that wait for an exec are woken, because the supervisor will report
                            // no more exits.
                            handle.execs.lock().clear();
                            let _ = worker.send(Msg::SupervisorGone(handle.pid()));
                            return;
                        }
                    }
                }
            }
        };
        tokio::spawn(read_events.in_current_span());
        Ok(handle)
    }

    fn exec_ended(&self, exec: u64, exit: Exit) {
        let mut execs = self.execs.lock();
        if let Some(ExecExit::Awaited(sender)) = execs.remove(&exec) {
            let _ = sender.send(exit);
        } else {
            execs.retain(|id, exit| matches!(exit, ExecExit::Awaited(_)) || id + UNCLAIMED_EXITS > exec);
            execs.insert(exec, ExecExit::Exited(exit));
        }
    }

    /// Returns whether a process from [`Handle::exec`] has yet to exit.
    pub(crate) fn is_exec_running(&self, exec: u64) -> bool {
        matches!(self.execs.lock().get(&exec), Some(ExecExit::Awaited(_)))
    }

    /// Runs a blocking call on the supervisor.
    pub async fn call<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&supervisor::Pod) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = Arc::clone(self);
        let _open = self.gate.lock().await;
        self.calls.run(move || work(&this.pod)).await
    }

    /// Lists the containers once earlier calls have ended. Later calls wait until the guard is dropped.
    pub(crate) async fn block_calls(
        self: &Arc<Self>,
    ) -> io::Result<(OwnedMutexGuard<()>, Vec<ContainerState>)> {
        let this = Arc::clone(self);
        let guard = Arc::clone(&self.gate).lock_owned().await;
        Ok((guard, self.calls.run(move || this.pod.list()).await?))
    }

    /// Waits until no other probe or hook is being started.
    pub(crate) async fn lock_exec_start(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.starting_exec).lock_owned().await
    }

    /// Returns the supervisor's PID.
    pub fn pid(&self) -> u32 {
        self.pod.pid()
    }

    /// Returns the pod's network namespace.
    pub fn netns(&self) -> io::Result<OwnedFd> {
        self.pod.netns()
    }

    /// Starts a process in a container. The receiver gets its exit status.
    pub async fn exec(self: &Arc<Self>, exec: Exec) -> io::Result<(u64, Streams, oneshot::Receiver<Exit>)> {
        let (id, _pid, streams) = self.call(move |pod| pod.exec(&exec)).await?;
        let (sender, receiver) = oneshot::channel();
        let mut execs = self.execs.lock();
        if let Some(ExecExit::Exited(exit)) = execs.remove(&id) {
            let _ = sender.send(exit);
        } else {
            execs.insert(id, ExecExit::Awaited(sender));
        }
        Ok((id, streams, receiver))
    }
}
