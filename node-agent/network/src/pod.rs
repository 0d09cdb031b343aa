//! One pod's end of the network: its veth pair, address and routes.
//!
//! A pod's namespace is set up once, and then belongs to the pod, which may change its routes, firewall,
//! settings and interfaces. The alias of the node's end records that the set-up is complete, so that a later
//! agent leaves the namespace alone.

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
};

use ipnet::IpNet;
use netlink_packet_route::address::AddressScope;
use skiff_netns_proxy::netns::Namespace;

use crate::{
    Error, GATEWAY, GATEWAY_V6, PodAddress, aliases,
    link::{self, Interface, LOOPBACK, Route, Segments},
    netlink::Request,
    nftables::Family,
    run_in,
};

/// The pod's interface, as pods know it.
pub(crate) const INTERFACE: &str = "eth0";

/// The alias of the node's end until the pod's end is set up.
const CONNECTING: &str = "connecting";

/// The network's sysctls in a pod's spec, each named by its file below `/proc/sys/net`.
#[derive(Debug, Default)]
pub struct OwnSysctls {
    /// The sysctls that were set with the namespace. No default replaces them.
    pub already_set: Vec<String>,
    /// The sysctls to set once the pod's interface exists, with their values.
    pub of_interfaces: Vec<(String, String)>,
}

/// The parts of a namespace's set-up that not every pod has.
#[derive(Default)]
pub(crate) struct Extras {
    pub own_sysctls: OwnSysctls,
    /// Whether the pod reaches [`aliases::SUBNET`].
    pub has_aliases: bool,
}

/// The settings of pods' interfaces. They change when other nodes come and go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkSettings {
    /// The MTU, or `None` for the kernel's default.
    pub mtu: Option<u32>,
    /// At the pod's end; the node's end always takes large ones: sockets that send there are the proxy's.
    pub segments: Segments,
}

/// Returns the name of the node's end of a pod's veth pair. It is derived from the address, so it is unique.
pub(crate) fn veth_name(address: Ipv4Addr) -> String {
    format!("veth{:08x}", u32::from(address))
}

/// Connects the namespace `pod` with `address` to the node namespace, unless it is connected already.
/// Leftovers of an earlier pod or of a partial setup are removed.
pub(crate) async fn connect(
    node: &Namespace,
    node_address: PodAddress,
    pod: &Arc<Namespace>,
    address: PodAddress,
    link_settings: LinkSettings,
    extras: Extras,
) -> Result<(), Error> {
    let own_sysctls = extras.own_sysctls;
    let name = veth_name(address.v4);
    let id = pod.id().map_err(Error::during("identify the pod's namespace"))?;
    let connected = format!("connected to {id}");
    let outside = find_node_end(node, address.v4).await?;
    if outside.is_some_and(|outside| outside.alias.as_ref() == Some(&connected)) {
        set_link_settings(node, pod, address.v4, link_settings).await?;
    } else {
        run_in(pod, move || prepare(address, &own_sysctls.already_set)).await?;
        create(node, node_address, pod, address, link_settings).await?;
        if extras.has_aliases {
            run_in(pod, move || aliases::install_in_pod(address.v4)).await?;
        }
        for (name, value) in own_sysctls.of_interfaces {
            let written = pod.run(move || link::sysctl(&name, &value)).await;
            written
                .flatten()
                .map_err(Error::during("set a sysctl of the pod"))?;
        }
    }
    run_in(node, move || {
        link::ensure(&[link::set_alias(link::index_of(&name)?, &connected)])
    })
    .await
}

/// Returns the node's end of the veth pair of the pod with this address.
async fn find_node_end(node: &Namespace, address: Ipv4Addr) -> Result<Option<Interface>, Error> {
    let found = node.run(move || link::find(&veth_name(address))).await;
    found.flatten().map_err(Error::during("find the pod's interface"))
}

/// Returns the other end of a veth pair if it is in the calling thread's namespace, whatever its name.
fn find_peer(outside: &Interface) -> Result<Option<Interface>, Error> {
    let all = link::list().map_err(Error::during("inspect the pod's namespace"))?;
    let is_peer =
        |inside: &Interface| inside.peer == Some(outside.index) && outside.peer == Some(inside.index);
    Ok(all.into_iter().find(is_peer))
}

/// Creates a pod's veth pair, in place of any that has its names, and sets both ends up.
async fn create(
    node: &Namespace,
    node_address: PodAddress,
    pod: &Arc<Namespace>,
    address: PodAddress,
    link_settings: LinkSettings,
) -> Result<(), Error> {
    let name = veth_name(address.v4);
    // The pod's namespace by descriptor; the pod's thread may be elsewhere by then.
    let target: OwnedFd = pod
        .as_fd()
        .try_clone_to_owned()
        .map_err(Error::during("keep the pod's namespace"))?;
    let outside = name.clone();
    run_in(node, move || {
        link::delete(&outside)?;
        link::ensure(&[link::add_veth(&outside, 0, INTERFACE, target.as_fd())])?;
        let index = link::index_of(&outside)?;
        let mut requests = vec![link::set_alias(index, CONNECTING)];
        requests.extend(routes_to_pod(index, node_address, address));
        requests.extend(link_settings.mtu.map(|mtu| link::set_mtu(index, mtu)));
        link::ensure(&requests)?;
        link::set_segments(index, Segments::Large);
        Ok(())
    })
    .await?;
    run_in(pod, move || {
        let index = link::index_of(INTERFACE)?;
        let mut requests = vec![link::set_up(index)];
        requests.extend(address.all().flat_map(|address| routes_of_pod(index, address)));
        requests.extend(link_settings.mtu.map(|mtu| link::set_mtu(index, mtu)));
        link::ensure(&requests)?;
        link::set_segments(index, link_settings.segments);
        Ok(())
    })
    .await?;
    link::wait_until_running(node, &name).await?;
    if let Some(v6) = address.v6 {
        link::wait_until_local(pod, v6).await;
    }
    Ok(())
}

