use std::net::Ipv4Addr;

use serde_json::json;

use super::*;
use crate::testing::Cluster;

fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value).unwrap())
}

fn node(name: &str, address: &str, ready: &str) -> Arc<Node> {
    parse(json!({
        "metadata": {"name": name},
        "status": {
            "conditions": [{"type": "Ready", "status": ready}],
            "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}]
        }
    }))
}

fn ips(addresses: BTreeSet<String>) -> Vec<String> {
    addresses.into_iter().collect()
}

#[test]
fn a_service_is_reached_at_the_nodes_that_are_ready() {
    let service: Arc<Service> = parse(json!({"spec": {"type": "LoadBalancer"}}));
    let mut excluded = (*node("d", "192.0.2.4", "True")).clone();
    excluded.metadata.labels = Some([(EXCLUDED.to_owned(), String::new())].into());
    let nodes = [
        node("b", "192.0.2.2", "True"),
        node("a", "192.0.2.1", "True"),
        node("c", "192.0.2.3", "Unknown"),
        Arc::new(excluded),
    ];
    assert_eq!(
        ips(addresses_of_nodes(&service, &nodes, &[])),
        ["192.0.2.1", "192.0.2.2"]
    );
}

#[test]
fn with_a_local_policy_only_nodes_with_an_endpoint_are_named() {
    let service: Arc<Service> =
        parse(json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}}));
    let nodes = [node("a", "192.0.2.1", "True"), node("b", "192.0.2.2", "True")];
    let slice: Arc<EndpointSlice> = parse(json!({"addressType": "IPv4", "endpoints": [
        {"addresses": ["10.1.0.1"], "nodeName": "b", "conditions": {"ready": true}},
        {"addresses": ["10.1.0.2"], "nodeName": "a", "conditions": {"ready": false}}
    ]}));
    assert_eq!(ips(addresses_of_nodes(&service, &nodes, &[slice])), ["192.0.2.2"]);
    assert!(addresses_of_nodes(&service, &nodes, &[]).is_empty());
}

#[test]
fn pods_with_the_port_on_the_hosts_network_are_reached_at_their_own_nodes() {
    let service: Arc<Service> =
        parse(json!({"spec": {"type": "LoadBalancer", "ports": [{"name": "web", "port": 80}]}}));
    let nodes = [node("a", "192.0.2.1", "True"), node("b", "192.0.2.2", "True")];
    let named = |endpoint: &str, port: u16| {
        let slice = parse(json!({
            "addressType": "IPv4", "ports": [{"name": "web", "port": port}],
            "endpoints": [{"addresses": [endpoint], "nodeName": "b"}]
        }));
        ips(addresses_of_nodes(&service, &nodes, &[slice]))
    };
    assert_eq!(named("192.0.2.2", 80), ["192.0.2.2"]);
    assert_eq!(named("192.0.2.2", 8080).len(), 2, "the proxies have that port");
    assert_eq!(
        named("10.42.0.2", 80).len(),
        2,
        "a pod with an address of its own"
    );
}

#[test]
fn nodes_that_cannot_listen_are_left_out() {
    let service: Arc<Service> =
        parse(json!({"metadata": {"uid": "u2"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}}));
    let annotated = |address: &str, served: &str, lowest: &str| {
        let mut node = (*node(address, address, "True")).clone();
        let annotations = [(SERVED, served), (LOWEST_PORT, lowest)];
        node.metadata.annotations = Some(annotations.map(|(key, value)| (key.into(), value.into())).into());
        Arc::new(node)
    };
    let nodes = [
        annotated("192.0.2.1", "u1", "1024"),
        annotated("192.0.2.2", "u1,u2", "80"),
        node("unannotated", "192.0.2.3", "True"),
    ];
    assert_eq!(
        ips(addresses_of_nodes(&service, &nodes, &[])),
        ["192.0.2.2", "192.0.2.3"]
    );
    assert_eq!(privileged_port(&service, &nodes[..1]), Some(80));
    for enough in [&nodes[..2], &nodes[2..], &[]] {
        assert_eq!(privileged_port(&service, enough), None);
    }
}

#[test]
fn a_service_of_another_class_is_left_alone() {
    let ours = |spec: serde_json::Value| is_ours(&parse::<Service>(json!({"spec": spec})));
    assert!(ours(json!({"type": "LoadBalancer"})));
    assert!(!ours(
        json!({"type": "LoadBalancer", "loadBalancerClass": "example.com/lb"})
    ));
    assert!(!ours(json!({"type": "NodePort"})));
}

