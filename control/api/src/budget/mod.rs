//! Per-tenant budgets for the memory and connections that requests hold.
//!
//! Flow control bounds how many requests run. It does not bound their size, nor how long a client takes to
//! read a response. A tenant is a user, or all ServiceAccounts of one namespace, because a user who may edit
//! a namespace can create any number of those.
//!
//! A [`Reservation`] is granted while its pool is not full, so a pool holds at most its limit plus one
//! request, and no request is too large to run. The pools are separate, so that a large list on a slow link
//! delays no write and no watch.

pub(crate) mod parsed;
pub(crate) mod relayed;
pub(crate) mod unauthenticated;

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use skiff_auth::User;
use tokio::sync::{Notify, Semaphore};

use crate::status::Status;

/// Bytes in each memory pool of a tenant.
pub(crate) const POOL_BYTES: usize = 64 << 20;
/// The size below which a response is not counted. The limits on seats, streams and connections bound such
/// responses.
pub(crate) const SMALL: usize = 16 << 10;
/// The parsed size of YAML or protobuf is taken to be this multiple of its length.
const PARSED_PER_BYTE: usize = 32;
/// How long a request waits for a full pool: as long as for a seat.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The most requests that wait for one pool. Waiting requests may hold seats, which other tenants need.
const MAX_WAITING: usize = 32;

/// A resource with a limit per tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Pool {
    /// Bytes of request bodies in their parsed form.
    Requests,
    /// Bytes of the stored objects that writes have parsed.
    Objects,
    /// Bytes of lists and of the initial events of watches, until they are sent.
    Lists,
    /// Bytes of other buffered responses, until they are sent.
    Responses,
    /// Unsent bytes of watches, logs and proxied responses.
    Streams,
    /// Open connections.
    Connections,
}

impl Pool {
    fn refusal(self) -> Status {
        let what = match self {
            Self::Requests | Self::Objects => "large requests in progress",
            Self::Lists => "large lists in progress",
            Self::Responses => "unread responses",
            Self::Streams => "unread watches or streams",
            Self::Connections => "open connections",
        };
        let message = format!("this user or namespace has too many {what}; try again later");
        Status::new(429, "TooManyRequests", message).retry_after(1)
    }
}

/// Returns the name of a user's tenant. For a ServiceAccount, that is its user name up to the namespace.
pub(crate) fn tenant(user: &User) -> &str {
    let account = user.service_account();
    let shared = account.and_then(|(_, name)| user.name.strip_suffix(name));
    shared.unwrap_or(&user.name)
}

type Key = (Pool, String);

/// The pools that are in use on a server.
pub(crate) struct Budgets {
    accounts: Mutex<HashMap<Key, Weak<Account>>>,
    /// The number of full pools, so that an ordinary request looks nothing up.
    full: AtomicUsize,
    connections: usize,
}

impl Budgets {
    /// Allows each tenant `connections` connections.
    pub(crate) fn new(connections: usize) -> Arc<Self> {
        Arc::new(Self {
            accounts: Mutex::default(),
            full: AtomicUsize::new(0),
            connections,
        })
    }

    /// Returns the budget of a user. The administrator's is unlimited, as in flow control.
    pub(crate) fn for_user(self: &Arc<Self>, user: &Arc<User>) -> Budget {
        Budget((!user.is_in("system:masters")).then(|| (self.clone(), user.clone())))
    }
}

/// One tenant's use of one pool.
struct Account {
    budgets: Arc<Budgets>,
    key: Key,
    limit: usize,
    used: Mutex<usize>,
    has_room: Notify,
    waiting: Semaphore,
}

/// The effect of a change on a pool that is full.
#[derive(PartialEq)]
enum IfFull {
    Refuse,
    Apply,
}

impl Account {
    fn is_full(&self) -> bool {
        *self.used.lock() >= self.limit
    }

    /// Replaces `old` by `new` in the total. Returns whether it did.
    fn change(&self, old: usize, new: usize, if_full: IfFull) -> bool {
        let mut used = self.used.lock();
        let was_full = *used >= self.limit;
        if was_full && if_full == IfFull::Refuse {
            return false;
        }
        *used = *used - old + new;
        match (was_full, *used >= self.limit) {
            (false, true) => {
                self.budgets.full.fetch_add(1, Ordering::Relaxed);
            }
            (true, false) => {
                self.budgets.full.fetch_sub(1, Ordering::Relaxed);
                self.has_room.notify_waiters();
            }
            _ => {}
        }
        true
    }

    async fn acquire(&self, amount: usize) -> Result<(), Status> {
        if self.change(0, amount, IfFull::Refuse) {
            return Ok(());
        }
        let refusal = || self.key.0.refusal();
        let _waiting = self.waiting.try_acquire().map_err(|_| refusal())?;
        let granted = async {
            loop {
                let notified = self.has_room.notified();
                if self.change(0, amount, IfFull::Refuse) {
                    return;
                }
                notified.await;
            }
        };
        let waited = tokio::time::timeout(WAIT_TIMEOUT, granted).await;
        waited.map_err(|_| refusal())
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut accounts = self.budgets.accounts.lock();
        // A newer account of this tenant and pool may have taken the entry already.
        if accounts
            .get(&self.key)
            .is_some_and(|entry| entry.strong_count() == 0)
        {
            accounts.remove(&self.key);
        }
    }
}

/// The pools of one tenant. The default is unlimited.
#[derive(Clone, Default)]
pub(crate) struct Budget(Option<(Arc<Budgets>, Arc<User>)>);

impl Budget {
    pub(crate) fn is_unlimited(&self) -> bool {
        self.0.is_none()
    }

