//! The keys that clients ask for, on their way from the traffic threads to the Service loop.

use std::{collections::VecDeque, net::IpAddr, sync::Arc};

use parking_lot::Mutex;
use skiff_endpoint_protocol::address_key;
use skiff_netns_proxy::Fetch;
use tokio::sync::Notify;

/// The addresses whose PTR records are followed. A further one replaces the oldest.
const MAX_ADDRESSES: usize = 1024;

#[derive(Default)]
pub(super) struct Asks {
    pub services: Mutex<Vec<String>>,
    /// Keys, oldest first.
    pub addresses: Mutex<VecDeque<(String, Arc<Fetch>)>>,
    pub arrived: Arc<Notify>,
}

impl Asks {
    pub fn service(self: &Arc<Self>, name: String) -> Arc<Fetch> {
        let asks = Arc::clone(self);
        Fetch::new(move || {
            asks.services.lock().push(name.clone());
            asks.arrived.notify_one();
        })
    }

    /// Returns `None` if the address is followed already, or if too many are awaited.
    pub fn address(&self, address: IpAddr) -> Option<Arc<Fetch>> {
        let (key, mut addresses) = (address_key(address), self.addresses.lock());
        if let Some((_, fetch)) = addresses.iter().find(|(known, _)| *known == key) {
            return (!fetch.is_released()).then(|| Arc::clone(fetch));
        }
        if addresses.len() == MAX_ADDRESSES {
            addresses.pop_front_if(|(_, fetch)| fetch.is_released())?;
        }
        let arrived = Arc::clone(&self.arrived);
        let fetch = Fetch::new(move || arrived.notify_one());
        addresses.push_back((key, Arc::clone(&fetch)));
        Some(fetch)
    }
}
