//! One object of any kind: summary, events, logs, YAML and its actions.

use std::{collections::HashSet, sync::Arc};

use maud::{Markup, html};
use serde_json::Value;
use skiff_volume_protocol::{REQUEST, STATUS};

use super::{
    Context, FAST_POLL, SLOW_POLL, autoscaler, chart,
    claim::Claim,
    events, kinds, overview, pod,
    widgets::{self, badge, card, fact},
    workload::{self, Workload},
};
use crate::{
    api::{
        AUTOSCALERS, CLAIMS, CONFIG_MAPS, EVENTS, INGRESSES, NAMESPACES, NODE_METRICS, NODES, PODS, SECRETS,
        SERVICES,
    },
    cache::traffic::Flow,
    format,
    object::{Object as _, Tone, ingress_rules, plain, pod_state},
    route::{Target, list_path},
};

const HIDDEN: &str = "(hidden)";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Reads the object through a watch or, for a user who may get but not list it, by polling.
fn read(cx: &Context, target: &Target) -> Result<Arc<Value>, Markup> {
    let name = target
        .name
        .replace('\\', "\\\\")
        .replace(',', "\\,")
        .replace('=', "\\=");
    let list = cx.list_in(
        &target.resource,
        &target.namespace,
        &format!("metadata.name={name}"),
    );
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

pub fn page(cx: &Context, target: &Target) -> Markup {
    let resource = &target.resource;
    let discovery = cx.document(&resource.discovery(), SLOW_POLL);
    let entry = kinds::served(&discovery.data).find(|entry| entry["name"] == *resource.plural);
    let kind = entry.map_or(&*resource.plural, |entry| entry.text("kind"));
    let heading = |state: Option<(Tone, &str)>, actions: Markup| {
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
    let object = &*object;
    let workload = workload::kind(resource).map(|kind| Workload {
        kind,
        resource,
        object,
    });
    let state = match workload {
        Some(workload) => Some(workload.state()),
        None if *resource == PODS => Some(pod_state(object)),
        None if *resource == NODES => Some(overview::node_state(object)),
        None if *resource == CLAIMS => Some(Claim::new(object).state()),
        None => object.is_deleting().then_some((Tone::Idle, "Terminating")),
    };
    let scale = format!("{}/scale", resource.plural);
    let can_scale = discovery
        .data
        .items("resources")
        .iter()
        .any(|entry| entry["name"] == scale);
    // Metrics, for example, can only be read.
    let is_read_only = entry.is_some_and(|entry| entry.items("verbs").iter().all(|verb| verb != "delete"));
    let buttons =
        html! { @if can_scale || !is_read_only { (actions(cx, target, kind, object, workload, can_scale)) } };
    let has_logs = workload.is_some() || *resource == PODS;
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
            a href=(cx.route.with("tab", name)) data-stay aria-current=[(name == tab).then_some("page")] { (title) }
        } }
        @match tab {
            "logs" => (logs(cx, object, workload)),
            "events" => section.card { (event_table(cx, object, workload)) },
            "yaml" => section.card { (yaml(discovery.data.text("groupVersion"), kind, object)) },
            _ => (summary(cx, target, object, workload)),
        }
    }
}

/// Replaces a Secret's values, and the annotations in which `kubectl apply` and similar tools keep a copy of them.
fn redact(secret: &mut Value) {
    for (pointer, is_data) in [("/data", true), ("/metadata/annotations", false)] {
        let entries = secret.pointer_mut(pointer).and_then(Value::as_object_mut);
        for value in entries.into_iter().flat_map(|entries| entries.values_mut()) {
            if is_data || value.as_str().is_some_and(|text| text.contains(['{', '\n'])) {
                *value = HIDDEN.into();
            }
        }
    }
}

