//! Egress from the node.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::{
    names::{name_server, question},
    *,
};

pub async fn outbound_tcp_and_udp_leave_through_sockets_of_the_host() -> Result<()> {
    let (_dir, network) = start().await?;
    give_host_an_address(&network).await?;
    outbound_works(&network).await?;
    network.destroy().await?;
    Ok(())
}

pub async fn outbound_datagrams_of_one_socket_keep_one_port() -> Result<()> {
    let (_dir, network) = start().await?;
    give_host_an_address(&network).await?;
    let one = pod(&network, "one").await?;
    let bind = || UdpSocket::bind((HOST, 0));
    let servers = [bind().await?, bind().await?, bind().await?];
    let stranger = bind().await?;
    let mut outside = Vec::new();
    for client in [one.udp(0).await?, one.udp(0).await?] {
        let mut seen = std::collections::BTreeSet::new();
        // In the second round, the flows to all servers exist side by side.
        for server in servers.iter().chain(&servers) {
            client.send_to(b"?", server.local_addr()?).await?;
            let (_, from) = timeout(SOON, server.recv_from(&mut [0; 8])).await??;
            seen.insert(from);
            stranger.send_to(b"stranger", from).await?;
            server.send_to(b"server", from).await?;
            let mut answer = [0; 8];
            let (length, sender) = timeout(SOON, client.recv_from(&mut answer)).await??;
            ensure!(
                &answer[..length] == b"server" && sender == server.local_addr()?,
                "{answer:?} from {sender}"
            );
        }
        ensure!(seen.len() == 1, "{seen:?}");
        outside.push(seen);
    }
    ensure!(outside[0] != outside[1], "two sockets share {:?}", outside[0]);
    network.destroy().await?;
    Ok(())
}

pub async fn outbound_works(network: &PodNetwork) -> Result<()> {
    let one = pod(network, "one").await?;
    let listener = TcpListener::bind((HOST, 0)).await?;
    let to = listener.local_addr()?;
    greet(listener, "world");
    let mut stream = one.connect(to).await?;
    let seen = greeting(&mut stream).await?;
    let from = match network.egress_status().borrow().mode {
        EgressMode::Masquerade => "world 169.254.",
        EgressMode::Sockets => "world 192.0.2.1",
        EgressMode::Pasta => "world ",
    };
    ensure!(seen.starts_with(from), "{seen}");
    stream.write_all(b"echo").await?;
    let mut echo = [0; 4];
    timeout(SOON, stream.read_exact(&mut echo)).await??;
    ensure!(echo == *b"echo", "{echo:?}");
    // pasta of 2023 forwards neither the server's end of file after the client's half-close, nor the refusal
    // of a closed port.
    let is_exact = network.egress_status().borrow().mode != EgressMode::Pasta;
    if is_exact {
        stream.shutdown().await?;
        ensure!(timeout(SOON, stream.read(&mut echo)).await?? == 0);
    }

    let socket = UdpSocket::bind((HOST, 0)).await?;
    let to = socket.local_addr()?;
    echo_udp(socket, "world");
    let client = one.udp(0).await?;
    let second = one.udp(0).await?;
    for round in 0..5 {
        let text = format!("datagram {round}");
        for socket in [&client, &second] {
            let answer = ask_udp(socket, to, &text).await.context("UDP")?;
            ensure!(answer == format!("world {text}"));
        }
    }
    if !is_exact {
        return Ok(());
    }
    let refused = one
        .connect((HOST, 1).into())
        .await
        .map(drop)
        .map_err(|error| error.kind());
    ensure!(refused == Err(io::ErrorKind::ConnectionRefused), "{refused:?}");
    Ok(())
}

