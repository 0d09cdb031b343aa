//! Chooses and checks cluster IPs. They come from `--service-cidr`, and from the ServiceCIDRs that are ready.
//! Those are read only for an address that the first range cannot give.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

use ipnet::IpNet;
use rand::RngExt as _;
use serde_json::Value;
use skiff_objects::Conditions as _;
use skiff_protocol::names::service_cidr;
use skiff_resources::{Resource, value::list};
use skiff_store::Compare;

use super::{RANDOM_TRIES, Registry, address_key, families, meta};
use crate::{
    status::{Status, invalid_value},
    storage::prefix,
};

impl Registry {
    /// Returns the range of `--service-cidr` of a family.
    fn service_range(&self, family: &str) -> Option<IpNet> {
        let both = *self.service_cidr;
        if family == "IPv6" {
            both.v6.map(IpNet::V6)
        } else {
            Some(IpNet::V4(both.v4))
        }
    }

    /// Returns the ranges of the ready ServiceCIDRs in the family of `first`. Each comes with the condition
    /// that its object is unchanged.
    fn added_ranges(&self, first: IpNet) -> Result<Vec<(IpNet, Compare)>, Status> {
        let resource = self.built_in("networking.k8s.io", "servicecidrs")?;
        let mut ranges = Vec::new();
        for entry in self.scan(prefix(resource, ""))?.entries {
            // An unreadable object gives no addresses.
            let Ok(object) = self.parse(&entry) else { continue };
            let is_ready = object.has_condition(service_cidr::READY, "True")
                && object["metadata"]["deletionTimestamp"].is_null();
            if !is_ready || meta::name(&object) == service_cidr::DEFAULT {
                continue;
            }
            let cidrs = list(&object, "spec.cidrs").iter();
            let cidrs = cidrs.filter_map(|cidr| cidr.as_str()?.parse::<IpNet>().ok());
            for range in cidrs.filter(|range| range.addr().is_ipv4() == first.addr().is_ipv4()) {
                ranges.push((range, Compare::At(entry.key.clone(), entry.mod_revision)));
            }
        }
        Ok(ranges)
    }

    /// Checks an address that a Service asks for. Returns the condition on its ServiceCIDR, if it has one.
    pub(super) fn check_address(
        &self,
        resource: &Resource,
        service: &Value,
        address: &str,
    ) -> Result<Option<Compare>, Status> {
        let refuse = |why: String| {
            let given = &service["spec"]["clusterIPs"];
            let error = invalid_value("spec.clusterIPs", format!("{given}: {why}"));
            Status::invalid(resource, meta::name(service), &[error])
        };
        let first = self.service_range(families::family_of(address));
        let (Ok(ip), Some(first)) = (address.parse::<IpAddr>(), first) else {
            return Err(refuse("must be a valid IP address".to_owned()));
        };
        let has_address = |range: IpNet| assignable_addresses(range).contains(&bits(ip));
        let mut guard = None;
        if !has_address(first) {
            let added = self.added_ranges(first)?;
            let Some((_, unchanged)) = added.iter().find(|(range, _)| has_address(*range)) else {
                let valid = std::iter::once(first).chain(added.iter().map(|(range, _)| *range));
                return Err(refuse(format!(
                    "failed to allocate IP {address}: the provided IP ({address}) is not in the valid range. The range \
                     of valid IPs is {}",
                    Vec::from_iter(valid.map(|range| range.to_string())).join(", ")
                )));
            };
            guard = Some(unchanged.clone());
        }
        if self.store().get(&address_key(address)).is_some() {
            return Err(refuse(format!(
                "failed to allocate IP {address}: provided IP is already allocated"
            )));
        }
        Ok(guard)
    }

    /// Returns a free address, with the condition on its ServiceCIDR if it has one.
    pub(super) fn free_address(&self, family: &str) -> Result<(String, Option<Compare>), Status> {
        let full = || Status::internal("failed to allocate a serviceIP: range is full");
        let first = self.service_range(family).ok_or_else(full)?;
        if let Some(address) = self.free_address_in(first) {
            return Ok((address, None));
        }
        let mut added = self.added_ranges(first)?.into_iter();
        let found = added.find_map(|(range, guard)| Some((self.free_address_in(range)?, Some(guard))));
        found.ok_or_else(full)
    }

    /// As in Kubernetes, the lower part of the range (up to 256 addresses) is left for static assignment.
    fn free_address_in(&self, range: IpNet) -> Option<String> {
        let (first, last) = assignable_addresses(range).into_inner();
        let reserved = ((last.checked_sub(first)? + 1) / 16).min(256);
        let text = |ip: u128| match range {
            // The cast is lossless, because the number came from an IPv4 address.
            IpNet::V4(_) => Ipv4Addr::from(ip as u32).to_string(),
            IpNet::V6(_) => Ipv6Addr::from(ip).to_string(),
        };
        let free = |ip: &u128| self.store().get(&address_key(&text(*ip))).is_none();
        let upper = first + reserved;
        let mut rng = rand::rng();
        (0..RANDOM_TRIES)
            .map(|_| rng.random_range(upper..=last))
            .find(free)
            .or_else(|| (upper..=last).chain(first..upper).find(free))
            .map(text)
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// Returns the assignable addresses of a range: all but the network address and, for IPv4, the broadcast
/// address.
fn assignable_addresses(range: IpNet) -> RangeInclusive<u128> {
    let last = bits(range.broadcast());
    let last = match range {
        IpNet::V4(_) => last.saturating_sub(1),
        IpNet::V6(_) => last,
    };
    bits(range.network()).saturating_add(1)..=last
}
