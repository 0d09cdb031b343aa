use std::time::Duration;

use k8s_openapi::api::discovery::v1::Endpoint;
use serde_json::json;
use skiff_netns_proxy::dns;
use skiff_protocol::names::load_balancer::FROM_POOL;

use super::{endpoints::usable, *};
use crate::services::machine::Machine;

fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("object")
}

fn slice() -> EndpointSlice {
    parse(json!({
        "addressType": "IPv4",
        "ports": [{"name": "web", "port": 8080, "protocol": "TCP"}],
        "endpoints": [
            {"addresses": ["10.1.0.1"], "conditions": {"ready": true}},
            {"addresses": ["10.1.0.2"], "conditions": {"ready": false}},
            {"addresses": ["10.1.0.3"], "conditions": {"ready": false, "serving": true, "terminating": true}},
            {"addresses": ["10.1.0.4"], "hostname": "web-0"}
        ]
    }))
}

fn only(proxied: ProxiedService) -> proxy::Service {
    let [service] = proxied.services.try_into().expect("one service");
    service
}

/// Returns the last octet of the address of each backend of a port.
fn backends_of(service: &proxy::Service) -> Vec<u8> {
    let last = |backend: &Backend| match backend.address.ip() {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(_) => 0,
    };
    service.ports[0].backends.iter().map(last).collect()
}

fn here() -> NodeLocation {
    NodeLocation {
        node: "here".into(),
        zone: Some("east".into()),
        ..NodeLocation::default()
    }
}

#[test]
fn addresses_of_two_families_lead_to_the_endpoints_of_their_own() {
    let object: Service = parse(json!({"spec": {
            "type": "NodePort", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5", "fd00:96::5"],
            "ports": [{"name": "web", "port": 80, "nodePort": 30080},
                {"name": "dns", "port": 53, "nodePort": 30053, "protocol": "UDP"}]}}));
    let second: EndpointSlice = parse(json!({
            "addressType": "IPv6", "ports": [{"name": "web", "port": 8080}],
            "endpoints": [{"addresses": ["fd00:1::1"]}]}));
    let proxied = service("n/s", &object, &[&slice(), &second], &here());
    let [first, second] = &proxied.services[..] else {
        panic!("{proxied:?}")
    };
    assert_eq!(first.addresses, ["10.96.0.5".parse::<IpAddr>().expect("address")]);
    assert!(
        first.ports[0]
            .backends
            .iter()
            .all(|backend| backend.address.is_ipv4())
    );
    assert_eq!(first.ports[0].node_port, Some(30080));
    assert!(names("n/s").contains(&second.name));
    assert_eq!(
        second.addresses,
        ["fd00:96::5".parse::<IpAddr>().expect("address")]
    );
    let backends: Vec<String> = second.ports[0]
        .backends
        .iter()
        .map(|b| b.address.to_string())
        .collect();
    assert_eq!(backends, ["[fd00:1::1]:8080"]);
    let node_ports: Vec<_> = second.ports.iter().map(|port| port.node_port).collect();
    assert_eq!(
        node_ports,
        [None, Some(30053)],
        "TCP is listened for by the first"
    );
}

#[test]
fn external_addresses_without_backends_are_kept_only_after_a_sleep() {
    for (annotation, kept) in [("other", 0), (skiff_protocol::sleep::FOOTPRINT, 1)] {
        let object: Service = parse(json!({
                "metadata": {"annotations": {"skiff.dev/sleep-after": "1m", annotation: "{}"}},
                "spec": {"clusterIP": "10.96.0.5", "externalIPs": ["192.0.2.10"], "ports": [{"port": 80}]}}));
        assert_eq!(
            service("n/s", &object, &[], &here()).services[0].external.len(),
            kept
        );
    }
}

