//! The left column of the map: the ways into a Service.

use std::collections::HashMap;

use maud::{Markup, html};
use serde_json::Value;

use crate::{
    api::INGRESSES,
    cache::traffic::{Flow, Measure},
    format,
    object::{Object as _, ingress_rules},
    views::{Context, widgets::rates},
};

/// A rule of an Ingress, or all rules of a Gateway API route that lead to one Service.
pub struct Entrance {
    /// `namespace/name`.
    pub service: String,
    /// Hosts and paths.
    pub address: String,
    pub href: String,
    pub caption: Markup,
    /// The names that a search finds besides the address.
    pub keywords: String,
    pub fault: Option<String>,
    pub flow: Flow,
}

impl Entrance {
    pub fn of_ingress(cx: &Context, ingress: &Value) -> Vec<Self> {
        let entrances = ingress_rules(ingress).map(|rule| {
            let covers = |tls: &Value| tls.items("hosts").is_empty() || tls.items("hosts").iter().any(|host| host == rule.host);
            let flow = Flow::of_rule(ingress, &rule);
            Self {
                service: format!("{}/{}", ingress.namespace(), rule.service),
                address: rule.address(),
                href: cx.href(&INGRESSES, ingress),
                caption: html! { "Ingress " (ingress.name()) @if ingress.items("spec.tls").iter().any(covers) { " · TLS" } },
                keywords: ingress.name().to_owned(),
                fault: None,
                flow,
            }
        });
        entrances.collect()
    }

    pub fn render(&self, flows: &HashMap<Flow, Measure>) -> Markup {
        html! { div.box.route.broken[self.fault.is_some()] {
            strong { a href=(self.href) title=(self.address) { (self.address) } }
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
