//! The path of a request: route it, pass it through its rule, send it, and turn the backend's answer into the
//! response.
//!
//! A rule applies its steps in this order: address rules and rate limits, redirects and CORS preflights, the
//! body limit, authentication, rewrites, mirrors and buffering.

mod buffering;
mod cors;
mod exchange;
mod external_auth;
mod facts;
mod filters;
mod guards;
mod hashing;
mod mirror;
mod rate_limit;
mod read_ahead;
mod redirects;
mod response;
mod send;
pub(crate) mod stream;
mod text;
mod url;

use std::{convert::Infallible, sync::atomic::Ordering::Relaxed, time::Instant};

use http::{
    Extensions, HeaderValue, Method, Request, Response, StatusCode, Version,
    header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE},
    request::Parts,
};
use http_body::Body as _;
use hyper::{body::Incoming, upgrade::OnUpgrade};

pub(crate) use self::rate_limit::RateLimiter;
use self::{
    exchange::Exchange,
    facts::Facts,
    response::{Answer, ResponseBody},
    text::Text,
};
use crate::{
    Fault,
    access_log::Entry,
    backend::RequestBody,
    downstream::{Client, OpenRequest, UnreadBody},
    headers,
    refusal::Refusal,
};

/// The path prefix under which a certificate authority asks for HTTP-01 challenges (RFC 8555, section 8.3).
const ACME_PREFIX: &str = "/.well-known/acme-challenge/";

pub(crate) async fn handle(
    mut open: OpenRequest,
    request: Request<Incoming>,
    unread: Option<UnreadBody>,
) -> Result<Response<ResponseBody>, Infallible> {
    let started = Instant::now();
    let (mut head, body) = request.into_parts();
    let mut body = RequestBody::new(body, unread, started);
    let is_head = head.method == Method::HEAD;
    let client = open.client();
    let access_log = client.proxy().access_log.as_ref();
    let mut log = access_log.map(|log| Entry::from_request(log, client.peer.ip, &head));
    let routed = async {
        open.check_memory()?;
        let mut facts = prepare(client, &mut head, &body)?;
        if let Some(entry) = &mut log {
            entry.client = facts.origin.ip;
        }
        answer_challenge(client, &facts).await?;
        let (target, normalized) = facts.route(client, &head)?;
        if let Some(path) = normalized {
            head.uri = url::target(path, head.uri.query())?;
            facts.uri = head.uri.clone();
        }
        Ok::<_, Answer>((facts, target))
    };
    let (facts, target) = match routed.await {
        Ok(routed) => routed,
        Err(answer) => {
            client.worker.proxy.unrouted.fetch_add(1, Relaxed);
            let mut response = answer.into_response(is_head);
            open.end_unrouted();
            if let Some(entry) = &mut log {
                entry.status = Some(response.status().as_u16());
            }
            announce_close(&open, &mut response);
            return Ok(response);
        }
    };

    target.fetch_endpoints().await;
    let upgrade = head.extensions.remove::<OnUpgrade>();
    let upgrade = if facts.is_upgrade { upgrade } else { None };
    if open.is_title_case() {
        // The only extension left is hyper's costly record of the names' case, which would change nothing.
        head.extensions = Extensions::new();
    }
    let mut exchange = Exchange::new(open, target, &head.headers, started, log);
    let outcome = match apply_rule(&mut exchange, &facts, &mut head, &mut body).await {
        Ok(()) => {
            let sent = send::send(&mut exchange, &facts, &mut head, &mut body).await;
            exchange.is_turned_away = matches!(sent, Err(Refusal::Asleep));
            sent.map_err(Answer::from)
        }
        Err(answer) => Err(answer),
    };
    let (mut response, mut rest) = match outcome.and_then(|response| accept(response, upgrade)) {
        Ok(accepted) => accepted,
        Err(answer) => {
            if let Some(Refusal::BadGateway(fault)) = answer.refusal {
                exchange.report(fault);
            }
            (answer.into_response(is_head), Rest::Nothing)
        }
    };
    if let Err(refusal) = filters::edit_response(&exchange, &facts, &mut response) {
        response = Answer::from(refusal).into_response(is_head);
        rest = Rest::Nothing;
    }
    if let Err(refusal) = exchange.request.begin_response(response.headers()) {
        response = Answer::from(refusal).into_response(is_head);
        rest = Rest::Nothing;
    }
    announce_close(&exchange.request, &mut response);
    exchange.responded(response.status());
    match rest {
        Rest::Nothing => {}
        Rest::Body(body) => *response.body_mut() = ResponseBody::Backend(body, exchange),
        Rest::Chunks(mut body) => {
            if !exchange.request.is_http2() {
                exchange.read_ahead.start(&mut body).await;
            }
            *response.body_mut() = ResponseBody::Backend(body, exchange);
        }
        Rest::Tunnel(client, backend) => {
            tokio::spawn(stream::tunnel(exchange, client, backend));
        }
    }
    Ok(response)
}

