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
use skiff_netns_proxy::budget::Holder;

use crate::{RateLimits, peer::is_in, refusal::Refusal};

/// About 8 MiB. Beyond this, the client that has been quiet longest starts afresh.
const MAX_BUCKETS: usize = 100_000;

type InFlight = Arc<Mutex<HashMap<u64, u32>>>;

/// The state of all routes, by a keyed hash of owner and client. It outlives changes of the routes.
pub(crate) struct RateLimiter {
    keys: RandomState,
    /// When the next request would be on schedule (the generic cell rate algorithm).
    due: Mutex<LruCache<u64, Instant>>,
    in_flight: InFlight,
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

impl Default for RateLimiter {
    fn default() -> Self {
        Self {
            keys: RandomState::new(),
            due: Mutex::new(LruCache::unbounded()),
            in_flight: Arc::default(),
        }
    }
}

impl RateLimiter {
    /// Counts a request, unless it is refused. An IPv6 client is its /64.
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
        let slot = limits
            .concurrent
            .map(|limit| self.enter(key, limit))
            .transpose()?;
        let mut buckets = self.due.lock();
        let advanced = limits.rates.iter().map(|rate| {
            let key = self.keys.hash_one((key, rate.interval));
            let due = buckets.get(&key).map_or(now, |due| now.max(*due));
            (due - now <= rate.interval.saturating_mul(rate.burst)).then_some((key, due + rate.interval))
        });
        for (key, due) in advanced.collect::<Option<Vec<_>>>().ok_or(Refusal::RateLimited)? {
            buckets.put(key, due);
            if buckets.len() > MAX_BUCKETS {
                buckets.pop_lru();
            }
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
        let (limiter, start, second) = (RateLimiter::default(), Instant::now(), Duration::from_secs(1));
        let limits = RateLimits {
            rates: vec![Rate {
                interval: second,
                burst: 5,
            }],
            ..RateLimits::default()
        };
        let passed = |owner, client: &str, at| {
            (0..20)
                .filter(|_| limiter.admit(owner, &limits, client.parse().unwrap(), at).is_ok())
                .count()
        };
        assert_eq!(passed("a", "2001:db8::1", start), 6);
        assert_eq!(passed("a", "2001:db8::2", start + 2 * second), 2);
        assert_eq!(passed("b", "2001:db8::1", start), 6);
        assert_eq!(passed("a", "192.0.2.1", start), 6);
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
