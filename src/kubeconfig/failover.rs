//! A client that goes on with another server of its cluster when one fails.
//!
//! It probes for a ready server before the first request, and again after a failure. A request is sent a
//! second time only if it is a read, or if no connection was made for it.

use std::{
    error::Error,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use http::{Method, Request, Response, StatusCode, Uri, header::UPGRADE};
use hyper_util::client::legacy;
use kube::{Client, Config, client::Body};
use tokio::time::{Instant, timeout_at};
use tower::BoxError;

/// How long the preferred server may take before the others are probed too.
const HEAD_START: Duration = Duration::from_secs(1);
/// How long the probes wait for a ready server, once one that is not ready has answered.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug, thiserror::Error)]
pub enum FailoverError {
    /// The text has each server with its failure.
    #[error("no server answers: {0}")]
    NoServer(String),
    #[error("the request to {server} may or may not have been carried out")]
    Uncertain {
        server: String,
        source: Box<kube::Error>,
    },
}

/// The servers of one cluster. Its clones share the choice of the server.
#[derive(Clone)]
pub struct Failover(Arc<Shared>);

struct Shared {
    /// The kubeconfig's server, and then the others.
    servers: Vec<Server>,
    /// The index of the server that was chosen last.
    current: AtomicUsize,
    /// The index of the server that the next probes prefer.
    preferred: AtomicUsize,
    needs_probe: AtomicBool,
    /// Lets concurrent requests share one round of probes.
    probing: tokio::sync::Mutex<()>,
}

struct Server {
    config: Config,
    /// The client is built at its first use, because that may run a login plugin.
    client: OnceLock<Client>,
}

impl Server {
    fn client(&self) -> Result<&Client, kube::Error> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let built = Client::try_from(self.config.clone())?;
        Ok(self.client.get_or_init(|| built))
    }

    fn address(&self) -> String {
        self.config
            .cluster_url
            .to_string()
            .trim_end_matches('/')
            .to_owned()
    }

    /// Returns whether the server is ready. One that refuses the credentials counts, because all others would
    /// too.
    async fn probe(&self) -> Result<bool, kube::Error> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static("/readyz");
        Ok(!self.client()?.send(request).await?.status().is_server_error())
    }
}

/// Asks for new probes when it is dropped, as when a caller stops waiting for a server that hangs.
struct ProbeOnDrop<'a>(Option<&'a AtomicBool>);

impl Drop for ProbeOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(needs_probe) = self.0 {
            needs_probe.store(true, Relaxed);
        }
    }
}

impl Failover {
    /// Prefers the server of `first`. It contacts none, and must be called in a runtime.
    pub(super) fn new(first: Config, others: impl Iterator<Item = Config>) -> Result<Self, kube::Error> {
        let server = |config| Server {
            config,
            client: OnceLock::new(),
        };
        let servers = Vec::from_iter(std::iter::once(first).chain(others).map(server));
        servers[0].client()?;
        Ok(Self(Arc::new(Shared {
            needs_probe: AtomicBool::new(servers.len() > 1),
            servers,
            current: AtomicUsize::new(0),
            preferred: AtomicUsize::new(0),
            probing: tokio::sync::Mutex::default(),
        })))
    }

    /// Returns a client whose requests go to any server that works. It must be called in a runtime.
    pub fn client(&self) -> Client {
        if let [only] = &self.0.servers[..]
            && let Some(client) = only.client.get()
        {
            return client.clone();
        }
        let shared = self.0.clone();
        let service = tower::service_fn(move |request| {
            let shared = shared.clone();
            async move { shared.send(request).await }
        });
        Client::new(service, &self.0.servers[0].config.default_namespace)
    }

    /// Returns a client that stays with one server, for requests whose answers must fit together.
    pub async fn client_of_one(&self) -> anyhow::Result<Client> {
        Ok(self.0.servers[self.0.choose().await?].client()?.clone())
    }

    fn current(&self) -> &Server {
        &self.0.servers[self.0.current.load(Relaxed)]
    }

    /// Returns the settings of the kubeconfig's own server.
    pub fn config(&self) -> &Config {
        &self.0.servers[0].config
    }

