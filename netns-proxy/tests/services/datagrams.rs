//! UDP.

use super::*;

/// Returns the address of a service whose only backend echoes.
async fn echo(proxy: &Proxy) -> Result<SocketAddr> {
    let to = service_address();
    let server = UdpSocket::bind((address(), 0)).await?;
    proxy
        .set(service(to, Protocol::Udp, ready(&[server.local_addr()?])))
        .await?;
    tokio::spawn(async move {
        let mut buffer = [0; 64];
        while let Ok((count, client)) = server.recv_from(&mut buffer).await {
            let _ = server.send_to(&buffer[..count], client).await;
        }
    });
    Ok(to)
}

#[tokio::test]
async fn a_udp_client_keeps_its_backend_until_that_refuses_or_leaves() -> Result<()> {
    let proxy = proxy()?;
    let to = service_address();
    let mut servers = Vec::new();
    let mut addresses = Vec::new();
    for name in 1..=2_u8 {
        let socket = UdpSocket::bind((address(), 0)).await?;
        addresses.push(socket.local_addr()?);
        servers.push(tokio::spawn(async move {
            let mut buffer = [0; 64];
            while let Ok((_, client)) = socket.recv_from(&mut buffer).await {
                let _ = socket.send_to(&[name], client).await;
            }
        }));
    }
    proxy.set(service(to, Protocol::Udp, ready(&addresses))).await?;
    let client = UdpSocket::bind((address(), 0)).await?;
    client.connect(to).await?;
    let ask = || async {
        let mut buffer = [0; 64];
        // Retry until a backend answers: a datagram to one that is gone is lost.
        loop {
            client.send(b"?").await?;
            if let Ok(got) = timeout(Duration::from_millis(300), client.recv(&mut buffer)).await {
                got?;
                return io::Result::Ok(buffer[0]);
            }
        }
    };
    let first = timeout(SOON, ask()).await??;
    for _ in 0..5 {
        ensure!(ask().await? == first);
    }
    // Its process ends: the next datagram is refused (ICMP), the one after it goes to the other.
    let server = servers.remove(usize::from(first - 1));
    server.abort();
    let _ = server.await;
    let second = timeout(SOON, ask()).await??;
    ensure!(second != first);
    proxy.set(service(to, Protocol::Udp, Vec::new())).await?;
    client.send(b"?").await?;
    let error = timeout(SOON, client.recv(&mut [0; 8])).await?.unwrap_err();
    ensure!(error.kind() == io::ErrorKind::ConnectionRefused);
    Ok(())
}

#[tokio::test]
async fn a_flood_of_datagrams_from_one_client_leaves_room_for_others() -> Result<()> {
    if !alone("datagrams::a_flood_of_datagrams_from_one_client_leaves_room_for_others")? {
        return Ok(());
    }
    limit_descriptors(8192)?;
    let proxy = proxy()?;
    let to = echo(&proxy).await?;
    let flooder = address();
    let mut sockets = Vec::new();
    let report = async || proxy.report().await.remove(0);
    let deadline = Instant::now() + SOON;
    // With the clock paused, no flow is idle for long enough to be evicted.
    tokio::time::pause();
    // Each socket is a flow, until the client reaches its limit.
    while report().await.failures == 0 {
        ensure!(sockets.len() < 3000, "no limit");
        let socket = UdpSocket::bind((flooder, 0)).await?;
        socket.send_to(b"flood", to).await?;
        sockets.push(socket);
        // Send one datagram at a time: those that overflow the listener's buffer would be lost.
        loop {
            let report = report().await;
            if report.connections + report.failures >= sockets.len() as u64 {
                break;
            }
            ensure!(Instant::now() < deadline, "{report:?}");
            tokio::task::yield_now().await;
        }
    }
    tokio::time::resume();
    let other = UdpSocket::bind((address(), 0)).await?;
    other.connect(to).await?;
    other.send(b"hello").await?;
    let mut answer = [0; 64];
    let count = timeout(SOON, other.recv(&mut answer)).await??;
    ensure!(&answer[..count] == b"hello");
    Ok(())
}

#[tokio::test]
async fn a_client_with_a_socket_for_each_question_gets_all_answers() -> Result<()> {
    if !alone("datagrams::a_client_with_a_socket_for_each_question_gets_all_answers")? {
        return Ok(());
    }
    limit_descriptors(8192)?;
    let proxy = proxy()?;
    let to = echo(&proxy).await?;
    let from = address();
    // Start a thousand flows a second, for longer than the slots last.
    for tenth in 0..40 {
        for port in 0..100 {
            let client = UdpSocket::bind((from, 20_000 + tenth * 100 + port)).await?;
            client.send_to(b"?", to).await?;
            timeout(SOON, client.recv(&mut [0; 8])).await??;
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(100)).await;
        tokio::time::resume();
    }
    Ok(())
}
