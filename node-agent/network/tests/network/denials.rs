//! Tests the denials of policies and their counts: queries to cluster DNS, clients of Services, and outside
//! clients with a pod's address.

use skiff_netns_proxy::source::{Origin, STRANGERS};
use skiff_pod_network::policy::{Allow, PodRules, PortRange, Rules};

use super::{
    hold::{both, isolated},
    host::ip,
    names::{cluster_dns, question},
    *,
};

/// Waits until a Service has `expected` connections and failures, and its only backend has as many failures
/// as `of_backend`.
async fn counts_become(proxy: &Proxy, service: &str, expected: (u64, u64), of_backend: u64) -> Result<()> {
    let started = Instant::now();
    loop {
        let mut reports = proxy.report().await.into_iter();
        let report = reports
            .find(|report| report.service == service)
            .context("a report")?;
        let backend = &report.backends[0];
        if (report.connections, report.failures) == expected && backend.failures == of_backend {
            ensure!(!backend.failing, "the backend is blamed: {report:?}");
            return Ok(());
        }
        ensure!(started.elapsed() < SOON, "{report:?} instead of {expected:?}");
        tokio::task::yield_now().await;
    }
}

fn only_from(address: IpAddr) -> Option<Vec<Allow>> {
    Some(vec![Allow {
        others: Some(vec![ipnet::IpNet::from(address).into()]),
        ports: None,
    }])
}

pub async fn policies_apply_to_cluster_dns_once_it_is_among_the_rules() -> Result<()> {
    let (dir, network) = start().await?;
    let [client, other] = pods(&network, ["client", "other"]).await?;
    let _proxy = proxy_of(&network);
    let dns = cluster_dns(&network, dir.path().join("resolv.conf")).await?;
    let at = dns.address();
    let query = question(7, &["web", "default", "svc", "cluster", "local"]);
    let is_answered = async |pod: &Pod, protocol| -> Result<bool> {
        if protocol == Protocol::Tcp {
            return match pod.connect(at).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(false),
                connected => Ok(connected.map(|_| true)?),
            };
        }
        let socket = pod.udp(0).await?;
        socket.send_to(&query, at).await?;
        // The server answers in order, so its answer to the node, which no rule denies, ends the wait.
        let own = network
            .node()
            .udp_socket((network.node_address().v4, 0).into())
            .await?;
        let own = UdpSocket::from_std(own)?;
        own.send_to(&query, at).await?;
        timeout(SOON, own.recv(&mut [0; 512])).await??;
        Ok(socket.into_std()?.recv(&mut [0; 512]).is_ok())
    };
    let egress = |egress| {
        (
            client.address.into(),
            PodRules {
                ingress: None,
                egress,
            }
            .into(),
        )
    };
    let resolver = |ingress| {
        (
            at.ip(),
            PodRules {
                ingress,
                egress: None,
            }
            .into(),
        )
    };
    let only_udp = Allow {
        others: None,
        ports: Some(vec![PortRange {
            protocol: libc::IPPROTO_UDP as u8,
            first: 53,
            last: 53,
        }]),
    };
    for (rules, expected) in [
        (vec![egress(Some(Vec::new()))], [true, true]),
        (vec![egress(Some(Vec::new())), resolver(None)], [false, false]),
        (vec![egress(Some(vec![only_udp])), resolver(None)], [true, false]),
        (vec![egress(only_from(at.ip())), resolver(None)], [true, true]),
        (vec![resolver(only_from(other.address.into()))], [false, false]),
    ] {
        network.set_rules(Rules::from_iter(rules.clone())).await?;
        for (protocol, expected) in [Protocol::Udp, Protocol::Tcp].into_iter().zip(expected) {
            ensure!(
                is_answered(&client, protocol).await? == expected,
                "{protocol:?}: {rules:?}"
            );
            ensure!(is_answered(&other, protocol).await?, "{protocol:?}: {rules:?}");
        }
    }
    Ok(network.destroy().await?)
}

