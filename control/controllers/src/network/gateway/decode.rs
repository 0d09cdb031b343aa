//! Reads the objects of the Gateway API that the resolver's types refuse. A CRD other than the published one
//! may admit any value.

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_formats::decode::Undecodable;
use skiff_gateway::{Kind, Resolver};

/// The fields that are maps of strings. In these, Go reads a null as an empty value and keeps its key.
const STRING_MAPS: [&str; 4] = ["annotations", "labels", "matchLabels", "options"];

/// Passes an object to the resolver. Returns the object if it is undecodable; it then counts as absent, or is
/// replaced by a stand-in that fails closed.
pub(super) fn set(resolver: &mut Resolver, kind: Kind, json: Bytes, exists: bool) -> Option<Undecodable> {
    resolver.set(kind, json.clone(), exists).err()?;
    // The API server sends only valid JSON.
    let mut object: Value = serde_json::from_slice(&json).ok()?;
    let mut set = |object: &Value| resolver.set(kind, object.to_string().into(), exists);
    read_as_go(object.get_mut("spec")?);
    let cause = set(&object).err()?;
    for spec in closed_specs(kind, &object["spec"]) {
        object["spec"] = spec;
        if set(&object).is_ok() {
            break;
        }
    }
    let version = object["apiVersion"].as_str().unwrap_or_default();
    Some(Undecodable::new(version, kind.name(), &object["metadata"], cause))
}

/// Rewrites the values that only Go's types accept: a null is the zero value, and the number of attempts is
/// any integer.
fn read_as_go(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(read_as_go),
        Value::Object(members) => members.retain(|name, member| {
            if STRING_MAPS.contains(&name.as_str())
                && let Some(entries) = member.as_object_mut()
            {
                let nulls = entries.values_mut().filter(|entry| entry.is_null());
                nulls.for_each(|entry| *entry = "".into());
            } else if name == "attempts"
                && let Some(attempts) = member.as_i64()
            {
                *member = attempts.clamp(0, u32::MAX.into()).into();
            } else {
                read_as_go(member);
            }
            !member.is_null()
        }),
        _ => {}
    }
}

/// Returns the specs that may stand in for an undecodable one, the narrowest first.
///
/// A route needs a stand-in, or its requests could match a wider route. A TLS policy needs one, or its
/// backend would get plain text. The absence of any other kind allows nothing.
fn closed_specs(kind: Kind, spec: &Value) -> Vec<Value> {
    let items = |field: &str| spec[field].as_array().into_iter().flatten();
    match kind {
        Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => {
            let parent_fields = ["group", "kind", "namespace", "name", "sectionName"];
            let parents: Value = items("parentRefs")
                .map(|parent| strings(parent, &parent_fields))
                .collect();
            let hostnames = match &spec["hostnames"] {
                Value::Null => json!([]),
                hostnames => hostnames.clone(),
            };
            let route = |rules: Value| json!({"parentRefs": parents, "hostnames": hostnames, "rules": rules});
            // The resolver answers the requests of an extension filter with 500.
            let failing = |matches: Value| json!({"matches": matches, "filters": [{"type": "ExtensionRef"}]});
            let same_matches = |rule: &Value| failing(rule.get("matches").cloned().unwrap_or(json!([])));
            let same_paths = |rule: &Value| {
                let matches = rule["matches"].as_array().into_iter().flatten();
                let path = |one: &Value| json!({"path": strings(&one["path"], &["type", "value"])});
                failing(matches.map(path).collect())
            };
            if items("rules").next().is_none() {
                return vec![route(json!([failing(json!([]))]))];
            }
            vec![
                route(items("rules").map(same_matches).collect()),
                route(items("rules").map(same_paths).collect()),
            ]
        }
        Kind::BackendTlsPolicy => {
            let targets = items("targetRefs").chain(spec.get("targetRef"));
            let target = |target| strings(target, &["group", "kind", "name", "sectionName"]);
            vec![json!({"targetRefs": targets.map(target).collect::<Value>()})]
        }
        _ => Vec::new(),
    }
}

