//! Links that open an application, at the port on which it is really served.

use std::{
    cell::OnceCell,
    net::{IpAddr, SocketAddr},
};

use maud::{Html, html};
use serde_json::Value;
use skiff_objects::{Conditions as _, NodeFacts as _};
use skiff_protocol::names::ingress::LISTENERS;
use url::{Host, Url};

use super::{Context, SLOW_POLL};
use crate::{
    api::{INGRESSES, NODES, Resource, SERVICES},
    object::{GATEWAY_GROUP, IngressRule, Object as _, covers, ingress_rules, namespace_of},
};

const MAX_LINKS: usize = 8;

/// The addresses at which the nodes serve, which one rendering searches for only once.
#[derive(Default)]
pub struct NodeAddresses {
    node_port_host: OnceCell<Option<String>>,
    ingress_ports: OnceCell<Vec<(&'static str, i64)>>,
}

/// Builds every link of this module. Tenants write the parts, so no part may spill into another.
fn build(scheme: &str, host: &str, port: i64, path: &str) -> Option<Url> {
    let host = match host.parse() {
        Ok(ip) => Host::Ipv6(ip),
        Err(_) if host.contains('*') => return None,
        Err(_) => Host::parse(host).ok()?,
    };
    let mut url = Url::parse(&format!("{scheme}://{host}:{port}")).ok()?;
    // If the path is a regular expression, only its literal prefix is used.
    url.set_path(path.split(['(', '[', '*', '$']).next()?.trim_end_matches('.'));
    (port > 0).then_some(url)
}

pub fn link(url: &Url, text: &str) -> Html {
    html! { a.open href=(url.as_str()) title=(url.as_str()) target="_blank" rel="noopener noreferrer" { (text) } }
}

pub fn has_links(resource: &Resource) -> bool {
    [&SERVICES, &INGRESSES].contains(&resource)
        || (resource.group == GATEWAY_GROUP && resource.plural == "httproutes")
}

pub fn links(cx: &Context, resource: &Resource, object: &Value) -> Html {
    let mut urls = match &*resource.plural {
        _ if !has_links(resource) => Vec::new(),
        "services" => service_urls(cx, object),
        "ingresses" => ingress_rules(object)
            .filter_map(|rule| rule_url(cx, object, &rule))
            .take(MAX_LINKS)
            .collect(),
        _ => object
            .items("spec.rules")
            .iter()
            .take(MAX_LINKS)
            .filter_map(|rule| route_url(cx, object, rule))
            .collect(),
    };
    urls.dedup();
    html! { @for url in urls { div { (link(&url, url.as_str())) } } }
}

fn balancer_host(object: &Value) -> Option<&str> {
    let point = &object.at("status.loadBalancer.ingress")[0];
    point["ip"].as_str().or(point["hostname"].as_str())
}

/// Returns the links to a Service's TCP ports, at its load balancer or else at a node. A link uses `https` if
/// the port's name or `appProtocol` says so, or if its number ends in 443.
pub fn service_urls(cx: &Context, service: &Value) -> Vec<Url> {
    let of_port = |port: &Value| {
        let is_tls = [port.text("name"), port.text("appProtocol")]
            .iter()
            .any(|name| name.contains("https"))
            || port.int("port") % 1000 == 443;
        let scheme = if is_tls { "https" } else { "http" };
        if cx.cache.forwarded.is_none()
            && let Some(host) = balancer_host(service)
        {
            return build(scheme, host, port.int("port"), "");
        }
        let number = port["nodePort"].as_i64()?;
        let host = cx
            .node_addresses
            .node_port_host
            .get_or_init(|| node_port_host(cx));
        build(scheme, host.as_deref()?, number, "")
    };
    let ports = service
        .items("spec.ports")
        .iter()
        .filter(|port| port["protocol"] == "TCP");
    ports.take(MAX_LINKS).filter_map(of_port).collect()
}

fn node_port_host(cx: &Context) -> Option<String> {
    if let Some(forwarded) = cx.cache.forwarded {
        return Some(forwarded.node_ports.to_string());
    }
    let nodes = cx.nodes();
    let node = nodes.data.iter().find(|node| node.is_ready())?;
    let settings = cx.document(
        &format!("{}/proxy/configz", NODES.object("", node.name())),
        SLOW_POLL,
    );
    if settings.is_loading() {
        return None;
    }
    let narrowed = settings.data.items("skiff.nodePortAddresses").iter();
    let narrowed = narrowed
        .filter_map(Value::as_str)
        .filter(|ip| ip.parse().is_ok_and(|ip: IpAddr| !ip.is_unspecified()));
    let mut hosts = narrowed
        .chain(node.node_addresses("ExternalIP"))
        .chain(node.node_addresses("InternalIP"));
    hosts.next().map(str::to_owned)
}

/// Returns the distinct schemes and ports of the nodes' Ingress listeners, in the order of the nodes.
fn ingress_ports(cx: &Context) -> Vec<(&'static str, i64)> {
    let mut found = Vec::new();
    for node in cx.nodes().data.iter() {
        let annotation = node.at("metadata.annotations")[LISTENERS].as_str();
        let Some(listeners) = annotation.and_then(|text| text.parse::<Value>().ok()) else {
            continue;
        };
        for scheme in ["http", "https"] {
            if let Ok(address) = listeners.text(scheme).parse::<SocketAddr>()
                && !found.contains(&(scheme, address.port().into()))
            {
                found.push((scheme, address.port().into()));
            }
        }
    }
    found
}

/// Returns the host name of a rule, or for a rule without one the address at which this machine reaches it.
fn host(cx: &Context, name: &str, address: &str) -> String {
    match (name, cx.cache.forwarded) {
        ("", Some(forwarded)) => forwarded.ingress.to_string(),
        ("", None) => address.into(),
        _ => name.into(),
    }
}

pub fn rule_url(cx: &Context, ingress: &Value, rule: &IngressRule) -> Option<Url> {
    let address = balancer_host(ingress)?;
    // A default backend serves only the hosts of its Ingress's rules, if there are any.
    let hosts = ingress.items("spec.rules").iter().map(|rule| rule.text("host"));
    let rule = &IngressRule {
        host: if rule.is_default() {
            hosts.min_by_key(|host| host.contains('*')).unwrap_or_default()
        } else {
            rule.host
        },
        ..*rule
    };
    let is_tls = rule.has_tls(ingress);
    let ports = Vec::from_iter(
        ingress.at("status.loadBalancer.ingress")[0]
            .items("ports")
            .iter()
            .map(|port| port.int("port")),
    );
    // The status does not say which port has TLS. The nodes' annotations do; without them, the higher port is
    // assumed.
    let (scheme, guess) = if is_tls {
        ("https", ports.iter().max().unwrap_or(&443))
    } else {
        ("http", ports.iter().min().unwrap_or(&80))
    };
    let listeners = cx.node_addresses.ingress_ports.get_or_init(|| ingress_ports(cx));
    let listener = listeners
        .iter()
        .find(|(own, port)| *own == scheme && ports.contains(port));
    let host = host(cx, rule.host, address);
    build(
        scheme,
        &host,
        listener.map_or(*guess, |(_, port)| *port),
        rule.path,
    )
}

/// Returns the URL of an HTTPRoute's rule on the first Gateway that accepted it. HTTPS is preferred.
pub fn route_url(cx: &Context, route: &Value, rule: &Value) -> Option<Url> {
    let is_accepted = |parent: &&Value| {
        parent
            .items("conditions")
            .iter()
            .any(|c| c["type"] == "Accepted" && c["status"] == "True")
    };
    let parent = &route.items("status.parents").iter().find(is_accepted)?["parentRef"];
    let kinds = cx.track(cx.cache.cluster.kinds());
    let namespace = namespace_of(route, parent);
    let kind = kinds
        .data
        .get(GATEWAY_GROUP, parent["kind"].as_str().unwrap_or("Gateway"))?;
    let gateways = cx.list_in(&kind.resource, namespace, "");
    let gateway = gateways.data.get(namespace, parent.text("name"))?;
    let of_listener = |listener: &Value| {
        let allows = |field, own: &str| parent.get(field).is_none_or(|wanted| *wanted == listener[own]);
        let protocol = listener.text("protocol");
        let own = listener.text("hostname");
        if !(matches!(protocol, "HTTP" | "HTTPS") && allows("sectionName", "name") && allows("port", "port"))
        {
            return None;
        }
        let name = match route.items("spec.hostnames") {
            [] => own,
            names => names.iter().filter_map(Value::as_str).find_map(|name| {
                (covers(own, name).then_some(name))
                    .or(covers(name, own).then_some(own))
                    .filter(|name| !name.starts_with('*'))
            })?,
        };
        let host = host(cx, name, gateway.at("status.addresses")[0].text("value"));
        let path = rule["matches"][0].text("path.value");
        build(&protocol.to_lowercase(), &host, listener.int("port"), path)
    };
    gateway
        .items("spec.listeners")
        .iter()
        .filter_map(of_listener)
        .min_by_key(|url| url.scheme() != "https")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_link_spills_into_another() {
        for (host, port, path, expected) in [
            ("shop.test", 80, "/api(/|$)(.*)", Some("http://shop.test/api")),
            ("fd00::1", 8080, "", Some("http://[fd00::1]:8080/")),
            (
                "a.test",
                81,
                "@b.test/?#token=x",
                Some("http://a.test:81/@b.test/%3F%23token=x"),
            ),
            ("javascript:alert(1)//", 80, "", None),
            ("a.test@b.test", 80, "", None),
            ("*.test", 80, "", None),
            ("", 80, "", None),
            ("a.test", 70_000, "", None),
        ] {
            assert_eq!(
                build("http", host, port, path).as_ref().map(Url::as_str),
                expected
            );
        }
    }
}
