//! Blobs that clients are uploading. They do not survive a restart of the agent: the client starts the blob again.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use skiff_image::{BlobWriter, ImageStore};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};

const MAX_UPLOADS: usize = 128;
/// An upload is deleted after this long without a byte.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The frames that are written in one blocking call.
const BATCH_FRAMES: usize = 16;

/// An upload that a request has taken. Dropping it deletes its data.
pub struct Upload {
    pub writer: BlobWriter,
    _permit: OwnedSemaphorePermit,
}

pub struct Uploads {
    store: ImageStore,
    /// The uploads between two requests, by ID.
    idle: Arc<Mutex<Idle>>,
    room: Arc<Semaphore>,
}

#[derive(Default)]
struct Idle {
    uploads: HashMap<String, (Instant, Upload)>,
    is_expiring: bool,
}

impl Uploads {
    pub fn new(store: ImageStore) -> Self {
        Self {
            store,
            idle: Arc::default(),
            room: Arc::new(Semaphore::new(MAX_UPLOADS)),
        }
    }

    /// Starts an upload, if need be in the place of the one that has been idle longest.
    pub async fn start(&self) -> io::Result<Upload> {
        let oldest = self
            .idle
            .lock()
            .uploads
            .iter()
            .min_by_key(|(_, (since, _))| *since)
            .map(|(id, _)| id.clone());
        let evicted = oldest
            .filter(|_| self.room.available_permits() == 0)
            .map(|id| self.take(&id));
        self.store.on_disk(|_| drop(evicted)).await;
        let permit = self.room.clone().try_acquire_owned();
        let _permit = permit.map_err(|_| io::Error::new(io::ErrorKind::ResourceBusy, "too many uploads"))?;
        Ok(Upload {
            writer: self.store.on_disk(ImageStore::create_blob).await?,
            _permit,
        })
    }

    pub fn take(&self, id: &str) -> io::Result<Upload> {
        let upload = self.idle.lock().uploads.remove(id).map(|(_, upload)| upload);
        upload.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such upload"))
    }

    /// Keeps an upload for the next request, and returns its length.
    pub fn park(&self, id: &str, upload: Upload) -> u64 {
        let (length, mut idle) = (upload.writer.length(), self.idle.lock());
        idle.uploads.insert(id.into(), (Instant::now(), upload));
        if !std::mem::replace(&mut idle.is_expiring, true) {
            tokio::spawn(expire(self.store.clone(), self.idle.clone()));
        }
        length
    }

    pub async fn append(&self, mut upload: Upload, body: Incoming) -> io::Result<Upload> {
        let mut batches = body
            .into_data_stream()
            .map_err(io::Error::other)
            .ready_chunks(BATCH_FRAMES);
        while let Some(batch) = timeout(IDLE_TIMEOUT, batches.next()).await? {
            let write = move |_: &ImageStore| {
                batch
                    .into_iter()
                    .try_for_each(|bytes| upload.writer.append(&bytes?))
                    .map(|()| upload)
            };
            upload = self.store.on_disk(write).await?;
        }
        Ok(upload)
    }
}

/// Deletes idle uploads, until none is left.
async fn expire(store: ImageStore, idle: Arc<Mutex<Idle>>) {
    loop {
        sleep(IDLE_TIMEOUT).await;
        let expired: Vec<_> = idle
            .lock()
            .uploads
            .extract_if(|_, (since, _)| since.elapsed() >= IDLE_TIMEOUT)
            .collect();
        store.on_disk(|_| drop(expired)).await;
        let mut idle = idle.lock();
        if idle.uploads.is_empty() {
            idle.is_expiring = false;
            return;
        }
    }
}
