//! The traffic map: one lane per Service, from its routes to its pods on their nodes. Lanes have no crossing
//! edges.

mod entrance;
mod gateways;

use std::collections::{BTreeMap, HashMap, HashSet};

use maud::{Html, html};
use serde_json::Value;

use self::{entrance::Entrance, gateways::Gateways};
use super::{
    Context, autoscaler, open, service, table,
    widgets::{self, rates},
};
use crate::{
    api::{AUTOSCALERS, INGRESSES, NODES, PODS, SERVICES, SLICES},
    cache::{
        Collection,
        traffic::{Flow, Measure},
    },
    format,
    object::{Object as _, Tone, is_built_in_dns, pod_status, slice_service},
    route::object_path,
};

const LANES_PER_PAGE: usize = 20;
/// Height of a box and the gap below it, in pixels. `app.css` has the same number.
const PITCH: usize = 88;
/// Above this many pods on a node, they are drawn without names.
const MAX_NAMED_PODS: usize = 4;
const MAX_PODS: usize = 24;

#[derive(Default)]
struct Lane<'a> {
    service: Option<&'a Value>,
    routes: Vec<Entrance<'a>>,
    /// Endpoints by node, then by pod name: a dual-stack pod has two.
    nodes: BTreeMap<&'a str, BTreeMap<&'a str, Vec<&'a Value>>>,
}

fn lanes<'a>(
    entrances: impl Iterator<Item = Entrance<'a>>,
    services: &'a Collection,
    slices: &'a Collection,
) -> Vec<(String, Lane<'a>)> {
    let mut lanes = BTreeMap::<String, Lane>::new();
    for service in services.iter() {
        lanes.entry(service.key()).or_default().service = Some(service);
    }
    for entrance in entrances {
        lanes
            .entry(entrance.service.clone())
            .or_default()
            .routes
            .push(entrance);
    }
    for slice in slices.iter() {
        let Some(lane) = lanes.get_mut(&slice_service(slice)) else {
            continue;
        };
        for endpoint in slice.items("endpoints") {
            let name = endpoint
                .at("targetRef.name")
                .as_str()
                .unwrap_or(address(endpoint));
            lane.nodes
                .entry(endpoint.text("nodeName"))
                .or_default()
                .entry(name)
                .or_default()
                .push(endpoint);
        }
    }
    let mut lanes: Vec<_> = lanes.into_iter().collect();
    // Services without pods, such as the API server's, come last. A Service that falls asleep keeps its
    // place.
    lanes.sort_by_key(|(_, lane)| {
        (
            lane.routes.is_empty(),
            lane.nodes.keys().all(|node| node.is_empty()) && lane.service.and_then(service::sleep).is_none(),
        )
    });
    lanes
}

fn address(endpoint: &Value) -> &str {
    endpoint["addresses"][0].as_str().unwrap_or_default()
}

fn is_ready(endpoints: &[&Value]) -> bool {
    endpoints
        .iter()
        .any(|endpoint| endpoint.at("conditions.ready") != false)
}

pub fn page(cx: &Context) -> Html {
    let [ingresses, services, slices, pods, autoscalers] =
        [&INGRESSES, &SERVICES, &SLICES, &PODS, &AUTOSCALERS].map(|resource| cx.list(resource));
    let traffic = cx.track(cx.cache.traffic());
    let gateways = Gateways::read(cx);
    let entrances = ingresses
        .data
        .iter()
        .flat_map(|ingress| Entrance::from_ingress(cx, ingress));
    let states = service::States::read(cx);
    let entrances = entrances.map(|entrance| Entrance {
        fault: states.faults.for_uid(entrance.uid),
        ..entrance
    });
    let mut lanes = lanes(
        entrances.chain(gateways.entrances(cx)),
        &services.data,
        &slices.data,
    );
    lanes.retain(|(key, lane)| {
        let routes = lane
            .routes
            .iter()
            .flat_map(|route| [route.keywords.as_str(), &route.address]);
        let texts = routes.chain(lane.nodes.keys().copied()).chain([key.as_str()]);
        cx.finds(lane.service.unwrap_or(&Value::Null), || {
            texts.map(str::to_owned).collect()
        })
    });
    let (shown, pager) = table::paginate(cx, &lanes, LANES_PER_PAGE);
    let map = Map {
        cx,
        states: &states,
        flows: &traffic.data.flows,
        pods: &pods.data,
        autoscalers: &autoscalers.data,
    };
    html! {
        (widgets::heading("Traffic map", "From route to Service to pods, with live rates from each node's proxy"))
        (gateways.card(cx))
        section.card {
            @if let Some(state) = widgets::unavailable(&services) { (state) }
            @else if lanes.is_empty() { (table::nothing(cx, "Services")) }
            @else {
                div.scroll { div.map {
                    div.lane.titles { h3 { "Route" } i {} h3 { "Service" } i {} h3 { "Pods by node" } }
                    @for (key, lane) in shown { (map.lane(key, lane)) }
                } }
                (pager)
            }
            (widgets::omissions([("ingresses", &ingresses), ("endpointslices", &slices)].into_iter().chain(gateways.feeds())))
            @if traffic.is_forbidden() { p.note { "No traffic rates: they need the rights to list nodes and to get nodes/proxy." } }
            @else if let Some(failure) = &traffic.failure { p.note { "No current traffic rates: " (failure) } }
            @else if !traffic.data.missing.is_empty() { p.note { "No traffic report from " (traffic.data.missing.join(", ")) "." } }
        }
    }
}

