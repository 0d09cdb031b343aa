//! The left column of the map: the routes that lead to a Service.

use std::collections::HashMap;

use maud::{Html, html};
use serde_json::Value;
use url::Url;

use crate::{
    api::INGRESSES,
    cache::traffic::{Flow, Measure},
    format,
    object::{Object as _, ingress_rules},
    views::{Context, open, widgets::rates},
};

/// Finds the URL that leads to a Service. The search reads more feeds, so it runs only for the lanes on the
/// page.
type FindUrl<'a> = Box<dyn Fn(&str) -> Option<Url> + 'a>;

/// A rule of an Ingress, or all rules of a Gateway API route that lead to one Service.
pub struct Entrance<'a> {
    /// `namespace/name`.
    pub service: String,
    /// The hosts and paths of the rules.
    pub address: String,
    pub href: String,
    /// The UID of the Ingress or the route.
    pub uid: &'a str,
    pub caption: Html,
    /// The names that a search finds besides the address.
    pub keywords: String,
    pub fault: Option<String>,
    pub flow: Flow,
    pub url: FindUrl<'a>,
}

impl<'a> Entrance<'a> {
    pub fn from_ingress(cx: &'a Context, ingress: &'a Value) -> Vec<Self> {
        let entrances = ingress_rules(ingress).map(|rule| {
            let flow = Flow::from_rule(ingress, &rule);
            Self {
                service: format!("{}/{}", ingress.namespace(), rule.service),
                address: rule.address(),
                href: cx.href(&INGRESSES, ingress),
                uid: ingress.uid(),
                caption: html! { "Ingress " (ingress.name()) @if rule.path_type == "Exact" { " · Exact" } @if rule.has_tls(ingress) { " · TLS" } },
                keywords: ingress.name().to_owned(),
                fault: None,
                flow,
                url: Box::new(move |_| open::rule_url(cx, ingress, &rule)),
            }
        });
        entrances.collect()
    }

    pub fn render(&self, flows: &HashMap<Flow, Measure>) -> Html {
        html! { div.box.route.broken[self.fault.is_some()] {
            div.spread {
                strong { a href=(self.href) title=(self.address) { (self.address) } }
                @if let Some(url) = (self.url)(&self.service) { (open::link(&url, "Open")) }
            }
            span.muted { (self.caption) }
            span {
                @if let Some(fault) = &self.fault { span.bad { (fault) } " " }
                @if let Some(measure) = flows.get(&self.flow) {
                    (rates(measure, "req"))
                    @if let Some(p99) = measure.p99_micros { span.muted { " · p99 " (format::micros(p99)) } }
                }
            }
        } }
    }
}
