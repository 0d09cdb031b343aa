//! Follows the addresses of names outside the cluster.

use std::{
    collections::BTreeSet,
    net::{IpAddr, ToSocketAddrs as _},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skiff_support::backoff::jittered;
use skiff_tasks::shares::{Limiter, Limits};
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

/// The limits on concurrent lookups, each of which blocks a thread.
const LOOKUPS: Limits = Limits {
    total: 16,
    per_tenant: 4,
};
const REFRESH_DELAY: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long known addresses serve while lookups fail.
const MAX_STALENESS: Duration = Duration::from_secs(300);

/// A blocking lookup, which returns no address if it fails.
pub(super) type Resolver = Arc<dyn Fn(&str) -> BTreeSet<IpAddr> + Send + Sync>;

/// The addresses of a name. The pointer changes only when they do.
pub(super) type Answer = Arc<BTreeSet<IpAddr>>;

/// Resolves a name as any program on the node does.
pub(super) fn ask_system(host: &str) -> BTreeSet<IpAddr> {
    let found = (host, 0).to_socket_addrs();
    let found = found.inspect_err(|error| debug!(%error, host, "cannot resolve an ExternalName"));
    found.into_iter().flatten().map(|address| address.ip()).collect()
}

#[derive(Clone)]
pub(super) struct Lookups {
    resolver: Resolver,
    limiter: Limiter,
    /// Notified when an answer has changed.
    pub answered: Arc<Notify>,
}

/// A name that is looked up again and again, until this is dropped.
pub(super) struct Lookup {
    answer: Arc<Mutex<Option<Answer>>>,
    _task: AbortOnDropHandle<()>,
}

impl Lookup {
    /// Returns the addresses, or `None` until the first lookup has ended.
    pub fn answer(&self) -> Option<Answer> {
        self.answer.lock().clone()
    }
}

impl Lookups {
    pub fn new(resolver: Resolver) -> Self {
        Self {
            resolver,
            limiter: Limiter::new(LOOKUPS),
            answered: Arc::default(),
        }
    }

    pub fn start(&self, namespace: &str, host: &str) -> Lookup {
        let answer = Arc::default();
        let following = self
            .clone()
            .follow(namespace.to_owned(), host.to_owned(), Arc::clone(&answer));
        Lookup {
            answer,
            _task: AbortOnDropHandle::new(tokio::spawn(following)),
        }
    }

    async fn follow(self, namespace: String, host: String, answer: Arc<Mutex<Option<Answer>>>) {
        let mut kept_until = Instant::now();
        loop {
            let permit = self.limiter.acquire(&namespace).await;
            let resolver = Arc::clone(&self.resolver);
            let host = host.clone();
            let lookup = spawn_blocking(move || {
                // The thread holds the permit, because it outlives an aborted task.
                let _permit = permit;
                resolver(&host)
            });
            // A lookup that has panicked counts as failed.
            let found = lookup.await.unwrap_or_default();
            let has_failed = found.is_empty();
            if !has_failed {
                kept_until = Instant::now() + MAX_STALENESS;
            }
            let is_new = answer.lock().as_deref() != Some(&found);
            if is_new && (!has_failed || kept_until <= Instant::now()) {
                *answer.lock() = Some(Arc::new(found));
                self.answered.notify_one();
            }
            sleep(jittered(if has_failed { RETRY_DELAY } else { REFRESH_DELAY })).await;
        }
    }
}
