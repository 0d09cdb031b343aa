//! Draws client connections from the descriptor budget, and closes idle ones to make room.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use skiff_netns_proxy::accept::ShedCounter;
use skiff_socket::budget::{Budget, Holder, OverBudget, Permit, Pool};

use super::Client;

/// Descriptors of a client connection: its own, and that of one request's backend connection.
pub(crate) const PER_CONNECTION: usize = 2;

/// Connections examined for one eviction.
const SAMPLE: usize = 32;

/// A client with at most this many descriptors may evict the idle connections of any other client.
const LIGHT_CLIENT: usize = 64;

/// A connection that has been idle for less than this may be about to send, and yields only to a client with
/// fewer descriptors.
const MIN_IDLE: Duration = Duration::from_secs(1);

/// The client connections of all threads.
pub(crate) struct Admission {
    budget: &'static Budget,
    registry: Mutex<Registry>,
    pub evicted: ShedCounter,
}

#[derive(Default)]
struct Registry {
    clients: BTreeMap<u64, Weak<Client>>,
    next_id: u64,
    /// The id at which the next sample starts.
    hand: u64,
}

impl Admission {
    pub fn new(budget: &'static Budget) -> Self {
        Self {
            budget,
            registry: Mutex::default(),
            evicted: ShedCounter::new(
                "skiff_ingress_connections_evicted_total",
                "Idle connections closed to make room for others",
            ),
        }
    }

    /// Makes a connection a candidate for eviction, and returns its key for [`Self::unregister`].
    pub fn register(&self, client: Weak<Client>) -> u64 {
        let mut registry = self.registry.lock();
        registry.next_id += 1;
        let id = registry.next_id;
        registry.clients.insert(id, client);
        id
    }

    pub fn unregister(&self, id: u64) {
        self.registry.lock().clients.remove(&id);
    }

    /// Takes up to [`PER_CONNECTION`] descriptors from the budget, or else from an idle connection. The
    /// caller must not hold the lock of a connection's activity.
    pub fn admit(&self, holder: Holder, count: usize) -> Result<Permit, OverBudget> {
        let taken = self.budget.take(Pool::Ingress, holder, count);
        taken.or_else(|error| self.evict_for(holder).ok_or(error))
    }

    /// Closes the longest idle connection of the heaviest client in a sample.
    fn evict_for(&self, holder: Holder) -> Option<Permit> {
        let weight = |holder| self.budget.held_by(Pool::Ingress, holder);
        let own = weight(holder).max(LIGHT_CLIENT);
        let sample = self.sample();
        let candidates = sample.iter().filter_map(|client| {
            let idle = client.idle_time()?;
            let theirs = weight(client.holder);
            let may_yield = theirs > own || idle >= MIN_IDLE && own == theirs.max(LIGHT_CLIENT);
            may_yield.then_some(((theirs, idle), client))
        });
        let (_, victim) = candidates.max_by_key(|(rank, _)| *rank)?;
        let permit = victim.evict()?;
        self.evicted.add();
        Some(permit.transfer(holder))
    }

    /// Returns the next [`SAMPLE`] connections, round-robin. Dropping one may unregister it, so they must
    /// outlive the registry's lock.
    fn sample(&self) -> Vec<Arc<Client>> {
        let mut registry = self.registry.lock();
        let Registry { clients, hand, .. } = &mut *registry;
        let next = clients.range(*hand..).chain(clients.range(..*hand)).take(SAMPLE);
        let upgrade = |(id, client): (&u64, &Weak<Client>)| {
            *hand = id + 1;
            client.upgrade()
        };
        next.filter_map(upgrade).collect()
    }
}
