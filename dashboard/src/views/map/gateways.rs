//! Gateways and their routes on the map, as their own statuses describe them.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use serde_json::Value;

use super::entrance::Entrance;
use crate::{
    api::Resource,
    cache::{Collection, Snapshot, traffic::Flow},
    object::{GATEWAY_GROUP, Object as _, ROUTE_KINDS, failed_condition, is_service_reference, namespace_of},
    views::{Context, open, widgets},
};

const MAX_GATEWAYS: usize = 12;
/// The most parents shown for a route. Parents and addresses are bounded because each Service of the route
/// gets a copy of them.
const MAX_PARENTS: usize = 2;
const MAX_ADDRESS_CHARS: usize = 120;

/// The installed Gateway API kinds with their objects. Empty if the CRDs are not installed.
pub struct Gateways(BTreeMap<&'static str, (Resource, Snapshot<Collection>)>);

impl Gateways {
    pub fn read(cx: &Context) -> Self {
        // Discovery decides what is installed, because most users would get Forbidden, not NotFound, for a
        // list of a missing kind.
        let kinds = cx.track(cx.cache.cluster.kinds());
        let installed = ROUTE_KINDS.into_iter().chain(["Gateway"]).filter_map(|kind| {
            let resource = &kinds.data.get(GATEWAY_GROUP, kind)?.resource;
            Some((kind, (resource.clone(), cx.list(resource))))
        });
        Self(installed.collect())
    }

    pub fn feeds(&self) -> impl Iterator<Item = (&str, &Snapshot<Collection>)> {
        self.0
            .values()
            .map(|(resource, objects)| (&*resource.plural, objects))
    }

    fn objects(&self, kind: &str) -> impl Iterator<Item = (&Resource, &Value)> {
        self.0
            .get(kind)
            .into_iter()
            .flat_map(|(resource, objects)| objects.data.iter().map(move |object| (resource, object)))
    }

    pub fn entrances<'a>(&'a self, cx: &'a Context) -> Vec<Entrance<'a>> {
        let mut entrances = Vec::new();
        for kind in ROUTE_KINDS {
            for (resource, route) in self.objects(kind) {
                let parents = route.items("spec.parentRefs").iter().take(MAX_PARENTS);
                let parents: BTreeSet<_> = parents
                    .map(|parent| {
                        (
                            parent.text("name"),
                            namespace_of(route, parent),
                            parent.text("kind"),
                        )
                    })
                    .collect();
                let caption = html! { (kind) " " (route.name()) @for (name, namespace, kind) in &parents {
                    @let plural = if *kind == "ListenerSet" { "listenersets" } else { "gateways" };
                    " · via " (cx.link(&Resource::new(&format!("{GATEWAY_GROUP}/v1"), plural), namespace, name))
                } };
                let keywords =
                    Vec::from_iter(parents.iter().map(|parent| parent.0).chain([kind, route.name()]))
                        .join(" ");
                entrances.extend(addresses(route).into_iter().map(|(service, address)| Entrance {
                    flow: Flow::GatewayRoute {
                        kind: kind.to_owned(),
                        route: route.key(),
                        service: service.clone(),
                    },
                    href: cx.href(resource, route),
                    url: Box::new(move |service| {
                        if kind != "HTTPRoute" {
                            return None;
                        }
                        open::route_url(cx, route, rule_to(route, service)?)
                    }),
                    caption: caption.clone(),
                    keywords: keywords.clone(),
                    uid: route.uid(),
                    fault: route_fault(route).map(str::to_owned),
                    service,
                    address,
                }));
            }
        }
        entrances
    }

    /// Returns the card above the lanes, or nothing if no Gateway matches.
    pub fn card(&self, cx: &Context) -> Html {
        let matching: Vec<_> = self
            .objects("Gateway")
            .filter(|(_, gateway)| cx.matches(&[&gateway.key(), &listeners(gateway)]))
            .collect();
        let boxes = html! {
            div.gateways { @for (resource, gateway) in matching.iter().take(MAX_GATEWAYS) { (gateway_box(cx, resource, gateway)) } }
            @if matching.len() > MAX_GATEWAYS { p.note { (matching.len() - MAX_GATEWAYS) " more; search to find them." } }
        };
        html! { @if !matching.is_empty() { (widgets::card("Gateways", boxes)) } }
    }
}

fn gateway_box(cx: &Context, resource: &Resource, gateway: &Value) -> Html {
    let statuses = gateway.items("status.listeners");
    let fault = fault(&gateway["status"]).or_else(|| statuses.iter().find_map(fault));
    let addresses = Vec::from_iter(
        gateway
            .items("status.addresses")
            .iter()
            .map(|address| address.text("value")),
    )
    .join(", ");
    html! { div.box.gateway.broken[fault.is_some()] data-key=(gateway.key()) {
        div.spread { strong { (cx.link_to(resource, gateway)) } span.muted { (gateway.namespace()) } }
        span.muted title=(listeners(gateway)) { (listeners(gateway)) }
        span title=(addresses) {
            @if let Some(fault) = fault { span.bad { (fault) } " · " }
            @if addresses.is_empty() { "No address" } @else { (addresses) }
        }
    } }
}

fn listeners(gateway: &Value) -> String {
    let describe = |listener: &Value| {
        format!(
            "{} {}:{}",
            listener.text("protocol"),
            listener.text("hostname"),
            listener.int("port")
        )
    };
    Vec::from_iter(gateway.items("spec.listeners").iter().map(describe)).join(" · ")
}

/// Returns each Service of a route, with the hosts and the paths that lead there.
fn addresses(route: &Value) -> Vec<(String, String)> {
    let mut paths = BTreeMap::<String, BTreeSet<String>>::new();
    for rule in route.items("spec.rules") {
        let path = |condition: &Value| match condition.text("method.service") {
            "" => condition.text("path.value").to_owned(),
            service => format!("/{service}/{}", condition.text("method.method")),
        };
        for backend in rule.items("backendRefs") {
            if is_service_reference(backend) {
                let service = format!("{}/{}", namespace_of(route, backend), backend.text("name"));
                paths.entry(service).or_default().extend(
                    rule.items("matches")
                        .iter()
                        .map(path)
                        .filter(|path| !path.is_empty()),
                );
            }
        }
    }
    let hosts = Vec::from_iter(route.items("spec.hostnames").iter().filter_map(Value::as_str)).join(", ");
    let hosts = if hosts.is_empty() { "*" } else { &hosts };
    paths
        .into_iter()
        .map(|(service, paths)| {
            (
                service,
                format!(
                    "{hosts:.MAX_ADDRESS_CHARS$}{:.MAX_ADDRESS_CHARS$}",
                    Vec::from_iter(paths).join(", ")
                ),
            )
        })
        .collect()
}

fn route_fault(route: &Value) -> Option<&str> {
    match route.items("status.parents") {
        [] => Some("Not attached"),
        parents => parents.iter().find_map(fault),
    }
}

fn fault(status: &Value) -> Option<&str> {
    Some(failed_condition(status)?.text("reason"))
}

/// Returns the first rule that leads to a Service.
fn rule_to<'a>(route: &'a Value, service: &str) -> Option<&'a Value> {
    let is_the_service =
        |to: &Value| service.split_once('/') == Some((namespace_of(route, to), to.text("name")));
    route
        .items("spec.rules")
        .iter()
        .find(|rule| rule.items("backendRefs").iter().any(is_the_service))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_route_has_one_entrance_per_service() {
        let rule = |path, backends| json!({"matches": [{"path": {"value": path}}], "backendRefs": backends});
        let route = json!({"metadata": {"namespace": "a"}, "spec": {"hostnames": ["shop.test"], "rules": [
            rule("/cart", json!([{"name": "web"}, {"name": "next", "namespace": "b"}])),
            rule("/pay", json!([{"name": "web"}, {"name": "files", "kind": "Bucket"}])),
        ]}});
        assert_eq!(
            json!(addresses(&route)),
            json!([["a/web", "shop.test/cart, /pay"], ["b/next", "shop.test/cart"]])
        );
        assert_eq!(route_fault(&route), Some("Not attached"));
    }
}
