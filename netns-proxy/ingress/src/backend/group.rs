//! The live state of a backend group, shared by its routes and by all threads.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use arc_swap::ArcSwapOption;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use skiff_netns_proxy::{Fetch, SharedBalancer};

use crate::{BackendGroup, BackendProtocol, GroupService, Reach};

#[derive(Default)]
pub(crate) struct Group {
    pub balancer: SharedBalancer,
    pub(super) service: ArcSwapOption<GroupService>,
    epoch: AtomicU32,
    reach: Mutex<Reach>,
    is_h2c: AtomicBool,
    ready: Mutex<ReadyAddresses>,
}

#[derive(Default)]
struct ReadyAddresses {
    addresses: HashSet<SocketAddr>,
    /// The ready addresses by affinity token, built when the first affinity cookie arrives.
    by_token: Option<HashMap<Vec<u8>, SocketAddr>>,
}

impl Group {
    pub fn reach(&self) -> Reach {
        *self.reach.lock()
    }

    pub fn set(&self, group: &BackendGroup, reach: Reach) {
        *self.reach.lock() = reach;
        let ready = group.backends.iter().filter(|backend| !backend.terminating);
        *self.ready.lock() = ReadyAddresses {
            addresses: ready.map(|backend| backend.address).collect(),
            by_token: None,
        };
        self.is_h2c.store(group.protocol == BackendProtocol::H2c, Relaxed);
        let previous = self.service.swap(group.service.clone().map(Arc::new));
        self.balancer.set(&group.backends);
        self.epoch.fetch_add(group.backends.is_empty().into(), Relaxed);
        if let Some(service) = group.service.as_ref().or(previous.as_deref()) {
            service.gate.backends_changed();
        }
    }

    /// Returns a number that changes when the group loses all backends. Connections of an older epoch are not
    /// reused, because a new pod may get an old address.
    pub fn epoch(&self) -> u32 {
        self.epoch.load(Relaxed)
    }

    pub fn may_sleep(&self) -> bool {
        self.service
            .load()
            .as_ref()
            .is_some_and(|service| service.monitors.is_some())
    }

    /// Returns the pending request for the group's endpoints, while the node lacks them.
    pub fn fetch(&self) -> Option<Arc<Fetch>> {
        self.service.load().as_ref()?.gate.fetch()
    }

    pub fn is_h2c(&self) -> bool {
        self.is_h2c.load(Relaxed)
    }

    /// Whether `backend` is a member and not terminating.
    pub fn is_ready(&self, backend: SocketAddr) -> bool {
        self.ready.lock().addresses.contains(&backend)
    }

    /// Whether no backend is ready.
    pub fn is_empty(&self) -> bool {
        self.ready.lock().addresses.is_empty()
    }

    /// Returns the value of the affinity cookie for an endpoint. Every node and release must compute the
    /// same.
    pub fn token(endpoint: SocketAddr) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(endpoint.to_string())[..12])
    }

    /// Returns the ready endpoints in the order in which a request with this hash tries them. This is
    /// rendezvous hashing: an endpoint that comes or goes moves only its own share of the hashes. Every node
    /// and release must compute the same.
    pub fn endpoints_for(&self, hash: u64) -> Vec<SocketAddr> {
        let score = |endpoint: &SocketAddr| {
            let bits = match endpoint.ip() {
                IpAddr::V4(ip) => ip.to_bits().into(),
                IpAddr::V6(ip) => ip.to_bits(),
            };
            let words = [(bits >> 64) as u64, bits as u64, endpoint.port().into()];
            words.into_iter().fold(hash, |score, word| mix(score ^ word))
        };
        let mut endpoints = Vec::from_iter(self.ready.lock().addresses.iter().copied());
        endpoints.sort_by_cached_key(|endpoint| Reverse(score(endpoint)));
        endpoints
    }

    /// Returns the ready endpoint that has this token.
    pub fn endpoint_of(&self, token: &[u8]) -> Option<SocketAddr> {
        let ReadyAddresses { addresses, by_token } = &mut *self.ready.lock();
        let index = || {
            addresses
                .iter()
                .map(|address| (Self::token(*address).into_bytes(), *address))
                .collect()
        };
        by_token.get_or_insert_with(index).get(token).copied()
    }
}

/// Makes every bit of the result depend on every bit of `value`. Source: the finalizer of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use skiff_netns_proxy::Backend;

    use super::*;

    /// Returns the last byte of the endpoint for each of 4,000 hashes.
    fn choices(endpoints: &[u8]) -> Vec<u8> {
        let backend = |last: &u8| Backend {
            address: ([10, 42, 0, *last], 80).into(),
            terminating: false,
        };
        let group = Group::default();
        let backends = endpoints.iter().map(backend).collect();
        group.set(
            &BackendGroup {
                backends,
                ..BackendGroup::default()
            },
            Reach::default(),
        );
        let last = |hash| match group.endpoints_for(hash)[0].ip() {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(_) => unreachable!(),
        };
        (0..4000).map(last).collect()
    }

    #[test]
    fn hashes_spread_evenly_and_only_those_of_a_lost_endpoint_move() {
        let before = choices(&[1, 2, 3, 4]);
        let after = choices(&[4, 2, 1]);
        for endpoint in 1..=4 {
            let share = before.iter().filter(|chosen| **chosen == endpoint).count();
            assert!((900..1100).contains(&share), "{share}");
        }
        assert!(
            before
                .iter()
                .zip(&after)
                .all(|(old, new)| old == new || *old == 3)
        );
    }

    /// Nodes of different releases must send a request to the same endpoint.
    #[test]
    fn the_choices_stay() {
        assert_eq!(choices(&[1, 2, 3, 4])[..12], [4, 4, 4, 4, 3, 2, 2, 1, 3, 2, 1, 3]);
    }
}
