//! One object of any kind: summary, events, logs, YAML and its actions.

use std::{collections::HashSet, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use maud::{Html, html};
use serde_json::Value;
use skiff_diagnosis::Subject;
use skiff_objects::PodFacts as _;
use skiff_protocol::volume::{REQUEST, STATUS};

use super::{
    Context, FAST_POLL, SLOW_POLL, actions, autoscaler, chart,
    claim::Claim,
    containers, events, kinds, node, open, pod, problems, service,
    table::{Table, by_amount},
    widgets::{self, badge, card, fact},
    workload::Workload,
};
use crate::{
    api::{
        AUTOSCALERS, CLAIMS, CONFIG_MAPS, EVENTS, INGRESSES, NODE_METRICS, NODES, PODS, SECRETS, SERVICES,
    },
    cache::{Cache, traffic::Flow},
    edit::secret::redact,
    format,
    logs::{Run, Source},
    object::{
        IngressRule, Object as _, Tone, ingress_rules, messages, name_selector, plain, pod_status,
        service_selects,
    },
    route::{Page, Route, Target, list_path},
};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Reads the object through a watch or, for a user who may get but not list it, by polling.
fn read(cx: &Context, target: &Target) -> Result<Arc<Value>, Html> {
    let list = cx.list_in(&target.resource, &target.namespace, &name_selector(&target.name));
    if !list.loaded && list.failure.is_some() {
        let document = cx.document(&target.api_path(), FAST_POLL);
        return widgets::unavailable(&document).map_or(Ok(document.data), Err);
    }
    let missing = || {
        widgets::empty(
            "Not found",
            &format!("{} does not exist, or has been deleted.", target.name),
        )
    };
    let found = list.data.get(&target.namespace, &target.name).cloned();
    found.ok_or_else(|| widgets::unavailable(&list).unwrap_or_else(missing))
}

pub fn page(cx: &Context, target: &Target) -> Html {
    let resource = &target.resource;
    let discovery = cx.document(&resource.discovery(), SLOW_POLL);
    let entry = kinds::served(&discovery.data).find(|entry| entry["name"] == *resource.plural);
    let kind = entry.map_or(&*resource.plural, |entry| entry.text("kind"));
    let heading = |state: Option<(Tone, String)>, actions: Html| {
        html! { div.heading {
            div {
                h1 { span { (target.name) } @if let Some(state) = state { (badge(state)) } }
                p.muted {
                    a href=(cx.route.to(&list_path(resource))) { (kind) }
                    @if !target.namespace.is_empty() { " in " (target.namespace) }
                }
            }
            div.actions { (actions) }
        } }
    };
    let mut object = match read(cx, target) {
        Ok(object) => object,
        Err(state) => return html! { (heading(None, html! {})) section.card { (state) } },
    };
    if resource.group == SECRETS.group && resource.plural == SECRETS.plural {
        redact(Arc::make_mut(&mut object));
    }
    let subject = Subject {
        resource: resource.clone(),
        kind: kind.into(),
        object,
    };
    let report = cx.track_report(skiff_diagnosis::diagnose_object(&cx.cache.cluster, &subject));
    let mut shown = Value::clone(&subject.object);
    for message in messages(&mut shown) {
        *message = cx.filtered(message, &subject.object);
    }
    let object = &shown;
    let workload = Workload::new(resource, object);
    let state = match workload {
        Some(workload) => Some(workload.state()),
        None if *resource == PODS => Some(pod_status(object)),
        None if *resource == NODES => Some(node::state(object)),
        None if *resource == CLAIMS => Some(Claim::new(object).state()),
        None if object.is_deleting() => Some((Tone::Idle, "Terminating".into())),
        None => service::sleep(object).map(|(tone, state)| (tone, state.into())),
    };
    let state = match (state, report.problems.iter().min_by_key(|problem| problem.tone)) {
        (None | Some((Tone::Good, _)), Some(worst)) => Some((worst.tone, worst.reason.clone())),
        (state, _) => state,
    };
    let buttons = actions::buttons(cx, target, &discovery.data, object, workload);
    let pod_name = if *resource == PODS { object.name() } else { "" };
    let has_logs = (workload.is_some() || *resource == PODS)
        && cx.may("get", &PODS, "log", object.namespace(), pod_name);
    let tabs = [
        ("", "Summary"),
        ("logs", "Logs"),
        ("events", "Events"),
        ("yaml", "YAML"),
    ];
    let tabs: Vec<_> = tabs
        .into_iter()
        .filter(|(tab, _)| has_logs || *tab != "logs")
        .collect();
    let tab = tabs
        .iter()
        .map(|(tab, _)| *tab)
        .find(|tab| *tab == cx.route.get("tab"))
        .unwrap_or_default();
    html! {
        (heading(state, buttons))
        div.tabs { @for (name, title) in tabs {
            a href=(cx.route.with_tab(name)) data-stay aria-current=[(name == tab).then_some("page")] { (title) }
        } }
        @match tab {
            "logs" => (logs(cx, object, workload)),
            "events" => section.card { (event_table(cx, object, workload)) },
            "yaml" => section.card { (yaml(discovery.data.text("groupVersion"), kind, object)) },
            _ => { (problems::for_object(cx, &report)) (summary(cx, target, object, workload)) }
        }
    }
}

fn summary(cx: &Context, target: &Target, object: &Value, workload: Option<Workload>) -> Html {
    let resource = &target.resource;
    let (facts, sections) = match workload {
        Some(workload) => (workload.facts(cx), workload.sections(cx)),
        None if *resource == PODS => (pod::facts(cx, object), pod::sections(cx, object)),
        None if *resource == NODES => node(cx, object),
        None if *resource == SERVICES => service(cx, object),
        None if *resource == INGRESSES => ingress(cx, object),
        None if *resource == AUTOSCALERS => autoscaler::detail(cx, object),
        None if *resource == SECRETS => (
            fact("Type", object.text("type")),
            data(object, |key, _| widgets::secret(cx, object, key)),
        ),
        None if *resource == CONFIG_MAPS => (
            html! {},
            data(object, |_, value| html! { dd { pre { (plain(value)) } } }),
        ),
        None if *resource == CLAIMS => (Claim::new(object).facts(cx), html! {}),
        None => (scalars(object), html! {}),
    };
    let annotations = object
        .entries("metadata.annotations")
        .filter(|(key, _)| ![LAST_APPLIED, REQUEST, STATUS].contains(&key.as_str()));
    html! {
        section.card { dl.facts {
            (fact("Open", open::links(cx, resource, object)))
            (facts)
            @for owner in object.items("metadata.ownerReferences") { (fact("Owner", cx.link_reference(&target.namespace, owner))) }
            (fact("Age", format::age(object.time("metadata.creationTimestamp"))))
            (fact("Labels", widgets::labels(object.at("metadata.labels"))))
            (fact("Annotations", html! { @for (key, value) in annotations { span.chip { (key) "=" (plain(value)) } } }))
        } }
        (sections)
        (conditions(cx, object))
    }
}

/// Shows the simple fields of an unknown kind.
fn scalars(object: &Value) -> Html {
    html! { @for part in ["spec", "status"] { @for (name, value) in object.entries(part) {
        @if !value.is_object() && !value.is_array() { (fact(&format!("{part}.{name}"), plain(value))) }
    } } }
}

fn node(cx: &Context, node: &Value) -> (Html, Html) {
    let namespace = if cx.is_confined { cx.namespace } else { "" };
    let pods = cx.list_in(&PODS, namespace, "");
    let key = node.key();
    let cores = node.quantity("status.allocatable.cpu");
    let bytes = node.quantity("status.allocatable.memory");
    let facts = html! {
        @for address in node.items("status.addresses") { (fact(address.text("type"), address.text("address"))) }
        (fact("Allocatable", format!("{}, {}", format::cores(cores), format::bytes(bytes))))
        (fact("System", node.text("status.nodeInfo.osImage")))
        (fact("Kernel", node.text("status.nodeInfo.kernelVersion")))
        (fact("Version", node.text("status.nodeInfo.kubeletVersion")))
        (fact("Taints", html! { @for taint in node.items("spec.taints") { span.chip { (taint.text("key")) ":" (taint.text("effect")) } } }))
    };
    let sections = html! {
        (chart::usage(&cx.usage(&NODE_METRICS, ""), |series, _| series == key))
        (card("Pods", pod::table(cx, &pods, namespace, |pod| pod.node_name() == node.name())))
    };
    (facts, sections)
}

fn service(cx: &Context, service: &Value) -> (Html, Html) {
    let facts = html! {
        (fact("Type", service.text("spec.type")))
        (fact("Cluster IP", service.text("spec.clusterIP")))
        (fact("External name", service.text("spec.externalName")))
        (addresses(service))
        (fact("Ports", html! { @for port in service.items("spec.ports") { span.chip {
            (port.int("port")) "/" (port.text("protocol")) " → " (plain(&port["targetPort"]))
            @if let Some(number) = port["nodePort"].as_u64() { ", node port " (number) }
        } } }))
        (fact("Selector", widgets::labels(service.at("spec.selector"))))
    };
    let is_selected = |pod: &Value| service_selects(service, pod);
    let sections = html! { @if service.entries("spec.selector").next().is_some() {
        (card("Pods", pod::table(cx, &cx.list_in(&PODS, service.namespace(), ""), service.namespace(), is_selected)))
    } };
    (facts, sections)
}

fn ingress(cx: &Context, ingress: &Value) -> (Html, Html) {
    let facts = html! {
        (fact("Class", ingress.text("spec.ingressClassName")))
        (addresses(ingress))
        @for tls in ingress.items("spec.tls") { (fact("TLS Secret", cx.link(&SECRETS, ingress.namespace(), tls.text("secretName")))) }
    };
    let traffic = cx.track(cx.cache.traffic());
    let measure = |rule: &IngressRule| traffic.data.flows.get(&Flow::from_rule(ingress, rule));
    let p99 = |rule: &IngressRule| measure(rule)?.p99_micros;
    let requests = |rule: &IngressRule| html! { @if let Some(measure) = measure(rule) { (widgets::rates(measure, "req")) } @else { "–" } };
    let rules = Vec::from_iter(ingress_rules(ingress));
    let table = Table::<&IngressRule>::section(cx, "routes")
        .by_text(
            "Route",
            IngressRule::address,
            |rule| html! { code { (rule.address()) } },
        )
        .text("Type", |rule| {
            if rule.is_default() {
                "Default backend"
            } else {
                rule.path_type
            }
            .into()
        })
        .by_text(
            "Service",
            |rule| rule.service.into(),
            |rule| cx.link(&SERVICES, ingress.namespace(), rule.service),
        )
        .column(
            "Requests",
            |rule| by_amount(measure(rule).map(|measure| measure.count)),
            requests,
        )
        .column(
            "p99 latency",
            |rule| by_amount(p99(rule).map(|micros| micros as f64)),
            |rule| html! { (p99(rule).map_or("–".into(), format::micros)) },
        );
    (
        facts,
        card("Routes", table.render(rules.iter().collect(), "routes")),
    )
}

fn addresses(object: &Value) -> Html {
    let points = object.items("status.loadBalancer.ingress");
    fact(
        "Addresses",
        html! { @for point in points { span.chip { (point["ip"].as_str().unwrap_or(point.text("hostname"))) } } },
    )
}

/// Renders the data of a Secret or ConfigMap. `cell` returns the `dd` for a key and its value.
fn data(object: &Value, cell: impl Fn(&str, &Value) -> Html) -> Html {
    if object
        .entries("data")
        .chain(object.entries("binaryData"))
        .next()
        .is_none()
    {
        return card("Data", widgets::empty("No data", ""));
    }
    let entries = html! { dl.facts {
        @for (key, value) in object.entries("data") { dt { (key) } (cell(key, value)) }
        @for (key, value) in object.entries("binaryData") {
            dt { (key) }
            dd.muted { "Binary" @if let Ok(bytes) = BASE64_STANDARD.decode(plain(value)) { ", " (format::count(bytes.len(), "byte")) } }
        }
    } };
    card("Data", entries)
}

fn conditions(cx: &Context, object: &Value) -> Html {
    let conditions = Vec::from_iter(object.items("status.conditions"));
    let table = Table::<&Value>::section(cx, "conditions")
        .text("Type", |condition| condition.text("type").into())
        .text("Status", |condition| condition.text("status").into())
        .text("Reason", |condition| condition.text("reason").into())
        .message("Message", |condition| condition.text("message").into())
        .since("Changed", |condition| condition.time("lastTransitionTime"));
    html! { @if !conditions.is_empty() { (card("Conditions", table.render(conditions, "conditions"))) } }
}

fn logs(cx: &Context, object: &Value, workload: Option<Workload>) -> Html {
    match containers::pods(cx, object, workload) {
        Ok(pods) => containers::logs(cx, &pods, workload.is_some()),
        Err(state) => state,
    }
}

/// Returns the logs that the Logs tab of this URL shows.
pub fn chosen_logs(cache: &Cache, route: &Route) -> Vec<(Source, Run)> {
    let cx = &Context::new(cache, route);
    let Page::Object(target @ Target { resource, .. }) = &route.page else {
        return Vec::new();
    };
    let pods =
        read(cx, target).and_then(|object| containers::pods(cx, &object, Workload::new(resource, &object)));
    // If the pods cannot be read, there is no log to follow.
    containers::chosen_logs(cx, &pods.unwrap_or_default()).0
}

/// Lists an object's events. Those of a workload include its pods, their controllers and its autoscaler.
fn event_table(cx: &Context, object: &Value, workload: Option<Workload>) -> Html {
    let namespace = object.namespace();
    let mut uids = HashSet::from([object.uid().to_owned()]);
    if let Some(workload) = workload {
        let pods = cx.list_in(&PODS, namespace, "");
        let is_ours = workload.pod_filter(cx);
        for pod in pods.data.iter().filter(|pod| is_ours(pod.at("metadata.labels"))) {
            uids.insert(pod.uid().to_owned());
            uids.extend(pod.controller().map(|owner| owner.text("uid").to_owned()));
        }
        let autoscalers = cx.list_in(&AUTOSCALERS, namespace, "");
        if let Some(autoscaler) = workload.autoscaler(&autoscalers.data) {
            uids.insert(autoscaler.uid().to_owned());
        }
    }
    // A kubelet's events give the node's name as its uid.
    uids.insert(object.name().to_owned());
    events::table(cx, &cx.list_in(&EVENTS, namespace, ""), |event| {
        uids.contains(event.text("involvedObject.uid"))
    })
}

fn yaml(api_version: &str, kind: &str, object: &Value) -> Html {
    // The items of a list lack these two fields.
    let mut complete = object.as_object().cloned().unwrap_or_default();
    complete.entry("apiVersion").or_insert(api_version.into());
    complete.entry("kind").or_insert(kind.into());
    let text =
        serde_saphyr::to_string(&complete).unwrap_or_else(|error| format!("# cannot write YAML: {error}"));
    let is_key = |text: &str| !text.trim_start_matches([' ', '-']).contains(' ');
    html! { pre.yaml tabindex="0" { @for line in text.split_inclusive('\n') {
        @match line.split_once(": ").or(line.strip_suffix(":\n").map(|key| (key, ""))) {
            Some((key, _)) if is_key(key) => { span { (key) } (line[key.len()..]) }
            _ => (line),
        }
    } } }
}
