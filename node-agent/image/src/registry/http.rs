//! HTTP requests to registries and token services: retries, and errors that name their cause.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use reqwest::{
    Method, Request, RequestBuilder, Response, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, LOCATION, RETRY_AFTER},
};
use serde_json::Value;
pub use skiff_http::outside::authority;
use skiff_http::outside::{self, Client, Deadline, Hosts, Options};

use super::{endpoint::Endpoint, listeners::ListenerCheck, tls};
use crate::manifest::MAX_DOCUMENT_BYTES;

const CLIENT_OPTIONS: Options = Options {
    connect_timeout: Duration::from_secs(15),
    deadline: Deadline::Silence(Duration::from_secs(60)),
    // `Http::send` follows redirects itself.
    max_redirects: 0,
    is_https_only: false,
};
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const RETRIES: u32 = 4;
const MAX_REDIRECTS: usize = 10;
/// A pull fails rather than wait longer than this for `Retry-After`. The pod's backoff takes over.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
/// Most characters of a server's error text that are shown.
const MAX_REASON: usize = 300;

/// Why a request failed. No message has a query string, which may hold a signature.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// No response, or an incomplete one.
    #[error("{0}")]
    Transport(String),
    #[error("{server} returned {status}{reason}")]
    Status {
        server: String,
        status: StatusCode,
        /// Empty, or starts with a separator.
        reason: String,
    },
    /// A response that makes no sense, or a local setting that does not work.
    #[error(transparent)]
    Invalid(#[from] anyhow::Error),
}

impl RequestError {
    /// Describes a failed request for `url`.
    pub fn new(error: outside::Error, url: &Url) -> Self {
        match error {
            outside::Error::Transport { .. } | outside::Error::ProxyRefused { .. } => {
                let explained = error.tls().and_then(|error| tls::explain(error, &authority(url)));
                Self::Transport(explained.unwrap_or_else(|| error.to_string()))
            }
            error => Self::Invalid(error.into()),
        }
    }

    /// Describes an unsuccessful response. `role` is "the registry" or "the token service".
    pub async fn status(http: &Http, role: &str, response: Response) -> Self {
        let status = response.status();
        let wait = retry_after(&response);
        let server = format!("{role} at {}", authority(response.url()));
        // The status is reported even if its explanation cannot be read.
        let body = http.read_body(response).await.unwrap_or_default();
        let mut reason = error_text(&body)
            .map(|text| format!(": {text}"))
            .unwrap_or_default();
        if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
            reason += &format!(" (retry after {} s)", wait.as_secs());
        }
        Self::Status {
            server,
            status,
            reason,
        }
    }
}

/// Extracts the messages of a registry or OAuth error, or else plain text, as one short line.
fn error_text(body: &[u8]) -> Option<String> {
    // A body that is not JSON is shown as text.
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let errors = json["errors"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|error| &error["message"]);
    let fields = ["error_description", "details", "message"].map(|name| &json[name]);
    let messages: Vec<_> = errors.chain(fields).filter_map(Value::as_str).collect();
    let text = if messages.is_empty() {
        String::from_utf8_lossy(body).into_owned()
    } else {
        messages.join("; ")
    };
    let line = text.trim().chars().map(|c| if c.is_control() { ' ' } else { c });
    Some(line.take(MAX_REASON).collect::<String>()).filter(|line| !line.is_empty() && !line.starts_with('<'))
}

/// Whether the same request may succeed later.
pub fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504)
}

/// `Retry-After` is a number of seconds or a date (RFC 9110, 10.2.3).
fn retry_after(response: &Response) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?;
    text.parse().map(Duration::from_secs).ok().or_else(|| {
        let date = jiff::fmt::rfc2822::parse(text).ok()?.timestamp();
        Some(
            date.duration_since(jiff::Timestamp::now())
                .try_into()
                .unwrap_or_default(),
        )
    })
}

