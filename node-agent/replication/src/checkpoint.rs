//! Copies a volume on its own node, as it is at one instant: first while its pods run, then the rest while they are paused.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use parking_lot::Mutex;
use skiff_mirror::{Control, Pass, Replica};
use skiff_protocol::volume::{Placement, Seal, encode};
use skiff_volume::local::{Label, Pinned};
use tokio::time::timeout;

use crate::{
    context::{Context, unblock},
    error::Error,
    findings::Results,
};

/// Decides how many passes run before the writers stop: until one is short, or no longer much shorter than the last.
pub(crate) struct Convergence {
    began: Instant,
    last: Duration,
}

impl Convergence {
    const SHORT: Duration = Duration::from_millis(500);

    pub fn start() -> Self {
        Self {
            began: Instant::now(),
            last: Duration::MAX,
        }
    }

    /// Ends a pass, and returns whether another is worth its time.
    pub fn goes_on(&mut self) -> bool {
        let took = std::mem::replace(&mut self.began, Instant::now()).elapsed();
        if took <= Self::SHORT {
            return false;
        }
        let last = std::mem::replace(&mut self.last, took);
        took < last / 2
    }
}

/// The volume to copy.
pub(crate) struct Source<'a> {
    pub context: &'a Context,
    pub pinned: &'a Arc<Pinned>,
    pub placement: &'a Placement,
    pub control: &'a Arc<Control>,
    /// Receives the length of the pause, even of one that was too short, and any mount point that was left out.
    pub results: &'a Mutex<Results>,
}

/// The purpose of a copy.
pub(crate) enum Capture {
    Checkpoint,
    Clone,
}

impl Source<'_> {
    /// Updates and seals the replica in `dir`. A clone gets no lineage, because it is another volume.
    pub async fn capture(&self, dir: PathBuf, capture: Capture) -> Result<(Replica, Label), Error> {
        let (pods, settings) = (&self.context.pods, &self.placement.settings);
        pods.can_quiesce(&self.writers().await?, settings.quiesce)?;
        let mut replica = unblock(move || {
            std::fs::create_dir_all(&dir).map_err(Error::Checkpoint)?;
            Ok::<_, Error>(Replica::open(&dir)?)
        })
        .await?;
        let mut convergence = Convergence::start();
        loop {
            replica = self.pass(replica, Pass::Live).await?;
            if !convergence.goes_on() {
                break;
            }
        }
        let holds = self.context.volumes.lock_holds(&self.pinned.volume.name).await;
        let writers = self.writers().await?;
        let seal = Seal {
            epoch: self.placement.epoch,
            time: Timestamp::now(),
        };
        let mut replica = if writers.is_empty() {
            self.pass(replica, Pass::Still).await?
        } else {
            let limit = settings.max_pause();
            let asked = Instant::now();
            let paused = pods.quiesce(&writers, settings.quiesce, limit).await;
            if paused.is_err() {
                self.results.lock().pause = Some(asked.elapsed().min(limit));
            }
            let paused = paused?;
            let began = Instant::now();
            let copied = timeout(limit, self.pass(replica, Pass::Still)).await;
            let resumed = paused.resume().await;
            self.results.lock().pause = Some(*resumed.as_ref().unwrap_or(&began.elapsed()));
            match (copied, resumed) {
                // A permanent failure to resume, such as a pod that is still locked, takes precedence.
                (_, Err(error)) if error.is_permanent() => return Err(error.into()),
                (Err(_), _) => return Err(Error::PauseExceeded(limit)),
                (Ok(copied), resumed) => resumed.map(|_| copied)??,
            }
        };
        let (store, pinned) = (self.context.store.clone(), Arc::clone(self.pinned));
        let lineage = match capture {
            Capture::Clone => None,
            Capture::Checkpoint => Some(unblock(move || store.fork(&pinned.volume)).await?),
        };
        drop(holds);
        let label = Label { seal, lineage };
        Ok(unblock(move || replica.seal(&encode(&label)).map(|()| (replica, label))).await?)
    }

    async fn writers(&self) -> Result<Vec<String>, Error> {
        if self.placement.is_snapshot {
            return Ok(Vec::new());
        }
        let (store, name) = (self.context.store.clone(), self.pinned.volume.name.clone());
        Ok(unblock(move || store.holders(&name)).await?)
    }

    async fn pass(&self, mut replica: Replica, pass: Pass) -> Result<Replica, Error> {
        let (pinned, control) = (Arc::clone(self.pinned), Arc::clone(self.control));
        let copied = unblock(move || {
            replica
                .copy_from(&pinned.volume.path(), pass, &control)
                .map(|summary| (replica, summary))
        });
        let (replica, summary) = copied.await?;
        self.results.lock().left_out = Some(summary.mount_point);
        Ok(replica)
    }
}
