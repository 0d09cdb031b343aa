//! The parts that go on carrying connections after their process has retired.

use std::{sync::Arc, time::Duration};

use skiff_netns_proxy::{
    Proxy,
    succession::{self, Phase, sockets},
};
use skiff_pod_network::PodNetwork;
use skiff_socket::budget::DESCRIPTORS;
use tokio::time::sleep;

/// The time left for handshakes under way, and for the replies to forwarded datagrams.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The interval at which the descriptor budget is polled. With polling, closing a connection never has to
/// wake anything.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The parts that carry connections. Call `detach`, `give_way` and `drain` in that order.
pub struct DataPath {
    /// Egress and the tunnel.
    pub network: Arc<PodNetwork>,
    /// The Service proxy, if it has started.
    pub proxy: Option<Arc<Proxy>>,
    /// The HTTP proxy, if it has started.
    pub http: Option<skiff_ingress::Proxy>,
}

impl DataPath {
    /// Keeps the listeners serving when their controllers are dropped.
    pub fn detach(&self) {
        succession::enter(Phase::Retired);
        if let Some(http) = &self.http {
            http.detach();
        }
    }

    /// Stops reading the sockets that a successor shares.
    pub async fn give_way(&self) {
        succession::enter(Phase::Draining);
        if let Some(proxy) = &self.proxy {
            proxy.stop_accepting().await;
        }
        self.network.give_way();
        sockets::close_unclaimed();
    }

    /// Returns when the last connection has ended.
    pub async fn drain(&self) {
        let http = async {
            if let Some(http) = &self.http {
                http.drain().await;
            }
        };
        let release = async {
            sleep(SETTLE_TIME).await;
            if let Some(proxy) = &self.proxy {
                proxy.release().await;
            }
            self.network.release().await;
        };
        tokio::join!(http, release);
        while DESCRIPTORS.held_by_traffic() > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }
}
