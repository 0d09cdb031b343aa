//! Connects to a port of a pod for the API server.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use skiff_node_client::NodeContext;
use skiff_pod::{PodState, model::Sandbox, refused};
use skiff_pod_spec::pod;
use skiff_streaming::{Destination, NodeError};
use skiff_traffic::Traffic;
use tokio::net::TcpStream;

use super::failed;

/// The addresses that a port-forward tries, in containerd's order. A server that binds `localhost` may have
/// only one of them.
const LOOPBACKS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Connects to `port`. Addresses come from the agent's own view of the pod, never from the Pod's status.
pub(super) async fn dial(
    node: &NodeContext,
    traffic: &Traffic,
    shared: &PodState,
    to: Destination,
    port: u16,
) -> Result<TcpStream, NodeError> {
    let pod = shared.pod();
    let name = pod::name(&pod);
    let sandbox = shared.view().sandbox.clone();
    // `ip` is `None` for a `hostNetwork` pod.
    let Sandbox::Ready(ip) = sandbox else {
        return Err(failed(400, format!("pod \"{name}\" is not running")));
    };
    let Destination::PodIp { prefers_ipv6 } = to else {
        let namespace = match ip {
            None => None,
            Some(ip) => {
                let namespace = traffic.network().await.pod(ip.v4.into());
                Some(namespace.ok_or_else(|| failed(500, format!("pod \"{name}\" has no network")))?)
            }
        };
        let mut failures = Vec::new();
        for loopback in LOOPBACKS.map(|ip| SocketAddr::new(ip, port)) {
            let connected = match &namespace {
                None => TcpStream::connect(loopback).await,
                Some(namespace) => namespace.tcp_connect(loopback, None).await,
            };
            match connected {
                Ok(stream) => return Ok(stream),
                Err(error) => failures.push(refused(loopback, &error)),
            }
        }
        let why = failures.join("; ");
        return Err(failed(
            500,
            format!("failed to connect to localhost:{port} inside namespace: {why}"),
        ));
    };
    let addresses = ip.map_or_else(|| node.host_ips(), |ip| ip.all().collect());
    let address = choose(&addresses, prefers_ipv6).ok_or_else(|| {
        let why = "the node has only a loopback address; give it another with --node-ip";
        failed(
            400,
            format!("address not allowed for hostNetwork pod \"{name}\": {why}"),
        )
    })?;
    let address = SocketAddr::new(address, port);
    let connected = match ip {
        None => TcpStream::connect(address).await,
        // The connection comes from the node namespace, like a probe's: NetworkPolicy admits it, and the pod
        // sees the node's address in the pod range.
        Some(_) => traffic.network().await.connect(address).await,
    };
    connected.map_err(|error| failed(500, refused(address, &error)))
}

/// Picks among a pod's addresses, of which the first is the primary one. Addresses that lead to the host's
/// loopback are skipped.
fn choose(addresses: &[IpAddr], prefers_ipv6: bool) -> Option<IpAddr> {
    let is_allowed = |ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified();
    let allowed = addresses.iter().map(IpAddr::to_canonical).filter(is_allowed);
    allowed.min_by_key(|ip| prefers_ipv6 && ip.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wanted_family_is_chosen_and_loopback_never() {
        for (addresses, prefers_ipv6, expected) in [
            ("10.42.0.2 fd00::2", false, Some("10.42.0.2")),
            ("10.42.0.2 fd00::2", true, Some("fd00::2")),
            ("10.42.0.2", true, Some("10.42.0.2")),
            ("127.0.0.1 fd00::2", false, Some("fd00::2")),
            ("127.0.0.2 ::1 ::ffff:127.0.0.1 0.0.0.0 ::", false, None),
        ] {
            let all: Vec<IpAddr> = addresses.split(' ').map(|ip| ip.parse().unwrap()).collect();
            let chosen = choose(&all, prefers_ipv6).map(|ip| ip.to_string());
            assert_eq!(chosen.as_deref(), expected, "{addresses}");
        }
    }
}
