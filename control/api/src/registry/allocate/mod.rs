//! Service addresses and node ports: each is a key of its own, written and deleted in the transaction of the
//! service, so that two writers can't get the same one.

mod addresses;
mod families;
mod outside;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use bytes::Bytes;
use rand::RngExt;
use serde_json::{Value, json};
use skiff_objects::ServiceFacts as _;
use skiff_resources::Resource;
use skiff_store::{Compare, Op, Txn};

use super::{Registry, Target, meta};
use crate::status::{Status, invalid_value};

/// The addresses and ports that a write allocates and releases.
#[derive(Debug, Default)]
pub(super) struct Allocation {
    taken: Vec<(Bytes, String)>,
    released: Vec<Bytes>,
    /// The condition on [`outside::GUARD`], if the write adds an outside port.
    guard: Option<Compare>,
    /// The conditions that the ServiceCIDRs of the new addresses are unchanged, and so not being deleted.
    ranges: Vec<Compare>,
}

impl Allocation {
    /// Adds conditions and changes to the transaction of the object.
    pub(super) fn into_txn(self, txn: &mut Txn) {
        for (key, owner) in self.taken {
            txn.compare.push(Compare::Absent(key.clone()));
            txn.ops.push(Op::Put(key, crate::storage::plain(owner)));
        }
        txn.compare.extend(self.ranges);
        for key in self.released {
            txn.ops.push(Op::Delete(key, None));
        }
        if let Some(guard) = self.guard {
            txn.compare.push(guard);
            txn.ops.push(Op::Put(outside::GUARD, crate::storage::plain("")));
        }
    }
}

/// The number of random candidates to try before a sequential scan.
const RANDOM_TRIES: usize = 16;

pub(super) fn is_service(resource: &Resource) -> bool {
    resource.is("", "services")
}

/// Returns the store key of an address, which is the same for all of its spellings.
fn address_key(address: &str) -> Bytes {
    match address.parse::<IpAddr>() {
        Ok(ip) => format!("/allocations/clusterips/{ip}").into(),
        Err(_) => format!("/allocations/clusterips/{address}").into(),
    }
}

fn port_key(port: u16) -> Bytes {
    format!("/allocations/nodeports/{port}").into()
}

/// Returns the value of the keys that are allocated to a Service.
fn owner_of(service: &Value) -> String {
    format!("{}/{}", meta::namespace(service), meta::name(service))
}

fn wants_ports(service: &Value) -> bool {
    match service.service_type() {
        "NodePort" => true,
        "LoadBalancer" => service["spec"]["allocateLoadBalancerNodePorts"] != false,
        _ => false,
    }
}

/// Whether a Service needs a health check node port.
fn wants_health_port(service: &Value) -> bool {
    service.is_load_balancer() && service["spec"]["externalTrafficPolicy"] == "Local"
}

fn health_port_of(service: &Value) -> Option<u16> {
    let port = service["spec"]["healthCheckNodePort"].as_u64()?;
    u16::try_from(port).ok().filter(|port| *port != 0)
}

/// Returns the cluster IPs of a Service, one per family. The first is also in `clusterIP`.
fn addresses_of(service: &Value) -> Vec<String> {
    if service.is_external_name() {
        return Vec::new();
    }
    let mut addresses = families::words(service, "clusterIPs");
    if addresses.is_empty() {
        addresses.extend(service["spec"]["clusterIP"].as_str());
    }
    addresses
        .into_iter()
        .filter(|ip| !ip.is_empty() && *ip != "None")
        .map(str::to_owned)
        .collect()
}

fn ports_of(service: &Value) -> BTreeSet<u16> {
    skiff_formats::json::list(service, "spec.ports")
        .iter()
        .filter_map(|p| u16::try_from(p["nodePort"].as_u64()?).ok())
        .filter(|p| *p != 0)
        .chain(health_port_of(service))
        .collect()
}

