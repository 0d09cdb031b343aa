//! Builds the Node's labels, capacity, addresses and conditions. Its only I/O is reading `/proc`.

use std::{collections::BTreeMap, fs, net::IpAddr};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        ContainerImage, DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
        NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus, NodeSwapStatus, NodeSystemInfo,
    },
    apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Time},
};
use serde_json::json;
use skiff_image::Image;
use skiff_objects::Conditions as _;
use skiff_pod::{cgroup::swap, pressure::Condition};
use skiff_pod_network::HostRoutes;
use skiff_pod_spec::{huge_pages, quantity};
use skiff_protocol::kubelet::architecture;
use skiff_traffic::NetworkStatus;

use super::{Reporter, condition::ObservedCondition, network};

// `kubelet::VERSION` must be that of the API types. With any other, the macro expands to nothing.
const _: bool = k8s_openapi::k8s_if_1_37!(true);

/// Facts about the machine that take blocking calls to find.
#[derive(Default)]
pub(super) struct Machine {
    pub images: Vec<Image>,
    pub routes: Option<HostRoutes>,
    /// Why the data directory cannot hold containers.
    pub storage: Option<String>,
}

/// Returns the Node's labels: the well-known ones and the configured ones.
pub(crate) fn labels(node_name: &str, configured: &[(String, String)]) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<String, String> = [
        ("kubernetes.io/hostname", node_name),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", architecture()),
        // The beta labels are deprecated, but some node selectors still use them.
        ("beta.kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/arch", architecture()),
    ]
    .into_iter()
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .collect();
    labels.extend(configured.iter().cloned());
    labels
}

/// Builds the status of a kubelet of `version`. Unchanged conditions keep their transition times from `old`.
pub(super) fn status(
    reporter: &Reporter,
    version: &str,
    state: &NetworkStatus,
    old: Option<&NodeStatus>,
    machine: &Machine,
    now: Timestamp,
) -> NodeStatus {
    let capacity = reporter.pods.usable_capacity();
    let amounts = [
        ("cpu", (capacity.cpu_milli / 1000).to_string()),
        ("memory", format!("{}Ki", capacity.memory / 1024)),
        ("ephemeral-storage", format!("{}Ki", capacity.storage / 1024)),
        ("pods", capacity.pods.to_string()),
    ];
    let mut resources = BTreeMap::from(amounts.map(|(name, amount)| (name.to_owned(), Quantity(amount))));
    for pool in &capacity.huge_pages {
        resources.insert(
            pool.resource(),
            Quantity(quantity::binary(pool.bytes.unsigned_abs())),
        );
    }
    let mut allocatable = resources.clone();
    let memory = format!("{}Ki", capacity.allocatable_memory() / 1024);
    allocatable.insert("memory".to_owned(), Quantity(memory));
    let pressure = reporter.pods.pressure().borrow().clone();
    let pressure = |condition| ObservedCondition::pressure(condition, pressure.contains(&condition));
    let cgroups = &reporter.pods.config().cgroups;
    let missing = cgroups.missing();
    let mut limits = if missing.is_empty() {
        ObservedCondition::new(
            "CgroupLimits",
            true,
            "LimitsEnforced",
            "limits of cpu, memory and pids are enforced",
        )
    } else {
        let reason = cgroups.reason.as_deref();
        let reason = reason.unwrap_or("the controllers are not available");
        let mut text = format!("no cgroup enforces limits of {}: {reason}", missing.join(", "));
        if missing.contains(&"memory") {
            text.push_str("; memory limits are enforced by sampling");
        }
        ObservedCondition::new("CgroupLimits", false, "LimitsNotEnforced", &text)
    };
    if let Some(warning) = swap::warning(cgroups, &capacity) {
        limits.message = format!("{}; {warning}", limits.message);
    }
    let obstacles = reporter.node.readiness.refusal();
    // Reasons and messages are the kubelet's: people and tools look for them.
    let observed = [
        pressure(Condition::Memory),
        pressure(Condition::Disk),
        pressure(Condition::Pid),
        limits,
        match machine
            .storage
            .as_ref()
            .or(state.network.as_ref().err())
            .or(obstacles.as_ref())
        {
            _ if *reporter.pods.is_shutting_down().borrow() => {
                ObservedCondition::new("Ready", false, "KubeletNotReady", "node is shutting down")
            }
            None => ObservedCondition::new("Ready", true, "KubeletReady", "kubelet is posting ready status"),
            Some(message) => ObservedCondition::new("Ready", false, "KubeletNotReady", message),
        },
    ];
    let config = &reporter.config;
    let routes = machine.routes.as_ref();
    let conditions = observed
        .into_iter()
        .chain(
            state
                .egress
                .as_ref()
                .map(|egress| network::egress(egress, routes)),
        )
        .chain(state.tunnel.as_ref().map(network::tunnel))
        .chain(routes.and_then(|routes| network::overlap(routes, config.cluster_cidr, config.service_cidr)))
        .map(|observed| {
            let status = match observed.is {
                Some(true) => "True",
                Some(false) => "False",
                None => "Unknown",
            };
            let before = old.and_then(|old| old.condition_if(observed.kind, status));
            NodeCondition {
                type_: observed.kind.into(),
                status: status.into(),
                reason: Some(observed.reason.into()),
                message: Some(observed.message),
                last_heartbeat_time: Some(Time(now)),
                last_transition_time: before
                    .and_then(|before| before.last_transition_time.clone())
                    .or(Some(Time(now))),
            }
        })
        .collect();
    let shown = |ip| reporter.node.shown_ip(ip);
    NodeStatus {
        addresses: Some(addresses(
            &Vec::from_iter(reporter.node.host_ips().into_iter().map(shown)),
            shown(reporter.node.published_ip()),
            &reporter.node.name,
        )),
        capacity: Some(resources),
        allocatable: Some(allocatable),
        conditions: Some(conditions),
        node_info: Some(system_info(
            version,
            capacity.swap,
            reporter.pods.config().rootless,
        )),
        declared_features: Some(vec![
            skiff_protocol::names::node_feature::POD_LEVEL_RESIZE.to_owned(),
            "RestartAllContainersOnContainerExits".to_owned(),
        ]),
        runtime_handlers: Some(Vec::from(skiff_pod::RUNTIME_HANDLERS.map(|name| {
            NodeRuntimeHandler {
                name: Some(name.to_owned()),
                features: Some(NodeRuntimeHandlerFeatures {
                    recursive_read_only_mounts: Some(true),
                    // All pods of a rootless node share its user namespace.
                    user_namespaces: Some(!reporter.pods.config().rootless),
                }),
            }
        }))),
        features: Some(NodeFeatures {
            supplemental_groups_policy: Some(true),
        }),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint {
                port: reporter.kubelet_port.into(),
            }),
        }),
        images: Some(machine.images.iter().take(50).map(container_image).collect()),
        ..NodeStatus::default()
    }
}

