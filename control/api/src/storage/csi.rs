//! Follows a pod to its CSI volumes, to decide which Secrets and tokens its node may pass to their drivers.

use std::sync::Arc;

use serde_json::Value;
use skiff_formats::json::{has, list, text};
use skiff_objects::PodFacts as _;

use super::{Storage, meta};

/// The fields of a CSI volume that name a Secret for its node. The other Secrets are for the driver's
/// controller, and stay hidden from nodes.
const NODE_SECRETS: [&str; 3] = [
    "nodeStageSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
];

impl Storage {
    /// Returns the CSI volume of a claim. The volume must name the claim too, because a tenant can put any
    /// `volumeName` in a claim.
    pub(super) fn csi_volume(&self, namespace: &str, name: &str) -> Option<Arc<Value>> {
        // An unreadable claim or volume gives a node no access to Secrets or tokens.
        let claim = self.peek("", "persistentvolumeclaims", namespace, name)?;
        let volume = self.peek("", "persistentvolumes", "", text(&claim, "spec.volumeName"))?;
        let is_bound = text(&volume, "spec.claimRef.uid") == meta::uid(&claim);
        (is_bound && has(&volume, "spec.csi")).then_some(volume)
    }

    fn csi_volumes(&self, pod: &Value) -> impl Iterator<Item = Arc<Value>> {
        pod.claim_names()
            .filter_map(|name| self.csi_volume(meta::namespace(pod), &name))
    }

    /// Whether a PersistentVolume of a pod on `node` needs this Secret there. The pod may be in another
    /// namespace.
    pub(super) fn is_csi_secret(&self, node: &str, namespace: &str, name: &str) -> bool {
        let needs_it = |volume: Arc<Value>| {
            let mut references = NODE_SECRETS.iter().map(|field| &volume["spec"]["csi"][field]);
            references.any(|secret| secret["namespace"] == namespace && secret["name"] == name)
        };
        self.pods_on(node, "")
            .any(|pod| self.csi_volumes(&pod).any(needs_it))
    }

    /// Returns the `tokenRequests` of the drivers of a pod's inline and persistent volumes.
    pub(crate) fn csi_token_requests(&self, pod: &Value) -> Vec<Value> {
        let persistent: Vec<_> = self.csi_volumes(pod).collect();
        let sources = persistent
            .iter()
            .map(|volume| &volume["spec"])
            .chain(list(pod, "spec.volumes"));
        sources
            .filter_map(|source| {
                self.peek(
                    "storage.k8s.io",
                    "csidrivers",
                    "",
                    source["csi"]["driver"].as_str()?,
                )
            })
            .flat_map(|driver| list(&driver, "spec.tokenRequests").to_vec())
            .collect()
    }
}
