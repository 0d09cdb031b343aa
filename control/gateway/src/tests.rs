//! Tests of the resolver, through its inputs and the lines that nodes get.

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::StreamExt as _;
use serde_json::{Value, json};
use skiff_protocol::gateway::{Filter, Item, Message, Report, Route};

use super::*;

const NOW: &str = "2026-01-01T00:00:00Z";

struct Cluster(Resolver);

impl Cluster {
    /// Creates a cluster with the Gateway `edge/main`, which is open to all namespaces, and the Service
    /// `shop/web`.
    fn new() -> Self {
        let mut cluster = Self(Resolver::new(false, None));
        let listener = json!({"name": "web", "port": 80, "protocol": "HTTP", "hostname": "*.test",
            "allowedRoutes": {"namespaces": {"from": "All"}}});
        cluster.gateway("edge/main", json!({"listeners": [listener]}));
        cluster.set(
            Kind::Service,
            "shop/web",
            json!({"spec": {"ports": [{"port": 80}]}}),
        );
        cluster
    }

    /// Stores an object, or deletes it if `object` is null.
    fn set(&mut self, kind: Kind, key: &str, mut object: Value) {
        let (namespace, name) = key.split_once('/').unwrap();
        let exists = !object.is_null();
        object["metadata"] = json!({"namespace": namespace, "name": name, "uid": key, "generation": 1});
        self.0.set(kind, object.to_string().into(), exists).unwrap();
    }

    fn gateway(&mut self, key: &str, mut spec: Value) {
        spec["gatewayClassName"] = json!("skiff");
        self.set(Kind::Gateway, key, json!({"spec": spec}));
    }

    fn resolve_at(&mut self, now: &str) -> Resolution {
        while self.0.is_preparing() {
            self.0.prepare();
        }
        self.0.resolve(now)
    }

    fn items(&mut self) -> BTreeMap<String, Item> {
        let parse = |line: &bytes::Bytes| match serde_json::from_slice(line).unwrap() {
            Message::Set(key, item) => (key, item),
            _ => panic!("not an item"),
        };
        self.resolve_at(NOW).snapshot.items.values().map(parse).collect()
    }

    fn route(&mut self, key: &str) -> Option<Route> {
        match self.items().remove(&format!("HTTPRoute/{key}"))? {
            Item::Route(route) => Some(route),
            _ => None,
        }
    }

    /// Returns the status to write, if no node can listen on port 80.
    fn status(&mut self, key: &str) -> Value {
        let resolution = self.resolve_at(NOW);
        let sockets = resolution.gateways.iter().flat_map(Gateway::sockets);
        let (failed, open): (Vec<_>, _) = sockets.partition(|socket| socket.port == 80);
        let failed = failed
            .into_iter()
            .map(|socket| (socket, "denied".to_owned()))
            .collect();
        let nodes = [NodeState {
            name: "one".into(),
            addresses: vec![[192, 0, 2, 1].into()],
            report: Report {
                address: None,
                open,
                failed,
            },
        }];
        let gateways = resolution
            .gateways
            .iter()
            .flat_map(|gateway| resolution.gateway_updates(gateway, &nodes, None, NOW));
        let found = gateways
            .map(Arc::new)
            .chain(resolution.updates.clone())
            .find(|update| update.meta.key() == key);
        found.map(|update| update.status.clone()).unwrap_or_default()
    }
}

fn route(rules: Value) -> Value {
    json!({"spec": {"parentRefs": [{"namespace": "edge", "name": "main"}], "rules": rules}})
}

fn to_web() -> Value {
    json!({"backendRefs": [{"namespace": "shop", "name": "web", "port": 80}]})
}

fn grant(kind: &str, namespace: &str, to: &str) -> Value {
    json!({"spec": {"from": [{"group": GROUP, "kind": kind, "namespace": namespace}], "to": [{"group": "", "kind": to}]}})
}

fn reasons(entry: &Value) -> Vec<&str> {
    let conditions = entry["conditions"].as_array().unwrap().iter();
    conditions
        .map(|condition| condition["reason"].as_str().unwrap())
        .collect()
}