fn actions(
    cx: &Context,
    target: &Target,
    kind: &str,
    object: &Value,
    workload: Option<Workload>,
    can_scale: bool,
) -> Markup {
    let button = |title: &str, consequence: &str| {
        let place = if target.namespace.is_empty() {
            String::new()
        } else {
            format!(" in {}", target.namespace)
        };
        html! {
            button.danger[title == "Delete"] data-key=(title) data-verb=(title.to_lowercase()) data-uid=(object.uid())
                data-replicas=[object.at("spec.replicas").as_i64()] data-consequence=(consequence)
                data-question={ (title) " " (kind) " " (target.name) (place) "?" } { (title) }
        }
    };
    let is_autoscaled = workload.is_some_and(|workload| {
        workload
            .autoscaler(&cx.list_in(&AUTOSCALERS, &target.namespace, "").data)
            .is_some()
    });
    let deletion = if target.resource == NAMESPACES {
        "Everything in this namespace is deleted too. This cannot be undone."
    } else if object.controller().is_some() {
        "Its controller may create a replacement."
    } else {
        "The objects it owns are deleted too. This cannot be undone."
    };
    html! {
        @if can_scale { (button("Scale", if is_autoscaled { "An autoscaler manages this workload and will override the number." } else { "" })) }
        @if workload.is_some_and(Workload::rolls_out) { (button("Restart", "Its pods are replaced according to its update strategy.")) }
        (button("Delete", deletion))
    }
}

fn summary(cx: &Context, target: &Target, object: &Value, workload: Option<Workload>) -> Markup {
    let resource = &target.resource;
    let (facts, sections) = match workload {
        Some(workload) => (workload.facts(cx), workload.sections(cx)),
        None if *resource == PODS => (pod::facts(cx, object), pod::sections(cx, object)),
        None if *resource == NODES => node(cx, object),
        None if *resource == SERVICES => service(cx, object),
        None if *resource == INGRESSES => ingress(cx, object),
        None if *resource == AUTOSCALERS => autoscaler::detail(cx, object),
        None if *resource == SECRETS => (fact("Type", object.text("type")), data(object, true)),
        None if *resource == CONFIG_MAPS => (html! {}, data(object, false)),
        None if *resource == CLAIMS => Claim::new(object).detail(cx),
        None => (scalars(object), html! {}),
    };
    let annotations = object
        .entries("metadata.annotations")
        .filter(|(key, _)| ![LAST_APPLIED, REQUEST, STATUS].contains(&key.as_str()));
    html! {
        section.card { dl.facts {
            (facts)
            @for owner in object.items("metadata.ownerReferences") { (fact("Owner", cx.link_reference(&target.namespace, owner))) }
            (fact("Age", format::age(object.time("metadata.creationTimestamp"))))
            (fact("Labels", widgets::labels(object.at("metadata.labels"))))
            (fact("Annotations", html! { @for (key, value) in annotations { span.chip { (key) "=" (plain(value)) } } }))
        } }
        (sections)
        (conditions(object))
    }
}

/// Shows the simple fields of an unknown kind.
fn scalars(object: &Value) -> Markup {
    html! { @for part in ["spec", "status"] { @for (name, value) in object.entries(part) {
        @if !value.is_object() && !value.is_array() { (fact(&format!("{part}.{name}"), plain(value))) }
    } } }
}

fn node(cx: &Context, node: &Value) -> (Markup, Markup) {
    let (pods, key) = (cx.list(&PODS), node.key());
    let (cores, bytes) = (
        node.quantity("status.allocatable.cpu"),
        node.quantity("status.allocatable.memory"),
    );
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
        (card("Pods", pod::table(cx, &pods, cx.namespace, |pod| pod.at("spec.nodeName") == node.name())))
    };
    (facts, sections)
}

fn service(cx: &Context, service: &Value) -> (Markup, Markup) {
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
    let is_selected = |pod: &Value| {
        service
            .entries("spec.selector")
            .all(|(key, value)| pod.at("metadata.labels")[key] == *value)
    };
    let sections = html! { @if service.entries("spec.selector").next().is_some() {
        (card("Pods", pod::table(cx, &cx.list_in(&PODS, service.namespace(), ""), service.namespace(), is_selected)))
    } };
    (facts, sections)
}

fn ingress(cx: &Context, ingress: &Value) -> (Markup, Markup) {
    let facts = html! {
        (fact("Class", ingress.text("spec.ingressClassName")))
        (addresses(ingress))
        @for tls in ingress.items("spec.tls") { (fact("TLS Secret", cx.link(&SECRETS, ingress.namespace(), tls.text("secretName")))) }
    };
    let traffic = cx.track(cx.cache.traffic());
    let rows = html! { @for rule in ingress_rules(ingress) { tr {
        @let measure = traffic.data.flows.get(&Flow::of_rule(ingress, &rule));
        td { code { (rule.address()) } }
        td { (cx.link(&SERVICES, ingress.namespace(), rule.service)) }
        td { @if let Some(measure) = measure { (widgets::rates(measure, "req")) } @else { "–" } }
        td { (measure.and_then(|measure| measure.p99_micros).map_or("–".into(), format::micros)) }
    } } };
    let routes = widgets::plain_table(&["Route", "Service", "Requests", "p99 latency"], rows);
    (facts, card("Routes", routes))
}