/// Asks for an echo of so many bytes.
async fn ping(pod: &Pod, to: Ipv4Addr, bytes: usize) -> Result<()> {
    let made = pod.namespace.run(move || -> io::Result<_> {
        let kind = socket2::Type::DGRAM.nonblocking();
        let socket = socket2::Socket::new(socket2::Domain::IPV4, kind, Some(socket2::Protocol::ICMPV4))?;
        socket.connect(&SocketAddr::from((to, 0)).into())?;
        Ok(std::net::UdpSocket::from(socket))
    });
    let socket = UdpSocket::from_std(made.await??)?;
    // Identifier and checksum are the kernel's.
    let mut request = vec![8, 0, 0, 0, 0, 0, 0, 7];
    request.extend((0..bytes).map(|number| number as u8));
    socket.send(&request).await?;
    let mut answer = vec![0; 65_536];
    let length = timeout(Duration::from_secs(2), socket.recv(&mut answer)).await??;
    ensure!(
        answer[0] == 0 && answer[6..length] == request[6..],
        "{length} bytes came back for {}",
        request.len()
    );
    Ok(())
}

pub async fn echo_requests_are_answered_by_the_far_side_and_nobody_else() -> Result<()> {
    let (_dir, network) = start().await?;
    give_host_an_address(&network).await?;
    std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 0")?;
    let one = pod(&network, "one").await?;
    // The second and third requests are fragmented on the way to the node, and their replies on the way back.
    for bytes in [56, 4000, 65_000] {
        ping(&one, HOST, bytes)
            .await
            .with_context(|| format!("{bytes} bytes"))?;
    }
    ping(&one, skiff_pod_network::GATEWAY, 56)
        .await
        .context("the gateway")?;
    let nobody = Ipv4Addr::new(198, 51, 100, 7);
    ensure!(ping(&one, nobody, 56).await.is_err(), "an answer of nobody");
    // A flood from one pod, each with a flow of its own, leaves room for others.
    let flood = one.namespace.run(|| -> Result<()> {
        for _ in 0..300 {
            let kind = socket2::Type::DGRAM;
            let socket = socket2::Socket::new(socket2::Domain::IPV4, kind, Some(socket2::Protocol::ICMPV4))?;
            socket.set_read_timeout(Some(Duration::from_millis(100)))?;
            socket.connect(&SocketAddr::from((HOST, 0)).into())?;
            socket.send(&[8, 0, 0, 0, 0, 0, 0, 1])?;
            // Requests are sent one at a time, because those that overflow a buffer are dropped.
            if (&socket).read(&mut [0; 64]).is_err() {
                return Ok(());
            }
        }
        anyhow::bail!("no limit")
    });
    flood.await??;
    ping(&pod(&network, "two").await?, HOST, 56)
        .await
        .context("another pod")?;
    network.destroy().await?;
    Ok(())
}

pub async fn a_flood_of_outbound_datagrams_from_one_pod_leaves_room_for_others() -> Result<()> {
    // Each flow has two sockets of ours, and many users begin with 1024.
    skiff_sys::process::raise_fd_limit()?;
    let (_dir, network) = start().await?;
    give_host_an_address(&network).await?;
    let [flooder, other] = pods(&network, ["flooder", "other"]).await?;
    let server = UdpSocket::bind((HOST, 0)).await?;
    let to = server.local_addr()?;
    echo_udp(server, "world");
    // Each socket is a flow, until the pod reaches its limit.
    let mut sockets = Vec::new();
    loop {
        ensure!(sockets.len() < 3000, "no limit");
        let socket = flooder.udp(0).await?;
        socket.send_to(b"flood", to).await?;
        let mut answer = [0; 64];
        let wait = Duration::from_millis(if sockets.len() < 1000 { 5000 } else { 500 });
        if timeout(wait, socket.recv(&mut answer)).await.is_err() {
            break;
        }
        sockets.push(socket);
    }
    ensure!(sockets.len() >= 1000, "{} flows", sockets.len());
    let client = other.udp(0).await?;
    ensure!(ask_udp(&client, to, "hello").await? == "world hello");
    // The pod's existing flows continue.
    ensure!(ask_udp(&sockets[0], to, "again").await? == "world again");
    network.destroy().await?;
    Ok(())
}

const DROPPED: &str = "skiff_held_syns_dropped_total";

/// The value of one of the network's metrics.
fn counter(name: &str) -> Result<u64> {
    let text = skiff_pod_network::metrics().into_text();
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.context("the metric")?.parse()?)
}

