//! Posts reviews to webhooks.

use std::time::Duration;

use http::{Request, StatusCode, header};
use serde_json::Value;

use super::{AnswerError, Dialer, Limit, Remote};
use crate::{response::Body, status::Status, storage::Storage};

/// A request that yielded no JSON. The text names the URL, as Go's HTTP client does.
#[derive(Debug, thiserror::Error)]
#[error("Post \"{0}\": {1}")]
pub(crate) struct RequestError(String, Failure);

/// The cause of a [`RequestError`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Build(#[from] http::Error),
    #[error(transparent)]
    Send(#[from] Status),
    #[error(transparent)]
    Answer(#[from] AnswerError),
    #[error("the server answered {0}: {1}")]
    CodeAndBody(StatusCode, String),
    #[error("context deadline exceeded")]
    Timeout,
}

impl Dialer {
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
        answer.map_err(|failure| RequestError(format!("https://{}{path}", remote.authority()), failure))
    }
}
