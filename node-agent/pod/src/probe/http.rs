//! `httpGet` of probes and lifecycle hooks.

use std::time::Duration;

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response,
    header::{ACCEPT, HOST, LOCATION, USER_AGENT},
};
use http_body_util::Empty;
use hyper::{body::Incoming, client::conn::http2};
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::core::v1::HTTPGetAction;
use skiff_support::chain;
use tokio_util::task::AbortOnDropHandle;
use url::{Position, Url};

use super::{Client, Endpoint, MAX_OUTPUT_BYTES, ProbeFailure, connect::Tls};

/// The most requests for one probe, as with the kubelet.
const MAX_REQUESTS: usize = 10;

/// The reason that an `httpGet` action does not make a valid request.
#[derive(Debug, thiserror::Error)]
enum ActionError {
    #[error("parse {text:?}")]
    Url { text: String, source: url::ParseError },
    #[error("invalid header {0:?}")]
    Header(String),
}

/// The purpose of a request, which sets its `User-Agent`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caller {
    Probe,
    Lifecycle,
}

/// Sends the request and returns the last response. Follows redirects to the same host, on any port; a
/// redirect to another host is returned as it is.
pub(crate) async fn request(
    client: &Client,
    endpoint: &Endpoint,
    action: &HTTPGetAction,
    caller: Caller,
    timeout: Duration,
) -> Result<Response<Bytes>, ProbeFailure> {
    let invalid = |error: ActionError| ProbeFailure::Failed(chain(&error));
    let mut url = url(endpoint, action).map_err(invalid)?;
    let mut headers = headers(action, caller).map_err(invalid)?;
    let http2 = action.protocol.as_deref() == Some("HTTP2");
    let follow = async {
        for _ in 0..MAX_REQUESTS {
            let answer = exchange(client, endpoint, &url, &headers, http2).await?;
            let (301..=303 | 307 | 308, Some(location)) =
                (answer.status().as_u16(), answer.headers().get(LOCATION))
            else {
                return Ok(answer);
            };
            let location = String::from_utf8_lossy(location.as_bytes());
            let next = url.join(&location);
            let next = next.map_err(|error| {
                ProbeFailure::Failed(format!("failed to parse Location header {location:?}: {error}"))
            })?;
            if next.host() != url.host() {
                return Ok(answer);
            }
            // The probe's own `Host` header applies only to relative redirects.
            if Url::parse(&location).is_ok() {
                headers.remove(HOST);
            }
            url = next;
        }
        Err(ProbeFailure::Failed(format!(
            "stopped after {MAX_REQUESTS} redirects"
        )))
    };
    let late = |_| {
        let text = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";
        Err(ProbeFailure::Failed(text.to_owned()))
    };
    let result = tokio::time::timeout(timeout, follow).await.unwrap_or_else(late);
    result.map_err(|mut error| {
        let (ProbeFailure::Failed(text) | ProbeFailure::Errored(text)) = &mut error;
        *text = format!("Get {:?}: {text}", url.as_str());
        error
    })
}

/// Returns the URL of an action, with the characters escaped that a request line cannot carry.
fn url(endpoint: &Endpoint, action: &HTTPGetAction) -> Result<Url, ActionError> {
    let scheme = action.scheme.as_deref().unwrap_or("http");
    let path = action.path.as_deref().unwrap_or_default();
    let text = format!("{scheme}://{endpoint}/{}", path.strip_prefix('/').unwrap_or(path));
    Url::parse(&text).map_err(|source| ActionError::Url { text, source })
}

fn headers(action: &HTTPGetAction, caller: Caller) -> Result<HeaderMap, ActionError> {
    let mut headers = HeaderMap::new();
    for header in action.http_headers.iter().flatten() {
        let name = HeaderName::try_from(&header.name);
        let value = HeaderValue::from_bytes(header.value.as_bytes());
        let (Ok(name), Ok(value)) = (name, value) else {
            return Err(ActionError::Header(header.name.clone()));
        };
        headers.append(name, value);
    }
    let user_agent = match caller {
        Caller::Probe => "kube-probe/1.37",
        Caller::Lifecycle => "kube-lifecycle/1.37",
    };
    for (name, default) in [(USER_AGENT, user_agent), (ACCEPT, "*/*")] {
        // An empty value removes the header.
        if headers
            .entry(&name)
            .or_insert(HeaderValue::from_static(default))
            .is_empty()
        {
            headers.remove(name);
        }
    }
    Ok(headers)
}