#[test]
fn a_backend_follows_its_grant_its_service_and_its_policy() {
    let mut cluster = Cluster::new();
    cluster.set(Kind::HttpRoute, "blog/r", route(json!([to_web()])));
    let policy = json!({"spec": {"targetRefs": [{"name": "web"}], "validation": {"caCertificateRefs": [{"name": "absent"}]}}});
    for (kind, object, reason, is_reached) in [
        (
            Kind::ReferenceGrant,
            grant("GRPCRoute", "blog", "Service"),
            "RefNotPermitted",
            false,
        ),
        (
            Kind::ReferenceGrant,
            grant("HTTPRoute", "blog", "Service"),
            "ResolvedRefs",
            true,
        ),
        (Kind::BackendTlsPolicy, policy, "ResolvedRefs", false),
        (Kind::BackendTlsPolicy, Value::Null, "ResolvedRefs", true),
        (Kind::Service, Value::Null, "BackendNotFound", false),
        (Kind::ReferenceGrant, Value::Null, "RefNotPermitted", false),
    ] {
        cluster.set(kind, "shop/web", object);
        assert_eq!(
            reasons(&cluster.status("blog/r")["parents"][0]),
            ["Accepted", reason]
        );
        assert_eq!(
            cluster.route("blog/r").unwrap().rules[0].backends[0]
                .target
                .is_some(),
            is_reached
        );
    }
}

#[test]
fn filters_that_cannot_be_honoured_fail_their_requests() {
    let mut cluster = Cluster::new();
    let split = json!({"set": [{"name": "a", "value": "b\r\nc: d"}]});
    for (filter, reason) in [
        (json!({"type": "ExternalAuth"}), "UnsupportedValue"),
        (json!({"type": "ExtensionRef"}), "InvalidKind"),
        (
            json!({"type": "RequestHeaderModifier", "requestHeaderModifier": split}),
            "UnsupportedValue",
        ),
    ] {
        cluster.set(
            Kind::HttpRoute,
            "shop/r",
            route(json!([{"filters": [filter]}, to_web()])),
        );
        assert_eq!(cluster.route("shop/r").unwrap().rules[0].filters, [Filter::Fail]);
        assert!(reasons(&cluster.status("shop/r")["parents"][0]).contains(&reason));
    }
    let of_newer_server = json!({"type": "Authenticate", "realm": "x"});
    assert_eq!(
        serde_json::from_value::<Filter>(of_newer_server).unwrap(),
        Filter::Fail
    );
}

#[test]
fn an_access_rule_whose_match_is_invalid_closes_its_route() {
    let mut cluster = Cluster::new();
    let mut admin = to_web();
    admin["matches"] = json!([{"path": {"type": "RegularExpression", "value": "/admin(?!/public).*"}}]);
    for (filters, expected) in [
        (json!([]), vec![]),
        (json!([{"type": "ExternalAuth"}]), vec![Filter::Fail]),
    ] {
        admin["filters"] = filters;
        cluster.set(Kind::HttpRoute, "shop/r", route(json!([admin, to_web()])));
        assert_eq!(cluster.route("shop/r").unwrap().rules[0].filters, expected);
    }
}

#[test]
fn a_listener_set_of_an_old_gateway_takes_nothing_from_a_newer_one() {
    let mut cluster = Cluster::new();
    cluster.gateway(
        "edge/a",
        json!({"allowedListeners": {"namespaces": {"from": "All"}}}),
    );
    for (host, is_served) in [("*.test", false), ("bank.test", false), ("shop.example", true)] {
        let listener = json!({"name": "l", "port": 80, "protocol": "HTTP", "hostname": host});
        let spec = json!({"parentRef": {"namespace": "edge", "name": "a"}, "listeners": [listener]});
        cluster.set(Kind::ListenerSet, "shop/s", json!({"spec": spec}));
        let items = cluster.items();
        assert!(items.contains_key("Gateway/edge/main/web"));
        assert_eq!(items.contains_key("ListenerSet/shop/s/l"), is_served);
    }
}