pub async fn a_denied_connection_counts_as_failed_on_every_path() -> Result<()> {
    let (_dir, network) = start().await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    server.serve_tcp(80, "server").await?;
    echo_udp(server.udp(80).await?, "server");
    let proxy = proxy_of(&network);
    let backend = [SocketAddr::from((server.address, 80))];
    let paths = [Protocol::Tcp, Protocol::Udp].map(|protocol| [(protocol, None), (protocol, Some(SOON))]);
    for (last, (protocol, affinity)) in (10..).zip(paths.concat()) {
        let name = format!("10.43.0.{last}");
        let to = SocketAddr::new(name.parse()?, 8080);
        // The kernel does not translate a Service with affinity.
        let wanted = Service {
            affinity,
            ..service(&name, &name, protocol, 8080, &backend)
        };
        proxy.set(wanted).await?;
        // Nothing reads the counters in between, so they must outlast each change of the rules.
        for rules in [isolated(&server, true), isolated(&client, false)] {
            network
                .set_rules(
                    rules
                        .into_iter()
                        .filter(|(address, _)| address.is_ipv4())
                        .collect(),
                )
                .await?;
            match protocol {
                Protocol::Tcp => ensure!(client.connect(to).await.is_err()),
                Protocol::Udp => ensure!(client.udp(0).await?.send_to(b"?", to).await? == 1),
            }
        }
        counts_become(&proxy, &name, (2, 2), 2).await?;
        network.set_rules(Rules::new()).await?;
        match protocol {
            Protocol::Tcp => greeting(&mut client.connect(to).await?).await?,
            Protocol::Udp => ask_udp(&client.udp(0).await?, to, "?").await?,
        };
        counts_become(&proxy, &name, (3, 2), 2).await?;
    }
    Ok(network.destroy().await?)
}

pub async fn a_flow_that_another_node_denies_counts_as_failed() -> Result<()> {
    let (_dirs, nodes) = host::two_nodes(config).await?;
    let client = pod(&nodes[0], "client").await?;
    let server = pod(&nodes[1], "server").await?;
    echo_udp(server.udp(53).await?, "server");
    let proxy = proxy_of(&nodes[0]);
    let to = "10.43.0.10:53".parse()?;
    let backend = [(server.address, 53).into()];
    proxy
        .set(service("far", "10.43.0.10", Protocol::Udp, 53, &backend))
        .await?;
    ask_udp(&client.udp(0).await?, to, "?").await?;
    let closed = PodRules {
        ingress: Some(Vec::new()),
        egress: None,
    };
    nodes[1]
        .set_rules([(server.address.into(), closed.into())].into())
        .await?;
    // These are more than the kernel's default burst of ICMP errors.
    for port in 4000..4010 {
        client.udp(port).await?.send_to(b"?", to).await?;
    }
    counts_become(&proxy, "far", (11, 10), 10).await
}

pub async fn an_outside_client_is_not_the_pod_or_node_whose_address_it_has() -> Result<()> {
    outside_clients(true).await
}

pub async fn as_root_an_outside_client_is_not_the_pod_or_node_whose_address_it_has() -> Result<()> {
    outside_clients(false).await
}

