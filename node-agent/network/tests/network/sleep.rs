//! Services that may sleep: held SYNs, and the activity of the kernel path.

use proxy::{
    hold::{Gate, Next, Settings, Via},
    succession::{self, Phase},
};

use super::{
    hold::{both, isolated, silent_listener, start_connects, start_dual},
    *,
};

fn gate(proxy: &Proxy, excluded: &[Ipv4Addr]) -> Arc<Gate> {
    let gate = proxy.gate("default/web");
    let excluded = excluded.iter().map(|ip| IpAddr::V4(*ip).into()).collect();
    gate.configure(Some(Settings {
        timeout: SOON,
        excluded,
    }));
    gate
}

async fn idle(proxy: &Proxy) -> Option<Duration> {
    proxy.idle_times(&[proxy.gate("default/web")]).await[0]
}

/// Waits for an idle time that the kernel's ticks cannot blur.
async fn rested(proxy: &Proxy) -> Result<()> {
    let resting = async {
        while idle(proxy).await < Some(Duration::from_millis(100)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, resting).await.context("never idle")
}

async fn ends_now(proxy: &Proxy, stream: TcpStream) -> Result<()> {
    let closed = Instant::now();
    drop(stream);
    rested(proxy).await?;
    ensure!(idle(proxy).await <= Some(closed.elapsed()), "the end was missed");
    Ok(())
}

pub async fn a_syn_is_held_until_a_backend_listens() -> Result<()> {
    let (_dir, network) = start_dual(EgressMode::Sockets).await?;
    let [client, server] = pods(&network, ["client", "server"]).await?;
    let proxy = proxy_of(&network);
    let _gate = gate(&proxy, &[]);
    // With its endpoint known from the start, the kernel sends the first SYN to the closed port.
    let cases = [
        (0, false, None),
        (0, true, None),
        (0, false, Some(SOON)),
        (1, false, None),
    ];
    for (port, (family, is_known, affinity)) in (80..).zip(cases) {
        let address = ["10.43.0.10", "fd00:43::7"][family];
        let backend = [SocketAddr::new(both(&server)[family], port)];
        let set = |backends| {
            proxy.set(Service {
                affinity,
                ..service("default/web", address, Protocol::Tcp, port, backends)
            })
        };
        set(&backend[..usize::from(is_known)]).await?;
        let wake = async {
            let demand = timeout(SOON, proxy.next_demand()).await?;
            let from = SocketAddr::new(both(&client)[family], 0);
            ensure!(demand.client == Some(from) && idle(&proxy).await.is_none());
            set(&backend).await?;
            greet(
                TcpListener::from_std(server.namespace.tcp_listener(backend[0]).await?)?,
                "server",
            );
            Ok(demand)
        };
        let to = SocketAddr::new(address.parse()?, port);
        let ask = async || greeting(&mut client.connect(to).await?).await;
        let (one, other, _demand) = tokio::try_join!(ask(), ask(), wake)?;
        ensure!(
            one == format!("server {}", both(&client)[family]) && one == other,
            "{one}"
        );
    }
    ensure!(client.asked_again().await? == 0, "waited for a retransmission");
    network.destroy().await?;
    Ok(())
}

pub async fn a_draining_agent_can_pass_a_request_on() -> Result<()> {
    let (_dir, network) = start_dual(EgressMode::Sockets).await?;
    let proxy = proxy_of(&network);
    let mut request = gate(&proxy, &[]).enter(80, HOST.into(), Via::OwnRoute);
    proxy.retire()?;
    let _successor: Vec<_> = succession::sockets::offered()?.collect();
    succession::enter(Phase::Draining);
    ensure!(matches!(
        timeout(SOON, request.wait(false)).await??,
        Next::Successor(_)
    ));
    network.destroy().await?;
    Ok(())
}

pub async fn translated_connections_count_unless_excluded_or_denied() -> Result<()> {
    let (dir, network) = start_dual(EgressMode::Sockets).await?;
    let [client, monitor, denied, server] = pods(&network, ["client", "monitor", "denied", "server"]).await?;
    server.serve_tcp(80, "server").await?;
    let proxy = proxy_of(&network);
    for excluded in [client.address, monitor.address] {
        let _gate = gate(&proxy, &[excluded]);
        let service = web(&[(server.address, 80).into()]);
        proxy.set(service).await?;
    }
    let since = Instant::now();
    network.set_rules(isolated(&denied, false)).await?;
    ensure!(denied.connect(WEB).await.is_err());
    greeting(&mut monitor.connect(WEB).await?).await?;
    let _scraping = monitor.connect(WEB).await?;
    ensure!(Some(since.elapsed()) <= idle(&proxy).await);

    // Neither short connection is open when the idle time is queried.
    for is_reset in [false, true] {
        rested(&proxy).await?;
        let mut short = client.connect(WEB).await?;
        greeting(&mut short).await?;
        if is_reset {
            proxy::relay::abort(&short);
        }
        ends_now(&proxy, short).await?;
    }

    let mut long = client.connect(WEB).await?;
    greeting(&mut long).await?;
    ensure!(idle(&proxy).await.is_none());
    translated::end_agent(proxy, network).await?;
    let network = PodNetwork::start(dual::dual(dir.path())).await?;
    let proxy = proxy_of(&network);
    let _gate = gate(&proxy, &[monitor.address]);
    proxy.set(web(&[])).await?;
    network.translation().context("no translation")?.complete().await;
    ensure!(idle(&proxy).await.is_none(), "after a restart and the withdrawal");
    long.write_u8(7).await?;
    ensure!(timeout(SOON, long.read_u8()).await?? == 7);
    ends_now(&proxy, long).await?;

    let (_full, silent) = silent_listener(&server.namespace, server.address.into()).await?;
    proxy.set(web(&[silent])).await?;
    let _connecting = start_connects(&client.namespace, WEB, 1).await?;
    proxy.set(web(&[])).await?;
    ensure!(idle(&proxy).await.is_none(), "with an unanswered SYN");

    let rules = async || {
        let list = || {
            std::process::Command::new("nft")
                .args(["list", "ruleset"])
                .output()
        };
        anyhow::Ok(String::from_utf8(network.node().run(list).await??.stdout)?)
    };
    let chains = async || anyhow::Ok(rules().await?.matches("chain ends-").count());
    proxy
        .set(Service {
            name: "default/web:second".into(),
            addresses: vec![[10, 43, 0, 11].into()],
            ..web(&[])
        })
        .await?;
    ensure!(chains().await? == 2, "{}", rules().await?);
    proxy.remove("default/web").await;
    ensure!(chains().await? == 1);
    proxy.remove("default/web:second").await;
    ensure!(!rules().await?.contains("skiff-activity"));
    network.destroy().await?;
    Ok(())
}