    /// Returns the URL of the server that was chosen last.
    pub fn url(&self) -> &Uri {
        &self.current().config.cluster_url
    }

    /// Returns [`Self::url`] as a kubeconfig has it.
    pub fn address(&self) -> String {
        self.current().address()
    }

    /// Returns the address of the kubeconfig's server, if another one is in use.
    pub fn skipped(&self) -> Option<String> {
        (self.0.current.load(Relaxed) != 0).then(|| self.0.servers[0].address())
    }
}

impl Shared {
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (head, mut body) = request.into_parts();
        // `exec` is a GET with an upgrade.
        let is_read =
            matches!(head.method, Method::GET | Method::HEAD) && !head.headers.contains_key(UPGRADE);
        let mut attempts = 1..self.servers.len();
        loop {
            let index = self.choose().await?;
            let server = &self.servers[index];
            let copy = body.try_clone();
            let mut guard = ProbeOnDrop(Some(&self.needs_probe));
            let sent = server
                .client()?
                .send(Request::from_parts(head.clone(), body))
                .await;
            guard.0.take();
            let error = match sent {
                Ok(response) => {
                    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                        self.leave(index);
                    }
                    return Ok(response);
                }
                Err(error) => error,
            };
            self.leave(index);
            if !is_read && !is_unsent(&error) {
                return Err(Box::new(FailoverError::Uncertain {
                    server: server.address(),
                    source: Box::new(error),
                }));
            }
            match copy.zip(attempts.next()) {
                Some((copy, _)) => body = copy,
                None => return Err(error.into()),
            }
        }
    }

    /// Makes the next request probe again, starting with the server after this one.
    fn leave(&self, index: usize) {
        if self.current.load(Relaxed) == index {
            self.preferred.store((index + 1) % self.servers.len(), Relaxed);
            self.needs_probe.store(true, Relaxed);
        }
    }

    /// Returns the index of the server for the next request.
    async fn choose(&self) -> Result<usize, FailoverError> {
        let _probing = self.probing.lock().await;
        if self.needs_probe.load(Relaxed) {
            let index = self.find_ready().await?;
            self.current.store(index, Relaxed);
            self.preferred.store(index, Relaxed);
            self.needs_probe.store(false, Relaxed);
        }
        Ok(self.current.load(Relaxed))
    }

    /// Returns a ready server, or else one that answers, which can then say why the cluster does not work.
    async fn find_ready(&self) -> Result<usize, FailoverError> {
        let started = Instant::now();
        let preferred = self.preferred.load(Relaxed);
        let probe = |index: usize| async move { (index, self.servers[index].probe().await) };
        let mut probes = FuturesUnordered::from_iter([probe(preferred)]);
        let mut unprobed = Vec::from_iter((0..self.servers.len()).filter(|index| *index != preferred));
        let mut failures = vec!["timed out".to_owned(); self.servers.len()];
        let mut unready = None;
        loop {
            let limit = match unready {
                _ if !unprobed.is_empty() => HEAD_START,
                Some(_) => READY_TIMEOUT,
                None => PROBE_TIMEOUT,
            };
            match timeout_at(started + limit, probes.next()).await {
                Ok(Some((index, Ok(true)))) => return Ok(index),
                Ok(Some((index, Ok(false)))) => unready = unready.or(Some(index)),
                Ok(Some((index, Err(error)))) => {
                    failures[index] = causes(&error).last().unwrap_or(&error).to_string();
                }
                Ok(None) | Err(_) if unprobed.is_empty() => break,
                Ok(None) | Err(_) => {}
            }
            probes.extend(unprobed.drain(..).map(probe));
        }
        unready.ok_or_else(|| {
            let all = self.servers.iter().zip(failures);
            let lines = all.map(|(server, failure)| format!("{}: {failure}", server.address()));
            FailoverError::NoServer(Vec::from_iter(lines).join("; "))
        })
    }
}