/// Returns whether credentials for `owner` may be sent to `url`: the same origin, or the same server over
/// HTTPS.
pub fn may_receive_credentials(owner: &Url, url: &Url) -> bool {
    url.origin() == owner.origin() || (url.scheme() == "https" && authority(url) == authority(owner))
}

fn redirect_target(response: &Response) -> Option<Url> {
    if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
        return None;
    }
    let location = response.headers().get(LOCATION)?;
    response
        .url()
        .join(str::from_utf8(location.as_bytes()).ok()?)
        .ok()
}

/// Exponential backoff with a limited number of retries.
#[derive(Default)]
pub struct Backoff(u32);

impl Backoff {
    /// Waits before a retry, for `asked` if the server has asked for a pause. Returns false at once if there
    /// is to be no retry.
    pub async fn wait(&mut self, asked: Option<Duration>) -> bool {
        let pause = asked.unwrap_or(skiff_support::backoff::delay(
            FIRST_BACKOFF,
            MAX_RETRY_AFTER,
            self.0,
        ));
        if self.0 == RETRIES || pause > MAX_RETRY_AFTER {
            return false;
        }
        self.0 += 1;
        tokio::time::sleep(pause).await;
        true
    }
}

/// The connections of one pull to one endpoint, its token service and the servers that it redirects to.
pub struct Http {
    pub client: Client,
    /// The names that the client resolves first.
    pub names: Hosts,
    /// Further headers, which only the server at `root` gets. Those of a request replace them.
    pub headers: HeaderMap,
    root: Url,
    /// The files that also apply to other servers.
    common_files: tls::TlsFiles,
    /// Until then a failure to connect is final, so that the next endpoint is tried without delay.
    has_answered: AtomicBool,
    listeners: Option<Arc<dyn ListenerCheck>>,
    /// Whether the certificates of HTTPS servers are verified.
    verifies: bool,
    /// No connection of the client is older than this.
    created: Instant,
}

impl Http {
    pub async fn new(
        endpoint: &Endpoint,
        files: tls::TlsFiles,
        names: Hosts,
        listeners: Option<Arc<dyn ListenerCheck>>,
    ) -> anyhow::Result<Self> {
        let verifies = tls::verifies(endpoint, &files);
        let common_files = files.common();
        let root = endpoint.root.clone();
        let endpoint = endpoint.clone();
        let tls = tokio::task::spawn_blocking(move || tls::config(&endpoint, &files)).await??;
        Ok(Self {
            client: Client::with_hosts(tls, CLIENT_OPTIONS, names.clone())?,
            names,
            headers: HeaderMap::new(),
            root,
            common_files,
            has_answered: AtomicBool::new(false),
            listeners,
            verifies,
            created: Instant::now(),
        })
    }

    /// Returns connections for a server that has nothing to do with the registry. They have the same rules
    /// for addresses, but none of the registry's TLS settings, such as its client certificate.
    pub async fn foreign(&self, url: &Url) -> anyhow::Result<Self> {
        let endpoint = Endpoint {
            root: url.clone(),
            verify: true,
        };
        let files = self.common_files.clone();
        Self::new(&endpoint, files, self.names.clone(), self.listeners.clone()).await
    }

