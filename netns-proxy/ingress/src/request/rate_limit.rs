//! Limits on the rate and the concurrency of one client's requests.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
    sync::Arc,
    time::Instant,
};

use lru::LruCache;
use parking_lot::Mutex;
use skiff_socket::budget::Holder;

use crate::{RateLimits, peer::is_in, refusal::Refusal};

/// The limit on buckets, about 8 MiB. Beyond it, the quietest client of the namespace with the most clients
/// loses its bucket.
const MAX_BUCKETS: usize = 100_000;

type InFlight = Arc<Mutex<HashMap<u64, u32>>>;

/// The rate limit state of all routes, keyed by a hash of owner and client. The state outlives changes of the
/// routes.
#[derive(Default)]
pub(crate) struct RateLimiter {
    keys: RandomState,
    buckets: Mutex<Buckets>,
    in_flight: InFlight,
}

/// The time at which the next request of each client would be on schedule (the generic cell rate algorithm).
#[derive(Default)]
struct Buckets {
    by_namespace: HashMap<Holder, LruCache<u64, Instant>>,
    count: usize,
}

impl Buckets {
    fn get(&mut self, namespace: Holder, key: u64) -> Option<Instant> {
        self.by_namespace.get_mut(&namespace)?.get(&key).copied()
    }

    fn put(&mut self, namespace: Holder, key: u64, due: Instant) {
        let own = self
            .by_namespace
            .entry(namespace)
            .or_insert_with(LruCache::unbounded);
        if own.put(key, due).is_none() {
            self.count += 1;
        }
        if self.count > MAX_BUCKETS
            && let Some(largest) = self.by_namespace.values_mut().max_by_key(|buckets| buckets.len())
        {
            largest.pop_lru();
            self.count -= 1;
            self.by_namespace.retain(|_, buckets| !buckets.is_empty());
        }
    }
}

/// Counts a request in flight until dropped.
pub(super) struct Slot(InFlight, u64);

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.0.lock();
        if let Some(count @ 2..) = counts.remove(&self.1) {
            counts.insert(self.1, count - 1);
        }
    }
}

impl RateLimiter {
    /// Counts a request, unless it is refused. All IPv6 addresses of a /64 count as one client.
    pub(super) fn admit(
        &self,
        owner: &str,
        limits: &RateLimits,
        client: IpAddr,
        now: Instant,
    ) -> Result<Option<Slot>, Refusal> {
        if limits.rates.is_empty() && limits.concurrent.is_none() || is_in(&limits.exempt, client) {
            return Ok(None);
        }
        let key = self.keys.hash_one((owner, Holder::outside(client)));
        let slot = match limits.concurrent {
            Some(limit) => Some(self.enter(key, limit)?),
            None => None,
        };
        let mut buckets = self.buckets.lock();
        let namespace = Holder::namespace_of(owner);
        let advanced = limits.rates.iter().map(|rate| {
            let key = self.keys.hash_one((key, rate.interval));
            let due = buckets.get(namespace, key).map_or(now, |due| now.max(due));
            (due - now <= rate.interval.saturating_mul(rate.burst)).then_some((key, due + rate.interval))
        });
        for (key, due) in advanced.collect::<Option<Vec<_>>>().ok_or(Refusal::RateLimited)? {
            buckets.put(namespace, key, due);
        }
        Ok(slot)
    }

    fn enter(&self, key: u64, limit: u32) -> Result<Slot, Refusal> {
        let mut counts = self.in_flight.lock();
        if counts.get(&key).copied().unwrap_or(0) >= limit {
            return Err(Refusal::RateLimited);
        }
        *counts.entry(key).or_default() += 1;
        Ok(Slot(Arc::clone(&self.in_flight), key))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Rate;

    #[test]
    fn a_client_gets_its_burst_and_then_the_rate() {
        let limiter = RateLimiter::default();
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let limits = RateLimits {
            rates: vec![Rate {
                interval: second,
                burst: 5,
            }],
            ..RateLimits::default()
        };
        let passed = |owner, client: &str, at| {
            (0..20)
                .map(|_| limiter.admit(owner, &limits, client.parse().unwrap(), at))
                .filter(Result::is_ok)
                .count()
        };
        assert_eq!(passed("a", "2001:db8::1", start), 6);
        assert_eq!(passed("a", "2001:db8::2", start + 2 * second), 2);
        assert_eq!(passed("b", "2001:db8::1", start), 6);
        assert_eq!(passed("a", "192.0.2.1", start), 6);
    }

    #[test]
    fn the_clients_of_one_namespace_displace_none_of_another() {
        let mut buckets = Buckets::default();
        let now = Instant::now();
        let [blue, red] = ["blue/a", "red/a"].map(Holder::namespace_of);
        buckets.put(blue, 0, now);
        for key in 0..=MAX_BUCKETS as u64 {
            buckets.put(red, key, now);
        }
        assert_eq!(
            (buckets.get(blue, 0), buckets.get(red, 0), buckets.count),
            (Some(now), None, MAX_BUCKETS)
        );
    }

    #[test]
    fn finished_requests_leave_no_state() {
        let limiter = RateLimiter::default();
        let limits = RateLimits {
            concurrent: Some(2),
            ..RateLimits::default()
        };
        let slots = [(); 3].map(|()| limiter.admit("a", &limits, [192, 0, 2, 1].into(), Instant::now()));
        assert_eq!(slots.map(|slot| slot.is_ok()), [true, true, false]);
        assert!(limiter.in_flight.lock().is_empty());
    }
}
