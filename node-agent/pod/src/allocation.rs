//! Accounts for the resources and host ports that the pods of this node hold, for admission and for resizing.
//!
//! The manager admits and releases pods in the order of its watch, and a worker resizes before it reports. So
//! whatever the scheduler saw as free when it bound a pod is free here when that pod arrives.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{huge_pages, pod, resources};
use tokio::sync::watch;

/// Amounts by resource name: millicores of `cpu`, and whole units of anything else.
pub(crate) type Amounts = BTreeMap<String, i64>;

/// Why a pod does not get what it requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Conflict {
    /// A resize asks for more than the whole node has.
    #[error("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}")]
    Capacity {
        name: String,
        requested: i64,
        capacity: i64,
    },
    /// Too little is left beside the other pods.
    #[error(
        "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
    )]
    Resource {
        name: String,
        requested: i64,
        used: i64,
        capacity: i64,
    },
    /// Another pod has one of its host ports.
    #[error("Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports")]
    HostPort,
}

#[derive(Debug)]
struct HostPort {
    protocol: String,
    port: i32,
    /// `None`: all addresses.
    address: Option<String>,
}

impl HostPort {
    fn overlaps(&self, other: &Self) -> bool {
        (&self.protocol, self.port) == (&other.protocol, other.port)
            && (self.address.is_none() || other.address.is_none() || self.address == other.address)
    }
}

#[derive(Debug)]
struct Allocation {
    requests: Amounts,
    ports: Vec<HostPort>,
    deferred: Option<DeferredResize>,
}

/// A resize that waits for resources.
#[derive(Debug)]
struct DeferredResize {
    rank: Rank,
    requests: Amounts,
}

/// The kubelet's order of resizes. The lowest gets free resources first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    priority: Reverse<i32>,
    is_guaranteed: Reverse<bool>,
    since: Instant,
}

impl Rank {
    fn new(pod: &Pod, since: Instant) -> Self {
        let class = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
        Self {
            priority: Reverse(pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)),
            is_guaranteed: Reverse(class == Some("Guaranteed")),
            since,
        }
    }
}

impl Allocation {
    fn from_pod(pod: &Pod) -> Self {
        let containers = pod::containers(pod);
        let requests = containers
            .iter()
            .filter_map(|(_, one)| one.resources.as_ref()?.requests.as_ref());
        let overhead = pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref());
        let named = requests
            .chain(overhead)
            .flat_map(|all| all.keys().map(String::as_str));
        let names: BTreeSet<&str> = named
            .chain(["cpu", "memory"])
            .chain(huge_pages::named_by(pod))
            .collect();
        let requests = names
            .into_iter()
            .map(|name| (name.to_owned(), resources::requested(pod, name)));
        let ports = pod.pod_ports().filter_map(|port| {
            Some(HostPort {
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
                port: port.host_port.filter(|port| *port > 0)?,
                address: port
                    .host_ip
                    .clone()
                    .filter(|ip| !["", "0.0.0.0"].contains(&ip.as_str())),
            })
        });
        Self {
            requests: requests.chain([("pods".to_owned(), 1)]).collect(),
            ports: ports.collect(),
            deferred: None,
        }
    }
}

fn amount(amounts: &Amounts, name: &str) -> i64 {
    amounts.get(name).copied().unwrap_or(0)
}

/// The allocations of this node's pods, by uid.
#[derive(Debug, Default)]
pub(crate) struct Allocations {
    pods: Mutex<BTreeMap<String, Allocation>>,
    freed: watch::Sender<()>,
}

impl Allocations {
    /// Records a pod that an earlier agent admitted, whether it still fits or not.
    pub fn restore(&self, pod: &Pod) {
        self.pods
            .lock()
            .insert(pod::uid(pod).to_owned(), Allocation::from_pod(pod));
    }

    /// Records a new pod if it fits. Resources that `allocatable` lacks are not checked: they may belong to
    /// the whole cluster.
    pub fn admit(&self, pod: &Pod, allocatable: &Amounts) -> Result<(), Conflict> {
        let mut pods = self.pods.lock();
        let wanted = Allocation::from_pod(pod);
        let used = total_requests(&pods, allocatable);
        check_growth(&used, &Amounts::new(), &wanted.requests, allocatable)?;
        let mut taken = pods.values().flat_map(|other| &other.ports);
        if taken.any(|taken| wanted.ports.iter().any(|port| port.overlaps(taken))) {
            return Err(Conflict::HostPort);
        }
        // A deferred resize may no longer fit, and then another need not leave room for it.
        if pods.values().any(|other| other.deferred.is_some()) {
            self.freed.send_replace(());
        }
        pods.insert(pod::uid(pod).to_owned(), wanted);
        Ok(())
    }