async fn outside_clients(rootless: bool) -> Result<()> {
    let router = host::neighbour().await?;
    ip("address add 2001:db8::1/64 dev lan nodad")?;
    router
        .run(|| ip("address add 2001:db8::7/64 dev far nodad"))
        .await??;
    ip("route add default via 192.0.2.7")?;
    ip("route add default via 2001:db8::7")?;
    // As root, the reverse path of a pod's address does not lead to the router.
    for name in ["all", "lan"] {
        std::fs::write(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"), "0")?;
    }
    let dir = tempfile::tempdir()?;
    let network = PodNetwork::start(Config {
        rootless,
        ..dual::dual(dir.path())
    })
    .await?;
    let [friend, server] = pods(&network, ["friend", "server"]).await?;
    let proxy = proxy_of(&network);
    let hosts: [IpAddr; 2] = [HOST.into(), "2001:db8::1".parse()?];
    let gateways: [IpAddr; 2] = [host::NEIGHBOUR.into(), "2001:db8::7".parse()?];
    for (family, cluster_ip) in ["10.43.0.10", "fd00:43::7"].into_iter().enumerate() {
        let friend = both(&friend)[family];
        let backend = SocketAddr::new(both(&server)[family], 80);
        let node = network
            .node_address()
            .all()
            .nth(family)
            .context("the node's address")?;
        let to = SocketAddr::new(hosts[family], 30080 + family as u16);
        greet(
            TcpListener::from_std(server.namespace.tcp_listener(backend).await?)?,
            "server",
        );
        echo_udp(
            UdpSocket::from_std(server.namespace.udp_socket(backend).await?)?,
            "server",
        );
        for (name, protocol) in [("tcp", Protocol::Tcp), ("udp", Protocol::Udp)] {
            proxy.remove(name).await;
            let mut wanted = service(name, cluster_ip, protocol, 8080, &[backend]);
            wanted.ports[0].node_port = Some(to.port());
            proxy.set(wanted).await?;
        }
        let admit_friend = PodRules {
            ingress: only_from(friend),
            egress: None,
        };
        let admit_friend = Rules::from([(backend.ip(), admit_friend.into())]);
        let socket_at =
            async |from: IpAddr| anyhow::Ok(UdpSocket::from_std(router.udp_socket((from, 0).into()).await?)?);
        let ask = async |from: IpAddr| {
            let connect = move || {
                let socket =
                    socket2::Socket::new(socket2::Domain::for_address(to), socket2::Type::STREAM, None)?;
                socket.bind(&SocketAddr::new(from, 0).into())?;
                socket.connect_timeout(&to.into(), SOON)?;
                socket.set_nonblocking(true)?;
                io::Result::Ok(socket)
            };
            greeting(&mut TcpStream::from_std(router.run(connect).await??.into())?).await
        };
        // Each client has two flows denied or refused, and one served.
        for (done, from) in (0..).zip([friend, node]) {
            let flags = if from.is_ipv6() { " nodad" } else { "" };
            router
                .run(move || ip(&format!("address add {from} dev far{flags}")))
                .await??;
            network.set_rules(admit_friend.clone()).await?;
            ensure!(network.origin(from) == Origin::Forged, "{from}");
            // A root host routes its answers into the cluster, so no handshake completes.
            ensure!(!rootless || ask(from).await.is_err(), "{from} passed");
            socket_at(from).await?.send_to(b"?", to).await?;
            counts_become(&proxy, "udp", (3 * done + 1, 2 * done + 1), done).await?;

            // With a route, the host is on a network that overlaps the pod range.
            ip(&format!("route add {from} via {}", gateways[family]))?;
            ensure!(network.origin(from) == Origin::Overlapping, "{from}");
            ensure!(ask(from).await.is_err(), "{from} passed");
            socket_at(from).await?.send_to(b"?", to).await?;
            counts_become(&proxy, "udp", (3 * done + 2, 2 * done + 2), done + 1).await?;
            network.set_rules(Rules::new()).await?;
            ensure!(ask(from).await? == format!("server {}", STRANGERS[family]));
            ask_udp(&socket_at(from).await?, to, "?").await?;
        }
        ensure!(ask(gateways[family]).await? == format!("server {}", gateways[family]));
    }
    Ok(network.destroy().await?)
}

pub async fn as_root_the_host_forwards_no_ipv6_packet_that_has_its_own_address() -> Result<()> {
    let neighbour = host::neighbour().await?;
    std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1")?;
    ip("address add fe80::2/64 dev lan nodad")?;
    let dir = tempfile::tempdir()?;
    let network = PodNetwork::start(Config {
        rootless: false,
        ..dual::dual(dir.path())
    })
    .await?;
    let server = pod(&network, "server").await?;
    let to = SocketAddr::new(both(&server)[1], 53);
    let listener = UdpSocket::from_std(server.namespace.udp_socket(to).await?)?;
    let prepare = || -> Result<String> {
        ip("address add fd00:42:0:3:: dev far nodad")?;
        ip("address add fe80::7/64 dev far nodad")?;
        ip("route add default via fe80::2 dev far")
    };
    neighbour.run(prepare).await??;
    let forge = move || std::net::UdpSocket::bind("[fd00:42:0:3::]:0")?.send_to(b"forged", to);
    neighbour.run(forge).await??;
    // The host's own datagram takes the same way behind it.
    UdpSocket::bind("[::]:0").await?.send_to(b"genuine", to).await?;
    let mut buffer = [0; 16];
    let length = timeout(SOON, listener.recv(&mut buffer)).await??;
    ensure!(&buffer[..length] == b"genuine");
    // Nothing but the host's table keeps the packet out.
    ensure!(
        std::process::Command::new("nft")
            .arg("flush ruleset ip6")
            .status()?
            .success()
    );
    neighbour.run(forge).await??;
    let length = timeout(SOON, listener.recv(&mut buffer)).await??;
    ensure!(&buffer[..length] == b"forged");
    Ok(network.destroy().await?)
}
