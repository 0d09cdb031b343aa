//! Egress as root on a host that has, or gets, a firewall.

use std::process::Command;

use skiff_pod_network::{EgressObstacle, EgressStatus};

use super::{
    host::{NEIGHBOUR, neighbour, root_config},
    *,
};

fn shell(script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// A script that adds the chain `wall through` on the forward hook.
fn wall(family: &str, content: &str) -> String {
    format!(
        "nft 'add table {family} wall; add chain {family} wall through {{ type filter hook forward priority 0; {content} }}'"
    )
}

fn chain(family: &str) -> Option<EgressObstacle> {
    Some(EgressObstacle::Chain(format!("{family} wall through")))
}

/// A neighbour of the host that answers on port 80, TCP and UDP.
async fn world() -> Result<Arc<Namespace>> {
    let world = neighbour().await?;
    let address = (NEIGHBOUR, 80).into();
    greet(
        TcpListener::from_std(world.tcp_listener(address).await?)?,
        "world",
    );
    echo_udp(UdpSocket::from_std(world.udp_socket(address).await?)?, "world");
    Ok(world)
}

async fn reaches_the_world(pod: &Pod, socket: &UdpSocket) -> Result<()> {
    let seen = greeting(&mut pod.connect((NEIGHBOUR, 80).into()).await?).await?;
    ensure!(seen == format!("world {HOST}"), "{seen}");
    ask_udp(socket, (NEIGHBOUR, 80).into(), "hello")
        .await
        .context("UDP")?;
    let closed = pod.connect((NEIGHBOUR, 81).into()).await.map(drop);
    ensure!(closed.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused));
    Ok(())
}

async fn becomes(network: &PodNetwork, mode: EgressMode, obstacle: Option<EgressObstacle>) -> Result<()> {
    let mut status = network.egress_status();
    let wanted = EgressStatus { mode, obstacle };
    let _ = timeout(SOON, status.wait_for(|status| *status == wanted)).await;
    ensure!(
        *status.borrow() == wanted,
        "{:?} instead of {wanted:?}",
        *status.borrow()
    );
    Ok(())
}

pub async fn as_root_a_firewall_of_any_family_is_found_at_the_start() -> Result<()> {
    let _world = world().await?;
    for (script, obstacle) in [
        (wall("ip", "policy drop;"), chain("ip")),
        (wall("inet", "policy drop;"), chain("inet")),
        (wall("inet", "ct state established accept; drop;"), chain("inet")),
        // As in Debian's default nftables.conf.
        (wall("inet", ""), None),
        (wall("ip6", "policy drop;"), None),
    ] {
        shell(&format!("nft flush ruleset; {script}"))?;
        let dir = tempfile::tempdir()?;
        let network = PodNetwork::start(root_config(dir.path())).await?;
        let mode = if obstacle.is_some() {
            EgressMode::Sockets
        } else {
            EgressMode::Masquerade
        };
        becomes(&network, mode, obstacle).await.context(script.clone())?;
        let one = pod(&network, "one").await?;
        reaches_the_world(&one, &one.udp(0).await?)
            .await
            .context(script)?;
        network.destroy().await?;
    }
    Ok(())
}

/// Starts with masquerading, runs `script`, and expects a pod to get out by sockets, also with a UDP socket
/// that it used before.
async fn moves_to_sockets(script: &str, obstacle: Option<EgressObstacle>) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = PodNetwork::start(root_config(dir.path())).await?;
    ensure!(network.egress_status().borrow().mode == EgressMode::Masquerade);
    let one = pod(&network, "one").await?;
    let socket = one.udp(0).await?;
    reaches_the_world(&one, &socket).await?;
    shell(script)?;
    becomes(&network, EgressMode::Sockets, obstacle).await?;
    reaches_the_world(&one, &socket)
        .await
        .context("after the change")?;
    one.serve_tcp(80, "one").await?;
    let mut from_host = timeout(SOON, TcpStream::connect((one.address, 80))).await??;
    greeting(&mut from_host).await?;
    Ok(network.destroy().await?)
}

pub async fn as_root_egress_moves_to_sockets_when_a_firewall_starts() -> Result<()> {
    let _world = world().await?;
    let switch_off = "echo 0 >/proc/sys/net/ipv4/ip_forward";
    moves_to_sockets(switch_off, Some(EgressObstacle::ForwardingOff)).await?;
    moves_to_sockets(&wall("inet", "drop;"), chain("inet")).await?;
    // Docker, which found forwarding on, would not turn it on again.
    shell("grep -qx 1 /proc/sys/net/ipv4/ip_forward; ! nft list tables | grep skiff")
}

pub async fn as_root_egress_moves_to_sockets_when_iptables_legacy_is_used() -> Result<()> {
    let _world = world().await?;
    let elsewhere = Namespace::create("elsewhere")?;
    if let Err(error) = elsewhere.run(|| shell("iptables-legacy -P FORWARD DROP")).await? {
        harness::unavailable(format!("needs iptables-legacy and a kernel that has it: {error}"));
        return Ok(());
    }
    if std::fs::read_to_string("/proc/thread-self/net/ip_tables_names")?.contains("filter") {
        harness::unavailable("this kernel gives every namespace a filter table");
        return Ok(());
    }
    moves_to_sockets("iptables-legacy -P FORWARD DROP", Some(EgressObstacle::Legacy)).await
}

pub async fn as_root_demanded_masquerading_outlives_a_flush_and_reports_a_firewall() -> Result<()> {
    let _world = world().await?;
    let dir = tempfile::tempdir()?;
    let egress = Some(EgressMode::Masquerade);
    let network = PodNetwork::start(Config {
        egress,
        ..root_config(dir.path())
    })
    .await?;
    let one = pod(&network, "one").await?;
    shell(&format!("nft flush ruleset; {}", wall("inet", "accept;")))?;
    becomes(&network, EgressMode::Masquerade, chain("inet")).await?;
    reaches_the_world(&one, &one.udp(0).await?).await?;
    Ok(network.destroy().await?)
}
