//! Memory and descriptors.

use futures::future::BoxFuture;
use skiff_socket::budget::{DESCRIPTORS, Holder, Pool};

use super::*;

fn resident_kib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .unwrap_or_default();
    Ok(line.trim().trim_end_matches("kB").trim().parse()?)
}

#[tokio::test]
async fn an_idle_connection_costs_no_buffer() -> Result<()> {
    if !alone("limits::an_idle_connection_costs_no_buffer")? {
        return Ok(());
    }
    const COUNT: usize = 1000;
    limit_descriptors(4 * COUNT as u64 + 200)?;
    // The backend has no buffers of its own: the kernel accepts for it.
    let (_proxy, listener, to) = served().await?;
    let connect = || async {
        let mut client = TcpStream::connect(to).await?;
        let (mut server, _) = listener.accept().await?;
        client.write_u8(1).await?;
        ensure!(timeout(SOON, server.read_u8()).await?? == 1);
        Ok((client, server))
    };
    let mut connections = vec![connect().await?];
    let before = resident_kib()?;
    while connections.len() < COUNT {
        connections.push(connect().await?);
    }
    let each = (resident_kib()? - before) as f64 / (COUNT - 1) as f64;
    println!("{each:.1} KiB per idle connection, client and server of the test included");
    // A pair of 8 KiB buffers alone would be 16.
    ensure!(each < 12.0, "{each:.1} KiB");
    Ok(())
}

#[tokio::test]
async fn without_descriptors_connections_are_shed_and_service_resumes() -> Result<()> {
    if !alone("limits::without_descriptors_connections_are_shed_and_service_resumes")? {
        return Ok(());
    }
    let proxy = proxy()?;
    let (address, _) = backend(3).await?;
    let to = service_address();
    proxy.set(service(to, Protocol::Tcp, ready(&[address]))).await?;
    let before = descriptors()?;
    ensure!(ask(to).await? == 3);
    descriptors_are_back_at(before).await?;
    // Clients made before descriptors run out, connected after.
    let clients = (0..5).map(|_| Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None));
    let clients: Vec<Socket> = clients.collect::<io::Result<_>>()?;
    let mut hoard = Vec::new();
    limit_descriptors(128)?;
    while let Ok(file) = std::fs::File::open("/dev/null") {
        hoard.push(file);
    }
    let mut kept = Vec::new();
    for client in clients {
        // "In progress", or reset already.
        let _ = client.connect(&to.into());
        let mut stream = TcpStream::from_std(client.into())?;
        let error = timeout(SOON, stream.read_u8()).await?.unwrap_err();
        ensure!(error.kind() == io::ErrorKind::ConnectionReset, "{error}");
        // Closed now, its descriptor would be free for the next one.
        kept.push(stream);
    }
    drop(hoard);
    let again = ask(to).await;
    ensure!(
        matches!(again, Ok(3)),
        "{again:?} {}",
        proxy.metrics().await.into_text()
    );
    // A client sees the reset a moment before it is counted.
    let counted = async {
        while !proxy
            .metrics()
            .await
            .into_text()
            .contains("skiff_service_connections_shed_total 5")
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    ensure!(
        timeout(SOON, counted).await.is_ok(),
        "{}",
        proxy.metrics().await.into_text()
    );
    Ok(())
}

/// Descriptors of this process.
fn descriptors() -> Result<usize> {
    Ok(std::fs::read_dir("/proc/self/fd")?.count())
}