impl Registry {
    /// Allocates the addresses and ports of a Service, and releases those that it no longer has.
    pub(super) fn allocate(
        &self,
        resource: &Resource,
        old: Option<&Value>,
        new: &mut Value,
        allocation: &mut Allocation,
    ) -> Result<(), Status> {
        if !is_service(resource) {
            return Ok(());
        }
        let owner = owner_of(new);
        families::settle(self.service_cidr.v6.is_some(), old, new)
            .map_err(|errors| Status::invalid(resource, meta::name(new), &errors))?;
        self.allocate_addresses(resource, old, new, &owner, allocation)?;
        self.allocate_ports(resource, old, new, &owner, allocation)
    }

    /// Allocates an address of each family.
    fn allocate_addresses(
        &self,
        resource: &Resource,
        old: Option<&Value>,
        new: &mut Value,
        owner: &str,
        allocation: &mut Allocation,
    ) -> Result<(), Status> {
        let held = old.map(addresses_of).unwrap_or_default();
        if new.needs_cluster_ip() {
            let mut addresses = addresses_of(new);
            for address in addresses.iter().filter(|address| !held.contains(address)) {
                allocation
                    .ranges
                    .extend(self.check_address(resource, new, address)?);
                allocation.taken.push((address_key(address), owner.to_owned()));
            }
            let families = new["spec"]["ipFamilies"].as_array().into_iter().flatten();
            for family in families.skip(addresses.len()) {
                let (address, guard) = self.free_address(family.as_str().unwrap_or_default())?;
                allocation.ranges.extend(guard);
                allocation.taken.push((address_key(&address), owner.to_owned()));
                addresses.push(address);
            }
            new["spec"]["clusterIP"] = json!(addresses.first());
            new["spec"]["clusterIPs"] = json!(addresses);
        } else if new.is_headless() {
            new["spec"]["clusterIPs"] = json!(["None"]);
        }
        let kept = addresses_of(new);
        let gone = held.iter().filter(|address| !kept.contains(address));
        allocation
            .released
            .extend(gone.map(|address| address_key(address)));
        Ok(())
    }

    fn allocate_ports(
        &self,
        resource: &Resource,
        old: Option<&Value>,
        new: &mut Value,
        owner: &str,
        allocation: &mut Allocation,
    ) -> Result<(), Status> {
        let held = old.map(|old| self.held_ports(old)).unwrap_or_default();
        let mut used = ports_of(new);
        let name = meta::name(new).to_owned();
        for port in used.difference(&held) {
            let range = self.profile().node_ports;
            let why = if !range.contains(*port) {
                format!("provided port is not in the valid range. The range of valid ports is {range}")
            } else if self.store().get(&port_key(*port)).is_some() {
                "provided port is already allocated".to_owned()
            } else {
                allocation.taken.push((port_key(*port), owner.to_owned()));
                continue;
            };
            let field = if health_port_of(new) == Some(*port) {
                "spec.healthCheckNodePort".to_owned()
            } else {
                let mut ports = new["spec"]["ports"].as_array().into_iter().flatten();
                let index = ports
                    .position(|found| found["nodePort"] == *port)
                    .unwrap_or_default();
                format!("spec.ports[{index}].nodePort")
            };
            let error = invalid_value(&field, format!("{port}: {why}"));
            return Err(Status::invalid(resource, &name, &[error]));
        }
        used.extend(self.allocate_outside_ports(resource, old, new, &held, allocation)?);
        if wants_ports(new) {
            let ports = skiff_formats::json::list_mut(new, "spec.ports");
            let asked = |port: &Value| {
                u16::try_from(port["nodePort"].as_u64()?)
                    .ok()
                    .filter(|asked| *asked != 0)
            };
            let mut by_port: BTreeMap<_, _> = ports
                .iter()
                .rev()
                .filter_map(|port| Some((port["port"].as_u64(), asked(port)?)))
                .collect();
            for port in ports.iter_mut().filter(|port| asked(port).is_none()) {
                // The protocols of one port share a node port. As in Kubernetes, that applies only to a new
                // Service.
                if let (None, Some(shared)) = (old, by_port.get(&port["port"].as_u64())) {
                    port["nodePort"] = json!(shared);
                    continue;
                }
                let free = self.free_port(&used)?;
                used.insert(free);
                by_port.insert(port["port"].as_u64(), free);
                allocation.taken.push((port_key(free), owner.to_owned()));
                port["nodePort"] = json!(free);
            }
        }
        if wants_health_port(new) && health_port_of(new).is_none() {
            let free = self.free_port(&used)?;
            used.insert(free);
            allocation.taken.push((port_key(free), owner.to_owned()));
            new["spec"]["healthCheckNodePort"] = json!(free);
        }
        for port in held.difference(&used) {
            allocation.released.push(port_key(*port));
        }
        Ok(())
    }