/// The node's end of a pod's link.
pub(crate) fn routes_to_pod(index: u32, node: PodAddress, pod: PodAddress) -> Vec<Request> {
    let mut requests: Vec<Request> = pod
        .all()
        .zip(node.all())
        .map(|(pod, node)| {
            let route = Route {
                device: Some(index),
                source: Some(node),
                ..Route::new(pod)
            };
            route.request()
        })
        .collect();
    if pod.v6.is_some() {
        // This address is the pod's gateway, and the link-local source that neighbour solicitations need.
        let gateway = link::add_address(index, GATEWAY_V6.into(), 64, AddressScope::Link);
        requests.insert(0, gateway);
    }
    requests
}

/// Returns the gateway address at the node's end of every pod's link.
pub(crate) fn gateway(family: Family) -> IpAddr {
    match family {
        Family::V4 => GATEWAY.into(),
        Family::V6 => GATEWAY_V6.into(),
    }
}

/// Returns the requests that configure one of a pod's addresses, at the pod's end.
fn routes_of_pod(index: u32, address: IpAddr) -> Vec<Request> {
    let family = Family::from_ip(address);
    let gateway = gateway(family);
    let to_gateway = Route {
        device: Some(index),
        ..Route::new(gateway)
    };
    let default = Route {
        device: Some(index),
        via: Some(gateway),
        ..Route::new(family.everything())
    };
    vec![
        link::add_address(
            index,
            address,
            IpNet::from(address).prefix_len(),
            AddressScope::Universe,
        ),
        to_gateway.request(),
        default.request(),
    ]
}

/// Applies the settings to a connected pod's veth pair. The pod's end keeps an MTU that the pod has chosen.
pub(crate) async fn set_link_settings(
    node: &Namespace,
    pod: &Namespace,
    address: Ipv4Addr,
    link_settings: LinkSettings,
) -> Result<(), Error> {
    let Some(outside) = find_node_end(node, address).await? else {
        return Ok(());
    };
    let set_mtu =
        move |index: u32| link::ensure(link_settings.mtu.map(|mtu| link::set_mtu(index, mtu)).as_slice());
    let index = outside.index;
    // The node's end has the MTU that the pod's end was last given, so it changes last.
    run_in(pod, move || {
        let Some(inside) = find_peer(&outside)? else {
            return Ok(());
        };
        link::set_segments(inside.index, link_settings.segments);
        if inside.mtu == outside.mtu {
            set_mtu(inside.index)?;
        }
        Ok(())
    })
    .await?;
    run_in(node, move || set_mtu(index)).await
}

/// Removes the pod's veth pair from the node namespace (and so from the pod's). Idempotent.
pub(crate) async fn disconnect(node: &Namespace, address: Ipv4Addr) -> Result<(), Error> {
    link::delete_concurrently(node, veth_name(address)).await
}

/// Prepares the calling thread's namespace, a pod's, for a new interface. The sysctls that the pod has set
/// itself stay.
fn prepare(address: PodAddress, own_sysctls: &[String]) -> Result<(), Error> {
    const PING_GROUPS: &str = "ipv4/ping_group_range";
    link::delete(INTERFACE)?;
    let is_own = |name: &str| own_sysctls.iter().any(|own| own == name);
    let default = |name: &str, value: &str| {
        if !is_own(name) {
            link::optional_sysctl(name, value);
        }
    };
    if address.v6.is_some() {
        link::use_given_ipv6()?;
    } else {
        // No link-local address and no search for routers on eth0; `::1` stays.
        default("ipv6/conf/default/disable_ipv6", "1");
    }
    // As Kubernetes' container runtimes do: a container needs no capability for port 80 or ping.
    default("ipv4/ip_unprivileged_port_start", "0");
    // Only groups that are mapped into the user namespace may be named, so narrower ranges are tried next.
    if !is_own(PING_GROUPS)
        && ["0 2147483647", "0 65535"]
            .iter()
            .all(|range| link::sysctl(PING_GROUPS, range).is_err())
    {
        link::optional_sysctl(PING_GROUPS, "0 0");
    }
    default("ipv4/conf/all/route_localnet", "0");
    default("ipv4/conf/default/route_localnet", "0");
    if !is_own("ipv4/tcp_congestion_control") {
        link::set_congestion_control();
    }
    link::ensure(&[link::set_up(LOOPBACK)])
}
