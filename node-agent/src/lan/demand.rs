//! Follows the Services and Ingresses that need ports on the machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use anyhow::Result;
use futures::TryStreamExt as _;
use k8s_openapi::api::{
    core::v1::{Service, ServicePort},
    discovery::v1::EndpointSlice,
    networking::v1::Ingress,
};
use kube::{
    Api, Client, ResourceExt as _,
    config::{KubeConfigOptions, Kubeconfig},
    runtime::{WatchStreamExt as _, reflector, watcher},
};
use skiff_netns_proxy::Protocol;
use skiff_node_client::items;
use skiff_objects::ServiceFacts as _;
use skiff_protocol::{gateway::MARKER_SERVICE, names::load_balancer::DISABLED_MARKER};
use skiff_support::{Backoff, chain};
use skiff_traffic::Problems;
use tokio::{sync::watch, time::sleep};
use tracing::debug;

use super::{SwitchConfig, balancers};

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The objects that need ports on the machine.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Demand {
    /// The Services of the types NodePort and LoadBalancer, in the order of their names.
    pub exposed: Vec<Arc<Service>>,
    /// The Service that lists the ports of all Gateways.
    pub gateway_marker: Option<Arc<Service>>,
    /// Whether the built-in load balancer is disabled.
    pub is_balancer_disabled: bool,
    pub ingresses: Vec<Arc<Ingress>>,
    /// In a kind cluster, the nodes with an endpoint of each [local](balancers::is_local) load balancer, by
    /// its UID.
    pub endpoint_nodes: BTreeMap<Option<String>, BTreeSet<String>>,
}

impl Demand {
    fn set_services(&mut self, mut services: Vec<Arc<Service>>) {
        let find = |(namespace, name): (&str, &str)| {
            let mut all = services.iter();
            all.find(|service| {
                service.namespace().as_deref() == Some(namespace) && service.name_any() == name
            })
        };
        self.gateway_marker = find(MARKER_SERVICE).cloned();
        self.is_balancer_disabled = find(DISABLED_MARKER).is_some();
        services.retain(|service| service.may_have_node_ports());
        services.sort_by_key(|service| (service.namespace(), service.name_any()));
        self.exposed = services;
    }

    fn set_endpoint_nodes(&mut self, slices: &[Arc<EndpointSlice>]) {
        let local = self.exposed.iter().filter(|service| balancers::is_local(service));
        self.endpoint_nodes = local
            .map(|service| (service.uid(), balancers::endpoint_nodes(service, slices)))
            .collect();
    }
}

/// Keeps `demand` current, and writes the events of `problems`. The demand stays unchanged while the API is
/// down.
#[tracing::instrument(name = "port_demand", skip_all)]
pub(super) async fn follow(config: Arc<SwitchConfig>, demand: watch::Sender<Demand>, problems: Problems) {
    let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let Err(error) = watch_objects(&config, &demand, &problems).await;
        debug!(error = chain(&*error), "cannot watch Services and Ingresses");
        sleep(backoff.next_delay()).await;
    }
}

/// Watches Services and Ingresses. Ends at the first error, so that the next attempt reads renewed
/// credentials.
async fn watch_objects(
    config: &SwitchConfig,
    demand: &watch::Sender<Demand>,
    problems: &Problems,
) -> Result<Infallible> {
    let kubeconfig = Kubeconfig::read_from(&config.kubeconfig)?;
    let options = KubeConfigOptions {
        context: Some(config.context.clone()),
        ..KubeConfigOptions::default()
    };
    let mut settings = kube::Config::from_custom_kubeconfig(kubeconfig, &options).await?;
    settings.proxy_url = None;
    settings.default_retry = false;
    let client = Client::try_from(settings)?;
    let events_file = config.dir.join("open-events.json");
    let mut reporting = pin!(problems.report(client.clone(), &events_file));
    let (services, writer) = reflector::store::<Service>();
    let mut service_events =
        pin!(items::watch(Api::all(client.clone()), watcher::Config::default()).reflect(writer));
    let (slices, writer) = reflector::store::<EndpointSlice>();
    let mut slice_events =
        pin!(items::watch(Api::all(client.clone()), watcher::Config::default()).reflect(writer));
    // The watch of EndpointSlices starts when it is first polled.
    let mut needs_slices = false;
    let (ingresses, writer) = reflector::store::<Ingress>();
    let mut ingress_events = pin!(items::watch(Api::all(client), watcher::Config::default()).reflect(writer));
    let mut next = Demand::default();
    let mut has_services = false;
    let mut has_ingresses = false;
    let mut is_first = true;
    loop {
        tokio::select! {
            never = &mut reporting => match never {},
            event = service_events.try_next() => if is_complete(event?) {
                has_services = true;
                next.set_services(services.state());
                needs_slices |= config.subnet.is_some() && next.exposed.iter().any(|one| balancers::is_local(one));
                if needs_slices {
                    next.set_endpoint_nodes(&slices.state());
                }
            },
            event = slice_events.try_next(), if needs_slices => if is_complete(event?) {
                next.set_endpoint_nodes(&slices.state());
            },
            event = ingress_events.try_next() => if is_complete(event?) {
                has_ingresses = true;
                next.ingresses = ingresses.state();
            },
        }
        if has_services && has_ingresses {
            demand.send_if_modified(|known| std::mem::replace(known, next.clone()) != *known || is_first);
            is_first = false;
        }
    }
}

/// Returns whether the store holds all objects after this event.
fn is_complete<K>(event: Option<watcher::Event<K>>) -> bool {
    !matches!(event, Some(watcher::Event::Init | watcher::Event::InitApply(_)))
}

/// Returns the protocol of a port; `None` for one that is not served.
pub(super) fn protocol_of(port: &ServicePort) -> Option<Protocol> {
    match port.protocol.as_deref() {
        None | Some("TCP") => Some(Protocol::Tcp),
        Some("UDP") => Some(Protocol::Udp),
        Some(_) => None,
    }
}

/// Returns the TCP and UDP ports of a Service, with the `number` of each.
pub(super) fn ports_of(
    service: &Service,
    number: fn(&ServicePort) -> Option<i32>,
) -> impl Iterator<Item = (Protocol, u16)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.filter_map(move |port| {
        let protocol = protocol_of(port)?;
        let number = u16::try_from(number(port)?).ok()?;
        (number != 0).then_some((protocol, number))
    })
}
