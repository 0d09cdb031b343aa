//! Resolves the names of authentication servers outside the cluster.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs as _},
    sync::Arc,
    time::{Duration, Instant},
};

use lru::LruCache;
use parking_lot::Mutex;
use skiff_netns_proxy::Backend;
use skiff_tasks::shares::{Limiter, Limits};
use tokio::time::timeout;
use tracing::debug;

use super::Group;
use crate::{BackendGroup, Reach};

const MAX_NAMES: usize = 1024;
/// The limit on concurrent lookups, each of which blocks a thread.
const MAX_LOOKUPS: usize = 16;
/// The longest wait for a lookup permit. No request waits longer for its authentication server.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
const LIFETIME: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Metadata services that are not link-local: Alibaba's, Azure's and that of AWS over IPv6.
const METADATA: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

#[derive(Clone)]
struct Name {
    group: Arc<Group>,
    /// When the addresses expire. The lock is held during a lookup.
    expires: Arc<tokio::sync::Mutex<Instant>>,
}

pub(crate) struct OutsideResolver {
    /// The cache, keyed by namespace, host and port, so that no namespace waits for a lookup in the queue of
    /// another.
    names: Mutex<LruCache<(String, String, u16), Name>>,
    lookups: Limiter,
}

impl Default for OutsideResolver {
    fn default() -> Self {
        Self {
            names: Mutex::new(LruCache::unbounded()),
            lookups: Limiter::new(Limits::new(MAX_LOOKUPS)),
        }
    }
}

impl OutsideResolver {
    /// Returns the permitted addresses of a server. Only those are dialled, so a name cannot change between
    /// check and use. Known addresses serve while they are looked up again, and if that fails.
    pub async fn resolve(&self, namespace: &str, host: &str, port: u16) -> Arc<Group> {
        let key = (namespace.to_owned(), host.to_owned(), port);
        let Name { group, expires } = {
            let mut names = self.names.lock();
            if names.len() > MAX_NAMES {
                names.pop_lru();
            }
            names
                .get_or_insert_ref(&key, || Name {
                    group: Arc::default(),
                    expires: Arc::new(Instant::now().into()),
                })
                .clone()
        };
        if let Ok(mut expires) = Arc::clone(&expires).try_lock_owned()
            && *expires <= Instant::now()
        {
            let group = Arc::clone(&group);
            let lookups = self.lookups.clone();
            tokio::spawn(async move {
                let (namespace, host, port) = key;
                let Ok(_turn) = timeout(TURN_TIMEOUT, lookups.acquire(&namespace)).await else {
                    return;
                };
                match tokio::task::spawn_blocking(move || (host, port).to_socket_addrs()).await {
                    Ok(Ok(addresses)) => {
                        let permitted = addresses.filter(|address| is_permitted_outside(address.ip()));
                        let backends = permitted
                            .map(|address| Backend {
                                address,
                                terminating: false,
                            })
                            .collect();
                        group.set(
                            &BackendGroup {
                                backends,
                                ..BackendGroup::default()
                            },
                            Reach::Outside,
                        );
                    }
                    failure => debug!(?failure, "cannot resolve an authentication server"),
                }
                *expires = Instant::now() + if group.is_empty() { RETRY_DELAY } else { LIFETIME };
            });
        }
        if group.is_empty() {
            drop(expires.lock().await);
        }
        group
    }
}

/// Whether an authentication server may have this address. The node's loopback and metadata services trust
/// whoever reaches them.
pub fn is_permitted_outside(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.octets()[0] == 0,
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4().is_some(),
    };
    !(is_local || address.is_loopback() || address.is_multicast() || METADATA.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_form_of_a_local_address_is_permitted() {
        for address in "127.0.0.2 0.0.0.0 :: ::1 ::ffff:127.0.0.1 ::127.0.0.1 169.254.1.1 fe80::1".split(' ')
        {
            assert!(!is_permitted_outside(address.parse().unwrap()), "{address}");
        }
        assert!(is_permitted_outside("192.0.2.1".parse().unwrap()));
    }
}
