//! The task of one volume. Each round reads the object, changes the disk, starts or ends a job, and writes
//! the report.

use std::{sync::Arc, time::Duration};

use futures::future::OptionFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{
    Resource as _, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::json;
use skiff_protocol::{
    events::Severity,
    volume::{Id, Lineage, Progress, REPORT_PREFIX, Report, Seal, Status, Task, VOLUME_ID, encode},
};
use skiff_streaming::transfer;
use skiff_support::chain;
use skiff_volume::{local::StoreError, unblock};
use skiff_volume_plan::node::{Change, Disk, Job, View, unreadable_report};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, debug, info, info_span, warn};

use crate::{
    context::{API_TIMEOUT, Context},
    disk::Copies,
    error::{Error, shortened},
    inspection::Inspector,
    jobs::Attempt,
    offer::Offer,
    results::{Results, shorten},
    schedule::JobSchedule,
    send,
    slots::{Slot, SlotKind},
};

/// The time between rounds when nothing happens.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// How often the lineage of a disputed volume is read. An import can end the dispute, and a pod that has just
/// started can have missed it.
const LINEAGE_POLL: Duration = Duration::from_millis(200);
const MAX_PODS_TO_STOP: usize = 64;
const RETRY_PERIOD: Duration = Duration::from_secs(1);
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
/// How often holds are checked while a change waits for them.
const HOLD_POLL: Duration = Duration::from_millis(25);

struct RunningJob {
    attempt: Arc<Attempt>,
    task: AbortOnDropHandle<Result<(), Error>>,
    progress: Option<Progress>,
    progress_due: Instant,
}

struct Worker {
    context: Arc<Context>,
    name: String,
    schedule: JobSchedule,
    running: Option<RunningJob>,
    /// The slots that due jobs wait for.
    wanted: Vec<(SlotKind, String)>,
    results: Results,
    inspector: Inspector,
    /// The copies that the last round has found.
    copies: Vec<Id>,
    /// Whether a change waits for pods to release the volume.
    is_blocked: bool,
    /// While the volume is disputed, its lineage if it has one.
    disputed: Option<Option<Lineage>>,
    reminders: Vec<(Id, AbortOnDropHandle<()>)>,
}

/// Runs a volume's worker until this node is no longer a member.
#[tracing::instrument(name = "volume_worker", skip_all, fields(volume = name))]
pub(crate) async fn run(context: Arc<Context>, name: String, mut is_member: watch::Receiver<bool>) {
    let mut worker = Worker {
        context: Arc::clone(&context),
        name: name.clone(),
        schedule: JobSchedule::default(),
        running: None,
        wanted: Vec::new(),
        results: Results::default(),
        inspector: Inspector::new(Arc::clone(&context), name.clone()),
        copies: Vec::new(),
        is_blocked: false,
        disputed: None,
        reminders: Vec::new(),
    };
    let mut slot = None;
    loop {
        {
            let mut workers = context.workers.lock();
            if !*is_member.borrow_and_update() {
                workers.remove(&name);
                worker.inspector.forget();
                return;
            }
        }
        let next = worker.round(slot.take()).await.unwrap_or_else(|error| {
            match error {
                Error::Api(_) | Error::Timeout(_) => {
                    debug!(error = chain(&error), "follow a volume")
                }
                _ => warn!(error = chain(&error), "cannot follow a volume"),
            }
            Instant::now() + RETRY_PERIOD
        });
        let job = OptionFuture::from(worker.running.as_mut().map(|running| &mut running.task));
        let lineage_change = worker
            .disputed
            .take()
            .map(|known| await_lineage_change(&context, &name, known));
        tokio::select! {
            _ = is_member.changed() => {}
            () = sleep_until(next) => {}
            () = worker.inspector.ended() => {}
            taken = context.slots.take(&worker.wanted), if !worker.wanted.is_empty() => slot = Some(taken),
            () = await_release(&context, &name), if worker.is_blocked => {}
            Some(()) = OptionFuture::from(lineage_change) => {}
            Some(ended) = job => match ended {
                Ok(outcome) => worker.finish(outcome),
                // The agent is ending.
                Err(_) => return,
            },
        }
    }
}

