//! HTTP requests to the CA, bounded in time and size.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use http::{Request, header::RETRY_AFTER};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use skiff_http::outside::Client;

const MAX_RESPONSE_BYTES: usize = 256 << 10;
const MAX_RETRY_AFTER_SECONDS: i64 = 24 * 3600;

/// The HTTP client of one attempt. It remembers the last `Retry-After`.
#[derive(Clone)]
pub struct Transport {
    client: Client,
    retry_after_seconds: Arc<AtomicI64>,
}

impl Transport {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            retry_after_seconds: Arc::default(),
        }
    }

    /// Returns the pause that the last response asked for.
    pub fn retry_after(&self) -> Duration {
        let seconds = self.retry_after_seconds.load(Ordering::Relaxed);
        Duration::from_secs(seconds.clamp(0, MAX_RETRY_AFTER_SECONDS).unsigned_abs())
    }

    async fn send(
        self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, Box<dyn std::error::Error + Send + Sync>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let request = self
            .client
            .request(head.method, head.uri.to_string())
            .headers(head.headers);
        let mut response = self.client.send(request.body(body)).await?;
        // The header is removed, because a huge value overflows in instant-acme.
        let pause = response
            .headers_mut()
            .remove(RETRY_AFTER)
            .and_then(|value| seconds(value.to_str().ok()?));
        self.retry_after_seconds
            .store(pause.unwrap_or(0), Ordering::Relaxed);
        let (parts, body) = self.client.read(response, MAX_RESPONSE_BYTES).await?.into_parts();
        Ok(BytesResponse {
            parts,
            body: Box::new(Bytes::from(body)),
        })
    }
}

fn seconds(retry_after: &str) -> Option<i64> {
    match DateTimeParser::new().parse_timestamp(retry_after) {
        Ok(date) => Some(date.duration_since(Timestamp::now()).as_secs()),
        Err(_) => retry_after.parse().ok(),
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        self.clone()
            .send(request)
            .map_err(instant_acme::Error::Other)
            .boxed()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Returns the error and the pause after a server has sent `response` and kept the connection open.
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn failure(response: String) -> (String, Duration) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = Request::get(format!("http://{}", listener.local_addr().unwrap()));
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            let _ = stream.write_all(response.as_bytes()).await;
            std::future::pending::<()>().await;
        });
        let tls = skiff_socket::tls::unverified_client().with_no_client_auth();
        let options = skiff_http::outside::Options {
            is_https_only: false,
            ..crate::config::CLIENT_OPTIONS
        };
        let transport = Transport::new(Client::new(tls, options).unwrap());
        let result = transport
            .request(request.body(BodyWrapper::default()).unwrap())
            .await;
        (
            skiff_support::chain(&result.err().unwrap()),
            transport.retry_after(),
        )
    }

    #[tokio::test]
    async fn the_size_of_a_response_and_its_pause_are_bounded() {
        let body = "x".repeat(MAX_RESPONSE_BYTES + 1);
        let (error, pause) = failure(format!(
            "HTTP/1.1 429 \r\nRetry-After: {}\r\n\r\n{body}",
            i64::MAX
        ))
        .await;
        assert!(error.ends_with("larger than 262144 bytes"), "{error}");
        assert_eq!(pause, Duration::from_hours(24));
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_never_ends_times_out() {
        let (error, _) = failure("HTTP/1.1 200 \r\n\r\n{".to_owned()).await;
        assert!(error.contains("timed out"), "{error}");
    }
}
