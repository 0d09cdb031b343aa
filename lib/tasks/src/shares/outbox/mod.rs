//! A queue of writes to a server, such as Events, that loses none while the server takes them.
//!
//! Queueing never waits. Instead, work that causes writes in bulk first asks [`Outbox::reserve`] for room,
//! and so goes no faster than they are done. It waits only for its own tenant, and only while the server
//! stores that tenant's items.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{
        Notify,
        oneshot::{self, error::TryRecvError},
    },
    time::{Instant, sleep, timeout_at},
};

use crate::shares::{Backlog, Limits};

/// The most items that wait. Beyond it, the tenant with the most loses one.
const CAPACITY: usize = 4096;
/// The writes under way. A tenant whose writes hang leaves half of them to the others.
const WRITERS: Limits = Limits {
    total: 32,
    per_tenant: 16,
};
/// When none of a tenant's items has been stored for this long, its work no longer waits for them.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write is repeated while the server is away or overloaded.
const RETRY_PERIOD: Duration = Duration::from_secs(120);

/// The reason why an attempt to write an item has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFailure {
    /// Another attempt would fail too.
    Refused,
    /// The server is away or overloaded.
    Unavailable,
}

/// An item of an [`Outbox`].
pub trait Outgoing: Send + Sync {
    /// Makes one attempt to store the item. Repeating it must be harmless.
    fn write(&self) -> impl Future<Output = Result<(), WriteFailure>> + Send;

    /// Returns the pause before the next attempt, when this many earlier pauses have not helped.
    fn retry_delay(retries: u32) -> Duration;
}

/// The reason why an item was dropped.
#[derive(Clone, Copy, Debug)]
enum Loss {
    QueueFull,
    Refused,
    Unavailable,
}

/// The counts of dropped items.
#[derive(Debug, Default)]
pub struct Losses([AtomicU64; 3]);

impl Losses {
    /// Returns each value of a metric's label `reason`, with its count.
    pub fn counts(&self) -> [(&'static str, u64); 3] {
        [
            ("queue_full", Loss::QueueFull),
            ("refused", Loss::Refused),
            ("unavailable", Loss::Unavailable),
        ]
        .map(|(label, loss)| (label, self.0[loss as usize].load(Ordering::Relaxed)))
    }
}

/// Queues and writes the items of all tenants.
#[derive(Debug)]
pub struct Outbox<T> {
    backlog: Backlog<Queued<T>>,
    ledger: Arc<Ledger>,
}

#[derive(Debug)]
struct Queued<T> {
    key: u64,
    item: T,
    entry: Entry,
}

impl<T: Outgoing> Outbox<T> {
    /// Creates an empty queue. [`Self::reserve`] waits while a tenant has `max_lag` items to write.
    pub fn new(max_lag: usize, losses: Arc<Losses>) -> Self {
        Self {
            backlog: Backlog::new(CAPACITY, WRITERS),
            ledger: Arc::new(Ledger {
                max_lag,
                losses,
                accounts: Mutex::default(),
            }),
        }
    }

    /// Queues an item, and never waits. Items with the same `key` are written one at a time, in their order.
    pub fn push(&self, tenant: &str, key: u64, item: T) {
        let entry = self.ledger.enter(tenant);
        if let Some(mut shed) = self.backlog.push(tenant, Queued { key, item, entry }) {
            shed.entry.outcome = Err(Loss::QueueFull);
        }
    }

    /// Waits until a tenant may queue more items, and holds room for `count` of them. Cancel-safe.
    ///
    /// A tenant with only a few unwritten items and reservations never waits. Nor does one whose items the
    /// server has not stored for ten seconds.
    pub async fn reserve(&self, tenant: &str, count: usize) -> Reservation {
        loop {
            let (room, deadline) = {
                let mut accounts = self.ledger.accounts.lock();
                let limit = self.ledger.limit(&accounts);
                let account = accounts.by_tenant.get(tenant);
                match account.filter(|account| account.held() >= limit && !account.is_stalled()) {
                    Some(account) => (Arc::clone(&account.room).notified_owned(), account.stalls_at()),
                    None => {
                        accounts.add(tenant, count).reserved += count;
                        return Reservation {
                            ledger: Arc::clone(&self.ledger),
                            tenant: tenant.into(),
                            count,
                        };
                    }
                }
            };
            // Either outcome leads to another look at the account.
            let _ = timeout_at(deadline, room).await;
        }
    }

