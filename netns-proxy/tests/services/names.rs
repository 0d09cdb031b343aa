//! Cluster DNS.

use super::*;

/// Without any upstream server.
async fn name_server() -> Result<Dns> {
    let here = Namespace::current("test")?;
    let config = dns::Config {
        domain: "cluster.local".into(),
        listen: (address(), 0).into(),
        node: Arc::clone(&here),
        upstream: here,
        resolv_conf: "/nonexistent".into(),
    };
    Ok(Dns::start(config).await?)
}

/// A headless service with an endpoint for each of these last numbers.
fn headless(last: std::ops::RangeInclusive<u8>) -> ServiceRecord {
    let endpoint = |last| dns::Endpoint {
        host: None,
        address: IpAddr::from([10, 42, 0, last]),
        ports: Vec::new(),
    };
    ServiceRecord {
        endpoints: last.map(endpoint).collect(),
        ..ServiceRecord::default()
    }
}

/// A question on the wire; the type is A.
fn question(id: u16, name: &str) -> Vec<u8> {
    let mut bytes = id.to_be_bytes().to_vec();
    bytes.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        bytes.push(label.len() as u8);
        bytes.extend(label.as_bytes());
    }
    bytes.extend([0, 0, 1, 0, 1]);
    bytes
}

#[tokio::test]
async fn names_are_answered_over_udp_and_what_does_not_fit_over_tcp() -> Result<()> {
    let dns = name_server().await?;
    let socket = UdpSocket::bind((address(), 0)).await?;
    socket.connect(dns.address()).await?;
    let ask = |name: &'static str| {
        let socket = &socket;
        async move {
            socket.send(&question(77, name)).await?;
            let mut answer = vec![0; 4096];
            let length = timeout(SOON, socket.recv(&mut answer)).await??;
            answer.truncate(length);
            ensure!(answer[..2] == [0, 77]);
            Ok(answer)
        }
    };
    let early = ask("few.default.svc.cluster.local").await?;
    ensure!(early[3] & 15 == 2, "no services yet: server failure");
    dns.replace(BTreeMap::from([
        ("default/many".to_owned(), headless(1..=200)),
        ("default/few".to_owned(), headless(1..=1)),
    ]));
    let answer = ask("few.default.svc.cluster.local").await?;
    ensure!(
        answer.ends_with(&[10, 42, 0, 1]) && answer[7] == 1 && answer[2] & 0x04 != 0,
        "authoritative"
    );
    let absent = ask("no.default.svc.cluster.local").await?;
    ensure!(
        absent[3] & 15 == 3 && absent[9] == 1,
        "no such name, with the zone's SOA"
    );
    let cut = ask("many.default.svc.cluster.local").await?;
    ensure!(cut.len() <= 512 && cut[2] & 0x02 != 0, "truncated");
    ensure!(cut[7] > 20, "{} of those that fit", cut[7]);
    let again = ask("many.default.svc.cluster.local").await?;
    ensure!(again != cut, "always in the same order");
    let failed = ask("example.org").await?;
    ensure!(failed[3] & 15 == 2, "no upstream server: server failure at once");

    let mut stream = TcpStream::connect(dns.address()).await?;
    let asked = question(78, "many.default.svc.cluster.local");
    for _ in 0..2 {
        stream.write_u16(asked.len() as u16).await?;
        stream.write_all(&asked).await?;
        let length = timeout(SOON, stream.read_u16()).await??;
        let mut answer = vec![0; usize::from(length)];
        stream.read_exact(&mut answer).await?;
        ensure!(answer[6..8] == 200_u16.to_be_bytes(), "all of them");
    }
    Ok(())
}

#[tokio::test]
async fn malformed_questions_neither_stop_nor_stall_the_name_server() -> Result<()> {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    let dns = name_server().await?;
    dns.replace(BTreeMap::from([("default/web".to_owned(), headless(1..=1))]));
    let seed: u64 = rand::rng().random();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let good = question(1, "web.default.svc.cluster.local");
    let malformed = |random: &mut StdRng| {
        let mut bytes = good.clone();
        for _ in 0..random.random_range(1..6) {
            match random.random_range(0..3) {
                0 => bytes.truncate(random.random_range(0..=bytes.len())),
                1 => bytes.extend((0..random.random_range(0..40)).map(|_| random.random::<u8>())),
                _ if bytes.is_empty() => {}
                _ => {
                    let at = random.random_range(0..bytes.len());
                    // These values favour invalid lengths, pointers and counts.
                    bytes[at] = [0, 0xc0, 0xff, 63, random.random()][random.random_range(0..5)];
                }
            }
        }
        bytes
    };
    let client = UdpSocket::bind((address(), 0)).await?;
    client.connect(dns.address()).await?;
    let mut answer = vec![0; 4096];
    for round in 0..100_u16 {
        for _ in 0..50 {
            client.send(&malformed(&mut random)).await?;
        }
        // One over TCP, cut off in the middle.
        let mut stream = TcpStream::connect(dns.address()).await?;
        stream.write_u16(random.random_range(0..2000)).await?;
        stream.write_all(&malformed(&mut random)).await?;
        drop(stream);
        let id = 60_000 + round;
        let asked = question(id, "web.default.svc.cluster.local");
        client.send(&asked).await?;
        timeout(SOON, async {
            loop {
                let length = client.recv(&mut answer).await?;
                // Answers to the others come in between.
                if answer[..2] == id.to_be_bytes() && answer[..length].ends_with(&[10, 42, 0, 1]) {
                    return io::Result::Ok(());
                }
                if length == 0 {
                    client.send(&asked).await?;
                }
            }
        })
        .await??;
    }
    Ok(())
}

#[tokio::test]
async fn connections_of_one_client_leave_room_for_others_at_the_name_server() -> Result<()> {
    if !alone("names::connections_of_one_client_leave_room_for_others_at_the_name_server")? {
        return Ok(());
    }
    limit_descriptors(1024)?;
    let dns = name_server().await?;
    dns.replace(BTreeMap::from([("default/web".to_owned(), headless(1..=1))]));
    let connect = async |from: Ipv4Addr| {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        socket.connect(dns.address()).await
    };
    let flooder = address();
    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(connect(flooder).await?);
    }
    let mut other = connect(address()).await?;
    let asked = question(1, "web.default.svc.cluster.local");
    other.write_u16(asked.len() as u16).await?;
    other.write_all(&asked).await?;
    // Sooner than idle ones are closed.
    let length = timeout(SOON / 2, other.read_u16()).await??;
    let mut answer = vec![0; usize::from(length)];
    other.read_exact(&mut answer).await?;
    ensure!(answer.ends_with(&[10, 42, 0, 1]), "{answer:?}");
    Ok(())
}

#[tokio::test]
async fn a_client_that_never_completes_its_question_is_disconnected() -> Result<()> {
    let dns = name_server().await?;
    let mut clients = Vec::new();
    for sent in [&[][..], &[0], &[0, 40, 1]] {
        let mut client = TcpStream::connect(dns.address()).await?;
        client.write_all(sent).await?;
        clients.push(client);
    }
    // The clock now jumps to the next timer whenever everything waits; ticks keep it from jumping to the
    // limit at once.
    tokio::time::pause();
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let start = tokio::time::Instant::now();
    for client in &mut clients {
        loop {
            tokio::select! {
                read = client.read_u8() => break ensure!(read.is_err(), "an answer"),
                _ = ticks.tick() => ensure!(start.elapsed() < Duration::from_secs(60), "still connected"),
            }
        }
    }
    Ok(())
}
