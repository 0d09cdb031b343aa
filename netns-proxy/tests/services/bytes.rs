//! Data transfer between client and backend.

use super::*;

#[tokio::test]
async fn resets_and_half_closes_pass_in_both_directions() -> Result<()> {
    let (_proxy, listener, to) = served().await?;
    let connect = || async {
        let client = TcpStream::connect(to).await?;
        let (server, _) = timeout(SOON, listener.accept()).await??;
        Result::<_>::Ok((client, server))
    };
    let reset = |stream: TcpStream| socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO));
    let (client, mut server) = connect().await?;
    reset(client)?;
    let error = timeout(SOON, server.read_u8()).await?.unwrap_err();
    ensure!(error.kind() == io::ErrorKind::ConnectionReset, "{error}");
    let (mut client, server) = connect().await?;
    reset(server)?;
    let error = timeout(SOON, client.read_u8()).await?.unwrap_err();
    ensure!(error.kind() == io::ErrorKind::ConnectionReset, "{error}");
    // The server half-closes first, and still receives.
    let (mut client, mut server) = connect().await?;
    server.write_all(b"bye").await?;
    server.shutdown().await?;
    let mut said = String::new();
    timeout(SOON, client.read_to_string(&mut said)).await??;
    client.write_all(b"one more thing").await?;
    client.shutdown().await?;
    let mut heard = String::new();
    timeout(SOON, server.read_to_string(&mut heard)).await??;
    ensure!((said.as_str(), heard.as_str()) == ("bye", "one more thing"));
    Ok(())
}

