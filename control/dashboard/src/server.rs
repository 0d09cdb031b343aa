//! The HTTP routes. Only those under `/api/` carry cluster data, and they need the token.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::{AsyncReadExt as _, Stream, TryStreamExt as _, stream};
use http::{HeaderValue, Method, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::net::TcpListener;

use crate::{
    actions::Action,
    api::{Failure, PODS, SECRETS},
    cache::Cache,
    guard::{self, Guard},
    live::LivePage,
    object::Object as _,
    route::{Page, Route, Target, url},
    views,
};

const MAX_BODY_BYTES: usize = 16 << 10;
const LOG_TAIL_LINES: &str = "1000";
const LOG_CHUNK_BYTES: usize = 64 << 10;
/// After a failed accept, as when descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const TEXT: &str = "text/plain; charset=utf-8";

type Request = http::Request<Incoming>;
type Body = UnsyncBoxBody<Bytes, io::Error>;
type Response = http::Response<Body>;

pub struct App {
    pub guard: Guard,
    pub cache: Cache,
    /// Name of the kubeconfig context.
    pub context: String,
}

/// An error response.
struct Refusal(StatusCode, String);

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let status = match failure {
            Failure::Forbidden(_) => StatusCode::FORBIDDEN,
            Failure::NotFound(_) => StatusCode::NOT_FOUND,
            Failure::Refused(_) => StatusCode::UNPROCESSABLE_ENTITY,
            Failure::Unreachable(_) => StatusCode::BAD_GATEWAY,
        };
        Self(status, failure.to_string())
    }
}