#[test]
fn a_status_is_written_once_and_keeps_other_controllers_entries() {
    let mut cluster = Cluster::new();
    let mut object = route(json!([to_web()]));
    cluster.set(Kind::HttpRoute, "shop/r", object.clone());
    let foreign = json!({"controllerName": "example.com/other", "parentRef": {"name": "x"}});
    object["status"] = json!({"parents": [cluster.status("shop/r")["parents"][0], foreign]});
    cluster.set(Kind::HttpRoute, "shop/r", object);
    assert!(cluster.resolve_at("2027-01-01T00:00:00Z").updates.is_empty());
    cluster.set(Kind::Gateway, "edge/main", Value::Null);
    assert_eq!(cluster.status("shop/r"), json!({"parents": [foreign]}));
    assert!(cluster.items().is_empty());
}

#[test]
fn conflicts_and_bind_failures_show_in_the_status() {
    let mut cluster = Cluster::new();
    for (port, protocol, host, reason) in [
        (80, "TCP", "", "ProtocolConflict"),
        (80, "HTTP", "*.test", "HostnameConflict"),
        (80, "HTTP", "bank.test", "HostnameConflict"),
        (80, "HTTP", "shop.example", "PortUnavailable"),
        (81, "HTTP", "bank.test", "Accepted"),
    ] {
        cluster.gateway(
            "shop/g",
            json!({"listeners": [{"name": "l", "port": port, "protocol": protocol, "hostname": host}]}),
        );
        assert_eq!(reasons(&cluster.status("shop/g")["listeners"][0])[0], reason);
        assert_eq!(
            cluster.items().contains_key("Gateway/shop/g/l"),
            !reason.ends_with("Conflict")
        );
    }
}

#[test]
fn a_listener_gets_no_port_in_the_range_of_node_ports() {
    for (range, port, reason) in [
        ("30000-32767", 30080, "PortUnavailable"),
        ("30000-32767", 32768, "Accepted"),
        ("32768-33000", 30080, "Accepted"),
        ("32768-33000", 32768, "PortUnavailable"),
    ] {
        let mut cluster = Cluster::new();
        cluster.0 = cluster.0.with_node_ports(range.parse().unwrap());
        let listener = json!({"name": "l", "port": port, "protocol": "HTTP"});
        cluster.gateway("shop/g", json!({"listeners": [listener]}));
        assert_eq!(reasons(&cluster.status("shop/g")["listeners"][0])[0], reason);
        assert_eq!(
            cluster.items().contains_key("Gateway/shop/g/l"),
            reason == "Accepted"
        );
    }
}

#[test]
fn nodes_get_a_key_only_while_a_listener_may_use_it() {
    let mut cluster = Cluster::new();
    let pair = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
    let secret = |key: &str| {
        json!({"type": "kubernetes.io/tls",
        "data": {"tls.crt": BASE64_STANDARD.encode(pair.cert.pem()), "tls.key": BASE64_STANDARD.encode(key)}})
    };
    let mut spec = json!({"listeners": [{"name": "l", "port": 443, "protocol": "HTTPS",
        "tls": {"certificateRefs": [{"namespace": "vault", "name": "s"}]}}]});
    cluster.gateway("shop/g", spec.clone());
    for (kind, object, reason, is_sent) in [
        (
            Kind::Secret,
            secret(&pair.signing_key.serialize_pem()),
            "RefNotPermitted",
            false,
        ),
        (
            Kind::ReferenceGrant,
            grant("Gateway", "shop", "Secret"),
            "ResolvedRefs",
            true,
        ),
        // The last valid certificate stays.
        (Kind::Secret, secret("broken"), "InvalidCertificateRef", true),
    ] {
        cluster.set(kind, "vault/s", object);
        assert_eq!(reasons(&cluster.status("shop/g")["listeners"][0])[2], reason);
        assert_eq!(cluster.items().contains_key("certificate/vault/s"), is_sent);
    }
    spec["tls"] =
        json!({"frontend": {"default": {"validation": {"caCertificateRefs": [{"name": "absent"}]}}}});
    cluster.gateway("shop/g", spec);
    let items = cluster.items();
    assert!(!items.contains_key("certificate/vault/s"));
    assert!(matches!(&items["Gateway/shop/g/l"], Item::Listener(closed) if closed.certificates.is_empty()));
}

