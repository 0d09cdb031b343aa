//! A pod's connect(2) succeeds only once the real destination has accepted.

use std::{io::ErrorKind, net::Ipv6Addr};

use skiff_pod_network::{HostAddresses, policy::PodRules};
use socket2::{Domain, Socket, Type};

use super::*;

const HOST_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

fn shell(script: &str) -> Result<()> {
    let status = std::process::Command::new("sh").args(["-ec", script]).status()?;
    ensure!(status.success(), "{script}");
    Ok(())
}

/// Starts a network of two families on a host whose default routes lead nowhere.
pub async fn start_dual(egress: EgressMode) -> Result<(TempDir, Arc<PodNetwork>)> {
    shell(
        "ip link set lo up; ip link add world type veth peer name far; ip link set far up; ip link set world up
        ip address add 192.0.2.1/24 dev world; ip address add 192.0.2.2/24 dev world; ip route add default via 192.0.2.254
        ip address add 2001:db8::1/64 dev world nodad",
    )?;
    let dir = tempfile::tempdir()?;
    let config = Config {
        rootless: egress != EgressMode::Masquerade,
        egress: Some(egress),
        ..dual::dual(dir.path())
    };
    Ok((dir, PodNetwork::start(config).await?))
}

/// A pod's addresses, IPv4 first.
pub fn both(pod: &Pod) -> [IpAddr; 2] {
    let v6 = Ipv6Addr::new(0xfd00, 0x42, 0, 3, 0, 0, 0, pod.address.octets()[3].into());
    [pod.address.into(), v6.into()]
}

/// Rules that deny all of a pod's ingress, or all of its egress.
pub fn isolated(pod: &Pod, is_ingress: bool) -> skiff_pod_network::policy::Rules {
    let rules = PodRules {
        ingress: is_ingress.then(Vec::new),
        egress: (!is_ingress).then(Vec::new),
    };
    both(pod).map(|address| (address, rules.clone().into())).into()
}

/// A service that the kernel does not translate, because of its affinity.
fn proxied(address: &str, backends: &[SocketAddr]) -> Service {
    Service {
        affinity: Some(SOON),
        ..service(address, address, Protocol::Tcp, 8080, backends)
    }
}

async fn fails(pod: &Pod, to: SocketAddr, expected: ErrorKind) -> Result<()> {
    let outcome = pod.connect(to).await.map(drop).map_err(|error| error.kind());
    ensure!(
        outcome == Err(expected),
        "{to}: {outcome:?} instead of {expected:?}"
    );
    Ok(())
}

async fn stays_unanswered(pod: &Pod, to: SocketAddr) -> Result<()> {
    let outcome = timeout(Duration::from_millis(300), pod.connect(to)).await;
    ensure!(outcome.is_err(), "{to}: {outcome:?}");
    Ok(())
}

/// Listens with a full backlog, so that SYNs get no answer.
pub async fn silent_listener(namespace: &Namespace, at: IpAddr) -> Result<((Socket, TcpStream), SocketAddr)> {
    let at = SocketAddr::new(at, 0);
    let socket = namespace.run(move || Socket::new(Domain::for_address(at), Type::STREAM, None));
    let socket = socket.await??;
    socket.bind(&at.into())?;
    socket.listen(0)?;
    let at = socket.local_addr()?.as_socket().context("its address")?;
    Ok(((socket, namespace.tcp_connect(at, None).await?), at))
}

/// Sends `count` SYNs without waiting for an answer.
pub async fn start_connects(namespace: &Namespace, to: SocketAddr, count: usize) -> Result<Vec<Socket>> {
    let connect = move |_| {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None)?;
        match socket.connect(&to.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => Ok(socket),
        }
    };
    Ok(namespace
        .run(move || (0..count).map(connect).collect::<io::Result<_>>())
        .await??)
}

/// Checks that `to` reaches `listener` by exactly one connection.
async fn reaches_once(client: &Pod, to: SocketAddr, listener: &TcpListener) -> Result<()> {
    let mut near = client.connect(to).await.with_context(|| to.to_string())?;
    let (mut far, _) = timeout(SOON, listener.accept()).await??;
    // On a second connection to the backend this would not arrive.
    far.write_u8(7).await?;
    ensure!(
        timeout(SOON, near.read_u8())
            .await
            .with_context(|| to.to_string())??
            == 7
    );
    Ok(())
}

async fn listen(pod: &Pod) -> Result<TcpListener> {
    let any = (Ipv6Addr::UNSPECIFIED, 80).into();
    Ok(TcpListener::from_std(pod.namespace.tcp_listener(any).await?)?)
}

