//! Reads the Secrets that Ingresses name, over a fixed number of connections.
//!
//! ```text
//! wanted names ───────────────────┐
//! the server's changes (signal) ──┴─► queue ─► at most four requests ─► loaded
//! ```

mod credentials;
mod loader;
mod queue;
mod signal;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use kube::Client;
use skiff_tasks::Tasks;
use tokio::{sync::watch, time::Instant};

pub(super) use self::credentials::Credentials;
use super::certificate::NamedCertificate;

/// The minimum interval between notifications. Each causes a translation, so Secrets that arrive one by one
/// are batched.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);

/// The suffix of the key of a Secret that is read as [`Credentials`]. No name contains it.
const CREDENTIALS: &str = "#credentials";

/// Returns the key under which to request the Secret `namespace/name` for an annotation.
pub(super) fn credentials_key(secret: String) -> String {
    secret + CREDENTIALS
}

/// The state of one Secret.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum SecretState {
    /// The Secret does not exist, or has another type.
    Missing,
    Valid(NamedCertificate),
    Credentials(Credentials),
    /// The Secret cannot be used. The certificate that it held before stays in service.
    Invalid {
        error: String,
        previous: Option<NamedCertificate>,
    },
}

impl SecretState {
    pub fn certificate(&self) -> Option<&NamedCertificate> {
        match self {
            Self::Missing | Self::Credentials(_) => None,
            Self::Valid(certificate) => Some(certificate),
            Self::Invalid { previous, .. } => previous.as_ref(),
        }
    }
}

/// The handle of the task that reads the Secrets. Dropping it ends the task.
pub(super) struct Secrets {
    wanted: watch::Sender<BTreeSet<String>>,
    loaded: watch::Receiver<BTreeMap<String, SecretState>>,
    next_batch: Instant,
}

impl Secrets {
    pub fn new(client: Client, tasks: &Tasks) -> Self {
        let wanted = watch::Sender::default();
        let (results, loaded) = watch::channel(BTreeMap::new());
        tasks.spawn(loader::run(client, wanted.subscribe(), results));
        Self {
            wanted,
            loaded,
            next_batch: Instant::now(),
        }
    }

    /// Replaces the set of Secrets to follow, each as `namespace/name`.
    pub fn request(&self, wanted: BTreeSet<String>) {
        self.wanted
            .send_if_modified(|known| std::mem::replace(known, wanted) != *known);
    }

    /// Returns the Secrets by `namespace/name`. An absent one has not been read yet. The loader waits while
    /// the result is held.
    pub fn loaded(&self) -> watch::Ref<'_, BTreeMap<String, SecretState>> {
        self.loaded.borrow()
    }

    /// Whether every requested Secret has been read.
    #[cfg(test)]
    pub fn is_complete(&self) -> bool {
        let wanted = self.wanted.borrow();
        let loaded = self.loaded();
        wanted.iter().all(|key| loaded.contains_key(key))
    }

    /// Returns when a Secret has been read or has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        tokio::time::sleep_until(self.next_batch).await;
        if self.loaded.changed().await.is_err() {
            return std::future::pending().await;
        }
        self.next_batch = Instant::now() + BATCH_INTERVAL;
    }
}
