//! The task of one volume. Each round reads the object, changes the disk, starts or ends a job, and writes the report.

use std::{sync::Arc, time::Duration};

use futures::future::OptionFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{
    Resource as _, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::json;
use skiff_error_chain::chain;
use skiff_streaming::transfer;
use skiff_volume::local::StoreError;
use skiff_volume_plan::node::{Change, Disk, Job, View};
use skiff_volume_protocol::{Backup, Id, Progress, REPORT_PREFIX, Report, Seal, Status, Task, encode};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use crate::{
    context::{API_TIMEOUT, Context, unblock},
    disk::Copies,
    error::Error,
    jobs::Attempt,
    offer::Offer,
    send,
    slots::{Kind, Slot},
    timetable::Timetable,
};

/// The time between rounds when nothing happens, which notices a copy that a user has deleted.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
const RETRY_PERIOD: Duration = Duration::from_secs(1);
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
/// How often holds are checked while a change waits for them.
const HOLD_POLL: Duration = Duration::from_millis(25);

struct Running {
    attempt: Arc<Attempt>,
    task: AbortOnDropHandle<Result<Option<Backup>, Error>>,
    progress: Option<Progress>,
    progress_due: Instant,
}

struct Worker {
    context: Arc<Context>,
    name: String,
    timetable: Timetable,
    running: Option<Running>,
    /// The slots that due jobs wait for.
    wanted: Vec<(Kind, String)>,
    backup: Option<Backup>,
    pause: Option<Duration>,
    /// A change waits for pods to release the volume.
    is_blocked: bool,
    reminders: Vec<(Id, AbortOnDropHandle<()>)>,
}

/// Runs until this node has no part in the volume.
pub(crate) async fn run(context: Arc<Context>, name: String, mut is_member: watch::Receiver<bool>) {
    let mut worker = Worker {
        context: Arc::clone(&context),
        name: name.clone(),
        timetable: Timetable::default(),
        running: None,
        wanted: Vec::new(),
        backup: None,
        pause: None,
        is_blocked: false,
        reminders: Vec::new(),
    };
    let mut slot = None;
    loop {
        {
            let mut workers = context.workers.lock();
            if !*is_member.borrow_and_update() {
                return drop(workers.remove(&name));
            }
        }
        let next = worker.round(slot.take()).await.unwrap_or_else(|error| {
            match error {
                Error::Api(_) | Error::Timeout(_) => {
                    debug!(volume = name, error = chain(&error), "follow a volume")
                }
                _ => warn!(volume = name, error = chain(&error), "cannot follow a volume"),
            }
            Instant::now() + RETRY_PERIOD
        });
        let job = OptionFuture::from(worker.running.as_mut().map(|running| &mut running.task));
        tokio::select! {
            _ = is_member.changed() => {}
            () = sleep_until(next) => {}
            taken = context.slots.take(&worker.wanted), if !worker.wanted.is_empty() => slot = Some(taken),
            () = released(&context, &name), if worker.is_blocked => {}
            Some(ended) = job => match ended {
                Ok(outcome) => worker.finish(outcome),
                // The agent is ending.
                Err(_) => return,
            },
        }
    }
}

async fn released(context: &Context, name: &str) {
    loop {
        sleep(HOLD_POLL).await;
        let (store, name) = (context.store.clone(), name.to_owned());
        if !unblock(move || store.is_in_use(&name)).await {
            return;
        }
    }
}

impl Worker {
    /// Returns the time of the next round.
    async fn round(&mut self, slot: Option<Slot>) -> Result<Instant, Error> {
        self.is_blocked = false;
        self.wanted.clear();
        let context = Arc::clone(&self.context);
        let (object, status) = context.read(&self.name).await?;
        let node = context.node.name.as_str();
        if !status.nodes().contains(node) {
            self.running = None;
            return Ok(Instant::now() + IDLE_PERIOD);
        }
        let (disk, failure) = self.change_disk(&object, &status).await;
        let view = disk.as_ref().map(|disk| View {
            node,
            status: &status,
            disk,
        });
        // A job would delay the deletion of a released volume.
        let is_released =
            object.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Released");
        let mut jobs = view
            .filter(|_| !is_released)
            .map(|view| view.jobs())
            .unwrap_or_default();
        jobs.retain(|job| {
            self.backup
                .as_ref()
                .is_none_or(|backup| *job != Job::Backup(backup.order))
        });
        let mut next = self.schedule(jobs, slot, &object, &status);
        self.remind(&status);

        let mut report = self.complete(view.map(|view| view.report()).unwrap_or_default(), &status);
        if let Some((task, error)) = failure {
            report
                .failures
                .extend(tasks(task, node, &status).map(|(task, id)| (task, error.failure(id))));
            next = next.min(Instant::now() + RETRY_PERIOD);
        }
        if status.reports.get(node).unwrap_or(&Report::default()) != &report {
            let annotations = json!({format!("{REPORT_PREFIX}{node}"): encode(&report)});
            let patch = json!({"metadata": {"resourceVersion": object.resource_version(), "annotations": annotations}});
            timeout(
                API_TIMEOUT,
                context
                    .api()
                    .patch(&self.name, &PatchParams::default(), &Patch::Merge(patch)),
            )
            .await??;
        }
        Ok(next)
    }

    /// Applies changes until none is left or one fails. Without a readable disk, all tasks fail.
    async fn change_disk(
        &mut self,
        object: &PersistentVolume,
        status: &Status,
    ) -> (Option<Disk>, Option<(Option<Task>, Error)>) {
        let (node, placement) = (self.context.node.name.as_str(), &status.placement);
        // Later offers for these copies are refused, so they stay as they are found below.
        let retired = placement
            .retired
            .iter()
            .filter(|retired| retired.node == node)
            .map(|retired| retired.id);
        for id in retired.chain(placement.handover.as_ref().and_then(|handover| handover.standby)) {
            self.context.preempt(&self.name, id).await;
        }
        loop {
            let (store, name) = (self.context.store.clone(), self.name.clone());
            let copies = match unblock(move || Copies::find(&store, &name)).await {
                Ok(copies) => copies,
                Err(error) => return (None, Some((None, error))),
            };
            let (store, name, disk) = (self.context.store.clone(), self.name.clone(), copies.disk.clone());
            let Some(change) = (View {
                node,
                status,
                disk: &disk,
            })
            .change() else {
                let is_idle = self.running.is_none()
                    && placement.standbys.is_empty()
                    && placement.settings.backup_repository.is_none();
                let tidied = unblock(move || {
                    is_idle.then(|| copies.remove_checkpoint()).transpose()?;
                    store.sweep(&name)
                });
                return (
                    Some(disk),
                    tidied
                        .await
                        .err()
                        .map(|error| (Some(Task::Cleanup), error.into())),
                );
            };
            if let Change::Install { copy, .. } = change {
                self.context.preempt(&self.name, copy).await;
            }
            let now = Seal {
                epoch: placement.epoch,
                time: Timestamp::now(),
            };
            match unblock(move || copies.apply(&store, change, now)).await {
                Ok(aside) => self.announce(object, change, aside.map(|volume| volume.name)),
                Err(Error::Store(StoreError::InUse(_))) => {
                    self.is_blocked = true;
                    return (Some(disk), None);
                }
                Err(error) => {
                    let task = matches!(change, Change::Discard(_) | Change::SetCopyAside(_))
                        .then_some(Task::Cleanup);
                    return (Some(disk), Some((task, error)));
                }
            }
        }
    }

    fn announce(&self, object: &PersistentVolume, change: Change, aside: Option<String>) {
        info!(volume = self.name, ?change, aside, "changed a volume's copies");
        let node = &self.context.node;
        let (reason, text) = match (change, aside) {
            (_, Some(name)) => (
                "VolumeSetAside",
                format!(
                    "does not own the volume, and keeps its copy as {name}. Use `skiff volume export` or `skiff volume delete` there"
                ),
            ),
            (Change::Keep(_), _) => (
                "VolumeKept",
                "has the volume's data already, and uses it. Nothing was restored".into(),
            ),
            _ => return,
        };
        let claim = object.spec.as_ref().and_then(|spec| spec.claim_ref.clone());
        node.events.record(
            claim.unwrap_or_else(|| object.object_ref(&())),
            true,
            reason,
            format!("Node {} {text}", node.name),
        );
    }

    /// Ends a job that is no longer wanted, and starts one that is due. Returns when to look again.
    fn schedule(
        &mut self,
        jobs: Vec<Job>,
        mut slot: Option<Slot>,
        object: &PersistentVolume,
        status: &Status,
    ) -> Instant {
        let now = Instant::now();
        self.timetable.set(jobs, &status.placement.settings, now);
        if let Some(ended) = self
            .running
            .take_if(|running| !self.timetable.wants(&running.attempt.job))
        {
            self.pause = ended.attempt.pause.get().copied().or(self.pause);
        }
        let namespace = object
            .spec
            .as_ref()
            .and_then(|spec| spec.claim_ref.as_ref()?.namespace.clone())
            .unwrap_or_default();
        for job in self
            .timetable
            .due(self.running.as_ref().map(|running| &running.attempt.job), now)
        {
            let kind = Kind::of(&job);
            let Some(slot) = slot
                .take_if(|slot| slot.kind == kind)
                .or_else(|| self.context.slots.try_take(kind, &namespace))
            else {
                self.wanted.push((kind, namespace.clone()));
                continue;
            };
            let attempt = Arc::new(Attempt {
                context: Arc::clone(&self.context),
                object: object.clone(),
                placement: status.placement.clone(),
                job,
                _slot: slot,
                control: self.context.control(),
                pause: Default::default(),
            });
            let task = AbortOnDropHandle::new(tokio::spawn(Arc::clone(&attempt).run()));
            self.running = Some(Running {
                attempt,
                task,
                progress: None,
                progress_due: now + PROGRESS_PERIOD,
            });
            break;
        }
        let Some(running) = &mut self.running else {
            return self
                .timetable
                .next_due(now)
                .into_iter()
                .fold(now + IDLE_PERIOD, Instant::min);
        };
        let (Task::Handover | Task::Fill, id) = running.attempt.job.task() else {
            return now + IDLE_PERIOD;
        };
        // Each report causes a round, which must not cause another report.
        if now >= running.progress_due {
            let control = &running.attempt.control;
            running.progress = Some(Progress {
                id,
                bytes: control.bytes(),
                total_bytes: control.total_bytes(),
            });
            running.progress_due = now + PROGRESS_PERIOD;
        }
        running.progress_due
    }

    fn finish(&mut self, outcome: Result<Option<Backup>, Error>) {
        let Some(Running { attempt, .. }) = self.running.take() else {
            return;
        };
        let (pause, (task, id)) = (attempt.pause.get().copied(), attempt.job.task());
        let failure = outcome.as_ref().err().map(|error| error.failure(id));
        if let Some(failure) = &failure {
            warn!(
                volume = self.name,
                ?task,
                error = failure.message,
                "a volume's job failed"
            );
        }
        self.timetable
            .finish(&attempt.job, failure, pause.unwrap_or_default(), Instant::now());
        // Each new value costs two writes to the store.
        let is_news = |new: &Duration| {
            task != Task::Standby || self.pause.is_none_or(|old| !(old / 2..=old * 2).contains(new))
        };
        self.pause = pause.filter(is_news).or(self.pause);
        self.backup = outcome.ok().flatten().or(self.backup.take());
    }

    /// Adds the state of the jobs to a report.
    fn complete(&mut self, mut report: Report, status: &Status) -> Report {
        let node = &self.context.node.name;
        let is_next = status
            .placement
            .handover
            .as_ref()
            .is_some_and(|handover| handover.to == *node);
        if status.owner != *node {
            (self.backup, self.pause) = (None, None);
            report.backup = status.last_backup().filter(|_| is_next).cloned();
            return report;
        }
        Report {
            copied: self
                .timetable
                .succeeded()
                .find(|job| matches!(job, Job::Precopy(..)))
                .map(|job| job.task().1),
            progress: self.running.as_ref().and_then(|running| running.progress.clone()),
            failures: self.timetable.failures().collect(),
            pause_millis: self
                .pause
                .map(|pause| pause.as_millis() as u64)
                .or_else(|| status.reports.get(node)?.pause_millis),
            backup: self.backup.as_ref().or(status.last_backup()).cloned(),
            ..report
        }
    }

    /// A node that has no trace of a volume does not watch it, and would never clear its retired entry. Any offer makes it watch.
    fn remind(&mut self, status: &Status) {
        let node = &self.context.node.name;
        let waiting = status
            .placement
            .retired
            .iter()
            .filter(|retired| status.owner == *node && retired.node != *node);
        self.reminders
            .retain(|(id, _)| waiting.clone().any(|retired| retired.id == *id));
        for retired in waiting {
            if self.reminders.iter().all(|(id, _)| *id != retired.id) {
                let (context, to) = (Arc::clone(&self.context), retired.node.clone());
                let offer = Offer {
                    volume: self.name.clone(),
                    id: retired.id,
                    epoch: status.placement.epoch,
                    time: None,
                };
                let task = tokio::spawn(async move {
                    let mut backoff = skiff_backoff::Backoff::new(RETRY_PERIOD, IDLE_PERIOD);
                    loop {
                        sleep(backoff.next_delay()).await;
                        send::offer(&context, &to, &offer, transfer::empty()).await.ok();
                    }
                });
                self.reminders.push((retired.id, AbortOnDropHandle::new(task)));
            }
        }
    }
}

/// Returns a node's tasks with their IDs, or only the given one.
fn tasks(only: Option<Task>, node: &str, status: &Status) -> impl Iterator<Item = (Task, Id)> {
    let (placement, is_owner) = (&status.placement, status.owner == node);
    let handover = placement
        .handover
        .as_ref()
        .filter(|handover| is_owner || handover.to == node);
    let retired = placement.retired.iter().find(|retired| retired.node == node);
    let own = |id: Option<Id>| id.filter(|_| is_owner);
    let all = [
        (Task::Handover, handover.map(|handover| handover.id)),
        (Task::Fill, own(placement.fill.as_ref().map(|fill| fill.id))),
        (
            Task::Standby,
            own(placement.standbys.last().map(|standby| standby.id)),
        ),
        (Task::Backup, own(placement.backup.as_ref().map(|order| order.id))),
        (Task::Cleanup, retired.map(|retired| retired.id)),
    ];
    all.into_iter()
        .filter_map(move |(task, id)| Some((task, id.filter(|_| only.is_none_or(|only| only == task))?)))
}
