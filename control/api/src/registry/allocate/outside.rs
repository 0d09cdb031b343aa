//! The *outside ports* of a Service: the numbers in the range of node ports at which it listens as a load
//! balancer or at its `externalIPs`.
//!
//! Those listeners share the nodes' addresses with node ports, so an outside port is allocated like a node
//! port, and neither gets the other's clients. No quota counts outside ports, so a namespace has only
//! [`MAX_PER_NAMESPACE`] of them.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use serde_json::Value;
use skiff_formats::json::list;
use skiff_objects::ServiceFacts as _;
use skiff_resources::Resource;

use super::{Allocation, Registry, meta, owner_of, port_key, ports_of};
use crate::{
    keyspace,
    status::{Status, invalid_value},
};

const MAX_PER_NAMESPACE: usize = 16;

/// Every write that adds an outside port also changes this key, so that concurrent writes cannot exceed the
/// limit together.
pub(super) const GUARD: Bytes = Bytes::from_static(b"/allocations/outside-ports");

impl Registry {
    /// Returns the outside ports of a Service.
    fn outside_ports(&self, service: &Value) -> BTreeSet<u16> {
        let mut ports = self.exposed_ports(service);
        ports.retain(|port| self.profile().node_ports.contains(*port));
        ports
    }

    /// Returns the numbers at which a Service listens as a load balancer or at its `externalIPs`, without
    /// those that are its node ports too.
    fn exposed_ports(&self, service: &Value) -> BTreeSet<u16> {
        let is_outside = service.is_load_balancer() || !list(service, "spec.externalIPs").is_empty();
        if !is_outside || !service.needs_cluster_ip() || !self.profile().has_additions {
            return BTreeSet::new();
        }
        let node_ports = ports_of(service);
        list(service, "spec.ports")
            .iter()
            .filter_map(|port| u16::try_from(port["port"].as_u64()?).ok())
            .filter(|port| !node_ports.contains(port))
            .collect()
    }

    /// Returns the numbers that are allocated to a stored Service. One that an earlier release admitted may
    /// have outside ports that are not, and one from before a change of the range may hold numbers beyond it.
    pub(super) fn held_ports(&self, service: &Value) -> BTreeSet<u16> {
        let is_held = |port: &u16| {
            let record = self.store().get(&port_key(*port));
            record.is_some_and(|record| record.value == owner_of(service))
        };
        let mut held = ports_of(service);
        held.extend(self.exposed_ports(service).into_iter().filter(is_held));
        held
    }

    /// Allocates the outside ports that a write adds, and returns all those of the new Service. `held` are
    /// the numbers that are allocated to the old one.
    pub(super) fn allocate_outside_ports(
        &self,
        resource: &Resource,
        old: Option<&Value>,
        new: &Value,
        held: &BTreeSet<u16>,
        allocation: &mut Allocation,
    ) -> Result<BTreeSet<u16>, Status> {
        let wanted = self.outside_ports(new);
        let former = old.map(|old| self.outside_ports(old)).unwrap_or_default();
        let Some(first_added) = wanted.difference(&former).next() else {
            return Ok(wanted);
        };
        let refusal = |port: u16, why: &str| {
            let mut ports = list(new, "spec.ports").iter();
            let index = ports.position(|found| found["port"] == port).unwrap_or_default();
            let range = self.profile().node_ports;
            let detail = format!(
                "{port}: load balancers and externalIPs share the range {range} with node ports, and \
                 {why}; choose a port outside that range"
            );
            let error = invalid_value(&format!("spec.ports[{index}].port"), detail);
            Status::invalid(resource, meta::name(new), &[error])
        };
        // The guard is read before the Services, so that a write in between fails the transaction.
        allocation.guard = Some(keyspace::unchanged_or_absent(
            GUARD,
            self.store().get(&GUARD).as_ref(),
        ));
        let services = self.all(resource, meta::namespace(new))?;
        let others = services
            .iter()
            .filter(|other| meta::name(other) != meta::name(new));
        let used_by_others: usize = others.map(|other| self.outside_ports(other).len()).sum();
        if used_by_others + wanted.len() > MAX_PER_NAMESPACE {
            let why = format!("a namespace may use only {MAX_PER_NAMESPACE} of its numbers for them");
            return Err(refusal(*first_added, &why));
        }
        for port in wanted.difference(&former).filter(|port| !held.contains(port)) {
            if self.store().get(&port_key(*port)).is_some() {
                return Err(refusal(*port, "this port is already allocated"));
            }
            allocation.taken.push((port_key(*port), owner_of(new)));
        }
        Ok(wanted)
    }

    /// Allocates the outside ports of Services that were admitted by an earlier release or under another
    /// range: the first [`MAX_PER_NAMESPACE`] of each namespace, if they are free. On the nodes, the others
    /// yield to a node port.
    ///
    /// # Errors
    /// 503 without quorum; 409 after a concurrent write.
    pub(in crate::registry) async fn adopt_outside_ports(&self) -> Result<(), Status> {
        let services = self.built_in("", "services")?;
        let mut counts = HashMap::<String, usize>::new();
        for entry in self.scan(crate::storage::prefix(services, ""))?.entries {
            // No node serves an unreadable Service.
            let Ok(service) = self.parse(&entry) else { continue };
            let mut allocation = Allocation::default();
            for port in self.outside_ports(&service) {
                let count = counts.entry(meta::namespace(&service).to_owned()).or_default();
                *count += 1;
                if *count <= MAX_PER_NAMESPACE && self.store().get(&port_key(port)).is_none() {
                    allocation.taken.push((port_key(port), owner_of(&service)));
                }
            }
            if allocation.taken.is_empty() {
                continue;
            }
            let mut txn = keyspace::if_unchanged(&entry);
            allocation.into_txn(&mut txn);
            self.store().commit(txn).await?;
        }
        Ok(())
    }
}
