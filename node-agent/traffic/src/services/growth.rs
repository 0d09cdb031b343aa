//! Services with their endpoints, and host ports, cost a node what their size suggests.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::{Value, json};
use skiff_growth::{Objects, Scenario, sample};
use skiff_netns_proxy::{Dialer, Handover, PortGuard, Protocol, Proxy, netns::Namespace};
use skiff_node_client::endpoints::{Interest, Update};

use super::{
    cache::ServiceCache,
    claims::{self, Probe},
    convert::{self, NodeLocation},
    links,
    machine::Machine,
    subscription,
};
use crate::{
    host_ports,
    ports::{Policy, Ports},
};

const NAME: &str = "tenant/shared";
/// The node's address. It and the cluster IP are on loopback, because the proxy opens real listeners.
const NODE: Ipv4Addr = Ipv4Addr::new(127, 103, 2, 2);

/// A kernel on which no other program listens.
struct Idle;

impl Probe for Idle {
    fn can_listen<'a>(&'a self, _: &'a str, _: Protocol, _: SocketAddr) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }
}

struct Nowhere;

impl Dialer for Nowhere {
    fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
        unreachable!("nothing is dialled")
    }
}

fn empty_table(dir: &tempfile::TempDir) -> Ports {
    Ports::open(dir.path().join("ports"), Policy::default(), Vec::new())
}

fn cache(objects: &Objects) -> ServiceCache {
    let mut cache = ServiceCache::default();
    cache.location = NodeLocation {
        host_ips: vec![NODE.into()],
        machine: Machine {
            ranges: vec![IpAddr::from(NODE).into()],
            lasting: [NODE.into()].into(),
        },
        ..NodeLocation::default()
    };
    let service: Service = objects.one("Service");
    cache.services.insert(NAME.to_owned(), Arc::new(service));
    cache.update(Update {
        removed: Vec::new(),
        added: objects.all("EndpointSlice").into_iter().map(Arc::new).collect(),
        covers: Interest::All,
    });
    cache
}

fn scenario(service: Value) -> Scenario {
    Scenario::new(10)
        .grow(service)
        .grow(sample("EndpointSlice"))
        .copies("EndpointSlice", |index, slice| {
            slice["endpoints"][0]["addresses"][0] =
                format!("10.78.{}.{}", index / 250, 1 + index % 250).into();
        })
}

fn load_balancer() -> Value {
    let mut service = sample("Service");
    service["spec"]["type"] = "LoadBalancer".into();
    service["spec"]["clusterIP"] = "127.103.2.1".into();
    service["spec"]["ports"][0]["port"] = 1024.into();
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": NODE}]}});
    service
}

/// Returns a scenario in which the slice serves the first 250 ports of a growing Service. Otherwise most
/// ports would have no endpoints, and cost nothing.
fn served_ports(service: Value) -> Scenario {
    let mut slice = sample("EndpointSlice");
    let ports = (1..=250).map(|index| json!({"name": skiff_growth::name(index), "port": 80}));
    slice["ports"] = ports.collect();
    Scenario::new(3)
        .grow_only(service, &["spec"])
        .grow_only(slice, &["endpoints"])
}

#[test]
fn a_service_with_its_endpoints_costs_what_its_size_suggests() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let _entered = runtime.enter();
    let dir = tempfile::tempdir().unwrap();
    let ports = Arc::new(empty_table(&dir));
    let here = Namespace::current("here").unwrap();
    let config = skiff_netns_proxy::Config {
        node: Arc::clone(&here),
        host: here,
        dialer: Arc::new(Nowhere),
        translator: None,
        handover: Handover::default(),
    };
    let proxy = Proxy::start(config).unwrap();
    proxy.set_guard(Arc::clone(&ports) as Arc<dyn PortGuard>);
    let served = served_ports(load_balancer())
        .always(&["Service.spec.ports", "Service.spec.loadBalancerSourceRanges"])
        .always(&["Service.spec.ports", "Service.spec.externalIPs"])
        .always(&["Service.spec.ports", "EndpointSlice.endpoints"]);
    let all = scenario(load_balancer()).always(&["Service.spec.ports", "EndpointSlice.ports"]);
    for scenario in [served, all] {
        scenario.check(|objects, meter| {
            let cache = cache(objects);
            meter.measure("names", || cache.record(NAME));
            meter.measure("routes", || subscription::resolve(&cache, NAME, true, &proxy));
            let services = || cache.services.values().map(Arc::as_ref);
            meter.measure("links", || links::ServiceLinks::new(services()));
            let update = claims::update(&cache, BTreeSet::from([NAME.to_owned()]), &ports, &Idle);
            let outcome = meter.measure("claims", || runtime.block_on(update)).remove(0);
            for part in outcome.proxied.services {
                // The cost is the same if another program has one of the ports.
                let _ = meter.measure("proxy", || runtime.block_on(ports.listen(&proxy, part)));
            }
            if outcome.proxied.endpoint_share.is_some() {
                meter.stop_at_limit("each port gets a share of the endpoints");
            }
            for part in convert::names(NAME) {
                meter.measure("removal", || runtime.block_on(proxy.remove(&part)));
            }
            ports.claim(NAME, Vec::new());
        });
    }
}

#[test]
fn a_headless_service_costs_what_its_size_suggests() {
    let mut service = sample("Service");
    service["spec"]["clusterIP"] = "None".into();
    scenario(service)
        .skip("Service.spec.loadBalancerSourceRanges")
        .always(&["EndpointSlice.endpoints", "EndpointSlice.ports"])
        .check(|objects, meter| {
            let cache = cache(objects);
            meter.measure("names", || cache.record(NAME));
        });
}

#[test]
fn the_claims_at_addresses_that_the_machine_has_end_at_the_budget() {
    let dir = tempfile::tempdir().unwrap();
    served_ports(load_balancer())
        .always(&["Service.spec.ports", "Service.spec.externalIPs"])
        .check(|objects, meter| {
            let mut cache = cache(objects);
            cache
                .location
                .machine
                .ranges
                .push("10.77.0.0/16".parse().unwrap());
            let ports = empty_table(&dir);
            let update = claims::update(&cache, BTreeSet::from([NAME.to_owned()]), &ports, &Idle);
            let outcomes = meter.measure("claims", || futures::executor::block_on(update));
            if let Some(refusal) = ports.excess(NAME) {
                meter.stop_at_limit(refusal);
            } else if outcomes[0].proxied.endpoint_share.is_some() {
                meter.stop_at_limit("each port gets a share of the endpoints");
            }
        });
}

#[test]
fn host_ports_cost_what_their_number_suggests() {
    const PORTS: &str = "Pod.spec.containers.ports";
    let dir = tempfile::tempdir().unwrap();
    for has_one_port in [false, true] {
        Scenario::new(2)
            .grow_only(sample("Pod"), &["spec.containers.ports", "metadata.labels"])
            .item(
                PORTS,
                json!({"containerPort": 80, "hostPort": "$number", "hostIP": "$ip"}),
            )
            .always(&[PORTS])
            .check(|objects, meter| {
                let mut pod: Pod = objects.one("Pod");
                // Only an earlier release has admitted a pod with one port at that many addresses.
                if has_one_port && let Some(spec) = &mut pod.spec {
                    for port in spec.containers[0].ports.iter_mut().flatten() {
                        port.host_port = Some(8080);
                    }
                }
                let ports = empty_table(&dir);
                let services = meter.measure("convert", || host_ports::host_ports(&pod, NODE, None));
                meter.measure("claims", || host_ports::claim(&ports, &services));
            });
    }
}
