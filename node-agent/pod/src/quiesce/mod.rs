//! Pauses pods, so that their volumes can be copied as of one instant.
//!
//! A process of its own, the `watchdog`, pauses each pod. It resumes the pod at the limit or when its socket
//! closes, so it does not depend on the agent, and it needs nothing new from the supervisor. If it is killed,
//! this agent, the next one or `skiff down` undoes the steps in its `journal`.
//!
//! The pauses of one pod run one after another, because overlapping ones could chain beyond every limit.
//! Each is followed by a cooldown, in which the pod runs for at least as long.

mod error;
mod freezer;
mod hook;
mod journal;
mod signals;
#[cfg(test)]
mod tests;
mod watchdog;

use std::{collections::BTreeSet, io, path::Path, sync::Arc, time::Duration};

use futures::future::{join_all, try_join_all};
use skiff_node_client::NodeContext;
use skiff_pod_spec::{PodDirs, pod};
use skiff_protocol::volume::Quiesce;
use skiff_tasks::offload::blocking;
use tokio::{
    sync::{OwnedMutexGuard, OwnedRwLockWriteGuard, oneshot},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

pub(crate) use self::journal::recover;
use self::{
    error::Cause,
    freezer::Freezer,
    hook::Hooks,
    watchdog::{Method, Request, Watchdog},
};
pub use self::{error::QuiesceError, watchdog::serve_if_launched};
use crate::{
    PodState, Pods,
    model::{Sandbox, State, View},
};

/// The longest wait for a pod's probes, container starts and other pauses.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Pods {
    /// Checks that these pods support a method, without pausing them.
    pub fn can_quiesce(&self, pod_uids: &[String], method: Quiesce) -> Result<(), QuiesceError> {
        self.targets(pod_uids)?.iter().try_for_each(|target| {
            let view = target.state.view.borrow();
            let is_running = view.containers.values().any(|one| one.state.is_alive());
            drop(view);
            let checked = match method {
                Quiesce::Freeze if is_running => freezer(&target.dirs.run).map(drop),
                Quiesce::Hook if is_running => Hooks::from_pod(&target.state.pod()).map(drop),
                _ => Ok(()),
            };
            checked.map_err(|cause| cause.for_pod(&target.name))
        })
    }

    /// Pauses pods for at most `limit`, once their other pauses have ended. Their probes, execs and container
    /// starts wait meanwhile, and a pod that has to stop is resumed early. An error, or dropping the future,
    /// resumes all.
    pub async fn quiesce(
        &self,
        pod_uids: &[String],
        method: Quiesce,
        limit: Duration,
    ) -> Result<PausedPods, QuiesceError> {
        for uid in pod_uids {
            let removed = timeout(LOCK_TIMEOUT, self.await_removal(uid)).await;
            removed.map_err(|_| Cause::Changing.for_pod(uid))?;
        }
        let mut cooled = Vec::new();
        let mut locked = Vec::new();
        // The cooldowns of all pods are awaited first, because this wait holds up no probe.
        for target in self.targets(pod_uids)? {
            let cooldown = timeout(LOCK_TIMEOUT, Arc::clone(&target.state.cooldown).lock_owned()).await;
            cooled.push((cooldown.map_err(|_| Cause::Busy.for_pod(&target.name))?, target));
        }
        for (cooldown, target) in cooled {
            let locks = timeout(LOCK_TIMEOUT, target.lock(cooldown, method)).await;
            let locks = locks.unwrap_or(Err(Cause::Busy));
            locked.push((locks.map_err(|cause| cause.for_pod(&target.name))?, target));
        }
        let resume = CancellationToken::new();
        let guard = resume.clone().drop_guard();
        let pausing = locked.into_iter().map(|(locks, target)| async {
            let (paused, is_paused) = oneshot::channel();
            let name = target.name.clone();
            let task = tokio::spawn(target.pause(locks, limit, paused, resume.clone()));
            match is_paused.await {
                Ok(()) => Ok((name, task)),
                Err(_) => Err(outcome(task).await.err().unwrap_or(Cause::Ran).for_pod(&name)),
            }
        });
        let pods = try_join_all(pausing).await?;
        Ok(PausedPods { guard, pods })
    }

    /// Waits while a pod's sandbox is being removed. Such a pod cannot be paused, and afterwards needs no
    /// pause. This polls, because the worker of a deleted pod ends without publishing its last state.
    async fn await_removal(&self, uid: &str) {
        let is_removing = |state: Arc<PodState>| matches!(state.view.borrow().sandbox, Sandbox::Removing);
        while self.state(uid).is_some_and(is_removing) {
            sleep(REMOVAL_POLL_INTERVAL).await;
        }
    }

    /// Returns the pods in the order of their UIDs, which is the order of locking.
    fn targets(&self, uids: &[String]) -> Result<Vec<Target>, QuiesceError> {
        let dirs = &self.config().dirs;
        let mut targets = Vec::new();
        for uid in BTreeSet::from_iter(uids) {
            if let Some(state) = self.state(uid) {
                let pod = state.pod();
                let name = format!("{}/{}", pod::namespace(&pod), pod::name(&pod));
                let dirs = dirs.pod(&pod);
                targets.push(Target {
                    node: self.node(),
                    name,
                    dirs,
                    state,
                });
            } else if crate::supervisors::may_have_processes(&dirs.run.join("pods").join(uid)) {
                return Err(Cause::Changing.for_pod(uid));
            }
        }
        Ok(targets)
    }
}