/// The first address of a service, and what its condition says.
fn seen(cluster: &Cluster, name: &str) -> (Option<Ipv4Addr>, String) {
    let service: Service = cluster.api.one("default", name).unwrap();
    let conditions = service.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let said = conditions.map(|c| format!("{} {}", c.status, c.reason)).collect();
    (pool::address(&service), said)
}

#[tokio::test(start_paused = true)]
async fn an_address_that_is_given_back_goes_to_the_service_that_waits() {
    let mut cluster = Cluster::new();
    cluster.pool = Some("192.0.2.1".parse().unwrap());
    for name in ["a", "b"] {
        cluster.api.put::<Service>(
            json!({"metadata": {"namespace": "default", "name": name}, "spec": {"type": "LoadBalancer"}}),
        );
    }
    cluster.start();
    let only = Some("192.0.2.1".parse().unwrap());
    let given = (only, "True Allocated".to_owned());
    let waits = (None, "False PoolExhausted".to_owned());
    let limit = std::time::Duration::from_secs(30);
    cluster.settle(limit).await;
    let mut first = "a";
    let mut second = "b";
    if seen(&cluster, "b") == given {
        (first, second) = (second, first);
    }
    assert_eq!(
        (seen(&cluster, first), seen(&cluster, second)),
        (given.clone(), waits.clone())
    );

    // A new leader changes nothing.
    cluster.stop().await;
    let writes = cluster.api.writes();
    cluster.start();
    cluster.settle(limit).await;
    assert_eq!(
        (seen(&cluster, first), seen(&cluster, second)),
        (given.clone(), waits)
    );
    assert_eq!(cluster.api.writes(), writes);

    cluster
        .api
        .remove::<Service>("default", first, &crate::DeleteOptions::default());
    cluster.settle(limit).await;
    assert_eq!(seen(&cluster, second), given);

    cluster.api.change::<Service>("default", second, |s| {
        s["spec"]["type"] = json!("ClusterIP");
        s["status"]["loadBalancer"] = json!({});
    });
    cluster.settle(limit).await;
    assert_eq!(
        seen(&cluster, second),
        (None, String::new()),
        "no load balancer any more"
    );
}

