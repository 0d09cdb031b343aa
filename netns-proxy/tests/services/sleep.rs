//! Services that hold their clients, and tell how long they have been idle.

use skiff_netns_proxy::{
    Predial,
    hold::{Demand, Gate, HoldError, Next, Settings, Via, WakeReply},
    relay::abort,
    succession::{self, Phase, sockets},
};

use super::*;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 42, 0, 9));

struct Sleeper {
    proxy: Proxy,
    gate: Arc<Gate>,
    to: SocketAddr,
}

fn settings(timeout: Duration) -> Option<Settings> {
    Some(Settings {
        timeout,
        excluded: Vec::new(),
    })
}

async fn until(condition: impl AsyncFn() -> bool) -> Result<()> {
    let deadline = Instant::now() + SOON;
    while !condition().await {
        ensure!(Instant::now() < deadline, "the condition was not met");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

impl Sleeper {
    async fn new(proxy: Proxy) -> Result<Self> {
        let gate = proxy.gate("default/web");
        let to = service_address();
        gate.configure(settings(SOON * 6));
        let sleeper = Self { proxy, gate, to };
        sleeper.set(&[]).await?;
        Ok(sleeper)
    }

    async fn set(&self, backends: &[SocketAddr]) -> Result<()> {
        Ok(self
            .proxy
            .set(service(self.to, Protocol::Tcp, ready(backends)))
            .await?)
    }

    async fn demand(&self) -> Result<Demand> {
        Ok(timeout(SOON, self.proxy.next_demand()).await?)
    }

    async fn idle(&self) -> Option<Duration> {
        self.proxy.idle_times(std::slice::from_ref(&self.gate)).await[0]
    }

    async fn has_metric(&self, text: &str) -> bool {
        self.proxy.metrics().await.into_text().contains(text)
    }

    async fn holds(&self, count: usize) -> Result<()> {
        let line = format!("skiff_service_connections_held{{service=\"default/web\"}} {count}\n");
        until(async || self.has_metric(&line).await).await
    }

    /// Connects, gives the reply if there is one, and expects a reset.
    async fn resets(&self, decision: Option<WakeReply>) -> Result<()> {
        let to = self.to;
        let client = tokio::spawn(async move { TcpStream::connect(to).await?.read_u8().await });
        if let Some(decision) = decision {
            self.demand().await?.answer(decision);
        }
        let outcome = timeout(SOON, client).await??.map_err(|error| error.kind());
        ensure!(outcome == Err(io::ErrorKind::ConnectionReset), "{outcome:?}");
        Ok(())
    }
}

#[tokio::test]
async fn held_clients_share_a_repeated_demand_and_are_served_even_if_half_closed() -> Result<()> {
    for proxy in [proxy()?, proxy_with(Arc::new(RemoteDialer::default()))?] {
        let web = Sleeper::new(proxy).await?;
        let half_closed = tokio::spawn(ask(web.to));
        let mut silent = TcpStream::connect(web.to).await?;
        web.holds(2).await?;
        let demand = web.demand().await?;
        assert_eq!((&*demand.service, demand.port), ("default/web", HIGH));
        assert!(timeout(Duration::ZERO, web.proxy.next_demand()).await.is_err());
        drop(demand);
        web.demand().await?.answer(WakeReply::Hold);
        web.demand().await?;
        assert_eq!(web.idle().await, None);
        web.set(&[backend(7).await?.0]).await?;
        assert_eq!(
            (half_closed.await??, timeout(SOON, silent.read_u8()).await??),
            (7, 7)
        );
        assert!(web.has_metric("outcome=\"served\"} 2\n").await);
    }
    Ok(())
}

#[tokio::test]
async fn a_backend_that_does_not_listen_yet_is_dialled_again_and_not_ejected() -> Result<()> {
    for proxy in [proxy()?, proxy_with(Arc::new(RemoteDialer::default()))?] {
        let web = Sleeper::new(proxy).await?;
        let late = closed_port().await?;
        let _client = TcpStream::connect(web.to).await?;
        web.holds(1).await?;
        web.set(&[late]).await?;
        until(async || web.proxy.report().await[0].backends[0].connections > 5).await?;
        assert!(!web.proxy.report().await[0].backends[0].failing);
        timeout(SOON, TcpListener::bind(late).await?.accept()).await??;
    }
    Ok(())
}

#[tokio::test]
async fn a_hold_ends_with_a_reply_its_client_or_its_timeout() -> Result<()> {
    let web = Sleeper::new(proxy()?).await?;
    web.resets(Some(WakeReply::Unavailable)).await?;
    let predialer = web.proxy.predialer();
    let to = web.to;
    let pod = tokio::spawn(async move { predialer.cluster_address((CLIENT, 5000).into(), to).await });
    assert_eq!(web.demand().await?.client, Some((CLIENT, 0).into()));
    let client = TcpStream::connect(to).await?;
    web.holds(2).await?;
    pod.abort();
    abort(&client);
    drop(client);
    web.holds(0).await?;
    web.gate.configure(settings(Duration::from_millis(20)));
    web.resets(None).await?;
    assert!(web.has_metric("outcome=\"timeout\"} 1\n").await);
    until(async || web.idle().await.is_some()).await
}

#[tokio::test]
async fn denied_and_excluded_clients_do_not_count() -> Result<()> {
    let (open, _) = backend(1).await?;
    let dialer = Arc::new(RemoteDialer {
        forbidden: Some(closed_port().await?),
    });
    let web = Sleeper::new(proxy_with(dialer.clone())?).await?;
    let since = Instant::now();
    let restricted = Service {
        clients: Some([CLIENT..=CLIENT].into()),
        ..service(web.to, Protocol::Tcp, Vec::new())
    };
    web.proxy.set(restricted).await?;
    web.resets(None).await?;
    let excluded = vec!["127.0.0.0/8".parse()?];
    web.gate.configure(Some(Settings {
        timeout: SOON * 6,
        excluded,
    }));
    web.set(&[]).await?;
    web.resets(None).await?;
    assert!(timeout(Duration::ZERO, web.proxy.next_demand()).await.is_err());
    web.set(&[open]).await?;
    let mut monitor = TcpStream::connect(web.to).await?;
    monitor.read_u8().await?;

    web.gate.configure(settings(SOON * 6));
    for backends in [dialer.forbidden.as_slice(), &[]] {
        web.set(backends).await?;
        web.resets(Some(WakeReply::Denied)).await?;
    }
    assert!(Some(since.elapsed()) <= web.idle().await);
    Ok(())
}

#[tokio::test]
async fn a_connection_counts_from_before_the_settings_until_after_the_withdrawal() -> Result<()> {
    let web = Sleeper::new(proxy()?).await?;
    web.gate.configure(None);
    web.set(&[backend(1).await?.0]).await?;
    let mut client = TcpStream::connect(web.to).await?;
    client.read_u8().await?;
    web.gate.configure(settings(SOON));
    web.set(&[]).await?;
    client.write_u8(5).await?;
    assert_eq!((client.read_u8().await?, web.idle().await), (5, None));
    let closed = Instant::now();
    drop(client);
    until(async || web.idle().await.is_some()).await?;
    assert!(web.idle().await <= Some(closed.elapsed()));
    Ok(())
}

#[tokio::test]
async fn held_clients_are_limited_by_client_service_namespace_and_node() -> Result<()> {
    let proxy = proxy()?;
    let mut held = Vec::new();
    let services = [
        "a/1", "a/1", "a/1", "a/2", "a/2", "a/3", "b/1", "b/2", "c/1", "c/2", "d/1",
    ];
    for (client, service) in (0..).zip(services) {
        let gate = proxy.gate(service);
        let before = held.len();
        gate.configure(settings(SOON));
        let error = loop {
            let mut activity = gate.enter(80, [10, 0, 0, client].into(), Via::OwnRoute);
            match activity.wait(false).await {
                Ok(_) => held.push(activity),
                Err(error) => break error,
            }
        };
        let room = if [2, 5, 10].contains(&client) { 0 } else { 1024 };
        assert_eq!((error, held.len() - before), (HoldError::Full, room), "{client}");
    }
    held.remove(0);
    proxy
        .gate("a/1")
        .enter(80, CLIENT, Via::OwnRoute)
        .wait(false)
        .await?;
    Ok(())
}

/// The phase is global, so the two proxies take turns in it.
#[tokio::test]
async fn a_successor_serves_the_held_clients_and_knows_of_open_ones() -> Result<()> {
    if !alone("sleep::a_successor_serves_the_held_clients_and_knows_of_open_ones")? {
        return Ok(());
    }
    let file = rustix::fs::memfd_create("locks", rustix::fs::MemfdFlags::CLOEXEC)?;
    let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
    let old = Sleeper::new(proxy()?).await?;
    old.proxy.set_lock_file(path.clone().into());
    let open = old.proxy.gate("default/db").enter(80, CLIENT, Via::OwnRoute);
    let predialer = old.proxy.predialer();
    let to = old.to;
    let accepted = tokio::spawn(ask(to));
    let pod = tokio::spawn(async move { predialer.cluster_address((CLIENT, 5000).into(), to).await });
    let mut request = old.gate.enter(HIGH, CLIENT, Via::OwnRoute);
    request.wait(false).await?;
    old.holds(3).await?;

    old.proxy.retire()?;
    let mut handover = Handover::default();
    handover.inherit(sockets::offered()?.collect::<io::Result<_>>()?);
    succession::enter(Phase::Draining);
    let Next::Successor(socket) = request.wait(false).await? else {
        panic!("not handed over")
    };
    assert!(matches!(pod.await?, Predial::Proceed(None)));
    old.holds(0).await?;

    succession::enter(Phase::Loading);
    let new = Sleeper::new(proxy()?).await?;
    new.proxy.set_lock_file(path.into());
    succession::enter(Phase::Serving);
    new.holds(2).await?;
    new.demand().await?;
    new.set(&[backend(7).await?.0]).await?;
    assert_eq!(accepted.await??, 7);
    assert_eq!(timeout(SOON, TcpStream::from_std(socket)?.read_u8()).await??, 7);

    let gates = ["default/db", "default/unused"].map(|name| new.proxy.gate(name));
    gates.iter().for_each(|gate| gate.configure(settings(SOON)));
    assert!(matches!(new.proxy.idle_times(&gates).await[..], [None, Some(_)]));
    drop(open);
    until(async || new.proxy.idle_times(&gates).await[0].is_some()).await
}
