//! The objects that take the place of undecodable ones, for the kinds whose absence would open access or
//! remove data.

use k8s_openapi::api::networking::v1::{IngressBackend, IngressTLS};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::RawItem;

const DENIED_SOURCES: &str = "nginx.ingress.kubernetes.io/denylist-source-range";
const SATISFY: &str = "nginx.ingress.kubernetes.io/satisfy";

/// Returns the function that builds the stand-in of a kind, if it has one.
pub(super) fn for_kind(kind: &str) -> Option<fn(&RawItem) -> Value> {
    match kind {
        "Pod" => Some(pod),
        "NetworkPolicy" => Some(network_policy),
        "Ingress" => Some(ingress),
        _ => None,
    }
}

/// Builds a pod without a spec, which no valid pod lacks. The node keeps the containers and files of such a
/// pod as they are.
fn pod(item: &RawItem) -> Value {
    json!({"metadata": item.metadata})
}

/// Builds a policy that isolates all pods of the namespace and allows nothing.
fn network_policy(item: &RawItem) -> Value {
    json!({"metadata": item.metadata, "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}})
}

/// Builds an Ingress that refuses every client on all legible hosts and paths, so that no other route gets
/// their requests.
fn ingress(item: &RawItem) -> Value {
    let mut metadata = item.metadata.clone();
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.insert(DENIED_SOURCES.into(), "0.0.0.0/0,::/0".into());
    annotations.remove(SATISFY);
    let spec = &item.object["spec"];
    let rules = spec["rules"].as_array().into_iter().flatten();
    let rules: Vec<_> = rules.map(ingress_rule).collect();
    // The stand-in denies every request, so it can do without TLS settings that do not decode.
    json!({"metadata": metadata, "spec": {
        "ingressClassName": spec["ingressClassName"].as_str(),
        "defaultBackend": spec.get("defaultBackend").map(ingress_backend),
        "tls": Vec::<IngressTLS>::deserialize(&spec["tls"]).ok(),
        "rules": rules,
    }})
}

fn ingress_rule(rule: &Value) -> Value {
    let whole_host = vec![Value::Null];
    let paths = rule["http"]["paths"].as_array().unwrap_or(&whole_host);
    let paths = paths.iter().map(|path| {
        json!({
            "path": path["path"].as_str().unwrap_or("/"),
            "pathType": path["path"].as_str().and(path["pathType"].as_str()).unwrap_or("Prefix"),
            "backend": ingress_backend(&path["backend"]),
        })
    });
    json!({"host": rule["host"].as_str(), "http": {"paths": paths.collect::<Vec<_>>()}})
}

fn ingress_backend(backend: &Value) -> Value {
    if IngressBackend::deserialize(backend).is_ok() {
        return backend.clone();
    }
    let name = backend["service"]["name"].as_str().unwrap_or("undecodable");
    json!({"service": {"name": name, "port": {"number": 80}}})
}
