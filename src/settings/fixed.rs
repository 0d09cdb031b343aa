//! Settings that are fixed at a cluster's first start.

use std::{net::Ipv4Addr, path::Path};

use anyhow::{Context, Result, ensure};
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use skiff_control::{DualRange, Pool, pod_ranges::PodRange};
use skiff_node_agent::HostRoutes;
use skiff_support::versioned::{Format, FormatError};

use super::{Entry, Layer, ServerArgs, Source};
use crate::{
    paths::names,
    ranges::{PODS, SERVICES, choose},
};

/// Settings that stored objects depend on: a later start with different ones would invalidate those objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FixedSettings {
    pub cluster_cidr: DualRange,
    pub service_cidr: DualRange,
    pub cluster_domain: String,
}

const FORMAT: Format = Format {
    version: 1,
    remedy: "copy it from another machine of this cluster or from a backup. Or delete it and start a server with the cluster's \
             original --cluster-cidr, --service-cidr and --cluster-domain, or an agent with --join",
};

impl FixedSettings {
    /// Compares the settings with the recorded ones, or records them at the first start.
    pub fn check(args: &ServerArgs, data: &Path) -> Result<Self> {
        let first = Self::read(data)?;
        let known = first.clone().unwrap_or_else(|| Self::proposed(args, data));
        let now = known.overridden_by(args);
        now.validate()?;
        if let Some(mask) = args.node_cidr_mask_size {
            PodRange::new(&now.cluster_cidr.to_string(), mask)
                .with_context(|| format!("--node-cidr-mask-size {mask}"))?;
        }
        for range in args.load_balancer_pool.iter().flat_map(Pool::ranges) {
            ensure!(
                !overlaps(range, now.cluster_cidr.v4) && !overlaps(range, now.service_cidr.v4),
                "--load-balancer-pool has {}-{}, which is inside the cluster (--cluster-cidr {}, --service-cidr {})",
                range.0,
                range.1,
                now.cluster_cidr,
                now.service_cidr
            );
        }
        if let Some(address) = args.virtual_ip {
            ensure!(
                !now.cluster_cidr.v4.contains(&address) && !now.service_cidr.v4.contains(&address),
                "--virtual-ip {address} is inside the cluster (--cluster-cidr {}, --service-cidr {})",
                now.cluster_cidr,
                now.service_cidr
            );
        }
        if let Some(first) = first {
            ensure!(
                first == now,
                "this cluster was started with {}, which cannot change: leave the setting out, or create another cluster with a new \
                 --name. Or start over with {}",
                first.flags_unlike(&now),
                crate::output::purge_advice()
            );
            return Ok(now);
        }
        now.record(data)?;
        Ok(now)
    }

    /// Returns these settings with the values that the flags give.
    fn overridden_by(&self, args: &ServerArgs) -> Self {
        Self {
            cluster_cidr: args.cluster_cidr.map_or(self.cluster_cidr, |cidr| cidr.trunc()),
            service_cidr: args.service_cidr.map_or(self.service_cidr, |cidr| cidr.trunc()),
            cluster_domain: args.cluster_domain.clone().unwrap_or(self.cluster_domain.clone()),
        }
    }

    /// Returns the flags of the settings in which `other` differs.
    fn flags_unlike(&self, other: &Self) -> String {
        let flags = |fixed: &Self| {
            [
                format!("--cluster-cidr {}", fixed.cluster_cidr),
                format!("--service-cidr {}", fixed.service_cidr),
                format!("--cluster-domain {}", fixed.cluster_domain),
            ]
        };
        let others = flags(other);
        Vec::from_iter(flags(self).into_iter().filter(|flag| !others.contains(flag))).join(" ")
    }

    /// Returns the defaults for a data directory without recorded settings. Its ranges avoid the host's
    /// networks and name servers, unless it holds a restored store, whose objects may have addresses of the
    /// usual ones.
    pub fn proposed(args: &ServerArgs, data: &Path) -> Self {
        if data.join("store").exists() {
            return Self::default();
        }
        // If the routes cannot be read, the ranges avoid only the name servers.
        let host = HostRoutes::read().unwrap_or_default();
        let servers = skiff_node_agent::ResolvConf::Host.name_servers();
        let pick = |candidates: [Ipv4Net; 4], other: Option<DualRange>| {
            // A given range that overlaps the default is reported as an error, not worked around.
            let other = other.map(|other| IpNet::from(other.v4));
            let mut taken: Vec<IpNet> = servers.iter().map(|server| server.ip().into()).collect();
            if choose(candidates, &host, &taken) != candidates[0] {
                taken.extend(other);
            }
            choose(candidates, &host, &taken).into()
        };
        Self {
            cluster_cidr: pick(PODS, args.service_cidr),
            service_cidr: pick(SERVICES, args.cluster_cidr),
            ..Self::default()
        }
    }

    /// Describes how the ranges overlap networks of this host, if they do.
    pub fn overlap(&self) -> Option<String> {
        // The result is only a warning, so there is none if the routes cannot be read.
        let host = HostRoutes::read().ok()?;
        host.describe_overlap(agent_range(self.cluster_cidr), agent_range(self.service_cidr))
    }

