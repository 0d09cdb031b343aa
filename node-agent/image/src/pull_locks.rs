//! Lets concurrent pulls do their common work once, without letting one namespace's source hold up another
//! namespace.
//!
//! A registry may send as slowly as its owner likes. So a pull waits without a limit only for its own
//! namespace, or for a download from the very source that it would use itself. It waits briefly for any other
//! pull, and then does the work too.

use std::{fs::File, path::PathBuf, sync::Arc, time::Duration};

use skiff_tasks::shares::Limits;
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use crate::{ImageStore, locks::Purpose, manifest::sha256};

/// The limits on concurrent pulls. Each pull has threads, buffers and connections for a few layers.
pub(crate) const PULLS: Limits = Limits {
    total: 32,
    per_tenant: 16,
};
/// How long a pull waits for other namespaces: once for its manifest, and once for all its layers.
pub(crate) const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a pull waits for another process that fetches the same layer, and may be stopped.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(120);
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl ImageStore {
    /// Returns a handle whose pulls count against the share of a namespace.
    #[must_use]
    pub fn for_namespace(&self, namespace: &str) -> Self {
        Self {
            namespace: namespace.into(),
            ..self.clone()
        }
    }

    /// Waits until a pull of `reference` may begin. The pull holds the result to its end.
    pub(crate) async fn lock_pull(&self, reference: &str) -> impl Send + use<> {
        // This lock comes first, so that many pods with one image take one slot.
        let own = self.lock(&format!("{reference} for {}", self.namespace)).await;
        let slot = self.inner.pulls.acquire(&self.namespace).await;
        let first = timeout(self.inner.neighbour_timeout, self.lock(reference)).await;
        (own, slot, first.ok())
    }

    /// Waits until a layer may be fetched from `source`. Downloads of other namespaces from other sources
    /// count until `deadline`.
    pub(crate) async fn lock_layer(
        &self,
        diff_id: &str,
        source: &str,
        deadline: Instant,
    ) -> impl Send + use<> {
        let process_deadline = Instant::now() + PROCESS_TIMEOUT;
        let trusted_lock = |key: String| async move {
            let name = sha256(key.as_bytes());
            (
                self.lock(&key).await,
                self.lock_in_file(name.into(), process_deadline).await,
            )
        };
        // In this order, the holder of a source's lock never waits for the other pulls of its namespace.
        let own = trusted_lock(format!("{diff_id} for {}", self.namespace)).await;
        // The holder of the source's lock may wait for a decoder, however, for as long as its namespace
        // likes.
        let holder_is_queued = async {
            sleep_until(deadline).await;
            self.inner.decoders.queued(diff_id).await;
        };
        let source_lock = tokio::select! {
            lock = trusted_lock(format!("{diff_id} from {source}")) => Some(lock),
            () = holder_is_queued => None,
        };
        let first = timeout_at(deadline, self.lock(diff_id)).await;
        let in_file = self.lock_in_file(self.layer_dir(diff_id), deadline).await;
        (own, source_lock, first.ok(), in_file)
    }

    /// Takes a lock of this process.
    pub(crate) async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut busy = self.inner.busy.lock();
            busy.retain(|_, lock| Arc::strong_count(lock) > 1);
            busy.entry(key.to_owned()).or_default().clone()
        };
        lock.lock_owned().await
    }

    /// Takes a lock of all processes that share the store. Returns `None` if another still has it at
    /// `deadline`.
    async fn lock_in_file(&self, name: PathBuf, deadline: Instant) -> Option<File> {
        loop {
            let names = [name.clone()];
            match self
                .on_disk(move |store| store.inner.locks.try_exclusive(&names, Purpose::Fetch))
                .await
            {
                Ok(None) if Instant::now() < deadline => sleep(PROCESS_POLL_INTERVAL).await,
                // The lock only saves a second download, so the pull goes on after an error.
                lock => return lock.ok().flatten(),
            }
        }
    }
}
