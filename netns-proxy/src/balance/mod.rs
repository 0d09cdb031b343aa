//! Backend selection: power of two choices on connections in flight, client affinity, and a pause for
//! backends that just failed. No I/O: time and randomness are arguments.

mod load;
mod round_robin;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use rand::{Rng, RngExt};

pub(crate) use self::load::Load;
use self::load::MAX_RESETS;
use crate::Backend;

/// How long a backend is skipped after its first consecutive failure; doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Affinity entries are swept when their number has doubled since the last sweep, beginning here.
const FIRST_SWEEP: usize = 1024;

/// The random draws of two backends of the best class before a full scan: enough when few are paused or
/// terminating.
const MAX_DRAWS: u32 = 4;

#[derive(Debug)]
struct Candidate {
    load: Arc<Load>,
    terminating: bool,
    paused_until: Option<Instant>,
    /// Whether the backend gets its share of the connections to cluster addresses from the kernel's round
    /// robin.
    has_slots: bool,
}

impl Candidate {
    /// Counts a connection on this backend.
    fn assign(&self) -> Arc<Load> {
        self.load.in_flight.fetch_add(1, Relaxed);
        self.load.given.fetch_add(1, Relaxed);
        self.load.connections.fetch_add(1, Relaxed);
        Arc::clone(&self.load)
    }

    /// Whether this backend is skipped at `now`, provided that there is another.
    fn pauses(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| until > now)
    }
}

#[derive(Debug)]
struct Preference {
    backend: SocketAddr,
    until: Instant,
}

/// The client that a backend is picked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    /// Address of the client.
    pub client: IpAddr,
    /// Whether the client connects to a cluster address, where backends with slots get connections without
    /// being picked.
    pub inside: bool,
}

/// The backends of one port.
#[derive(Debug, Default)]
pub(crate) struct Balancer {
    /// The allowed client ranges; `None` allows all.
    pub clients: Option<Arc<[RangeInclusive<IpAddr>]>>,
    /// The groups among which UDP flows are split; empty if all backends are alike.
    pub groups: Vec<crate::WeightedGroup>,
    /// Whether new backends get slots only after they have accepted a connection: they may not listen yet.
    pub is_waking: bool,
    candidates: Vec<Candidate>,
    affinity: Option<Duration>,
    preferences: HashMap<IpAddr, Preference>,
    sweep_at: usize,
    /// The backends in the kernel's round robin by their IP address, each with its number of slots.
    slots_by_ip: HashMap<IpAddr, (SocketAddr, u32)>,
    /// The slots that the kernel leaves to the proxy.
    proxy_slots: u32,
}

impl Balancer {
    /// Replaces the backends; those that stay keep their counts. A new one starts with the lowest assigned
    /// count of any backend, so that it isn't flooded to catch up.
    pub fn set(&mut self, backends: &[Backend], affinity: Option<Duration>) {
        let given = |candidate: &Candidate| candidate.load.given.load(Relaxed);
        let start = self.candidates.iter().map(given).min().unwrap_or(0);
        let old = std::mem::take(&mut self.candidates);
        let mut old: HashMap<SocketAddr, Candidate> =
            old.into_iter().map(|one| (one.load.address, one)).collect();
        let mut seen = HashSet::with_capacity(backends.len());
        self.candidates.reserve_exact(backends.len());
        for backend in backends {
            if !seen.insert(backend.address) {
                continue;
            }
            let mut candidate = old.remove(&backend.address).unwrap_or_else(|| Candidate {
                load: Arc::new(Load::new(backend.address, start, self.is_waking)),
                terminating: false,
                paused_until: None,
                has_slots: false,
            });
            candidate.terminating = backend.terminating;
            self.candidates.push(candidate);
        }
        self.affinity = affinity;
        if affinity.is_none() {
            self.preferences = HashMap::new();
        }
        if !self.preferences.is_empty() {
            let ready = self.candidates.iter().filter(|known| !known.terminating);
            let ready: HashSet<_> = ready.map(|known| known.load.address).collect();
            self.preferences
                .retain(|_, preference| ready.contains(&preference.backend));
        }
    }

    /// Whether there is a backend with this address, terminating or not.
    pub fn contains(&self, address: SocketAddr) -> bool {
        self.candidates.iter().any(|known| known.load.address == address)
    }

    /// The backends' loads.
    pub fn loads(&self) -> impl Iterator<Item = &Arc<Load>> {
        self.candidates.iter().map(|candidate| &candidate.load)
    }

    /// Whether `client` is in the allowed ranges.
    pub fn admits(&self, client: IpAddr) -> bool {
        self.clients
            .as_ref()
            .is_none_or(|clients| clients.iter().any(|range| range.contains(&client)))
    }

    /// Picks a backend for `asking` that is not among `tried`, and counts the connection on it. Returns
    /// `None` if all were tried, or none is available to this client.
    pub fn pick(
        &mut self,
        asking: Requester,
        tried: &[SocketAddr],
        now: Instant,
        random: &mut impl Rng,
    ) -> Option<Arc<Load>> {
        let client = asking.client;
        if !self.admits(client) {
            return None;
        }
        let preferred = self.preferred(client, tried, now);
        let chosen = match preferred.or_else(|| self.own_slot(asking, tried, now, random)) {
            Some(index) => index,
            None => self.choose(asking.inside, tried, now, random)?,
        };
        let load = self.candidates[chosen].assign();
        if let Some(timeout) = self.affinity {
            let preference = Preference {
                backend: load.address,
                until: now + timeout,
            };
            self.remember(client, preference, now);
        }
        Some(load)
    }