struct Map<'a> {
    cx: &'a Context<'a>,
    states: &'a service::States,
    flows: &'a HashMap<Flow, Measure>,
    pods: &'a Collection,
    autoscalers: &'a Collection,
}

impl Map<'_> {
    fn lane(&self, key: &str, lane: &Lane) -> Html {
        let (namespace, name) = key.split_once('/').unwrap_or_default();
        let routes: Vec<_> = lane.routes.iter().map(|route| self.route(route)).collect();
        // Rules that differ only in spelling share one counter.
        let requests: f64 = HashSet::<_>::from_iter(lane.routes.iter().map(|route| &route.flow))
            .into_iter()
            .filter_map(|flow| self.flows.get(flow))
            .map(|measure| measure.count)
            .sum();
        let nodes: Vec<_> = lane
            .nodes
            .iter()
            .map(|(node, pods)| self.node(key, node, pods, requests > 0.0))
            .collect();
        let external = lane.service.and_then(|service| {
            let built_in = is_built_in_dns(service).then_some("Answered by each node");
            service.at("spec.externalName").as_str().or(built_in)
        });
        let sleep = lane.service.and_then(service::sleep);
        let is_asleep = sleep.is_some_and(|(tone, _)| tone == Tone::Idle);
        let urls = lane
            .service
            .map(|service| open::service_urls(self.cx, service))
            .unwrap_or_default();
        let fault = match lane.service {
            // A route can lead out of the namespace that was listed.
            None if !["", namespace].contains(&self.cx.namespace) => None,
            None => Some("Service does not exist".to_owned()),
            Some(service) => {
                let state = self.states.state(service);
                state
                    .filter(|(tone, _)| *tone == Tone::Bad)
                    .map(|(_, fault)| fault)
            }
        };
        let measure = self.flows.get(&Flow::Service(key.to_owned()));
        let pod = lane
            .nodes
            .values()
            .flat_map(BTreeMap::keys)
            .find_map(|name| self.pods.get(namespace, name));
        let autoscaler = pod.and_then(|pod| autoscaler::for_pod(self.autoscalers, pod));
        html! { div.lane data-key=(key) {
            div { @for (route, _) in &routes { (route) } }
            (edges(&routes, Side::Routes))
            div { div.box.service.broken[fault.is_some()].asleep[is_asleep] {
                div.spread {
                    strong { (self.cx.link(&SERVICES, namespace, name)) }
                    @if let Some(url) = urls.first() { (open::link(url, "Open")) }
                }
                span.muted { (namespace) @if let Some(service) = lane.service {
                    " · " (service.text("spec.type"))
                    @for port in service.items("spec.ports") {
                        " " (port.int("port")) "/" (port.text("protocol"))
                    }
                } }
                span {
                    @if let Some(state) = sleep { (widgets::badge(state)) }
                    @else if let Some(fault) = &fault { span.bad { (fault) } }
                    @else if let Some(host) = external { (host) }
                    @else if requests > 0.0 {
                        b { (format::rate(requests, "req")) }
                        @if let Some(measure) = measure.filter(|measure| measure.count > 0.0) { " · " (rates(measure, "conn")) }
                    } @else if let Some(measure) = measure {
                        (rates(measure, "conn"))
                        span.muted { " · " (measure.open) " open · " (format::bytes(measure.bytes)) "/s" }
                    }
                }
            } }
            (edges(&nodes, Side::Nodes))
            div { @for (node, _) in &nodes { (node) } }
            @if let Some(autoscaler) = autoscaler { p.scaling { span.muted { "Autoscaler " } (autoscaler::summary(self.cx, autoscaler)) } }
        } }
    }

    /// Returns a route's box and the class of its edge.
    fn route(&self, route: &Entrance) -> (Html, &'static str) {
        let measure = self.flows.get(&route.flow).copied().unwrap_or_default();
        (
            route.render(self.flows),
            edge_class(measure.count > 0.0, measure.errors > 0.0),
        )
    }

    /// Returns a node's box and the class of its edge. The Ingress counts requests by route, not by pod.
    fn node(
        &self,
        service: &str,
        node: &str,
        pods: &BTreeMap<&str, Vec<&Value>>,
        has_requests: bool,
    ) -> (Html, &'static str) {
        let measures = |endpoints: &[&Value]| -> Vec<&Measure> {
            let flow = |endpoint| Flow::Backend {
                service: service.to_owned(),
                ip: address(endpoint).to_owned(),
            };
            endpoints
                .iter()
                .filter_map(|endpoint| self.flows.get(&flow(endpoint)))
                .collect()
        };
        let all: Vec<_> = pods.values().flat_map(|endpoints| measures(endpoints)).collect();
        // The errors of a backend are the connections that a policy denied, which never reached it.
        let denied: f64 = all.iter().map(|measure| measure.errors).sum();
        let rate: f64 = all
            .iter()
            .map(|measure| (measure.count - measure.errors).max(0.0))
            .sum();
        let chip = |name: &str, endpoints: &[&Value]| {
            let namespace = endpoints[0].text("targetRef.namespace");
            let pod = self.pods.get(namespace, name);
            let (tone, state) = match pod {
                _ if measures(endpoints).iter().any(|measure| measure.failing) => {
                    (Tone::Bad, "connections fail".into())
                }
                Some(pod) => pod_status(pod),
                None if is_ready(endpoints) => (Tone::Good, "Ready".into()),
                None => (Tone::Warn, "NotReady".into()),
            };
            let href = pod.map(|_| self.cx.route.to(&object_path(&PODS, namespace, name)));
            let prefix = pod.map_or("", |pod| pod.text("metadata.generateName"));
            // The random suffix tells the pods of one controller apart; an ordinal alone says too little.
            let short = name
                .strip_prefix(prefix)
                .filter(|suffix| suffix.len() >= 5)
                .unwrap_or(name);
            let label = format!("{name}: {state}");
            html! { a class={ "badge " (widgets::tone_class(tone)) } href=[href] title=(label) aria-label=(label) data-key=(name) {
                @if pods.len() <= MAX_NAMED_PODS { (short) }
            } }
        };
        let markup = html! { div.box.node data-key=(node) {
            div.spread {
                strong { @if node.is_empty() { "Other endpoints" } @else { (self.cx.link(&NODES, "", node)) } }
                span.muted {
                    (pods.values().filter(|pod| is_ready(pod)).count()) "/" (pods.len()) " ready"
                    @if rate > 0.0 { " · " (format::rate(rate, "conn")) }
                    @if denied > 0.0 { " · " span.bad { (format::rate(denied, "conn")) " denied" } }
                }
            }
            div.pods {
                @for (name, endpoints) in pods.iter().take(MAX_PODS) { (chip(name, endpoints)) }
                @if pods.len() > MAX_PODS { span.muted { "+" (pods.len() - MAX_PODS) } }
            }
        } };
        let serves_requests = has_requests && pods.values().any(|pod| is_ready(pod));
        let is_busy = serves_requests || rate > 0.0 || all.iter().any(|measure| measure.open > 0);
        (
            markup,
            edge_class(is_busy, denied > 0.0 || all.iter().any(|measure| measure.failing)),
        )
    }
}

fn edge_class(is_busy: bool, has_errors: bool) -> &'static str {
    match (is_busy, has_errors) {
        (_, true) => "busy bad",
        (true, _) => "busy",
        _ => "",
    }
}

/// The columns to the left and right of a lane's Service.
enum Side {
    Routes,
    Nodes,
}

/// Draws the curves between a column of boxes and the Service at its middle.
fn edges(boxes: &[(Html, &str)], side: Side) -> Html {
    let height = boxes.len().max(1) * PITCH;
    html! { svg.edges height=(height) viewBox={ "0 0 100 " (height) } preserveAspectRatio="none" aria-hidden="true" {
        @for (index, (_, class)) in boxes.iter().enumerate() {
            @let outer = index * PITCH + PITCH / 2;
             @let middle = height / 2;
            @let (from, to) = match side { Side::Routes => (outer, middle), Side::Nodes => (middle, outer) };
            path class=(class) d=(format!("M0 {from}C50 {from} 50 {to} 100 {to}")) {}
        }
    } }
}
