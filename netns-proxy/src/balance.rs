//! Backend selection: power of two choices on connections in flight, client affinity, and a pause for backends that just failed. No
//! I/O: time and randomness are arguments.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr, SocketAddrV4},
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use rand::{Rng, RngExt};

use crate::{Backend, Protocol, kernel::Turns};

/// How long a backend is skipped after its first consecutive failure; doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Consecutive connections that a backend resets without answering before it is paused too. A server that refuses one client, or that
/// is restarting, resets fewer.
const MAX_RESETS: u32 = 3;

/// Affinity entries are swept when their number has doubled since the last sweep, beginning here.
const FIRST_SWEEP: usize = 1024;

/// Random draws of two backends of the best class before a full scan: enough when few are paused or terminating.
const MAX_DRAWS: u32 = 4;

/// The lock-free connection counters of one backend.
#[derive(Debug)]
pub(crate) struct Load {
    pub address: SocketAddr,
    /// Open connections (or UDP flows).
    pub in_flight: AtomicU32,
    /// Total connections assigned. Breaks ties, so that short exchanges spread evenly too.
    given: AtomicU64,
    /// Connections assigned since it became a backend.
    pub connections: AtomicU64,
    /// Consecutive failures.
    failures: AtomicU32,
    /// Consecutive connections that it accepted and reset without an answer.
    resets: AtomicU32,
    /// The number of connections that the kernel had assigned to it at the last such reset.
    given_at_reset: AtomicU64,
    /// It was added during a wake, and has accepted no connection yet.
    is_starting: AtomicBool,
}

#[derive(Debug)]
struct Candidate {
    load: Arc<Load>,
    terminating: bool,
    paused_until: Option<Instant>,
    /// Whether it gets its share of the connections to cluster addresses from the kernel's round robin.
    has_turns: bool,
}

impl Candidate {
    /// Counts a connection on it.
    fn assign(&self) -> Arc<Load> {
        self.load.in_flight.fetch_add(1, Relaxed);
        self.load.given.fetch_add(1, Relaxed);
        self.load.connections.fetch_add(1, Relaxed);
        Arc::clone(&self.load)
    }

    /// Whether it is skipped at `now`, provided that there is another backend.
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
    /// Whether it connects to a cluster address, where backends with turns get connections without being picked.
    pub inside: bool,
}

/// The backends of one port.
#[derive(Debug, Default)]
pub(crate) struct Balancer {
    /// The allowed client ranges; `None` allows all.
    pub clients: Option<Vec<RangeInclusive<IpAddr>>>,
    /// For UDP; empty if all backends are alike.
    pub groups: Vec<crate::WeightedGroup>,
    /// Whether new backends get turns only after they have accepted a connection: they may not listen yet.
    pub is_waking: bool,
    candidates: Vec<Candidate>,
    affinity: Option<Duration>,
    preferences: HashMap<IpAddr, Preference>,
    sweep_at: usize,
}

impl Balancer {
    /// Replaces the backends; those that stay keep their counts. A new one starts with the lowest assigned count of any backend, so
    /// that it isn't flooded to catch up.
    pub fn set(&mut self, backends: &[Backend], affinity: Option<Duration>) {
        let given = |candidate: &Candidate| candidate.load.given.load(Relaxed);
        let start = self.candidates.iter().map(given).min().unwrap_or(0);
        let old = std::mem::take(&mut self.candidates);
        let mut old: HashMap<SocketAddr, Candidate> =
            old.into_iter().map(|one| (one.load.address, one)).collect();
        let mut seen = std::collections::HashSet::with_capacity(backends.len());
        self.candidates.reserve_exact(backends.len());
        for backend in backends {
            if !seen.insert(backend.address) {
                continue;
            }
            let mut candidate = old.remove(&backend.address).unwrap_or_else(|| Candidate {
                load: Arc::new(Load {
                    address: backend.address,
                    in_flight: AtomicU32::new(0),
                    given: AtomicU64::new(start),
                    connections: AtomicU64::new(0),
                    failures: AtomicU32::new(0),
                    resets: AtomicU32::new(0),
                    given_at_reset: AtomicU64::new(0),
                    is_starting: AtomicBool::new(self.is_waking),
                }),
                terminating: false,
                paused_until: None,
                has_turns: false,
            });
            candidate.terminating = backend.terminating;
            self.candidates.push(candidate);
        }
        self.affinity = affinity;
        if affinity.is_none() {
            self.preferences = HashMap::new();
        }
        let candidates = &self.candidates;
        self.preferences.retain(|_, preference| {
            candidates
                .iter()
                .any(|known| known.load.address == preference.backend && !known.terminating)
        });
    }