    /// Counts a connection on `backend`, if it is ready and not paused.
    pub fn pick_address(&mut self, backend: SocketAddr, now: Instant) -> Option<Arc<Load>> {
        let candidate = self.candidate(backend)?;
        if candidate.terminating || candidate.pauses(now) {
            return None;
        }
        Some(candidate.assign())
    }

    fn preferred(&self, client: IpAddr, tried: &[SocketAddr], now: Instant) -> Option<usize> {
        self.affinity?;
        let preference = self.preferences.get(&client)?;
        if preference.until <= now || tried.contains(&preference.backend) {
            return None;
        }
        self.candidates
            .iter()
            .position(|known| known.load.address == preference.backend)
    }

    /// Returns the client itself, with the probability that the connection came on its own slot. The kernel
    /// cannot translate a backend to itself, and leaves those slots to the proxy too.
    fn own_slot(
        &self,
        asking: Requester,
        tried: &[SocketAddr],
        now: Instant,
        random: &mut impl Rng,
    ) -> Option<usize> {
        if !asking.inside || !tried.is_empty() {
            return None;
        }
        let &(address, slots) = self.slots_by_ip.get(&asking.client)?;
        if !random.random_ratio(slots, slots + self.proxy_slots) {
            return None;
        }
        self.candidates
            .iter()
            .position(|known| known.load.address == address && !known.terminating && !known.pauses(now))
    }

    /// Takes the best non-empty class of backends (ready, then those with slots, paused, terminating), and
    /// returns the less busy of two random members. Slots only matter for clients of a cluster address
    /// (`inside`).
    fn choose(
        &self,
        inside: bool,
        tried: &[SocketAddr],
        now: Instant,
        random: &mut impl Rng,
    ) -> Option<usize> {
        let class = |candidate: &Candidate| -> u8 {
            match (candidate.terminating, candidate.pauses(now)) {
                (false, false) => u8::from(inside && candidate.has_slots),
                (false, true) => 2,
                (true, _) => 3,
            }
        };
        let untried = |index: usize| !tried.contains(&self.candidates[index].load.address);
        let busy = |index: usize| {
            let load = &self.candidates[index].load;
            (load.in_flight.load(Relaxed), load.given.load(Relaxed))
        };
        let less_busy = |one: usize, other: usize| if busy(other) < busy(one) { other } else { one };
        // With a thousand backends, a full scan would cost more than the connection.
        let all = self.candidates.len();
        if all > 2 {
            for _ in 0..MAX_DRAWS {
                let one = random.random_range(0..all);
                let other = (one + random.random_range(1..all)) % all;
                if [one, other]
                    .iter()
                    .all(|&index| class(&self.candidates[index]) == 0 && untried(index))
                {
                    return Some(less_busy(one, other));
                }
            }
        }
        let best = (0..all)
            .filter(|&index| untried(index))
            .map(|index| class(&self.candidates[index]))
            .min()?;
        let is_member = |&index: &usize| untried(index) && class(&self.candidates[index]) == best;
        let members = || (0..all).filter(is_member);
        let count = members().count();
        let first = random.random_range(0..count);
        let one = members().nth(first)?;
        if count == 1 {
            return Some(one);
        }
        let second = (first + random.random_range(1..count)) % count;
        Some(less_busy(one, members().nth(second)?))
    }

    fn remember(&mut self, client: IpAddr, preference: Preference, now: Instant) {
        self.preferences.insert(client, preference);
        if self.preferences.len() >= self.sweep_at.max(FIRST_SWEEP) {
            self.preferences.retain(|_, preference| preference.until > now);
            self.sweep_at = self.preferences.len() * 2;
        }
    }

    /// Records that the backend accepted the connection. The call may be skipped if the backend
    /// [is proven](Load::is_proven).
    pub fn succeeded(&mut self, backend: &Load) {
        backend.failures.store(0, Relaxed);
        backend.is_starting.store(false, Relaxed);
        if let Some(candidate) = self.candidate(backend.address) {
            candidate.paused_until = None;
        }
    }

    /// Records that the backend did not accept a connection, and pauses it. [`Load::finished`] decrements its
    /// in-flight count.
    pub fn failed(&mut self, backend: SocketAddr, now: Instant) {
        if let Some(candidate) = self.candidate(backend) {
            let failures = candidate.load.failures.fetch_add(1, Relaxed);
            candidate.paused_until = Some(now + pause(failures));
        }
        self.forget_preferences(backend);
    }

    /// Records that the backend accepted a connection and reset it without answering. Several consecutive
    /// resets pause the backend. A successful connect does not end the streak; an [answer](Load::answered)
    /// does.
    pub fn reset(&mut self, backend: SocketAddr, now: Instant) {
        let Some(candidate) = self.candidate(backend) else {
            return;
        };
        let resets = candidate.load.resets.fetch_add(1, Relaxed) + 1;
        if let Some(more) = resets.checked_sub(MAX_RESETS) {
            candidate.paused_until = Some(now + pause(more));
            self.forget_preferences(backend);
        }
    }

    fn forget_preferences(&mut self, backend: SocketAddr) {
        self.preferences
            .retain(|_, preference| preference.backend != backend);
    }

    fn candidate(&mut self, backend: SocketAddr) -> Option<&mut Candidate> {
        self.candidates
            .iter_mut()
            .find(|candidate| candidate.load.address == backend)
    }
}

/// Returns the pause of a backend with this many earlier failures.
fn pause(failures: u32) -> Duration {
    skiff_support::backoff::delay(FIRST_PAUSE, MAX_PAUSE, failures)
}
