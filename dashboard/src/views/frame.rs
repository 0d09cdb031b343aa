//! The static shell, and the menu and toolbar around every page.

use maud::{DOCTYPE, Html, html};

use super::{Context, FAST_POLL, widgets};
use crate::{
    api::{self, NAMESPACES, url},
    object::{Object as _, Tone},
    route::{Page, list_path},
};

const LOGO: &str = "M12 3v12H5zM15 7l4 8h-4zM3 18h18l-3 3H6z";
const SEARCH: &str = "M4 11a7 7 0 1 0 14 0a7 7 0 1 0-14 0M16 16l5 5";
const THEME: &str = "M20 14A8 8 0 1 1 10 4a7 7 0 0 0 10 10z";

/// A menu entry: title, path, the key that follows `g`, and the icon's path.
type Entry = (&'static str, String, char, &'static str);

#[rustfmt::skip]
fn menu() -> [(&'static str, Vec<Entry>); 4] {
    [
        ("Cluster", vec![
            ("Overview", "/".into(), 'o', "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z"),
            ("Traffic map", "/map".into(), 'm', "M2 10h5v4H2zM17 4h5v4h-5zM17 16h5v4h-5zM7 12h5M17 6h-5v12h5"),
            ("Nodes", list_path(&api::NODES), 'n', "M3 4h18v6H3zM3 14h18v6H3zM7 7h1M7 17h1"),
            ("Events", "/events".into(), 'e', "M2 12h5l3-8l4 16l3-8h5"),
        ]),
        ("Applications", vec![
            ("Workloads", "/workloads".into(), 'w', "M12 3l9 5l-9 5l-9-5zM3 12l9 5l9-5M3 16l9 5l9-5"),
            ("Pods", list_path(&api::PODS), 'p', "M12 2l9 5v10l-9 5l-9-5V7zM3 7l9 5l9-5M12 12v10"),
            ("Services", list_path(&api::SERVICES), 's', "M9 3h6v6H9zM12 9v4M5 21v-8h14v8M12 13v8"),
            ("Ingresses", list_path(&api::INGRESSES), 'i', "M14 4h6v16h-6M3 12h12M11 8l4 4l-4 4"),
            ("Helm releases", "/helm".into(), 'h', "M6 12a6 6 0 1 0 12 0a6 6 0 1 0-12 0M12 2v20M3 7l18 10M3 17L21 7"),
        ]),
        ("Data", vec![
            ("Volume claims", list_path(&api::CLAIMS), 'v', "M4 6a8 3 0 1 0 16 0a8 3 0 1 0-16 0v12a8 3 0 0 0 16 0V6M4 12a8 3 0 0 0 16 0"),
            ("ConfigMaps", list_path(&api::CONFIG_MAPS), 'c', "M5 3h10l4 4v14H5zM9 12h6M9 16h6"),
            ("Secrets", list_path(&api::SECRETS), 'x', "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4"),
        ]),
        ("More", vec![
            ("Search", "/search".into(), 'f', SEARCH),
            ("All kinds", "/r".into(), 'a', "M9 6h12M9 12h12M9 18h12M3 6h2M3 12h2M3 18h2"),
        ]),
    ]
}

/// Returns the document that every page URL loads. It holds no cluster data, because it is served without the
/// token.
pub fn shell() -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "skiff" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/app.css";
                script type="module" src="/app.js" {}
            }
            body {
                div #offline .banner role="alert" hidden { "Disconnected from skiff dashboard. Reconnecting…" }
                div #locked hidden {
                    (widgets::empty("This page needs its token", "Open the full URL that skiff dashboard printed. Each run has a new token."))
                }
                noscript { (widgets::empty("JavaScript is off", "The dashboard needs it for live updates.")) }
                div #app {}
                div #toast role="status" hidden {}
                (confirmation())
                (super::dialogs::all())
                (shortcuts())
            }
        }
    }
}

fn confirmation() -> Html {
    html! { dialog #confirm aria-labelledby="question" { form {
        h2 #question {}
        p #consequence .muted {}
        label #scaling { "Replicas" input #replicas type="number" min="0" max="2147483647" required; }
        p #refusal role="alert" {}
        div.actions { button #cancel type="button" { "Cancel" } button #proceed .primary {} }
    } } }
}

