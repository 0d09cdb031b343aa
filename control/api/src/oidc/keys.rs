//! Discovers an issuer, and keeps its keys current.
//!
//! One task makes all requests to the issuer. Only a token with an unknown key waits for it, so an issuer
//! that is down delays no other request. Such a token keeps only its text, and its request is charged to
//! [`UnauthenticatedBudget`](crate::budget::unauthenticated::UnauthenticatedBudget).

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use http::{Method, StatusCode, header};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::Value;
use skiff_auth::{
    User,
    oidc::{Authenticator, Issuer, KeySet, OidcError, UnverifiedToken},
};
use skiff_http::outside::{self, Client, Deadline, Options};
use skiff_socket::tls::Authorities;
use tokio::sync::{Notify, watch};

use crate::storage::meta;

/// A key that the issuer has withdrawn is accepted for at most this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Limits the fetches that tokens with unknown keys can cause.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a token with an unknown key waits for a fetch.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// In bytes.
const MAX_DOCUMENT: usize = 1 << 20;
const CLIENT_OPTIONS: Options = Options {
    connect_timeout: FETCH_TIMEOUT,
    deadline: Deadline::Total(FETCH_TIMEOUT),
    max_redirects: 5,
    is_https_only: true,
};

/// Why an ID token of the issuer was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyError {
    #[error("timed out waiting for the issuer's keys")]
    Timeout,
    #[error("cannot fetch the issuer's keys: {0}")]
    NoKeys(String),
    #[error(transparent)]
    Invalid(OidcError),
}

/// Why the issuer's keys could not be fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Client(outside::Error),
    #[error("Get {0:?}: {1}")]
    Request(String, outside::Error),
    #[error("Get {0:?}: not an https URL")]
    NotHttps(String),
    #[error("Get {0:?}: the server answered {1}")]
    Status(String, StatusCode),
    #[error("Get {0:?}: the response is not JSON")]
    NotJson(String),
    #[error("no answer within {FETCH_TIMEOUT:?}")]
    Timeout,
    #[error("{url} names the issuer {named:?}, which differs from the configured one")]
    OtherIssuer { url: String, named: String },
    #[error("{0} lists no RSA or EC signing key")]
    NoKey(String),
}

/// The state after the latest fetch.
#[derive(Default)]
struct FetchState {
    /// The number of the last fetch that has ended.
    count: u64,
    /// From the last fetch that succeeded.
    keys: Arc<KeySet>,
    error: Option<String>,
}

/// The result of verifying a token with the keys that were known when it arrived.
pub(super) struct Attempt {
    result: Result<User, OidcError>,
    /// The number of the first fetch that begins after the token's arrival.
    next: u64,
    fetched: watch::Receiver<FetchState>,
}

/// The keys of one issuer.
pub(super) struct IssuerKeys {
    issuer: Issuer,
    /// Counts the fetches that have begun.
    begun: AtomicU64,
    fetched: watch::Sender<FetchState>,
    wanted: Notify,
}

impl IssuerKeys {
    pub(super) fn new(issuer: Issuer) -> Self {
        Self {
            issuer,
            begun: AtomicU64::new(0),
            fetched: watch::Sender::default(),
            wanted: Notify::new(),
        }
    }

    /// Verifies one of this issuer's tokens with the known keys.
    pub(super) fn attempt(&self, authenticator: &Authenticator, token: &UnverifiedToken<'_>) -> Attempt {
        Attempt {
            // A fetch that is under way may have been answered before the key was published.
            next: self.begun.load(Ordering::SeqCst) + 1,
            fetched: self.fetched.subscribe(),
            result: self.verify(authenticator, token),
        }
    }

    fn verify(&self, authenticator: &Authenticator, token: &UnverifiedToken<'_>) -> Result<User, OidcError> {
        let keys = self.fetched.borrow().keys.clone();
        authenticator.verify(token, &keys, meta::now())
    }