async fn await_release(context: &Context, name: &str) {
    loop {
        sleep(HOLD_POLL).await;
        let store = context.store.clone();
        let name = name.to_owned();
        if !unblock(move || store.is_in_use(&name)).await {
            return;
        }
    }
}

async fn await_lineage_change(context: &Context, name: &str, known: Option<Lineage>) {
    loop {
        sleep(LINEAGE_POLL).await;
        // A failed read shows no change. The worker's next round reports the error.
        if context
            .lineage(name.into())
            .await
            .is_ok_and(|current| current != known)
        {
            return;
        }
    }
}

impl Worker {
    /// Runs one round, and returns the time of the next.
    async fn round(&mut self, slot: Option<Slot>) -> Result<Instant, Error> {
        self.is_blocked = false;
        self.wanted.clear();
        let context = Arc::clone(&self.context);
        let (object, status) = context.read(&self.name).await?;
        let node = context.node.name.as_str();
        if !status.nodes().contains(node) {
            self.running = None;
            self.inspector.forget();
            return Ok(Instant::now() + IDLE_PERIOD);
        }
        let is_owner = status.owner == node;
        let earlier = status.reports.get(node).cloned().unwrap_or_default();
        let (disk, failure) = self.change_disk(&object, &status).await;
        let copies = disk.iter().flat_map(|disk| &disk.copies);
        let copies = Vec::from_iter(copies.map(|copy| copy.id));
        if copies != self.copies {
            self.copies = copies;
            context.rescanned.lock().insert(self.name.clone());
            context.volumes.inventory_wanted().notify_one();
        }
        if !is_owner {
            self.results = Results::default();
        }
        let is_deleted = skiff_volume::is_discarded(&object);
        let view = disk.as_ref().map(|disk| View {
            node,
            status: &status,
            disk,
            is_deleted,
        });
        let mut report = match view {
            Some(view) => view.report(),
            None => {
                let cause = failure.as_ref().map(|(_, error)| shortened(error));
                unreadable_report(node, &status, cause.unwrap_or_default())
            }
        };

        // A job would delay the deletion of a released volume.
        let phase = object.status.as_ref().and_then(|status| status.phase.as_deref());
        let is_released = phase == Some("Released");
        let stops_pods = view.is_some_and(|view| view.stops_pods()) || (!is_owner && status.is_surveying);
        let view = if is_owner && !is_released { view } else { None };
        let mut jobs = view.map(|view| view.jobs()).unwrap_or_default();
        jobs.retain(|job| !self.results.has_done(job));
        // The repositories are closed to a volume without a claim, and the refusal must not count as its
        // inspection.
        let claimed = if phase == Some("Available") { None } else { view };
        self.inspector.follow(claimed, namespace_of(&object));
        // A scan is answered once the repositories have been asked again too.
        if self.inspector.is_running() {
            report.scan = Some(earlier.scan.unwrap_or_default());
        }
        let mut next = self.start_due_job(jobs, slot, &object, &status);
        self.remind(&status);

        self.complete(&mut report, &earlier, &status);
        if report.is_disputed {
            self.disputed = disk.as_ref().map(|disk| disk.lineage(VOLUME_ID).cloned());
        }
        if stops_pods {
            let store = context.store.clone();
            let name = self.name.clone();
            report.pods_to_stop = unblock(move || store.holders(&name)).await?;
            report.pods_to_stop.sort_unstable();
            report.pods_to_stop.truncate(MAX_PODS_TO_STOP);
            self.is_blocked |= !report.pods_to_stop.is_empty();
        }
        if let Some((task, error)) = failure {
            for (task, id) in tasks(task, node, &status) {
                report.failures.insert(task, error.failure(id));
            }
            next = next.min(Instant::now() + RETRY_PERIOD);
        }
        shorten(&mut report, &status);
        if status.reports.get(node) != Some(&report) {
            let annotations = json!({format!("{REPORT_PREFIX}{node}"): encode(&report)});
            let patch = json!({"metadata": {"resourceVersion": object.resource_version(), "annotations": annotations}});
            let api = context.api();
            let params = PatchParams::default();
            timeout(API_TIMEOUT, api.patch(&self.name, &params, &Patch::Merge(patch))).await??;
        }
        Ok(next)
    }

