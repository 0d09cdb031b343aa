//! The node namespace: made once, kept as a bind mount so that the next agent finds it, and set up for
//! routing.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, Ipv6Addr},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipnet::{IpNet, Ipv6Net};
use netlink_packet_route::{address::AddressScope, route::RouteType};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use skiff_netns_proxy::netns::Namespace;
use skiff_support::absence::if_present;
use tracing::{info, warn};

use crate::{
    Config, Error, GATEWAY, LINK_LOCAL, POD_PORTS, PodAddress,
    link::{self, LOCAL, LOOPBACK, Route},
    netlink::Request,
    nftables::{self, Chain, Family, Hook, Rule, Table},
};

/// `f_type` of a namespace file (linux/magic.h).
const NSFS_MAGIC: i64 = 0x6e73_6673;

/// The metric of routes that any other route to the same destination shall beat.
const LAST_RESORT: u32 = u32::MAX - 1;

/// Where the node namespace is kept.
pub fn mount_point(dir: &Path) -> PathBuf {
    dir.join("node-netns")
}

/// Returns the namespace that an earlier agent left at `path`, or creates one.
pub(crate) fn find_or_create(name: &str, path: &Path) -> io::Result<Arc<Namespace>> {
    if let Some(kept) = open_kept(path)? {
        info!("taking over the {name} namespace");
        return Namespace::enter(name, kept);
    }
    let node = Namespace::create(name)?;
    File::create(path)?;
    let target = path.to_owned();
    let kept = node.run_blocking(move || {
        mount(
            Some("/proc/thread-self/ns/net"),
            &target,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )
    })?;
    if let Err(error) = kept {
        // Pods work without the bind mount, but a restarted agent has to reconnect them.
        warn!(path = %path.display(), %error, "{name} namespace will not outlive this agent");
    }
    Ok(node)
}

/// Whether an earlier agent's namespace still exists, which it does not after a reboot.
pub(crate) fn is_kept(dir: &Path) -> io::Result<bool> {
    Ok(open_kept(&mount_point(dir))?.is_some())
}

fn open_kept(path: &Path) -> io::Result<Option<OwnedFd>> {
    let Some(file) = if_present(File::open(path))? else {
        return Ok(None);
    };
    let kind = rustix::fs::fstatfs(&file)?.f_type;
    Ok((kind == NSFS_MAGIC).then(|| file.into()))
}

/// Removes a namespace's bind mount. Idempotent.
pub(crate) fn forget(path: &Path) -> io::Result<()> {
    while open_kept(path)?.is_some() {
        umount2(path, MntFlags::MNT_DETACH)?;
    }
    if_present(fs::remove_file(path)).map(drop)
}

/// Sets the IPv4 sysctls without which the calling thread's namespace cannot be the node's.
pub(crate) fn set_sysctls() -> Result<(), Error> {
    let pod_ports = format!("{}-{}", POD_PORTS.start(), POD_PORTS.end());
    let settings = [
        ("ipv4/ip_forward", "1"),
        // A packet whose source is not reached by the interface it came in on is dropped: with one /32 route
        // per pod, no pod can send from an address that is not its own.
        ("ipv4/conf/all/rp_filter", "1"),
        ("ipv4/conf/default/rp_filter", "1"),
        // The gateway's address is on loopback; it must be answered for on every veth. Hosts may have set
        // these differently, and a new namespace inherits the host's values.
        ("ipv4/conf/all/arp_ignore", "0"),
        ("ipv4/conf/default/arp_ignore", "0"),
        ("ipv4/conf/all/arp_filter", "0"),
        ("ipv4/conf/default/arp_filter", "0"),
        ("ipv4/conf/all/route_localnet", "0"),
        ("ipv4/conf/default/route_localnet", "0"),
        // Nearly all packets here are forwarded, so skip the socket lookup before routing.
        ("ipv4/ip_early_demux", "0"),
        ("ipv4/conf/all/send_redirects", "0"),
        ("ipv4/conf/default/send_redirects", "0"),
        // The proxy dials with the addresses of client pods, so it avoids the ports that those choose for
        // their own connections.
        ("ipv4/ip_local_port_range", "1024 65535"),
        ("ipv4/ip_local_reserved_ports", &pod_ports),
        // The ports of the proxy's ended connections are free again after a second.
        ("ipv4/tcp_tw_reuse", "1"),
    ];
    link::sysctls("set up the node namespace", &settings)
}

