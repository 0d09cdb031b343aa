//! The Node authorizer: a node reads what its own pods refer to, and writes itself, its lease and its pods'
//! status (Kubernetes, "Using Node Authorization"). Which pods a node may change is left to the
//! NodeRestriction admission.

use skiff_protocol::ingress::challenges;
pub use skiff_protocol::names::local_volume::NODE_LABEL as VOLUME_NODE_LABEL;

pub use skiff_protocol::names::load_balancer::LEASE_PREFIX as BALANCER_LEASES;

use skiff_protocol::names::custom_dns;
use skiff_protocol::volume::MEMBER_PREFIX;

use crate::{Attributes, Decision};

/// The authorizer's view of the cluster.
pub trait Graph: Send + Sync {
    /// Whether a pod bound to `node` refers to this object (`secrets`, `configmaps`,
    /// `persistentvolumeclaims`, …). For a PodCertificateRequest or VolumeAttachment: whether it names the
    /// node.
    fn refers(&self, node: &str, resource: &str, namespace: &str, name: &str) -> bool;
    /// The node a pod is bound to.
    fn pod_node(&self, namespace: &str, pod: &str) -> Option<String>;
    /// Whether a PersistentVolume has [`VOLUME_NODE_LABEL`] with this node's name, or this node's member
    /// label.
    fn stores(&self, node: &str, volume: &str) -> bool;
    /// Whether a claim is bound to a CSI volume.
    fn is_csi_claim(&self, namespace: &str, name: &str) -> bool;
    /// Whether a pod bound to `node` runs as this service account.
    fn runs_as(&self, node: &str, namespace: &str, service_account: &str) -> bool;
    /// Whether an Ingress of the built-in controller names this Secret in an annotation or in `spec.tls`.
    fn is_ingress_secret(&self, namespace: &str, name: &str) -> bool;
}

const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["update", "patch"];

/// Decides for `system:node:<node>`.
pub fn authorize(node: &str, what: &Attributes<'_>, graph: &dyn Graph) -> Decision {
    let verb = what.verb;
    let read = READ.contains(&verb);
    let write = WRITE.contains(&verb);
    let own = what.name == node;
    let allowed = match (what.group, what.resource, what.subresource) {
        ("", "nodes", "") => read || verb == "create" || (write && own),
        ("", "nodes", "status") => write && own,
        // For network policies. The API server redacts the pods of other nodes.
        ("", "pods", "") => read || verb == "delete",
        ("", "pods", "status") => {
            write
                && graph
                    .pod_node(what.namespace, what.name)
                    .is_none_or(|n| n == node)
        }
        ("", "pods", "eviction") => verb == "create",
        ("", "secrets", "")
            if ["kubernetes.io/tls", "Opaque"]
                .into_iter()
                .any(|kind| selects_one_secret(what, kind))
                && graph.is_ingress_secret(what.namespace, what.name) =>
        {
            true
        }
        ("", "configmaps", "")
            if matches!(
                (what.namespace, what.name),
                (custom_dns::NAMESPACE, custom_dns::CONFIG_MAP)
                    | (challenges::NAMESPACE, challenges::CONFIG_MAP)
            ) =>
        {
            read
        }
        ("", "secrets" | "configmaps" | "persistentvolumeclaims", "") => {
            // Access to a name in one namespace does not cover that name in all namespaces.
            let is_one = !what.name.is_empty() && !what.namespace.is_empty();
            if read && !(is_one && graph.refers(node, what.resource, what.namespace, what.name)) {
                return Decision::NoOpinion(format!(
                    "no relationship found between node '{node}' and this object"
                ));
            }
            read
        }
        // NodeRestriction limits the fields to those of an expansion.
        ("", "persistentvolumeclaims", "status") => {
            write
                && graph.is_csi_claim(what.namespace, what.name)
                && graph.refers(node, what.resource, what.namespace, what.name)
        }
        ("storage.k8s.io", "csidrivers", "") => read,
        // NodeRestriction checks the name of a new CSINode.
        ("storage.k8s.io", "csinodes", "") => {
            verb == "create" || (own && (write || matches!(verb, "get" | "delete")))
        }
        ("storage.k8s.io", "volumeattachments", "") => {
            verb == "get" && graph.refers(node, what.resource, "", what.name)
        }
        ("", "persistentvolumes", "") => match verb {
            "get" => graph.stores(node, what.name) || graph.refers(node, what.resource, "", what.name),
            "list" | "watch" => {
                what.label_selector == format!("{VOLUME_NODE_LABEL}={node}")
                    || what.label_selector.strip_prefix(MEMBER_PREFIX) == Some(node)
            }
            // NodeRestriction limits the fields.
            "patch" => graph.stores(node, what.name),
            _ => false,
        },
        ("", "serviceaccounts", "token") => {
            verb == "create" && graph.runs_as(node, what.namespace, what.name)
        }
        ("", "serviceaccounts", "") => verb == "get" && graph.runs_as(node, what.namespace, what.name),
        ("", "endpoints", "") => verb == "get",
        ("", "services", "") | ("discovery.k8s.io", "endpointslices", "") => read,
        ("" | "events.k8s.io", "events", "") => verb == "create" || write,
        ("coordination.k8s.io", "leases", "") => {
            let single = verb == "get" || verb == "delete" || write;
            // The name of a new Lease is not known here, so admission restricts it.
            match what.namespace {
                "kube-node-lease" => verb == "create" || (own && single),
                "kube-system" if what.name.is_empty() => read || verb == "create",
                "kube-system" => single && what.name.starts_with(BALANCER_LEASES),
                _ => false,
            }
        }
        ("authentication.k8s.io", "tokenreviews", "")
        | ("authorization.k8s.io", "subjectaccessreviews" | "localsubjectaccessreviews", "") => {
            verb == "create"
        }
        ("networking.k8s.io", "networkpolicies" | "ingresses" | "ingressclasses" | "servicecidrs", "")
        | ("", "namespaces", "") => read,
        // A node must see that a Middleware of an Ingress only redirects.
        ("traefik.io" | "traefik.containo.us", "middlewares", "") => read,
        // This watch tells a node when to read the Secrets of Ingresses again. It names no Secret.
        ("internal.skiff.dev", "secretchanges", "") => verb == "watch",
        ("certificates.k8s.io", "podcertificaterequests", "") => match verb {
            // NodeRestriction checks the pod and the signer.
            "create" => true,
            "get" => graph.refers(node, what.resource, what.namespace, what.name),
            "list" | "watch" => what.field_selector == format!("spec.nodeName={node}"),
            _ => false,
        },
        // A GatewayConfig holds the certificates of served Gateways, and no other part of any Secret.
        ("internal.skiff.dev", "gatewayconfigs", "") => verb == "watch",
        ("node.k8s.io", "runtimeclasses", "") | ("certificates.k8s.io", "clustertrustbundles", "") => read,
        _ => false,
    };
    if allowed {
        Decision::Allow("node authorizer".into())
    } else {
        Decision::NoOpinion(String::new())
    }
}