#[tokio::test]
async fn a_connection_ends_when_one_side_vanishes_after_its_half_close_and_the_other_is_silent() -> Result<()>
{
    let (proxy, listener, to) = served().await?;
    for is_client in [true, false] {
        let client = TcpStream::connect(to).await?;
        let (server, _) = timeout(SOON, listener.accept()).await??;
        let (mut gone, mut silent) = if is_client {
            (client, server)
        } else {
            (server, client)
        };
        gone.shutdown().await?;
        ensure!(timeout(SOON, silent.read(&mut [0])).await?? == 0);
        ensure!(proxy.report().await[0].in_flight == 1);
        // Reset the connection, as a peer's kernel answers a keepalive once it has forgotten the connection.
        skiff_netns_proxy::relay::abort(&gone);
        drop(gone);
        let ended = async {
            while proxy.report().await[0].in_flight > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(SOON, ended).await?;
        ensure!(!proxy.report().await[0].backends[0].failing);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_to_a_backend_that_is_killed_are_reset_and_the_others_go_on() -> Result<()> {
    const CONNECTIONS: usize = 20;
    let proxy = proxy()?;
    let to = service_address();
    let doomed = TcpListener::bind((address(), 0)).await?;
    let (other, _) = backend(2).await?;
    let doomed_at = doomed.local_addr()?;
    proxy.set(service(to, Protocol::Tcp, ready(&[doomed_at]))).await?;
    let mut clients = Vec::new();
    let mut served = Vec::new();
    for _ in 0..CONNECTIONS {
        clients.push(TcpStream::connect(to).await?);
        served.push(timeout(SOON, doomed.accept()).await??.0);
    }
    proxy
        .set(service(to, Protocol::Tcp, ready(&[doomed_at, other])))
        .await?;
    let transfers = clients.into_iter().map(|mut client| {
        tokio::spawn(async move {
            let data = vec![5; 64 * 1024];
            loop {
                if let Err(error) = client.write_all(&data).await {
                    return error.kind();
                }
            }
        })
    });
    let transfers: Vec<_> = transfers.collect();
    let mut buffer = vec![0; 64 * 1024];
    for stream in &mut served {
        // Under way, and with unread bytes: closed like this the kernel sends resets, as it does for a killed
        // process.
        timeout(SOON, stream.read_exact(&mut buffer)).await??;
    }
    drop((served, doomed));
    for transfer in transfers {
        let error = timeout(SOON, transfer).await??;
        let cut = [io::ErrorKind::ConnectionReset, io::ErrorKind::BrokenPipe];
        ensure!(cut.contains(&error), "{error}");
    }
    for _ in 0..CONNECTIONS {
        ensure!(ask(to).await? == 2);
    }
    let deadline = Instant::now() + SOON;
    while proxy.report().await[0].in_flight > 0 {
        ensure!(Instant::now() < deadline, "{:?}", proxy.report().await);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_holds_up_only_itself_and_gets_everything() -> Result<()> {
    const LENGTH: usize = 24 * 1024 * 1024;
    let (proxy, listener, to) = served().await?;
    let mut slow = TcpStream::connect(to).await?;
    let (mut server, _) = listener.accept().await?;
    let data: Vec<u8> = (0..LENGTH).map(|index| (index % 251) as u8).collect();
    let sender = tokio::spawn(async move {
        server.write_all(&data).await?;
        server.shutdown().await
    });
    // Far more data than the path's buffers hold is pending while the others are served.
    for _ in 0..20 {
        let mut quick = TcpStream::connect(to).await?;
        let (mut server, _) = timeout(SOON, listener.accept()).await??;
        quick.write_u8(7).await?;
        ensure!(timeout(SOON, server.read_u8()).await?? == 7);
    }
    ensure!(!sender.is_finished(), "nothing held it up");
    let deadline = Instant::now() + SOON;
    while proxy.report().await[0].sent == 0 {
        ensure!(
            Instant::now() < deadline,
            "bytes are not counted while connections last"
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut got = 0;
    let mut buffer = vec![0; 100_000];
    loop {
        let count = timeout(SOON, slow.read(&mut buffer)).await??;
        if count == 0 {
            break;
        }
        let right = buffer[..count]
            .iter()
            .zip(got..)
            .all(|(byte, index)| *byte == (index % 251) as u8);
        ensure!(right, "changed near {got}");
        got += count;
    }
    ensure!(got == LENGTH, "{got}");
    sender.await??;
    Ok(())
}

#[tokio::test]
async fn urgent_bytes_stay_urgent_and_in_their_place() -> Result<()> {
    let (_proxy, listener, to) = served().await?;
    let mut client = TcpStream::connect(to).await?;
    let (mut server, _) = timeout(SOON, listener.accept()).await??;
    for round in 0..10_u8 {
        client.write_all(b"before").await?;
        socket2::SockRef::from(&client).send_out_of_band(&[round])?;
        client.write_all(b"after").await?;
        let mut text = [0; 11];
        timeout(SOON, server.read_exact(&mut text[..6])).await??;
        let mut urgent = [std::mem::MaybeUninit::uninit(); 1];
        let deadline = Instant::now() + SOON;
        while socket2::SockRef::from(&server)
            .recv_out_of_band(&mut urgent)
            .is_err()
        {
            ensure!(Instant::now() < deadline, "no urgent byte");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        timeout(SOON, server.read_exact(&mut text[6..])).await??;
        ensure!(&text == b"beforeafter", "{text:?}");
    }
    Ok(())
}

#[tokio::test]
async fn both_sockets_of_an_idle_connection_have_a_keepalive() -> Result<()> {
    let proxy = proxy()?;
    let listener = TcpListener::bind((address(), 0)).await?;
    let to = service_address();
    let backend = listener.local_addr()?;
    proxy.set(service(to, Protocol::Tcp, ready(&[backend]))).await?;
    let client = TcpStream::connect(to).await?;
    let (_server, from) = timeout(SOON, listener.accept()).await??;
    for (own, peer) in [(to, client.local_addr()?), (from, backend)] {
        let ends = format!(" {} {} 01 ", in_proc(own), in_proc(peer));
        let deadline = Instant::now() + SOON;
        // Freshly sent data runs another timer.
        loop {
            let sockets = std::fs::read_to_string("/proc/self/net/tcp")?;
            let line = sockets
                .lines()
                .find(|line| line.contains(&ends))
                .unwrap_or_default();
            // The running timer is the keepalive timer.
            if line.contains(" 02:") {
                break;
            }
            ensure!(Instant::now() < deadline, "{own} to {peer}: {line}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    Ok(())
}