#[test]
fn a_namespace_over_its_limit_loses_only_its_own_newest_routes() {
    let mut cluster = Cluster::new();
    let matches = vec![json!({"path": {"type": "RegularExpression", "value": "/a{2}"}}); 600];
    let keys = ["blog/a", "blog/b", "shop/c"];
    for key in keys {
        cluster.set(Kind::HttpRoute, key, route(json!([{"matches": matches}])));
    }
    assert_eq!(keys.map(|key| cluster.route(key).is_some()), [true, false, true]);
    assert_eq!(
        reasons(&cluster.status("blog/b")["parents"][0])[0],
        "UnsupportedValue"
    );
    cluster.set(Kind::HttpRoute, "blog/a", Value::Null);
    assert_eq!(keys.map(|key| cluster.route(key).is_some()), [false, true, true]);
}

#[test]
fn only_the_routes_of_a_namespace_wait_for_its_regular_expressions() {
    let mut cluster = Cluster::new();
    cluster.resolve_at(NOW);
    let with_patterns = |count: usize| {
        let one =
            |number| json!({"path": {"type": "RegularExpression", "value": format!("/{number}a{{2}}")}});
        route(json!([{"matches": Vec::from_iter((0..count).map(one))}]))
    };
    cluster.set(Kind::HttpRoute, "blog/heavy", with_patterns(128));
    cluster.set(Kind::HttpRoute, "blog/light", with_patterns(0));
    for number in 0..10 {
        cluster.set(Kind::HttpRoute, &format!("shop/r{number}"), with_patterns(2));
        cluster.0.prepare();
        let items = &cluster.0.resolve(NOW).snapshot.items;
        assert!(items.contains_key(&*format!("HTTPRoute/shop/r{number}")));
        assert!(!items.keys().any(|key| key.contains("blog")));
    }
    assert_eq!(cluster.route("blog/heavy").unwrap().rules[0].matches.len(), 128);
    assert!(cluster.route("blog/light").is_some());
}

#[test]
fn a_deletion_does_not_wait_for_more_expressions_than_fit_its_namespace() {
    let mut cluster = Cluster::new();
    cluster.set(Kind::HttpRoute, "blog/old", route(json!([to_web()])));
    cluster.resolve_at(NOW);
    let one = |number| json!({"path": {"type": "RegularExpression", "value": format!("{number}{{2}}")}});
    for number in 0..20 {
        let rules = json!([{"matches": Vec::from_iter((0..128).map(one))}]);
        cluster.set(Kind::HttpRoute, &format!("blog/new{number}"), route(rules));
    }
    cluster.set(Kind::HttpRoute, "blog/old", Value::Null);
    while !cluster.0.has_changes() {
        cluster.0.prepare();
    }
    assert!(
        !cluster
            .0
            .resolve(NOW)
            .snapshot
            .items
            .contains_key("HTTPRoute/blog/old")
    );
    assert!(cluster.0.is_preparing());
    assert_eq!(
        reasons(&cluster.status("blog/new9")["parents"][0])[0],
        "UnsupportedValue"
    );
}

#[test]
fn a_route_tells_the_nodes_whose_ingresses_keep_its_host_names() {
    let mut cluster = Cluster::new();
    let mut object = route(json!([to_web()]));
    object["spec"]["hostnames"] = json!(["a.test", "b.test", "*.test"]);
    for (record, expected) in [
        (
            "a.test=blue,*.test=blue,*.test=green",
            json!({"a.test": ["blue"], "*.test": ["blue", "green"]}),
        ),
        ("", json!({})),
    ] {
        object["metadata"] =
            json!({"namespace": "shop", "name": "r", "annotations": {"skiff.dev/late-claims": record}});
        cluster
            .0
            .set(Kind::HttpRoute, object.to_string().into(), true)
            .unwrap();
        assert_eq!(
            json!(cluster.route("shop/r").unwrap().attachments[0].yields_to),
            expected
        );
    }
}