/// Returns the patch that sets a Node's status. Addresses are replaced as a whole, because their merge key is
/// the type and a node may have several of one. Conditions are merged, so those of `stored` that no longer
/// apply are deleted by name. So are swap and sizes of huge pages that the machine no longer has.
pub(super) fn patch(status: &NodeStatus, stored: Option<&NodeStatus>) -> serde_json::Value {
    let mut body = json!({ "status": status });
    if let Some(addresses) = body["status"]["addresses"].as_array_mut() {
        addresses.push(json!({"$patch": "replace"}));
    }
    let has = |status: &NodeStatus, kind: &str| status.condition(kind).is_some();
    let stale = [network::EGRESS, network::TUNNEL, network::OVERLAP]
        .into_iter()
        .filter(|kind| stored.is_some_and(|stored| has(stored, kind)) && !has(status, kind));
    if let Some(conditions) = body["status"]["conditions"].as_array_mut() {
        conditions.extend(stale.map(|kind| json!({"type": kind, "$patch": "delete"})));
    }
    let has_swap = |status: &NodeStatus| status.node_info.as_ref().is_some_and(|info| info.swap.is_some());
    if stored.is_some_and(has_swap) && !has_swap(status) {
        body["status"]["nodeInfo"]["swap"] = json!(null);
    }
    for name in stored
        .iter()
        .flat_map(|stored| &stored.capacity)
        .flat_map(BTreeMap::keys)
    {
        if name.starts_with(huge_pages::PREFIX) && body["status"]["capacity"].get(name).is_none() {
            body["status"]["capacity"][name] = json!(null);
        }
    }
    body
}

/// Lists the node's local addresses as internal, and the published one as external if it is not among them.
fn addresses(ips: &[IpAddr], published: IpAddr, name: &str) -> Vec<NodeAddress> {
    let mut all = Vec::from_iter(ips.iter().map(|ip| ("InternalIP", ip.to_string())));
    if !ips.contains(&published) {
        // Load balancers show only external addresses once a node has one, so the local address of the other
        // family is external too.
        let other_family = ips.iter().filter(|ip| ip.is_ipv4() != published.is_ipv4());
        let external = std::iter::once(&published).chain(other_family);
        all.extend(external.map(|ip| ("ExternalIP", ip.to_string())));
    }
    all.push(("Hostname", name.to_owned()));
    all.into_iter()
        .map(|(kind, address)| NodeAddress {
            type_: kind.into(),
            address,
        })
        .collect()
}

fn container_image(image: &Image) -> ContainerImage {
    ContainerImage {
        names: Some(image.digests.iter().chain(&image.tags).cloned().collect()),
        size_bytes: i64::try_from(image.size).ok(),
    }
}