/// Sends one request on a new connection to the host of `endpoint`.
async fn exchange(
    client: &Client,
    endpoint: &Endpoint,
    url: &Url,
    headers: &HeaderMap,
    http2: bool,
) -> Result<Response<Bytes>, ProbeFailure> {
    let Some(port) = url.port_or_known_default() else {
        return Err(ProbeFailure::Failed(format!(
            "unsupported protocol scheme {:?}",
            url.scheme()
        )));
    };
    let endpoint = Endpoint {
        port,
        ..endpoint.clone()
    };
    let tls = if http2 { Tls::Http2 } else { Tls::Http1 };
    let stream = client
        .open(&endpoint, (url.scheme() == "https").then_some(tls))
        .await?;
    let mut headers = headers.clone();
    let host = headers.remove(HOST).filter(|host| !host.is_empty());
    let host = host.as_ref().and_then(|host| host.to_str().ok());
    let host = host.unwrap_or(&url[Position::BeforeHost..Position::AfterPort]);
    let target = &url[Position::BeforePath..Position::AfterQuery];
    let request = if http2 {
        Request::get(format!("{}://{host}{target}", url.scheme()))
    } else {
        Request::get(target).header(HOST, host)
    };
    let mut request = request
        .body(Empty::<Bytes>::new())
        .map_err(|error| ProbeFailure::Failed(error.to_string()))?;
    request.headers_mut().extend(headers);
    let answer = async {
        if http2 {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            let _driver = AbortOnDropHandle::new(tokio::spawn(connection));
            Ok(drain(sender.send_request(request).await?).await)
        } else {
            let (response, _connection) =
                skiff_http::connection::send_once(stream.into_inner(), request).await?;
            Ok(drain(response).await)
        }
    };
    answer
        .await
        .map_err(|error: hyper::Error| ProbeFailure::Failed(chain(&error)))
}

/// Reads the body, so that the server does not log a broken connection. The status decides the probe, so a
/// failure here does not.
async fn drain(answer: Response<Incoming>) -> Response<Bytes> {
    let (head, body) = answer.into_parts();
    let body = skiff_http::read_body(body, MAX_OUTPUT_BYTES).await;
    Response::from_parts(head, body.map(Bytes::from).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, sync::Arc};

    use hyper_util::{rt::TokioIo, server::conn::auto};
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use serde_json::{Value, json};
    use tokio::net::TcpListener;
    use tokio_util::either::Either;

    use super::*;

    fn answer(request: &Request<Incoming>) -> Response<Empty<Bytes>> {
        let header = |name| {
            request
                .headers()
                .get(name)
                .map(|value: &HeaderValue| value.to_str().unwrap())
        };
        let (status, location) = match request.uri().path_and_query().unwrap().as_str() {
            "/a%20b/%C3%A4%2F?q=a%20b" => (200, ""),
            "/h2" if request.version() == http::Version::HTTP_2 => (200, ""),
            "/virtual" if header(HOST) == Some("web.test") && header(ACCEPT).is_none() => (200, ""),
            "/to/virtual" => (307, "../virtual"),
            "/to/broken" => (302, "/broken"),
            "/to/elsewhere" => (302, "http://elsewhere.invalid/"),
            "/loop" => (301, "loop"),
            "/cached" => (304, "/broken"),
            _ => (500, ""),
        };
        Response::builder()
            .status(status)
            .header(LOCATION, location)
            .body(Empty::new())
            .unwrap()
    }

    /// Runs an action against a new server. Its certificate is one that rustls cannot parse, like those of
    /// X.509 v1.
    async fn probe(mut action: Value) -> Result<u16, ProbeFailure> {
        let provider = Arc::new(skiff_socket::tls::ring_provider());
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_der()
            .try_into()
            .unwrap();
        let key = provider.key_provider.load_private_key(key).unwrap();
        let key = CertifiedKey::new(vec![vec![0x30, 0].into()], key);
        let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider));
        let server = server
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let server = server.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(server));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let secure = action["scheme"] == "HTTPS";
        let _server = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream = if secure {
                    Either::Left(acceptor.accept(stream).await.unwrap())
                } else {
                    Either::Right(stream)
                };
                let service = hyper::service::service_fn(|request| {
                    std::future::ready(Ok::<_, Infallible>(answer(&request)))
                });
                let builder = auto::Builder::new(TokioExecutor::new());
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            }
        }));
        let tls = Arc::new(crate::probe::trusting_tls());
        let client = Client {
            network: None,
            is_host_network: false,
            confined_at: None,
            tls,
        };
        action["port"] = json!(port);
        let action = serde_json::from_value(action).unwrap();
        let host = "localhost".into();
        request(
            &client,
            &Endpoint { host, port },
            &action,
            Caller::Probe,
            Duration::from_secs(60),
        )
        .await
        .map(|answer| answer.status().as_u16())
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host() {
        for (path, status) in [("/to/broken", 500), ("/to/elsewhere", 302), ("/cached", 304)] {
            assert_eq!(probe(json!({"path": path})).await, Ok(status), "{path}");
        }
        let headers = json!([{"name": "Host", "value": "web.test"}, {"name": "accept", "value": ""}]);
        assert_eq!(
            probe(json!({"path": "/to/virtual", "httpHeaders": headers})).await,
            Ok(200)
        );
        let error = probe(json!({"path": "/loop"})).await.unwrap_err();
        assert!(
            error.detail().ends_with("/loop\": stopped after 10 redirects"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn paths_are_escaped_and_any_certificate_and_protocol_will_do() {
        for scheme in ["HTTP", "HTTPS"] {
            let escaped = json!({"scheme": scheme, "path": "a b/ä%2F?q=a b#fragment"});
            assert_eq!(probe(escaped).await, Ok(200), "{scheme}");
            let h2 = json!({"scheme": scheme, "path": "/h2", "protocol": "HTTP2"});
            assert_eq!(probe(h2).await, Ok(200), "{scheme}");
        }
    }
}