/// Pods that are paused. Dropping it resumes them.
#[derive(Debug)]
#[must_use]
pub struct PausedPods {
    guard: DropGuard,
    pods: Vec<(String, PauseTask)>,
}

type PauseTask = JoinHandle<Result<Duration, Cause>>;

impl PausedPods {
    /// Resumes the pods, and returns the longest pause.
    ///
    /// # Errors
    /// Fails if a pod may have written since [`Pods::quiesce`] returned, or did not resume properly. The
    /// caller must then discard the copy.
    pub async fn resume(self) -> Result<Duration, QuiesceError> {
        drop(self.guard);
        let (names, tasks): (Vec<_>, Vec<_>) = self.pods.into_iter().unzip();
        let mut longest = Duration::ZERO;
        for (name, pause) in names.iter().zip(join_all(tasks.into_iter().map(outcome)).await) {
            longest = longest.max(pause.map_err(|cause| cause.for_pod(name))?);
        }
        Ok(longest)
    }
}

async fn outcome(task: PauseTask) -> Result<Duration, Cause> {
    task.await.map_err(io::Error::from)?
}

struct Target {
    node: Arc<NodeContext>,
    name: String,
    dirs: PodDirs,
    state: Arc<PodState>,
}

/// The locks that a pause holds. The agent starts nothing in the pod meanwhile.
struct PauseLocks {
    cooldown: OwnedMutexGuard<()>,
    activity: OwnedRwLockWriteGuard<()>,
    calls: Option<OwnedMutexGuard<()>>,
    method: Method,
}

impl Target {
    async fn lock(&self, cooldown: OwnedMutexGuard<()>, method: Quiesce) -> Result<PauseLocks, Cause> {
        let mut locks = PauseLocks {
            cooldown,
            activity: Arc::clone(&self.state.activity).write_owned().await,
            calls: None,
            method: Method::Idle,
        };
        let handle = match self.state.supervisor() {
            Some(handle) if !is_stopping(&self.state.view.borrow()) => handle,
            None if !crate::supervisors::may_have_processes(&self.dirs.run) => return Ok(locks),
            _ => return Err(Cause::Changing),
        };
        let (calls, mut containers) = handle.block_calls().await?;
        containers.retain(|container| container.exit.is_none());
        locks.calls = Some(calls);
        locks.method = match method {
            Quiesce::Freeze if !containers.is_empty() => {
                freezer(&self.dirs.run)?.map_or(Method::Stop(handle.pid()), Method::Freeze)
            }
            Quiesce::Hook if !containers.is_empty() => {
                let hooks = Hooks::from_pod(&self.state.pod())?;
                Method::Hook(hooks.resolve(&self.dirs, &containers).await?)
            }
            // A pod without containers is stopped too, because in a shared PID namespace their children can
            // outlive them.
            _ => Method::Stop(handle.pid()),
        };
        Ok(locks)
    }

    /// Keeps the pod paused until `resume`. Runs as a task of its own, so that the locks last until the pod
    /// runs again.
    #[tracing::instrument(name = "pause", skip_all, fields(pod = self.name))]
    async fn pause(
        self,
        locks: PauseLocks,
        limit: Duration,
        paused: oneshot::Sender<()>,
        resume: CancellationToken,
    ) -> Result<Duration, Cause> {
        let request = Request {
            dir: self.dirs.run.clone(),
            method: locks.method,
            limit,
        };
        let until = async {
            tokio::select! {
                () = resume.cancelled() => Ok(()),
                () = self.state.wait_for(is_stopping) => Err(Cause::Changing),
            }
        };
        let start = Instant::now();
        let result = Watchdog::launch()?.run(&request, paused, until).await;
        if let Some(output) = result.as_ref().err().and_then(Cause::hook_output) {
            warn!(output, "quiesce hook failed");
        }
        // The failure also becomes an event, because the caller may have stopped listening.
        if let Err(cause @ Cause::NotResumed(_)) = &result {
            self.node
                .events
                .warn_pod(&self.state.pod(), "FailedResume", cause.to_string());
        }
        resume_abandoned(&self.dirs).await;
        drop((locks.calls, locks.activity));
        tokio::spawn(async move {
            sleep(start.elapsed()).await;
            drop(locks.cooldown);
        });
        result
    }
}

/// Returns the pod's freezer. Without one, `SIGSTOP` pauses it: both stop every thread between two system
/// calls, and the copy is discarded if one has run.
fn freezer(pod_dir: &Path) -> Result<Option<Freezer>, Cause> {
    match Freezer::find(pod_dir) {
        Err(Cause::NoFreezer) => Ok(None),
        found => found.map(Some),
    }
}

/// Resumes a pod whose watchdog was killed, or waits for the watchdog of an earlier agent to do so.
pub(crate) async fn resume_abandoned(dirs: &PodDirs) {
    if journal::has_steps(&dirs.run) {
        let dir = dirs.run.clone();
        let work = blocking(move || {
            recover(&dir);
            Ok(())
        });
        // The wait is limited, because a supervisor can hang.
        let _ = timeout(journal::UNDO_TIMEOUT, work).await;
    }
}

/// Returns whether a pause would use up a grace period, or delay the pod's removal.
fn is_stopping(view: &View) -> bool {
    let mut states = view.containers.values().map(|instance| &instance.state);
    matches!(view.sandbox, Sandbox::Removing) || states.any(|state| matches!(state, State::Stopping { .. }))
}