pub async fn connect_fails_when_a_policy_or_every_backend_refuses() -> Result<()> {
    let (_dir, network) = start_dual(EgressMode::Sockets).await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    let listener = listen(&server).await?;
    let proxy = proxy_of(&network);
    for (address, backend) in ["10.43.0.10", "fd00:43::7"].into_iter().zip(both(&server)) {
        let to = SocketAddr::new(address.parse()?, 8080);
        let [open, closed, also_closed] = [80, 81, 82].map(|port| SocketAddr::new(backend, port));
        for backends in [&[][..], &[closed], &[closed, also_closed]] {
            proxy.set(proxied(address, backends)).await?;
            fails(&client, to, ErrorKind::ConnectionRefused).await?;
        }
        proxy.set(proxied(address, &[open])).await?;
        for rules in [isolated(&server, true), isolated(&client, false)] {
            network.set_rules(rules).await?;
            fails(&client, to, ErrorKind::ConnectionRefused).await?;
        }
        network.set_rules(Default::default()).await?;
        reaches_once(&client, to, &listener).await?;
        let (_full, silent) = silent_listener(&server.namespace, backend).await?;
        proxy.set(proxied(address, &[silent])).await?;
        stays_unanswered(&client, to).await?;
    }
    let report = proxy.report().await.remove(0);
    ensure!((report.connections, report.failures) == (5, 4), "{report:?}");
    ensure!(client.asked_again().await? == 0, "not answered at once");
    network.destroy().await?;
    Ok(())
}

pub async fn connect_is_retried_on_other_backends_before_it_succeeds() -> Result<()> {
    let (_dir, network) = start_dual(EgressMode::Sockets).await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    let listener = listen(&server).await?;
    let [_, address] = both(&server);
    let (_full, silent) = silent_listener(&server.namespace, address).await?;
    let proxy = proxy_of(&network);
    let to = "[fd00:43::7]:8080".parse()?;
    let open = SocketAddr::new(address, 80);
    for bad in [SocketAddr::new(address, 81), silent] {
        let mut web = service("web", "fd00:43::7", Protocol::Tcp, 8080, &[bad, open]);
        // Tried only after the other one has failed.
        web.ports[0].backends[1].terminating = true;
        proxy.set(web).await?;
        reaches_once(&client, to, &listener).await?;
    }
    let report = proxy.report().await.remove(0);
    ensure!(
        (report.connections, report.retries, report.failures) == (2, 2, 0),
        "{report:?}"
    );
    network.destroy().await?;
    Ok(())
}

pub async fn outbound_connect_fails_as_the_hosts_does() -> Result<()> {
    let (_dir, network) = start_dual(EgressMode::Sockets).await?;
    shell(
        "ip route add unreachable 198.51.100.0/24; ip route add throw 203.0.113.0/24; ip route add unreachable 2001:db8:1::/64",
    )?;
    let client = pod(&network, "client").await?;
    let listener = TcpListener::bind("[::]:80").await?;
    for host in [IpAddr::V4(HOST), HOST_V6.into()] {
        fails(&client, (host, 81).into(), ErrorKind::ConnectionRefused).await?;
        network.set_rules(isolated(&client, false)).await?;
        fails(&client, (host, 80).into(), ErrorKind::ConnectionRefused).await?;
        network.set_rules(Default::default()).await?;
        reaches_once(&client, (host, 80).into(), &listener).await?;
        let (_full, silent) = silent_listener(&network.host(), host).await?;
        stays_unanswered(&client, silent).await?;
    }
    ensure!(client.asked_again().await? == 0, "not answered at once");
    for (to, expected) in [
        ("198.51.100.1:80", ErrorKind::HostUnreachable),
        ("203.0.113.1:80", ErrorKind::NetworkUnreachable),
        ("[2001:db8:1::1]:80", ErrorKind::HostUnreachable),
        ("[2001:db8:2::1]:80", ErrorKind::NetworkUnreachable),
    ] {
        fails(&client, to.parse()?, expected).await?;
    }
    network.destroy().await?;
    Ok(())
}

pub async fn host_listeners_refuse_pods_with_egress_by_sockets() -> Result<()> {
    host_listeners_refuse_pods(EgressMode::Sockets).await
}

pub async fn as_root_host_listeners_refuse_pods_with_masquerading() -> Result<()> {
    host_listeners_refuse_pods(EgressMode::Masquerade).await
}

pub async fn host_listeners_refuse_pods_with_pasta() -> Result<()> {
    host_listeners_refuse_pods(EgressMode::Pasta).await
}

