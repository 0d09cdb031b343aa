//! The scenario of a Gateway, its routes and their backends, which the server and the nodes both handle. The
//! limits are those of the Gateway API's CRDs, which an administrator installs.

use serde_json::{Value, json};

use crate::{Scenario, name};

const GROUP: &str = "gateway.networking.k8s.io";

/// Returns an object of the Gateway API that has the name and the namespace of the samples.
pub fn object(kind: &str, spec: Value) -> Value {
    let metadata = json!({"namespace": "tenant", "name": "shared", "uid": kind, "generation": 1});
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": metadata, "spec": spec})
}

/// Returns the scenario, of which CI tries `sample_size` lists and pairs. It lacks the backends' Service.
pub fn scenario(sample_size: usize) -> Scenario {
    let selector = json!({"namespaces": {"from": "Selector", "selector": {}}});
    let listener = json!({"name": "$name", "port": 80, "protocol": "HTTP", "hostname": "$name.test"});
    let open = json!({"name": "shared", "port": 80, "protocol": "HTTP", "allowedRoutes": selector});
    let backend = json!({"name": "shared", "port": 80});
    let rule = json!({"matches": [{"path": {"value": "/$name"}}], "backendRefs": [backend]});
    let route = json!({"parentRefs": [{"name": "shared"}], "rules": [{"backendRefs": [backend]}]});
    let header = json!({"name": "$name", "value": "v"});
    let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [header]}});
    let policy =
        json!({"targetRefs": [{"name": "shared"}], "validation": {"wellKnownCACertificates": "System"}});
    let mut namespace = object("Namespace", json!({}));
    namespace["metadata"] = json!({"name": "tenant", "uid": "tenant"});
    let expression = json!({"key": "$name", "operator": "DoesNotExist"});
    let expressions = "spec.listeners[].allowedRoutes.namespaces.selector.matchExpressions[]";
    let source = json!({"group": GROUP, "kind": "HTTPRoute", "namespace": "$name"});
    Scenario::new(sample_size)
        .with(namespace)
        .grow(object(
            "Gateway",
            json!({"gatewayClassName": "skiff", "listeners": [open]}),
        ))
        .custom_list("Gateway", "spec.listeners[]", Some(64), listener)
        .custom_list("Gateway", expressions, None, expression)
        .custom_list("Gateway", "spec.addresses[]", Some(16), json!({"value": "$ip"}))
        .grow(object("HTTPRoute", route))
        .custom_list("HTTPRoute", "spec.hostnames[]", Some(16), json!("$name.test"))
        .custom_list(
            "HTTPRoute",
            "spec.parentRefs[]",
            Some(32),
            json!({"name": "shared", "sectionName": "$name"}),
        )
        .custom_list("HTTPRoute", "spec.rules[]", Some(16), rule)
        .custom_list(
            "HTTPRoute",
            "spec.rules[].matches[]",
            Some(64),
            json!({"path": {"value": "/$name"}}),
        )
        .custom_list("HTTPRoute", "spec.rules[].matches[].headers[]", Some(16), header)
        .custom_list("HTTPRoute", "spec.rules[].filters[]", Some(16), filter)
        .custom_list(
            "HTTPRoute",
            "spec.rules[].backendRefs[]",
            Some(16),
            json!({"name": "shared", "port": "$number"}),
        )
        .copies("HTTPRoute", |index, route| {
            route["spec"]["hostnames"] = json!([name(index) + ".test"])
        })
        .grow(object("ReferenceGrant", json!({})))
        .custom_list("ReferenceGrant", "spec.from[]", Some(16), source)
        .custom_list(
            "ReferenceGrant",
            "spec.to[]",
            Some(16),
            json!({"group": "", "kind": "Service", "name": "$name"}),
        )
        .grow(object("BackendTLSPolicy", policy))
        .custom_list(
            "BackendTLSPolicy",
            "spec.targetRefs[]",
            Some(16),
            json!({"name": "shared", "sectionName": "$name"}),
        )
}
