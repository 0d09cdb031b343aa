use std::convert::Infallible;

use futures::StreamExt as _;
use http::{Method, Response};
use k8s_openapi::api::{
    core::v1::{Pod, Service},
    networking::v1::{Ingress, NetworkPolicy},
};
use kube::ResourceExt as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use tokio::sync::mpsc;

use super::*;

/// Serves `odd` between two sound objects in a list, and then as a change and a deletion. Returns the
/// reader's events up to that deletion, and the Events that are written.
async fn read<K: Watched>(odd: Value) -> (Vec<Event<K>>, mpsc::UnboundedReceiver<Value>) {
    let sound = |name| json!({"metadata": {"name": name, "resourceVersion": "1"}});
    let list =
        json!({"metadata": {"resourceVersion": "1"}, "items": [sound("a"), odd, sound("z")]}).to_string();
    let changes = ["MODIFIED", "DELETED"].map(|kind| format!("{}\n", json!({"type": kind, "object": odd})));
    let changes = format!(
        "{}{}\n",
        changes.concat(),
        json!({"type": "ADDED", "object": sound("end")})
    );
    let (writes, written) = mpsc::unbounded_channel();
    let server = tower::service_fn(move |request: Request<Body>| {
        let list = list.clone();
        let changes = changes.clone();
        let writes = writes.clone();
        async move {
            let body = if request.method() == Method::POST {
                let event = request.into_body().collect_bytes().await.unwrap();
                let _ = writes.send(serde_json::from_slice(&event).unwrap());
                "{}".into()
            } else if request.uri().to_string().contains("watch=true") {
                changes
            } else {
                list
            };
            Ok::<_, Infallible>(Response::new(Body::from(body.into_bytes())))
        }
    });
    let events = watch(Api::<K>::all(Client::new(server, "")), watcher::Config::default());
    let is_end = |event: &Event<K>| matches!(event, Event::Apply(object) if object.name_any() == "end");
    let events = events.map(|event| event.expect("no item fails a list or a watch"));
    let events = events.take_while(|event| std::future::ready(!is_end(event)));
    (events.collect().await, written)
}

fn odd(field: &str, value: Value) -> Value {
    json!({"metadata": {"namespace": "n", "name": "odd", "uid": "u", "resourceVersion": "2"}, field: value})
}

fn outline<K: Watched>(events: &[Event<K>]) -> String {
    let events: Vec<_> = events.iter().map(Event::to_string).collect();
    events.join(" ")
}

const KEPT: &str = "Init InitApply(a) InitApply(odd) InitApply(z) InitDone Apply(odd) Delete(odd)";
const SKIPPED: &str = "Init InitApply(a) InitApply(z) InitDone Delete(odd) Delete(odd)";

#[tokio::test]
async fn a_condition_needs_no_time() {
    let status = json!({"conditions": [{"type": "A", "lastTransitionTime": null}, {"type": "B"}]});
    assert_eq!(outline(&read::<Service>(odd("status", status)).await.0), KEPT);
}

#[tokio::test]
async fn an_undecodable_item_is_skipped_with_an_event_and_a_count() {
    let (events, mut written) = read::<Service>(odd("spec", json!({"ports": 1}))).await;
    assert_eq!(outline(&events), SKIPPED);
    let event = written.recv().await.unwrap();
    assert_eq!(event["reason"], "Undecodable");
    assert_eq!(event["involvedObject"]["uid"], "u");
    assert!(skiff_formats::decode::Metric::counts()["Service"] >= 2);
}

#[tokio::test]
async fn an_undecodable_pod_is_not_taken_for_deleted() {
    for pod in [
        odd("spec", json!([])),
        odd(skiff_formats::decode::PLACEHOLDER_FIELD, json!(true)),
    ] {
        let (events, _) = read::<Pod>(pod).await;
        assert_eq!(outline(&events), KEPT);
        assert!(matches!(&events[2], Event::InitApply(pod) if pod.spec.is_none() && pod.uid().is_some()));
    }
}

#[tokio::test]
async fn an_undecodable_network_policy_denies_everything() {
    let (events, _) = read::<NetworkPolicy>(odd("spec", json!({"ingress": [{}], "egress": 1}))).await;
    let Event::InitApply(policy) = &events[2] else {
        panic!("{events:?}")
    };
    assert_eq!(policy.namespace().as_deref(), Some("n"));
    let closed = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]});
    assert_eq!(json!(policy.spec), closed);
}

/// Replaces a random value below `value` with a float, which fits no field.
fn spoil(value: &mut Value, rng: &mut StdRng) {
    let mut children: Vec<_> = match value {
        Value::Object(members) => members.values_mut().collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => Vec::new(),
    };
    let child = children.swap_remove(rng.random_range(0..children.len()));
    if (child.is_object() || child.is_array()) && rng.random_bool(0.85) {
        spoil(child, rng);
    } else {
        *child = json!(0.5);
    }
}

#[tokio::test]
async fn an_ingress_with_any_undecodable_field_refuses_all_clients_on_its_legible_paths() {
    let backend = json!({"service": {"name": "s", "port": {"number": 1}}});
    let paths = json!([{"path": "/admin", "pathType": "Prefix", "backend": backend}]);
    for seed in 0..100 {
        let mut spec = json!({"ingressClassName": "c", "defaultBackend": backend,
            "tls": [{"hosts": ["h"]}], "rules": [{"host": "h", "http": {"paths": paths}}]});
        spoil(&mut spec, &mut StdRng::seed_from_u64(seed));
        let (events, _) = read::<Ingress>(odd("spec", spec.clone())).await;
        assert_eq!(outline(&events), KEPT, "{spec}");
        let Event::InitApply(ingress) = &events[2] else {
            panic!("{events:?}")
        };
        assert_eq!(Vec::from_iter(ingress.annotations().values()), ["0.0.0.0/0,::/0"]);
        let rule = &json!(ingress.spec)["rules"][0];
        if spec["rules"][0]["host"] == "h" {
            let path = spec["rules"][0]["http"]["paths"][0]["path"].as_str();
            assert_eq!(rule["host"], "h", "{spec}");
            assert_eq!(rule["http"]["paths"][0]["path"], path.unwrap_or("/"), "{spec}");
        }
    }
}