    /// Returns an empty reservation.
    pub(crate) fn reservation(&self, pool: Pool) -> Reservation {
        let account = self.0.as_ref().map(|(budgets, user)| {
            let key = (pool, tenant(user).to_owned());
            let mut accounts = budgets.accounts.lock();
            accounts.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let account = Arc::new(Account {
                    budgets: budgets.clone(),
                    key: key.clone(),
                    limit: match pool {
                        // Refusing a node's connection could cost its lease, and so the pods of all tenants.
                        Pool::Connections if user.node().is_some() => usize::MAX,
                        Pool::Connections => budgets.connections,
                        _ => POOL_BYTES,
                    },
                    used: Mutex::new(0),
                    has_room: Notify::new(),
                    waiting: Semaphore::new(MAX_WAITING),
                });
                accounts.insert(key, Arc::downgrade(&account));
                account
            })
        });
        Reservation { account, amount: 0 }
    }

    /// Waits for the memory that a write takes to parse `text`, which it then copies. Small texts are free.
    ///
    /// # Errors
    /// As [`Reservation::reserve`].
    pub(crate) async fn reserve_parsed(
        &self,
        pool: Pool,
        text: &[u8],
        is_json: bool,
    ) -> Result<Reservation, Status> {
        if self.is_unlimited() || text.len() < SMALL / 4 {
            return Ok(Reservation::default());
        }
        let size = if is_json {
            parsed::parsed_size(text)
        } else {
            text.len() * PARSED_PER_BYTE
        };
        let mut reservation = self.reservation(pool);
        Box::pin(reservation.reserve(2 * size)).await?;
        Ok(reservation)
    }

    /// Waits until a pool is not full.
    ///
    /// # Errors
    /// As [`Reservation::reserve`].
    pub(crate) async fn room(&self, pool: Pool) -> Result<(), Status> {
        match &self.0 {
            Some((budgets, _)) if budgets.full.load(Ordering::Relaxed) > 0 => {
                Box::pin(self.reservation(pool).reserve(0)).await
            }
            _ => Ok(()),
        }
    }
}

/// A part of a pool, which is given back on drop. The default reservation belongs to no pool.
#[derive(Default)]
pub(crate) struct Reservation {
    account: Option<Arc<Account>>,
    amount: usize,
}

impl Reservation {
    /// Sets the amount. An empty reservation first waits until the pool is not full; one that holds something
    /// never waits, so reservations cannot deadlock.
    ///
    /// # Errors
    /// 429 if it has waited too long, or too many wait.
    pub(crate) async fn reserve(&mut self, amount: usize) -> Result<(), Status> {
        match &self.account {
            Some(account) if self.amount == 0 => {
                account.acquire(amount).await?;
                self.amount = amount;
            }
            _ => self.set(amount),
        }
        Ok(())
    }

    /// Sets the amount unless the pool is full.
    ///
    /// # Errors
    /// 429 if the pool is full.
    pub(crate) fn try_reserve(&mut self, amount: usize) -> Result<(), Status> {
        if let Some(account) = &self.account
            && !account.change(self.amount, amount, IfFull::Refuse)
        {
            return Err(account.key.0.refusal());
        }
        self.amount = amount;
        Ok(())
    }

    /// Sets the amount, even if the pool is full.
    pub(crate) fn set(&mut self, amount: usize) {
        if let Some(account) = &self.account {
            account.change(self.amount, amount, IfFull::Apply);
        }
        self.amount = amount;
    }

    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    pub(crate) fn is_pool_full(&self) -> bool {
        self.account.as_ref().is_some_and(|account| account.is_full())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures::{FutureExt as _, future::join_all};

    use super::*;

    pub(crate) fn budget(budgets: &Arc<Budgets>, name: &str) -> Budget {
        budgets.for_user(&Arc::new(User::authenticated(name, &[])))
    }

    async fn reserved(budget: &Budget, pool: Pool, amount: usize) -> Result<Reservation, u16> {
        let mut reservation = budget.reservation(pool);
        let granted = reservation.reserve(amount).await;
        granted.map(|()| reservation).map_err(|status| status.code)
    }

    #[tokio::test(start_paused = true)]
    async fn the_service_accounts_of_a_namespace_share_a_pool_and_delay_no_other() {
        let budgets = Budgets::new(1);
        let [first, second, neighbour] = ["red:a", "red:b", "blue:a"]
            .map(|name| budget(&budgets, &format!("system:serviceaccount:{name}")));
        let oversized = reserved(&first, Pool::Lists, 3 * POOL_BYTES).await.unwrap();
        assert_eq!(reserved(&second, Pool::Lists, 1).await.err(), Some(429));
        assert!(second.room(Pool::Lists).await.is_err());
        assert!(second.room(Pool::Responses).await.is_ok());
        assert!(reserved(&neighbour, Pool::Lists, 1).await.is_ok());

        let mut waiting = Box::pin(reserved(&second, Pool::Lists, 1));
        assert!((&mut waiting).now_or_never().is_none());
        drop(oversized);
        assert!(waiting.await.is_ok());
        assert!(budgets.accounts.lock().is_empty());
        assert_eq!(budgets.full.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_few_requests_wait_for_a_full_pool() {
        let budgets = Budgets::new(1);
        let tenant = budget(&budgets, "tenant");
        let _full = reserved(&tenant, Pool::Requests, POOL_BYTES).await.unwrap();
        let start = tokio::time::Instant::now();
        let refused_at_once = join_all((0..MAX_WAITING + 5).map(async |_| {
            assert!(reserved(&tenant, Pool::Requests, 1).await.is_err());
            start.elapsed().is_zero()
        }));
        assert_eq!(
            refused_at_once.await.iter().filter(|at_once| **at_once).count(),
            5
        );
    }
}