    /// Whether there is a backend with this address, terminating or not.
    pub fn contains(&self, address: SocketAddr) -> bool {
        self.candidates.iter().any(|known| known.load.address == address)
    }

    /// The backends' loads.
    pub fn loads(&self) -> impl Iterator<Item = &Arc<Load>> {
        self.candidates.iter().map(|candidate| &candidate.load)
    }

    /// Returns the backends for the kernel's round robin: ready ones that it reaches and that have not failed since their last
    /// successful connection. Those with fewer connections get more turns (`carried`: the connections that the kernel forwards). Also
    /// returns when to call again, if a pause will end. With client affinity no backend gets turns.
    ///
    /// For UDP the proxy cannot substitute for the kernel: another node's policy knows the client's address, not the proxy's. So a
    /// backend regains its turns after its pause, or at once if all are paused, and is healthy after a further [`MAX_PAUSE`] without
    /// a failure.
    pub fn turns(
        &mut self,
        protocol: Protocol,
        now: Instant,
        reaches: impl Fn(IpAddr) -> bool,
        carried: &HashMap<SocketAddrV4, u64>,
    ) -> (Turns, Option<Instant>) {
        let mut in_flight = Vec::new();
        let mut turns = Turns {
            is_alone: self.candidates.len() == 1,
            ..Turns::default()
        };
        let mut until: Option<Instant> = None;
        let is_udp = protocol == Protocol::Udp;
        let mut ready = self.candidates.iter().filter(|one| !one.terminating);
        let all_pause = ready.all(|one| one.pauses(now));
        for candidate in &mut self.candidates {
            candidate.has_turns = false;
            if self.affinity.is_some() || candidate.terminating {
                continue;
            }
            let load = &candidate.load;
            let pauses = candidate.pauses(now);
            let trial = if is_udp && !pauses {
                MAX_PAUSE
            } else {
                Duration::ZERO
            };
            let end = candidate.paused_until.map(|end| end + trial);
            let end = end.filter(|end| *end > now);
            until = until.into_iter().chain(end).min();
            if is_udp && end.is_none() {
                load.failures.store(0, Relaxed);
            }
            if pauses && !(is_udp && all_pause) {
                continue;
            }
            let is_sound = is_udp || load.is_proven() && !load.resets();
            match load.address {
                SocketAddr::V4(address) if is_sound && reaches(load.address.ip()) => {
                    candidate.has_turns = true;
                    turns.backends.push(address);
                    let of_kernel = carried.get(&address).copied().unwrap_or(0);
                    in_flight.push(of_kernel + u64::from(load.in_flight.load(Relaxed)));
                }
                _ => turns.others += 1,
            }
        }
        if turns.backends.is_empty() {
            turns = Turns::default();
        }
        let shares = shares(&in_flight, &mut turns.others);
        let each = turns.backends.iter().zip(shares);
        turns.backends = each
            .flat_map(|(backend, share)| std::iter::repeat_n(*backend, share))
            .collect();
        (turns, until)
    }

    /// Whether `client` is in the allowed ranges.
    pub fn admits(&self, client: IpAddr) -> bool {
        self.clients
            .as_ref()
            .is_none_or(|clients| clients.iter().any(|range| range.contains(&client)))
    }

