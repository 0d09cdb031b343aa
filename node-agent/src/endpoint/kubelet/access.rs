//! Delegates authentication and authorization to the API server, as the kubelet's webhook modes do.

use std::{
    hash::Hash,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use http::{HeaderMap, header};
use k8s_openapi::api::{
    authentication::v1::{TokenReview, UserInfo},
    authorization::v1::SubjectAccessReview,
};
use kube::Client;
use lru::LruCache;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use skiff_socket::budget::Holder;
use skiff_tasks::shares::{Limiter, Limits};

/// How long a positive answer is reused, which is how long revoked access may last.
const ALLOWED_TTL: Duration = Duration::from_secs(60);
const DENIED_TTL: Duration = Duration::from_secs(5);
const CACHE_ENTRIES: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// Limits the load that clients without valid tokens can put on the API server.
const CONCURRENT_REVIEWS: usize = 4;
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// A review that got no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReviewError {
    #[error("ask the API server")]
    Api(#[from] Box<kube::Error>),
    #[error("the API server did not answer within {REVIEW_TIMEOUT:?}")]
    Timeout,
}

/// Authenticates and authorizes requests to one node.
pub(super) struct Access {
    client: Client,
    node: String,
    /// Shared by client address for tokens, and by user for access. A forged token can hold its review for
    /// seconds.
    reviews: Limiter,
    /// By hash of the token.
    users: Cache<[u8; 32], UserInfo>,
    /// By hash of the review.
    grants: Cache<[u8; 32], ()>,
}

impl Access {
    pub fn new(client: Client, node: String) -> Self {
        Self {
            client,
            node,
            reviews: Limiter::new(Limits::new(CONCURRENT_REVIEWS)),
            users: Cache::new(),
            grants: Cache::new(),
        }
    }

    /// Returns the user of the request's bearer token; `None` without a valid one.
    pub async fn authenticate(
        &self,
        client: Holder,
        headers: &HeaderMap,
    ) -> Result<Option<UserInfo>, ReviewError> {
        let Some(token) = bearer_token(headers) else {
            return Ok(None);
        };
        let key = Sha256::digest(token).into();
        if let Some(known) = self.users.get(&key, Instant::now()) {
            return Ok(known);
        }
        let review: TokenReview = self
            .review(&format!("{client:?}"), json!({ "token": token }))
            .await?;
        let status = review.status.filter(|status| status.authenticated == Some(true));
        let user = status.and_then(|status| status.user);
        self.users.put(key, user.clone(), Instant::now());
        Ok(user)
    }

    /// Returns whether the user may get this subresource of the Node.
    pub async fn authorize(&self, user: &UserInfo, subresource: &str) -> Result<bool, ReviewError> {
        let spec = json!({
            "user": user.username, "uid": user.uid, "groups": user.groups, "extra": user.extra,
            "resourceAttributes": {
                "verb": "get", "version": "v1", "resource": "nodes", "subresource": subresource, "name": self.node,
            },
        });
        let key = Sha256::digest(spec.to_string()).into();
        if let Some(known) = self.grants.get(&key, Instant::now()) {
            return Ok(known.is_some());
        }
        let name = user.username.as_deref().unwrap_or_default();
        let review: SubjectAccessReview = self.review(name, spec).await?;
        let is_allowed = review.status.is_some_and(|status| status.allowed);
        self.grants.put(key, is_allowed.then_some(()), Instant::now());
        Ok(is_allowed)
    }

    async fn review<K: k8s_openapi::Resource + DeserializeOwned>(
        &self,
        tenant: &str,
        spec: Value,
    ) -> Result<K, ReviewError> {
        let body = json!({"apiVersion": K::API_VERSION, "kind": K::KIND, "spec": spec});
        let request = http::Request::post(format!("/apis/{}/{}", K::API_VERSION, K::URL_PATH_SEGMENT))
            .header(header::CONTENT_TYPE, "application/json")
            .body(body.to_string().into_bytes());
        let ask = async {
            let _permit = self.reviews.acquire(tenant).await;
            self.client
                .request(request.map_err(kube::Error::HttpError)?)
                .await
        };
        let answer = tokio::time::timeout(REVIEW_TIMEOUT, ask).await;
        Ok(answer.map_err(|_| ReviewError::Timeout)?.map_err(Box::new)?)
    }
}

/// Returns the user of a client certificate that the handshake has verified. A name that cannot be decoded
/// gives no user, and such a group is left out.
pub(super) fn certificate_user(der: &[u8]) -> Option<UserInfo> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let subject = certificate.subject();
    let name = subject.iter_common_name().next()?.as_str().ok()?;
    let groups = subject
        .iter_organization()
        .filter_map(|group| group.as_str().ok());
    (!name.is_empty()).then(|| UserInfo {
        username: Some(name.to_owned()),
        groups: Some(
            groups
                .chain(["system:authenticated"])
                .map(str::to_owned)
                .collect(),
        ),
        ..UserInfo::default()
    })
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers
        .get(header::AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

/// Answers with their expiry. Denials are kept apart, so that a flood of them evicts no scraper's entry.
struct Cache<K, V> {
    allowed: Mutex<LruCache<K, (Instant, V)>>,
    denied: Mutex<LruCache<K, Instant>>,
}

impl<K: Hash + Eq, V: Clone> Cache<K, V> {
    fn new() -> Self {
        Self {
            allowed: Mutex::new(LruCache::new(CACHE_ENTRIES)),
            denied: Mutex::new(LruCache::new(CACHE_ENTRIES)),
        }
    }

    /// `Some(None)` is a denial.
    fn get(&self, key: &K, now: Instant) -> Option<Option<V>> {
        if self.denied.lock().get(key).is_some_and(|expiry| now < *expiry) {
            return Some(None);
        }
        let mut allowed = self.allowed.lock();
        let (expiry, value) = allowed.get(key)?;
        (now < *expiry).then(|| Some(value.clone()))
    }

    fn put(&self, key: K, answer: Option<V>, now: Instant) {
        match answer {
            Some(value) => {
                self.allowed.lock().put(key, (now + ALLOWED_TTL, value));
            }
            None => {
                self.denied.lock().put(key, now + DENIED_TTL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_expire_and_denials_evict_no_grant() {
        let cache = Cache::new();
        let now = Instant::now();
        cache.put(0, Some("scraper"), now);
        (1..=1000).for_each(|key| cache.put(key, None, now));
        assert_eq!(
            [0, 1, 1000].map(|key| cache.get(&key, now)),
            [Some(Some("scraper")), None, Some(None)]
        );
        assert_eq!(cache.get(&1000, now + DENIED_TTL), None);
        assert_eq!(cache.get(&0, now + ALLOWED_TTL), None);
    }

    #[tokio::test(start_paused = true)]
    async fn forged_tokens_whose_reviews_hang_delay_no_other_address() {
        let server = tower::service_fn(|request: http::Request<kube::client::Body>| async {
            if request
                .into_body()
                .collect_bytes()
                .await?
                .windows(6)
                .any(|text| text == b"forged")
            {
                std::future::pending::<()>().await;
            }
            let review = json!({"spec": {"token": ""}, "status": {"authenticated": true, "user": {}}});
            Ok::<_, kube::Error>(http::Response::new(kube::client::Body::from(
                review.to_string().into_bytes(),
            )))
        });
        let access = Access::new(Client::new(server, ""), "node".into());
        let ask = async |client: u8, token: &str| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, token.parse().unwrap())]);
            access
                .authenticate(Holder::outside([192, 0, 2, client].into()), &headers)
                .await
        };
        tokio::select! {
            biased;
            _ = futures::future::join_all((0..30).map(|_| ask(1, "Bearer forged"))) => panic!("the scraper waited for the flood"),
            user = ask(2, "Bearer scraper") => assert!(user.unwrap().is_some()),
        }
    }

    #[test]
    fn only_a_bearer_token_is_reviewed() {
        for (value, expected) in [
            ("bearer  abc", Some("abc")),
            ("Bearer ", None),
            ("Basic abc", None),
            ("abc", None),
        ] {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value.parse().unwrap())]);
            assert_eq!(bearer_token(&headers), expected, "{value}");
        }
    }
}
