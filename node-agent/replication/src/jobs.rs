//! Carries out one attempt at a [`Job`]. It may be dropped at any point.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use skiff_mirror::{Control, Replica};
use skiff_volume::local::{Pinned, Staging};
use skiff_volume_plan::node::Job;
use skiff_volume_protocol::{Backup, Id, Installed, Origin, Placement, Quiesce, Seal};
use tracing::info;

use crate::{
    checkpoint::{Convergence, Source},
    context::{self, CancelOnDrop, Context, unblock},
    disk::checkpoint_dir,
    error::Error,
    offer::Offer,
    send::send,
    slots::Slot,
};

/// A dead peer breaks the connection much sooner. This is for one whose disk hangs, and leaves time for a long scan or sync.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// Shorter, because pods are down.
const FINAL_STALL_TIMEOUT: Duration = Duration::from_secs(180);
const SPACE_CHECK_PERIOD: Duration = Duration::from_millis(200);

pub(crate) struct Attempt {
    pub context: Arc<Context>,
    pub object: PersistentVolume,
    pub placement: Placement,
    pub job: Job,
    pub _slot: Slot,
    pub control: Arc<Control>,
    pub pause: OnceLock<Duration>,
}

impl Attempt {
    /// Returns the backup, if it took one.
    pub async fn run(self: Arc<Self>) -> Result<Option<Backup>, Error> {
        let (context, _cancel) = (&self.context, CancelOnDrop(Arc::clone(&self.control)));
        let node = context.node.object.borrow().clone();
        if let (Err(error), Some(node)) = (context::configured_rate(&context.node), node) {
            context
                .node
                .events
                .node(&node, true, "InvalidVolumeTransferRate", error.to_string());
        }

        match &self.job {
            Job::Precopy(_, node) => {
                let mut convergence = Convergence::start();
                self.send_volume(node, None).await?;
                while convergence.goes_on() {
                    self.send_volume(node, None).await?;
                }
            }
            Job::FinalCopy(_, node, seal) => self.send_volume(node, Some(*seal)).await?,
            Job::Standby(_, node) => {
                let (pinned, replica, seal) = self.checkpoint().await?;
                let tree = checkpoint_dir(&pinned.volume).join("data");
                send(
                    context,
                    node,
                    &self.offer(Some(seal)),
                    tree,
                    (pinned, replica),
                    &self.control,
                    STALL_TIMEOUT,
                )
                .await?;
            }
            Job::Fill(id, origin) => self.fill(*id, origin).await?,
            Job::Backup(order) => return self.back_up(*order).await.map(Some),
        }
        Ok(None)
    }

    fn offer(&self, seal: Option<Seal>) -> Offer {
        Offer {
            volume: self.object.name_any(),
            id: self.job.task().1,
            epoch: self.placement.epoch,
            time: seal.map(|seal| seal.time),
        }
    }

    async fn pin(&self, object: &PersistentVolume) -> Result<Arc<Pinned>, Error> {
        self.context.volumes.open(object).await?;
        let (store, name) = (self.context.store.clone(), object.name_any());
        Ok(Arc::new(unblock(move || store.pin(&name)).await?))
    }

    fn source<'a>(&'a self, pinned: &'a Arc<Pinned>, placement: &'a Placement) -> Source<'a> {
        Source {
            context: &self.context,
            pinned,
            placement,
            control: &self.control,
            pause: &self.pause,
        }
    }

    async fn send_volume(&self, node: &str, seal: Option<Seal>) -> Result<(), Error> {
        let (pinned, offer) = (self.pin(&self.object).await?, self.offer(seal));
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
        let (volume, is_final) = (offer.volume, seal.is_some());
        info!(volume, node, is_final, bytes = sent.changed_bytes, skipped = ?sent.skipped, "copied a moving volume");
        Ok(())
    }

    async fn checkpoint(&self) -> Result<(Arc<Pinned>, Replica, Seal), Error> {
        let pinned = self.pin(&self.object).await?;
        let dir = checkpoint_dir(&pinned.volume);
        let captured = self.source(&pinned, &self.placement).capture(dir.clone()).await;
        if matches!(&captured, Err(Error::Mirror(error)) if error.is_out_of_space()) {
            // Half a checkpoint would keep the disk full.
            unblock(move || Replica::open(&dir)?.discard_unlabelled())
                .await
                .ok();
        }
        let (replica, seal) = captured?;
        Ok((pinned, replica, seal))
    }

    async fn back_up(&self, order: Id) -> Result<Backup, Error> {
        let (pinned, _replica, Seal { time, .. }) = self.checkpoint().await?;
        let (node, tree) = (&self.context.node, checkpoint_dir(&pinned.volume).join("data"));
        let keep = &self.placement.settings.backup_keep;
        let saved = skiff_volume_backup::back_up(
            node,
            &pinned.volume.name,
            &tree,
            time,
            keep,
            context::rate_share(node),
        )
        .await?;
        Ok(Backup {
            order,
            snapshot: saved.snapshot,
            time,
            added_bytes: saved.added_bytes,
        })
    }

    async fn fill(&self, id: Id, origin: &Origin) -> Result<(), Error> {
        let (store, name, info) = (
            self.context.store.clone(),
            self.object.name_any(),
            skiff_volume::info(&self.object),
        );
        let (staging, store, name) =
            unblock(move || store.stage(&name).map(|staging| (staging, store, name))).await?;
        let filled = match origin {
            Origin::Volume(source) => self.clone_volume(source, &staging).await,
            Origin::Backup { backup, .. } => {
                let (node, data) = (&self.context.node, staging.data());
                let restore = skiff_volume_backup::restore(
                    node,
                    &name,
                    backup.as_deref(),
                    &data,
                    context::rate_share(node),
                );
                let epoch = self.placement.epoch;
                tokio::select! {
                    restored = restore => restored.map(|time| Seal { epoch, time }).map_err(Error::from),
                    error = self.shortage(&staging) => Err(error),
                }
            }
        };
        // A pass that outlasted its pause may still run.
        self.control.cancel();
        unblock(move || {
            let installed = filled
                .and_then(|seal| Ok(store.install_staged(&staging, &name, &info, Installed { id, seal })?));
            // If this fails, the next attempt or the deletion of the volume removes it.
            skiff_sys::tree::remove(&staging.dir).ok();
            installed
        })
        .await
    }

    /// Resolves when a restore, which runs in another process, has left as little space as a copy may.
    async fn shortage(&self, staging: &Staging) -> Error {
        loop {
            let (dir, floor) = (staging.dir.clone(), (self.context.floor)());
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
        let (mut placement, own) = (status.placement, &self.placement.settings);
        let namespace =
            |volume: &PersistentVolume| volume.spec.as_ref()?.claim_ref.as_ref()?.namespace.clone();
        if namespace(&object).is_none_or(|source| Some(source) != namespace(&self.object)) {
            return Err(Error::SourceRebound);
        }
        if placement.fill.is_some() {
            return Err(Error::SourceBusy);
        }
        if own.quiesce != Quiesce::default() {
            placement.settings.quiesce = own.quiesce;
        }
        placement.settings.max_pause_millis = own.max_pause_millis.or(placement.settings.max_pause_millis);
        let pinned = self.pin(&object).await?;
        Ok(self
            .source(&pinned, &placement)
            .capture(staging.dir.clone())
            .await?
            .1)
    }
}
