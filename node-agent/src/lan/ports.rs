//! Opens the cluster's NodePorts, Ingress ports and Gateway ports on the machine, with the Service proxy. The backends are the nodes.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    net::{IpAddr, Ipv4Addr},
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Result;
use futures::TryStreamExt as _;
use k8s_openapi::api::{
    core::v1::{Service, ServicePort},
    networking::v1::Ingress,
};
use kube::{
    Api, Client,
    config::{KubeConfigOptions, Kubeconfig},
    runtime::{WatchStreamExt as _, reflector, watcher},
};
use skiff_netns_proxy::{
    self as proxy, Backend, Dialer, Handover, Protocol, Proxy, netns::Namespace, succession::Loading,
};
use skiff_node_client::items;
use skiff_protocol::gateway::MARKER_SERVICE;
use skiff_support::Backoff;
use skiff_support::chain;
use tokio::{sync::watch, time::sleep};
use tracing::debug;

use super::SwitchConfig;

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The longest delay before a retry, both of the API and of ports that are taken.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

type Ports = BTreeSet<(Protocol, u16)>;

/// The ports that the cluster's objects call for.
#[derive(Clone, Default, PartialEq)]
struct Demand {
    node_ports: Ports,
    gateway_ports: Ports,
    has_ingress: bool,
}

struct RouterDialer(Arc<Namespace>);

impl Dialer for RouterDialer {
    fn namespace(&self, _backend: IpAddr) -> Arc<Namespace> {
        Arc::clone(&self.0)
    }
}

/// Keeps the machine's listeners equal to the demand.
pub(super) struct Publisher {
    pub config: Arc<SwitchConfig>,
    pub router: Arc<Namespace>,
    pub machine: Arc<Namespace>,
    pub nodes: watch::Receiver<Vec<Ipv4Addr>>,
    pub errors: watch::Sender<Vec<String>>,
}

impl Publisher {
    /// Publishes the ports, and puts the proxy into `slot` once it is needed. Returns only if it cannot start.
    pub async fn run(
        mut self,
        slot: &OnceLock<Arc<Proxy>>,
        handover: Handover,
        loading: Loading,
    ) -> Result<Infallible> {
        let (sender, mut demand) = watch::channel(Demand::default());
        tokio::spawn(follow(Arc::clone(&self.config), sender));
        demand.changed().await?;
        let has_inherited = !handover.found.is_empty();
        let needs_proxy = |demand: &Demand| has_inherited || *demand != Demand::default();
        let mut loading = needs_proxy(&demand.borrow()).then_some(loading);
        demand.wait_for(needs_proxy).await?;
        let proxy = Proxy::start(proxy::Config {
            node: Arc::clone(&self.router),
            host: self.machine,
            dialer: Arc::new(RouterDialer(self.router)),
            translator: None,
            handover,
        })?;
        let proxy = slot.get_or_init(|| Arc::new(proxy));
        let config = &self.config;
        loop {
            let Demand {
                node_ports,
                gateway_ports,
                has_ingress,
            } = demand.borrow_and_update().clone();
            let nodes = self.nodes.borrow_and_update().clone();
            let ingress = [config.ingress.http_port, config.ingress.https_port]
                .into_iter()
                .flatten();
            let ingress = ingress.filter(|_| has_ingress).map(|port| (Protocol::Tcp, port));
            let mut errors = Vec::new();
            for (name, addresses, ports) in [
                ("NodePort", &config.node_port_addresses[..], node_ports),
                (
                    "Ingress",
                    config.ingress.address.as_slice(),
                    ingress.chain(gateway_ports).collect(),
                ),
            ] {
                if let Err(error) = proxy.set(service(name, addresses, ports, &nodes)).await {
                    errors.push(format!(
                        "{name}: cannot listen on {}: {}",
                        error.address, error.source
                    ));
                }
            }
            if loading.take().is_some() {
                let proxy = Arc::clone(proxy);
                tokio::spawn(async move { proxy.close_unwanted().await });
            }
            let must_retry = !errors.is_empty();
            self.errors.send_replace(errors);
            tokio::select! {
                changed = demand.changed() => changed?,
                changed = self.nodes.changed() => changed?,
                () = sleep(MAX_RETRY_DELAY), if must_retry => {}
            }
        }
    }
}