#[tokio::test(start_paused = true)]
async fn a_service_that_becomes_a_load_balancer_follows_the_address_of_its_node() {
    let mut cluster = Cluster::new();
    let limit = std::time::Duration::from_secs(30);
    cluster.node("n", "1");
    cluster.api.put::<Service>(
        json!({"metadata": {"namespace": "default", "name": "a"}, "spec": {"type": "ClusterIP"}}),
    );
    cluster.start();
    cluster.settle(limit).await;
    cluster.api.change::<Service>("default", "a", |service| {
        service["spec"]["type"] = json!("LoadBalancer")
    });
    for address in ["192.0.2.1", "192.0.2.2"] {
        cluster.api.change::<Node>("", "n", |node| {
            node["status"]["addresses"] = json!([{"type": "InternalIP", "address": address}]);
        });
        cluster.settle(limit).await;
        let service: Service = cluster.api.one("default", "a").unwrap();
        assert_eq!(json!(service.status)["loadBalancer"]["ingress"][0]["ip"], address);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_and_failing_writes_neither_share_an_address_nor_leave_one_unused() {
    use rand::{RngExt as _, SeedableRng as _};
    for seed in 0..20 {
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new();
        cluster.pool = Some("192.0.2.1-192.0.2.4".parse().unwrap());
        let api = cluster.api.clone();
        let namespaces = ["a", "b", "c"];
        for namespace in namespaces {
            api.delay_writes(
                namespace,
                std::time::Duration::from_millis(random.random_range(0..900)),
            );
        }
        cluster.start();
        let mut names = Vec::new();
        for number in 0..16 {
            let namespace = namespaces[random.random_range(0..3)];
            let name = format!("s{number}");
            api.put::<Service>(
                json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"type": "LoadBalancer"}}),
            );
            names.push((namespace, name));
            tokio::time::sleep(std::time::Duration::from_millis(random.random_range(0..100))).await;
            // A deletion fails the write that is under way.
            if number % 2 == 1 {
                let (namespace, name) = names.swap_remove(random.random_range(0..names.len()));
                api.remove::<Service>(namespace, &name, &crate::DeleteOptions::default());
            }
        }
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
        let mut given = Vec::from_iter(api.all::<Service>().iter().filter_map(pool::address));
        given.sort();
        assert_eq!(
            given,
            [1, 2, 3, 4].map(|last| Ipv4Addr::new(192, 0, 2, last)),
            "seed {seed}"
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_the_owner_does_not_admit_leaves_a_shared_address() {
    let mut cluster = Cluster::new();
    let limit = std::time::Duration::from_secs(30);
    cluster.pool = Some("192.0.2.1-192.0.2.9".parse().unwrap());
    let api = cluster.api.clone();
    let create = |namespace: &str, name: &str, port: u16, asks: &str| {
        api.put::<Service>(json!({
            "metadata": {"namespace": namespace, "name": name, "annotations": {"metallb.io/allow-shared-ip": "k"}},
            "spec": {"type": "LoadBalancer", "loadBalancerIP": asks, "ports": [{"port": port}]},
        }));
    };
    // The guest is the oldest Service, and sorts first.
    create("a", "guest", 22, "192.0.2.9");
    create("b", "web", 80, "192.0.2.5");
    cluster.start();
    cluster.settle(limit).await;
    create("b", "tls", 443, "");
    create("c", "stranger", 25, "");
    let addresses = || {
        [("b", "web"), ("b", "tls"), ("a", "guest"), ("c", "stranger")].map(|(namespace, name)| {
            let service: Service = api.one(namespace, name).unwrap();
            pool::address(&service).map_or(0, |address| address.octets()[3])
        })
    };
    let port = "/spec/ports/0/port";
    let consent = "/metadata/annotations";
    let to = |names: &str| json!({"metallb.io/allow-shared-ip": "k", "skiff.dev/shared-with": names});
    for ((namespace, name), pointer, value, expected) in [
        (
            ("a", "guest"),
            "/spec/loadBalancerIP",
            json!("192.0.2.5"),
            [5, 5, 0, 1],
        ),
        (("b", "web"), consent, to("a,c"), [5, 5, 5, 1]),
        (("a", "guest"), port, json!(80), [5, 5, 5, 1]),
        (("a", "guest"), port, json!(22), [5, 5, 5, 1]),
        (("a", "guest"), consent, json!({}), [5, 5, 0, 1]),
        (("a", "guest"), consent, to(""), [5, 5, 5, 1]),
        (("b", "web"), consent, to("c"), [5, 5, 0, 1]),
        (("b", "web"), consent, json!({}), [5, 2, 0, 1]),
    ] {
        api.change::<Service>(namespace, name, |service| {
            *service.pointer_mut(pointer).unwrap() = value.clone()
        });
        cluster.settle(limit).await;
        assert_eq!(addresses(), expected, "{name} {pointer} {value}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_address_is_reported_while_every_ready_node_lacks_it() {
    use k8s_openapi::api::core::v1::Event;
    use skiff_protocol::names::load_balancer::MISSING_ADDRESSES;

    let mut cluster = Cluster::new();
    cluster.pool = Some("192.0.2.1".parse().unwrap());
    let api = cluster.api.clone();
    api.put::<Service>(
        json!({"metadata": {"namespace": "default", "name": "a"}, "spec": {"type": "LoadBalancer"}}),
    );
    for name in ["one", "two"] {
        cluster.node(name, "1");
    }
    cluster.start();
    for (name, missing, ready, is_reported) in [
        ("one", "192.0.2.9,192.0.2.1", "True", false),
        ("two", "192.0.2.10", "True", false),
        ("two", "192.0.2.1", "True", true),
        ("two", "", "True", false),
        ("two", "", "False", true),
        ("one", "192.0.2.1", "False", false),
        ("one", "192.0.2.1", "True", true),
        ("two", "", "True", false),
    ] {
        api.change::<Node>("", name, |node| {
            node["metadata"]["annotations"] = json!({MISSING_ADDRESSES: missing});
            node["status"]["conditions"][0]["status"] = json!(ready);
        });
        cluster.settle(std::time::Duration::from_secs(3)).await;
        let (_, conditions) = seen(&cluster, "a");
        assert_eq!(
            conditions.contains("True AddressUnreachable"),
            is_reported,
            "{name} {missing} {ready}"
        );
    }
    let mut warnings = api.all::<Event>();
    warnings.retain(|event| event.reason.as_deref() == Some("AddressUnreachable"));
    let [warning] = &warnings[..] else {
        panic!("{warnings:?}")
    };
    assert_eq!(
        (warning.type_.as_deref(), warning.count),
        (Some("Warning"), Some(3))
    );
    assert!(
        warning
            .message
            .as_ref()
            .unwrap()
            .contains("`sudo ip address add 192.0.2.1/32 dev lo`")
    );
}