pub async fn serve(listener: TcpListener, app: Arc<App>) -> Infallible {
    loop {
        let Ok((socket, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let _ = socket.set_nodelay(true);
        let app = app.clone();
        let service = service_fn(move |request| respond(app.clone(), peer, request));
        tokio::spawn(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(socket), service),
        );
    }
}

async fn respond(app: Arc<App>, peer: SocketAddr, request: Request) -> Result<Response, Infallible> {
    let mut response = dispatch(app, peer, request)
        .await
        .unwrap_or_else(|Refusal(status, message)| {
            let mut response = whole(TEXT, message);
            *response.status_mut() = status;
            response
        });
    for (name, value) in guard::RESPONSE_HEADERS {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    Ok(response)
}

async fn dispatch(app: Arc<App>, peer: SocketAddr, request: Request) -> Result<Response, Refusal> {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    if !guard::is_same_origin(&head.headers) {
        return Err(Refusal(
            StatusCode::FORBIDDEN,
            "unexpected Host or Origin header".into(),
        ));
    }
    if path.starts_with("/api/") && !app.guard.has_token(&head.headers) {
        return Err(Refusal(StatusCode::UNAUTHORIZED, "missing or wrong token".into()));
    }
    // The `url` parameter is the URL of the page that the request is about.
    let route = || Route::parse(Route::parse(&head.uri.to_string()).get("url"));
    Ok(match (&head.method, path) {
        (&Method::GET, "/api/page") => page(LivePage::new(app, route())),
        (&Method::GET, "/api/log") => log(&app, &route()).await?,
        (&Method::POST, "/api/secret") => whole(TEXT, secret(&app, read_json(body).await?).await?),
        (&Method::POST, "/api/action") => whole(TEXT, action(&app, read_json(body).await?).await?),
        (&Method::POST, "/session") => {
            let token = app
                .guard
                .redeem(&String::from_utf8_lossy(&read(body).await?), peer);
            let refusal = || {
                Refusal(
                    StatusCode::UNAUTHORIZED,
                    "the ticket is wrong, used, or another user's".into(),
                )
            };
            whole(TEXT, token.ok_or_else(refusal)?.to_owned())
        }
        (&Method::GET, "/app.js") => {
            whole("text/javascript; charset=utf-8", include_str!("../assets/app.js"))
        }
        (&Method::GET, "/app.css") => whole("text/css; charset=utf-8", include_str!("../assets/app.css")),
        (&Method::GET, "/icon.svg") => whole("image/svg+xml", include_str!("../assets/icon.svg")),
        (&Method::GET, _) if !path.starts_with("/api/") => {
            whole("text/html; charset=utf-8", views::shell().into_string())
        }
        (method, _) => {
            return Err(Refusal(
                StatusCode::NOT_FOUND,
                format!("no route for {method} {path}"),
            ));
        }
    })
}

async fn read(body: Incoming) -> Result<Bytes, Refusal> {
    match Limited::new(body, MAX_BODY_BYTES).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => Err(Refusal(
            StatusCode::BAD_REQUEST,
            format!("cannot read the request: {error}"),
        )),
    }
}

async fn read_json<T: DeserializeOwned>(body: Incoming) -> Result<T, Refusal> {
    serde_json::from_slice(&read(body).await?)
        .map_err(|error| Refusal(StatusCode::BAD_REQUEST, format!("invalid request: {error}")))
}

fn typed(media: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    response
}

fn whole(media: &'static str, body: impl Into<Bytes>) -> Response {
    typed(
        media,
        Full::new(body.into())
            .map_err(|never| match never {})
            .boxed_unsync(),
    )
}

fn streamed(media: &'static str, chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Response {
    typed(media, StreamBody::new(chunks.map_ok(Frame::data)).boxed_unsync())
}

fn target(route: &Route) -> Result<&Target, Failure> {
    match &route.page {
        Page::Object(target) => Ok(target),
        _ => Err(Failure::NotFound("the URL names no object".into())),
    }
}

/// Streams the page's HTML as server-sent events, one JSON string each.
fn page(page: LivePage) -> Response {
    let events = stream::unfold(page, |mut page| async move {
        let html = serde_json::to_string(page.next().await?).ok()?;
        Some((Ok(Bytes::from(format!("data: {html}\n\n"))), page))
    });
    streamed("text/event-stream", events)
}

/// Follows a container's log as plain text.
async fn log(app: &App, route: &Route) -> Result<Response, Failure> {
    let pod = target(route)?;
    let mode = if route.get("previous").is_empty() {
        "follow"
    } else {
        "previous"
    };
    let query = [
        ("container", route.get("container")),
        ("tailLines", LOG_TAIL_LINES),
        (mode, "true"),
    ];
    let path = url(&format!("{}/log", PODS.object(&pod.namespace, &pod.name)), query);
    let log = app.cache.api.stream(&path, "*/*").await?;
    let chunks = stream::try_unfold(log, |mut log| async move {
        let mut chunk = vec![0; LOG_CHUNK_BYTES];
        let length = log.read(&mut chunk).await?;
        chunk.truncate(length);
        Ok((length > 0).then(|| (Bytes::from(chunk), log)))
    });
    Ok(streamed(TEXT, chunks))
}

#[derive(Deserialize)]
struct SecretRequest {
    url: String,
    key: String,
}

/// Returns one value of a Secret. No page contains any.
async fn secret(app: &App, request: SecretRequest) -> Result<String, Failure> {
    let route = Route::parse(&request.url);
    let target = target(&route)?;
    let secret = app
        .cache
        .api
        .get(&SECRETS.object(&target.namespace, &target.name))
        .await?;
    let encoded = secret.at("data")[&request.key]
        .as_str()
        .ok_or_else(|| Failure::NotFound(format!("the Secret has no key {}", request.key)))?;
    let text = BASE64_STANDARD
        .decode(encoded)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    Ok(text.unwrap_or_else(|| format!("binary, in base64: {encoded}")))
}

#[derive(Deserialize)]
struct ActionRequest {
    url: String,
    uid: String,
    #[serde(flatten)]
    action: Action,
}

async fn action(app: &App, request: ActionRequest) -> Result<String, Failure> {
    let route = Route::parse(&request.url);
    request
        .action
        .apply(&app.cache.api, target(&route)?, &request.uid)
        .await
}
