//! The Events of Services that cannot be reached as they ask.

use std::time::Duration;

use k8s_openapi::{
    api::core::v1::{Event, Namespace},
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::{Value, json};

use super::*;
use crate::testing::{Cluster, MemoryApi};

const LIMIT: Duration = Duration::from_secs(30);

fn put(cluster: &Cluster, name: &str, spec: Value) {
    let metadata = json!({"namespace": "default", "name": name});
    cluster
        .api
        .put::<Service>(json!({"metadata": metadata, "spec": spec}));
}

fn events(cluster: &Cluster, name: &str, reason: &str) -> Vec<Event> {
    let mut events = cluster.api.all::<Event>();
    events.retain(|event| {
        event.involved_object.name.as_deref() == Some(name) && event.reason.as_deref() == Some(reason)
    });
    events
}

#[tokio::test(start_paused = true)]
async fn an_external_ip_is_reported_while_every_ready_node_lacks_it() {
    let mut cluster = Cluster::new();
    put(
        &cluster,
        "web",
        json!({"externalIPs": ["192.0.2.1", "198.51.100.7"]}),
    );
    put(
        &cluster,
        "headless",
        json!({"clusterIP": "None", "externalIPs": ["203.0.113.1"]}),
    );
    cluster.node("one", "1");
    cluster.node("two", "1");
    cluster.start();
    for (name, listed, ready, is_reported) in [
        ("one", Some("127.0.0.1/8,192.0.2.1/32"), "True", false),
        ("two", Some("127.0.0.1/8"), "True", true),
        ("two", Some("127.0.0.1/8,198.51.100.1/24"), "True", false),
        ("two", Some("127.0.0.1/8,198.51.100.1/24"), "False", true),
        ("two", None, "True", false),
    ] {
        cluster.api.change::<Node>("", name, |node| {
            node["metadata"]["annotations"] =
                listed.map_or(json!({}), |listed| json!({LOCAL_ADDRESSES: listed}));
            node["status"]["conditions"][0]["status"] = json!(ready);
        });
        cluster.settle(LIMIT).await;
        let service: Service = cluster.api.one("default", "web").unwrap();
        assert_eq!(has_condition(&service), is_reported, "{name} {listed:?} {ready}");
    }
    let warnings = json!(events(&cluster, "web", "ExternalIPUnreachable"));
    assert_eq!(warnings[0]["type"], "Warning");
    assert_eq!(warnings[0]["count"], 2);
    let message = warnings[0]["message"].as_str().unwrap();
    assert!(message.contains("`sudo ip address add 198.51.100.7/32 dev lo`"));
    assert_eq!(events(&cluster, "headless", "ExternalIPUnreachable"), []);
}

#[tokio::test(start_paused = true)]
async fn a_load_balancer_without_an_address_says_what_it_waits_for() {
    let mut cluster = Cluster::new();
    put(
        &cluster,
        "web",
        json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}),
    );
    put(
        &cluster,
        "foreign",
        json!({"type": "LoadBalancer", "loadBalancerClass": "example.test/other"}),
    );
    cluster.start();
    let says = async |words: &str| {
        let has_event = |_: &MemoryApi| {
            json!(events(&cluster, "web", "NoAddress"))
                .to_string()
                .contains(words)
        };
        cluster.until(words, LIMIT, has_event).await;
    };
    says("Waiting for a ready node").await;
    cluster.node("one", "1");
    cluster.api.change::<Node>("", "one", |node| {
        node["metadata"]["annotations"] = json!({SERVED: ""});
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
    });
    says("that can listen on all ports").await;
    cluster
        .api
        .change::<Node>("", "one", |node| node["metadata"]["annotations"] = json!({}));
    says("Waiting for a ready endpoint").await;
    assert_eq!(events(&cluster, "foreign", "NoAddress"), []);
}

