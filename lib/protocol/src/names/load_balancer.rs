//! Names by which the control plane and the agents coordinate Services of type LoadBalancer.

/// Label of a Node that load balancers leave out.
pub const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Annotation of a Service: the comma-separated ranges of its load balancer's clients, if
/// `loadBalancerSourceRanges` is empty.
pub const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// Condition of a Service: its address is from the pool, so agents may announce it.
pub const FROM_POOL: &str = "skiff.dev/AddressFromPool";
/// Condition of a Service, present only while another Service holds one of its ports on their shared address.
pub const PORTS_REFUSED: &str = "skiff.dev/PortsRefused";
/// Condition of a Service, present only while every ready node lists its address in [`MISSING_ADDRESSES`], or
/// lacks one of its `externalIPs` in [`LOCAL_ADDRESSES`].
pub const UNREACHABLE: &str = "skiff.dev/AddressUnreachable";
/// Annotation of a Node: the comma-separated UIDs of the Services that it can listen for at its own
/// addresses.
pub const SERVED: &str = "skiff.dev/load-balancers";
/// Annotation of a Node: the lowest port that it may listen on.
pub const LOWEST_PORT: &str = "skiff.dev/lowest-port";
/// Annotation of a Node that stays off the network: the loopback address at which it serves load balancers,
/// instead of its own addresses.
pub const LOOPBACK_ADDRESS: &str = "skiff.dev/load-balancer-address";
/// Name prefix of the Leases in `kube-system` by which nodes elect the one that announces an address. The
/// address follows.
pub const LEASE_PREFIX: &str = "load-balancer.";
/// Annotation of a Node: the comma-separated addresses of the pool that Services show, and that its machine
/// neither has nor can announce.
pub const MISSING_ADDRESSES: &str = "skiff.dev/missing-pool-addresses";
/// Annotation of a Node: the comma-separated CIDRs of its machine's addresses. It exists only while a Service
/// has `externalIPs`, and never lists only some of them.
pub const LOCAL_ADDRESSES: &str = "skiff.dev/local-addresses";
/// The namespace and name of the Service that exists while the built-in load balancer is disabled. Nodes
/// watch all Services anyway, so they see it before any load balancer that is created later.
pub const DISABLED_MARKER: (&str, &str) = ("kube-system", "skiff-servicelb-disabled");
