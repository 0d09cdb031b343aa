//! Pending pods that have preempted others and hold room on a node until their victims are gone.

use std::{collections::HashMap, sync::Arc};

use k8s_openapi::api::core::v1::Pod;

use super::snapshot::PlacedPod;
use crate::machinery::Object;

/// The nominated node of each pod that has one. `status.nominatedNodeName` is its durable copy.
#[derive(Default)]
pub struct Nominations {
    /// uid → node.
    nodes: HashMap<String, String>,
    /// node → uid → pod.
    pods: HashMap<String, HashMap<String, PlacedPod>>,
}

impl Nominations {
    /// Nominates a node for a pod, in place of any other.
    pub fn set(&mut self, pod: &Arc<Pod>, node: &str) {
        self.remove(pod.uid());
        let placed = PlacedPod::new(pod, Arc::new(pod.labels().clone()));
        self.nodes.insert(pod.uid().to_owned(), node.to_owned());
        let pods = self.pods.entry(node.to_owned()).or_default();
        pods.insert(pod.uid().to_owned(), placed);
    }

    /// Ends a pod's nomination, and returns the node.
    pub fn remove(&mut self, uid: &str) -> Option<String> {
        let node = self.nodes.remove(uid)?;
        let pods = self.pods.get_mut(&node)?;
        pods.remove(uid);
        if pods.is_empty() {
            self.pods.remove(&node);
        }
        Some(node)
    }

    /// Returns a pod's nominated node.
    pub fn node_of(&self, uid: &str) -> Option<&str> {
        self.nodes.get(uid).map(String::as_str)
    }

    /// Lists the pods nominated for a node, with their UIDs.
    pub fn on(&self, node: &str) -> impl Iterator<Item = (&String, &PlacedPod)> + use<'_> {
        self.pods.get(node).into_iter().flatten()
    }
}

/// Returns `status.nominatedNodeName`.
pub fn recorded_node(pod: &Pod) -> Option<&str> {
    let node = pod.status.as_ref()?.nominated_node_name.as_deref();
    node.filter(|node| !node.is_empty())
}
