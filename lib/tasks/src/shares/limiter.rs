//! A semaphore with a share for each tenant.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::shares::{FairQueue, Limits, Ticket};

type Waiters = FairQueue<oneshot::Sender<()>>;

/// Grants permits by the rule of [`FairQueue`]. Clones share the permits.
#[derive(Clone, Debug)]
pub struct Limiter(pub(crate) Arc<Mutex<Waiters>>);

/// One slot of a [`Limiter`]. Dropping it frees the slot.
#[derive(Debug)]
#[must_use = "dropping a Permit frees its slot"]
pub struct Permit {
    limiter: Limiter,
    tenant: Box<str>,
    ticket: Ticket,
}

impl Limiter {
    /// Creates a limiter with all slots free.
    pub fn new(limits: Limits) -> Self {
        Self(Arc::new(Mutex::new(FairQueue::new(limits))))
    }

    /// Waits for a slot. A wait that is cancelled leaves nothing behind.
    pub async fn acquire(&self, tenant: &str) -> Permit {
        let (permit, granted) = self.enter(tenant);
        // The receive cannot fail: the sender is dropped unused only together with the permit.
        let _ = granted.await;
        permit
    }

    /// Takes a slot if the tenant can have one now.
    pub fn try_acquire(&self, tenant: &str) -> Option<Permit> {
        let (permit, mut granted) = self.enter(tenant);
        granted.try_recv().is_ok().then_some(permit)
    }

    /// Queues a request. The permit stands for its place in the queue until the receiver resolves.
    fn enter(&self, tenant: &str) -> (Permit, oneshot::Receiver<()>) {
        let (grant, granted) = oneshot::channel();
        let mut waiters = self.0.lock();
        let permit = Permit {
            ticket: waiters.push(tenant, grant),
            limiter: self.clone(),
            tenant: tenant.into(),
        };
        dispatch(&mut waiters);
        (permit, granted)
    }
}

fn dispatch(waiters: &mut Waiters) {
    while let Some((_, grant)) = waiters.start() {
        // A waiter that has just given up frees this slot when its permit is dropped.
        let _ = grant.send(());
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut waiters = self.limiter.0.lock();
        if waiters.cancel(&self.tenant, self.ticket).is_none() {
            waiters.finish(&self.tenant);
            dispatch(&mut waiters);
        }
    }
}