    /// Writes items until the future is dropped. Call it once.
    pub async fn run(&self) {
        // For each key with a write under way, a channel that closes when its latest write has ended.
        let latest = Mutex::new(HashMap::<u64, oneshot::Receiver<()>>::new());
        let write = |mut queued: Queued<T>| {
            let (running, ended) = oneshot::channel();
            let mut latest = latest.lock();
            latest.retain(|_, ended| ended.try_recv() == Err(TryRecvError::Empty));
            let previous = latest.insert(queued.key, ended);
            async move {
                if let Some(previous) = previous {
                    let _ = previous.await;
                }
                queued.entry.outcome = deliver(&queued.item).await;
                drop((queued, running));
            }
        };
        self.backlog.run(write).await;
    }
}

/// Writes an item, and repeats that while the failure may pass.
async fn deliver<T: Outgoing>(item: &T) -> Result<(), Loss> {
    let deadline = Instant::now() + RETRY_PERIOD;
    let mut retries = 0;
    loop {
        match item.write().await {
            Ok(()) => return Ok(()),
            Err(WriteFailure::Refused) => return Err(Loss::Refused),
            Err(WriteFailure::Unavailable) if Instant::now() >= deadline => return Err(Loss::Unavailable),
            Err(WriteFailure::Unavailable) => sleep(T::retry_delay(retries)).await,
        }
        retries += 1;
    }
}

/// Counts the unwritten items and the reservations of each tenant.
#[derive(Debug)]
struct Ledger {
    max_lag: usize,
    losses: Arc<Losses>,
    accounts: Mutex<Accounts>,
}

#[derive(Debug, Default)]
struct Accounts {
    /// The accounts that hold anything.
    by_tenant: HashMap<Box<str>, Account>,
    /// The sum of what they hold.
    total: usize,
}

#[derive(Debug)]
struct Account {
    /// The items that wait or are being written.
    unwritten: usize,
    reserved: usize,
    /// When an item was last stored, or when `unwritten` last rose from zero.
    progress: Instant,
    /// Is notified when the account falls below its limit.
    room: Arc<Notify>,
}

impl Account {
    fn held(&self) -> usize {
        self.unwritten + self.reserved
    }

    /// Returns the earliest time at which the account can be stalled.
    fn stalls_at(&self) -> Instant {
        match self.unwritten {
            0 => Instant::now() + STALL_TIMEOUT,
            _ => self.progress + STALL_TIMEOUT,
        }
    }

    fn is_stalled(&self) -> bool {
        self.stalls_at() <= Instant::now()
    }
}

impl Accounts {
    /// Adds `count` to the total, and returns the account that the caller must add it to.
    fn add(&mut self, tenant: &str, count: usize) -> &mut Account {
        self.total += count;
        let account = self.by_tenant.entry(tenant.into());
        account.or_insert_with(|| Account {
            unwritten: 0,
            reserved: 0,
            progress: Instant::now(),
            room: Arc::default(),
        })
    }
}

impl Ledger {
    /// Returns the amount at which an account waits. No account takes more than is free, so that several
    /// tenants together do not fill the queue either. Each may have as many items as it can write at once, so
    /// that another tenant's flood does not make it wait for every write.
    fn limit(&self, accounts: &Accounts) -> usize {
        let free = CAPACITY.saturating_sub(accounts.total);
        free.max(WRITERS.per_tenant).min(self.max_lag)
    }

    fn enter(self: &Arc<Self>, tenant: &str) -> Entry {
        let mut accounts = self.accounts.lock();
        let account = accounts.add(tenant, 1);
        if account.unwritten == 0 {
            account.progress = Instant::now();
        }
        account.unwritten += 1;
        Entry {
            ledger: Arc::clone(self),
            tenant: tenant.into(),
            // This outcome stands if the writer stops first.
            outcome: Err(Loss::Unavailable),
        }
    }

    /// Takes `count` from the total. `subtract` must take it from the account.
    fn release(&self, tenant: &str, count: usize, subtract: impl FnOnce(&mut Account)) {
        let mut accounts = self.accounts.lock();
        accounts.total -= count;
        let limit = self.limit(&accounts);
        // Only an empty reservation can outlast its account.
        let Some(account) = accounts.by_tenant.get_mut(tenant) else {
            return;
        };
        subtract(account);
        if account.held() < limit {
            account.room.notify_waiters();
        }
        if account.held() == 0 {
            accounts.by_tenant.remove(tenant);
        }
    }
}

/// An unwritten item in the [`Ledger`]. Dropping it books its outcome, so no loss goes uncounted.
#[derive(Debug)]
struct Entry {
    ledger: Arc<Ledger>,
    tenant: Box<str>,
    outcome: Result<(), Loss>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Err(loss) = self.outcome {
            self.ledger.losses.0[loss as usize].fetch_add(1, Ordering::Relaxed);
        }
        self.ledger.release(&self.tenant, 1, |account| {
            account.unwritten -= 1;
            if self.outcome.is_ok() {
                account.progress = Instant::now();
            }
        });
    }
}

/// Room for items that are about to be queued. Drop it once they are.
#[derive(Debug)]
pub struct Reservation {
    ledger: Arc<Ledger>,
    tenant: Box<str>,
    count: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let subtract = |account: &mut Account| account.reserved -= self.count;
        self.ledger.release(&self.tenant, self.count, subtract);
    }
}

#[cfg(test)]
mod tests;
