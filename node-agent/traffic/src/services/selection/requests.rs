//! Passes clients' requests for endpoints from the traffic threads to the Service loop.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;
use skiff_netns_proxy::Fetch;
use skiff_protocol::endpoints::address_key;
use tokio::sync::Notify;

/// The limit on addresses whose PTR records are followed. At the limit all headless Services are followed, so
/// that clients cannot ask forever.
pub(super) const MAX_ADDRESSES: usize = 1024;

#[derive(Default)]
pub(super) struct ClientRequests {
    pub services: Mutex<Vec<String>>,
    /// The fetches for the addresses that clients have asked about, by subscription key.
    pub addresses: Mutex<HashMap<String, Arc<Fetch>>>,
    pub arrived: Arc<Notify>,
}

impl ClientRequests {
    pub fn service(self: &Arc<Self>, name: String) -> Arc<Fetch> {
        let requests = Arc::clone(self);
        Fetch::new(move || {
            requests.services.lock().push(name.clone());
            requests.arrived.notify_one();
        })
    }

    /// Returns the fetch for an address; `None` if the address is followed already, or if too many are.
    pub fn address(&self, address: IpAddr) -> Option<Arc<Fetch>> {
        let key = address_key(address);
        let mut addresses = self.addresses.lock();
        if let Some(fetch) = addresses.get(&key) {
            return (!fetch.is_released()).then(|| Arc::clone(fetch));
        }
        if addresses.len() == MAX_ADDRESSES {
            return None;
        }
        let arrived = Arc::clone(&self.arrived);
        let fetch = Fetch::new(move || arrived.notify_one());
        addresses.insert(key, Arc::clone(&fetch));
        Some(fetch)
    }
}
