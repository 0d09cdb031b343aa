//! Servers and clients that run in the test's process, with sockets in the namespaces of pods and hosts.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    os::fd::AsFd as _,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rustix::{
    io::Errno,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use skiff_tests::{Netns, eventually};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    runtime::Runtime,
};

/// The TCP and UDP port of every server.
pub const PORT: u16 = 7000;
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time after which an exchange through the tunnel counts as lost.
const LOSS_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits a client's rate.
const PAUSE: Duration = Duration::from_millis(5);
const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: websocket\r\n";
const DNS_QUERY: &[u8] =
    b"id\x01\0\0\x01\0\0\0\0\0\0\x0akubernetes\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";

/// A network namespace.
pub struct Place(File);

impl Place {
    pub fn beside_process(pid: i32) -> Result<Self> {
        Ok(Self(File::open(format!("/proc/{pid}/ns/net"))?))
    }

    pub fn in_netns(netns: &Netns) -> Result<Self> {
        Ok(Self(netns.inside(|| File::open("/proc/thread-self/ns/net"))?))
    }

    pub fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let inside = || {
            move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        };
        thread::scope(|scope| scope.spawn(inside).join().ok().context("a panic")?)
    }

    /// Answers HTTP, and echoes datagrams and upgraded connections, until `runtime` ends.
    pub fn serve(&self, runtime: &Runtime) -> Result<()> {
        let any = (Ipv4Addr::UNSPECIFIED, PORT);
        let tcp = self.run(|| Ok(runtime.block_on(tokio::net::TcpListener::bind(any))?))?;
        let udp = self.run(|| Ok(runtime.block_on(tokio::net::UdpSocket::bind(any))?))?;
        runtime.spawn(async move {
            while let Ok((stream, _)) = tcp.accept().await {
                tokio::spawn(answer(stream));
            }
        });
        runtime.spawn(async move {
            let mut datagram = [0; 64];
            while let Ok((length, from)) = udp.recv_from(&mut datagram).await {
                let _ = udp.send_to(&datagram[..length], from).await;
            }
        });
        Ok(())
    }
}

async fn answer(stream: tokio::net::TcpStream) -> io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut reader = tokio::io::BufReader::new(reader);
    loop {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(reader.read_u8().await?);
        }
        if head.starts_with(b"GET /echo") {
            writer
                .write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n").as_bytes())
                .await?;
            return tokio::io::copy(&mut reader, &mut writer).await.map(drop);
        }
        writer.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
    }
}

/// Sends a request, and returns the head of the response in lower case.
fn request(mut stream: &TcpStream, path: &str, headers: &str, status: u16) -> Result<String> {
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: web.test\r\n{headers}\r\n").as_bytes())?;
    let mut head = String::new();
    let mut byte = [0];
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte).context("read the response")?;
        head.push(byte[0].to_ascii_lowercase().into());
    }
    ensure!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
    Ok(head)
}

/// Checks that an upgraded connection carries bytes both ways.
pub fn echo(mut stream: &TcpStream) -> Result<()> {
    let mut back = [0; 4];
    stream.write_all(b"ping")?;
    stream.read_exact(&mut back)?;
    ensure!(&back == b"ping");
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Http,
    Udp,
    /// UDP through the tunnel, whose agents restart this often. A new agent drops the packets of its
    /// predecessor's session until its handshake is complete, so each restart may cost the one exchange that
    /// is under way.
    TunnelledUdp {
        restarts: usize,
    },
    Dns,
}

/// A path from a client to a server.
pub struct Path<'a> {
    pub name: &'static str,
    pub kind: Kind,
    pub from: &'a Place,
    pub to: SocketAddr,
}

