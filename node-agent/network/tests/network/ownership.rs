//! A pod's network belongs to the pod: all traffic arrives on its interface, and its own changes stay.

use super::*;

const TCP_NODE_PORT: u16 = 30080;
const UDP_NODE_PORT: u16 = 30053;

/// Runs a shell script in the pod's namespace, and returns its output.
async fn shell(pod: &Pod, script: &str) -> Result<String> {
    let mut command = std::process::Command::new("sh");
    command.args(["-ec", script]);
    let output = pod.namespace.run(move || command.output()).await??;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Answers each datagram with the name given and the sender's address.
pub fn greet_udp(socket: UdpSocket, name: &'static str) {
    tokio::spawn(async move {
        while let Ok((_, client)) = socket.recv_from(&mut [0; 8]).await {
            let answer = format!("{name} {}", client.ip());
            let _ = socket.send_to(answer.as_bytes(), client).await;
        }
    });
}

/// Serves the pod's TCP and UDP port 80 at [`WEB`] and at node ports. Session affinity keeps the kernel from
/// translating.
async fn expose(proxy: &Proxy, pod: &Pod) -> Result<()> {
    let backends = [(pod.address, 80).into()];
    for (name, protocol, node_port) in [
        ("tcp", Protocol::Tcp, TCP_NODE_PORT),
        ("udp", Protocol::Udp, UDP_NODE_PORT),
    ] {
        let mut service = service(name, "10.43.0.10", protocol, WEB.port(), &backends);
        service.affinity = Some(SOON);
        service.ports[0].node_port = Some(node_port);
        proxy.set(service).await?;
    }
    Ok(())
}

/// Returns the greetings that the host gets from the TCP and the UDP node port.
async fn greetings_to_host() -> Result<[String; 2]> {
    let tcp = greeting(&mut TcpStream::connect((HOST, TCP_NODE_PORT)).await?).await?;
    let socket = UdpSocket::bind((HOST, 0)).await?;
    Ok([tcp, ask_udp(&socket, (HOST, UDP_NODE_PORT).into(), "?").await?])
}

/// Returns the greetings that a pod gets from [`WEB`] over TCP and UDP.
async fn greetings_to_pod(client: &Pod) -> Result<[String; 2]> {
    let tcp = greeting(&mut client.connect(WEB).await?).await?;
    Ok([tcp, ask_udp(&client.udp(0).await?, WEB, "?").await?])
}

fn ensure_both(greetings: [String; 2], name: &str, client: Ipv4Addr) -> Result<()> {
    let expected = format!("{name} {client}");
    ensure!(
        greetings.iter().all(|one| *one == expected),
        "{greetings:?} instead of {expected}"
    );
    Ok(())
}

pub async fn a_sidecars_redirect_gets_every_client_with_its_address() -> Result<()> {
    let (_dir, network) = start().await?;
    give_host_an_address(&network).await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    for (port, name) in [(80, "application"), (4143, "sidecar")] {
        server.serve_tcp(port, name).await?;
        greet_udp(server.udp(port).await?, name);
    }
    let mesh = "nft 'add table ip mesh; add chain ip mesh in { type nat hook prerouting priority -100; }
        add rule ip mesh in iif eth0 tcp dport 80 redirect to :4143
        add rule ip mesh in iif eth0 udp dport 80 redirect to :4143'";
    shell(&server, mesh).await?;
    // The proxy's sockets are in no pod, so a client's firewall concerns only what the client itself sends.
    let only_services = "nft 'add table ip own; add chain ip own out { type filter hook output priority 0; }
        add rule ip own out ip daddr 10.42.0.0/16 drop'";
    shell(&client, only_services).await?;
    let proxy = proxy_of(&network);
    expose(&proxy, &server).await?;

    ensure_both(greetings_to_host().await?, "sidecar", HOST)?;
    ensure_both(greetings_to_pod(&client).await?, "sidecar", client.address)?;
    let node = network.node_address().v4;
    ensure_both(greetings_to_pod(&server).await?, "sidecar", node)?;
    // The Ingress and the relay dial in these two ways.
    let backend = (server.address, 80).into();
    let seen = greeting(&mut network.connect(backend).await?).await?;
    ensure!(seen == format!("sidecar {node}"), "{seen}");
    let far = Ipv4Addr::new(10, 42, 9, 9);
    let seen = greeting(&mut network.connect_for(far.into(), backend).await?).await?;
    ensure!(seen == format!("sidecar {far}"), "{seen}");
    network.destroy().await?;
    Ok(())
}

pub async fn a_pod_with_a_vpn_as_its_default_route_answers_node_ports() -> Result<()> {
    let (dir, network) = start().await?;
    // The node namespace inherits this setting from a host that has a VPN of its own.
    let inherit = || {
        let set = |name| std::fs::write(format!("/proc/sys/net/ipv4/conf/{name}/src_valid_mark"), "1");
        set("all").and(set("default"))
    };
    network.node().run(inherit).await??;
    drop(network);
    let network = PodNetwork::start(config(dir.path())).await?;
    give_host_an_address(&network).await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    server.serve_tcp(80, "server").await?;
    greet_udp(server.udp(80).await?, "server");
    let proxy = proxy_of(&network);
    expose(&proxy, &server).await?;

    // A route that bans one client is not evaded.
    shell(&server, &format!("ip route add blackhole {HOST}")).await?;
    let source = proxy::Dialer::source(&*network, HOST.into(), server.address.into());
    ensure!(source == Some(HOST.into()), "{source:?}");

    let vpn = "ip link add vpn up type veth peer name far; ip link set far up
        ip route add 10.42.0.0/15 via 169.254.1.1; ip route replace default dev vpn";
    shell(&server, &format!("ip route del {HOST}; {vpn}")).await?;
    ensure_both(greetings_to_host().await?, "server", network.node_address().v4)?;
    ensure_both(greetings_to_pod(&client).await?, "server", client.address)?;

    // Some VPN clients route the replies of the pod's address past the tunnel.
    let own = server.address;
    let replies = format!("ip route add default via 169.254.1.1 table 200; ip rule add from {own} table 200");
    shell(&server, &replies).await?;
    ensure_both(greetings_to_host().await?, "server", HOST)?;
    network.destroy().await?;
    Ok(())
}

pub async fn a_pods_own_changes_outlast_a_restart_and_a_new_mtu() -> Result<()> {
    const STATE: &str =
        "ip -4 route; ip -4 rule; ip -4 -oneline address; ip -oneline link | cut -d ' ' -f 2,5
        cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
    let (dir, network) = start().await?;
    let all = pods(&network, ["new", "plain"]).await?;
    let [new, plain] = &all;
    let changes =
        "ip link set eth0 down; ip link set eth0 name wan mtu 1300 up; ip route add blackhole default
        echo 1024 >/proc/sys/net/ipv4/ip_unprivileged_port_start";
    shell(new, changes).await?;
    let before = shell(new, STATE).await?;
    drop(network);

    let network = PodNetwork::start(config(dir.path())).await?;
    for (uid, pod) in ["new", "plain"].into_iter().zip(&all) {
        let netns = pod.namespace.as_fd().try_clone_to_owned()?;
        network.attach(uid, netns).await?;
    }
    give_host_an_address(&network).await?;
    let socket = std::net::UdpSocket::bind((HOST, 0))?;
    network.open_tunnel(socket, [7; 32], Ipv4Addr::LOCALHOST).await?;
    let after = shell(new, STATE).await?;
    ensure!(after == before, "{before} became {after}");
    let link = shell(plain, "ip link show eth0").await?;
    ensure!(
        !link.contains("mtu 1500 "),
        "the tunnel's MTU was not applied: {link}"
    );
    network.destroy().await?;
    Ok(())
}
