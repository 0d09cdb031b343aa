//! Adopts the pods of releases up to 0.3.0, and keeps new pods usable after a rollback to 0.3.0.

use skiff_netns_proxy::netns::Namespace;

use crate::{link::Interface, netlink::Refused, pod::find_peer};

/// The sysctls that are set to 1 in each pod for the proxy of release 0.3.0. That proxy sets them only in new
/// pods, and not in those that it finds after a rollback.
pub(crate) const POD_SYSCTLS: [&str; 3] = [
    "ipv4/tcp_fwmark_accept",
    "ipv4/fwmark_reflect",
    "ipv6/fwmark_reflect",
];

/// Returns whether `pod` is set up behind `outside`, the node's end of a veth pair without an alias. Releases
/// up to 0.3.0 set no alias, and brought the pod's end up together with its routes.
pub(crate) async fn is_connected(pod: &Namespace, outside: Interface) -> Result<bool, Refused> {
    if !outside.running {
        return Ok(false);
    }
    let found = pod.run(move || find_peer(&outside)).await;
    Ok(found.map_err(Refused::of("enter a namespace"))??.is_some())
}
