//! The rules that kube-proxy 1.34 applies to Services and EndpointSlices, one in each row. Source:
//! Kubernetes, `cmd/kube-proxy/app` and `pkg/proxy`. docs/reference/networking.md lists the rules in which
//! skiff differs.
//!
//! Two further differences are minor. The Service `kubernetes` without endpoints of its family uses those of
//! the other, and a health check outside `--node-port-address` is accepted and closed. kube-proxy refuses
//! both.

use serde_json::{Value, from_value, json};
use skiff_protocol::names::service::{HEADLESS, PROXY_NAME};

use super::*;
use crate::services::machine::Machine;

/// Sets the fields of `changes` in `object`, and merges objects.
fn merged(mut object: Value, changes: &Value) -> Value {
    let (Value::Object(_), Value::Object(fields)) = (&object, changes) else {
        return changes.clone();
    };
    for (name, change) in fields {
        object[name] = merged(object[name].take(), change);
    }
    object
}

fn web(changes: &Value) -> Service {
    let base = json!({"spec": {"clusterIP": "10.96.0.5", "ports": [{"name": "web", "port": 80}]}});
    from_value(merged(base, changes)).unwrap()
}

fn slice(changes: &Value) -> EndpointSlice {
    let base = json!({"addressType": "IPv4", "ports": [{"name": "web", "port": 8080}], "endpoints": [at(1, json!({}))]});
    from_value(merged(base, changes)).unwrap()
}

fn at(last: u8, changes: Value) -> Value {
    merged(json!({"addresses": [format!("10.1.0.{last}")]}), &changes)
}

fn here() -> NodeLocation {
    NodeLocation {
        node: "here".into(),
        zone: Some("east".into()),
        host_ips: vec![[198, 51, 100, 7].into()],
        machine: Machine {
            ranges: vec![
                "198.51.100.7/32".parse().unwrap(),
                "192.0.2.1/32".parse().unwrap(),
            ],
            ..Machine::default()
        },
        ..NodeLocation::default()
    }
}

fn convert(changes: &Value, slices: &[Value]) -> ProxiedService {
    let slices = Vec::from_iter(slices.iter().map(slice));
    service("n/s", &web(changes), &Vec::from_iter(&slices), &here())
}

/// Lists the backends of the first port. Those of `10.1.0.N:8080` are shown as `N`, and terminating ones end
/// in `t`.
fn targets(service: &proxy::Service) -> String {
    let show = |backend: &Backend| {
        let address = backend
            .address
            .to_string()
            .replace("10.1.0.", "")
            .replace(":8080", "");
        address + if backend.terminating { "t" } else { "" }
    };
    Vec::from_iter(service.ports[0].backends.iter().map(show)).join(" ")
}

fn labelled(label: &str, value: &str) -> Value {
    json!({"metadata": {"labels": {label: value}}})
}

fn on(node: &str, ready: Value, serving: Value, terminating: Value) -> Value {
    json!({"nodeName": node, "conditions": {"ready": ready, "serving": serving, "terminating": terminating}})
}

