//! The buttons on an object's page, each with the question and the consequence that its dialog shows.

use maud::{Html, html};
use serde_json::Value;
use skiff_objects::NodeFacts as _;
use skiff_protocol::sleep::SAVED_REPLICAS;

use super::{Context, containers, workload::Workload};
use crate::{
    api::{AUTOSCALERS, CLAIMS, CRON_JOBS, JOBS, NAMESPACES, NODES, PODS, SECRETS},
    object::{Object as _, plain},
    route::Target,
};

pub fn create_button(cx: &Context) -> Html {
    let namespace = if cx.namespace.is_empty() {
        cx.cache.cluster.api.default_namespace()
    } else {
        cx.namespace
    };
    html! { @if *cx.track(cx.cache.permission_to_create(namespace)).data {
        button #create data-verb="create" data-namespace=(namespace) aria-label="Create" { span { "Create" } }
    } }
}

pub fn buttons(
    cx: &Context,
    target: &Target,
    discovery: &Value,
    object: &Value,
    workload: Option<Workload>,
) -> Html {
    let resource = &target.resource;
    let served = |name: &str| {
        discovery
            .items("resources")
            .iter()
            .find(|entry| entry["name"] == name)
    };
    let entry = served(&resource.plural);
    let namespace = &*target.namespace;
    let may = |verb, subresource| {
        // Metrics, for example, can only be read.
        let is_served = entry.is_none_or(|entry| entry.items("verbs").iter().any(|known| known == verb));
        // A request about a Namespace counts as one within it.
        let scope = if *resource == NAMESPACES {
            &target.name
        } else {
            namespace
        };
        is_served && cx.may(verb, resource, subresource, scope, &target.name)
    };
    let may_patch = may("patch", "");
    // A WebSocket needs both verbs.
    let pod_name = if *resource == PODS { &target.name } else { "" };
    let may_exec =
        || ["get", "create"].map(|verb| cx.may(verb, &PODS, "exec", namespace, pod_name)) == [true; 2];
    let may_evict = || {
        [
            cx.may("list", &PODS, "", "", ""),
            cx.may("create", &PODS, "eviction", "", ""),
        ] == [true; 2]
    };
    let saved = object.at("metadata.annotations").get(SAVED_REPLICAS);
    let replicas = saved.unwrap_or(object.at("spec.replicas"));
    let button = |title: &str, consequence: &str| {
        html! {
            button.danger[title == "Delete"] data-key=(title) data-verb=(title.to_lowercase()) data-uid=(object.uid())
                data-replicas=(plain(replicas)) data-consequence=(consequence)
                data-question={
                    (title) " " (entry.map_or(&*resource.plural, |entry| entry.text("kind"))) " " (target.name)
                    @if !target.namespace.is_empty() { " in " (target.namespace) }
                    @if title != "Edit" { "?" }
                } { (title) }
        }
    };
    let editing = if *resource == SECRETS {
        "A hidden value is kept unless you replace it. Put new values under stringData, or in base64 under data."
    } else {
        ""
    };
    let deletion = if *resource == NAMESPACES {
        "Everything in this namespace is deleted too. This cannot be undone."
    } else if *resource == CLAIMS {
        "Once no pod uses it, its volume is deleted with all data, unless the volume's reclaim policy is Retain."
    } else if object.controller().is_some() {
        "Its controller may create a replacement."
    } else {
        "The objects it owns are deleted too. This cannot be undone."
    };
    html! {
        @if (workload.is_some() || *resource == PODS) && may_exec() { (containers::terminal_button(&containers::pods(cx, object, workload).unwrap_or_default())) }
        @if served(&format!("{}/scale", resource.plural)).is_some() && may("patch", "scale") { (button("Scale", &scaling(cx, object, workload))) }
        @if workload.is_some_and(Workload::rolls_out) && may_patch { (button("Restart", "Its pods are replaced according to its update strategy.")) }
        @if *resource == CRON_JOBS && cx.may("create", &JOBS, "", namespace, "") {
            (button("Run", "A Job starts now, whatever the schedule and the concurrency policy say."))
        }
        @if *resource == CRON_JOBS && may_patch {
            @if object.is("spec.suspend") { (button("Resume", "A run that was missed meanwhile may start at once.")) }
            @else { (button("Suspend", "No more Jobs are scheduled. Running ones continue.")) }
        }
        @if *resource == NODES && may_patch {
            @if object.is_cordoned() { (button("Uncordon", "New pods can be scheduled on it again.")) }
            @else { (button("Cordon", "No new pods are scheduled on it. Its pods keep running.")) }
            @if may_evict() { (button("Drain", "")) }
        }
        @if may_patch { (button("Edit", editing)) }
        @if may("delete", "") { (button("Delete", deletion)) }
    }
}

/// Returns a note on what else controls the number of replicas.
fn scaling(cx: &Context, object: &Value, workload: Option<Workload>) -> String {
    let is_asleep = object.at("metadata.annotations")[SAVED_REPLICAS].is_string();
    let autoscalers = cx.list_in(&AUTOSCALERS, object.namespace(), "");
    let is_autoscaled = workload.is_some_and(|workload| workload.autoscaler(&autoscalers.data).is_some());
    let notes = [
        is_asleep.then_some("It is asleep. A number above 0 wakes it with that many replicas. 0 stops it: connections no longer wake it."),
        is_autoscaled.then_some("An autoscaler manages this workload and will override the number."),
    ];
    Vec::from_iter(notes.into_iter().flatten()).join(" ")
}