#[test]
fn the_warning_of_a_lasting_refusal_is_repeated_before_it_expires() {
    let at = |minutes: i64| Time(jiff::Timestamp::from_second(60 * minutes).unwrap());
    let refusal = Err(Refusal::PrivilegedPort(80));
    let mut service = Service::default();
    let first = status::findings(&service, &refusal, false, &at(0));
    assert!(first[0].is_due(&service, &at(0)));
    set_conditions(service.status.get_or_insert_default(), first);
    let is_due = |now: Time| status::findings(&service, &refusal, false, &now)[0].is_due(&service, &now);
    assert_eq!([at(10), at(40)].map(is_due), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_stored_request_for_a_private_load_balancer_gets_a_warning() {
    let mut cluster = Cluster::new();
    for (name, ranges) in [("open", json!([])), ("limited", json!(["10.0.0.0/8"]))] {
        let annotations = json!({"service.beta.kubernetes.io/azure-load-balancer-internal": "true"});
        cluster.api.put::<Service>(json!({
            "metadata": {"namespace": "default", "name": name, "annotations": annotations},
            "spec": {"type": "LoadBalancer", "loadBalancerSourceRanges": ranges},
        }));
    }
    cluster.start();
    cluster.settle(LIMIT).await;
    let counts = ["open", "limited"].map(|name| events(&cluster, name, "RestrictionIgnored").len());
    assert_eq!(counts, [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn the_status_lists_the_ports_of_a_pool_address_and_marks_a_refused_one() {
    let mut cluster = Cluster::new();
    cluster.pool = Some("192.0.2.1".parse().unwrap());
    cluster.start();
    for (name, port) in [("owner", 80), ("second", 81)] {
        cluster.api.put::<Service>(json!({
            "metadata": {"namespace": "default", "name": name, "annotations": {"metallb.io/allow-shared-ip": "k"}},
            "spec": {"type": "LoadBalancer", "ports": [{"port": port}]},
        }));
        cluster.settle(LIMIT).await;
    }
    cluster.api.change::<Service>("default", "second", |service| {
        service["spec"]["ports"] = json!([{"port": 80}, {"port": 81}]);
    });
    cluster.settle(LIMIT).await;
    let service: Service = cluster.api.one("default", "second").unwrap();
    let ports = &json!(service.status)["loadBalancer"]["ingress"][0]["ports"];
    assert!(ports[0]["port"] == 80 && ports[0]["error"].is_string(), "{ports}");
    assert_eq!(ports[1], json!({"port": 81, "protocol": "TCP"}));
    assert_eq!(events(&cluster, "second", "PortNotAllocated").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_disabled_load_balancer_takes_its_addresses_back_and_leaves_those_of_others() {
    const NODE: &str = "192.0.2.1";
    for (pool, own) in [(None, NODE), (Some("192.0.2.9"), "192.0.2.9")] {
        let mut cluster = Cluster::new();
        cluster
            .api
            .put::<Namespace>(json!({"metadata": {"name": "kube-system"}}));
        cluster.pool = pool.map(|pool| pool.parse().unwrap());
        cluster.node("one", "1");
        cluster.api.change::<Node>("", "one", |node| {
            node["status"]["addresses"] = json!([{"type": "InternalIP", "address": NODE}]);
        });
        put(&cluster, "web", json!({"type": "LoadBalancer"}));
        let shown = |cluster: &Cluster| {
            let service: Service = cluster.api.one("default", "web").unwrap();
            let has_marker = cluster.api.all::<Service>().iter().any(disabled::is_marker);
            (pool::address(&service), has_condition(&service), has_marker)
        };
        let enabled = (own.parse().ok(), pool.is_some(), false);
        cluster.start();
        cluster.settle(LIMIT).await;
        assert_eq!(shown(&cluster), enabled);

        cluster.has_load_balancer = false;
        cluster.restart().await;
        cluster.settle(LIMIT).await;
        assert_eq!(shown(&cluster), (None, false, true));
        assert_eq!(events(&cluster, "web", "AddressReleased").len(), 1);
        let is_reported = |_: &MemoryApi| !events(&cluster, "web", "LoadBalancerDisabled").is_empty();
        cluster.until("the wait is reported", LIMIT, is_reported).await;
        let waits = events(&cluster, "web", "LoadBalancerDisabled");
        assert_eq!(waits[0].type_.as_deref(), Some("Warning"));

        // Another controller may choose the very address that was removed.
        cluster.api.change::<Service>("default", "web", |service| {
            service["status"]["loadBalancer"] = json!({"ingress": [{"ip": own}]});
        });
        cluster.restart().await;
        cluster.settle(LIMIT).await;
        assert_eq!(shown(&cluster), (own.parse().ok(), false, true));
        let (namespace, name) = skiff_protocol::names::load_balancer::DISABLED_MARKER;
        cluster
            .api
            .remove::<Service>(namespace, name, &crate::DeleteOptions::default());
        cluster.api.change::<Service>("default", "web", |service| {
            service["metadata"]["labels"] = json!({"changed": "yes"});
        });
        cluster.settle(LIMIT).await;
        assert_eq!(shown(&cluster), (own.parse().ok(), false, true));

        cluster.has_load_balancer = true;
        cluster.restart().await;
        cluster.settle(LIMIT).await;
        assert_eq!(shown(&cluster), enabled);
    }
}