#[test]
fn endpoints_are_selected_as_by_kube_proxy() {
    let yes = || json!(true);
    let no = || json!(false);
    let unset = || Value::Null;
    let with_endpoints = |endpoints: &[Value]| json!({"endpoints": endpoints});
    let one = |ready, serving, terminating| {
        vec![with_endpoints(&[at(1, on("there", ready, serving, terminating))])]
    };
    let ready = |last, node| at(last, on(node, yes(), yes(), no()));
    let unready = |last| at(last, on("here", no(), no(), no()));
    let ending = |last, node| at(last, on(node, no(), yes(), yes()));
    let zone = |endpoint, zone: &str| merged(endpoint, &json!({"hints": {"forZones": [{"name": zone}]}}));
    let node = |endpoint, node: &str| merged(endpoint, &json!({"hints": {"forNodes": [{"name": node}]}}));
    let port = |port: Value| json!({"ports": [port]});
    let six = || json!({"addressType": "IPv6", "endpoints": [{"addresses": ["fd00::1"]}]});
    let [east, west] = [(1, "east"), (2, "west")].map(|(last, name)| zone(ready(last, "there"), name));
    #[rustfmt::skip]
    let cluster = [
        ("an endpoint without conditions is ready", vec![json!({})], "1"),
        ("an unready one is left out", one(no(), unset(), unset()), ""),
        ("serving alone is not enough", one(no(), yes(), no()), ""),
        ("a serving, terminating one is a fallback", one(no(), yes(), yes()), "1t"),
        ("serving is true unless it is set", one(no(), unset(), yes()), "1t"),
        ("a terminating one must serve", one(no(), no(), yes()), ""),
        ("ready overrides the other conditions", one(yes(), no(), yes()), "1"),
        ("only the first address counts", vec![with_endpoints(&[json!({"addresses": ["10.1.0.2", "10.1.0.1"]})])], "2"),
        ("an endpoint needs an address", vec![with_endpoints(&[json!({"addresses": []})])], ""),
        ("a slice for another proxy is left out", vec![labelled(PROXY_NAME, "x")], ""),
        ("a headless slice is left out", vec![labelled(HEADLESS, "")], ""),
        ("FQDN slices are left out", vec![json!({"addressType": "FQDN"})], ""),
        ("slices of the other family are left out", vec![json!({}), six()], "1"),
        ("even if there are no others", vec![six()], ""),
        ("ports match by name, not by number", vec![port(json!({"name": "other", "port": 80}))], ""),
        ("ports match by protocol", vec![port(json!({"name": "web", "port": 8080, "protocol": "UDP"}))], ""),
        ("a port needs a number", vec![port(json!({"name": "web"})), port(json!({"name": "web", "port": 0}))], ""),
        ("each slice has its own number", vec![json!({}), port(json!({"name": "web", "port": 9090}))], "1 1:9090"),
        ("a duplicate counts once", vec![json!({}), json!({})], "1"),
        ("a new pod replaces a terminating one at its address", vec![with_endpoints(&[ending(1, "here")]), with_endpoints(&[ready(1, "here")])], "1"),
        ("in either order", vec![with_endpoints(&[ready(1, "here")]), with_endpoints(&[ending(1, "here")])], "1"),
        ("even before it is ready", vec![with_endpoints(&[ending(1, "here")]), with_endpoints(&[unready(1)])], ""),
        ("zone hints apply", vec![with_endpoints(&[east.clone(), west.clone()])], "1"),
        ("unless none is for this zone", vec![with_endpoints(std::slice::from_ref(&west))], "2"),
        ("unless a ready endpoint has none", vec![with_endpoints(&[east.clone(), ready(2, "there")])], "1 2"),
        ("an unready endpoint needs no hint", vec![with_endpoints(&[east.clone(), west.clone(), unready(3)])], "1"),
        ("and its hint does not count", vec![with_endpoints(&[zone(unready(1), "east"), west.clone()])], "2"),
        ("the fallback ignores hints", vec![with_endpoints(&[zone(ending(1, "here"), "east"), zone(ending(2, "there"), "west")])], "1t 2t"),
        ("node hints go first", vec![with_endpoints(&[node(east.clone(), "there"), node(west.clone(), "here")])], "2"),
        ("then zone hints", vec![with_endpoints(&[node(east.clone(), "there"), node(west.clone(), "there")])], "1"),
    ];
    for (rule, slices, expected) in cluster {
        assert_eq!(
            targets(&convert(&json!({}), &slices).services[0]),
            expected,
            "{rule}"
        );
    }
    #[rustfmt::skip]
    let local = [
        ("Local uses this node's endpoints", with_endpoints(&[ready(1, "here"), ready(2, "there"), at(3, json!({}))]), "1", 1),
        ("and no others", with_endpoints(&[ready(2, "there")]), "", 0),
        ("its fallback is local, and not healthy", with_endpoints(&[ending(1, "here"), ready(2, "there")]), "1t", 0),
        ("it ignores hints", with_endpoints(&[zone(ready(1, "here"), "west"), zone(ready(2, "here"), "east")]), "1 2", 2),
        ("the health check counts addresses", with_endpoints(&[ready(1, "here"), ready(1, "here")]), "1", 1),
        ("and only those with a port", json!({"ports": [], "endpoints": [ready(1, "here")]}), "", 0),
    ];
    let policies = json!({"spec": {"internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30100}});
    for (rule, slice, expected, healthy) in local {
        let proxied = convert(&policies, &[slice]);
        let seen = (targets(&proxied.services[0]), proxied.health);
        assert_eq!(seen, (expected.to_owned(), Some((30100, healthy))), "{rule}");
    }
}

/// Lists each way into a Service with its backends, and with the first addresses of the clients that may use
/// it.
fn entrances(proxied: &ProxiedService) -> String {
    let mut all = Vec::new();
    for service in &proxied.services {
        let Some(port) = service.ports.first() else {
            continue;
        };
        let addresses = service
            .addresses
            .iter()
            .chain(&service.external)
            .map(ToString::to_string);
        let clients = service.clients.iter().flat_map(|ranges| ranges.iter());
        let clients = Vec::from_iter(clients.map(|range| format!(" from {}", range.start()))).concat();
        let entrances = addresses.chain(port.node_port.map(|port| format!(":{port}")));
        all.extend(entrances.map(|entrance| format!("{entrance}={}{clients}", targets(service))));
    }
    all.extend(proxied.health.map(|(port, _)| format!("health:{port}")));
    all.join(", ")
}

#[test]
fn services_are_exposed_as_by_kube_proxy() {
    let spec = |spec: Value| json!({"spec": spec});
    let node_port = || json!([{"name": "web", "port": 80, "nodePort": 30080}]);
    let balancer = |ingress: Value, spec: Value| json!({"spec": spec, "status": {"loadBalancer": {"ingress": [ingress]}}});
    let vip = || json!({"ip": "192.0.2.1"});
    let ranges = |range: &str| json!({"loadBalancerSourceRanges": [range]});
    let annotated = |list: &str| json!({"metadata": {"annotations": {skiff_protocol::names::load_balancer::SOURCE_RANGES: list}}});
    let exposed =
        json!({"ports": node_port(), "externalTrafficPolicy": "Local", "healthCheckNodePort": 30100});
    let with_label = |label, value| merged(balancer(vip(), exposed.clone()), &labelled(label, value));
    #[rustfmt::skip]
    let rules = [
        ("a cluster IP", json!({}), "10.96.0.5=1 2"),
        ("for another proxy", with_label(PROXY_NAME, "other"), ""),
        ("whatever its name", with_label(PROXY_NAME, ""), ""),
        ("labelled as headless", with_label(HEADLESS, ""), ""),
        ("headless", spec(json!({"clusterIP": "None", "externalIPs": ["192.0.2.7"]})), ""),
        ("ExternalName, even with an address", spec(json!({"type": "ExternalName"})), ""),
        ("each family has its own endpoints", spec(json!({"clusterIPs": ["10.96.0.5", "fd00:96::5"]})), "10.96.0.5=1 2, fd00:96::5="),
        ("a node port", spec(json!({"ports": node_port()})), "10.96.0.5=1 2, :30080=1 2"),
        ("node port 0 is none", spec(json!({"ports": [{"name": "web", "port": 80, "nodePort": 0}]})), "10.96.0.5=1 2"),
        ("an external IP", spec(json!({"externalIPs": ["192.0.2.7"]})), "10.96.0.5=1 2, 192.0.2.7=1 2"),
        ("ipMode is VIP unless it is set", balancer(vip(), json!({})), "10.96.0.5=1 2, 192.0.2.1=1 2"),
        ("ipMode Proxy", balancer(json!({"ip": "192.0.2.1", "ipMode": "Proxy"}), json!({})), "10.96.0.5=1 2"),
        ("a balancer's host name", balancer(json!({"hostname": "lb.test"}), json!({})), "10.96.0.5=1 2"),
        ("the external policy", balancer(vip(), exposed.clone()), "10.96.0.5=1 2, 192.0.2.1=1, :30080=1, health:30100"),
        ("the internal policy", spec(json!({"ports": node_port(), "internalTrafficPolicy": "Local"})), "10.96.0.5=1, :30080=1 2"),
        ("only Local has a health check", spec(json!({"healthCheckNodePort": 30100})), "10.96.0.5=1 2"),
        ("source ranges may be padded", balancer(vip(), ranges(" 203.0.113.0/24 ")), "10.96.0.5=1 2, 192.0.2.1=1 2 from 203.0.113.0"),
        ("their annotation", merged(balancer(vip(), json!({})), &annotated(" 203.0.113.0/24, 10.0.0.0/8")),
            "10.96.0.5=1 2, 192.0.2.1=1 2 from 203.0.113.0 from 10.0.0.0"),
        ("a blank annotation is none", merged(balancer(vip(), json!({})), &annotated(" ")), "10.96.0.5=1 2, 192.0.2.1=1 2"),
        ("the field beats the annotation", merged(balancer(vip(), ranges("203.0.113.0/24")), &annotated("10.0.0.0/8")),
            "10.96.0.5=1 2, 192.0.2.1=1 2 from 203.0.113.0"),
        ("they spare the other entrances", balancer(vip(), merged(ranges("203.0.113.0/24"), &json!({"ports": node_port(), "externalIPs": ["192.0.2.7"]}))),
            "10.96.0.5=1 2, 192.0.2.7=1 2, :30080=1 2, 192.0.2.1=1 2 from 203.0.113.0"),
        ("a node within them may come from the balancer's address", balancer(vip(), ranges("198.51.100.0/24")),
            "10.96.0.5=1 2, 192.0.2.1=1 2 from 198.51.100.0 from 192.0.2.1"),
    ];
    let endpoints = [
        at(1, json!({"nodeName": "here"})),
        at(2, json!({"nodeName": "there"})),
    ];
    let slices = [json!({"endpoints": endpoints})];
    for (rule, changes, expected) in rules {
        assert_eq!(entrances(&convert(&changes, &slices)), expected, "{rule}");
    }
}

#[test]
fn client_affinity_lasts_as_long_as_the_service_says() {
    let seconds = |spec: Value| {
        Some(
            convert(&json!({"spec": spec}), &[]).services[0]
                .affinity?
                .as_secs(),
        )
    };
    assert_eq!(seconds(json!({"sessionAffinity": "None"})), None);
    assert_eq!(seconds(json!({"sessionAffinity": "ClientIP"})), Some(10_800));
    let config = json!({"clientIP": {"timeoutSeconds": 7}});
    assert_eq!(
        seconds(json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": config})),
        Some(7)
    );
}

#[test]
fn sctp_ports_are_unserved_only_where_the_proxy_would_carry_them() {
    let is_unserved = |ip: &str| {
        has_unserved_ports(&web(
            &json!({"spec": {"clusterIP": ip, "ports": [{"port": 80, "protocol": "SCTP"}]}}),
        ))
    };
    assert_eq!(["10.96.0.5", "None"].map(is_unserved), [true, false]);
}

#[test]
fn dns_and_routes_still_serve_a_service_for_another_proxy() {
    let label = labelled(PROXY_NAME, "other");
    let both = json!({"endpoints": [{"addresses": ["10.1.0.1", "10.1.0.2"]}]});
    let service = web(&label);
    let slice = slice(&merged(both, &label));
    assert_eq!(
        record(&service, &[&slice]).addresses,
        [IpAddr::from([10, 96, 0, 5])]
    );
    let port = &service.spec.as_ref().unwrap().ports.as_ref().unwrap()[0];
    let slices = with_family(&[&slice], Ipv4Addr::UNSPECIFIED.into());
    assert_eq!(
        Endpoints::new(1, &slices, Reach::Routes(&here()))
            .backends(0, port)
            .len(),
        2
    );
}

#[test]
fn the_api_servers_may_be_of_the_other_family() {
    let servers = slice(&json!({"addressType": "IPv6", "endpoints": [{"addresses": ["fd00::1"]}]}));
    let proxied = service(
        crate::services::API_SERVICE,
        &web(&json!({})),
        &[&servers],
        &here(),
    );
    assert_eq!(targets(&proxied.services[0]), "[fd00::1]");
}

#[test]
fn each_port_of_a_service_with_very_many_ports_and_endpoints_gets_a_share_of_the_ready_ones() {
    let convert = |ports: u16, endpoints: u16| {
        let ports = Vec::from_iter((1..=ports).map(|port| json!({"name": format!("p{port}"), "port": port})));
        let endpoint = |number: u16| {
            let address = format!("10.1.{}.{}", number / 256, number % 256);
            json!({"addresses": [address], "conditions": {"ready": number.is_multiple_of(2)}})
        };
        let endpoints = Vec::from_iter((0..endpoints).map(endpoint));
        let slices = endpoints.chunks(100).map(|endpoints| {
            from_value(json!({"addressType": "IPv4", "ports": ports, "endpoints": endpoints})).unwrap()
        });
        let slices: Vec<EndpointSlice> = slices.collect();
        let object = from_value(json!({"spec": {"clusterIP": "10.96.0.5", "ports": ports}})).unwrap();
        service("n/s", &object, &Vec::from_iter(&slices), &here())
    };
    for (ports, endpoints) in [(32, 1000), (1000, 32)] {
        let proxied = convert(ports, endpoints);
        assert_eq!(proxied.endpoint_share, None);
        let has_all = |port: &Port| port.backends.len() == usize::from(endpoints / 2);
        assert!(proxied.services[0].ports.iter().all(has_all));
    }
    let proxied = convert(500, 500);
    assert_eq!(proxied.endpoint_share, Some(64));
    let ports = &proxied.services[0].ports;
    assert!(ports.iter().all(|port| port.backends.len() == 64));
    let used = ports.iter().flat_map(|port| &port.backends);
    let used: HashSet<_> = used.map(|backend| backend.address.ip()).collect();
    assert_eq!(used.len(), 250, "every ready endpoint serves some port");
}
