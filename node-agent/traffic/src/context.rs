//! The state that Services, the Ingress, policies and peers share.

use std::{
    collections::BTreeSet,
    io,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use skiff_netns_proxy::Proxy;
use skiff_node_client::NodeContext;
use skiff_pod_network::{OFFLINE_ADDRESS, PodNetwork};
use skiff_tasks::Tasks;
use tokio::sync::watch;

use crate::{
    config::Config,
    events::Problems,
    http_ports::{HttpPorts, Place, Port},
    ports::{Ports, notice::KnownNode},
};

pub(crate) struct Context {
    pub config: Config,
    pub node: Arc<NodeContext>,
    pub tasks: Tasks,
    /// The faults that have a Warning event while they last.
    pub problems: Problems,
    /// The owners of the host's ports.
    pub ports: Arc<Ports>,
    /// The port of the kubelet endpoint; 0 if that is off.
    pub kubelet_port: u16,
    /// The pod network, which is set once when it is up.
    pub network: watch::Sender<Option<Arc<PodNetwork>>>,
    pub proxy: OnceLock<Arc<Proxy>>,
    pub http_ports: HttpPorts,
    /// Whether the cluster is known to have no NetworkPolicy.
    pub lacks_policies: Arc<std::sync::atomic::AtomicBool>,
    /// All Nodes; `None` until those are listed.
    pub nodes: watch::Sender<Option<Vec<KnownNode>>>,
    /// The load balancer addresses of all Services; `None` until those are listed.
    pub service_addresses: watch::Sender<Option<BTreeSet<IpAddr>>>,
}

impl Context {
    /// Waits until the pod network is up, and returns it.
    pub async fn network(&self) -> Arc<PodNetwork> {
        let mut receiver = self.network.subscribe();
        match receiver
            .wait_for(Option::is_some)
            .await
            .map(|network| network.clone())
        {
            Ok(Some(network)) => network,
            // This arm is unreachable, because `self` owns the sender.
            _ => std::future::pending().await,
        }
    }

    /// Returns the pod network if it is up.
    pub fn network_now(&self) -> Option<Arc<PodNetwork>> {
        self.network.borrow().clone()
    }

    /// Makes the HTTP proxy serve a port of the host that `owner` holds, unless it does already.
    pub async fn open_http_port(
        &self,
        owner: &str,
        http: &skiff_ingress::Proxy,
        place: Place,
        port: u16,
    ) -> io::Result<Arc<Port>> {
        let binder = self
            .proxy()
            .ok_or_else(|| io::Error::other("the Service proxy is not running"))?;
        self.http_ports.open(binder, owner, http, place, port).await
    }

    /// Makes changed claims on ports take effect. Without a proxy nothing listens, and the first Services
    /// commit them.
    pub async fn commit_ports(&self) {
        if let Some(proxy) = self.proxy() {
            self.ports.commit(proxy).await;
        }
    }

    /// Returns the addresses at which pods reach the machine.
    pub fn machine_addresses(&self) -> Vec<IpAddr> {
        if let Some(machine) = &self.config.machine {
            return vec![machine.address()];
        }
        let mut addresses = self.node.host_ips();
        if !self.config.loopback.shared_ports.is_empty() {
            addresses.push(OFFLINE_ADDRESS.into());
        }
        addresses
    }

    /// Returns the proxy if it is up.
    pub fn proxy(&self) -> Option<&Arc<Proxy>> {
        self.proxy.get()
    }
}
