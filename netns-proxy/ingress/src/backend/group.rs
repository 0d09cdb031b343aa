//! The live state of a backend group, shared by its routes and by all threads.

use std::{
    collections::{HashMap, HashSet},
    net::SocketAddr,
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
    ready: Mutex<Ready>,
}

#[derive(Default)]
struct Ready {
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
        *self.ready.lock() = Ready {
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

    /// Returns a number that changes when the group loses all backends. Connections of an older epoch are not reused, because a new pod may
    /// get an old address.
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

    /// Returns the value of the affinity cookie for an endpoint. Every node and release must compute the same.
    pub fn token(endpoint: SocketAddr) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(endpoint.to_string())[..12])
    }

    /// Returns the ready endpoint that has this token.
    pub fn endpoint_of(&self, token: &[u8]) -> Option<SocketAddr> {
        let Ready { addresses, by_token } = &mut *self.ready.lock();
        let index = || {
            addresses
                .iter()
                .map(|address| (Self::token(*address).into_bytes(), *address))
                .collect()
        };
        by_token.get_or_insert_with(index).get(token).copied()
    }
}
