//! Sends the archive of a volume to `skiff backup` or `skiff volume export`, with the files of one instant.
//!
//! The files are captured as a checkpoint is, so the pods pause only briefly, however slow the reader is. A
//! tenant can prevent that copy, for example with a very long path, and must not prevent a backup of the
//! cluster. So the archive is then read from the volume itself, during a pause of the same limit, and the
//! last frame says whether that was enough.

pub(crate) mod serve;

use std::{
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::Stream;
use skiff_mirror::Replica;
use skiff_protocol::volume::{
    Id, PLACEMENT, Placement, decode,
    export::{Frame, MAX_PAYLOAD_BYTES},
};
use skiff_support::{Backoff, absence};
use skiff_sys::tree;
use skiff_volume::{
    local::{Export, Owner, Store, StoreError, VolumePin},
    unblock,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tracing::{Instrument as _, info_span};

use crate::{
    checkpoint::{Capture, Capturer},
    context::{CancelOnDrop, Context},
    disk::log_failed_removal,
    error::{Error, shortened},
    stream::Pacer,
};

/// The start of the name of a copy, in the directory of its volume.
const PREFIX: &str = "export-";
const QUEUED_FRAMES: usize = 4;
/// The longest silence. The empty frame after it also finds out whether the reader is gone.
const HEARTBEAT_PERIOD: Duration = Duration::from_secs(1);
const CAPTURE_ATTEMPTS: u32 = 3;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(4);
const RELEASE_POLL: Duration = Duration::from_millis(25);

/// Starts an export, and returns its encoded frames. Dropping them ends the export, and resumes the pods.
fn start(context: &Arc<Context>, name: String, pacer: Arc<Pacer>) -> impl Stream<Item = Vec<u8>> + use<> {
    let (frames, queue) = mpsc::channel(QUEUED_FRAMES);
    let span = info_span!("volume_export", volume = name);
    let context = Arc::clone(context);
    let task = async move {
        let store = context.store.clone();
        let pinned = unblock(move || match store.describe_files(&name)? {
            Some(_) => store.pin(&name),
            None => Err(StoreError::Missing(name)),
        });
        let last = match pinned.await {
            Ok(pinned) => {
                let exporter = Exporter {
                    context,
                    pinned: Arc::new(pinned),
                    out: DataWriter {
                        frames: frames.clone(),
                        pacer,
                    },
                };
                exporter.run().await
            }
            Err(StoreError::Missing(_)) => Ok(Frame::Missing),
            Err(error) => Err(error.into()),
        };
        let last = last.unwrap_or_else(|error| Frame::Failed(shortened(&error)));
        // A reader that has left needs no answer.
        let _ = frames.send(last).await;
    };
    tokio::spawn(task.instrument(span));
    futures::stream::unfold(queue, |mut queue| async {
        let frame = match timeout(HEARTBEAT_PERIOD, queue.recv()).await {
            Ok(received) => received?,
            Err(_) => Frame::Data(Vec::new()),
        };
        Some((frame.encode(), queue))
    })
}

struct Exporter {
    context: Arc<Context>,
    pinned: Arc<VolumePin>,
    out: DataWriter,
}

impl Exporter {
    /// Sends the archive, and returns the last frame.
    async fn run(&self) -> Result<Frame, Error> {
        let placement = match self.placement().await {
            Ok(placement) if !placement.is_snapshot => placement,
            // Pods cannot write to a snapshot.
            Ok(_) => return self.send(self.in_place().await).await,
            Err(cause) => return self.send_in_place(None, cause).await,
        };
        let dir = self
            .pinned
            .volume
            .dir()
            .join(format!("{PREFIX}{}", Id(rand::random())));
        let captured = tokio::select! {
            captured = self.capture(&placement, &dir) => captured,
            () = self.out.frames.closed() => Err(Error::Abandoned),
        };
        let sent = match captured {
            Ok((_replica, export)) => Ok(self.send(export).await),
            Err(cause) => Err(cause),
        };
        await_release(&dir).await;
        log_failed_removal(unblock(move || tree::remove(dir)).await);
        match sent {
            Ok(sent) => sent,
            Err(Error::Abandoned) => Err(Error::Abandoned),
            // Another pause would fail in the same way.
            Err(cause @ (Error::Quiesce(_) | Error::PauseExceeded(_))) => {
                self.send_in_place(None, cause).await
            }
            Err(cause) => self.send_in_place(Some(&placement), cause).await,
        }
    }

    /// Returns the placement of a volume that is provably this node's. No other directory is written to.
    async fn placement(&self) -> Result<Placement, Error> {
        let object = self.context.volumes.last_seen(&self.pinned.volume.name);
        let store = self.context.store.clone();
        let volume = self.pinned.volume.clone();
        match (object, unblock(move || store.owner(&volume)).await?) {
            (Some(object), Owner::ThisNode) => {
                let annotations = object.metadata.annotations.unwrap_or_default();
                Ok(decode(&annotations, PLACEMENT)?.unwrap_or_default())
            }
            _ => Err(Error::Unassigned),
        }
    }

    /// Copies the volume to `dir`. The replica keeps the next agent from removing that copy.
    async fn capture(&self, placement: &Placement, dir: &Path) -> Result<(Replica, Export), Error> {
        let mut backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY);
        loop {
            let cancel = CancelOnDrop(self.context.control());
            let capturer = Capturer {
                context: &self.context,
                control: &cancel.0,
                results: &Default::default(),
            };
            let captured = capturer.capture(&self.pinned, placement, dir.into(), Capture::Export);
            let error = match captured.await {
                Ok((replica, label)) => {
                    let left_out = capturer.results.lock().left_out.take().flatten();
                    if let Some(path) = left_out {
                        self.warn(format!("{path} is a mount point and was left out"))
                            .await?;
                    }
                    let export = Export {
                        name: self.pinned.volume.name.clone(),
                        dir: dir.join("data"),
                        lineage: label.lineage,
                    };
                    return Ok((replica, export));
                }
                Err(error) => error,
            };
            cancel.0.cancel();
            // The next attempt keeps what this one has copied, so its pause may be shorter.
            let may_succeed = !error.is_permanent() || matches!(error, Error::PauseExceeded(_));
            if !may_succeed || backoff.failures() + 1 >= CAPTURE_ATTEMPTS {
                return Err(error);
            }
            sleep(backoff.next_delay()).await;
            await_release(dir).await;
        }
    }

    async fn in_place(&self) -> Export {
        let store = self.context.store.clone();
        let volume = self.pinned.volume.clone();
        unblock(move || store.export_in_place(&volume)).await
    }

    /// Sends the volume's own files, because `cause` has prevented a copy. With a placement, the pods are
    /// paused for as long as its settings allow.
    async fn send_in_place(&self, placement: Option<&Placement>, cause: Error) -> Result<Frame, Error> {
        let Context {
            store, volumes, pods, ..
        } = &*self.context;
        let volume = self.pinned.volume.clone();
        let holds = volumes.lock_holds(&volume.name).await;
        let writers = unblock({
            let store = store.clone();
            let name = volume.name.clone();
            move || store.holders(&name)
        })
        .await?;
        let export = self.in_place().await;
        let mut sending = pin!(self.send(export.clone()));
        let mut sent = None;
        let mut was_paused = false;
        if let Some(Placement { settings, .. }) = placement
            && !writers.is_empty()
            && let Ok(paused) = pods
                .quiesce(&writers, settings.quiesce, settings.max_pause())
                .await
        {
            sent = timeout(settings.max_pause(), &mut sending).await.ok();
            was_paused = paused.resume().await.is_ok() && sent.is_some();
        }
        drop(holds);
        let last = match sent {
            Some(sent) => sent?,
            None => sending.await?,
        };
        let store = store.clone();
        let was_used = move || store.was_used_since(&volume, &export);
        if was_paused || (writers.is_empty() && !unblock(was_used).await) {
            return Ok(last);
        }
        Ok(Frame::Inconsistent(shortened(&cause)))
    }

    /// Sends an archive, and returns its last frame if no pod has written meanwhile.
    async fn send(&self, export: Export) -> Result<Frame, Error> {
        let out = BufWriter::with_capacity(MAX_PAYLOAD_BYTES, self.out.clone());
        let written = unblock(move || export.write_entries(out)).await?;
        for warning in written.warnings {
            self.warn(warning).await?;
        }
        Ok(if written.is_complete {
            Frame::Complete
        } else {
            Frame::Incomplete
        })
    }

    async fn warn(&self, text: String) -> Result<(), Error> {
        let sent = self.out.frames.send(Frame::Warning(text)).await;
        sent.map_err(|_| Error::Abandoned)
    }
}

/// Turns the bytes of an archive into frames. It blocks.
#[derive(Clone)]
struct DataWriter {
    frames: mpsc::Sender<Frame>,
    pacer: Arc<Pacer>,
}

impl Write for DataWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.pacer.wait(bytes.len().min(MAX_PAYLOAD_BYTES));
        match futures::executor::block_on(self.frames.send(Frame::Data(bytes[..length].into()))) {
            Ok(()) => Ok(length),
            Err(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_held(copy: &Path) -> bool {
    matches!(Replica::open(copy), Err(skiff_mirror::Error::Busy))
}

/// Waits until a cancelled pass has let go of a copy.
async fn await_release(copy: &Path) {
    loop {
        let copy = PathBuf::from(copy);
        if !unblock(move || is_held(&copy)).await {
            return;
        }
        sleep(RELEASE_POLL).await;
    }
}

/// Removes the copies that a killed agent has left. A draining agent still holds its own. Blocks.
fn remove_leftovers(store: &Store) -> Result<(), StoreError> {
    for volume in store.list()? {
        for path in absence::list(volume.dir()).map_err(StoreError::List)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with(PREFIX) && !is_held(&path) {
                log_failed_removal(tree::remove(&path));
            }
        }
    }
    Ok(())
}
