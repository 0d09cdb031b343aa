//! Health-check node ports, where a load balancer asks whether this node has endpoints of a Service whose
//! external traffic policy is `Local`.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use skiff_netns_proxy::succession::{Task, in_runtime, sockets};
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tracing::debug;

/// The timeout for reading a request's headers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// More than any load balancer's request.
const MAX_HEADER_BYTES: usize = 8192;

/// One task for each address of a port, with the permit for its listener.
pub(super) type Listeners = Vec<(Task, Permit)>;
/// Returns the whole response to a request for a path.
pub(super) type Responder = Arc<dyn Fn(&str) -> String + Send + Sync>;

struct HealthPort {
    port: u16,
    endpoints: Arc<AtomicUsize>,
    _listeners: Listeners,
}

/// The health-check ports that are listened on.
#[derive(Default)]
pub(super) struct HealthPorts {
    by_service: HashMap<String, HealthPort>,
    /// The addresses at which the ports listen; empty for all.
    addresses: Vec<IpAddr>,
}

impl HealthPorts {
    /// Creates ports that listen only where node ports do: at `addresses`, or everywhere if that is empty.
    pub fn new(addresses: Vec<IpAddr>) -> Self {
        Self {
            by_service: HashMap::new(),
            addresses,
        }
    }

    /// Makes `name` answer on this port with this many endpoints, or not at all.
    ///
    /// # Errors
    /// The port cannot be bound. The error comes with its address.
    pub async fn set(
        &mut self,
        name: &str,
        wanted: Option<(u16, usize)>,
    ) -> Result<(), (SocketAddr, io::Error)> {
        let Some((port, endpoints)) = wanted else {
            self.by_service.remove(name);
            return Ok(());
        };
        if let Some(health) = self.by_service.get(name).filter(|health| health.port == port) {
            health.endpoints.store(endpoints, Relaxed);
            return Ok(());
        }
        self.by_service.remove(name);
        let endpoints = Arc::new(AtomicUsize::new(endpoints));
        let service = name.to_owned();
        let count = Arc::clone(&endpoints);
        let respond = move |_: &str| answer(&service, count.load(Relaxed));
        let listeners = open(&self.addresses, port, name, Arc::new(respond)).await?;
        let health = HealthPort {
            port,
            endpoints,
            _listeners: listeners,
        };
        self.by_service.insert(name.to_owned(), health);
        Ok(())
    }
}

/// Listens for `owner` at `addresses`, or everywhere if there are none.
pub(super) async fn open(
    addresses: &[IpAddr],
    port: u16,
    owner: &str,
    respond: Responder,
) -> Result<Listeners, (SocketAddr, io::Error)> {
    let mut sockets = BTreeSet::from_iter(addresses.iter().map(|ip| SocketAddr::new(*ip, port)));
    if sockets.is_empty() || addresses.iter().any(IpAddr::is_unspecified) {
        sockets = BTreeSet::from([everywhere(port)]);
    }
    let mut listeners = Vec::new();
    for address in sockets {
        let permit = DESCRIPTORS.take(Pool::Listeners, Holder::namespace_of(owner), 1);
        let permit = permit.map_err(|error| (address, io::Error::from(error)))?;
        let accepting = accept(listen(address).await?, Arc::clone(&respond));
        listeners.push((Task::serve(accepting), permit));
    }
    Ok(listeners)
}

