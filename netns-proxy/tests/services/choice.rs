//! Backend selection.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_requests_succeed_and_spread_within_a_tenth_of_even() -> Result<()> {
    let proxy = Arc::new(proxy()?);
    let backends = [backend(0).await?, backend(1).await?, backend(2).await?];
    let to = service_address();
    let addresses = backends.each_ref().map(|(address, _)| *address);
    proxy.set(service(to, Protocol::Tcp, ready(&addresses))).await?;
    let clients = (0..20).map(|_| {
        tokio::spawn(async move {
            for _ in 0..500 {
                ask(to).await?;
            }
            io::Result::Ok(())
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.await??;
    }
    let counts = backends
        .each_ref()
        .map(|(_, count)| count.load(Ordering::Relaxed));
    ensure!(counts.iter().sum::<usize>() == 10_000, "{counts:?}");
    ensure!(
        counts.iter().all(|&count| count.abs_diff(3333) <= 333),
        "{counts:?}"
    );
    let metrics = proxy.metrics().await.into_text();
    let labels = format!("{{service=\"default/web\",port=\"{HIGH}\",protocol=\"tcp\"}}");
    ensure!(
        metrics.contains(&format!("skiff_service_connections_total{labels} 10000")),
        "{metrics}"
    );
    ensure!(
        metrics.contains(&format!("skiff_service_connect_failures_total{labels} 0")),
        "{metrics}"
    );
    Ok(())
}

#[tokio::test]
async fn a_backend_that_refuses_or_hangs_is_not_noticed_by_clients() -> Result<()> {
    let proxy = proxy()?;
    let (good, count) = backend(7).await?;
    let (_listener, hangs, _first) = hanging().await?;
    let to = service_address();
    proxy
        .set(service(
            to,
            Protocol::Tcp,
            ready(&[closed_port().await?, hangs, good]),
        ))
        .await?;
    let started = Instant::now();
    for _ in 0..50 {
        ensure!(ask(to).await? == 7);
    }
    // Each try of the hanging backend takes one second at most; the backend is skipped after that.
    skiff_test_skip::record_time(
        "connections-past-hanging-backend",
        started.elapsed(),
        Duration::from_secs(8),
    );
    ensure!(count.load(Ordering::Relaxed) == 50);
    Ok(())
}

#[tokio::test]
async fn a_client_keeps_its_backend_with_client_affinity() -> Result<()> {
    let proxy = proxy()?;
    let mut addresses = Vec::new();
    for name in 0..3 {
        addresses.push(backend(name).await?.0);
    }
    let to = service_address();
    let affinity = Some(Duration::from_secs(60));
    proxy
        .set(Service {
            affinity,
            ..service(to, Protocol::Tcp, ready(&addresses))
        })
        .await?;
    for _ in 0..3 {
        let client = address();
        let mut seen = Vec::new();
        for _ in 0..6 {
            let socket = TcpSocket::new_v4()?;
            socket.bind((client, 0).into())?;
            seen.push(socket.connect(to).await?.read_u8().await?);
        }
        seen.dedup();
        ensure!(seen.len() == 1, "{seen:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_terminating_backend_keeps_its_connections_and_gets_no_new_ones() -> Result<()> {
    let proxy = proxy()?;
    let (leaving, _) = backend(1).await?;
    let (staying, _) = backend(2).await?;
    let to = service_address();
    proxy.set(service(to, Protocol::Tcp, ready(&[leaving]))).await?;
    let mut old = TcpStream::connect(to).await?;
    ensure!(old.read_u8().await? == 1);
    let mut backends = ready(&[leaving, staying]);
    backends[0].terminating = true;
    proxy.set(service(to, Protocol::Tcp, backends)).await?;
    for _ in 0..10 {
        ensure!(ask(to).await? == 2);
    }
    old.write_u8(5).await?;
    ensure!(old.read_u8().await? == 5);
    Ok(())
}

#[tokio::test]
async fn a_backend_that_resets_every_connection_is_passed_over() -> Result<()> {
    who_resets_is_passed_over(proxy()?).await
}

#[tokio::test]
async fn a_backend_of_another_node_that_resets_every_connection_is_passed_over() -> Result<()> {
    who_resets_is_passed_over(proxy_with(Arc::new(RemoteDialer::default()))?).await
}

async fn who_resets_is_passed_over(proxy: Proxy) -> Result<()> {
    let (good, _) = backend(1).await?;
    let resetting = TcpListener::bind((address(), 0)).await?;
    let bad = resetting.local_addr()?;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = resetting.accept().await {
            // The proxy has finished connecting when it sends; a reset before that would count as a refusal.
            let _ = stream.read_u8().await;
            let _ = socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO));
        }
    });
    let to = service_address();
    proxy.set(service(to, Protocol::Tcp, ready(&[good, bad]))).await?;
    let passed_over = async || {
        let report = proxy.report().await.remove(0);
        let bad = report.backends.into_iter().find(|backend| backend.address == bad);
        bad.is_some_and(|backend| backend.failing)
    };
    let deadline = Instant::now() + SOON;
    let mut failed = 0;
    while !passed_over().await {
        ensure!(Instant::now() < deadline, "{failed} connections were reset");
        failed += usize::from(ask(to).await.is_err());
    }
    ensure!(failed >= 3, "passed over after {failed}");
    let mut answers = Vec::new();
    let begun = Instant::now();
    for _ in 0..10 {
        answers.push(ask(to).await.ok());
    }
    // A machine that stalls for longer than the pause makes this unobservable.
    ensure!(
        begun.elapsed() > Duration::from_millis(100) || answers == [Some(1); 10],
        "{answers:?}"
    );
    Ok(())
}