    /// Returns the user of the token of `attempt`; `None` if `token` is no JWT. An unknown key causes a
    /// fetch.
    pub(super) async fn conclude(
        &self,
        attempt: Attempt,
        authenticator: &Authenticator,
        token: &[u8],
    ) -> Option<Result<User, VerifyError>> {
        let Attempt {
            mut result,
            next,
            mut fetched,
        } = attempt;
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        if result == Err(OidcError::UnknownKey) {
            self.wanted.notify_one();
        }
        while result == Err(OidcError::UnknownKey) {
            if tokio::time::timeout_at(deadline, fetched.changed())
                .await
                .is_err()
            {
                return Some(Err(VerifyError::Timeout));
            }
            let is_last = fetched.borrow().count >= next;
            result = self.verify(authenticator, &UnverifiedToken::parse(token)?);
            if is_last {
                break;
            }
        }
        Some(result.map_err(|error| match (error, &fetched.borrow().error) {
            (OidcError::UnknownKey, Some(cause)) => VerifyError::NoKeys(cause.clone()),
            (error, _) => VerifyError::Invalid(error),
        }))
    }

    /// Keeps the keys current, until the future is dropped.
    pub(super) async fn follow(&self) {
        let issuer = &self.issuer.url;
        let mut client = None;
        loop {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            let result = tokio::time::timeout(FETCH_TIMEOUT, self.fetch(&mut client)).await;
            let result = result.unwrap_or(Err(FetchError::Timeout));
            let interval = if result.is_ok() {
                REFRESH_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            self.fetched.send_modify(|fetched| {
                let error = result.as_ref().err().map(FetchError::to_string);
                if let Ok(keys) = result {
                    fetched.keys = Arc::new(keys);
                }
                if fetched.count == 0 || error != fetched.error {
                    match &error {
                        Some(error) => tracing::warn!(issuer, error, "cannot fetch the OIDC issuer's keys"),
                        None => tracing::info!(issuer, "fetched the OIDC issuer's keys"),
                    }
                }
                fetched.count = number;
                fetched.error = error;
            });
            tokio::time::sleep(MIN_INTERVAL).await;
            let _ = tokio::time::timeout(interval, self.wanted.notified()).await;
        }
    }

    fn client(&self) -> Result<Client, outside::Error> {
        // A block that does not parse is not trusted, and the others still are.
        let authorities = match &self.issuer.authorities[..] {
            [] => Authorities::host(),
            pem => Authorities::only(CertificateDer::pem_slice_iter(pem).flatten().collect()),
        };
        Client::new(authorities.client().with_no_client_auth(), CLIENT_OPTIONS)
    }

    /// Fetches the keys as in OpenID Connect Discovery 1.0, section 4. The first call fills `client`.
    async fn fetch(&self, client: &mut Option<Client>) -> Result<KeySet, FetchError> {
        let client = match client {
            Some(client) => client,
            None => client.insert(self.client().map_err(FetchError::Client)?),
        };
        let issuer = &self.issuer.url;
        let url = match self.issuer.discovery_url.as_str() {
            "" => format!(
                "{}/.well-known/openid-configuration",
                issuer.trim_end_matches('/')
            ),
            url => url.to_owned(),
        };
        let discovery = get_json(client, &url).await?;
        let named = meta::text(&discovery, "issuer");
        if named != issuer {
            let named = named.to_owned();
            return Err(FetchError::OtherIssuer { url, named });
        }
        let url = meta::text(&discovery, "jwks_uri");
        let keys = KeySet::parse(&get_json(client, url).await?);
        if keys.is_empty() {
            return Err(FetchError::NoKey(url.to_owned()));
        }
        Ok(keys)
    }
}

async fn get_json(client: &Client, url: &str) -> Result<Value, FetchError> {
    if !url
        .parse::<http::Uri>()
        .is_ok_and(|uri| uri.scheme_str() == Some("https"))
    {
        return Err(FetchError::NotHttps(url.to_owned()));
    }
    let failed = |error| FetchError::Request(url.to_owned(), error);
    let request = client
        .request(Method::GET, url)
        .header(header::ACCEPT, "application/json");
    let response = client.send(request).await.map_err(failed)?;
    if !response.status().is_success() {
        return Err(FetchError::Status(url.to_owned(), response.status()));
    }
    let response = client.read(response, MAX_DOCUMENT).await.map_err(failed)?;
    skiff_schema::parse_json(response.body()).map_err(|_| FetchError::NotJson(url.to_owned()))
}