    /// Applies changes until none is left or one fails. Returns the disk, and a failure with its task.
    /// Without a readable disk, all tasks fail.
    async fn change_disk(
        &mut self,
        object: &PersistentVolume,
        status: &Status,
    ) -> (Option<Disk>, Option<(Option<Task>, Error)>) {
        let node = self.context.node.name.as_str();
        let placement = &status.placement;
        // Receptions into retired copies and a failover's standby are ended. Later offers for them are
        // refused, so they stay as they are found below.
        let retired = placement
            .retired
            .iter()
            .filter(|retired| retired.node == node)
            .map(|retired| retired.id);
        for id in retired.chain(placement.handover.as_ref().and_then(|handover| handover.standby)) {
            self.context.preempt(&self.name, id).await;
        }
        loop {
            let store = self.context.store.clone();
            let is_owner = status.owner == node;
            let subject = skiff_volume::subject(object, status, node);
            let is_new = is_owner && status.is_unused;
            let copies = match unblock(move || Copies::find(&store, subject, is_new)).await {
                Ok(copies) => copies,
                Err(error) => return (None, Some((None, error))),
            };
            let store = self.context.store.clone();
            let name = self.name.clone();
            let disk = Disk {
                inspection: self.context.volumes.inspection(&self.name),
                ..copies.disk.clone()
            };
            let view = View {
                node,
                status,
                disk: &disk,
                is_deleted: skiff_volume::is_discarded(object),
            };
            let Some(change) = view.change() else {
                let is_idle = self.running.is_none()
                    && placement.standbys.is_empty()
                    && placement.settings.backup_repository.is_none();
                let is_filling = is_owner && placement.fill.is_some();
                let tidied = unblock(move || {
                    if is_idle {
                        copies.remove_checkpoint()?;
                    }
                    store.sweep(&name, is_filling)
                });
                let error = tidied.await.err();
                return (Some(disk), error.map(|error| (Some(Task::Cleanup), error.into())));
            };
            if let Change::Install { copy, .. } | Change::SetCopyAside(copy) = change {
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
        info!(?change, aside, "changed a volume's copies");
        let node = &self.context.node;
        let (reason, text) = match (change, aside) {
            (_, Some(name)) => (
                "VolumeSetAside",
                format!(
                    "keeps a copy that the volume does not use as {name}. `skiff volume recover --from` returns to it; on that node, \
                     `skiff volume export` saves it and `skiff volume delete` removes it"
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
            Severity::Warning,
            reason,
            format!("Node {} {text}", node.name),
        );
    }

    /// Ends a job that is no longer wanted, and starts one that is due. Returns the time of the next round.
    fn start_due_job(
        &mut self,
        jobs: Vec<Job>,
        mut slot: Option<Slot>,
        object: &PersistentVolume,
        status: &Status,
    ) -> Instant {
        let now = Instant::now();
        self.schedule.set(jobs, &status.placement.settings, now);
        if let Some(ended) = self
            .running
            .take_if(|running| !self.schedule.wants(&running.attempt.job))
        {
            let results = std::mem::take(&mut *ended.attempt.results.lock());
            self.results.add(&ended.attempt.job, results);
        }
        let namespace = namespace_of(object).to_owned();
        for job in self
            .schedule
            .due(self.running.as_ref().map(|running| &running.attempt.job), now)
        {
            let kind = SlotKind::for_job(&job);
            let Some(slot) = slot
                .take_if(|slot| slot.kind == kind)
                .or_else(|| self.context.slots.try_take(kind, &namespace))
            else {
                self.wanted.push((kind, namespace.clone()));
                continue;
            };
            let span = info_span!("volume_job", ?job);
            let attempt = Arc::new(Attempt {
                context: Arc::clone(&self.context),
                object: object.clone(),
                status: status.clone(),
                job,
                _slot: slot,
                control: self.context.control(),
                results: Default::default(),
            });
            let task = AbortOnDropHandle::new(tokio::spawn(Arc::clone(&attempt).run().instrument(span)));
            self.running = Some(RunningJob {
                attempt,
                task,
                progress: None,
                progress_due: now + PROGRESS_PERIOD,
            });
            break;
        }
        let Some(running) = &mut self.running else {
            return self
                .schedule
                .next_due(now)
                .into_iter()
                .fold(now + IDLE_PERIOD, Instant::min);
        };
        let (Task::Handover | Task::Fill | Task::Verify, id) = running.attempt.job.task() else {
            return now + IDLE_PERIOD;
        };
        // Progress is sampled once per period, because each report causes a round, which must not cause
        // another report.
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

    fn finish(&mut self, outcome: Result<(), Error>) {
        let Some(RunningJob { attempt, .. }) = self.running.take() else {
            return;
        };
        let results = std::mem::take(&mut *attempt.results.lock());
        let (task, id) = attempt.job.task();
        let failure = outcome.as_ref().err().map(|error| error.failure(id));
        if let Some(failure) = &failure {
            warn!(?task, error = failure.message, "a volume's job failed");
        }
        self.schedule.finish(
            &attempt.job,
            failure,
            results.pause.unwrap_or_default(),
            Instant::now(),
        );
        self.results.add(&attempt.job, results);
    }

    /// Adds the state of the jobs to a report.
    fn complete(&self, report: &mut Report, earlier: &Report, status: &Status) {
        let node = &self.context.node.name;
        if status.owner != *node {
            if let Some(handover) = &status.placement.handover
                && handover.to == *node
            {
                report.backup = status.last_backup().cloned();
            }
            return;
        }
        let copied = self
            .schedule
            .succeeded()
            .find(|job| matches!(job, Job::Precopy(..)));
        report.copied = copied.map(|job| job.task().1);
        report.progress = self.running.as_ref().and_then(|running| running.progress.clone());
        report.failures = self.schedule.failures().collect();
        self.results.complete(report, earlier);
    }

    /// Sends offers to the nodes with retired copies. A node that has no trace of a volume does not watch it,
    /// and would never clear its retired entry; any offer makes it watch.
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
                let context = Arc::clone(&self.context);
                let to = retired.node.clone();
                let offer = Offer {
                    volume: self.name.clone(),
                    id: retired.id,
                    epoch: status.placement.epoch,
                    time: None,
                    lineage: None,
                };
                let reminder = async move {
                    let mut backoff = skiff_support::Backoff::new(RETRY_PERIOD, IDLE_PERIOD);
                    loop {
                        sleep(backoff.next_delay()).await;
                        // The offer is meant to be refused.
                        if let Err(error) = send::offer(&context, &to, &offer, transfer::empty()).await {
                            debug!(error = chain(&error), "remind a node of its retired copy");
                        }
                    }
                };
                let task = tokio::spawn(reminder.instrument(info_span!("reminder", node = retired.node)));
                self.reminders.push((retired.id, AbortOnDropHandle::new(task)));
            }
        }
    }
}

fn namespace_of(object: &PersistentVolume) -> &str {
    let claim = object.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    claim
        .and_then(|claim| claim.namespace.as_deref())
        .unwrap_or_default()
}

/// Returns a node's tasks with their IDs, or only the given one.
fn tasks(only: Option<Task>, node: &str, status: &Status) -> Vec<(Task, Id)> {
    let placement = &status.placement;
    let mut tasks = Vec::new();
    if status.owner == node {
        let own = [
            Task::Handover,
            Task::Fill,
            Task::Standby,
            Task::Backup,
            Task::Verify,
        ];
        tasks.extend(
            own.into_iter()
                .filter_map(|task| Some((task, placement.order(task)?))),
        );
    } else if let Some(handover) = placement.handover.as_ref().filter(|handover| handover.to == node) {
        tasks.push((Task::Handover, handover.id));
    }
    let retired = placement.retired.iter().find(|retired| retired.node == node);
    tasks.extend(retired.map(|retired| (Task::Cleanup, retired.id)));
    tasks.retain(|(task, _)| only.is_none_or(|only| only == *task));
    tasks
}