    /// Changes a pod's allocation to its current requests if they fit beside the deferred resizes that rank
    /// before it. Otherwise defers the resize, unless it exceeds the node. A released pod stays released.
    pub fn resize(&self, pod: &Pod, allocatable: &Amounts) -> Result<(), Conflict> {
        let mut pods = self.pods.lock();
        let wanted = Allocation::from_pod(pod);
        let Some(own) = pods.get_mut(pod::uid(pod)) else {
            return Ok(());
        };
        let earlier = own.deferred.take();
        let held = own.requests.clone();
        let rank = Rank::new(
            pod,
            earlier
                .as_ref()
                .map_or_else(Instant::now, |earlier| earlier.rank.since),
        );
        // The other deferred resizes may have left room for the earlier one.
        if earlier.is_some_and(|earlier| earlier.requests != wanted.requests) {
            self.freed.send_replace(());
        }
        for (name, &capacity) in allocatable {
            let requested = amount(&wanted.requests, name);
            if requested > capacity.max(amount(&held, name)) {
                let name = name.clone();
                return Err(Conflict::Capacity {
                    name,
                    requested,
                    capacity,
                });
            }
        }
        let used = used_before(&pods, rank, allocatable);
        if let Err(conflict) = check_growth(&used, &held, &wanted.requests, allocatable) {
            let requests = wanted.requests;
            if let Some(own) = pods.get_mut(pod::uid(pod)) {
                own.deferred = Some(DeferredResize { rank, requests });
            }
            return Err(conflict);
        }
        pods.insert(pod::uid(pod).to_owned(), wanted);
        self.freed.send_replace(());
        Ok(())
    }

    /// Forgets a pod's deferred resize, so that others no longer leave room for it.
    pub fn withdraw_resize(&self, uid: &str) {
        if self
            .pods
            .lock()
            .get_mut(uid)
            .and_then(|own| own.deferred.take())
            .is_some()
        {
            self.freed.send_replace(());
        }
    }

    /// Frees everything that a pod holds.
    pub fn release(&self, uid: &str) {
        if self.pods.lock().remove(uid).is_some() {
            self.freed.send_replace(());
        }
    }

    /// Returns a receiver that changes whenever resources may have become free.
    pub fn freed(&self) -> watch::Receiver<()> {
        self.freed.subscribe()
    }
}

/// Sums the pods' requests of each allocatable resource.
fn total_requests(pods: &BTreeMap<String, Allocation>, allocatable: &Amounts) -> Amounts {
    let total = |name| {
        pods.values()
            .map(|one| amount(&one.requests, name))
            .fold(0, i64::saturating_add)
    };
    allocatable
        .keys()
        .map(|name| (name.clone(), total(name)))
        .collect()
}

/// Returns what is in use once the deferred resizes before `rank` have been granted, as far as they fit.
fn used_before(pods: &BTreeMap<String, Allocation>, rank: Rank, allocatable: &Amounts) -> Amounts {
    let mut used = total_requests(pods, allocatable);
    let deferred = pods
        .values()
        .filter_map(|one| Some((one.deferred.as_ref()?, &one.requests)));
    let mut ahead = Vec::from_iter(deferred.filter(|(resize, _)| resize.rank < rank));
    ahead.sort_by_key(|(resize, _)| resize.rank);
    for (resize, held) in ahead {
        if check_growth(&used, held, &resize.requests, allocatable).is_ok() {
            // What such a resize gives back is not free until it has been granted.
            for (name, used) in &mut used {
                let growth = amount(&resize.requests, name).saturating_sub(amount(held, name));
                *used = used.saturating_add(growth.max(0));
            }
        }
    }
    used
}