fn system_info(version: &str, swap_bytes: i64, is_rootless: bool) -> NodeSystemInfo {
    let read = |path: &str| {
        fs::read_to_string(path)
            .map(|text| text.trim().to_owned())
            .unwrap_or_default()
    };
    let release = read("/etc/os-release");
    let pretty = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let machine = read("/etc/machine-id");
    NodeSystemInfo {
        architecture: architecture().into(),
        boot_id: read("/proc/sys/kernel/random/boot_id"),
        container_runtime_version: format!("skiff://{}", env!("CARGO_PKG_VERSION")),
        kernel_version: read("/proc/sys/kernel/osrelease"),
        kube_proxy_version: String::new(),
        kubelet_version: format!("{version}+skiff"),
        machine_id: machine.clone(),
        operating_system: "linux".into(),
        os_image: pretty.map_or_else(|| "Linux".into(), |name| name.trim_matches('"').to_owned()),
        system_uuid: machine,
        swap: (swap_bytes > 0).then_some(NodeSwapStatus {
            capacity: Some(swap_bytes),
        }),
        running_in_user_namespace: Some(is_rootless),
    }
}

/// Returns the event reasons, such as `NodeHasDiskPressure`, of the pressure conditions whose status has
/// changed.
pub(super) fn pressures(before: Option<&NodeStatus>, now: &NodeStatus) -> Vec<String> {
    now.conditions()
        .iter()
        .filter(|condition| condition.type_.ends_with("Pressure"))
        .filter(|now| !before.is_some_and(|before| before.has_condition(&now.type_, &now.status)))
        .filter_map(|condition| {
            let reason = condition.reason.as_deref()?;
            Some(format!("Node{}", reason.strip_prefix("Kubelet")?))
        })
        .collect()
}

/// Returns whether two statuses are equal except for their heartbeat times.
pub(super) fn same(old: &NodeStatus, new: &NodeStatus) -> bool {
    let timeless = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
        }
        status
    };
    timeless(old) == timeless(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_and_page_sizes_that_are_gone_are_removed() {
        let with = |swap_bytes, names: &[&str]| NodeStatus {
            node_info: Some(system_info("v1.37.0", swap_bytes, false)),
            capacity: Some(
                names
                    .iter()
                    .map(|name| ((*name).to_owned(), Quantity("0".into())))
                    .collect(),
            ),
            ..NodeStatus::default()
        };
        let stored = with(1, &["hugepages-2Mi", "hugepages-1Gi", "example.com/gpu"]);
        let sent = &patch(&with(0, &["hugepages-2Mi"]), Some(&stored))["status"];
        assert_eq!(
            sent["capacity"],
            json!({"hugepages-2Mi": "0", "hugepages-1Gi": null})
        );
        assert_eq!(sent["nodeInfo"].get("swap"), Some(&json!(null)));
    }

    #[test]
    fn swap_is_reported_only_by_a_machine_that_has_some() {
        let swap = |bytes| json!(system_info("v1.37.0", bytes, false))["swap"].take();
        assert_eq!(swap(4096), json!({"capacity": 4096}));
        assert_eq!(swap(0), json!(null));
    }

    #[test]
    fn an_image_is_listed_with_its_names_and_size() {
        let dir = tempfile::tempdir().unwrap();
        let record = json!({
            "tags": ["r.test/a:1"], "digests": ["r.test/a@sha256:b"], "size": 7, "layers": [],
            "process": skiff_image::ImageProcess::default(),
        });
        let index = json!({"version": 1, "images": {"sha256:a": record}});
        fs::write(dir.path().join("index.json"), index.to_string()).unwrap();
        let config = skiff_image::Config {
            dir: dir.path().to_owned(),
            ..skiff_image::Config::default()
        };
        let images = skiff_image::ImageStore::open(config).unwrap().list().unwrap();
        assert_eq!(
            json!(container_image(&images[0])),
            json!({"names": ["r.test/a@sha256:b", "r.test/a:1"], "sizeBytes": 7})
        );
    }

    #[test]
    fn pressures_are_named_when_they_come_and_go() {
        let with = |kind: &str, status: &str, reason: &str| NodeStatus {
            conditions: Some(vec![NodeCondition {
                type_: kind.into(),
                status: status.into(),
                reason: Some(reason.into()),
                ..NodeCondition::default()
            }]),
            ..NodeStatus::default()
        };
        let none = with("DiskPressure", "False", "KubeletHasNoDiskPressure");
        let some = with("DiskPressure", "True", "KubeletHasDiskPressure");
        assert_eq!(pressures(None, &none), ["NodeHasNoDiskPressure"]);
        assert_eq!(pressures(Some(&none), &some), ["NodeHasDiskPressure"]);
        assert!(pressures(Some(&some), &some).is_empty());
        assert!(pressures(None, &with("Ready", "True", "KubeletReady")).is_empty());
    }
}
