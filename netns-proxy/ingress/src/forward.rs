//! The path of a request: route it, rewrite it, send it, and turn the backend's answer into the response.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, TRANSFER_ENCODING, UPGRADE},
    request::Parts,
    uri::{PathAndQuery, Scheme},
};
use http_body::Body as _;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use tracing::debug;

use crate::{
    body::{RequestBody, ResponseBody},
    client::{Client, OpenRequest},
    exchange::Exchange,
    headers,
    refusal::Refusal,
    router::Target,
};

/// The outcome of routing a request.
struct Plan {
    target: Arc<Target>,
    /// Whether to speak HTTP/2 to the backend.
    http2: bool,
    /// The client's connection, if it asked to switch protocols.
    upgrade: Option<OnUpgrade>,
}

pub(crate) async fn handle(open: OpenRequest, request: Request<Incoming>) -> Response<ResponseBody> {
    let started = Instant::now();
    let mut request = request.map(|body| RequestBody::new(body, started));
    let is_head = request.method() == Method::HEAD;
    let plan = {
        let (mut head, body) = request.into_parts();
        let plan = prepare(open.client(), &mut head, &body);
        request = Request::from_parts(head, body);
        plan
    };
    let plan = match plan {
        Ok(plan) => plan,
        Err(refusal) => {
            open.client().worker.proxy.unrouted.fetch_add(1, Relaxed);
            return refuse(refusal, is_head);
        }
    };
    let mut exchange = Exchange::new(open, plan.target, started);
    let refusal = match exchange.send(request, plan.http2).await {
        Ok(response) if response.status() != StatusCode::SWITCHING_PROTOCOLS => {
            exchange.responded(response.status());
            let (mut head, body) = response.into_parts();
            head.version = Version::HTTP_11;
            headers::rewrite_response(&mut head.headers);
            return Response::from_parts(head, ResponseBody::Backend(body, exchange));
        }
        Ok(response) => match (plan.upgrade, response.headers().get(UPGRADE).cloned()) {
            (Some(client), Some(protocol)) => return switch_protocols(client, response, protocol, exchange),
            _ => Refusal::InvalidResponse,
        },
        Err(refusal) => refusal,
    };
    exchange.responded(refusal.status());
    refuse(refusal, is_head)
}

/// Validates and routes a request, and rewrites `head` for the backend.
fn prepare(client: &Client, head: &mut Parts, body: &RequestBody) -> Result<Plan, Refusal> {
    if head.method == Method::CONNECT {
        return Err(Refusal::Connect);
    }
    let length = body.size_hint().exact();
    if length.is_none() && headers::has_unknown_coding(&head.headers) {
        return Err(Refusal::TransferCoding);
    }
    let proxy = &client.worker.proxy;
    let authority = client.peer.authority(head)?;
    let host = headers::host_name(&authority).ok_or(Refusal::InvalidHost)?;
    let router = proxy.router.load();
    let (target, normalized) = router.route(host, head.uri.path())?;

    let protocol = headers::requested_upgrade(head).filter(|_| body.is_end_stream());
    let http2 = protocol.is_none() && (target.group.is_h2c() || headers::is_grpc(&head.headers));
    if normalized.is_some() || http2 || head.uri.authority().is_some() {
        head.uri = backend_uri(&head.uri, normalized, http2.then_some(&authority))?;
    }
    let had_length = head.headers.remove(CONTENT_LENGTH).is_some();
    client
        .peer
        .rewrite(&mut head.headers, &authority, &proxy.config.trusted_proxies);
    headers::count_hop(&mut head.headers)?;

    // The framing is rebuilt from what hyper parsed, so that the backend cannot read it differently.
    match length {
        Some(length) if had_length => drop(head.headers.insert(CONTENT_LENGTH, length.into())),
        None if !http2 => drop(
            head.headers
                .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
        ),
        _ => {}
    }
    if http2 {
        head.headers.remove(HOST);
        head.version = Version::HTTP_2;
    } else {
        if head.version == Version::HTTP_2 {
            headers::join_cookies(&mut head.headers);
        }
        head.headers.insert(HOST, authority);
        head.version = Version::HTTP_11;
    }
    let upgrade = protocol.and_then(|protocol| {
        headers::set_upgrade(&mut head.headers, protocol);
        head.extensions.remove::<OnUpgrade>()
    });
    Ok(Plan {
        target: Arc::clone(target),
        http2,
        upgrade,
    })
}

/// Returns `uri` with another path if one is given, in origin form unless an HTTP/2 `authority` is given.
fn backend_uri(uri: &Uri, path: Option<String>, authority: Option<&HeaderValue>) -> Result<Uri, Refusal> {
    let mut parts = http::uri::Parts::default();
    parts.path_and_query = Some(match (path, uri.path_and_query()) {
        (None, Some(unchanged)) => unchanged.clone(),
        (path, _) => {
            let mut text = path.unwrap_or_else(|| uri.path().to_owned());
            text.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
            PathAndQuery::try_from(text).map_err(|_| Refusal::InvalidPath)?
        }
    });
    if let Some(authority) = authority {
        parts.scheme = Some(Scheme::HTTP);
        parts.authority = Some(
            authority
                .as_bytes()
                .try_into()
                .map_err(|_| Refusal::InvalidHost)?,
        );
    }
    Uri::from_parts(parts).map_err(|_| Refusal::InvalidPath)
}

/// Passes on a 101 response, and then copies bytes both ways until both sides have closed.
fn switch_protocols(
    client: OnUpgrade,
    mut response: Response<Incoming>,
    protocol: HeaderValue,
    mut exchange: Exchange,
) -> Response<ResponseBody> {
    exchange.responded(response.status());
    let backend = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        let _in_flight = exchange;
        let tunnel = async {
            let (client, backend) = tokio::try_join!(client, backend).map_err(std::io::Error::other)?;
            tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(backend)).await
        };
        if let Err(error) = tunnel.await {
            debug!(%error, "upgraded connection failed");
        }
    });
    headers::rewrite_response(response.headers_mut());
    headers::set_upgrade(response.headers_mut(), protocol);
    response.map(|_| ResponseBody::Local(None))
}

fn refuse(refusal: Refusal, is_head: bool) -> Response<ResponseBody> {
    let status = refusal.status();
    // hyper omits the body of a HEAD response only for HTTP/1.
    let text = (!is_head).then(|| format!("{status}: {refusal}\n").into());
    let mut response = Response::new(ResponseBody::Local(text));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}
