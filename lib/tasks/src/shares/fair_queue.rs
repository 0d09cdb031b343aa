//! The fair queue that decides which tenant's work starts next.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
};

use crate::shares::Limits;

/// Identifies an item of [`FairQueue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

#[derive(Debug)]
struct Tenant<T> {
    name: Arc<str>,
    waiting: VecDeque<(Ticket, T)>,
    running: usize,
    /// The logical time at which the tenant began to wait, or was last served.
    since: u64,
}

impl<T> Tenant<T> {
    /// Returns the tenant's key in [`FairQueue::order`], if it has waiting items.
    fn rank(&self) -> Option<(usize, u64)> {
        (!self.waiting.is_empty()).then_some((self.running, self.since))
    }
}

/// A fair queue: the waiting items of all tenants, and the number of items that each tenant has running.
#[derive(Debug)]
pub struct FairQueue<T> {
    /// The limits, which may change at any time.
    pub limits: Limits,
    /// The tenants that have waiting or running items.
    tenants: HashMap<Arc<str>, Tenant<T>>,
    /// The tenants with waiting items, the next to be served first.
    order: BTreeMap<(usize, u64), Arc<str>>,
    waiting: usize,
    running: usize,
    clock: u64,
}

impl<T> FairQueue<T> {
    /// Creates an empty queue.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            tenants: HashMap::new(),
            order: BTreeMap::new(),
            waiting: 0,
            running: 0,
            clock: 0,
        }
    }

    /// Returns the number of waiting items.
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Queues an item behind the others of its tenant.
    pub fn push(&mut self, tenant: &str, item: T) -> Ticket {
        self.change(tenant, |tenant, now| {
            if tenant.waiting.is_empty() {
                tenant.since = now;
            }
            tenant.waiting.push_back((Ticket(now), item));
            Ticket(now)
        })
    }

    /// Takes the item whose turn it is, with its tenant, if the limits let it run. [`Self::finish`] must
    /// follow.
    pub fn start(&mut self) -> Option<(Arc<str>, T)> {
        let (&(own, _), name) = self.order.first_key_value()?;
        if !self.limits.allows(own, self.running) {
            return None;
        }
        self.change(&Arc::clone(name), |tenant, now| {
            let (_, item) = tenant.waiting.pop_front()?;
            tenant.running += 1;
            tenant.since = now;
            Some((Arc::clone(&tenant.name), item))
        })
    }

    /// Frees the slot of an item that was started.
    pub fn finish(&mut self, tenant: &str) {
        self.change(tenant, |tenant, _| {
            tenant.running = tenant.running.saturating_sub(1);
        });
    }

    /// Removes a waiting item. Returns `None` if it has started.
    pub fn cancel(&mut self, tenant: &str, ticket: Ticket) -> Option<T> {
        let waiting = &self.tenants.get(tenant)?.waiting;
        let position = waiting.binary_search_by_key(&ticket, |item| item.0).ok()?;
        let (_, item) = self.change(tenant, |tenant, _| tenant.waiting.remove(position))?;
        Some(item)
    }

    /// Removes the waiting items that `keep` rejects.
    pub fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        for name in Vec::from_iter(self.order.values().cloned()) {
            self.change(&name, |tenant, _| tenant.waiting.retain(|(_, item)| keep(item)));
        }
    }

    /// Removes the newest item of the tenant that has the most waiting.
    pub fn shed(&mut self) -> Option<T> {
        let tenants = self.tenants.values();
        let longest = tenants.max_by_key(|tenant| (tenant.waiting.len(), tenant.since))?;
        let name = Arc::clone(&longest.name);
        let (_, item) = self.change(&name, |tenant, _| tenant.waiting.pop_back())?;
        Some(item)
    }

    /// Calls `edit` with a tenant and a new logical time, and then updates the order and the totals.
    fn change<R>(&mut self, name: &str, edit: impl FnOnce(&mut Tenant<T>, u64) -> R) -> R {
        let mut tenant = self.tenants.remove(name).unwrap_or_else(|| Tenant {
            name: name.into(),
            waiting: VecDeque::new(),
            running: 0,
            since: 0,
        });
        if let Some(rank) = tenant.rank() {
            self.order.remove(&rank);
        }
        self.waiting -= tenant.waiting.len();
        self.running -= tenant.running;
        self.clock += 1;
        let result = edit(&mut tenant, self.clock);
        self.waiting += tenant.waiting.len();
        self.running += tenant.running;
        if let Some(rank) = tenant.rank() {
            self.order.insert(rank, Arc::clone(&tenant.name));
        }
        if tenant.running > 0 || !tenant.waiting.is_empty() {
            self.tenants.insert(Arc::clone(&tenant.name), tenant);
        }
        result
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.tenants.is_empty() && self.order.is_empty() && self.waiting + self.running == 0
    }
}