/// A node port in both families, and an external address that is a secondary address of the host.
async fn host_listeners_refuse_pods(egress: EgressMode) -> Result<()> {
    let (_dir, network) = start_dual(egress).await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    let listener = listen(&server).await?;
    let proxy = proxy_of(&network);
    let frontends: [SocketAddr; 3] = [
        (HOST, 30080).into(),
        (HOST_V6, 30080).into(),
        "192.0.2.2:8080".parse()?,
    ];
    let addresses = frontends.map(|frontend| frontend.ip()).into();
    network
        .set_host_addresses(HostAddresses::Services, addresses)
        .await;
    let with_backend = |port| {
        let mut web = proxied("10.43.0.10", &[(server.address, port).into()]);
        web.ports[0].node_port = Some(30080);
        web.external = vec![frontends[2].ip()];
        web
    };
    for to in frontends.into_iter().chain([WEB]) {
        proxy.set(with_backend(81)).await?;
        fails(&client, to, ErrorKind::ConnectionRefused).await?;
        proxy.set(with_backend(80)).await?;
        network.set_rules(isolated(&server, true)).await?;
        fails(&client, to, ErrorKind::ConnectionRefused).await?;
        network.set_rules(Default::default()).await?;
        reaches_once(&client, to, &listener).await?;
    }
    // Other programs of the host are reached as before, and holding a SYN does not get it past a policy.
    let other = TcpListener::bind((HOST, 0)).await?;
    reaches_once(&client, other.local_addr()?, &other).await?;
    ensure!(client.asked_again().await? == 0, "not answered at once");
    let fails_somehow = async |to| {
        !matches!(
            timeout(Duration::from_millis(300), client.connect(to)).await,
            Ok(Ok(_))
        )
    };
    ensure!(fails_somehow((HOST, 1).into()).await, "a closed port looks open");
    network.set_rules(isolated(&client, false)).await?;
    ensure!(fails_somehow(other.local_addr()?).await && fails_somehow(frontends[0]).await);
    network.destroy().await?;
    Ok(())
}

pub async fn a_burst_of_connects_needs_no_retransmission() -> Result<()> {
    const BURST: usize = 500;
    skiff_sys::process::raise_fd_limit()?;
    let (_dir, network) = start().await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    let _backlog = listen(&server).await?;
    let proxy = proxy_of(&network);
    proxy
        .set(proxied("10.43.0.10", &[(server.address, 80).into()]))
        .await?;
    let sockets = start_connects(&client.namespace, WEB, BURST).await?;
    for socket in sockets {
        let stream = TcpStream::from_std(socket.into())?;
        timeout(SOON, stream.writable()).await??;
        stream.peer_addr()?;
    }
    // Not the client's count of retransmissions, which a slow machine would raise.
    let sockets = network
        .node()
        .run(|| std::fs::read_to_string("/proc/thread-self/net/netlink"))
        .await??;
    let drops = |line: &str| line.split_whitespace().nth(8).map(str::to_owned);
    ensure!(
        sockets
            .lines()
            .skip(1)
            .all(|line| drops(line).as_deref() == Some("0")),
        "{sockets}"
    );
    ensure!(
        skiff_pod_network::metrics()
            .into_text()
            .contains("\nskiff_held_syns_dropped_total 0\n")
    );
    network.destroy().await?;
    Ok(())
}

pub async fn a_connection_that_its_client_never_completes_is_closed() -> Result<()> {
    let (_dir, network) = start().await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    let listener = listen(&server).await?;
    // The SYN waits for a proxy, and its client is gone by then.
    drop(start_connects(&client.namespace, WEB, 1).await?);
    let proxy = unlinked_proxy(&network, proxy::Handover::default());
    proxy
        .set(proxied("10.43.0.10", &[(server.address, 80).into()]))
        .await?;
    network.set_predialer(proxy.predialer());
    let (mut backend, _) = timeout(SOON, listener.accept()).await??;
    ensure!(timeout(SOON, backend.read_u8()).await?.is_err());
    network.destroy().await?;
    Ok(())
}

pub async fn an_inherited_listener_accepts_no_pod_before_its_service_is_known() -> Result<()> {
    let (_dir, network) = start().await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    let listener = listen(&server).await?;
    let inherited = network.node().tcp_listener(WEB).await?;
    let handover = proxy::Handover {
        found: vec![(network.node().id()?.to_string(), inherited.into())],
        keeper: None,
    };
    let proxy = unlinked_proxy(&network, handover);
    stays_unanswered(&client, WEB).await?;
    network.set_predialer(proxy.predialer());
    stays_unanswered(&client, WEB).await?;
    proxy
        .set(proxied("10.43.0.10", &[(server.address, 80).into()]))
        .await?;
    reaches_once(&client, WEB, &listener).await?;
    network.destroy().await?;
    Ok(())
}
