//! The subrequest of external authentication, as ingress-nginx sends it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::{HeaderMap, HeaderName, Method, Request, StatusCode, header, request::Parts, response};
use http_body_util::{BodyExt as _, Limited};
use tokio::time::timeout;
use tracing::debug;

use super::{Answer, Exchange, Facts, Text, filters, guards, url};
use crate::{
    AuthServer, ExternalAuth,
    backend::{Call, Caller, RequestBody},
    downstream::OpenRequest,
    headers::{self, OwnNames},
    peer::scheme,
    refusal::Refusal,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A response body is read, so that its connection can be used again, only if it is this small and this
/// prompt.
const MAX_BODY_BYTES: usize = 64 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_millis(100);

/// Asks the authentication server about a request, and returns the headers of its response if it allows the
/// request.
pub(super) async fn ask(
    exchange: &mut Exchange,
    auth: &ExternalAuth,
    facts: &Facts,
    head: &Parts,
) -> Result<HeaderMap, Answer> {
    let decision = send(exchange, auth, facts, head).await;
    let response::Parts { status, headers, .. } = decision.map_err(|error| {
        debug!(route = exchange.target.route.owner, %error, "the authentication server gave no answer");
        if let Refusal::BadGateway(fault) = error {
            exchange.report_for(None, fault);
        }
        match error {
            Refusal::ForeignAuthServer | Refusal::OverMemory => error,
            _ => Refusal::AuthFailed,
        }
    })?;
    // The cookies and the granted headers stay in memory while the request waits for its backend.
    exchange.request.reserve_headers(&headers)?;
    exchange.cookies = headers.get_all(header::SET_COOKIE).iter().cloned().collect();
    Err(match (status, &auth.sign_in) {
        _ if status.is_success() => return Ok(headers),
        (StatusCode::UNAUTHORIZED, Some(page)) => Answer::redirect(
            StatusCode::FOUND,
            url::expand(&exchange.request, page, facts, None)?,
        ),
        (StatusCode::UNAUTHORIZED, None) => {
            let challenges = headers.get_all(header::WWW_AUTHENTICATE).iter().cloned();
            challenges.fold(Refusal::Unauthorized.into(), |answer: Answer, value| {
                answer.with(header::WWW_AUTHENTICATE, value)
            })
        }
        (StatusCode::FORBIDDEN, _) => Refusal::Denied.into(),
        _ => Refusal::AuthFailed.into(),
    })
}

fn subrequest(
    request: &OpenRequest,
    auth: &ExternalAuth,
    facts: &Facts,
    original: &Parts,
) -> Result<Parts, Refusal> {
    let (mut head, ()) = Request::new(()).into_parts();
    head.method = auth.method.clone();
    head.uri = url::expand(request, &auth.target, facts, None)?.into_target()?;
    head.headers = original.headers.clone();
    // The extensions hold the case of the header names.
    head.extensions = original.extensions.clone();
    // Servers made for Traefik would believe the two `x-forwarded-` headers, which a trusted proxy passes on
    // from its client.
    for name in [
        "content-length",
        "transfer-encoding",
        "connection",
        "upgrade",
        "x-forwarded-uri",
        "x-forwarded-method",
    ] {
        head.headers.remove(name);
    }
    if !matches!(head.method, Method::GET | Method::HEAD) {
        head.headers.insert(header::CONTENT_LENGTH, 0.into());
    }
    let url = [
        scheme(facts.origin.is_https),
        "://",
        facts.authority(),
        facts.target(),
    ];
    let text = |parts: &[&str]| Text::concat(request, parts);
    for (name, value) in [
        ("x-original-url", text(&url)?),
        ("x-original-uri", text(&[facts.target()])?),
        ("x-original-method", text(&[facts.method.as_str()])?),
        (
            "x-auth-request-redirect",
            url::expand(request, &auth.return_to, facts, None)?,
        ),
        ("x-sent-from", text(&["nginx-ingress-controller"])?),
    ] {
        let name = HeaderName::from_static(name);
        headers::remove_spellings(&mut head.headers, &name);
        OwnNames::add(&mut head, &name);
        head.headers
            .insert(name, value.into_value().ok_or(Refusal::InvalidPath)?);
    }
    Ok(head)
}

async fn send(
    exchange: &Exchange,
    auth: &ExternalAuth,
    facts: &Facts,
    original: &Parts,
) -> Result<response::Parts, Refusal> {
    let worker = exchange.worker();
    let mut head = subrequest(&exchange.request, auth, facts, original)?;
    let (group, tls, http2) = match &auth.server {
        AuthServer::Group(upstream, authority) => {
            head.headers.insert(header::HOST, authority.clone());
            let group = exchange.target.side_group(upstream).ok_or(Refusal::NoBackends)?;
            (Arc::clone(group), upstream.tls.clone(), upstream.http2)
        }
        AuthServer::SameHost => {
            let (target, _) = facts.route(exchange.request.client(), &head)?;
            let rule = &target.route.rule;
            let protected = &exchange.target.route;
            let namespace = target.route.namespace();
            if namespace != protected.namespace() && !protected.tenancy.shared_with.contains(namespace) {
                return Err(Refusal::ForeignAuthServer);
            }
            // If the server's route is missing, an application that answers every path must not consent in
            // its place.
            let is_catch_all = target.route.is_catch_all();
            if is_catch_all
                || rule.guards.as_ref().is_some_and(|guards| {
                    guards::check_address(guards, facts.origin.ip, &worker.proxy.config) != Ok(false)
                })
            {
                return Err(Refusal::NoRoute);
            }
            let choice = target.choose(&head.headers).ok_or(Refusal::NoBackends)?;
            let facts = Facts {
                uri: head.uri.clone(),
                method: head.method.clone(),
                authority: facts.authority.clone(),
                ..*facts
            };
            filters::edit_request(&exchange.request, &target, Some(choice), &facts, &mut head)?;
            let upstream = &rule.backends[choice.index].upstream;
            (
                Arc::clone(&target.groups[choice.index]),
                upstream.tls.clone(),
                upstream.http2,
            )
        }
    };
    let mut call = worker.call(&group, tls.as_ref(), http2);
    call.limit = Some(TIMEOUT);
    fetch(&call, head, RequestBody::Empty, facts.caller(&group, original)).await
}

/// Sends a request, discards the response body, and returns the response head.
pub(super) async fn fetch(
    call: &Call<'_>,
    mut head: Parts,
    mut body: RequestBody,
    mut caller: Caller,
) -> Result<response::Parts, Refusal> {
    call.adapt(&mut head)?;
    let (response, held) = call
        .send(&mut head, &mut body, Instant::now(), &mut caller)
        .await?;
    let (head, body) = response.into_parts();
    // The head has the verdict. The body is read only so that the connection can be used again.
    let _ = timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await;
    held.release(call.pool, call.group);
    Ok(head)
}