#[tokio::test]
async fn a_node_gets_only_what_has_changed_since_it_last_read() {
    let mut cluster = Cluster::new();
    let (output, resolutions) = tokio::sync::watch::channel(None);
    let mut lines = pin!(feed(resolutions));
    let some = || route(json!([to_web()]));
    for (changes, expected) in [
        (
            vec![("shop/a", some())],
            "+Gateway/edge/main/web +HTTPRoute/shop/a",
        ),
        (vec![("shop/a", some()), ("shop/b", some())], "+HTTPRoute/shop/b"),
        (
            vec![("shop/a", Value::Null), ("shop/c", some())],
            "+HTTPRoute/shop/c -HTTPRoute/shop/a",
        ),
    ] {
        for (key, object) in changes {
            cluster.set(Kind::HttpRoute, key, object);
            output.send_replace(Some(Arc::new(cluster.resolve_at(NOW))));
        }
        let mut seen = Vec::new();
        loop {
            seen.push(
                match serde_json::from_slice(&lines.next().await.unwrap()).unwrap() {
                    Message::Set(key, _) => format!("+{key}"),
                    Message::Remove(key) => format!("-{key}"),
                    Message::Commit => break,
                },
            );
        }
        seen.sort();
        assert_eq!(seen.join(" "), expected);
    }
}

#[test]
fn gateways_and_routes_say_what_they_wait_for_unless_another_controller_may_be_meant() {
    let mut cluster = Cluster::new();
    cluster.set(
        Kind::GatewayClass,
        "/other",
        json!({"spec": {"controllerName": "example.test/other"}}),
    );
    for (key, class) in [("shop/foreign", "other"), ("shop/typo", "absent")] {
        cluster.set(Kind::Gateway, key, json!({"spec": {"gatewayClassName": class}}));
    }
    for (key, parents) in [
        (
            "shop/served",
            json!([{"name": "absent"}, {"namespace": "edge", "name": "main"}]),
        ),
        (
            "shop/of-another",
            json!([{"name": "absent"}, {"name": "foreign"}]),
        ),
        (
            "shop/of-a-mesh",
            json!([{"group": "", "kind": "Service", "name": "web"}]),
        ),
        ("shop/orphan", json!([{"name": "absent"}])),
        ("shop/behind-typo", json!([{"name": "typo"}])),
        (
            "shop/refused",
            json!([{"namespace": "edge", "name": "main", "sectionName": "absent"}]),
        ),
    ] {
        cluster.set(
            Kind::HttpRoute,
            key,
            json!({"spec": {"parentRefs": parents, "rules": [to_web()]}}),
        );
    }
    let resolution = cluster.resolve_at(NOW);
    let stalls = Vec::from_iter(
        resolution
            .stalls
            .iter()
            .map(|stall| (&*stall.name, stall.awaited)),
    );
    assert_eq!(
        stalls,
        [
            ("typo", Awaited::Class),
            ("behind-typo", Awaited::Parent),
            ("orphan", Awaited::Parent),
            ("refused", Awaited::Parent)
        ]
    );

    let gateway = &resolution.gateways[0];
    let node = |is_open: bool| {
        let sockets = gateway.sockets().into_iter();
        let mut report = Report::default();
        if is_open {
            report.open.extend(sockets);
        } else {
            report
                .failed
                .extend(sockets.map(|socket| (socket, "denied".to_owned())));
        }
        NodeState {
            name: "one".into(),
            addresses: Vec::new(),
            report,
        }
    };
    let awaited = |nodes: &[NodeState]| Some(resolution.gateway_stall(gateway, nodes, None)?.awaited);
    assert_eq!(awaited(&[]), Some(Awaited::Address));
    assert_eq!(awaited(&[node(true), node(false)]), Some(Awaited::Port));
    assert_eq!(awaited(&[node(true)]), None);
}