fn shortcuts() -> Html {
    let general = [
        ("/", "Search"),
        ("n", "Namespace"),
        ("j k", "Next, previous row"),
        ("t", "Switch theme"),
        ("Esc", "Close"),
    ];
    html! { dialog #shortcuts aria-label="Keyboard shortcuts" { form method="dialog" {
        h2 { "Keyboard shortcuts" }
        dl.keys {
            @for (keys, effect) in general { dt { kbd { (keys) } } dd { (effect) } }
            @for (title, _, key, _) in menu().into_iter().flat_map(|(_, entries)| entries) { dt { kbd { "g " (key) } } dd { (title) } }
        }
        div.actions { button { "Close" } }
    } } }
}

pub(super) fn frame(cx: &Context, cluster: &str, content: Html) -> Html {
    let version = cx.document("/version", FAST_POLL);
    let menu = menu();
    let section = match &cx.route.page {
        Page::Object(target) if super::workload::kind(&target.resource).is_some() => "/workloads".to_owned(),
        Page::Object(target) => list_path(&target.resource),
        Page::Release { .. } => "/helm".to_owned(),
        _ => cx.route.path.clone(),
    };
    let is_listed = menu
        .iter()
        .flat_map(|(_, entries)| entries)
        .any(|entry| entry.1 == section);
    let is_search = cx.route.page == Page::Search;
    let current = if is_listed { &section } else { "/r" };
    html! {
        nav aria-label="Pages" {
            a.brand href=(cx.route.to("/")) { (widgets::icon(LOGO)) span { "skiff" } }
            @for (group, entries) in &menu {
                h3 { (group) }
                @for (title, path, key, icon) in entries {
                    a href=(cx.route.to(path)) title=(title) data-go=(key) aria-current=[(path == current).then_some("page")] {
                        (widgets::icon(icon)) span { (title) }
                    }
                }
            }
            footer { (version.data.text("gitVersion")) }
        }
        header {
            strong #cluster title=(cluster) { (cluster) }
            (namespace_filter(cx))
            label.search {
                (widgets::icon(SEARCH))
                input #search type="search" data-param="q" value=(cx.route.get("q")) placeholder=(if is_search { "Search all kinds" } else { "Search this page" }) aria-label="Search" autocomplete="off";
            }
            @if !is_search && !cx.search.is_empty() {
                a #everywhere href=(url("/search", ["ns", "q"].map(|name| (name, cx.route.get(name))))) { "Search all kinds" }
            }
            span.live { (widgets::badge(if version.failure.is_some() { (Tone::Bad, "Disconnected") } else { (Tone::Good, "Live") })) }
            (super::actions::create_button(cx))
            button.plain #theme title="Switch theme" aria-label="Switch theme" { (widgets::icon(THEME)) }
            button.plain #help title="Keyboard shortcuts" aria-label="Keyboard shortcuts" { "?" }
        }
        @if let Some(failure) = &version.failure {
            div.banner role="alert" data-key="banner" { "No connection to the cluster: " (failure) ". Showing the last known state." }
        }
        main data-key="main" { (content) }
    }
}

/// A list of the namespaces, or a text field for a user who may not list them.
fn namespace_filter(cx: &Context) -> Html {
    let namespaces = cx.list_in(&NAMESPACES, "", "");
    html! {
        @if namespaces.is_forbidden() {
            input #namespace data-param="ns" value=(cx.namespace) placeholder="Namespace" aria-label="Namespace" title="Namespace";
        } @else {
            select #namespace data-param="ns" aria-label="Namespace" {
                @if !cx.is_confined { option value="" selected[cx.namespace.is_empty()] { "All namespaces" } }
                @if !cx.namespace.is_empty() && namespaces.data.get("", cx.namespace).is_none() { option selected { (cx.namespace) } }
                @for namespace in namespaces.data.iter() { option selected[namespace.name() == cx.namespace] { (namespace.name()) } }
            }
        }
    }
}