#[test]
fn a_local_service_that_may_sleep_is_served_by_every_node() {
    let object: Service = parse(json!({
            "metadata": {"annotations": {"skiff.dev/sleep-after": "1m"}},
            "spec": {"clusterIP": "10.96.0.5", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000,
                "ports": [{"name": "web", "port": 80, "nodePort": 30080}]},
            "status": {"conditions": [{"type": FROM_POOL, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}],
                "loadBalancer": {"ingress": [{"ip": "192.0.2.10"}]}}}));
    assert!(announced(&object, &[], &here()).is_some());
    assert_eq!(service("n/s", &object, &[], &here()).health, Some((31000, 1)));
    let external = |slice: &_| backends_of(&service("n/s", &object, &[slice], &here()).services[1]);
    let mut slice = slice();
    assert_eq!(external(&slice), [1, 3, 4]);
    slice.endpoints.as_mut().unwrap()[0].node_name = Some("here".into());
    assert_eq!(external(&slice), [1]);
}

#[test]
fn an_address_of_the_pool_is_announced_where_clients_from_outside_find_endpoints() {
    let object = |policy: &str, from_pool: &str| -> Service {
        parse(json!({
            "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]},
                "conditions": [{"type": FROM_POOL, "status": from_pool, "reason": "R", "message": "",
                    "lastTransitionTime": "2026-01-01T00:00:00Z"}]}
        }))
    };
    let slice: EndpointSlice = parse(json!({"addressType": "IPv4", "endpoints": [
        {"addresses": ["10.1.0.1"], "nodeName": "here"}
    ]}));
    let there = NodeLocation {
        node: "there".into(),
        ..here()
    };
    let excluded = NodeLocation {
        is_excluded: true,
        ..here()
    };
    let address = Some(Ipv4Addr::new(192, 0, 2, 1));
    let cluster = object("Cluster", "True");
    assert_eq!(announced(&cluster, &[&slice], &there), address);
    assert_eq!(announced(&cluster, &[&slice], &excluded), None);
    let local = object("Local", "True");
    assert_eq!(announced(&local, &[&slice], &here()), address);
    assert_eq!(announced(&local, &[&slice], &there), None);
    assert_eq!(announced(&object("Cluster", "False"), &[&slice], &here()), None);
}

#[test]
fn a_policy_of_local_keeps_to_the_endpoints_of_this_node_on_its_side_only() {
    let object: Service = parse(json!({
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.5", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30100,
            "externalIPs": ["192.0.2.7"], "ports": [{"name": "web", "port": 80, "nodePort": 30080}]},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"ip": "192.0.2.2", "ipMode": "Proxy"}]}}
    }));
    let slice: EndpointSlice = parse(json!({
        "addressType": "IPv4", "ports": [{"name": "web", "port": 8080}],
        "endpoints": [
            {"addresses": ["10.1.0.1"], "nodeName": "here"},
            {"addresses": ["10.1.0.2"], "nodeName": "there"},
            {"addresses": ["10.1.0.3"], "nodeName": "here", "conditions": {"ready": false}}
        ]
    }));
    let proxied = service("n/s", &object, &[&slice], &here());
    assert_eq!(proxied.health, Some((30100, 1)));
    let [inside, outside] = &proxied.services[..] else {
        panic!("{proxied:?}")
    };
    assert_eq!(
        (backends_of(inside), inside.ports[0].node_port),
        (vec![1, 2], None)
    );
    assert!(inside.external.is_empty());
    assert_eq!(
        (backends_of(outside), outside.ports[0].node_port),
        (vec![1], Some(30080))
    );
    assert_eq!(
        outside.external,
        ["192.0.2.7", "192.0.2.1"].map(|ip| ip.parse::<IpAddr>().expect("address"))
    );
    assert!(names("n/s").contains(&outside.name) && outside.addresses.is_empty());

    let mut both = object.clone();
    both.spec.as_mut().expect("spec").internal_traffic_policy = Some("Local".into());
    assert_eq!(backends_of(&only(service("n/s", &both, &[&slice], &here()))), [1]);
    let nobody = NodeLocation {
        node: "elsewhere".into(),
        ..here()
    };
    let proxied = service("n/s", &object, &[&slice], &nobody);
    assert_eq!(proxied.health, Some((30100, 0)));
    assert!(proxied.services[1].ports[0].backends.is_empty());
}

