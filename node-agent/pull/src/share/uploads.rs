//! Blobs that clients are uploading. They do not survive a restart of the agent: the client starts the blob
//! again.

use std::{collections::HashMap, io, sync::Arc, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use skiff_image::{BlobWriter, ImageStore};
use skiff_tasks::shares::{Allowance, Charge};
use tokio::time::{Instant, sleep, timeout};

/// The limit on the uploads of all tenants. One tenant alone can have half of them.
const MAX_UPLOADS: usize = 256;
/// An upload is deleted after this long without a byte.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// An upload that a request has taken. Dropping it deletes its data.
pub struct Upload {
    pub writer: BlobWriter,
    charge: Charge,
}

impl Upload {
    /// Appends the body of a request.
    pub async fn append(mut self, body: Incoming) -> io::Result<Self> {
        let frames = body.into_data_stream().map_err(io::Error::other);
        let chunks = stream::try_unfold(frames, |mut frames| async move {
            let chunk = timeout(IDLE_TIMEOUT, frames.try_next()).await??;
            io::Result::Ok(chunk.map(|chunk| (chunk, frames)))
        });
        self.writer = self.writer.receive(chunks.boxed()).await?;
        Ok(self)
    }
}

pub struct Uploads {
    store: ImageStore,
    /// The uploads between two requests, by ID.
    idle: Arc<Mutex<IdleUploads>>,
    room: Allowance,
}

#[derive(Default)]
struct IdleUploads {
    uploads: HashMap<String, (Instant, Upload)>,
    is_expiring: bool,
}

impl Uploads {
    pub fn new(store: ImageStore) -> Self {
        Self {
            store,
            idle: Arc::default(),
            room: Allowance::new(MAX_UPLOADS),
        }
    }

    /// Starts an upload. A tenant that has used up its share loses its own idle uploads to make room, the
    /// oldest first.
    pub async fn start(&self, tenant: &str) -> io::Result<Upload> {
        loop {
            if let Some(charge) = self.room.take(tenant, 1) {
                let writer = self.store.on_disk(ImageStore::create_blob).await?;
                return Ok(Upload { writer, charge });
            }
            let evicted = self.take_oldest(tenant);
            let evicted =
                evicted.ok_or_else(|| io::Error::new(io::ErrorKind::ResourceBusy, "too many uploads"))?;
            self.store.on_disk(|_| drop(evicted)).await;
        }
    }

    fn take_oldest(&self, tenant: &str) -> Option<Upload> {
        let uploads = &mut self.idle.lock().uploads;
        let own = uploads
            .iter()
            .filter(|(_, (_, upload))| upload.charge.tenant() == tenant);
        let id = own.min_by_key(|(_, (since, _))| *since)?.0.clone();
        uploads.remove(&id).map(|(_, upload)| upload)
    }

    pub fn take(&self, id: &str) -> io::Result<Upload> {
        let upload = self.idle.lock().uploads.remove(id).map(|(_, upload)| upload);
        upload.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such upload"))
    }

    /// Keeps an upload for the next request, and returns its length.
    pub fn park(&self, id: &str, upload: Upload) -> u64 {
        let length = upload.writer.length();
        let mut idle = self.idle.lock();
        idle.uploads.insert(id.into(), (Instant::now(), upload));
        if !idle.is_expiring {
            idle.is_expiring = true;
            tokio::spawn(expire(self.store.clone(), self.idle.clone()));
        }
        length
    }
}

/// Deletes idle uploads, until none is left.
async fn expire(store: ImageStore, idle: Arc<Mutex<IdleUploads>>) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_flood_of_uploads_evicts_only_those_of_its_tenant() {
        let dir = tempfile::tempdir().unwrap();
        let config = skiff_image::Config {
            dir: dir.path().into(),
            ..Default::default()
        };
        let uploads = Uploads::new(ImageStore::open(config).unwrap());
        uploads.park("early", uploads.start("blue").await.unwrap());
        for number in 0..MAX_UPLOADS {
            uploads.park(&number.to_string(), uploads.start("red").await.unwrap());
        }
        uploads.park("late", uploads.start("blue").await.unwrap());
        let kept = ["early", "late", "0", "255"].map(|id| uploads.take(id).is_ok());
        assert_eq!(kept, [true, true, false, true]);
    }
}