fn addresses(object: &Value) -> Markup {
    let points = object.items("status.loadBalancer.ingress");
    fact(
        "Addresses",
        html! { @for point in points { span.chip { (point["ip"].as_str().unwrap_or(point.text("hostname"))) } } },
    )
}

fn data(object: &Value, is_secret: bool) -> Markup {
    let entries = html! { dl.facts { @for (key, value) in object.entries("data") {
        dt { (key) }
        @if is_secret {
            // Keyed by version: a revealed value is hidden again when the Secret changes.
            dd.secret data-key={ (key) " " (object.text("metadata.resourceVersion")) } data-keep {
                button data-secret=(key) aria-pressed="false" { "Reveal" } pre {}
            }
        } @else { dd { pre { (plain(value)) } } }
    } } };
    let is_empty = object.entries("data").next().is_none();
    card(
        "Data",
        if is_empty {
            widgets::empty("No data", "")
        } else {
            entries
        },
    )
}

fn conditions(object: &Value) -> Markup {
    let conditions = object.items("status.conditions");
    let rows = html! { @for condition in conditions { tr {
        @for field in ["type", "status", "reason"] { td { (condition.text(field)) } }
        td { span.message { (condition.text("message")) } }
        td { (format::age(condition.time("lastTransitionTime"))) }
    } } };
    html! { @if !conditions.is_empty() { (card("Conditions", widgets::plain_table(&["Type", "Status", "Reason", "Message", "Changed"], rows))) } }
}

fn logs(cx: &Context, object: &Value, workload: Option<Workload>) -> Markup {
    let Some(workload) = workload else {
        return pod::logs(cx, &[object]);
    };
    let (pods, is_ours) = (cx.list_in(&PODS, object.namespace(), ""), workload.pod_filter(cx));
    let ours: Vec<_> = pods
        .data
        .iter()
        .filter(|pod| is_ours(pod.at("metadata.labels")))
        .collect();
    widgets::unavailable(&pods).unwrap_or_else(|| pod::logs(cx, &ours))
}

/// Lists an object's events. Those of a workload include its pods, their controllers and its autoscaler.
fn event_table(cx: &Context, object: &Value, workload: Option<Workload>) -> Markup {
    let namespace = object.namespace();
    let mut uids = HashSet::from([object.uid().to_owned()]);
    if let Some(workload) = workload {
        let (pods, is_ours) = (cx.list_in(&PODS, namespace, ""), workload.pod_filter(cx));
        for pod in pods.data.iter().filter(|pod| is_ours(pod.at("metadata.labels"))) {
            uids.insert(pod.uid().to_owned());
            uids.extend(pod.controller().map(|owner| owner.text("uid").to_owned()));
        }
        let autoscalers = cx.list_in(&AUTOSCALERS, namespace, "");
        uids.extend(
            workload
                .autoscaler(&autoscalers.data)
                .map(|autoscaler| autoscaler.uid().to_owned()),
        );
    }
    // A kubelet's events give the node's name as its uid.
    uids.insert(object.name().to_owned());
    events::table(cx, &cx.list_in(&EVENTS, namespace, ""), |event| {
        uids.contains(event.text("involvedObject.uid"))
    })
}

fn yaml(api_version: &str, kind: &str, object: &Value) -> Markup {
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_secret_loses_its_values_and_their_copies() {
        let annotations = json!({LAST_APPLIED: r#"{"stringData":{"k":"hunter2"}}"#, "owner": "ops"});
        let mut secret = json!({"metadata": {"annotations": annotations}, "data": {"k": "aHVudGVyMg=="}});
        redact(&mut secret);
        let annotations = json!({LAST_APPLIED: HIDDEN, "owner": "ops"});
        assert_eq!(
            secret,
            json!({"metadata": {"annotations": annotations}, "data": {"k": HIDDEN}})
        );
    }
}
