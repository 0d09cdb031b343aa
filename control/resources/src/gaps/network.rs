//! The gaps of Services and the pod network.

use serde_json::Value;
use skiff_protocol::names::load_balancer::SOURCE_RANGES;

use super::{
    ANNOTATIONS, Condition, Gap,
    Subject::{Fields, Keys, Kind},
};
use crate::{
    kinds::ingress::BUILT_IN_CONTROLLER,
    value::{has, int, list, text},
};

/// The annotations by which cloud providers keep a load balancer from the internet. Source: Kubernetes,
/// "Service", internal load balancer, and the reference of annotations.
const PRIVATE_BALANCER: [&str; 12] = [
    "service.beta.kubernetes.io/aws-load-balancer-internal",
    "service.beta.kubernetes.io/aws-load-balancer-scheme",
    "service.beta.kubernetes.io/aws-load-balancer-security-groups",
    "service.beta.kubernetes.io/azure-load-balancer-internal",
    "service.beta.kubernetes.io/alibaba-cloud-loadbalancer-address-type",
    "service.beta.kubernetes.io/cce-load-balancer-internal-vpc",
    "service.beta.kubernetes.io/oci-load-balancer-internal",
    "service.beta.kubernetes.io/openstack-internal-load-balancer",
    "service.kubernetes.io/ibm-load-balancer-cloud-provider-ip-type",
    "service.kubernetes.io/qcloud-loadbalancer-internal-subnetid",
    "networking.gke.io/load-balancer-type",
    "cloud.google.com/load-balancer-type",
];

/// The values with which those annotations ask for a public load balancer. Any other counts as a restriction.
const PUBLIC_VALUES: [&str; 6] = ["", "false", "external", "internet", "internet-facing", "public"];

const BANDWIDTH: [&str; 2] = [
    "kubernetes.io/ingress-bandwidth",
    "kubernetes.io/egress-bandwidth",
];

/// Whether skiff provides the load balancer of a Service with this spec.
fn has_built_in_balancer(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer" && !has(spec, "loadBalancerClass")
}

/// Whether a Service says in a way that skiff enforces which clients may use its load balancer.
fn has_source_ranges(service: &Value) -> bool {
    let annotated = text(&service["metadata"]["annotations"][SOURCE_RANGES], "");
    !list(service, "spec.loadBalancerSourceRanges").is_empty() || !annotated.trim().is_empty()
}

fn asks_for_privacy(value: &Value) -> bool {
    let value = text(value, "").trim();
    !PUBLIC_VALUES
        .iter()
        .any(|public| value.eq_ignore_ascii_case(public))
}