    /// Picks a backend for `asking` that is not among `tried`, and counts the connection on it. Returns `None` if all were tried, or
    /// none is available to this client.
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
        let chosen = match self.preferred(client, tried, now) {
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
        (!candidate.terminating && !candidate.pauses(now)).then(|| candidate.assign())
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

    /// Takes the best non-empty class of backends (ready, then those with turns, paused, terminating), and returns the less busy of
    /// two random members. Turns only matter for clients of a cluster address (`inside`).
    fn choose(
        &self,
        inside: bool,
        tried: &[SocketAddr],
        now: Instant,
        random: &mut impl Rng,
    ) -> Option<usize> {
        let class = |candidate: &Candidate| -> u8 {
            match (candidate.terminating, candidate.pauses(now)) {
                (false, false) => u8::from(inside && candidate.has_turns),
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

    /// Records that the backend accepted the connection. May be skipped if it [is proven](Load::is_proven).
    pub fn succeeded(&mut self, backend: &Load) {
        backend.failures.store(0, Relaxed);
        backend.is_starting.store(false, Relaxed);
        if let Some(candidate) = self.candidate(backend.address) {
            candidate.paused_until = None;
        }
    }

    /// Records that the backend did not accept a connection, and pauses it. [`Load::finished`] decrements its in-flight count.
    pub fn failed(&mut self, backend: SocketAddr, now: Instant) {
        if let Some(candidate) = self.candidate(backend) {
            let failures = candidate.load.failures.fetch_add(1, Relaxed);
            candidate.paused_until = Some(now + pause(failures));
        }
        self.forget_preferences(backend);
    }

    /// Records that the backend accepted a connection and reset it without answering. Several consecutive resets pause it. A
    /// successful connect does not end the streak; an [answer](Load::answered) does.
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

/// Computes turns from the backends' in-flight counts: one each if the counts are alike, up to four times as many for a backend below
/// the mean. Each of `others` gets the mean share.
fn shares(in_flight: &[u64], others: &mut u32) -> Vec<usize> {
    /// Differences between counts below this are noise.
    const FEW: u64 = 8;
    let counted: Vec<u64> = in_flight.iter().map(|count| (*count).max(FEW)).collect();
    let mean = counted.iter().sum::<u64>() / (counted.len() as u64).max(1);
    // The mean has two turns, so that there is something below it too.
    let turns = |count: &u64| ((2 * mean + count / 2) / count).clamp(1, 4);
    let shares: Vec<u64> = counted.iter().map(turns).collect();
    if shares.iter().all(|share| share % 2 == 0) {
        return shares.iter().map(|share| (share / 2) as usize).collect();
    }
    *others *= 2;
    shares.into_iter().map(|share| share as usize).collect()
}

/// Returns the pause of a backend with this many earlier failures.
fn pause(failures: u32) -> Duration {
    skiff_backoff::delay(FIRST_PAUSE, MAX_PAUSE, failures)
}

impl Load {
    /// Whether its last connection failed.
    pub fn has_failed(&self) -> bool {
        self.failures.load(Relaxed) > 0
    }

    /// Whether it is expected to accept the next connection.
    pub fn is_proven(&self) -> bool {
        !self.has_failed() && !self.is_starting.load(Relaxed)
    }

    /// Whether it resets the connections that it accepts.
    pub fn resets(&self) -> bool {
        self.resets.load(Relaxed) >= MAX_RESETS
    }

    /// Records that it sent data on a connection.
    pub fn answered(&self) {
        // Usually only a read, so the cache line stays shared between threads.
        if self.resets.load(Relaxed) > 0 {
            self.resets.store(0, Relaxed);
        }
    }

    /// Records a reset at a point when the kernel had assigned it `given` connections. If more than `between` were assigned since the
    /// last reset, it has answered some.
    pub fn reset_after(&self, given: u64, between: u64) {
        let before = self.given_at_reset.swap(given, Relaxed);
        if given.saturating_sub(before) > between {
            self.answered();
        }
    }

    /// Records the end of a connection counted by [`Balancer::pick`].
    pub fn finished(&self) {
        self.in_flight.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    fn backend(last: u8) -> Backend {
        Backend {
            address: SocketAddr::from(([10, 42, 0, last], 80)),
            terminating: false,
        }
    }

    fn client(last: u8) -> Requester {
        Requester {
            client: IpAddr::from([10, 42, 1, last]),
            inside: true,
        }
    }

    /// Returns the address of the backend picked for the first client.
    fn picked(balancer: &mut Balancer, now: Instant, random: &mut StdRng) -> Option<SocketAddr> {
        Some(balancer.pick(client(1), &[], now, random)?.address)
    }

    fn balancer(count: u8, affinity: Option<Duration>) -> Balancer {
        let mut balancer = Balancer::default();
        balancer.set(&(1..=count).map(backend).collect::<Vec<_>>(), affinity);
        balancer
    }

    #[test]
    fn short_exchanges_spread_within_a_tenth_of_even() {
        let mut random = StdRng::seed_from_u64(1);
        for count in [2_u8, 3, 5, 16] {
            let mut balancer = balancer(count, None);
            let mut given: HashMap<SocketAddr, u64> = HashMap::new();
            for _ in 0..10_000 {
                let chosen = balancer
                    .pick(client(1), &[], Instant::now(), &mut random)
                    .unwrap();
                *given.entry(chosen.address).or_default() += 1;
                chosen.finished();
            }
            let even = 10_000 / u64::from(count);
            assert_eq!(given.len(), usize::from(count));
            assert!(
                given.values().all(|&one| one.abs_diff(even) * 10 <= even),
                "{given:?}"
            );
        }
    }

    #[test]
    fn a_slow_backend_gets_no_more_than_the_others_have_in_flight() {
        let mut random = StdRng::seed_from_u64(2);
        let mut balancer = balancer(2, None);
        let slow = backend(1).address;
        let mut held = 0;
        for _ in 0..100 {
            let chosen = balancer
                .pick(client(1), &[], Instant::now(), &mut random)
                .unwrap();
            if chosen.address == slow {
                held += 1
            } else {
                chosen.finished()
            }
        }
        assert_eq!(held, 1);
    }

    #[test]
    fn a_client_that_is_not_meant_gets_no_backend() {
        let mut random = StdRng::seed_from_u64(9);
        let mut balancer = balancer(2, None);
        let range = |first: [u8; 4], last: [u8; 4]| IpAddr::from(first)..=IpAddr::from(last);
        balancer.clients = Some(vec![range([10, 42, 2, 0], [10, 42, 2, 255])]);
        assert_eq!(picked(&mut balancer, Instant::now(), &mut random), None);
        balancer.clients = Some(vec![range([10, 42, 1, 0], [10, 42, 1, 1])]);
        assert!(picked(&mut balancer, Instant::now(), &mut random).is_some());
    }

    #[test]
    fn every_backend_is_tried_once_and_then_none_is_left() {
        let mut random = StdRng::seed_from_u64(3);
        let mut balancer = balancer(3, None);
        let mut tried = Vec::new();
        while let Some(chosen) = balancer.pick(client(1), &tried, Instant::now(), &mut random) {
            balancer.failed(chosen.address, Instant::now());
            assert!(!tried.contains(&chosen.address));
            tried.push(chosen.address);
        }
        assert_eq!(tried.len(), 3);
    }

    #[test]
    fn a_backend_that_failed_is_passed_over_for_a_while_unless_it_is_the_only_one() {
        let mut random = StdRng::seed_from_u64(4);
        let mut balancer = balancer(2, None);
        let now = Instant::now();
        let bad = balancer.pick(client(1), &[], now, &mut random).unwrap().address;
        balancer.failed(bad, now);
        for _ in 0..20 {
            assert_ne!(
                balancer.pick(client(1), &[], now, &mut random).unwrap().address,
                bad
            );
        }
        let later = now + FIRST_PAUSE;
        assert!((0..20).any(|_| picked(&mut balancer, later, &mut random) == Some(bad)));
        balancer.set(
            &[Backend {
                address: bad,
                terminating: false,
            }],
            None,
        );
        balancer.failed(bad, later);
        assert_eq!(picked(&mut balancer, later, &mut random), Some(bad));
    }

    #[test]
    fn a_terminating_backend_gets_connections_only_when_no_other_is_left() {
        let mut random = StdRng::seed_from_u64(5);
        let mut balancer = Balancer::default();
        let leaving = Backend {
            terminating: true,
            ..backend(1)
        };
        balancer.set(&[leaving.clone(), backend(2)], None);
        for _ in 0..20 {
            let chosen = picked(&mut balancer, Instant::now(), &mut random);
            assert_eq!(chosen, Some(backend(2).address));
        }
        balancer.set(std::slice::from_ref(&leaving), None);
        assert_eq!(
            picked(&mut balancer, Instant::now(), &mut random),
            Some(leaving.address)
        );
    }

    #[test]
    fn a_client_stays_with_its_backend_until_the_timeout_or_until_the_backend_leaves() {
        let mut random = StdRng::seed_from_u64(6);
        let timeout = Duration::from_secs(10);
        let mut balancer = balancer(3, Some(timeout));
        let now = Instant::now();
        let first = picked(&mut balancer, now, &mut random).unwrap();
        for second in 1..30 {
            let again = picked(&mut balancer, now + Duration::from_secs(second), &mut random);
            assert_eq!(again, Some(first), "each connection renews the timeout");
        }
        let leaving = Backend {
            address: first,
            terminating: true,
        };
        let others = (1..=3).map(backend).filter(|one| one.address != first);
        balancer.set(&others.chain([leaving]).collect::<Vec<_>>(), Some(timeout));
        assert_ne!(
            picked(&mut balancer, now + Duration::from_secs(30), &mut random),
            Some(first)
        );
    }

    #[test]
    fn turns_are_for_ready_backends_within_reach_that_have_not_failed() {
        let mut random = StdRng::seed_from_u64(8);
        let mut balancer = balancer(4, None);
        let now = Instant::now();
        let address = |last: u8| SocketAddr::from(([10, 42, 0, last], 80));
        let in_turns = |balancer: &mut Balancer, now| {
            // The fourth is on another node.
            let (turns, until) = balancer.turns(
                Protocol::Tcp,
                now,
                |ip| ip != IpAddr::from([10, 42, 0, 4]),
                &HashMap::new(),
            );
            let backends = turns.backends.into_iter().map(SocketAddr::V4);
            (backends.collect::<Vec<_>>(), turns.others, until)
        };
        let all = [1, 2, 3].map(address).to_vec();
        assert_eq!(in_turns(&mut balancer, now), (all.clone(), 1, None));
        // A client that reaches the proxy at a cluster address gets the remaining backend's turn.
        for _ in 0..20 {
            assert_eq!(picked(&mut balancer, now, &mut random), Some(address(4)));
        }
        let elsewhere = Requester {
            inside: false,
            ..client(1)
        };
        let picks = (0..20).map(|_| balancer.pick(elsewhere, &[], now, &mut random).unwrap().address);
        assert!(picks.collect::<std::collections::BTreeSet<_>>().len() > 2);

        balancer.failed(address(2), now);
        let pause_ends = Some(now + FIRST_PAUSE);
        assert_eq!(
            in_turns(&mut balancer, now),
            ([1, 3].map(address).to_vec(), 1, pause_ends)
        );
        // Then the proxy tries it first.
        let later = now + FIRST_PAUSE;
        assert_eq!(
            in_turns(&mut balancer, later),
            ([1, 3].map(address).to_vec(), 2, None)
        );
        let load = Arc::clone(balancer.loads().find(|load| load.address == address(2)).unwrap());
        balancer.succeeded(&load);
        assert_eq!(in_turns(&mut balancer, later), (all, 1, None));
    }

    #[test]
    fn of_datagrams_a_backend_that_has_failed_gets_its_turns_back_by_itself() {
        let mut balancer = balancer(2, None);
        let now = Instant::now();
        let in_turns = |balancer: &mut Balancer, now| {
            let (turns, until) = balancer.turns(Protocol::Udp, now, |_| true, &HashMap::new());
            let last = turns.backends.iter().map(|backend| backend.ip().octets()[3]);
            (last.collect::<Vec<_>>(), turns.others, until)
        };
        let load = Arc::clone(balancer.loads().next().unwrap());
        let (pause_ends, trial_ends) = (now + FIRST_PAUSE, now + FIRST_PAUSE + MAX_PAUSE);
        balancer.failed(backend(1).address, now);
        assert_eq!(in_turns(&mut balancer, now), (vec![2], 0, Some(pause_ends)));
        balancer.failed(backend(2).address, now);
        let all_pause = (vec![1, 2], 0, Some(pause_ends));
        assert_eq!(in_turns(&mut balancer, now), all_pause, "there is no better one");
        let again = (vec![1, 2], 0, Some(trial_ends));
        assert_eq!(in_turns(&mut balancer, pause_ends), again);
        assert!(load.has_failed());
        assert_eq!(in_turns(&mut balancer, trial_ends), (vec![1, 2], 0, None));
        assert!(!load.has_failed());
    }

    #[test]
    fn who_has_fewer_connections_gets_more_turns() {
        let shares = |in_flight: &[u64]| {
            let mut others = 1;
            (super::shares(in_flight, &mut others), others)
        };
        assert_eq!(shares(&[]), (vec![], 1));
        assert_eq!(shares(&[0, 7, 3]), (vec![1, 1, 1], 1), "too few to tell");
        assert_eq!(shares(&[1000, 1100, 950]), (vec![1, 1, 1], 1), "much the same");
        assert_eq!(shares(&[1000, 1000, 0]), (vec![1, 1, 4], 2), "a new one");
        assert_eq!(shares(&[100, 300]), (vec![4, 1], 2));
        assert_eq!(
            shares(&[100, 100, 100, 100, 1000]),
            (vec![4, 4, 4, 4, 1], 2),
            "a slow one"
        );
    }

    #[test]
    fn what_takes_a_choice_of_its_own_has_no_turns() {
        let now = Instant::now();
        let mut affine = balancer(2, Some(Duration::from_secs(1)));
        assert_eq!(
            affine.turns(Protocol::Tcp, now, |_| true, &HashMap::new()),
            (Turns::default(), None)
        );
        let mut far = balancer(2, None);
        assert_eq!(
            far.turns(Protocol::Tcp, now, |_| false, &HashMap::new()),
            (Turns::default(), None)
        );
        let mut alone = balancer(1, None);
        assert!(
            alone
                .turns(Protocol::Tcp, now, |_| true, &HashMap::new())
                .0
                .is_alone
        );
        alone.set(
            &[Backend {
                terminating: true,
                ..backend(1)
            }],
            None,
        );
        assert_eq!(
            alone.turns(Protocol::Tcp, now, |_| true, &HashMap::new()),
            (Turns::default(), None)
        );
    }

    #[test]
    fn resets_with_answers_between_them_are_not_in_a_row() {
        let now = Instant::now();
        let mut balancer = balancer(1, None);
        let load = Arc::clone(balancer.loads().next().unwrap());
        for given in [100, 200, 300, 400, 500] {
            load.reset_after(given, 3);
            balancer.reset(load.address, now);
            assert!(!load.resets(), "after {given}");
        }
        for given in [501, 502] {
            load.reset_after(given, 3);
            balancer.reset(load.address, now);
        }
        assert!(load.resets());
    }

    #[test]
    fn forgotten_clients_do_not_pile_up() {
        let mut random = StdRng::seed_from_u64(7);
        let mut balancer = balancer(2, Some(Duration::from_secs(1)));
        let start = Instant::now();
        for number in 0..100_000_u32 {
            let client = Requester {
                client: IpAddr::from(number.to_be_bytes()),
                inside: true,
            };
            let now = start + Duration::from_millis(u64::from(number));
            let chosen = balancer.pick(client, &[], now, &mut random).unwrap();
            chosen.finished();
        }
        assert!(
            balancer.preferences.len() <= 2 * FIRST_SWEEP,
            "{}",
            balancer.preferences.len()
        );
    }

    #[test]
    fn a_backend_that_resets_what_it_takes_is_passed_over_until_it_answers() {
        let mut random = StdRng::seed_from_u64(8);
        let mut balancer = balancer(2, None);
        let now = Instant::now();
        let bad = backend(1).address;
        let load = Arc::clone(balancer.loads().find(|load| load.address == bad).unwrap());
        let mut share = |balancer: &mut Balancer, now| {
            (0..20)
                .filter(|_| picked(balancer, now, &mut random) == Some(bad))
                .count()
        };
        for _ in 1..MAX_RESETS {
            balancer.reset(bad, now);
        }
        assert!(share(&mut balancer, now) > 0, "a few resets are no fault");
        balancer.reset(bad, now);
        assert_eq!(share(&mut balancer, now), 0);
        let later = now + FIRST_PAUSE;
        assert!(share(&mut balancer, later) > 0, "it is given another chance");
        balancer.reset(bad, later);
        assert_eq!(
            share(&mut balancer, later + FIRST_PAUSE),
            0,
            "the next pause is longer"
        );
        load.answered();
        assert!(!load.resets());
        balancer.reset(bad, later + MAX_PAUSE);
        assert!(
            share(&mut balancer, later + MAX_PAUSE) > 0,
            "the count begins anew"
        );
    }
}
