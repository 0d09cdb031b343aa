//! The pod network's steps in a graceful restart ([`skiff_netns_proxy::succession`]).

use crate::{PodNetwork, netlink};

impl PodNetwork {
    /// Waits until every pod that has an address is attached, so that the proxy can dial it.
    pub async fn pods_attached(&self) {
        loop {
            let changed = self.pods_changed.notified();
            let addresses = self.addresses().await;
            if addresses
                .values()
                .all(|address| self.pod(address.v4.into()).is_some())
            {
                return;
            }
            changed.await;
        }
    }

    /// Frees the resources that a successor needs to start. The runtime that started this network must have
    /// ended. Traffic goes on.
    pub async fn retire(&self) {
        if let Some(translation) = &self.translation {
            translation.release();
        }
        // The sockets are closed on the namespace's thread, so that changes which were already queued there
        // have ended too. The call fails only if that thread has ended, and then its sockets are closed.
        let _ = self.node.run(netlink::close_idle).await;
    }

    /// Leaves the tunnel and new connections to the successor. Blocks until the tunnel's threads have ended.
    pub fn give_way(&self) {
        self.peer_network.stop();
        if let Some(hold) = &self.hold {
            hold.stop_forwarding();
        }
    }

    /// Closes the sockets that established connections do not need.
    pub async fn release(&self) {
        if let Some(hold) = &self.hold {
            hold.release().await;
        }
    }
}
