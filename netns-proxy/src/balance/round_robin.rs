//! Derives the slots of the kernel's round robin from a balancer.
//!
//! The kernel path cannot use the power of two choices. nftables cannot compare connection counts, and asking
//! the agent for each connection would cost more than the NAT itself.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr, SocketAddrV4},
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::{Balancer, MAX_PAUSE};
use crate::{Protocol, kernel::RoundRobin};

impl Balancer {
    /// Returns the backends for the kernel's round robin: ready ones that the kernel reaches and that have
    /// not failed since their last successful connection. Backends with fewer connections get more slots
    /// (`carried` counts those that the kernel forwards). The second result is when to call again, if a pause
    /// will end. With client affinity no backend gets slots.
    ///
    /// For UDP the proxy cannot substitute for the kernel: another node's policy knows the client's address,
    /// not the proxy's. So a backend regains its slots after its pause, or at once if all are paused, and is
    /// healthy after a further [`MAX_PAUSE`] without a failure.
    pub fn round_robin(
        &mut self,
        protocol: Protocol,
        now: Instant,
        reaches: impl Fn(IpAddr) -> bool,
        forwarded: &HashMap<SocketAddrV4, u64>,
    ) -> (RoundRobin, Option<Instant>) {
        let mut in_flight = Vec::new();
        let mut round_robin = RoundRobin {
            is_alone: self.candidates.len() == 1,
            ..RoundRobin::default()
        };
        let mut until: Option<Instant> = None;
        let is_udp = protocol == Protocol::Udp;
        let mut ready = self.candidates.iter().filter(|one| !one.terminating);
        let all_pause = ready.all(|one| one.pauses(now));
        for candidate in &mut self.candidates {
            candidate.has_slots = false;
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
            let is_healthy = is_udp || (load.is_proven() && !load.resets());
            match load.address {
                SocketAddr::V4(address) if is_healthy && reaches(load.address.ip()) => {
                    candidate.has_slots = true;
                    round_robin.backends.push(address);
                    let of_kernel = forwarded.get(&address).copied().unwrap_or(0);
                    in_flight.push(of_kernel + u64::from(load.in_flight.load(Relaxed)));
                }
                _ => round_robin.others += 1,
            }
        }
        if round_robin.backends.is_empty() {
            round_robin = RoundRobin::default();
        }
        let shares = shares(&in_flight, &mut round_robin.others);
        let each = round_robin.backends.iter().zip(shares);
        round_robin.backends = each
            .flat_map(|(backend, share)| std::iter::repeat_n(*backend, share))
            .collect();
        self.proxy_slots = round_robin.others;
        let each = round_robin.backends.chunk_by(|one, other| one == other);
        let each = each.map(|own| (SocketAddr::V4(own[0]), own.len() as u32));
        self.slots_by_ip = each.map(|own| (own.0.ip(), own)).collect();
        (round_robin, until)
    }
}

/// Computes slots from the backends' in-flight counts: one each if the counts are alike, up to four times as
/// many for a backend below the mean. Each of `others` gets the mean share.
pub(super) fn shares(in_flight: &[u64], others: &mut u32) -> Vec<usize> {
    /// The count below which differences are noise.
    const FEW: u64 = 8;
    let counted: Vec<u64> = in_flight.iter().map(|count| (*count).max(FEW)).collect();
    let mean = counted.iter().sum::<u64>() / (counted.len() as u64).max(1);
    // The mean has two slots, so that there is something below it too.
    let slots = |count: &u64| ((2 * mean + count / 2) / count).clamp(1, 4);
    let shares: Vec<u64> = counted.iter().map(slots).collect();
    if shares.iter().all(|share| share % 2 == 0) {
        return shares.iter().map(|share| (share / 2) as usize).collect();
    }
    *others *= 2;
    shares.into_iter().map(|share| share as usize).collect()
}