    /// Releases all allocations of an object that is being removed.
    pub(super) fn release(&self, resource: &Resource, object: &Value, allocation: &mut Allocation) {
        if !is_service(resource) {
            return;
        }
        *allocation = Allocation::default();
        let addresses = addresses_of(object);
        allocation
            .released
            .extend(addresses.iter().map(|address| address_key(address)));
        allocation
            .released
            .extend(self.held_ports(object).into_iter().map(port_key));
    }

    /// Releases all allocations that name an object as their owner, for the removal of an unreadable one.
    pub(super) fn release_by_owner(
        &self,
        target: &Target<'_>,
        allocation: &mut Allocation,
    ) -> Result<(), Status> {
        if !is_service(target.resource) {
            return Ok(());
        }
        let owner = format!("{}/{}", target.namespace, target.name);
        let records = self.scan(Bytes::from_static(b"/allocations/"))?;
        let held = records.entries.into_iter().filter(|record| record.value == owner);
        allocation.released.extend(held.map(|record| record.key));
        Ok(())
    }

    fn free_port(&self, used: &BTreeSet<u16>) -> Result<u16, Status> {
        let range = self.profile().node_ports.ports();
        let given_away = dynamic_ports(&range);
        let free = |port: &u16| !used.contains(port) && self.store().get(&port_key(*port)).is_none();
        let mut rng = rand::rng();
        (0..RANDOM_TRIES)
            .map(|_| rng.random_range(given_away.clone()))
            .find(free)
            .or_else(|| given_away.clone().chain(range).find(free))
            .ok_or_else(|| Status::internal("failed to allocate a nodePort: range is full"))
    }
}

/// Returns the node ports that are allocated first; lower ones are left for static assignment. Source:
/// Kubernetes, "Avoiding collisions assigning ports to NodePort services".
fn dynamic_ports(range: &std::ops::RangeInclusive<u16>) -> std::ops::RangeInclusive<u16> {
    const SMALLEST: usize = 16;
    const LARGEST: usize = 128;
    let size = range.len();
    if size <= SMALLEST {
        return range.clone();
    }
    let left = (size / 32).clamp(SMALLEST, LARGEST);
    range.start() + u16::try_from(left).unwrap_or(u16::MAX)..=*range.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_health_check_port_is_one_of_a_services_node_ports() {
        let service = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local",
            "healthCheckNodePort": 30100, "ports": [{"port": 80, "nodePort": 30080}, {"port": 81}]}});
        assert!(wants_health_port(&service));
        assert_eq!(ports_of(&service), BTreeSet::from([30080, 30100]));
        assert!(!wants_health_port(&json!({"spec": {"type": "LoadBalancer"}})));
    }

    #[test]
    fn the_lowest_node_ports_are_left_to_those_who_name_theirs() {
        assert_eq!(dynamic_ports(&(30000..=32767)), 30086..=32767);
        assert_eq!(dynamic_ports(&(30000..=30099)), 30016..=30099);
        assert_eq!(dynamic_ports(&(30000..=30015)), 30000..=30015);
    }
}
