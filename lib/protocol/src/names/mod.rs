//! The labels, annotations, finalizers and other names that the control plane and the agent must spell alike:
//! one module per subject. A name that only one side uses stays in that side's crate.

pub mod backup_repository;
pub mod class_alias;
pub mod cluster_dns;
pub mod custom_dns;
pub mod device_defects;
pub mod endpoint_slice;
pub mod ingress;
pub mod load_balancer;
pub mod local_volume;
pub mod node;
pub mod node_feature;
pub mod peer;
pub mod pki;
pub mod pod_ranges;
pub mod service;
pub mod service_cidr;
pub mod system_pod;
pub mod topology;

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored objects carry these names, so a change breaks existing clusters.
    #[test]
    fn stored_names_do_not_change() {
        for (name, stored) in [
            (endpoint_slice::SERVICE_NAME, "kubernetes.io/service-name"),
            (ingress::LISTENERS, "skiff.dev/ingress"),
            (
                load_balancer::EXCLUDED,
                "node.kubernetes.io/exclude-from-external-load-balancers",
            ),
            (load_balancer::FROM_POOL, "skiff.dev/AddressFromPool"),
            (load_balancer::SERVED, "skiff.dev/load-balancers"),
            (load_balancer::LOWEST_PORT, "skiff.dev/lowest-port"),
            (load_balancer::LEASE_PREFIX, "load-balancer."),
            (load_balancer::DISABLED_MARKER.1, "skiff-servicelb-disabled"),
            (local_volume::PROVISIONER, "skiff.dev/local"),
            (local_volume::NODE_LABEL, "skiff.dev/node"),
            (local_volume::FINALIZER, "skiff.dev/local-volume"),
            (local_volume::CREATED, "skiff.dev/directory-created"),
            (local_volume::VOLUME_DIR, "skiff.dev/volume-dir"),
            (
                node_feature::POD_LEVEL_RESIZE,
                "InPlacePodLevelResourcesVerticalScaling",
            ),
            (node::SERVER, "skiff.dev/server"),
            (peer::TUNNEL_KEY, "skiff.dev/tunnel-key"),
            (peer::TUNNEL_ENDPOINT, "skiff.dev/tunnel-endpoint"),
            (peer::RELAY_ENDPOINT, "skiff.dev/relay-endpoint"),
            (pki::NODE_KEY, "skiff.dev/key"),
            (pki::AUTHORITIES, "skiff.dev/authorities"),
            (pki::AUTHORITY, "skiff.dev/authority"),
            (pod_ranges::NAMESPACE, "kube-system"),
            (pod_ranges::ANNOTATION, "skiff.dev/pod-ranges"),
            (topology::ZONE, "topology.kubernetes.io/zone"),
        ] {
            assert_eq!(name, stored);
        }
    }
}