fn causes(error: &kube::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// Whether a request has failed before it had a connection.
fn is_unsent(error: &kube::Error) -> bool {
    let mut errors = causes(error).filter_map(|cause| cause.downcast_ref::<legacy::Error>());
    errors.any(legacy::Error::is_connect)
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, sync::Mutex};

    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
        task::JoinHandle,
    };

    use super::*;

    /// A server on loopback that records the methods of all requests but probes.
    struct Mock {
        address: SocketAddr,
        methods: Arc<Mutex<Vec<String>>>,
        task: JoinHandle<()>,
    }

    impl Mock {
        /// Answers probes with `ready`, and other requests with `code`. Without a code it closes the
        /// connection.
        async fn start(ready: u16, code: Option<u16>) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let methods = Arc::new(Mutex::new(Vec::new()));
            let seen = methods.clone();
            let task = tokio::spawn(async move {
                loop {
                    let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                    let mut head = String::new();
                    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
                    let code = if head.contains("/readyz") {
                        Some(ready)
                    } else {
                        seen.lock()
                            .unwrap()
                            .extend(head.split_whitespace().next().map(str::to_owned));
                        code
                    };
                    if let Some(code) = code {
                        let answer =
                            format!("HTTP/1.1 {code} -\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
                        stream.write_all(answer.as_bytes()).await.unwrap();
                    }
                }
            });
            Self {
                address,
                methods,
                task,
            }
        }

        fn seen(&self) -> String {
            self.methods.lock().unwrap().join(" ")
        }

        async fn stop(self) {
            self.task.abort();
            self.task.await.unwrap_err();
        }
    }

    fn client(addresses: &[SocketAddr]) -> Client {
        let mut configs = addresses.iter().map(|address| {
            let mut config = Config::new(format!("http://{address}").parse().unwrap());
            config.default_retry = false;
            config.root_cert = Some(Vec::new());
            config
        });
        Failover::new(configs.next().unwrap(), configs).unwrap().client()
    }

    async fn send(client: &Client, method: Method) -> Result<u16, String> {
        let request = Request::builder().method(method).uri("/x").body(Body::empty());
        let sent = client.send(request.unwrap()).await;
        sent.map(|response| response.status().as_u16())
            .map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn a_server_that_hangs_or_is_not_ready_gets_no_request() {
        let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let unready = Mock::start(500, Some(503)).await;
        let ready = Mock::start(200, Some(200)).await;
        let all = client(&[hanging.local_addr().unwrap(), unready.address, ready.address]);
        assert_eq!(send(&all, Method::POST).await, Ok(200));
        assert_eq!((unready.seen(), ready.seen()), ("".into(), "POST".into()));
    }

    #[tokio::test]
    async fn without_a_ready_server_one_that_answers_gives_the_reason() {
        let gone = Mock::start(200, None).await;
        let unready = Mock::start(500, Some(503)).await;
        let addresses = [gone.address, unready.address];
        gone.stop().await;
        assert_eq!(send(&client(&addresses), Method::GET).await, Ok(503));
        unready.stop().await;
        let error = send(&client(&addresses), Method::GET).await.unwrap_err();
        assert!(
            addresses
                .iter()
                .all(|address| error.contains(&address.to_string())),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_read_is_repeated_and_a_write_that_may_have_arrived_is_not() {
        let dropping = Mock::start(200, None).await;
        let other = Mock::start(200, Some(200)).await;
        let addresses = [dropping.address, other.address];
        assert_eq!(send(&client(&addresses), Method::GET).await, Ok(200));
        let writer = client(&addresses);
        let error = send(&writer, Method::DELETE).await.unwrap_err();
        assert!(error.contains("may or may not"), "{error}");
        assert_eq!(send(&writer, Method::PUT).await, Ok(200));
        assert_eq!(
            (dropping.seen(), other.seen()),
            ("GET DELETE".into(), "GET PUT".into())
        );
    }

    #[tokio::test]
    async fn a_write_that_found_no_connection_goes_to_the_next_server() {
        let first = Mock::start(200, Some(200)).await;
        let second = Mock::start(200, Some(201)).await;
        let both = client(&[first.address, second.address]);
        assert_eq!(send(&both, Method::GET).await, Ok(200));
        first.stop().await;
        assert_eq!(send(&both, Method::POST).await, Ok(201));
    }
}