/// Waits for connections that have ended to be closed everywhere.
async fn descriptors_are_back_at(before: usize) -> Result<()> {
    let deadline = Instant::now() + SOON;
    while descriptors()? > before {
        ensure!(Instant::now() < deadline, "{before} then, {} now", descriptors()?);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_opened_and_dropped_at_any_moment_leave_no_descriptor() -> Result<()> {
    if !alone("limits::connections_opened_and_dropped_at_any_moment_leave_no_descriptor")? {
        return Ok(());
    }
    let proxy = proxy()?;
    let (good, _) = backend(1).await?;
    let to = service_address();
    proxy
        .set(service(to, Protocol::Tcp, ready(&[good, closed_port().await?])))
        .await?;
    ensure!(ask(to).await? == 1);
    let before = descriptors()?;
    for round in 0..40_u64 {
        let clients = (0..50).map(|number| async move {
            let mut stream = TcpStream::connect(to).await?;
            match (round + number) % 4 {
                0 => {}
                1 => stream.write_all(&[1; 10]).await?,
                2 => {
                    stream.read_u8().await?;
                }
                _ => socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))?,
            }
            io::Result::Ok(())
        });
        for client in clients.map(tokio::spawn).collect::<Vec<_>>() {
            client.await??;
        }
    }
    let deadline = Instant::now() + SOON;
    // The last dropped connections may still be closing.
    while descriptors()? > before || proxy.report().await[0].in_flight > 0 {
        ensure!(
            Instant::now() < deadline,
            "{} then, {} now",
            before,
            descriptors()?
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let report = &proxy.report().await[0];
    ensure!(report.connections == 2001, "{report:?}");
    ensure!(
        report.backends.iter().all(|backend| backend.in_flight == 0),
        "{report:?}"
    );
    Ok(())
}

#[tokio::test]
async fn one_client_is_limited_to_its_share_of_the_budget_and_gets_it_back() -> Result<()> {
    if !alone("limits::one_client_is_limited_to_its_share_of_the_budget_and_gets_it_back")? {
        return Ok(());
    }
    // The clients and the backend are in this process too, so the real limit stays high.
    const SHARE: usize = 50;
    let (proxy, listener, to) = served().await?;
    let from = address();
    let other = address();
    let hoard = std::iter::repeat_with(|| DESCRIPTORS.take(Pool::Egress, Holder::Process, 1));
    limit_descriptors(1024)?;
    DESCRIPTORS.follow_process_limit();
    // A lone client may fill 480 of the 768, and the listener has one.
    let _hoard: Vec<_> = hoard.take(480 - 1 - 2 * SHARE).collect::<Result<_, _>>()?;
    let connect = async |from: Ipv4Addr| {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let mut client = socket.connect(to).await?;
        tokio::select! {
            accepted = listener.accept() => io::Result::Ok((client, accepted?.0)),
            read = client.read_u8() => Err(read.unwrap_err()),
        }
    };
    let mut open = Vec::new();
    while let Ok(pair) = timeout(SOON, connect(from)).await? {
        open.push(pair);
    }
    ensure!(open.len() == SHARE, "{}", open.len());
    ensure!(
        proxy
            .metrics()
            .await
            .into_text()
            .contains("skiff_service_connections_shed_total 1\n")
    );
    let _other = timeout(SOON, connect(other)).await??;
    ensure!(!proxy.report().await[0].backends[0].failing);
    drop(open);
    let deadline = Instant::now() + SOON;
    while DESCRIPTORS.held_by(Pool::ClusterIp, Holder::pod(from.into())) > 0 {
        ensure!(Instant::now() < deadline, "{:?}", DESCRIPTORS.usage());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Another node that fails every connection with one error.
struct Failing(i32);

impl Dialer for Failing {
    fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
        unreachable!("no backend is here")
    }

    fn remote(&self, _: IpAddr) -> Option<Arc<dyn remote::Opener>> {
        Some(Arc::new(Self(self.0)))
    }
}

impl remote::Opener for Failing {
    fn open(&self, _: SocketAddr, _: SocketAddr) -> BoxFuture<'_, io::Result<remote::Connection>> {
        Box::pin(async move { Err(io::Error::from_raw_os_error(self.0)) })
    }
}

#[tokio::test]
async fn a_shortage_on_a_node_ejects_no_backend() -> Result<()> {
    for errno in [
        libc::EMFILE,
        libc::ENFILE,
        libc::ENOBUFS,
        libc::EADDRNOTAVAIL,
        libc::ECONNREFUSED,
    ] {
        let proxy = proxy_with(Arc::new(Failing(errno)))?;
        let to = service_address();
        proxy
            .set(service(to, Protocol::Tcp, ready(&[closed_port().await?])))
            .await?;
        ensure!(ask(to).await.is_err());
        let is_ejected = proxy.report().await[0].backends[0].failing;
        ensure!(is_ejected == (errno == libc::ECONNREFUSED), "errno {errno}");
    }
    Ok(())
}