#[test]
fn ranges_of_a_load_balancer_restrict_its_addresses_and_nothing_else() {
    let object: Service = parse(json!({
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.5", "loadBalancerSourceRanges": ["192.0.2.128/25 "],
            "externalIPs": ["192.0.2.7"], "ports": [{"name": "web", "port": 80, "nodePort": 30080}]},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
    }));
    let proxied = service("n/s", &object, &[&slice()], &here());
    let [open, restricted] = &proxied.services[..] else {
        panic!("{proxied:?}")
    };
    let address = |last: u8| IpAddr::from([192, 0, 2, last]);
    assert_eq!((&open.clients, &open.external[..]), (&None, &[address(7)][..]));
    assert_eq!(open.ports[0].node_port, Some(30080));
    assert_eq!(restricted.clients, Some([address(128)..=address(255)].into()));
    assert_eq!(restricted.external, [address(1)]);
    assert_eq!(restricted.ports[0].node_port, None);
    assert_eq!(backends_of(restricted), backends_of(open));
    assert!(names("n/s").contains(&restricted.name));
}

#[test]
fn hints_are_followed_when_every_ready_endpoint_has_one_and_one_is_ours() {
    let object: Service = parse(json!({"spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]}}));
    let with_endpoints = |endpoints: serde_json::Value| {
        let slice: EndpointSlice =
            parse(json!({"addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints}));
        backends_of(&only(service("n/s", &object, &[&slice], &here())))
    };
    let zone = |last: u8, zone: &str| json!({"addresses": [format!("10.1.0.{last}")], "hints": {"forZones": [{"name": zone}]}});
    assert_eq!(with_endpoints(json!([zone(1, "east"), zone(2, "west")])), [1]);
    assert_eq!(
        with_endpoints(json!([zone(1, "north"), zone(2, "west")])),
        [1, 2],
        "none is ours"
    );
    assert_eq!(
        with_endpoints(json!([zone(1, "east"), {"addresses": ["10.1.0.2"]}])),
        [1, 2],
        "one has no hint"
    );
    let node = |last: u8, node: &str| {
        json!({"addresses": [format!("10.1.0.{last}")],
                "hints": {"forZones": [{"name": "east"}], "forNodes": [{"name": node}]}})
    };
    assert_eq!(with_endpoints(json!([node(1, "here"), node(2, "there")])), [1]);
    assert_eq!(
        with_endpoints(json!([node(1, "there"), node(2, "there")])),
        [1, 2],
        "the zone then"
    );
}

#[test]
fn the_only_api_server_is_found_wherever_its_machine_is_now() {
    let object: Service = parse(json!({"spec": {"clusterIP": "10.96.0.1", "ports": [{"port": 443}]}}));
    let reached = |name: &str, published: &[&str], now: &str| {
        let endpoints: Vec<_> = published.iter().map(|ip| json!({ "addresses": [ip] })).collect();
        let slice: EndpointSlice =
            parse(json!({"addressType": "IPv4", "ports": [{"port": 6443}], "endpoints": endpoints}));
        let location = NodeLocation {
            host_ips: vec![now.parse().unwrap()],
            machine: Machine {
                ranges: vec!["127.0.0.1/8".parse().unwrap(), "192.0.2.9/32".parse().unwrap()],
                ..Machine::default()
            },
            server: "127.0.0.1:6443".parse().ok(),
            ..here()
        };
        let service = only(service(name, &object, &[&slice], &location));
        let backends = service.ports[0].backends.iter();
        backends.map(|one| one.address.to_string()).collect::<Vec<_>>()
    };
    let api = "default/kubernetes";
    assert_eq!(
        reached(api, &["192.0.2.1"], "198.51.100.7"),
        ["198.51.100.7:6443"]
    );
    assert_eq!(
        reached(api, &["192.0.2.9"], "198.51.100.7"),
        ["192.0.2.9:6443"],
        "another one that it was told to publish"
    );
    assert_eq!(reached(api, &["192.0.2.1"], "127.0.0.1"), ["127.0.0.1:6443"]);
    assert_eq!(reached(api, &["127.0.0.1"], "198.51.100.7"), ["127.0.0.1:6443"]);
    let all = ["192.0.2.1", "192.0.2.2"];
    assert_eq!(reached(api, &all, "198.51.100.7").len(), 2);
    assert!(reached("default/other", &["127.0.0.1"], "198.51.100.7").is_empty());
}

#[test]
fn the_hosts_loopback_is_no_backend_however_it_is_written() {
    let object: Service = parse(json!({"spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]}}));
    let slice: EndpointSlice = parse(
        json!({"addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [
            {"addresses": ["127.0.0.1"]}, {"addresses": ["127.8.8.8"]}, {"addresses": ["0.0.0.0"]}, {"addresses": ["::1"]},
            {"addresses": ["::ffff:127.0.0.1"]}, {"addresses": ["10.1.0.9"]}
        ]}),
    );
    assert_eq!(
        backends_of(&only(service("n/s", &object, &[&slice], &here()))),
        [9]
    );
}

#[test]
fn published_endpoints_that_are_not_ready_count_as_ready() {
    let endpoint: Endpoint = parse(json!({"addresses": ["10.1.0.1"],
            "conditions": {"ready": true, "serving": false, "terminating": true}}));
    assert_eq!(usable(&endpoint), Some(false));
}

#[test]
fn only_endpoints_that_may_get_connections_are_backends() {
    let object: Service = parse(json!({
        "metadata": {"name": "s"},
        "spec": {"clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "sessionAffinity": "ClientIP",
            "ports": [{"name": "web", "port": 80, "nodePort": 30080}, {"name": "other", "port": 81}]}
    }));
    let value = only(service("n/s", &object, &[&slice()], &NodeLocation::default()));
    assert_eq!(value.addresses.len(), 1);
    assert_eq!(value.affinity, Some(Duration::from_secs(10_800)));
    assert_eq!(value.ports[0].node_port, Some(30080));
    let backend = |text: &str, terminating| Backend {
        address: text.parse().expect("address"),
        terminating,
    };
    assert_eq!(
        value.ports[0].backends,
        vec![
            backend("10.1.0.1:8080", false),
            backend("10.1.0.3:8080", true),
            backend("10.1.0.4:8080", false)
        ]
    );
    assert!(value.ports[1].backends.is_empty());
}

#[test]
fn a_headless_service_is_only_in_dns() {
    let object: Service = parse(json!({"spec": {"clusterIP": "None", "ports": [{"port": 80}]}}));
    assert_eq!(
        service("n/s", &object, &[&slice()], &NodeLocation::default()),
        ProxiedService::default()
    );
    // Pods whose port of the same name has another number are in another slice; one is in both.
    let other: EndpointSlice = parse(json!({
        "addressType": "IPv4", "ports": [{"name": "web", "port": 9090}],
        "endpoints": [{"addresses": ["10.1.0.1"]}, {"addresses": ["10.1.0.5"]}]
    }));
    let record = record(&object, &[&slice(), &other]);
    let hosts: Vec<_> = record.endpoints.iter().map(|one| one.host.as_deref()).collect();
    assert_eq!(hosts, [None, Some("web-0"), None]);
    let numbers = |one: &dns::Endpoint| one.ports.concat().iter().map(|port| port.2).collect();
    let ports: Vec<Vec<u16>> = record.endpoints.iter().map(numbers).collect();
    assert_eq!(ports, [vec![8080, 9090], vec![8080], vec![9090]]);
}

#[test]
fn an_external_name_is_an_alias() {
    let object: Service = parse(json!({"spec": {"type": "ExternalName", "externalName": "db.test"}}));
    assert_eq!(record(&object, &[]).external_name.as_deref(), Some("db.test"));
}