    fn validate(&self) -> Result<()> {
        let (cluster_cidr, service_cidr) = (&self.cluster_cidr, &self.service_cidr);
        ensure!(
            cluster_cidr.v4.prefix_len() <= 24,
            "--cluster-cidr {cluster_cidr} is smaller than one node's /24"
        );
        ensure!(
            service_cidr.v4.prefix_len() <= 28,
            "--service-cidr {service_cidr} has fewer than 16 addresses"
        );
        ensure!(
            !cluster_cidr.overlaps(*service_cidr),
            "--cluster-cidr {cluster_cidr} and --service-cidr {service_cidr} overlap"
        );
        ensure!(
            cluster_cidr.v6.is_some() == service_cidr.v6.is_some(),
            "--cluster-cidr {cluster_cidr} and --service-cidr {service_cidr}: give both an IPv6 range, or neither"
        );
        if let Some((pods, services)) = cluster_cidr.v6.zip(service_cidr.v6) {
            let nodes = 24 - cluster_cidr.v4.prefix_len();
            ensure!(
                pods.prefix_len() + nodes <= 64,
                "--cluster-cidr {cluster_cidr}: the IPv6 range (a /64 per node) fits fewer nodes than the IPv4 \
                 range (a /24 per node); make it a /{}",
                64 - nodes
            );
            // As in Kubernetes, the range may have up to 2^20 addresses.
            ensure!(
                (108..=124).contains(&services.prefix_len()),
                "--service-cidr {service_cidr}: the IPv6 range must be between a /108 and a /124"
            );
        }
        Ok(())
    }

    /// Saves the settings, for later starts to compare with.
    pub fn record(&self, data: &Path) -> Result<()> {
        let path = data.join(names::FIXED_SETTINGS);
        skiff_control::pki::write_private(&path, &FORMAT.encode(self))?;
        Ok(())
    }

    /// Reads the settings of the first start, or those that the server sent when this node joined. Returns
    /// `None` if there are neither.
    pub fn read(data: &Path) -> Result<Option<Self>, FormatError> {
        FORMAT.read(&data.join(names::FIXED_SETTINGS))
    }

    /// Fails if an agent's flags differ from its server's settings.
    pub fn check_agent_args(&self, args: &ServerArgs) -> Result<()> {
        ensure!(
            self.overridden_by(args) == *self,
            "the server has --cluster-cidr {} --service-cidr {} --cluster-domain {}: leave these options out, the agent \
             learns them when it joins",
            self.cluster_cidr,
            self.service_cidr,
            self.cluster_domain
        );
        Ok(())
    }

    /// Returns the settings by the names of their flags.
    pub fn layer(&self) -> Layer {
        let values = [
            ("cluster-cidr", self.cluster_cidr.to_string()),
            ("service-cidr", self.service_cidr.to_string()),
            ("cluster-domain", self.cluster_domain.clone()),
        ];
        values
            .map(|(name, value)| (name.to_owned(), Entry::new([value], Source::Cluster)))
            .into()
    }

    /// Copies the settings into a server's arguments.
    pub fn apply_to(&self, args: &mut ServerArgs) {
        args.cluster_cidr = Some(self.cluster_cidr);
        args.service_cidr = Some(self.service_cidr);
        args.cluster_domain = Some(self.cluster_domain.clone());
    }
}

/// Whether a range, given by its first and last address, overlaps a network.
fn overlaps((first, last): (Ipv4Addr, Ipv4Addr), network: Ipv4Net) -> bool {
    first <= network.broadcast() && network.network() <= last
}

impl Default for FixedSettings {
    fn default() -> Self {
        Self {
            cluster_cidr: PODS[0].into(),
            service_cidr: SERVICES[0].into(),
            cluster_domain: "cluster.local".into(),
        }
    }
}

/// Converts a range to the agent's type; the agent shares no code with the control plane.
pub fn agent_range(range: DualRange) -> skiff_node_agent::DualRange {
    skiff_node_agent::DualRange {
        v4: range.v4,
        v6: range.v6,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_family_has_room_for_every_node_and_comes_with_both_ranges() {
        let check = |pods: &str, services: &str| {
            let fixed = FixedSettings {
                cluster_cidr: pods.parse().unwrap(),
                service_cidr: services.parse().unwrap(),
                ..FixedSettings::default()
            };
            fixed.validate().map_err(|error| error.to_string())
        };
        let pods = "10.42.0.0/16,fd00:42::/56";
        let services = "10.43.0.0/16,fd00:43::/112";
        assert_eq!(check(pods, services), Ok(()));
        assert!(check(pods, "10.43.0.0/16").is_err_and(|text| text.contains("or neither")));
        assert!(
            check("10.42.0.0/16,fd00:42::/57", services).is_err_and(|text| text.contains("make it a /56"))
        );
        assert!(check(pods, "10.43.0.0/16,fd00:43::/64").is_err_and(|text| text.contains("/108")));
        assert!(check(pods, "10.43.0.0/16,fd00:42::/112").is_err_and(|text| text.contains("overlap")));
    }
}