pub(super) const GAPS: &[Gap] = &[
    Gap {
        subjects: &[Keys("core.v1.Service", ANNOTATIONS, &PRIVATE_BALANCER)],
        condition: Some(Condition {
            holds: |value, service| {
                asks_for_privacy(value)
                    && has_built_in_balancer(&service["spec"])
                    && !has_source_ranges(service)
            },
            description: "if they ask for a private load balancer, on a LoadBalancer without a class or source ranges",
            examples: &[
                r#"{"metadata": {"annotations": {"networking.gke.io/load-balancer-type": "Internal"}},
                "spec": {"type": "LoadBalancer"}}"#,
            ],
            counterexamples: &[
                r#"{"metadata": {"annotations": {"networking.gke.io/load-balancer-type": "Internal"}},
                "spec": {"type": "ClusterIP"}}"#,
            ],
        }),
        effect: "skiff has no private load balancers, so every client that reaches a node could connect",
        remedy: "list the clients' networks in spec.loadBalancerSourceRanges, or use the type ClusterIP",
        is_of_load_balancer: true,
        ..Gap::REFUSED
    },
    Gap {
        subjects: &[Keys(
            "core.v1.Service",
            ANNOTATIONS,
            &[
                "service.beta.kubernetes.io/aws-load-balancer-proxy-protocol",
                "service.beta.kubernetes.io/aws-load-balancer-ssl-cert",
            ],
        )],
        condition: Some(Condition {
            holds: |value, service| !text(value, "").is_empty() && has_built_in_balancer(&service["spec"]),
            description: "on a LoadBalancer without a class",
            examples: &[
                r#"{"metadata": {"annotations": {"service.beta.kubernetes.io/aws-load-balancer-ssl-cert": "a"}},
                "spec": {"type": "LoadBalancer"}}"#,
            ],
            counterexamples: &[
                r#"{"metadata": {"annotations": {"service.beta.kubernetes.io/aws-load-balancer-ssl-cert": "a"}},
                "spec": {"type": "LoadBalancer", "loadBalancerClass": "example.test/other"}}"#,
            ],
        }),
        effect: "skiff's load balancer neither ends TLS nor sends a PROXY header",
        remedy: "let the pods take the clients' connections as they are, or use an Ingress",
        is_of_load_balancer: true,
        ..Gap::WARNED
    },
    Gap {
        subjects: &[
            Keys("core.v1.Pod", ANNOTATIONS, &BANDWIDTH),
            Keys("core.v1.PodTemplateSpec", ANNOTATIONS, &BANDWIDTH),
        ],
        effect: "skiff does not limit the bandwidth of pods",
        remedy: "limit the rate in the application",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Fields("core.v1.ServiceSpec", &["ports"])],
        condition: Some(Condition {
            holds: |ports, spec| {
                let is_proxied = text(spec, "clusterIP") != "None" && text(spec, "type") != "ExternalName";
                is_proxied && list(ports, "").iter().any(|port| port["protocol"] == "SCTP")
            },
            description: "with the protocol `SCTP`, unless the Service is headless",
            examples: &[r#"{"ports": [{"protocol": "SCTP"}]}"#],
            counterexamples: &[r#"{"clusterIP": "None", "ports": [{"protocol": "SCTP"}]}"#],
        }),
        effect: "SCTP is not supported: skiff proxies only TCP and UDP",
        remedy: "connect to the pods' addresses through a headless Service",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Fields("core.v1.ContainerPort", &["hostPort"])],
        condition: Some(Condition {
            holds: |number, port| int(number, "") != Some(0) && text(port, "protocol") == "SCTP",
            description: "of an SCTP port",
            examples: &[r#"{"protocol": "SCTP", "hostPort": 1}"#],
            counterexamples: &[r#"{"protocol": "TCP", "hostPort": 1}"#],
        }),
        effect: "SCTP is not supported: skiff proxies only TCP and UDP",
        remedy: "set hostNetwork to listen on the node",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Fields("core.v1.ServiceSpec", &["loadBalancerIP"])],
        condition: Some(Condition {
            // With a class, the address is for another controller to read.
            holds: |address, spec| !text(address, "").is_empty() && has_built_in_balancer(spec),
            description: "on a LoadBalancer without a class",
            examples: &[r#"{"type": "LoadBalancer", "loadBalancerIP": "192.0.2.1"}"#],
            counterexamples: &[
                r#"{"type": "LoadBalancer", "loadBalancerIP": "192.0.2.1", "loadBalancerClass": "example.test/other"}"#,
            ],
        }),
        effect: "skiff assigns a requested address only from its pool",
        remedy: "make sure that the servers' --load-balancer-pool, or a kind cluster's network, has this address",
        is_of_load_balancer: true,
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Kind("networking.v1.IPAddress")],
        effect: "skiff creates these objects to show cluster IPs, and reserves no address for one that you create",
        remedy: "reserve an address with a Service that names it as its clusterIP",
        related: &["gate DisableAllocatorDualWrite"],
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Fields("networking.v1.IngressBackend", &["resource"])],
        effect: "skiff's built-in Ingress answers 503 for such a backend",
        remedy: "name a Service, or use the class of a controller that knows the resource",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Fields("networking.v1.IngressClassSpec", &["parameters"])],
        condition: Some(Condition {
            holds: |_, spec| spec["controller"] == BUILT_IN_CONTROLLER,
            description: "with the controller `skiff.dev/ingress`",
            examples: &[r#"{"controller": "skiff.dev/ingress", "parameters": {"name": "a"}}"#],
            counterexamples: &[r#"{"controller": "example.test/other", "parameters": {"name": "a"}}"#],
        }),
        effect: "skiff's built-in Ingress takes no parameters",
        remedy: "configure it with the --ingress flags and with annotations",
        ..Gap::WARNED
    },
];