/// Whether a request can return nothing but one Secret of this type. The selector decides, not the stored
/// type, because a watch outlives the object: a Secret of another type may be created under the same name.
fn selects_one_secret(what: &Attributes<'_>, kind: &str) -> bool {
    matches!(what.verb, "list" | "watch")
        && !what.namespace.is_empty()
        && !what.name.is_empty()
        && what.field_selector == format!("metadata.name={},type={kind}", what.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct OnePod;

    impl Graph for OnePod {
        fn refers(&self, node: &str, resource: &str, namespace: &str, name: &str) -> bool {
            // The empty namespace matches all namespaces.
            let is_there = matches!(namespace, "default" | "");
            is_there && (node, resource, name) == ("n1", "secrets", "tls")
        }
        fn pod_node(&self, _: &str, pod: &str) -> Option<String> {
            (pod == "web").then(|| "n1".into())
        }
        fn stores(&self, node: &str, volume: &str) -> bool {
            (node, volume) == ("n1", "v1")
        }
        fn is_csi_claim(&self, _: &str, _: &str) -> bool {
            false
        }
        fn runs_as(&self, node: &str, namespace: &str, service_account: &str) -> bool {
            (node, namespace, service_account) == ("n1", "default", "web")
        }
        fn is_ingress_secret(&self, namespace: &str, name: &str) -> bool {
            matches!(namespace, "default" | "") && matches!(name, "users" | "site")
        }
    }

    fn allowed(
        node: &str,
        verb: &str,
        (group, resource, subresource): (&str, &str, &str),
        ns: &str,
        name: &str,
    ) -> bool {
        let what = Attributes {
            verb,
            group,
            resource,
            subresource,
            namespace: ns,
            name,
            ..Attributes::default()
        };
        authorize(node, &what, &OnePod).is_allowed()
    }

    #[test]
    fn a_node_reads_only_the_secrets_its_pods_refer_to() {
        let secrets = ("", "secrets", "");
        assert!(allowed("n1", "get", secrets, "default", "tls"));
        assert!(allowed("n1", "watch", secrets, "default", "tls"));
        assert!(!allowed("n2", "get", secrets, "default", "tls"));
        assert!(!allowed("n1", "get", secrets, "default", "other"));
        assert!(!allowed("n1", "list", secrets, "default", ""));
        assert!(!allowed("n1", "list", secrets, "", "tls"));
        assert!(!allowed("n1", "update", secrets, "default", "tls"));
    }

    #[test]
    fn a_node_reads_the_secret_of_an_ingress_only_by_name_and_type() {
        let selecting = |verb, namespace, name, field_selector| {
            let what = Attributes {
                verb,
                resource: "secrets",
                namespace,
                name,
                field_selector,
                ..Attributes::default()
            };
            authorize("n2", &what, &OnePod).is_allowed()
        };
        let typed = "metadata.name=site,type=kubernetes.io/tls";
        assert!(selecting("list", "default", "site", typed));
        assert!(selecting("watch", "default", "site", typed));
        assert!(!selecting("watch", "default", "site", "metadata.name=site"));
        assert!(!selecting("get", "default", "site", ""));
        assert!(!selecting(
            "list",
            "default",
            "site",
            "metadata.name=site,type=kubernetes.io/service-account-token"
        ));
        assert!(selecting(
            "list",
            "default",
            "users",
            "metadata.name=users,type=Opaque"
        ));
        assert!(!selecting("list", "default", "users", "metadata.name=users"));
        assert!(!selecting("deletecollection", "default", "site", typed));
        assert!(!selecting("list", "", "site", typed));
        assert!(!selecting(
            "list",
            "default",
            "other",
            "metadata.name=other,type=kubernetes.io/tls"
        ));
        assert!(!allowed(
            "n2",
            "patch",
            ("networking.k8s.io", "ingresses", "status"),
            "default",
            "site"
        ));
    }

    #[test]
    fn a_node_watches_and_patches_only_the_volumes_that_it_stores() {
        let volumes = ("", "persistentvolumes", "");
        for verb in ["get", "patch"] {
            assert!(allowed("n1", verb, volumes, "", "v1"));
            assert!(!allowed("n2", verb, volumes, "", "v1"));
        }
        for verb in ["create", "update", "delete", "list"] {
            assert!(!allowed("n1", verb, volumes, "", "v1"), "{verb}");
        }
        assert!(!allowed(
            "n1",
            "patch",
            ("", "persistentvolumes", "status"),
            "",
            "v1"
        ));
        let selecting = |verb, label_selector| {
            let what = Attributes {
                verb,
                resource: "persistentvolumes",
                label_selector,
                ..Attributes::default()
            };
            authorize("n1", &what, &OnePod).is_allowed()
        };
        assert!(selecting("watch", "skiff.dev/node=n1"));
        assert!(!selecting("watch", "skiff.dev/node=n2"));
        assert!(!selecting("list", "skiff.dev/node"));
        assert!(!selecting("deletecollection", "skiff.dev/node=n1"));
    }

    #[test]
    fn a_node_writes_itself_and_no_other_node() {
        assert!(allowed("n1", "patch", ("", "nodes", "status"), "", "n1"));
        assert!(!allowed("n1", "patch", ("", "nodes", "status"), "", "n2"));
        assert!(!allowed("n1", "delete", ("", "nodes", ""), "", "n1"));
        let leases = ("coordination.k8s.io", "leases", "");
        assert!(allowed("n1", "update", leases, "kube-node-lease", "n1"));
        assert!(!allowed("n1", "update", leases, "kube-node-lease", "n2"));
        assert!(!allowed("n1", "update", leases, "kube-system", "n1"));
        assert!(allowed("n1", "watch", leases, "kube-system", ""));
        let balancer = "load-balancer.192.0.2.1";
        assert!(allowed("n1", "delete", leases, "kube-system", balancer));
        assert!(!allowed("n1", "delete", leases, "default", balancer));
        assert!(!allowed("n1", "deletecollection", leases, "kube-system", ""));
    }

    #[test]
    fn a_node_writes_status_of_its_pods_and_gets_tokens_for_them_only() {
        assert!(allowed("n1", "patch", ("", "pods", "status"), "default", "web"));
        assert!(!allowed("n2", "patch", ("", "pods", "status"), "default", "web"));
        assert!(allowed(
            "n1",
            "create",
            ("", "serviceaccounts", "token"),
            "default",
            "web"
        ));
        assert!(!allowed(
            "n2",
            "create",
            ("", "serviceaccounts", "token"),
            "default",
            "web"
        ));
        assert!(!allowed("n1", "create", ("", "pods", ""), "default", ""));
        assert!(!allowed(
            "n1",
            "create",
            ("apps", "deployments", ""),
            "default",
            ""
        ));
    }

    #[test]
    fn a_node_reads_the_shared_config_maps_and_nothing_beside_them() {
        for (verb, resource, namespace, name, expected) in [
            ("watch", "configmaps", "kube-system", "coredns-custom", true),
            ("patch", "configmaps", "kube-system", "coredns-custom", false),
            ("list", "configmaps", "", "coredns-custom", false),
            ("get", "configmaps", "kube-system", "skiff-acme-challenges", true),
            (
                "patch",
                "configmaps",
                "kube-system",
                "skiff-acme-challenges",
                false,
            ),
            ("list", "configmaps", "kube-system", "", false),
            ("get", "secrets", "kube-system", "coredns-custom", false),
        ] {
            assert_eq!(allowed("n2", verb, ("", resource, ""), namespace, name), expected);
        }
    }
}
