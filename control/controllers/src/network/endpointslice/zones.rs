//! Assigns endpoints to zones in proportion to the zones' CPUs, for `topology-mode: Auto`.
//!
//! Source: Kubernetes, "Topology Aware Routing", with its safeguards.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::{Node, Service};
use skiff_formats::quantity::Quantity;
use skiff_objects::Conditions as _;
use skiff_protocol::names::{
    node::CONTROL_PLANE,
    topology::{MODES, ZONE},
};

use super::backends::Backend;
use crate::machinery::{Caches, Key, Object, Queue};

/// The most load of an endpoint, in percent of the average.
const MAX_LOAD_PERCENT: u128 = 120;
/// The older spelling of [`CONTROL_PLANE`].
const MASTER: &str = "node-role.kubernetes.io/master";

/// The allocatable millicores of each zone.
type Cpus = BTreeMap<String, u128>;

/// Whether a Service asks for hints by CPUs. That overrides its `trafficDistribution`.
pub fn is_wanted(service: &Service) -> bool {
    let mode = MODES.iter().find_map(|key| service.annotations().get(*key));
    mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
}

/// Queues the Services that depend on a node's zone, CPUs or readiness when one of these changes.
pub fn listen(caches: &Arc<Caches>, queue: &Arc<Queue<Key>>) {
    let queue = queue.clone();
    caches.listen::<Node>(move |caches, old, new| {
        if old.and_then(|node| share(node)) != new.and_then(|node| share(node)) {
            let services = caches.services.all();
            services
                .iter()
                .filter(|service| is_wanted(service))
                .for_each(|service| queue.add(service.key()));
        }
    });
}

/// Sets [`Backend::for_zone`] in each family for which that overloads no endpoint.
pub fn assign(nodes: &[Arc<Node>], backends: &mut [Backend]) {
    let Some(cpus) = cpus(nodes) else { return };
    for family in ["IPv4", "IPv6"] {
        let mut ready = Vec::from_iter(
            backends
                .iter_mut()
                .filter(|one| one.ready && one.family == family),
        );
        // The same pods must get the same zones each time.
        ready.sort_by(|a, b| a.address.cmp(&b.address));
        let own: Option<Vec<String>> = ready.iter().map(|one| one.zone.clone()).collect();
        let zones = own.and_then(|own| spread(&cpus, own));
        for (backend, zone) in ready.into_iter().zip(zones.into_iter().flatten()) {
            backend.for_zone = Some(zone);
        }
    }
}

/// Returns the zone and the CPUs of a node that counts.
fn share(node: &Node) -> Option<(Option<&String>, Option<&str>)> {
    let labels = node.labels();
    if !node.is_ready() || labels.contains_key(CONTROL_PLANE) || labels.contains_key(MASTER) {
        return None;
    }
    let cpu = node
        .status
        .as_ref()
        .and_then(|status| status.allocatable.as_ref()?.get("cpu"));
    Some((labels.get(ZONE), cpu.map(|cpu| cpu.0.as_str())))
}

/// Returns `None` if a node lacks a zone or CPUs, or there is only one zone.
fn cpus(nodes: &[Arc<Node>]) -> Option<Cpus> {
    let mut all = Cpus::new();
    for (zone, cpu) in nodes.iter().filter_map(|node| share(node)) {
        let zone = zone.filter(|zone| !zone.is_empty())?;
        let cpu = u128::try_from(cpu?.parse::<Quantity>().ok()?.to_milli()).ok();
        *all.entry(zone.clone()).or_default() += cpu.filter(|cpu| *cpu > 0)?;
    }
    (all.len() > 1).then_some(all)
}

/// Changes the fewest of the endpoints' `zones` so that every zone has enough. Returns `None` if there are
/// too few endpoints for that.
fn spread(cpus: &Cpus, mut zones: Vec<String>) -> Option<Vec<String>> {
    let total: u128 = cpus.values().sum();
    let needed = |cpu: u128| (cpu * zones.len() as u128 * 100).div_ceil(total * MAX_LOAD_PERCENT);
    let mut lacking: BTreeMap<&String, u128> = cpus.iter().map(|(zone, cpu)| (zone, needed(*cpu))).collect();
    let mut spare = Vec::new();
    for zone in &mut zones {
        match lacking.get_mut(zone).filter(|count| **count > 0) {
            Some(count) => *count -= 1,
            None => spare.push(zone),
        }
    }
    for (zone, count) in lacking {
        for _ in 0..count {
            spare.pop()?.clone_from(zone);
        }
    }
    Some(zones)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn no_endpoint_is_overloaded_and_none_leaves_a_zone_that_needs_it() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut hinted = 0;
        for _ in 0..2000 {
            let cpus: Cpus = (0..rng.random_range(2..5))
                .map(|zone| (zone.to_string(), rng.random_range(1..9)))
                .collect();
            let own =
                Vec::from_iter((0..rng.random_range(1..40)).map(|_| rng.random_range(0..5).to_string()));
            let total = cpus.values().sum::<u128>() as f64;
            let is_enough = |zone: &String, count: usize| {
                let traffic = cpus.get(zone).map_or(0.0, |cpu| *cpu as f64 / total);
                traffic * own.len() as f64 <= 1.2 * count as f64 + 1e-9
            };
            let least = |zone: &String| {
                (0..=own.len())
                    .take_while(|count| !is_enough(zone, *count))
                    .count()
            };
            let Some(zones) = spread(&cpus, own.clone()) else {
                assert!(
                    cpus.keys().map(least).sum::<usize>() > own.len(),
                    "{cpus:?} {own:?}"
                );
                continue;
            };
            hinted += 1;
            let count = |all: &[String], zone: &String| all.iter().filter(|one| *one == zone).count();
            assert!(
                cpus.keys().all(|zone| is_enough(zone, count(&zones, zone))),
                "{cpus:?} {zones:?}"
            );
            let missing: usize = cpus
                .keys()
                .map(|zone| least(zone).saturating_sub(count(&own, zone)))
                .sum();
            assert_eq!(own.iter().zip(&zones).filter(|(a, b)| a != b).count(), missing);
        }
        assert!(hinted > 1000, "{hinted}");
    }
}
