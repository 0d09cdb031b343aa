//! Asks all repositories for the latest backups of a volume's claim. Pods wait for the answer, so this runs
//! beside the volume's jobs, and waits for none of them.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use skiff_protocol::volume::{Id, SourceKind, Status, UnknownSource};
use skiff_support::{backoff, chain};
use skiff_volume_backup::{InspectionTarget, Subject};
use skiff_volume_plan::{
    inventory::{Backups, State},
    node::{Inspection, InspectionKey, View},
};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::{
    context::Context,
    error::{Error, shortened},
    slots::SlotKind,
};

/// How often the repositories are inspected while pods wait or one of them cannot be read. A user may remove
/// a backup, or mount a directory.
const PERIOD: Duration = Duration::from_secs(60);
/// The limit of the period, which doubles after each incomplete inspection of a volume that is in use.
const LONGEST_PERIOD: Duration = Duration::from_secs(900);
/// How long a repository that has not answered counts as down for all volumes, so that their pods do not wait
/// in turn.
const OUTAGE_MEMORY: Duration = Duration::from_secs(30);
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// Keeps the inspection of one volume current.
pub(crate) struct Inspector {
    context: Arc<Context>,
    name: String,
    running: Option<(InspectionKey, AbortOnDropHandle<Backups>)>,
    /// When the latest inspection ended.
    ended: Option<Instant>,
    /// The scan that had been ordered when the latest inspection began.
    scan: Option<Id>,
    /// The number of incomplete inspections in a row.
    failures: u32,
}

impl Inspector {
    pub fn new(context: Arc<Context>, name: String) -> Self {
        Self {
            context,
            name,
            running: None,
            ended: None,
            scan: None,
            failures: 0,
        }
    }

    /// Starts an inspection if one is due. `view` is `None` unless this node owns the volume and can read it.
    pub fn follow(&mut self, view: Option<View<'_>>, namespace: &str) {
        let Some((view, occasion)) = view.and_then(|view| Some((view, view.disk.occasion(view.status)?)))
        else {
            self.forget();
            return;
        };
        if self
            .running
            .as_ref()
            .is_some_and(|(running, _)| *running == occasion)
        {
            return;
        }
        self.running = None;
        if !view.disk.awaits_inspection(view.status) && !self.is_repeat_due(view) {
            return;
        }
        self.scan = view.status.placement.scan;
        let inspection = inspect_all(
            Arc::clone(&self.context),
            self.name.clone(),
            view.status.clone(),
            namespace.into(),
        );
        self.running = Some((
            occasion,
            AbortOnDropHandle::new(tokio::spawn(inspection.in_current_span())),
        ));
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    fn is_repeat_due(&self, view: View<'_>) -> bool {
        let period = match view.inventory().verdict().state {
            State::Healthy if self.failures == 0 => return false,
            State::Healthy => backoff::delay(PERIOD, LONGEST_PERIOD, self.failures - 1),
            _ => PERIOD,
        };
        self.scan != view.status.placement.scan || self.ended.is_none_or(|ended| ended.elapsed() >= period)
    }

    /// Resolves when the running inspection has ended, and has published its result. It is safe to cancel.
    pub async fn ended(&mut self) {
        let Some((occasion, task)) = &mut self.running else {
            return std::future::pending().await;
        };
        // The task fails only if the agent is ending.
        if let Ok(backups) = task.await {
            self.failures = if backups.unknown.is_empty() {
                0
            } else {
                self.failures + 1
            };
            self.ended = Some(Instant::now());
            let occasion = occasion.clone();
            let inspection = Inspection { occasion, backups };
            self.context.volumes.set_inspection(&self.name, Some(inspection));
        }
        self.running = None;
    }

    /// Ends the running inspection, and withdraws the last result.
    pub fn forget(&mut self) {
        self.running = None;
        self.context.volumes.set_inspection(&self.name, None);
    }
}

/// Inspects every repository. An outage of the servers says nothing about the repositories, so it is waited
/// out.
async fn inspect_all(context: Arc<Context>, name: String, status: Status, namespace: String) -> Backups {
    let subject = Subject {
        node: &context.node,
        volume: &name,
        status: &status,
    };
    loop {
        match try_inspect_all(&context, subject, &namespace).await {
            Ok(backups) => return backups,
            Err(error) => tracing::debug!(error = chain(&error), "inspect the repositories"),
        }
        sleep(RETRY_PERIOD).await;
    }
}

async fn try_inspect_all(context: &Context, subject: Subject<'_>, namespace: &str) -> Result<Backups, Error> {
    let names = skiff_volume_backup::repositories(subject).await?;
    let results = join_all(
        names
            .iter()
            .map(|name| inspect(context, subject, namespace, name)),
    )
    .await;
    let mut all = Backups::default();
    for (name, result) in names.into_iter().zip(results) {
        match result {
            Ok(backups) => all.replace(&name, backups),
            Err(error @ skiff_volume_backup::Error::Access(_)) => return Err(error.into()),
            Err(error) => all.unknown.push(UnknownSource {
                kind: SourceKind::Repository,
                name,
                cause: shortened(&error),
            }),
        }
    }
    Ok(all)
}

async fn inspect(
    context: &Context,
    subject: Subject<'_>,
    namespace: &str,
    repository: &str,
) -> Result<Backups, skiff_volume_backup::Error> {
    let _slot = context.slots.take(&[(SlotKind::Inspect, namespace.into())]).await;
    {
        let mut silent = context.silent_repositories.lock();
        silent.retain(|_, since| since.elapsed() < OUTAGE_MEMORY);
        if silent.contains_key(repository) {
            return Err(skiff_volume_backup::Error::Silent);
        }
    }
    let result = skiff_volume_backup::inspect(subject, InspectionTarget::Named(repository.into())).await;
    if matches!(result, Err(skiff_volume_backup::Error::Silent)) {
        context
            .silent_repositories
            .lock()
            .insert(repository.into(), Instant::now());
    }
    result
}

/// Inspects the volume's own repository again, before a backup to it.
pub(crate) async fn refresh(context: &Context, subject: Subject<'_>) -> Result<(), Error> {
    let backups = skiff_volume_backup::inspect(subject, InspectionTarget::BeforeBackup).await?;
    let repository = subject.status.placement.settings.backup_repository.as_deref();
    // Without an earlier inspection, the volume's verdict is unknown, and the backup waits.
    if let Some((mut inspection, repository)) = context.volumes.inspection(subject.volume).zip(repository) {
        inspection.backups.replace(repository, backups);
        context.volumes.set_inspection(subject.volume, Some(inspection));
    }
    Ok(())
}