impl Path<'_> {
    fn connect(&self, timeout: Duration) -> Result<TcpStream> {
        let stream = TcpStream::connect_timeout(&self.to, timeout).context("connect")?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(stream)
    }

    /// Opens an upgraded connection.
    pub fn upgraded(&self) -> Result<TcpStream> {
        let stream = self.from.run(|| self.connect(TIMEOUT))?;
        request(&stream, "/echo", UPGRADE, 101).context(self.name)?;
        Ok(stream)
    }

    /// Checks that the path works at the first attempt.
    pub fn once(&self) -> Result<()> {
        self.from
            .run(|| self.ask(&mut Kept::default(), TIMEOUT))
            .context(self.name)
    }

    /// Waits until the path works.
    pub fn wait(&self) -> Result<()> {
        self.from.run(|| {
            eventually(self.name, || {
                self.ask(&mut Kept::default(), Duration::from_secs(1))
            })
        })
    }

    /// Makes one exchange without retries; for HTTP, one on a new connection and one on a kept one.
    fn ask(&self, kept: &mut Kept, timeout: Duration) -> Result<()> {
        if self.kind == Kind::Http {
            request(&self.connect(timeout)?, "/", "", 204)?;
            let stream = kept.tcp.take().map_or_else(|| self.connect(timeout), Ok)?;
            let head = request(&stream, "/", "", 204).context("on a kept connection")?;
            kept.tcp = (!head.contains("connection: close")).then_some(stream);
            return Ok(());
        }
        let socket = kept.udp.take().map_or_else(|| UdpSocket::bind("0.0.0.0:0"), Ok)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.connect(self.to)?;
        socket.send(DNS_QUERY)?;
        let mut reply = [0; 512];
        // A call with a timeout is not restarted after SIGCHLD (signal(7)).
        rustix::io::retry_on_intr(|| rustix::io::read(&socket, &mut reply))?;
        let answers = reply[7];
        ensure!(answers == u8::from(self.kind == Kind::Dns), "{:?}", &reply[..12]);
        kept.udp = Some(socket);
        Ok(())
    }
}

/// The sockets that a client reuses.
#[derive(Default)]
struct Kept {
    tcp: Option<TcpStream>,
    udp: Option<UdpSocket>,
}

/// Runs `work` under load on all paths. Fails if any request does, or if a connection that was upgraded
/// before breaks.
pub fn during(paths: &[Path<'_>], work: impl FnOnce() -> Result<()>) -> Result<()> {
    paths.iter().try_for_each(Path::wait)?;
    let upgraded = paths
        .iter()
        .map(|path| (path.kind == Kind::Http).then(|| path.upgraded()).transpose());
    let upgraded: Vec<_> = upgraded.collect::<Result<_>>()?;
    let is_over = AtomicBool::new(false);
    let client = &|path: &Path<'_>, upgraded: Option<TcpStream>| {
        let mut kept = Kept::default();
        let mut is_last = false;
        let mut allowed_losses = match path.kind {
            Kind::TunnelledUdp { restarts } => restarts,
            _ => 0,
        };
        while !is_last {
            is_last = is_over.load(Relaxed);
            let may_be_lost = allowed_losses > 0 && !is_last;
            match path.ask(&mut kept, if may_be_lost { LOSS_TIMEOUT } else { TIMEOUT }) {
                Err(error) if may_be_lost && error.downcast_ref() == Some(&Errno::AGAIN) => {
                    allowed_losses -= 1
                }
                outcome => outcome?,
            }
            upgraded
                .iter()
                .try_for_each(echo)
                .context("the upgraded connection")?;
            thread::sleep(PAUSE);
        }
        Ok(())
    };
    thread::scope(|scope| {
        let clients: Vec<_> = paths
            .iter()
            .zip(upgraded)
            .map(|(path, upgraded)| {
                scope.spawn(move || path.from.run(|| client(path, upgraded)).context(path.name))
            })
            .collect();
        let outcome = work();
        is_over.store(true, Relaxed);
        let outcomes = clients
            .into_iter()
            .map(|client| client.join().ok().context("a panic")?);
        let failures: Vec<_> = outcomes
            .chain([outcome])
            .filter_map(Result::err)
            .map(|error| format!("{error:#}"))
            .collect();
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    })
}
