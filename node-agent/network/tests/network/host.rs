//! Cluster access for the host's own processes. The test process is one of them.

use skiff_pod_network::{DualRange, Peer};

use super::*;

pub fn root_config(dir: &Path) -> Config {
    Config {
        rootless: false,
        ..config(dir)
    }
}

async fn ask(to: impl Into<SocketAddr>) -> Result<String> {
    greeting(&mut timeout(SOON, TcpStream::connect(to.into())).await??).await
}

pub fn ip(arguments: &str) -> Result<String> {
    let output = std::process::Command::new("ip")
        .args(arguments.split(' '))
        .output()?;
    ensure!(output.status.success(), "ip {arguments}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns all of the host's addresses and routes.
fn state() -> Result<[String; 2]> {
    Ok([ip("-oneline address")?, ip("route show table all")?])
}

pub async fn as_root_processes_of_the_host_reach_pods_and_services() -> Result<()> {
    let before = state()?;
    for egress in [EgressMode::Masquerade, EgressMode::Sockets] {
        let dir = tempfile::tempdir()?;
        let config = Config {
            egress: Some(egress),
            ..root_config(dir.path())
        };
        let network = PodNetwork::start(config.clone()).await?;
        let [one, two] = pods(&network, ["one", "two"]).await?;
        one.serve_tcp(80, "one").await?;
        echo_udp(two.udp(53).await?, "two");
        let own = "one 10.42.3.0";
        ensure!(ask((one.address, 80)).await? == own, "{egress}");

        let proxy = proxy_of(&network);
        proxy.set(web(&[(one.address, 80).into()])).await?;
        let names = [(two.address, 53).into()];
        proxy
            .set(service("default/names", "10.43.0.53", Protocol::Udp, 53, &names))
            .await?;
        ensure!(ask(WEB).await? == own, "{egress}");
        let client = UdpSocket::bind("0.0.0.0:0").await?;
        let answer = ask_udp(&client, "10.43.0.53:53".parse()?, "hello").await?;
        ensure!(answer == "two hello", "{egress}: {answer}");
        // A Service with session affinity goes through the proxy, because the kernel cannot translate it.
        let mut sticky = web(&[(one.address, 80).into()]);
        sticky.affinity = Some(SOON);
        proxy.set(sticky).await?;
        ensure!(ask(WEB).await? == own, "{egress}");

        // Its pods can't shut it out.
        let closed = skiff_pod_network::policy::PodRules {
            ingress: Some(Vec::new()),
            egress: None,
        };
        network
            .set_rules([(one.address.into(), closed.into())].into())
            .await?;
        for to in [(one.address, 80).into(), WEB] {
            ensure!(ask(to).await? == own, "{egress}: {to}");
        }

        // Open connections outlive the agent, and another network with the same ranges takes nothing away.
        let mut open = timeout(SOON, TcpStream::connect((one.address, 80))).await??;
        greeting(&mut open).await?;
        drop((proxy, network));
        let network = PodNetwork::start(config).await?;
        let other_dir = tempfile::tempdir()?;
        let other = PodNetwork::start(root_config(other_dir.path())).await?;
        open.write_all(b"x").await?;
        ensure!(timeout(SOON, open.read_u8()).await?? == b'x', "{egress}");
        ensure!(ask((one.address, 80)).await? == own, "{egress}");
        other.destroy().await?;
        ensure!(ask((one.address, 80)).await? == own, "{egress}");
        network.destroy().await?;
        ensure!(
            state()? == before,
            "{egress}: {:?} instead of {before:?}",
            state()?
        );
    }
    Ok(())
}

/// Two nodes on one host, with a real wire's MTU and a tunnel between them.
pub async fn two_nodes(config: fn(&Path) -> Config) -> Result<([TempDir; 2], Vec<Arc<PodNetwork>>)> {
    ip("link set lo mtu 1500 up")?;
    ip("address add 192.0.2.1/32 dev lo")?;
    let dirs = [tempfile::tempdir()?, tempfile::tempdir()?];
    let ranges: [DualRange; 2] = ["10.42.3.0/24".parse()?, "10.42.4.0/24".parse()?];
    let mut nodes = Vec::new();
    let mut peers = Vec::new();
    for (number, range) in (1..).zip(ranges) {
        let network = PodNetwork::start(Config {
            pod_cidr: range,
            ..config(dirs[nodes.len()].path())
        })
        .await?;
        let socket = std::net::UdpSocket::bind((HOST, 0))?;
        socket.set_nonblocking(true)?;
        let secret = [number; 32];
        peers.push(Peer {
            name: format!("node-{number}"),
            key: skiff_pod_network::public_key(secret),
            endpoint: socket.local_addr()?,
            range,
        });
        network.open_tunnel(socket, secret, HOST).await?;
        nodes.push(network);
    }
    nodes[0].set_peers(&peers[1..]).await?;
    nodes[1].set_peers(&peers[..1]).await?;
    Ok((dirs, nodes))
}

/// The first one has the host's routes, and the tunnel leads to the other.
pub async fn as_root_processes_of_the_host_reach_pods_of_other_nodes() -> Result<()> {
    let (_dirs, nodes) = two_nodes(root_config).await?;
    let far = pod(&nodes[1], "far").await?;
    far.serve_tcp(80, "far").await?;
    let mut stream = timeout(SOON, TcpStream::connect((far.address, 80))).await??;
    ensure!(greeting(&mut stream).await? == "far 10.42.3.0");
    stream.write_all(&[7; 100_000]).await?;
    timeout(SOON, stream.read_exact(&mut vec![0; 100_000])).await??;
    for network in nodes {
        network.destroy().await?;
    }
    Ok(())
}

/// Also by the next agent, which has not heard from the API.
pub async fn as_root_an_added_range_is_routed_until_it_is_removed() -> Result<()> {
    let added: DualRange = "10.50.0.0/16".parse()?;
    for egress in [EgressMode::Masquerade, EgressMode::Sockets] {
        let dir = tempfile::tempdir()?;
        let config = Config {
            egress: Some(egress),
            pod_cidr: "10.50.3.0/26".parse()?,
            ..root_config(dir.path())
        };
        let network = PodNetwork::start(config.clone()).await?;
        network.set_added_ranges(vec![added]).await?;
        let one = pod(&network, "one").await?;
        one.serve_tcp(80, "one").await?;
        ensure!(ask((one.address, 80)).await? == "one 10.50.3.0", "{egress}");
        drop(network);
        let network = PodNetwork::start(config).await?;
        ensure!(network.added_ranges() == [added], "{egress}");
        let nowhere = timeout(SOON, network.connect("10.50.9.9:80".parse()?)).await?;
        let kind = nowhere.err().map(|error| error.kind());
        ensure!(
            kind == Some(std::io::ErrorKind::HostUnreachable),
            "{egress}: {kind:?}"
        );
        network.set_added_ranges(Vec::new()).await?;
        ensure!(!ip("route")?.contains("10.50.0.0/16"), "{egress}");
        network.destroy().await?;
    }
    Ok(())
}

pub async fn as_root_a_route_that_the_host_has_is_left_alone() -> Result<()> {
    ip("link add lan type veth peer name far")?;
    ip("link set far up")?;
    ip("link set lan up")?;
    ip("address add 10.43.7.1/24 dev lan")?;
    // A network that one of the ranges is in.
    ip("route add 10.0.0.0/8 via 10.43.7.2")?;
    let dir = tempfile::tempdir()?;
    let network = PodNetwork::start(root_config(dir.path())).await?;
    for address in ["10.42.3.2", "10.43.0.10"] {
        let route = ip(&format!("route get {address}"))?;
        ensure!(route.contains("dev lan"), "{route}");
    }
    network.destroy().await?;
    Ok(())
}

pub const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);

/// A machine on the host's interface `lan`, whose own is `far`, with the host as its router.
pub async fn neighbour() -> Result<Arc<Namespace>> {
    let neighbour = Namespace::create("neighbour")?;
    ip("link set lo up")?;
    ip("link add lan type veth peer name far")?;
    ip("link set lan up")?;
    ip("address add 192.0.2.1/24 dev lan")?;
    let thread = neighbour
        .run(|| rustix::thread::gettid().as_raw_nonzero())
        .await?;
    ip(&format!("link set far netns {thread}"))?;
    let joined = neighbour.run(|| -> Result<()> {
        ip("link set far up")?;
        ip("address add 192.0.2.7/24 dev far")?;
        ip("route add default via 192.0.2.1")?;
        Ok(())
    });
    joined.await??;
    Ok(neighbour)
}

pub async fn as_root_nobody_else_comes_in_or_out_by_the_way_of_the_host() -> Result<()> {
    let neighbour = neighbour().await?;
    std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    greet(TcpListener::bind("0.0.0.0:80").await?, "host");
    let from_neighbour = |to: Ipv4Addr| neighbour.tcp_connect((to, 80).into(), None);
    greeting(&mut timeout(SOON, from_neighbour(HOST)).await??).await?;
    for egress in [EgressMode::Masquerade, EgressMode::Sockets] {
        let dir = tempfile::tempdir()?;
        let network = PodNetwork::start(Config {
            egress: Some(egress),
            ..root_config(dir.path())
        })
        .await?;
        let one = pod(&network, "one").await?;
        one.serve_tcp(80, "one").await?;
        ask((one.address, 80)).await?;
        greeting(&mut one.connect((HOST, 80).into()).await?).await?;
        let (inwards, outwards) = tokio::join!(
            timeout(Duration::from_millis(300), from_neighbour(one.address)),
            timeout(Duration::from_millis(300), one.connect("10.42.3.0:80".parse()?)),
        );
        ensure!(!matches!(inwards, Ok(Ok(_))), "{egress}: a pod from outside");
        ensure!(!matches!(outwards, Ok(Ok(_))), "{egress}: the host from a pod");
        network.destroy().await?;
    }
    Ok(())
}
