//! The facts of pods, nodes and Services, such as whether a pod is ready or which ports it has.
//!
//! The API server holds objects as JSON, and the controllers and the agent hold typed objects. Each trait
//! here asks its implementations only to read fields, and states every rule once, in a provided method. A
//! JSON value is read as a whole object, and a field of the wrong type counts as absent.
//!
//! `clippy.toml` bans the typed fields behind these facts elsewhere, and `tests/ci/style.rs` bans their usual
//! spellings in JSON.

#![expect(clippy::disallowed_fields, reason = "this crate is their one reader")]

mod conditions;
pub mod containers;
mod node;
mod pod;
pub mod pod_resources;
mod service;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use serde_json::Value;

pub use self::{
    conditions::{Condition, Conditions},
    containers::ContainerFacts,
    node::NodeFacts,
    pod::{PodFacts, ephemeral_claim_name},
    service::ServiceFacts,
};

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or_default(Vec::as_slice)
}

/// Parses addresses, and leaves out repeats and whatever is no address.
fn distinct_ips<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<IpAddr> {
    let mut ips = Vec::new();
    for ip in texts.filter_map(|text| text.parse().ok()) {
        if !ips.contains(&ip) {
            ips.push(ip);
        }
    }
    ips
}