/// Checks the requests that exceed those `held`, which are part of `used`. Shrinking works on an
/// overcommitted node too.
fn check_growth(
    used: &Amounts,
    held: &Amounts,
    wanted: &Amounts,
    allocatable: &Amounts,
) -> Result<(), Conflict> {
    for (name, &capacity) in allocatable {
        let requested = amount(wanted, name);
        let held = amount(held, name);
        if requested <= held {
            continue;
        }
        let used = amount(used, name) - held;
        if used.saturating_add(requested) > capacity {
            let name = name.clone();
            return Err(Conflict::Resource {
                name,
                requested,
                used,
                capacity,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(uid: &str, spec: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
    }

    fn requesting(uid: &str, requests: Value) -> Pod {
        pod(
            uid,
            json!({"containers": [{"name": "c", "resources": {"requests": requests}}]}),
        )
    }

    fn allocatable() -> Amounts {
        [("cpu", 2000), ("pods", 3), ("a.test/gpu", 1)]
            .map(|(name, amount)| (name.to_owned(), amount))
            .into()
    }

    #[test]
    fn a_pod_is_admitted_while_its_requests_fit() {
        let all = Allocations::default();
        let lacking = |uid, requests| match all.admit(&requesting(uid, requests), &allocatable()) {
            Err(Conflict::Resource { name, .. }) => name,
            other => format!("{other:?}"),
        };
        assert_eq!(lacking("a", json!({"cpu": "1500m", "a.test/gpu": "1"})), "Ok(())");
        assert_eq!(lacking("b", json!({"cpu": "501m"})), "cpu");
        assert_eq!(lacking("b", json!({"cpu": "9E"})), "cpu");
        assert_eq!(lacking("b", json!({"a.test/gpu": "1"})), "a.test/gpu");
        assert_eq!(
            lacking("b", json!({"cpu": "500m", "a.test/unknown": "9"})),
            "Ok(())"
        );
        assert_eq!(lacking("c", json!({})), "Ok(())");
        assert_eq!(lacking("d", json!({})), "pods");
        all.release("a");
        assert_eq!(lacking("d", json!({"a.test/gpu": "1"})), "Ok(())");
    }

    #[test]
    fn sidecars_and_overhead_count_and_a_zero_request_is_not_its_limit() {
        let spec = json!({
            "overhead": {"cpu": "1m"},
            "initContainers": [{"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": "1"}}}],
            "containers": [
                {"name": "c", "resources": {"requests": {"cpu": "1"}}},
                {"name": "d", "resources": {"requests": {"cpu": "0"}, "limits": {"cpu": "8"}}},
            ],
        });
        assert_eq!(
            Allocations::default()
                .admit(&pod("a", spec), &allocatable())
                .unwrap_err()
                .to_string(),
            "Node didn't have enough resource: cpu, requested: 2001, used: 0, capacity: 2000"
        );
    }

    #[test]
    fn host_ports_conflict_by_protocol_and_address() {
        let all = Allocations::default();
        let admit = |uid, protocol, ip| {
            let port = json!({"containerPort": 1, "hostPort": 80, "protocol": protocol, "hostIP": ip});
            all.admit(
                &pod(uid, json!({"containers": [{"name": "c", "ports": [port]}]})),
                &Amounts::new(),
            )
        };
        assert_eq!(admit("a", "TCP", "127.0.0.1"), Ok(()));
        assert_eq!(admit("b", "TCP", "127.0.0.2"), Ok(()));
        assert_eq!(admit("c", "UDP", ""), Ok(()));
        assert_eq!(admit("d", "TCP", "0.0.0.0"), Err(Conflict::HostPort));
        assert_eq!(admit("d", "UDP", "127.0.0.1"), Err(Conflict::HostPort));
    }

    #[test]
    fn deferred_resizes_are_granted_by_priority_class_and_age_whichever_asks_first() {
        let order = ["important", "guaranteed", "early", "late"];
        let sized = |uid: &str, cpu: &str| {
            let mut pod = requesting(uid, json!({"cpu": cpu}));
            pod.spec.as_mut().unwrap().priority = Some(i32::from(uid == "important"));
            let class = if uid == "guaranteed" {
                "Guaranteed"
            } else {
                "Burstable"
            };
            pod.status.get_or_insert_default().qos_class = Some(class.to_owned());
            pod
        };
        let allocatable = Amounts::from([("cpu".to_owned(), 2000)]);
        for first in 0..order.len() {
            let all = Allocations::default();
            let grow = |uid: &str| all.resize(&sized(uid, "1500m"), &allocatable).is_ok();
            all.restore(&sized("large", "1500m"));
            for uid in ["early", "guaranteed", "important", "late"] {
                all.restore(&sized(uid, "100m"));
                assert!(!grow(uid));
            }
            let mut leaving = "large";
            for (done, next) in order.into_iter().enumerate() {
                all.release(leaving);
                let waiting = &order[done..];
                let asking = waiting.iter().cycle().skip(first).take(waiting.len());
                assert_eq!(Vec::from_iter(asking.filter(|uid| grow(uid))), [&next]);
                leaving = next;
            }
        }
    }

    #[test]
    fn a_resize_is_infeasible_beyond_the_node_and_deferred_beyond_what_is_free() {
        let all = Allocations::default();
        let cpu = |uid, cpu| requesting(uid, json!({"cpu": cpu}));
        let resize = |amount| all.resize(&cpu("a", amount), &allocatable());
        all.restore(&cpu("a", "500m"));
        all.restore(&cpu("b", "1"));
        assert_eq!(resize("1"), Ok(()));
        assert!(matches!(
            resize("1001m"),
            Err(Conflict::Resource { used: 1000, .. })
        ));
        assert!(matches!(resize("2001m"), Err(Conflict::Capacity { .. })));
        let freed = all.freed();
        assert_eq!(all.resize(&cpu("b", "100m"), &allocatable()), Ok(()));
        assert!(freed.has_changed().unwrap());
        assert_eq!(resize("1900m"), Ok(()));
        all.restore(&cpu("c", "2"));
        assert_eq!(resize("1500m"), Ok(()), "shrinking on an overcommitted node");
    }
}
