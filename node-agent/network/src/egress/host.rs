//! Access to the cluster for the host's own processes, including host-network pods: as root, the host gets
//! routes to pods and services.
//!
//! To the node namespace the host is one more pod, at the end of the veth pair that masquerading uses too.
//! Its address is the one before the node's own, which no pod gets; so services, other nodes and replies work
//! as for pods. That address accepts no connections: pods that may reach the host do so at its other
//! addresses, where its firewall expects them.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::address::AddressScope;
use skiff_netns_proxy::netns::Namespace;
use tracing::warn;

use super::uplink::{Names, UPLINK};
use crate::{
    Config, Error, PodAddress,
    link::{self, Route},
    nftables::{self, Chain, Family, Hook, Rule, Table},
    pod, run_in,
};

/// The name of the nftables table in the node namespace that blocks connections to the host's address among
/// the pods.
const TABLE: &str = "skiff-host";

/// The host's addresses among the pods of its node.
pub(crate) fn address(config: &Config) -> PodAddress {
    config.pod_cidr.pair(config.pod_cidr.v4.network())
}

/// Gives the host access to pods and Services, unless it has other routes for the cluster's addresses.
pub(super) async fn grant_access(
    config: &Config,
    names: &Names,
    node: &Namespace,
    host: &Namespace,
) -> Result<(), Error> {
    names.connect(node, host).await?;
    let own = address(config);
    let of_node = config.pod_cidr.pair(config.pod_cidr.node());
    run_in(node, move || {
        nftables::replace(&own.all().map(inbound_drop_table).collect::<Vec<_>>())?;
        let index = link::index_of(UPLINK)?;
        let mut requests = vec![link::set_up(index)];
        requests.extend(pod::routes_to_pod(index, of_node, own));
        link::ensure(&requests)
    })
    .await?;
    link::wait_until_running(host, &names.host).await?;
    let ranges = config.cluster_cidr.all().zip(config.service_cidr.all());
    let families: Vec<_> = own.all().zip(ranges).collect();
    let name = names.host.clone();
    run_in(host, move || {
        let index = link::index_of(&name)?;
        for (own, (pods, services)) in families {
            if own.is_ipv6() {
                nftables::replace(&[no_forwarding(&name)])?;
            }
            route_to_node(index, own, [pods.trunc(), services.trunc()])?;
        }
        Ok(())
    })
    .await
}

/// Adds the host's routes to the added ranges, and removes those to ranges that are `gone`.
pub(super) async fn update_ranges(
    config: &Config,
    names: &Names,
    host: &Namespace,
    wanted: Vec<IpNet>,
    gone: Vec<IpNet>,
) -> Result<(), Error> {
    let own = address(config);
    let name = names.host.clone();
    let services: Vec<IpNet> = config.service_cidr.all().collect();
    run_in(host, move || {
        let index = link::index_of(&name)?;
        for (own, services) in own.all().zip(services) {
            let is_of_family = |range: &&IpNet| Family::from_ip(range.addr()) == Family::from_ip(own);
            for range in gone.iter().filter(is_of_family) {
                link::remove_route(&route(index, own, *range))?;
            }
            for range in wanted.iter().filter(is_of_family) {
                route_to_node(index, own, [*range, services.trunc()])?;
            }
        }
        Ok(())
    })
    .await
}

/// The host's route to a range of the cluster.
fn route(index: u32, own: IpAddr, range: IpNet) -> Route {
    Route {
        device: Some(index),
        via: Some(pod::gateway(Family::from_ip(own))),
        is_via_on_link: true,
        source: Some(own),
        ..Route::new(range)
    }
}

/// Drops new connections to the host's address. A NAT chain sees only their first packets, so all others cost
/// nothing.
pub(crate) fn inbound_drop_table(own: IpAddr) -> Table<'static> {
    let to_host = Rule::new().to(own).drop();
    Table::new(
        TABLE,
        Family::from_ip(own),
        vec![Chain::at(Hook::DestinationNat, "prerouting", vec![to_host])],
    )
}

/// Keeps the host from forwarding IPv6 into its interface `name`. Unlike in IPv4, the kernel would forward a
/// packet from outside that has the host's own address, which every policy admits.
fn no_forwarding(name: &str) -> Table<'_> {
    let inwards = Rule::new().out_by(name).drop();
    Table::new(
        name,
        Family::V6,
        vec![Chain::at(Hook::Forward, "forward", vec![inwards])],
    )
}

/// Routes these ranges of one family from the calling thread's namespace, the host's, to the node. If another
/// cluster or network has one of them, neither is routed here: otherwise the replies of that cluster's
/// services would be lost.
fn route_to_node(index: u32, own: IpAddr, ranges: [IpNet; 2]) -> Result<(), Error> {
    for range in ranges {
        if link::leads_elsewhere(range.network(), index)? {
            warn!(
                %range,
                "the host has another route to this range, so its own processes do not reach pods and services: \
                 remove it and start the agent again, or create the cluster with other ranges (--cluster-cidr, \
                 --service-cidr)"
            );
            return Ok(());
        }
    }
    // The address has link scope, so that it is not mistaken for an address at which others reach the host.
    let address = link::add_address(index, own, IpNet::from(own).prefix_len(), AddressScope::Link);
    let routes = ranges.map(|range| route(index, own, range).offer());
    link::ensure(&[address].into_iter().chain(routes).collect::<Vec<_>>())
}
