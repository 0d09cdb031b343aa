//! Pods: the table, and one pod's containers and volumes.

use maud::{Html, html};
use serde_json::Value;
use skiff_objects::PodFacts as _;

use super::{
    Context, chart,
    table::{Table, by_amount},
    widgets::{self, card, fact},
};
use crate::{
    api::{CLAIMS, CONFIG_MAPS, NODES, POD_METRICS, PODS, SECRETS},
    cache::{Collection, Snapshot},
    format,
    object::{Object as _, Tone, container_failure, container_statuses, plain, pod_status, printed},
};

pub fn page(cx: &Context) -> Html {
    let pods = cx.list(&PODS);
    let subtitle = if pods.loaded {
        format::count(pods.data.iter().count(), "pod")
    } else {
        String::new()
    };
    html! {
        (widgets::heading("Pods", &subtitle))
        section.card { (table(cx, &pods, cx.namespace, |_| true)) }
    }
}

/// Lists the wanted pods of a feed that covers `namespace`.
pub fn table(
    cx: &Context,
    pods: &Snapshot<Collection>,
    namespace: &str,
    wanted: impl Fn(&Value) -> bool,
) -> Html {
    if let Some(state) = widgets::unavailable(pods) {
        return state;
    }
    let usage = cx.usage(&POD_METRICS, namespace);
    let matches = |pod: &Value| cx.finds(pod, || vec![pod_status(pod).1, pod.node_name().into()]);
    let rows = pods
        .data
        .iter()
        .filter(|pod| wanted(pod) && matches(pod))
        .collect();
    let cores = |pod: &Value| usage.data.current(pod).map(|sample| sample.cores);
    let bytes = |pod: &Value| usage.data.current(pod).map(|sample| sample.bytes);
    let amount = |value: Option<f64>, format: fn(f64) -> String| html! { (value.map_or("–".into(), format)) };
    Table::new(cx, |pod| pod)
        .name(|pod| cx.link_to(&PODS, pod))
        .when(namespace.is_empty(), Table::namespace)
        .state("Status", pod_status)
        .text("Ready", |pod| printed(&PODS, pod, "Ready"))
        .text("Restarts", |pod| printed(&PODS, pod, "Restarts"))
        .when(usage.loaded, |table| {
            table
                .column(
                    "CPU",
                    |pod| by_amount(cores(pod)),
                    |pod| amount(cores(pod), format::cores),
                )
                .column(
                    "Memory",
                    |pod| by_amount(bytes(pod)),
                    |pod| amount(bytes(pod), format::bytes),
                )
        })
        .column(
            "Node",
            |pod| (0, pod.node_name().to_owned()),
            |pod| cx.link(&NODES, "", pod.node_name()),
        )
        .age()
        .render(rows, "pods")
}

pub fn facts(cx: &Context, pod: &Value) -> Html {
    html! {
        (fact("Node", cx.link(&NODES, "", pod.node_name())))
        (fact("IP", pod.text("status.podIP")))
        (fact("Service account", pod.text("spec.serviceAccountName")))
        (fact("QoS class", pod.text("status.qosClass")))
    }
}

pub fn sections(cx: &Context, pod: &Value) -> Html {
    let key = pod.key();
    let amounts = |amounts: &Value| {
        amounts
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, amount)| format!("{name} {}", plain(amount)))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let status = |container: &Value| {
        let found = container_statuses(pod).find(|status| status["name"] == container["name"]);
        found.unwrap_or(&Value::Null)
    };
    let table = Table::<&Value>::section(cx, "containers")
        .text("Name", |container| container.text("name").into())
        .state("State", |container| {
            let (tone, state) = container_state(status(container));
            (tone, state.into())
        })
        .by_text(
            "Image",
            |container| container.text("image").into(),
            |container| html! { code { (container.text("image")) } },
        )
        .text("Restarts", |container| {
            status(container).int("restartCount").to_string()
        })
        .text("Requests", |container| {
            amounts(container.at("resources.requests"))
        })
        .text("Limits", |container| amounts(container.at("resources.limits")));
    html! {
        @if pod.phase() == "Running" { (chart::usage(&cx.usage(&POD_METRICS, pod.namespace()), |series, _| series == key)) }
        (card("Containers", table.render(pod.init_and_main_containers().collect(), "containers")))
        (volumes(cx, pod.namespace(), pod, &[]))
    }
}

fn container_state(status: &Value) -> (Tone, &str) {
    match container_failure(status) {
        Some(reason) => (Tone::Bad, reason),
        None if status.at("state.terminated").is_object() => (Tone::Idle, "Completed"),
        None if status.is("ready") => (Tone::Good, "Running"),
        None if status.at("state.running").is_object() => (Tone::Warn, "NotReady"),
        None => (Tone::Warn, "Waiting"),
    }
}

/// Lists the volumes of a pod or a pod template, and a StatefulSet's claim templates.
pub fn volumes(cx: &Context, namespace: &str, pod: &Value, claim_templates: &[Value]) -> Html {
    let volumes = pod.items("spec.volumes");
    if volumes.is_empty() && claim_templates.is_empty() {
        return html! {};
    }
    let mounts = |name: &str| {
        let mounts = pod
            .init_and_main_containers()
            .flat_map(|container| container.items("volumeMounts"));
        html! { @for mount in mounts.filter(|mount| mount["name"] == name) { code.chip { (mount.text("mountPath")) } } }
    };
    let source = |kind: &str, source: &Value| match kind {
        "configMap" => cx.link(&CONFIG_MAPS, namespace, source.text("name")),
        "secret" => cx.link(&SECRETS, namespace, source.text("secretName")),
        "persistentVolumeClaim" => {
            let claims = cx.list_in(&CLAIMS, namespace, "");
            let name = source.text("claimName");
            html! {
                (cx.link(&CLAIMS, namespace, name))
                @if let Some(claim) = claims.data.get(namespace, name) {
                    span.muted { " " (claim.text("status.phase")) " " (claim.text("status.capacity.storage")) }
                }
            }
        }
        "volumeClaimTemplate" => html! { (source.text("spec.resources.requests.storage")) " per pod" },
        _ => html! { (source.text("path")) },
    };
    // A row has the volume's name, its type and the details of that type.
    let of_volumes = volumes.iter().flat_map(|volume| {
        let fields = volume
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(key, _)| *key != "name");
        fields.map(|(kind, details)| (volume.text("name"), kind.as_str(), details))
    });
    let of_templates = claim_templates
        .iter()
        .map(|claim| (claim.name(), "volumeClaimTemplate", claim));
    let table = Table::<(&str, &str, &Value)>::section(cx, "volumes")
        .text("Name", |(name, ..)| name.into())
        .text("Type", |(_, kind, _)| kind.into())
        .by_text(
            "Source",
            |(_, kind, details)| source(kind, details).into_string(),
            |(_, kind, details)| source(kind, details),
        )
        .by_text(
            "Mounted at",
            |(name, ..)| mounts(name).into_string(),
            |(name, ..)| mounts(name),
        );
    card(
        "Volumes",
        table.render(of_volumes.chain(of_templates).collect(), "volumes"),
    )
}
