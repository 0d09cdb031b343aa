//! Copies a volume on its own node, as it is at one instant: first while its pods run, then the rest while
//! they are paused.
//!
//! No new pod mounts the volume during the pause. Standby updates and backups read the copy in the volume's
//! `checkpoint/`, which is removed when the volume has neither a standby copy nor a backup repository. A
//! snapshot, clone or export is made in the same way, in a directory of its own.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use parking_lot::Mutex;
use skiff_mirror::{Control, Pass, Replica};
use skiff_protocol::volume::{Placement, Seal, encode};
use skiff_volume::{
    local::{Label, VolumePin},
    unblock,
};
use tokio::time::timeout;

use crate::{context::Context, error::Error, results::Results};

/// Decides how many passes run before the writers stop: until one is short, or no longer much shorter than
/// the last.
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
    pub fn needs_another_pass(&mut self) -> bool {
        let took = std::mem::replace(&mut self.began, Instant::now()).elapsed();
        if took <= Self::SHORT {
            return false;
        }
        let last = std::mem::replace(&mut self.last, took);
        took < last / 2
    }
}

/// The purpose of a copy.
pub(crate) enum Capture {
    Checkpoint,
    Clone,
    Export,
}

/// Makes one copy.
pub(crate) struct Capturer<'a> {
    pub context: &'a Context,
    pub control: &'a Arc<Control>,
    /// Gets the length of the pause and the mount point that was left out, also if the copy fails.
    pub results: &'a Mutex<Results>,
}

impl Capturer<'_> {
    /// Copies the volume `pinned` to the replica in `dir`, and seals it. A clone gets no lineage, because it
    /// is another volume.
    pub async fn capture(
        &self,
        pinned: &Arc<VolumePin>,
        placement: &Placement,
        dir: PathBuf,
        capture: Capture,
    ) -> Result<(Replica, Label), Error> {
        let pods = &self.context.pods;
        let settings = &placement.settings;
        pods.can_quiesce(&self.writers(pinned, placement).await?, settings.quiesce)?;
        let mut replica = unblock(move || {
            std::fs::create_dir_all(&dir).map_err(Error::Checkpoint)?;
            Ok::<_, Error>(Replica::open(&dir)?)
        })
        .await?;
        let mut convergence = Convergence::start();
        loop {
            replica = self.pass(pinned, replica, Pass::Live).await?;
            if !convergence.needs_another_pass() {
                break;
            }
        }
        let holds = self.context.volumes.lock_holds(&pinned.volume.name).await;
        let writers = self.writers(pinned, placement).await?;
        let seal = Seal {
            epoch: placement.epoch,
            time: Timestamp::now(),
        };
        let mut replica = if writers.is_empty() {
            self.pass(pinned, replica, Pass::Still).await?
        } else {
            let limit = settings.max_pause();
            let asked = Instant::now();
            let paused = pods.quiesce(&writers, settings.quiesce, limit).await;
            if paused.is_err() {
                self.results.lock().pause = Some(asked.elapsed().min(limit));
            }
            let paused = paused?;
            let began = Instant::now();
            let copied = timeout(limit, self.pass(pinned, replica, Pass::Still)).await;
            let resumed = paused.resume().await;
            self.results.lock().pause = Some(*resumed.as_ref().unwrap_or(&began.elapsed()));
            match (copied, resumed) {
                // A permanent failure to resume, such as a pod that is still locked, takes precedence.
                (_, Err(error)) if error.is_permanent() => return Err(error.into()),
                (Err(_), _) => return Err(Error::PauseExceeded(limit)),
                (Ok(copied), resumed) => resumed.map(|_| copied)??,
            }
        };
        let store = self.context.store.clone();
        let pinned = Arc::clone(pinned);
        let lineage = match capture {
            Capture::Clone => None,
            // A new generation would make an unused volume diverge from a copy that continues it.
            Capture::Export if writers.is_empty() => unblock(move || pinned.volume.lineage()).await?,
            Capture::Checkpoint | Capture::Export => Some(unblock(move || store.fork(&pinned.volume)).await?),
        };
        drop(holds);
        let label = Label { seal, lineage };
        Ok(unblock(move || replica.seal(&encode(&label)).map(|()| (replica, label))).await?)
    }

    async fn writers(&self, pinned: &VolumePin, placement: &Placement) -> Result<Vec<String>, Error> {
        if placement.is_snapshot {
            return Ok(Vec::new());
        }
        let store = self.context.store.clone();
        let name = pinned.volume.name.clone();
        Ok(unblock(move || store.holders(&name)).await?)
    }

    async fn pass(
        &self,
        pinned: &Arc<VolumePin>,
        mut replica: Replica,
        pass: Pass,
    ) -> Result<Replica, Error> {
        let pinned = Arc::clone(pinned);
        let control = Arc::clone(self.control);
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
