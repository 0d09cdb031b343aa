//! Carries out one attempt at a [`Job`]. The attempt may be dropped at any point.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use skiff_mirror::{Control, Replica};
use skiff_protocol::volume::{Backup, Content, Id, Installed, Origin, Quiesce, Seal, Status, Verification};
use skiff_volume::{
    local::{Label, Staging, VolumePin},
    unblock,
};
use skiff_volume_backup::{RestoredBackup, Selection, Subject};
use skiff_volume_plan::node::Job;
use tracing::info;

use crate::{
    checkpoint::{Capture, Capturer, Convergence},
    context::{self, CancelOnDrop, Context},
    disk::{checkpoint_dir, log_failed_removal},
    error::Error,
    inspection,
    offer::Offer,
    results::Results,
    send::send,
    slots::Slot,
};

/// How long a transfer may make no progress. A dead peer breaks the connection much sooner; this limit is for
/// a peer whose disk hangs, and leaves time for a long scan or sync.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// The stall timeout of a final copy, which is shorter because pods are down.
const FINAL_STALL_TIMEOUT: Duration = Duration::from_secs(180);
const SPACE_CHECK_PERIOD: Duration = Duration::from_millis(200);

pub(crate) struct Attempt {
    pub context: Arc<Context>,
    pub object: PersistentVolume,
    pub status: Status,
    pub job: Job,
    pub _slot: Slot,
    pub control: Arc<Control>,
    /// The results so far, which also count if the attempt fails: for example the length of a pause that was
    /// too short.
    pub results: Mutex<Results>,
}

impl Attempt {
    pub async fn run(self: Arc<Self>) -> Result<(), Error> {
        let context = &self.context;
        let _cancel = CancelOnDrop(Arc::clone(&self.control));
        let node = context.node.object.borrow().clone();
        if let (Err(error), Some(node)) = (context::configured_rate(&context.node), node) {
            context
                .node
                .events
                .warn_node(&node, "InvalidVolumeTransferRate", error.to_string());
        }

        match &self.job {
            Job::Precopy(_, node) => {
                let mut convergence = Convergence::start();
                self.send_volume(node, None).await?;
                while convergence.needs_another_pass() {
                    self.send_volume(node, None).await?;
                }
            }
            Job::FinalCopy(_, node, seal) => self.send_volume(node, Some(*seal)).await?,
            Job::Standby(_, node) => {
                let (pinned, replica, label) = self.checkpoint().await?;
                let tree = checkpoint_dir(&pinned.volume).join("data");
                send(
                    context,
                    node,
                    &self.offer(Some(label)),
                    tree,
                    (pinned, replica),
                    &self.control,
                    STALL_TIMEOUT,
                )
                .await?;
            }
            Job::Fill(id, origin) => self.fill(*id, origin).await?,
            Job::Backup(order) => self.back_up(*order).await?,
            Job::Verify(order) => self.verify(*order).await?,
        }
        Ok(())
    }