    /// Sends a request and follows its redirects. Returns the last response, of any status.
    ///
    /// Credentials stay with the origin of the first request. reqwest's own redirects compare each hop only
    /// with the one before, and would restore them on the second hop within another origin.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, RequestError> {
        let first = request
            .build()
            .map_err(|error| anyhow::Error::new(error.without_url()))?;
        let copy = || first.try_clone().expect("bodies are buffered");
        let mut url = first.url().clone();
        let mut is_get = false;
        for _ in 0..=MAX_REDIRECTS {
            let is_trusted = may_receive_credentials(first.url(), &url);
            // A request's body holds a password or a refresh token, so it must not follow the redirect.
            if !is_trusted && !is_get && first.body().is_some() {
                let from = authority(first.url());
                let to = authority(&url);
                return Err(anyhow::anyhow!("{from} redirects a login to another server, {to}").into());
            }
            let hop = || {
                let mut request = copy();
                *request.url_mut() = url.clone();
                if !is_trusted {
                    request.headers_mut().remove(AUTHORIZATION);
                }
                if may_receive_credentials(&self.root, &url) {
                    let own = std::mem::replace(request.headers_mut(), self.headers.clone());
                    request.headers_mut().extend(own);
                }
                if is_get {
                    *request.method_mut() = Method::GET;
                    *request.body_mut() = None;
                    request.headers_mut().remove(CONTENT_TYPE);
                }
                request
            };
            let response = self.execute(hop).await?;
            let Some(next) = redirect_target(&response) else {
                return Ok(response);
            };
            is_get |= first.method() == Method::POST && !matches!(response.status().as_u16(), 307 | 308);
            url = next;
        }
        let server = authority(first.url());
        Err(anyhow::anyhow!("{server} redirects more than {MAX_REDIRECTS} times").into())
    }

    /// Reads a body of at most [`MAX_DOCUMENT_BYTES`].
    pub async fn read_body(&self, response: Response) -> Result<Vec<u8>, RequestError> {
        let url = response.url().clone();
        let read = self.client.read(response, MAX_DOCUMENT_BYTES).await;
        Ok(read.map_err(|error| RequestError::new(error, &url))?.into_body())
    }

    /// Returns the check for the server of `url`, unless a certificate proves who that is.
    fn listener_check(&self, url: &Url) -> Option<&dyn ListenerCheck> {
        let is_proven = self.verifies && url.scheme() == "https";
        if is_proven {
            None
        } else {
            self.listeners.as_deref()
        }
    }

    /// Checks the addresses that a request may go to, so that its credentials reach no untrusted listener.
    async fn check_destination(&self, url: &Url) -> Result<(), RequestError> {
        if self.listener_check(url).is_none() {
            return Ok(());
        }
        let host = url.host_str().unwrap_or_default();
        let port = url.port_or_known_default().unwrap_or_default();
        // If the name does not resolve, the request either fails in the same way or goes to a proxy. Its
        // response is checked too.
        let resolved = self.names.lookup(host, port).await;
        let addresses: Vec<_> = resolved.into_iter().flatten().collect();
        self.check_listeners(url, addresses).await
    }

    /// Fails like an unreachable server if one of `addresses` is a listener that pulls do not trust.
    async fn check_listeners(
        &self,
        url: &Url,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<(), RequestError> {
        let Some(listeners) = self.listener_check(url) else {
            return Ok(());
        };
        for address in addresses {
            let checked = listeners.check(url.host_str().unwrap_or_default(), address, self.created);
            if let Err(cause) = checked.await {
                return Err(RequestError::Transport(format!(
                    "connect to {}: {cause}",
                    authority(url)
                )));
            }
        }
        Ok(())
    }

    /// Sends the request that `build` makes, and again after transient failures.
    async fn execute(&self, build: impl Fn() -> Request) -> Result<Response, RequestError> {
        let mut backoff = Backoff::default();
        loop {
            let request = build();
            let url = request.url().clone();
            self.check_destination(&url).await?;
            match self.client.execute(request).await {
                Ok(response) => {
                    // The name may have resolved differently, or a listener may have opened, since the check
                    // before the request.
                    self.check_listeners(&url, response.remote_addr()).await?;
                    self.has_answered.store(true, Ordering::Relaxed);
                    if !is_transient(response.status()) || !backoff.wait(retry_after(&response)).await {
                        return Ok(response);
                    }
                }
                Err(error) => {
                    if !self.has_answered.load(Ordering::Relaxed) || !backoff.wait(None).await {
                        return Err(RequestError::new(error, &url));
                    }
                }
            }
        }
    }
}
