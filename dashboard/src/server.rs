//! The HTTP routes. Only those under `/api/` carry cluster data, and they need the token.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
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
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::{
    actions::Action,
    api::{Api, Failure, JSON, SECRETS},
    cache::Cache,
    drain::Drain,
    edit::{
        create::Creation,
        update::{self, Edit},
    },
    guard::{self, Guard},
    live::LivePage,
    logs,
    object::Object as _,
    route::{Page, Route, Target},
    terminal,
    views::{self, dialogs},
};

const MAX_TICKET_BYTES: usize = 1 << 10;
/// An edit carries two texts, each of an object of up to 3 MiB.
const MAX_JSON_BYTES: usize = 8 << 20;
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
        // A failed accept, as for lack of descriptors, is retried after a pause.
        let Ok((socket, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        // Without this option, small responses are only later.
        let _ = socket.set_nodelay(true);
        let app = app.clone();
        let service = service_fn(move |request| respond(app.clone(), peer, request));
        tokio::spawn(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(socket), service)
                .with_upgrades(),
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
    let api = &app.cache.cluster.api;
    Ok(match (&head.method, path) {
        (&Method::GET, "/api/token") => whole(TEXT, "valid"),
        (&Method::GET, "/api/page") => page(LivePage::new(app, route())),
        (&Method::GET, "/api/log") => log(app, route()),
        (&Method::GET, "/api/download") => download(&app, &route()).await?,
        (&Method::GET, "/api/terminal") => terminal(api, &head)
            .ok_or_else(|| Refusal(StatusCode::BAD_REQUEST, "expected a WebSocket".into()))?,
        (&Method::POST, "/api/secret") => whole(TEXT, secret(api, read_json(body).await?).await?),
        (&Method::POST, "/api/action") => {
            let (target, uid, action) = read_targeted_request::<Action>(body).await?;
            whole(TEXT, action.apply(api, &target, &uid).await?)
        }
        (&Method::POST, "/api/open") => {
            let (target, uid, ()) = read_targeted_request(body).await?;
            whole(TEXT, update::open(api, &target.api_path(), &uid).await?)
        }
        (&Method::POST, "/api/edit") => {
            let (target, uid, edit) = read_targeted_request::<Edit>(body).await?;
            let change = edit.apply(api, &target.api_path(), &uid).await?;
            whole(JSON, dialogs::review(&[change]).to_string())
        }
        (&Method::POST, "/api/create") => {
            let changes = read_json::<Creation>(body).await?.apply(api).await?;
            whole(JSON, dialogs::review(&changes).to_string())
        }
        (&Method::POST, "/api/drain") => drain(api, body).await?,
        (&Method::POST, "/session") => {
            let token = app.guard.redeem(
                &String::from_utf8_lossy(&read(body, MAX_TICKET_BYTES).await?),
                peer,
            );
            let refusal = || {
                Refusal(
                    StatusCode::UNAUTHORIZED,
                    "the ticket is wrong, used, or another user's".into(),
                )
            };
            whole(TEXT, token.ok_or_else(refusal)?.to_owned())
        }
        (&Method::GET, _) if let Some(script) = script(path) => {
            whole("text/javascript; charset=utf-8", script)
        }
        (&Method::GET, "/app.css") => whole(
            "text/css; charset=utf-8",
            concat!(
                include_str!("../assets/app.css"),
                include_str!("../assets/tools.css")
            ),
        ),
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

fn script(path: &str) -> Option<&'static str> {
    Some(match path {
        "/app.js" => include_str!("../assets/app.js"),
        "/base.js" => include_str!("../assets/base.js"),
        "/drain.js" => include_str!("../assets/drain.js"),
        "/highlight.js" => include_str!("../assets/highlight.js"),
        "/editor.js" => include_str!("../assets/editor.js"),
        "/logs.js" => include_str!("../assets/logs.js"),
        "/morph.js" => include_str!("../assets/morph.js"),
        "/styled.js" => include_str!("../assets/styled.js"),
        "/terminal.js" => include_str!("../assets/terminal.js"),
        _ => return None,
    })
}

async fn read(body: Incoming, limit: usize) -> Result<Bytes, Refusal> {
    match Limited::new(body, limit).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => Err(Refusal(
            StatusCode::BAD_REQUEST,
            format!("cannot read the request: {error}"),
        )),
    }
}

async fn read_json<T: DeserializeOwned>(body: Incoming) -> Result<T, Refusal> {
    serde_json::from_slice(&read(body, MAX_JSON_BYTES).await?)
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

fn log(app: Arc<App>, route: Route) -> Response {
    let lines = logs::follow(app.cache.cluster.api.clone(), move || {
        views::chosen_logs(&app.cache, &route)
    });
    streamed(TEXT, lines.map(|lines| Ok(lines.into())))
}

async fn download(app: &App, route: &Route) -> Result<Response, Failure> {
    let sources = views::chosen_logs(&app.cache, route)
        .into_iter()
        .map(|(source, _)| source)
        .collect();
    let timestamps = !route.get("timestamps").is_empty();
    Ok(streamed(
        TEXT,
        logs::download(app.cache.cluster.api.clone(), sources, timestamps).await?,
    ))
}

fn terminal(api: &Api, head: &http::request::Parts) -> Option<Response> {
    let key = head.headers.get(header::SEC_WEBSOCKET_KEY)?;
    tokio::spawn(terminal::serve(api.clone(), head.extensions.get().cloned()?));
    http::Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()))
        .header(header::SEC_WEBSOCKET_PROTOCOL, "skiff")
        .body(Body::default())
        .ok()
}

#[derive(Deserialize)]
struct SecretRequest {
    url: String,
    key: String,
}

/// Returns one value of a Secret, or one secret part of a Helm release. Rendered pages never contain these
/// values.
async fn secret(api: &Api, request: SecretRequest) -> Result<String, Failure> {
    let route = Route::parse(&request.url);
    if let (Page::Release { namespace, .. }, Some((record, part))) =
        (&route.page, request.key.split_once('/'))
    {
        let path = SECRETS.object(namespace, record);
        let part = part.to_owned();
        return crate::helm::read(api.clone(), path, move |release| release.reveal(&part)).await;
    }
    let target = target(&route)?;
    let secret = api.get(&SECRETS.object(&target.namespace, &target.name)).await?;
    let encoded = secret.at("data")[&request.key]
        .as_str()
        .ok_or_else(|| Failure::NotFound(format!("the Secret has no key {}", request.key)))?;
    let text = BASE64_STANDARD
        .decode(encoded)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    Ok(text.unwrap_or_else(|| format!("binary, in base64: {encoded}")))
}

/// Reads a request about the object on a page. Returns the object, the uid that the user saw, and the other
/// fields.
async fn read_targeted_request<T: DeserializeOwned>(body: Incoming) -> Result<(Target, String, T), Refusal> {
    #[derive(Deserialize)]
    struct TargetedRequest<T> {
        url: String,
        uid: String,
        #[serde(flatten)]
        rest: T,
    }
    let TargetedRequest { url, uid, rest } = read_json(body).await?;
    Ok((target(&Route::parse(&url))?.clone(), uid, rest))
}

#[derive(Deserialize)]
struct DrainRequest {
    consents: Option<Vec<String>>,
}

/// Responds with the drain's plan or, if the request has consents, with its progress: one JSON string of HTML
/// per line.
async fn drain(api: &Api, body: Incoming) -> Result<Response, Refusal> {
    let line = |html: maud::Html| Bytes::from(format!("{}\n", serde_json::json!(html.into_string())));
    let (node, uid, DrainRequest { consents }) = read_targeted_request(body).await?;
    let mut drain = Drain::plan(api.clone(), node, uid).await?;
    let Some(consents) = consents else {
        return Ok(whole(TEXT, line(dialogs::drain_plan(&drain))));
    };
    drain.start(consents).await?;
    let first = line(dialogs::drain_progress(&drain));
    let rest = stream::unfold(drain, move |mut drain| async move {
        if drain.is_over() {
            return None;
        }
        drain.failure = drain.advance().await.err();
        Some((line(dialogs::drain_progress(&drain)), drain))
    });
    Ok(streamed(TEXT, stream::iter([first]).chain(rest).map(Ok)))
}