    fn capturer(&self) -> Capturer<'_> {
        Capturer {
            context: &self.context,
            control: &self.control,
            results: &self.results,
        }
    }

    fn offer(&self, label: Option<Label>) -> Offer {
        Offer {
            volume: self.object.name_any(),
            id: self.job.task().1,
            epoch: self.status.placement.epoch,
            time: label.as_ref().map(|label| label.seal.time),
            lineage: label.and_then(|label| label.lineage),
        }
    }

    async fn pin(&self, object: &PersistentVolume) -> Result<Arc<VolumePin>, Error> {
        self.context.volumes.open(object).await?;
        let store = self.context.store.clone();
        let name = object.name_any();
        Ok(Arc::new(unblock(move || store.pin(&name)).await?))
    }

    async fn send_volume(&self, node: &str, seal: Option<Seal>) -> Result<(), Error> {
        let pinned = self.pin(&self.object).await?;
        let lineage = self.context.lineage(self.object.name_any()).await?;
        let offer = self.offer(seal.map(|seal| Label { seal, lineage }));
        let stall_timeout = seal.map_or(STALL_TIMEOUT, |_| FINAL_STALL_TIMEOUT);
        let sent = send(
            &self.context,
            node,
            &offer,
            pinned.volume.path(),
            pinned,
            &self.control,
            stall_timeout,
        )
        .await?;
        info!(node, is_final = seal.is_some(), bytes = sent.changed_bytes, skipped = ?sent.skipped, "copied a moving volume");
        match sent.mount_point {
            Some(path) => Err(Error::MountPoint(path)),
            None => Ok(()),
        }
    }

    async fn checkpoint(&self) -> Result<(Arc<VolumePin>, Replica, Label), Error> {
        let pinned = self.pin(&self.object).await?;
        let dir = checkpoint_dir(&pinned.volume);
        let placement = &self.status.placement;
        let captured = self
            .capturer()
            .capture(&pinned, placement, dir.clone(), Capture::Checkpoint)
            .await;
        if matches!(&captured, Err(Error::Mirror(error)) if error.is_out_of_space()) {
            // The partial checkpoint is removed, because it would keep the disk full.
            log_failed_removal(unblock(move || Replica::open(&dir)?.discard_unlabelled()).await);
        }
        let (replica, label) = captured?;
        Ok((pinned, replica, label))
    }

    fn subject<'a>(&'a self, volume: &'a str) -> Subject<'a> {
        Subject {
            node: &self.context.node,
            volume,
            status: &self.status,
        }
    }

    async fn back_up(&self, order: Id) -> Result<(), Error> {
        // The repository is inspected first, so that no pod is paused for one that is locked or unreachable.
        let name = self.object.name_any();
        inspection::refresh(&self.context, self.subject(&name)).await?;
        self.context.volumes.check_healthy(&self.object).await?;
        let (pinned, _replica, Label { seal, lineage }) = self.checkpoint().await?;
        let node = &self.context.node;
        let tree = checkpoint_dir(&pinned.volume).join("data");
        let content = Content {
            lineage: lineage.clone().ok_or(Error::NoCopy)?,
            time: seal.time,
        };
        let rate = context::rate_share(node);
        let saved = skiff_volume_backup::back_up(self.subject(&name), &tree, content, rate).await?;
        self.results.lock().backup = Some(Backup {
            order,
            snapshot: saved.snapshot,
            time: seal.time,
            added_bytes: saved.added_bytes,
            lineage,
        });
        Ok(())
    }

    /// Verifies the latest backup by restoring it to scratch space. A restore checks the hash of every piece
    /// that it writes.
    async fn verify(&self, order: Id) -> Result<(), Error> {
        let staging = self.stage().await?;
        let restored = self.restore(Selection::LatestOwn, &staging).await;
        unblock(move || staging.remove()).await?;
        let snapshot = restored?.snapshot;
        self.results.lock().verified = Some(Verification {
            order,
            snapshot,
            time: Timestamp::now(),
        });
        Ok(())
    }

    /// Opens the staging directory. Only a restore for a fill goes on with the files of an earlier attempt.
    async fn stage(&self) -> Result<Staging, Error> {
        let store = self.context.store.clone();
        let name = self.object.name_any();
        let resumes = matches!(self.job, Job::Fill(_, Origin::Backup { .. }));
        unblock(move || {
            let staging = store.stage(&name)?;
            if !resumes {
                staging.clear()?;
            }
            Ok(staging)
        })
        .await
    }

    async fn restore(&self, backup: Selection, staging: &Staging) -> Result<RestoredBackup, Error> {
        let node = &self.context.node;
        let name = self.object.name_any();
        let data = staging.data();
        let progress = |bytes, total_bytes| self.control.set_progress(bytes, total_bytes);
        tokio::select! {
            restored = skiff_volume_backup::restore(self.subject(&name), backup, &data, context::rate_share(node), &progress) => Ok(restored?),
            error = self.await_shortage(staging) => Err(error),
        }
    }

    async fn fill(&self, id: Id, origin: &Origin) -> Result<(), Error> {
        let is_clone = matches!(origin, Origin::Volume(_));
        let staging = self.stage().await?;
        let filled = match origin {
            Origin::Volume(source) => self.clone_volume(source, &staging).await.map(|seal| (seal, None)),
            Origin::Backup { backup, .. } => {
                let backup = backup.clone().map_or(Selection::Latest, Selection::Id);
                let epoch = self.status.placement.epoch;
                let restored = self.restore(backup, &staging).await;
                restored.map(|RestoredBackup { time, lineage, .. }| {
                    let content = lineage.map(|lineage| Content { lineage, time });
                    (Seal { epoch, time }, content)
                })
            }
        };
        // A pass that outlasted its pause may still run.
        self.control.cancel();
        let store = self.context.store.clone();
        let info = skiff_volume::info(&self.object);
        unblock(move || {
            let sealed = filled.and_then(|(seal, content)| {
                Ok(store.seal_staged(&staging, &info, Installed { id, seal }, content)?)
            });
            // The next attempt at a restore resumes with the staged files, unless they may be filling the
            // disk.
            if sealed
                .as_ref()
                .is_err_and(|error| is_clone || error.is_permanent())
            {
                // If this removal fails, the next attempt or the deletion of the volume repeats it.
                log_failed_removal(staging.remove());
            }
            sealed
        })
        .await
    }

    /// Resolves when a restore, which runs in another process, has left as little space as a copy may.
    async fn await_shortage(&self, staging: &Staging) -> Error {
        loop {
            let dir = staging.dir.clone();
            let floor = (self.context.floor)();
            // A directory that cannot be opened is tried again in the next round. The restore reports its own
            // errors.
            if let Some(error) =
                unblock(move || floor.check_space(&std::fs::File::open(dir).ok()?, 1, 1).err()).await
            {
                return error.into();
            }
            tokio::time::sleep(SPACE_CHECK_PERIOD).await;
        }
    }

    async fn clone_volume(&self, source: &str, staging: &Staging) -> Result<Seal, Error> {
        let (object, status) = self.context.read(source).await?;
        let mut placement = status.placement;
        let own = &self.status.placement.settings;
        let namespace =
            |volume: &PersistentVolume| volume.spec.as_ref()?.claim_ref.as_ref()?.namespace.clone();
        if namespace(&object).is_none_or(|source| Some(source) != namespace(&self.object)) {
            return Err(Error::SourceRebound);
        }
        self.context.volumes.check_healthy(&object).await?;
        if own.quiesce != Quiesce::default() {
            placement.settings.quiesce = own.quiesce;
        }
        placement.settings.max_pause_millis = own.max_pause_millis.or(placement.settings.max_pause_millis);
        let pinned = self.pin(&object).await?;
        let dir = staging.dir.clone();
        let (_, label) = self
            .capturer()
            .capture(&pinned, &placement, dir, Capture::Clone)
            .await?;
        Ok(label.seal)
    }
}
