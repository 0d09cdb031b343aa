//! Exchanges JSON with servers outside the API: gets documents, and posts reviews to webhooks.

use std::time::Duration;

use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;

use super::{AnswerError, Dialer, Limit, Remote, Trust};
use crate::{request::header_text, response::Body, status::Status, storage::Storage};

const MAX_REDIRECTS: usize = 5;

/// A request that yielded no JSON. The text names the URL, as Go's HTTP client does.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("Get {0:?}: {1}")]
    Get(String, Failure),
    #[error("Post \"{0}\": {1}")]
    Post(String, Failure),
}

/// The cause of a [`RequestError`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("not an https URL")]
    NotHttps,
    #[error(transparent)]
    Build(#[from] http::Error),
    #[error(transparent)]
    Send(#[from] Status),
    #[error(transparent)]
    Answer(#[from] AnswerError),
    #[error("the response is not JSON")]
    NotJson,
    #[error("the server answered {0}")]
    Code(StatusCode),
    #[error("the server answered {0}: {1}")]
    CodeAndBody(StatusCode, String),
    #[error("more than {MAX_REDIRECTS} redirects")]
    TooManyRedirects,
    #[error("context deadline exceeded")]
    Timeout,
}

impl Dialer {
    /// Gets at most `limit` bytes, and follows redirects to HTTPS URLs.
    pub(crate) async fn get_json(
        &self,
        storage: &Storage,
        url: &str,
        trust: &Trust,
        limit: usize,
    ) -> Result<Value, RequestError> {
        let mut url = url.to_owned();
        let exchange = async {
            for _ in 0..=MAX_REDIRECTS {
                let uri = url.parse::<Uri>().map_err(|_| Failure::NotHttps)?;
                if uri.scheme_str() != Some("https") {
                    return Err(Failure::NotHttps);
                }
                let remote = Remote::at(&uri, trust.clone());
                let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
                    .header(header::ACCEPT, "application/json")
                    .header(header::USER_AGENT, concat!("skiff/", env!("CARGO_PKG_VERSION")))
                    .body(Body::empty())?;
                let (head, body) = self.send(storage, &remote, request).await?.into_parts();
                if head.status.is_success() {
                    let body = Limited::new(body, limit).collect().await;
                    let body = body.map_err(|error| AnswerError::Read(error.to_string()))?;
                    return skiff_schema::parse_json(&body.to_bytes()).map_err(|_| Failure::NotJson);
                }
                let location = header_text(&head.headers, header::LOCATION);
                url = match location.filter(|_| head.status.is_redirection()) {
                    Some(path) if path.starts_with('/') => format!("https://{}{path}", remote.authority()),
                    Some(absolute) => absolute.to_owned(),
                    None => return Err(Failure::Code(head.status)),
                };
            }
            Err(Failure::TooManyRedirects)
        };
        let answer = exchange.await;
        answer.map_err(|failure| RequestError::Get(url, failure))
    }

    /// Posts a review to a webhook and parses its answer.
    pub(crate) async fn post_json(
        &self,
        storage: &Storage,
        remote: &Remote,
        body: &Value,
        timeout: Duration,
        limit: Limit,
    ) -> Result<Value, RequestError> {
        let path = format!("{}?timeout={}s", remote.path, timeout.as_secs());
        let exchange = async {
            let body = body.to_string();
            let limit = limit.for_request(body.as_bytes());
            let request = Request::post(&path)
                .header(header::CONTENT_TYPE, "application/json")
                .header(header::ACCEPT, "application/json")
                .body(Body::full(body))?;
            let (head, body) = self.send(storage, remote, request).await?.into_parts();
            let body = limit.read(body).await?;
            if !head.status.is_success() {
                let text = String::from_utf8_lossy(&body[..body.len().min(512)]);
                return Err(Failure::CodeAndBody(head.status, text.trim().to_owned()));
            }
            Ok(limit.parse(&body)?)
        };
        let answer = tokio::time::timeout(timeout, exchange)
            .await
            .unwrap_or(Err(Failure::Timeout));
        answer.map_err(|failure| RequestError::Post(format!("https://{}{path}", remote.authority()), failure))
    }
}