/// Answers the health checks of one listener.
async fn accept(listener: TcpListener, respond: Responder) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let Ok(permit) = DESCRIPTORS.take(Pool::Monitoring, Holder::outside(from.ip()), 1) else {
                    continue;
                };
                tokio::spawn(timeout(
                    REQUEST_TIMEOUT,
                    serve(stream, Arc::clone(&respond), permit),
                ));
            }
            Err(error) => {
                debug!(%error, "a health check was not accepted");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Returns the address of a health-check port that listens on all addresses.
pub(super) fn everywhere(port: u16) -> SocketAddr {
    SocketAddr::from(([0_u16; 8], port))
}

/// Takes over the predecessor's listener, or binds a new one.
async fn listen(address: SocketAddr) -> Result<TcpListener, (SocketAddr, io::Error)> {
    let name = if address.ip().is_unspecified() {
        format!("health/host/{}", address.port())
    } else {
        format!("health/host/{address}")
    };
    let failed = |error| (address, error);
    let listener = match sockets::claim(&name) {
        Some(inherited) => inherited.into(),
        None => bind(address).await?.into_std().map_err(failed)?,
    };
    sockets::offer(name, &listener);
    in_runtime(|| TcpListener::from_std(listener)).map_err(failed)
}

/// Listens at an address. All addresses are those of IPv4 if the host has no IPv6.
async fn bind(address: SocketAddr) -> Result<TcpListener, (SocketAddr, io::Error)> {
    match TcpListener::bind(address).await {
        Err(error) if address.ip().is_unspecified() && error.kind() != io::ErrorKind::AddrInUse => {
            let all = SocketAddr::from(([0_u8; 4], address.port()));
            TcpListener::bind(all).await.map_err(|error| (all, error))
        }
        other => other.map_err(|error| (address, error)),
    }
}

/// Returns the response that kube-proxy gives.
fn answer(service: &str, endpoints: usize) -> String {
    let (namespace, name) = service.split_once('/').unwrap_or_default();
    let body = serde_json::json!({
        "service": {"namespace": namespace, "name": name},
        "localEndpoints": endpoints,
        "serviceProxyHealthy": true,
    });
    let weight = format!("X-Load-Balancing-Endpoint-Weight: {endpoints}\r\n");
    response(endpoints > 0, &weight, &body)
}

/// Returns a response with a JSON body. Each line of `headers` ends with CRLF.
pub(super) fn response(is_healthy: bool, headers: &str, body: &serde_json::Value) -> String {
    let status = if is_healthy {
        "200 OK"
    } else {
        "503 Service Unavailable"
    };
    let body = body.to_string();
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nX-Content-Type-Options: nosniff\r\n\
         {headers}Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

/// Answers one request, regardless of its method.
async fn serve(mut stream: TcpStream, respond: Responder, _permit: Permit) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.windows(4).any(|end| end == b"\r\n\r\n") {
        if request.len() > MAX_HEADER_BYTES || stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let request = String::from_utf8_lossy(&request);
    let path = request.split([' ', '?']).nth(1).unwrap_or_default();
    stream.write_all(respond(path).as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn get(port: u16) -> io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n").await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    }

    #[tokio::test]
    async fn a_load_balancer_learns_whether_there_are_endpoints_here() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = free.local_addr().unwrap().port();
        let mut health_ports = HealthPorts::default();
        let (_, error) = health_ports
            .set("default/web", Some((port, 1)))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(free);
        health_ports.set("default/web", Some((port, 2))).await.unwrap();
        let healthy = get(port).await.unwrap();
        assert!(
            healthy.starts_with("HTTP/1.1 200 ") && healthy.contains("\"localEndpoints\":2"),
            "{healthy}"
        );
        health_ports.set("default/web", Some((port, 0))).await.unwrap();
        let empty = get(port).await.unwrap();
        assert!(
            empty.starts_with("HTTP/1.1 503 ") && empty.contains("Endpoint-Weight: 0\r\n"),
            "{empty}"
        );
        health_ports.set("default/web", None).await.unwrap();
        tokio::task::yield_now().await;
        assert!(get(port).await.is_err());
    }

    #[tokio::test]
    async fn a_health_check_port_listens_only_at_the_addresses_of_node_ports() {
        for last in [1, 2] {
            let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = free.local_addr().unwrap().port();
            drop(free);
            let mut health_ports = HealthPorts::new(vec![[127, 0, 0, last].into()]);
            health_ports.set("default/web", Some((port, 1))).await.unwrap();
            assert_eq!(TcpStream::connect(("127.0.0.1", port)).await.is_ok(), last == 1);
            assert_eq!(get(port).await.is_ok_and(|answer| !answer.is_empty()), last == 1);
        }
    }

    #[tokio::test]
    async fn a_client_that_never_completes_its_request_is_disconnected() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        let mut health_ports = HealthPorts::default();
        health_ports.set("default/web", Some((port, 1))).await.unwrap();
        let mut silent = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let mut partial = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        partial.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        // Accepted in order: once this one is answered, the timers of the others run.
        get(port).await.unwrap();
        tokio::time::pause();
        tokio::time::advance(REQUEST_TIMEOUT).await;
        tokio::time::resume();
        for client in [&mut silent, &mut partial] {
            let read = timeout(REQUEST_TIMEOUT, client.read(&mut [0])).await.unwrap();
            assert!(!matches!(read, Ok(1)));
        }
    }
}