/// Returns an object with only the given `fields` whose values are strings.
fn strings(object: &Value, fields: &[&str]) -> Value {
    let legible = fields
        .iter()
        .filter_map(|field| Some((*field, object[field].as_str()?)));
    legible.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::StreamExt as _;
    use skiff_gateway::CONTROLLER;

    use super::*;

    fn route() -> Value {
        json!({"parentRefs": [{"name": "g"}], "hostnames": ["shop.test"], "rules": [{
            "matches": [{"path": {"type": "PathPrefix", "value": "/admin"}, "headers": [{"name": "a", "value": "b"}]}],
            "retry": {"attempts": 1}, "timeouts": {}, "backendRefs": [{"name": "web", "port": 80, "weight": 1}]}]})
    }

    /// Returns whether any object was undecodable, and the configuration that a node gets.
    async fn resolve(objects: &[(Kind, Value)]) -> (bool, String) {
        let listeners = json!([{"name": "l", "port": 80, "protocol": "HTTP"}]);
        let frame = [
            (Kind::GatewayClass, json!({"controllerName": CONTROLLER})),
            (
                Kind::Gateway,
                json!({"gatewayClassName": "g", "listeners": listeners}),
            ),
            (Kind::Service, json!({"ports": [{"port": 80}]})),
        ];
        let mut resolver = Resolver::new(false, None);
        let mut has_skipped = false;
        for (kind, spec) in frame.iter().chain(objects) {
            let namespace = if *kind == Kind::GatewayClass { "" } else { "n" };
            let name = if *kind == Kind::Service { "web" } else { "g" };
            let object = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
            has_skipped |= set(&mut resolver, *kind, object.to_string().into(), true).is_some();
        }
        let (_, resolutions) = tokio::sync::watch::channel(Some(Arc::new(resolver.resolve(""))));
        let lines: Vec<_> = skiff_gateway::feed(resolutions).collect().await;
        (has_skipped, String::from_utf8(lines.concat()).unwrap())
    }

    async fn resolve_route(pointer: &str, value: Value) -> (bool, String) {
        let mut route = route();
        *route.pointer_mut(pointer).unwrap() = value;
        resolve(&[(Kind::HttpRoute, route)]).await
    }

    #[tokio::test]
    async fn values_that_go_accepts_are_served() {
        for (pointer, value) in [
            ("/hostnames", Value::Null),
            ("/rules/0/timeouts", Value::Null),
            ("/rules/0/matches/0/headers", Value::Null),
            ("/rules/0/retry/attempts", json!(-1)),
            ("/rules/0/retry/attempts", json!(i64::MAX)),
        ] {
            let (has_skipped, configuration) = resolve_route(pointer, value).await;
            assert!(
                !has_skipped && configuration.contains("n/web"),
                "{pointer}: {configuration}"
            );
        }
    }

    #[tokio::test]
    async fn an_undecodable_route_keeps_its_paths_and_reaches_no_backend() {
        for pointer in [
            "/rules/0/backendRefs/0/weight",
            "/rules/0/backendRefs/0/port",
            "/rules/0/matches/0/headers/0/name",
            "/rules/0/matches/0/headers",
            "/rules/0/retry",
        ] {
            let (has_skipped, configuration) = resolve_route(pointer, json!(-1)).await;
            let is_closed = configuration.contains("/admin") && !configuration.contains("n/web");
            assert!(has_skipped && is_closed, "{pointer}: {configuration}");
        }
    }

    #[tokio::test]
    async fn the_backend_of_an_undecodable_policy_gets_no_plain_text() {
        let policy = json!({"targetRefs": [{"name": "web"}], "validation": {"hostname": 1}});
        let (has_skipped, configuration) =
            resolve(&[(Kind::HttpRoute, route()), (Kind::BackendTlsPolicy, policy)]).await;
        assert!(has_skipped && !configuration.contains("n/web"), "{configuration}");
    }
}
