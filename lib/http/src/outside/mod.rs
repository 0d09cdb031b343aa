//! The client of registries, buckets, certificate authorities, OIDC issuers and downloads.

mod hosts;
mod machine;
mod proxy;
#[cfg(test)]
mod tests;

use std::{fmt, io, sync::Arc, time::Duration};

use reqwest::{
    ClientBuilder, Method, Proxy, Request, RequestBuilder, Response, StatusCode, redirect::Policy,
};
use rustls::ClientConfig;
use url::Url;

pub use self::{hosts::Hosts, machine::reach_machine_through};
use self::{
    machine::{LoopbackOnly, Machine},
    proxy::Proxies,
};
use crate::BodyError;

/// The limits of a [`Client`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The time for a connection, with the proxy's tunnel and the TLS handshake.
    pub connect_timeout: Duration,
    /// The time for the rest of a request.
    pub deadline: Deadline,
    /// The most redirects that a request follows. With 0, a redirect is returned as the response.
    pub max_redirects: usize,
    /// Whether plain HTTP is refused, also after a redirect.
    pub is_https_only: bool,
}

/// When a request times out.
#[derive(Clone, Copy, Debug)]
pub enum Deadline {
    /// After this time in all, unless the request has a timeout of its own.
    Total(Duration),
    /// When the server has sent nothing for this time. This suits downloads, but not uploads.
    Silence(Duration),
}

/// A failed request. No message has a path or a query, which may hold a signature, or a proxy's password.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("set up an HTTP request")]
    Setup(#[source] reqwest::Error),
    #[error("the proxy {0} is not supported: its URL must start with http:// or https://")]
    ProxyScheme(String),
    #[error(
        "the variable {0} is malformed: write it as http://[USER:PASSWORD@]HOST[:PORT], and percent-encode \
         the special characters of the login, such as %23 for #"
    )]
    ProxyVariable(String),
    #[error("connect to {route}: the proxy answered {status}")]
    ProxyRefused { route: Route, status: StatusCode },
    /// No response arrived, or an incomplete one. The message ends with the innermost cause.
    #[error("{} {route}: {}", if .cause.is_connect() { "connect to" } else { "read from" }, describe(.cause))]
    Transport { route: Route, cause: reqwest::Error },
    #[error("{server} sent a response larger than {limit} bytes")]
    TooLong { server: String, limit: usize },
}

impl Error {
    /// Returns the failure of TLS that caused this error, if there is one.
    pub fn tls(&self) -> Option<&rustls::Error> {
        match self {
            Self::Transport { cause, .. } => causes(cause).find_map(|error| error.downcast_ref()),
            _ => None,
        }
    }
}

fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |&error| match error.downcast_ref::<io::Error>() {
        // The `source` of an I/O error skips the error that it wraps.
        Some(error) => error.get_ref().map(|inner| inner as &dyn std::error::Error),
        None => error.source(),
    })
}

fn describe(error: &reqwest::Error) -> String {
    match causes(error).last() {
        Some(cause) if !error.is_timeout() => cause.to_string(),
        _ => "timed out".to_owned(),
    }
}

/// The server of a request and the proxy before it, each as `HOST` or `HOST:PORT`.
#[derive(Debug)]
pub struct Route {
    server: String,
    proxy: Option<String>,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.proxy {
            Some(proxy) => write!(f, "{} through the proxy {proxy}", self.server),
            None => f.write_str(&self.server),
        }
    }
}

/// Returns `HOST` or `HOST:PORT`.
pub fn authority(url: &Url) -> String {
    let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
    format!("{}{port}", url.host_str().unwrap_or_default())
}

/// Follows up to `most` redirects, but none to a URL whose proxy cannot be used.
fn redirects(most: usize, proxies: Arc<Proxies>) -> Policy {
    let limited = Policy::limited(most);
    Policy::custom(move |attempt| match proxies.choose(attempt.url()) {
        Ok(_) => limited.redirect(attempt),
        Err(error) => attempt.error(error),
    })
}

/// A pool of connections, which clones share.
#[derive(Clone)]
pub struct Client {
    inner: reqwest::Client,
    machine: Option<Machine>,
    tls: Arc<ClientConfig>,
    proxies: Arc<Proxies>,
    connect_timeout: Duration,
}

#[expect(clippy::disallowed_methods, reason = "this is the wrapper")]
impl Client {
    /// Creates a client that obeys the proxy variables of this process. `tls` comes from `skiff_socket::tls`.
    pub fn new(tls: ClientConfig, options: Options) -> Result<Self, Error> {
        Self::with_hosts(tls, options, Hosts::default())
    }

