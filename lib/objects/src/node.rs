//! The facts of a node.

use k8s_openapi::api::core::v1::Node;
use serde_json::Value;

use crate::{items, text};

/// A node.
pub trait NodeFacts {
    /// Whether the node sets `spec.unschedulable`.
    fn is_cordoned(&self) -> bool;

    /// Returns the node's addresses of one type, such as `InternalIP`.
    fn node_addresses(&self, type_: &str) -> impl Iterator<Item = &str>;
}

impl NodeFacts for Value {
    fn is_cordoned(&self) -> bool {
        self["spec"]["unschedulable"] == true
    }

    fn node_addresses(&self, type_: &str) -> impl Iterator<Item = &str> {
        let all = items(&self["status"]["addresses"]).iter();
        all.filter(move |it| it["type"] == type_)
            .map(|it| text(&it["address"]))
    }
}

impl NodeFacts for Node {
    fn is_cordoned(&self) -> bool {
        self.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
    }

    fn node_addresses(&self, type_: &str) -> impl Iterator<Item = &str> {
        let all = self.status.iter().flat_map(|it| it.addresses.iter().flatten());
        all.filter(move |it| it.type_ == type_)
            .map(|it| it.address.as_str())
    }
}
