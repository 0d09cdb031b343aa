//! A bounded queue of work that may be lost, such as Events.

use std::sync::Arc;

use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::shares::{FairQueue, Limits};

/// A queue with one consumer, which serves tenants by the rule of [`FairQueue`]. A flood costs only its own
/// tenant's items.
#[derive(Debug)]
pub struct Backlog<T> {
    queue: Mutex<FairQueue<T>>,
    capacity: usize,
    pushed: Notify,
}

impl<T> Backlog<T> {
    /// Creates a queue in which at most `capacity` items wait.
    pub fn new(capacity: usize, limits: Limits) -> Self {
        Self {
            queue: Mutex::new(FairQueue::new(limits)),
            capacity,
            pushed: Notify::new(),
        }
    }

    /// Queues an item, and never waits. A full queue drops the newest item of the tenant that has the most,
    /// and returns that item.
    pub fn push(&self, tenant: &str, item: T) -> Option<T> {
        let mut queue = self.queue.lock();
        queue.push(tenant, item);
        self.pushed.notify_one();
        if queue.waiting() > self.capacity {
            return queue.shed();
        }
        None
    }

    /// Passes each item to `work`, until the future is dropped. Call it once.
    pub async fn run<F: Future<Output = ()>>(&self, work: impl Fn(T) -> F) {
        let mut running = FuturesUnordered::new();
        loop {
            while let Some((tenant, item)) = self.start() {
                let done = work(item);
                running.push(async move {
                    done.await;
                    tenant
                });
            }
            tokio::select! {
                Some(tenant) = running.next() => self.queue.lock().finish(&tenant),
                () = self.pushed.notified() => {}
            }
        }
    }

    fn start(&self) -> Option<(Arc<str>, T)> {
        self.queue.lock().start()
    }
}