pub async fn connections_of_one_pod_that_nobody_takes_leave_room_for_others() -> Result<()> {
    const MOST: usize = 200;
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, 8 * MOST as u64, hard)?;
    let (_dir, network) = start().await?;
    give_host_an_address(&network).await?;
    let [flooder, other] = pods(&network, ["flooder", "other"]).await?;
    let listener = TcpListener::bind((HOST, 0)).await?;
    let world = listener.local_addr()?;
    greet(listener, "world");

    // Established connections: more than its share are refused.
    let mut open = Vec::new();
    while let Ok(stream) = flooder.connect(world).await {
        open.push(stream);
        ensure!(open.len() <= MOST, "no limit");
    }
    ensure!(open.len() == MOST && counter("skiff_egress_connections_shed_total")? == 1);
    greeting(&mut other.connect(world).await?).await?;
    drop(open);
    let is_served = async || while flooder.connect(world).await.is_err() {};
    timeout(SOON, is_served()).await?;

    // SYNs to a silent destination: more than its share are dropped.
    let (_full, silent) = hold::silent_listener(&network.host(), HOST.into()).await?;
    let waiting = hold::start_connects(&flooder.namespace, silent, 2 * MOST).await?;
    while counter(DROPPED)? == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    greeting(&mut other.connect(world).await?).await?;
    ensure!(other.asked_again().await? == 0, "another pod had to wait");
    ensure!(
        waiting.iter().all(|socket| socket.peer_addr().is_err()),
        "connected to nobody"
    );
    // When the pod abandons its connections, it may open others long before the outbound connects would have
    // timed out.
    drop(waiting);
    timeout(SOON, is_served()).await?;
    network.destroy().await?;
    Ok(())
}

pub async fn pods_are_kept_from_the_hosts_loopback_and_that_of_others() -> Result<()> {
    let (_dir, network) = start().await?;
    loopback_up(&network.host()).await?;
    let one = pod(&network, "one").await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    greet(listener, "secret");
    for address in [
        Ipv4Addr::LOCALHOST,
        Ipv4Addr::UNSPECIFIED,
        skiff_pod_network::GATEWAY,
        network.node_address().v4,
    ] {
        let outcome = one.connect((address, port).into()).await;
        ensure!(outcome.is_err(), "{address}");
    }
    // Another pod's loopback listener is reached neither by that pod's address nor through a service.
    let two = pod(&network, "two").await?;
    loopback_up(&two.namespace).await?;
    let own = two
        .namespace
        .tcp_listener((Ipv4Addr::LOCALHOST, 8080).into())
        .await?;
    greet(TcpListener::from_std(own)?, "private");
    let proxy = proxy_of(&network);
    let to: SocketAddr = "10.43.0.10:80".parse()?;
    let backend = [SocketAddr::from((two.address, 8080))];
    proxy
        .set(service("default/two", "10.43.0.10", Protocol::Tcp, 80, &backend))
        .await?;
    ensure!(
        one.connect(backend[0]).await.is_err(),
        "the loopback of another pod"
    );
    let reached = async { greeting(&mut one.connect(to).await?).await };
    ensure!(
        reached.await.is_err(),
        "the loopback of another pod, by a service"
    );
    // An unassigned cluster address does not leave the node either.
    let before = one.asked_again().await?;
    for address in ["10.42.3.200:80", "10.42.77.1:80", "10.43.9.9:80"] {
        let error = one.connect(address.parse()?).await.unwrap_err();
        println!("{address}: {error}");
    }
    ensure!(one.asked_again().await? == before, "not refused at once");
    network.destroy().await?;
    Ok(())
}