#[tokio::test]
async fn a_backend_that_nobody_can_stand_in_for_may_take_longer() -> Result<()> {
    let proxy = proxy()?;
    let (listener, hangs, _first) = hanging().await?;
    let to = service_address();
    proxy.set(service(to, Protocol::Tcp, ready(&[hangs]))).await?;
    let mut client = TcpStream::connect(to).await?;
    // The proxy's SYN is unanswered: 02 is SYN_SENT.
    let asked = format!(" {} 02 ", in_proc(hangs));
    let deadline = Instant::now() + SOON;
    while !std::fs::read_to_string("/proc/self/net/tcp")?.contains(&asked) {
        ensure!(Instant::now() < deadline, "not asked");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // Accepting makes room in the queue. TCP retransmits after a second.
    let _first = listener.accept().await?;
    client.write_u8(7).await?;
    let (mut server, _) = timeout(SOON, listener.accept()).await??;
    ensure!(timeout(SOON, server.read_u8()).await?? == 7);
    Ok(())
}

#[tokio::test]
async fn a_client_that_has_left_is_not_waited_for() -> Result<()> {
    who_has_left_is_forgotten(proxy()?).await
}

#[tokio::test]
async fn a_client_that_has_left_is_not_waited_for_on_another_node() -> Result<()> {
    who_has_left_is_forgotten(proxy_with(Arc::new(RemoteDialer::default()))?).await
}

async fn who_has_left_is_forgotten(proxy: Proxy) -> Result<()> {
    let (_listener, hangs, _first) = hanging().await?;
    let to = service_address();
    proxy.set(service(to, Protocol::Tcp, ready(&[hangs]))).await?;
    let client = TcpStream::connect(to).await?;
    let in_flight = async |count| {
        while proxy.report().await[0].in_flight != count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(SOON, in_flight(1)).await?;
    socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO))?;
    drop(client);
    // The backend would have twice that.
    timeout(SOON, in_flight(0)).await?;
    let report = proxy.report().await.remove(0);
    ensure!(!report.backends[0].failing, "{report:?}");
    Ok(())
}

#[tokio::test]
async fn a_backend_that_a_policy_of_its_node_forbids_is_not_to_blame() -> Result<()> {
    let [(open, _), (closed, count)] = [backend(1).await?, backend(2).await?];
    let proxy = proxy_with(Arc::new(RemoteDialer {
        forbidden: Some(closed),
    }))?;
    let to = service_address();
    proxy
        .set(service(to, Protocol::Tcp, ready(&[open, closed])))
        .await?;
    for _ in 0..10 {
        ensure!(ask(to).await? == 1);
    }
    let report = proxy.report().await.remove(0);
    ensure!(
        count.load(Ordering::Relaxed) == 0 && report.retries > 0,
        "{report:?}"
    );
    ensure!(
        report.backends.iter().all(|backend| !backend.failing),
        "{report:?}"
    );
    Ok(())
}
