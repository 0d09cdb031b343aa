//! Checks each fact on the JSON and on the typed form of the same object.

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use serde::Deserialize as _;
use serde_json::json;

use super::*;

/// Asserts that an expression over `$object` gives `$expected`, as JSON, for both forms.
macro_rules! assert_both {
    ($type:ty, $json:expr, |$object:ident| $facts:expr, $expected:expr) => {{
        let json = $json;
        let $object = <$type>::deserialize(&json).unwrap();
        assert_eq!(json!($facts), $expected, "typed {json}");
        let $object = &json;
        assert_eq!(json!($facts), $expected, "{json}");
    }};
}

#[test]
fn only_a_true_ready_condition_makes_a_pod_or_a_node_ready() {
    let time = "2026-01-02T03:04:05Z";
    for status in ["True", "False", "Unknown"] {
        let object = json!({"status": {"conditions": [
            {"type": "Other", "status": "True"},
            {"type": "Ready", "status": status, "lastTransitionTime": time},
        ]}});
        let is_ready = status == "True";
        let expected = json!([is_ready, is_ready.then_some(time)]);
        assert_both!(
            Pod,
            object.clone(),
            |it| (it.is_ready(), it.ready_since()),
            expected
        );
        assert_both!(Node, object, |it| (it.is_ready(), it.ready_since()), expected);
    }
    assert_both!(Pod, json!({}), |it| it.is_ready(), json!(false));
}

#[test]
fn a_pod_has_ended_when_it_succeeded_or_failed() {
    for (phase, expected) in [
        ("Pending", false),
        ("Running", false),
        ("Unknown", false),
        ("Succeeded", true),
        ("Failed", true),
    ] {
        let pod = json!({"status": {"phase": phase}});
        assert_both!(Pod, pod, |it| it.has_ended(), json!(expected));
    }
}

#[test]
fn a_pod_has_the_ports_of_its_main_containers_and_then_of_its_sidecars() {
    let container = |port: u16, policy: Option<&str>| json!({"name": "c", "ports": [{"containerPort": port}], "restartPolicy": policy});
    let pod = json!({"spec": {
        "initContainers": [container(1, None), container(2, Some("Always")), container(3, Some("OnFailure"))],
        "containers": [container(4, None), container(5, Some("Never"))],
        "ephemeralContainers": [container(6, None)],
    }});
    let expected = json!([4, 5, 2].map(|port| json!({"containerPort": port})));
    assert_both!(Pod, pod.clone(), |it| Vec::from_iter(it.pod_ports()), expected);
    assert_both!(Pod, pod, |it| it.init_and_main_containers().count(), json!(5));
}

#[test]
fn a_pod_names_its_node_its_addresses_and_its_claims() {
    let pod = json!({
        "metadata": {"name": "db"},
        "spec": {"nodeName": "a", "hostNetwork": true, "containers": [], "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "rows"}},
            {"name": "tmp", "emptyDir": {}},
            {"name": "scratch", "ephemeral": {}},
        ]},
        "status": {"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]},
    });
    for (pod, expected) in [
        (
            pod,
            json!(["a", true, ["10.0.0.1", "fd00::1"], ["rows", "db-scratch"]]),
        ),
        (
            json!({"status": {"podIP": "10.0.0.1"}}),
            json!(["", false, ["10.0.0.1"], []]),
        ),
    ] {
        assert_both!(
            Pod,
            pod,
            |it| (
                it.node_name(),
                it.uses_host_network(),
                it.ips(),
                Vec::from_iter(it.claim_names())
            ),
            expected
        );
    }
}

#[test]
fn a_node_says_whether_it_is_cordoned_and_lists_its_addresses_by_type() {
    let node = json!({"spec": {"unschedulable": true}, "status": {"addresses": [
        {"type": "Hostname", "address": "a"},
        {"type": "InternalIP", "address": "10.0.0.1"},
    ]}});
    for (node, expected) in [
        (node, json!([true, ["10.0.0.1"]])),
        (json!({}), json!([false, []])),
    ] {
        assert_both!(
            Node,
            node,
            |it| (it.is_cordoned(), Vec::from_iter(it.node_addresses("InternalIP"))),
            expected
        );
    }
}

#[test]
fn a_service_needs_a_cluster_ip_unless_it_is_headless_or_an_alias() {
    for (spec, expected) in [
        (json!({"type": "ClusterIP"}), json!([true, false, []])),
        (
            json!({"clusterIP": "None", "clusterIPs": ["None"]}),
            json!([false, false, []]),
        ),
        (json!({"type": "ExternalName"}), json!([false, false, []])),
        (
            json!({"type": "LoadBalancer", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1", "fd00::1"]}),
            json!([true, true, ["10.0.0.1", "fd00::1"]]),
        ),
    ] {
        assert_both!(
            Service,
            json!({"spec": spec}),
            |it| (it.needs_cluster_ip(), it.may_have_node_ports(), it.cluster_ips()),
            expected
        );
    }
}