/// Sets the calling thread's namespace up as the node's. Idempotent.
pub(crate) fn set_up(config: &Config, node: PodAddress) -> Result<(), Error> {
    set_sysctls()?;
    match config.pod_cidr.v6 {
        Some(_) => set_up_ipv6()?,
        // One address family less to guard. Not there when booted without it.
        None => {
            link::optional_sysctl("ipv6/conf/default/disable_ipv6", "1");
        }
    }
    link::optional_sysctl("ipv4/ip_unprivileged_port_start", "0");
    // Other nodes count a denied UDP flow by its ICMP error. The kernel's limit on all errors together stays.
    for name in ["ipv4/icmp_ratelimit", "ipv6/icmp/ratelimit"] {
        link::optional_sysctl(name, "0");
    }
    link::set_congestion_control();
    let mut requests = vec![
        link::set_up(LOOPBACK),
        link::add_address(LOOPBACK, GATEWAY.into(), 32, AddressScope::Link),
    ];
    requests.extend(node.all().map(own_address));
    requests.extend(
        config
            .service_cidr
            .all()
            .map(|range| service_route(range).request()),
    );
    let pods = config.pod_cidr.all().chain(config.cluster_cidr.all());
    requests.extend(pods.map(|range| unreachable(range).request()));
    link::ensure(&requests)
}

/// The route that makes all addresses of a Service range local.
pub(crate) fn service_route(range: IpNet) -> Route {
    Route {
        kind: RouteType::Local,
        device: Some(LOOPBACK),
        table: LOCAL,
        ..Route::new(range.trunc())
    }
}

/// The route of pods that are gone, or on nodes without a tunnel: refused at once instead of going out to the
/// world.
pub(crate) fn unreachable(range: IpNet) -> Route {
    Route {
        kind: RouteType::Unreachable,
        metric: Some(LAST_RESORT),
        ..Route::new(range.trunc())
    }
}

fn own_address(address: IpAddr) -> Request {
    let length = IpNet::from(address).prefix_len();
    link::add_address(LOOPBACK, address, length, AddressScope::Universe)
}

const MULTICAST: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8);

/// Name of the nftables table that ensures that pods send from their own addresses.
const GUARD: &str = "skiff-guard";

/// Sets up IPv6 in the node namespace. IPv6 has no `rp_filter`, so an nftables rule does that job.
fn set_up_ipv6() -> Result<(), Error> {
    link::use_given_ipv6()?;
    let settings = [
        ("ipv6/conf/all/disable_ipv6", "0"),
        ("ipv6/conf/all/forwarding", "1"),
        // Service addresses are local as a range, which bind(2) does not know of in this family.
        ("ipv6/ip_nonlocal_bind", "1"),
    ];
    link::sysctls("set up IPv6 in the node namespace", &settings)?;
    // Neighbour discovery uses link-local addresses. Any other packet from such an address is dropped: it
    // would pass for an outsider's, to which no policy applies.
    let guard = vec![
        Rule::new().from(LINK_LOCAL).to(LINK_LOCAL).accept(),
        Rule::new().from(LINK_LOCAL).to(MULTICAST).accept(),
        Rule::new().from(LINK_LOCAL).drop(),
        Rule::new().fails_reverse_path().drop(),
    ];
    nftables::replace(&[Table::new(
        GUARD,
        Family::V6,
        vec![Chain::at(Hook::Raw, "prerouting", guard)],
    )])
}
