use serde_json::{Value, json};
use skiff_protocol::ingress::claims::{self, Claim, Record};

use super::*;

fn object(kind: &str, namespace: &str, spec: Value) -> Value {
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": "web", "annotations": {ANNOTATION: "true"}}, "spec": spec})
}

fn ingress(namespace: &str, host: &str) -> Value {
    object(
        "Ingress",
        namespace,
        json!({"ingressClassName": "skiff", "tls": [{"hosts": [host], "secretName": "tls"}]}),
    )
}

fn late_ingress(namespace: &str, host: &str, rank: i64) -> Value {
    let mut record = Record::default();
    record.insert(Claim::Host(host), rank);
    annotated(ingress(namespace, host), claims::ANNOTATION, &record.to_string())
}

fn gateway(namespace: &str, host: Option<&str>) -> Value {
    let listener = json!({"hostname": host, "tls": {"certificateRefs": [{"name": "tls"}]}});
    let mut gateway = object(
        "Gateway",
        namespace,
        json!({"gatewayClassName": "skiff", "listeners": [listener]}),
    );
    gateway["status"]["listeners"] = json!([{"conditions": [{"type": "Accepted", "status": "True"}]}]);
    gateway
}

fn accepted_route(host: &str) -> Value {
    let mut route = object("HTTPRoute", "c", json!({"hostnames": [host]}));
    route["status"]["parents"] = json!([{"parentRef": {"namespace": "a", "name": "web"}, "conditions": [{"type": "Accepted", "status": "True"}]}]);
    route
}

fn annotated(mut object: Value, key: &str, value: &str) -> Value {
    object["metadata"]["annotations"][key] = value.into();
    object
}

/// Returns the namespaces that get a first certificate.
fn granted(objects: &[Value]) -> String {
    let classes = [
        json!({"kind": "IngressClass", "metadata": {"name": "skiff"}, "spec": {"controller": class::BUILT_IN_CONTROLLER}}),
        json!({"kind": "GatewayClass", "metadata": {"name": "skiff"}, "spec": {"controllerName": skiff_gateway::CONTROLLER}}),
    ];
    let inputs: Vec<_> = classes
        .iter()
        .chain(objects)
        .filter_map(Input::from_object)
        .collect();
    let mut plan = plan(&inputs.iter().collect::<Vec<_>>(), &["shop.test".to_owned()]);
    plan.retain(|_, requests| {
        requests
            .by_secret
            .values()
            .any(|request| request.contested.is_empty())
    });
    plan.into_keys().collect()
}

#[test]
fn only_the_first_ingress_namespace_gets_a_host() {
    let host = "www.shop.test";
    let wildcard = "*.shop.test";
    let shared = |host| annotated(ingress("b", host), claims::SHARED_WITH_ANNOTATION, "c, a");
    let late = || late_ingress("a", host, 1);
    assert_eq!(granted(&[late(), ingress("b", host)]), "b");
    assert_eq!(granted(&[late(), shared(host)]), "b");
    assert_eq!(granted(&[late(), ingress("b", wildcard)]), "");
    assert_eq!(
        granted(&[late(), ingress("b", wildcard), late_ingress("b", host, 2)]),
        "b"
    );
    assert_eq!(granted(&[late(), shared(wildcard)]), "a");
    assert_eq!(
        granted(&[late_ingress("a", wildcard, 1), ingress("b", host)]),
        "b"
    );
}

#[test]
fn a_host_is_contested_across_the_two_apis() {
    let host = "a.b.shop.test";
    assert_eq!(granted(&[gateway("a", Some(host)), ingress("a", host)]), "a");
    assert_eq!(granted(&[gateway("a", Some(host)), ingress("b", host)]), "");
    assert_eq!(granted(&[gateway("a", Some(host)), gateway("b", Some(host))]), "");
    assert_eq!(
        granted(&[gateway("a", Some("*.shop.test")), ingress("b", host)]),
        ""
    );
    let shared = annotated(ingress("b", host), claims::SHARED_WITH_ANNOTATION, "a");
    assert_eq!(granted(&[gateway("a", Some(host)), shared]), "a");
}

#[test]
fn an_accepted_route_holds_its_host_against_all_but_its_gateway() {
    let host = "shop.test";
    let route = object("HTTPRoute", "c", json!({"hostnames": [host]}));
    assert_eq!(
        granted(&[gateway("a", None), route.clone(), ingress("b", host)]),
        "b"
    );
    let route = accepted_route(host);
    assert_eq!(
        granted(&[gateway("a", None), route.clone(), ingress("b", host)]),
        ""
    );
    assert_eq!(
        granted(&[gateway("a", None), route, gateway("a", Some(host))]),
        "a"
    );
}

#[test]
fn a_route_holds_only_exact_names_that_its_listener_covers() {
    for (listener, name, expected) in [
        ("*.shop.test", "a.shop.test", ""),
        ("*.shop.test", "*.shop.test", "b"),
        ("*.other.test", "a.shop.test", "b"),
    ] {
        let shared = annotated(gateway("a", Some(listener)), claims::SHARED_WITH_ANNOTATION, "*");
        assert_eq!(
            granted(&[shared, accepted_route(name), ingress("b", "a.shop.test")]),
            expected,
            "{listener} {name}"
        );
    }
}

#[test]
fn some_objects_get_no_certificate() {
    let with = |mut object: Value, pointer, value: Value| {
        *object.pointer_mut(pointer).unwrap() = value;
        object
    };
    let host = "shop.test";
    for object in [
        ingress("a", "workshop.test"),
        ingress("a", "*.shop.test"),
        annotated(ingress("a", host), ANNOTATION, "false"),
        annotated(ingress("a", host), "cert-manager.io/issuer", "ca"),
        with(ingress("a", host), "/spec/ingressClassName", json!("other")),
        with(
            ingress("kube-system", host),
            "/spec/tls/0/secretName",
            json!("skiff-acme.a"),
        ),
        with(gateway("a", Some(host)), "/spec/gatewayClassName", json!("other")),
        with(
            gateway("a", Some(host)),
            "/spec/listeners/0/tls/certificateRefs/0",
            json!({"namespace": "b", "name": "tls"}),
        ),
    ] {
        assert_eq!(granted(std::slice::from_ref(&object)), "", "{object}");
    }
}