pub async fn as_root_the_kernel_masquerades_and_leaves_the_host_as_it_was() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let state = || -> Result<(String, usize)> {
        let forwarding = std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward")?;
        let interfaces = std::fs::read_to_string("/proc/thread-self/net/dev")?
            .lines()
            .count();
        Ok((forwarding, interfaces))
    };
    std::fs::write("/proc/sys/net/ipv4/ip_forward", "0")?;
    let (forwarding, interfaces) = state()?;
    let network = PodNetwork::start(Config {
        rootless: false,
        ..config(dir.path())
    })
    .await?;
    ensure!(
        state()? == ("1\n".to_owned(), interfaces + 1),
        "one interface, and forwarding"
    );
    give_host_an_address(&network).await?;
    outbound_works(&network).await?;
    drop(network);
    // The next agent takes over, and still knows the original setting.
    let network = PodNetwork::start(Config {
        rootless: false,
        ..config(dir.path())
    })
    .await?;
    ensure!(state()?.1 == interfaces + 1);
    outbound_works(&network).await?;
    // A second network on the same host comes and the first one goes: forwarding stays until both are gone.
    let other_dir = tempfile::tempdir()?;
    let other = PodNetwork::start(Config {
        rootless: false,
        ..config(other_dir.path())
    })
    .await?;
    network.destroy().await?;
    ensure!(state()? == ("1\n".to_owned(), interfaces + 1));
    outbound_works(&other).await?;
    other.destroy().await?;
    ensure!(state()? == (forwarding, interfaces));
    let tables = std::process::Command::new("nft")
        .args(["list", "tables"])
        .output()?;
    ensure!(tables.status.success() && !String::from_utf8_lossy(&tables.stdout).contains("skiff"));
    Ok(())
}

/// The pasta that this process has started.
fn pasta() -> Result<rustix::process::Pid> {
    let children = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
        let parent: u32 = rest.split_whitespace().nth(1)?.parse().ok()?;
        let is_it = (name.starts_with("pasta") || name.starts_with("passt")) && parent == std::process::id();
        is_it.then(|| entry.file_name().to_str()?.parse().ok())?
    });
    let mut children = children.filter_map(rustix::process::Pid::from_raw);
    children.next().context("pasta runs")
}

pub async fn pasta_carries_what_leaves_and_is_started_again() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // pasta needs a route to the world.
    let script = "ip link set lo up && ip link add world type veth peer name far && ip link set far up && ip link set world up \
        && ip address add 192.0.2.1/24 dev world && ip route add default via 192.0.2.254";
    let made = std::process::Command::new("sh").args(["-c", script]).status()?;
    ensure!(made.success(), "an interface of the host");
    let config = Config {
        egress: Some(EgressMode::Pasta),
        ..config(dir.path())
    };
    let network = PodNetwork::start(config.clone()).await?;
    ensure!(network.egress_status().borrow().mode == EgressMode::Pasta);
    outbound_works(&network).await?;
    // A pod can query an external DNS server.
    let one = pod(&network, "one").await?;
    name_server(UdpSocket::bind((HOST, 53)).await?);
    let client = one.udp(0).await?;
    client.connect((HOST, 53)).await?;
    client.send(&question(1, &["example", "org"])).await?;
    let mut answer = [0; 512];
    let length = timeout(SOON, client.recv(&mut answer)).await.context("DNS")??;
    ensure!(answer[..length].ends_with(&[192, 0, 2, 7]));
    // The host's loopback must stay unreachable.
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    greet(listener, "host");
    for address in [[127, 0, 0, 1], [169, 254, 1, 1]] {
        let reached = timeout(
            Duration::from_secs(1),
            one.namespace.tcp_connect((address, port).into(), None),
        );
        ensure!(
            !matches!(reached.await, Ok(Ok(_))),
            "{address:?} leads to the host"
        );
    }

    let first = pasta()?;
    rustix::process::kill_process(first, rustix::process::Signal::KILL)?;
    let end = Instant::now() + SOON;
    while let Err(error) = outbound_works(&network).await {
        ensure!(Instant::now() < end, "not started again: {error:#}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ensure!(pasta()? != first);
    drop(network);
    // Another egress mode starts on top of pasta's leftovers.
    let network = PodNetwork::start(Config {
        egress: None,
        ..config
    })
    .await?;
    ensure!(network.egress_status().borrow().mode == EgressMode::Sockets);
    outbound_works(&network).await?;
    network.destroy().await?;
    ensure!(pasta().is_err(), "pasta outlives its network");
    Ok(())
}