fn service(name: &str, addresses: &[IpAddr], ports: Ports, nodes: &[Ipv4Addr]) -> proxy::Service {
    let port = |(protocol, port)| {
        let backend = |node: &Ipv4Addr| Backend {
            address: (*node, port).into(),
            terminating: false,
        };
        proxy::Port {
            name: String::new(),
            protocol,
            port,
            node_port: Some(port),
            backends: nodes.iter().map(backend).collect(),
        }
    };
    proxy::Service {
        name: name.to_owned(),
        addresses: Vec::new(),
        ports: ports.into_iter().map(port).collect(),
        affinity: None,
        host_addresses: addresses.to_vec(),
        external: Vec::new(),
        clients: None,
    }
}

/// Keeps `demand` current. The demand stays unchanged while the API is down.
async fn follow(config: Arc<SwitchConfig>, demand: watch::Sender<Demand>) {
    let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let Err(error) = watch_objects(&config, &demand).await;
        debug!(error = chain(&*error), "cannot watch Services and Ingresses");
        sleep(backoff.next_delay()).await;
    }
}

/// Watches Services and Ingresses. Ends at the first error, so that the next attempt reads renewed credentials.
async fn watch_objects(config: &SwitchConfig, demand: &watch::Sender<Demand>) -> Result<Infallible> {
    let kubeconfig = Kubeconfig::read_from(&config.kubeconfig)?;
    let mut settings =
        kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    settings.proxy_url = None;
    settings.default_retry = false;
    let client = Client::try_from(settings)?;
    let (services, writer) = reflector::store::<Service>();
    let mut service_events =
        pin!(items::watch(Api::all(client.clone()), watcher::Config::default()).reflect(writer));
    let (ingresses, writer) = reflector::store::<Ingress>();
    let mut ingress_events = pin!(items::watch(Api::all(client), watcher::Config::default()).reflect(writer));
    let (mut ports, mut has_ingress, mut is_first) = (None::<Ports>, None, true);
    loop {
        tokio::select! {
            event = service_events.try_next() => if is_complete(event?) {
                ports = Some(services.state().iter().flat_map(|service| ports_of(service, |port| port.node_port)).collect());
            },
            event = ingress_events.try_next() => if is_complete(event?) {
                has_ingress = Some(!ingresses.is_empty());
            },
        }
        if let (Some(node_ports), Some(has_ingress)) = (ports.clone(), has_ingress) {
            let marker = services.get(&reflector::ObjectRef::new(MARKER_SERVICE.1).within(MARKER_SERVICE.0));
            let next = Demand {
                gateway_ports: marker
                    .iter()
                    .flat_map(|service| ports_of(service, |port| Some(port.port)))
                    .collect(),
                node_ports,
                has_ingress,
            };
            demand.send_if_modified(|known| std::mem::replace(known, next) != *known || is_first);
            is_first = false;
        }
    }
}

/// Returns whether the store holds all objects after this event.
fn is_complete<K>(event: Option<watcher::Event<K>>) -> bool {
    !matches!(event, Some(watcher::Event::Init | watcher::Event::InitApply(_)))
}

fn ports_of(
    service: &Service,
    number: fn(&ServicePort) -> Option<i32>,
) -> impl Iterator<Item = (Protocol, u16)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.filter_map(move |port| {
        let protocol = match port.protocol.as_deref() {
            None | Some("TCP") => Protocol::Tcp,
            Some("UDP") => Protocol::Udp,
            Some(_) => return None,
        };
        let number = u16::try_from(number(port)?).ok()?;
        (number != 0).then_some((protocol, number))
    })
}
