//! The live state of a backend group, shared by its routes and by all threads.

use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;
use skiff_netns_proxy::SharedBalancer;

use crate::{BackendGroup, BackendProtocol};

#[derive(Default)]
pub(crate) struct Group {
    pub balancer: SharedBalancer,
    is_h2c: AtomicBool,
    ready: Mutex<HashSet<SocketAddr>>,
}

impl Group {
    pub fn set(&self, group: &BackendGroup) {
        let ready = group.backends.iter().filter(|backend| !backend.terminating);
        *self.ready.lock() = ready.map(|backend| backend.address).collect();
        self.is_h2c.store(group.protocol == BackendProtocol::H2c, Relaxed);
        self.balancer.set(&group.backends);
    }

    pub fn is_h2c(&self) -> bool {
        self.is_h2c.load(Relaxed)
    }

    /// Whether `backend` is a member and not terminating.
    pub fn is_ready(&self, backend: SocketAddr) -> bool {
        self.ready.lock().contains(&backend)
    }
}