    /// Creates a client like [`Self::new`], which looks names up in `hosts` first, except those of proxies.
    pub fn with_hosts(tls: ClientConfig, options: Options, hosts: Hosts) -> Result<Self, Error> {
        let proxies =
            Proxies::from_variables(|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()));
        Self::with_proxies(tls, options, hosts, proxies)
    }

    fn with_proxies(
        tls: ClientConfig,
        options: Options,
        mut hosts: Hosts,
        proxies: Proxies,
    ) -> Result<Self, Error> {
        // The author of `hosts` must not get the user's login for a proxy.
        for name in proxies.names() {
            hosts.remove(name);
        }
        let proxies = Arc::new(proxies);
        let builder = || {
            let chooser = Arc::clone(&proxies);
            // A URL whose proxy cannot be used never gets here: `execute` and `redirects` refuse it.
            let proxy = Proxy::custom(move |url| chooser.choose(url).ok().flatten().cloned());
            let builder = Self::builder(&tls, proxy)
                .connect_timeout(options.connect_timeout)
                .https_only(options.is_https_only);
            let builder = match options.deadline {
                Deadline::Total(time) => builder.timeout(time),
                Deadline::Silence(time) => builder.read_timeout(time),
            };
            match options.max_redirects {
                0 => builder,
                most => builder.redirect(redirects(most, Arc::clone(&proxies))),
            }
        };
        let mut machine = None;
        if let Some(runtime) = machine::runtime() {
            let client = builder().dns_resolver(LoopbackOnly(hosts.clone())).build();
            let client = client.map_err(Error::Setup)?;
            machine = Some(Machine { runtime, client });
        }
        Ok(Self {
            inner: builder().dns_resolver(hosts).build().map_err(Error::Setup)?,
            machine,
            tls: Arc::new(tls),
            proxies,
            connect_timeout: options.connect_timeout,
        })
    }

    fn builder(tls: &ClientConfig, proxy: Proxy) -> ClientBuilder {
        reqwest::Client::builder()
            .tls_backend_preconfigured(tls.clone())
            .proxy(proxy)
            .redirect(Policy::none())
            .user_agent(concat!("skiff/", env!("CARGO_PKG_VERSION")))
    }

    /// Starts a request for [`Self::send`].
    pub fn request(&self, method: Method, url: impl reqwest::IntoUrl) -> RequestBuilder {
        self.inner.request(method, url)
    }

    /// Sends a request, and returns a response of any status.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        let request = request
            .build()
            .map_err(|error| Error::Setup(error.without_url()))?;
        self.execute(request).await
    }

    /// Sends a request that has been built, and returns a response of any status.
    pub async fn execute(&self, request: Request) -> Result<Response, Error> {
        let url = request.url().clone();
        let peer = self.proxies.choose(&url)?.unwrap_or(&url);
        let error = match self.deliver(request, peer).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let url = error.url().cloned().unwrap_or(url);
        let is_refusal =
            error.is_connect() && !error.is_timeout() && !causes(&error).any(|cause| cause.is::<io::Error>());
        if is_refusal && let Some(status) = self.tunnel_refusal(&url).await {
            let route = self.route(&url);
            return Err(Error::ProxyRefused { route, status });
        }
        Err(self.transport_error(error, &url))
    }

    /// Sends a request whose connection goes to `peer`: in this network namespace, or else on the machine.
    async fn deliver(&self, request: Request, peer: &Url) -> reqwest::Result<Response> {
        let Some(machine) = &self.machine else {
            return self.inner.execute(request).await;
        };
        let (request, spare) = machine::with_spare(request);
        match self.inner.execute(request).await {
            Err(error) => machine.retry(spare, peer, error).await,
            answered => answered,
        }
    }

    /// Asks the proxy once more for a tunnel to `url`, because reqwest discards the status of a refusal.
    /// Returns `None` unless it refuses again, and the caller then reports the first error.
    async fn tunnel_refusal(&self, url: &Url) -> Option<StatusCode> {
        if url.scheme() != "https" {
            return None;
        }
        let proxy = self.proxies.choose(url).ok()??;
        let client = Self::builder(&self.tls, Proxy::all(proxy.clone()).ok()?)
            .build()
            .ok()?;
        // A request for a plain URL goes to the proxy itself, with the proxy's credentials.
        let target = format!("http://{}:{}", url.host_str()?, url.port_or_known_default()?);
        let request = client
            .request(Method::CONNECT, target)
            .timeout(self.connect_timeout);
        let status = request.send().await.ok()?.status();
        (!status.is_success()).then_some(status)
    }

    /// Reads a response whose body has at most `limit` bytes.
    pub async fn read(&self, response: Response, limit: usize) -> Result<http::Response<Vec<u8>>, Error> {
        let url = response.url().clone();
        let (head, body) = http::Response::from(response).into_parts();
        match crate::read_body(body, limit).await {
            Ok(body) => Ok(http::Response::from_parts(head, body)),
            Err(BodyError::Read(error)) => Err(self.transport_error(error, &url)),
            Err(BodyError::TooLong(limit)) => Err(Error::TooLong {
                server: authority(&url),
                limit,
            }),
        }
    }

    /// Describes a failure of the connection to `url`, for a caller that reads a body in pieces.
    pub fn transport_error(&self, error: reqwest::Error, url: &Url) -> Error {
        Error::Transport {
            route: self.route(url),
            cause: error.without_url(),
        }
    }

    fn route(&self, url: &Url) -> Route {
        Route {
            server: authority(url),
            proxy: self.proxies.choose(url).ok().flatten().map(authority),
        }
    }
}
