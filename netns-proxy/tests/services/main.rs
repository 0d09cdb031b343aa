//! Services over real sockets in the test's own network namespace: every address is one of 127.0.0.0/8, so
//! the tests need neither setup nor root.

mod bytes;
mod choice;
mod datagrams;
mod limits;
mod listeners;
mod names;
mod sleep;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use futures::future::BoxFuture;
use skiff_netns_proxy::{
    Backend, Config, Dialer, Handover, Port, Protocol, Proxy, Service,
    dns::{self, Dns, ServiceRecord},
    netns::Namespace,
    remote,
};
use socket2::{Domain, Socket, Type};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    time::timeout,
};

const SOON: Duration = Duration::from_secs(10);

/// Returns an address unique to this process, so that tests in several processes do not collide.
fn address() -> Ipv4Addr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = (std::process::id() as u16).to_be_bytes();
    let number = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes()[1];
    Ipv4Addr::new(127, high.max(1), low, number)
}

/// All backends are here.
struct LocalDialer(Arc<Namespace>);

impl Dialer for LocalDialer {
    fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
        Arc::clone(&self.0)
    }
}

/// All backends are on another node, where a policy forbids one of them.
#[derive(Clone, Copy, Default)]
struct RemoteDialer {
    forbidden: Option<SocketAddr>,
}

impl Dialer for RemoteDialer {
    fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
        unreachable!("no backend is here")
    }

    fn remote(&self, _: IpAddr) -> Option<Arc<dyn remote::Opener>> {
        Some(Arc::new(*self))
    }
}

impl remote::Opener for RemoteDialer {
    fn open(&self, backend: SocketAddr, _: SocketAddr) -> BoxFuture<'_, io::Result<remote::Connection>> {
        Box::pin(async move {
            if self.forbidden == Some(backend) {
                return Err(io::Error::from_raw_os_error(libc::EACCES));
            }
            let stream = TcpStream::connect(backend).await?;
            Ok(remote::Connection::Stream(Box::new(stream)))
        })
    }
}

fn proxy() -> Result<Proxy> {
    proxy_with(Arc::new(LocalDialer(Namespace::current("test")?)))
}

fn proxy_with(dialer: Arc<dyn Dialer>) -> Result<Proxy> {
    proxy_after(dialer, Handover::default())
}

fn proxy_after(dialer: Arc<dyn Dialer>, handover: Handover) -> Result<Proxy> {
    let here = Namespace::current("test")?;
    Ok(Proxy::start(Config {
        node: Arc::clone(&here),
        host: here,
        dialer,
        translator: None,
        handover,
    })?)
}

fn ready(addresses: &[SocketAddr]) -> Vec<Backend> {
    addresses
        .iter()
        .map(|&address| Backend {
            address,
            terminating: false,
        })
        .collect()
}

fn service(to: SocketAddr, protocol: Protocol, backends: Vec<Backend>) -> Service {
    Service {
        name: "default/web".into(),
        addresses: vec![to.ip()],
        ports: vec![Port {
            name: "http".into(),
            protocol,
            port: to.port(),
            node_port: None,
            backends,
        }],
        affinity: None,
        host_addresses: Vec::new(),
        external: Vec::new(),
        clients: None,
    }
}

/// A server that counts connections, says which backend it is and echoes.
async fn backend(name: u8) -> Result<(SocketAddr, Arc<AtomicUsize>)> {
    let listener = TcpListener::bind((address(), 0)).await?;
    let at = listener.local_addr()?;
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    tokio::spawn(async move {
        loop {
            // Some tests leave no descriptors, to the backend either.
            let Ok((mut stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            };
            counter.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                stream.write_u8(name).await?;
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await?;
                write.shutdown().await
            });
        }
    });
    Ok((at, count))
}

/// Asks once, with an answer read to its end; returns the backend's name.
async fn ask(to: SocketAddr) -> io::Result<u8> {
    timeout(SOON, async {
        let mut stream = TcpStream::connect(to).await?;
        stream.write_all(b"hello").await?;
        stream.shutdown().await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        if answer.get(1..) == Some(b"hello") {
            Ok(answer[0])
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    })
    .await?
}

/// Returns a port without a listener.
async fn closed_port() -> Result<SocketAddr> {
    Ok(TcpListener::bind((address(), 0)).await?.local_addr()?)
}

/// Port of the services: no privilege needed.
const HIGH: u16 = 8080;

fn service_address() -> SocketAddr {
    SocketAddr::from((address(), HIGH))
}

/// A proxy with one TCP service, the listener that is its only backend, and the service's address.
async fn served() -> Result<(Proxy, TcpListener, SocketAddr)> {
    let proxy = proxy()?;
    let listener = TcpListener::bind((address(), 0)).await?;
    let to = service_address();
    proxy
        .set(service(to, Protocol::Tcp, ready(&[listener.local_addr()?])))
        .await?;
    Ok((proxy, listener, to))
}

/// Formats an address as in /proc/self/net/tcp.
fn in_proc(address: SocketAddr) -> String {
    let IpAddr::V4(ip) = address.ip() else {
        return String::new();
    };
    format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port())
}

/// Returns a listener with a full accept queue: the kernel lets further connections hang until the queued one
/// is accepted.
async fn hanging() -> Result<(TcpListener, SocketAddr, TcpStream)> {
    let listener = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
    listener.bind(&SocketAddr::from((address(), 0)).into())?;
    listener.listen(0)?;
    let listener = TcpListener::from_std(listener.into())?;
    let at = listener.local_addr()?;
    Ok((listener, at, TcpStream::connect(at).await?))
}

/// Runs one of the tests in a process of its own: they measure or change the process.
fn alone(name: &str) -> Result<bool> {
    if std::env::var_os("SKIFF_ALONE").is_some() {
        return Ok(true);
    }
    let outcome = Command::new(std::env::current_exe()?)
        .args(["--exact", name, "--nocapture"])
        .env("SKIFF_ALONE", "1")
        .output()?;
    let said = String::from_utf8_lossy(&outcome.stderr);
    print!("{}{said}", String::from_utf8_lossy(&outcome.stdout));
    ensure!(outcome.status.success(), "{said}");
    let has_run = String::from_utf8_lossy(&outcome.stdout).contains(" 1 passed");
    ensure!(has_run, "there is no test named {name}");
    Ok(false)
}

fn limit_descriptors(count: u64) -> Result<()> {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    ensure!(count <= hard, "needs {count} descriptors");
    setrlimit(Resource::RLIMIT_NOFILE, count, hard)?;
    Ok(())
}