/// Validates a request, and turns `head` into the HTTP/1.1 request that a backend would get.
fn prepare(client: &Client, head: &mut Parts, body: &RequestBody) -> Result<Facts, Refusal> {
    if head.method == Method::CONNECT {
        return Err(Refusal::Connect);
    }
    let length = body.size_hint().exact();
    if length.is_none() && headers::has_unknown_coding(&head.headers) {
        return Err(Refusal::TransferCoding);
    }
    let authority = client.peer.authority(head)?;
    let (host, _) = headers::split_authority(&authority).ok_or(Refusal::InvalidHost)?;
    let host_length = host.len();
    if head.uri.authority().is_some() {
        head.uri = url::target(head.uri.path().to_owned(), head.uri.query())?;
    }
    let protocol = if body.is_end_stream() {
        headers::requested_upgrade(head)
    } else {
        None
    };
    let is_upgrade = protocol.is_some();
    let had_length = head.headers.remove(CONTENT_LENGTH).is_some();
    let trusted = &client.proxy().config.trusted_proxies;
    let origin = client.peer.rewrite(&mut head.headers, &authority, trusted);
    headers::count_hop(&mut head.headers)?;

    // The framing is rebuilt from what hyper parsed, so that the backend cannot read it differently.
    match length {
        Some(length) if had_length => {
            head.headers.insert(CONTENT_LENGTH, length.into());
        }
        Some(_) => {}
        None => {
            let chunked = HeaderValue::from_static("chunked");
            head.headers.insert(TRANSFER_ENCODING, chunked);
        }
    }
    if std::mem::replace(&mut head.version, Version::HTTP_11) == Version::HTTP_2 {
        headers::join_cookies(&mut head.headers);
    }
    head.headers.insert(HOST, authority.clone());
    if let Some(protocol) = protocol {
        headers::set_upgrade(&mut head.headers, protocol);
    }
    Ok(Facts {
        origin,
        port: client.peer.local.port(),
        method: head.method.clone(),
        authority,
        host_length,
        uri: head.uri.clone(),
        is_upgrade,
    })
}

/// Answers a pending ACME challenge, whatever the routes of its host.
async fn answer_challenge(client: &Client, facts: &Facts) -> Result<(), Answer> {
    if let Some(token) = facts.uri.path().strip_prefix(ACME_PREFIX)
        && facts.method == Method::GET
        && let Some(challenges) = client.worker.proxy.challenges.get()
        && let address = client.worker.proxy.ports.site_address(client.peer.local)
        && let Some(text) = challenges.answer(&facts.host(), token, address).await
    {
        return Err(Answer::text(StatusCode::OK, text));
    }
    Ok(())
}

/// Applies guards and filters. Redirects and preflight requests come before authentication, so that no
/// password is asked for over plain HTTP, and because browsers send preflight requests without credentials.
async fn apply_rule(
    exchange: &mut Exchange,
    facts: &Facts,
    head: &mut Parts,
    body: &mut RequestBody,
) -> Result<(), Answer> {
    let must_authenticate =
        guards::admit(exchange, facts.origin.ip)? && !guards::is_exempt(exchange.rule(), facts);
    filters::answer(exchange, facts, head)?;
    exchange.hash = hashing::hash(exchange, facts, &head.headers)?;
    if let Some(bytes) = exchange.rule().limits.body_size {
        body.limit(bytes)?;
    }
    exchange.request.reserve_backend()?;
    if exchange.rule().adds_nginx_headers {
        facts.origin.add_nginx_headers(&mut head.headers);
    }
    if exchange.rule().guards.is_some() {
        // The future is boxed to keep that of unguarded requests small.
        Box::pin(guards::authenticate(
            exchange,
            must_authenticate,
            facts,
            head,
            body,
        ))
        .await?;
    }
    filters::edit_request(&exchange.request, &exchange.target, exchange.choice, facts, head)?;
    mirror::start(exchange, facts, head, body);
    Ok(())
}

/// The part of a response that follows its head.
enum Rest {
    Nothing,
    Body(Incoming),
    /// The body of an HTTP/1 backend that has declared no length.
    Chunks(Incoming),
    /// The client's connection and the backend's.
    Tunnel(OnUpgrade, OnUpgrade),
}

/// Prepares a backend's response for the client.
fn accept(
    response: Response<Incoming>,
    upgrade: Option<OnUpgrade>,
) -> Result<(Response<ResponseBody>, Rest), Answer> {
    let (mut head, body) = response.into_parts();
    let is_http1 = std::mem::replace(&mut head.version, Version::HTTP_11) != Version::HTTP_2;
    let rest = if head.status == StatusCode::SWITCHING_PROTOCOLS {
        let parties = upgrade.zip(head.extensions.remove());
        let ((client, backend), protocol) = parties
            .zip(head.headers.remove(UPGRADE))
            .ok_or(Refusal::BadGateway(Fault::UpgradeInvalid))?;
        headers::rewrite_response(&mut head.headers);
        headers::set_upgrade(&mut head.headers, protocol);
        Rest::Tunnel(client, backend)
    } else {
        headers::rewrite_response(&mut head.headers);
        if is_http1 && body.size_hint().exact().is_none() {
            Rest::Chunks(body)
        } else {
            Rest::Body(body)
        }
    };
    Ok((Response::from_parts(head, ResponseBody::Local(None)), rest))
}

/// Tells an HTTP/1 client to use a new connection for its next request, during a drain, after a 421, or if it
/// has no memory left for an idle connection.
fn announce_close(open: &OpenRequest, response: &mut Response<ResponseBody>) {
    let status = response.status();
    let is_last = open.must_close()
        || open.client().worker.proxy.servers.is_draining()
        || status == StatusCode::MISDIRECTED_REQUEST;
    if is_last && !open.is_http2() && status != StatusCode::SWITCHING_PROTOCOLS {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
}
