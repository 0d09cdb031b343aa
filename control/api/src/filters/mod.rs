//! The filters that every request passes before the router: audit, authentication, impersonation,
//! authorization and flow control.

mod authn;
mod authz;
mod impersonation;
mod old_agents;
mod peer;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use http::{HeaderValue, Method, Request, Response, header};
use hyper::body::Incoming;
use skiff_resources::Resource;
use tracing::{Instrument as _, Span, field};

pub(crate) use peer::Peer;

use crate::{
    app::App,
    audit::Trail,
    budget::{Pool, unauthenticated::RequestSender},
    connection::{backlog, timeouts::RequestGuard},
    handlers::{join, members, stream::leader},
    images,
    members::{Certificate, Revocation},
    request::{
        Call, RequestInfo, Warnings,
        body::{self, RequestBody},
        query::Query,
    },
    response::{self, Body},
    router,
    status::Status,
};

/// The limit on a field of a request's span, which every log line of the request repeats.
const MAX_SPAN_FIELD_BYTES: usize = 512;

/// Answers one request, within its span.
pub(crate) async fn handle(
    app: Arc<App>,
    request: Request<Incoming>,
    peer: &Peer,
    guard: &mut RequestGuard,
) -> Response<Body> {
    let span = request_span(&request);
    respond(app, request, peer, guard).instrument(span).await
}

/// Creates the span of a request. It holds neither the query nor a header, because both may carry
/// credentials.
fn request_span<B>(request: &Request<B>) -> Span {
    tracing::info_span!(
        "request",
        method = %shortened(request.method().as_str()),
        path = shortened(request.uri().path()),
        user = field::Empty
    )
}

/// Adds the authenticated user to the current request's span.
fn record_user(name: &str) {
    Span::current().record("user", shortened(name));
}

/// Cuts a client's text to [`MAX_SPAN_FIELD_BYTES`].
fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_SPAN_FIELD_BYTES)]
}

async fn respond(
    app: Arc<App>,
    request: Request<Incoming>,
    peer: &Peer,
    guard: &mut RequestGuard,
) -> Response<Body> {
    let begun = Instant::now();
    let sender = if peer.certificate.key.is_empty() {
        RequestSender::new(peer.address.ip(), &request)
    } else {
        RequestSender::certified(peer.address.ip())
    };
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let info = Arc::new(RequestInfo::parse(request.method(), request.uri().path(), &query));
    // The query and these headers choose the format of a failure.
    let uri = request.uri().clone();
    let format_headers = [header::ACCEPT, header::USER_AGENT]
        .map(|name| request.headers().get(&name).cloned().map(|value| (name, value)));
    let is_head = request.method() == Method::HEAD;
    let row = app
        .registry
        .catalog()
        .find(&info.group, &info.version, &info.resource)
        .cloned();
    let trail = app
        .audit
        .as_ref()
        .map(|audit| audit.begin(&info, request.uri(), request.headers(), peer.address));
    let has_http1_body =
        request.version() < http::Version::HTTP_2 && !hyper::body::Body::is_end_stream(request.body());
    let is_read = Arc::new(AtomicBool::new(false));
    let request = request.map(|incoming| RequestBody {
        incoming,
        limit: body::LIMIT,
        timeout: app.timeouts.request_body,
        is_read: is_read.clone(),
    });
    let admitted = admit(
        &app,
        request,
        info.clone(),
        row.clone(),
        query,
        peer,
        trail.as_ref(),
    );
    let warnings = Warnings::collecting();
    let mut class = None;
    let work = async {
        let (mut call, member) = admitted.await?;
        old_agents::check(&app, &call).await?;
        call.warnings = warnings.clone();
        let is_anonymous = call.user.is_in("system:unauthenticated");
        if !is_anonymous {
            sender.identify();
        }
        // Anonymous users reach resources only through a role that an administrator has bound to them.
        if call.info.is_resource || !is_anonymous {
            guard.engage(&call.budget)?;
        }
        let budget = call.budget.clone();
        // A list waits once its size is known. So does a node's lease, which is normally too small to wait.
        let waits_by_size = info.verb == "list" || call.is_for_own_lease();
        match (info.verb, &*info.subresource) {
            _ if waits_by_size => {}
            ("watch", _) | (_, "log" | "proxy") => budget.room(Pool::Streams).await?,
            _ => budget.room(Pool::Responses).await?,
        }
        class = app.flow.classify(&app.registry, &call);
        let _permit = match &class {
            Some(class) => app.flow.admit(&app.registry, &call, class).await?,
            None => None,
        };
        let relayed = match &peer.relay_as {
            Some(client) if leader::should_relay(&app, &call) => {
                Box::pin(leader::read(&app, &call, client)).await
            }
            _ => None,
        };
        let mut response = match relayed {
            Some(response) => response,
            None => router::route(&app, call, member).await?,
        };
        backlog::charge(&mut response, &budget, waits_by_size).await?;
        Ok(response)
    };
    let answered = app.unauthenticated.serve(&sender, pin!(work)).await;
    let mut response = match answered {
        Ok(response) => response,
        Err(status) => {
            let headers = format_headers.into_iter().flatten().collect();
            let query = Query::parse(uri.query().unwrap_or_default());
            let failure = |status: &Status| {
                if images::is_distribution(&info.path) {
                    images::failure(status)
                } else {
                    response::failure(status, &headers, &query)
                }
            };
            let mut response = failure(&status);
            if status.code == 403 {
                let length = hyper::body::Body::size_hint(response.body()).lower() as usize;
                match app.unauthenticated.charge_refusal(peer.address.ip(), length) {
                    Ok(Some(charge)) => response.body_mut().keep_until_sent(charge),
                    Ok(None) => {}
                    Err(status) => response = failure(&status),
                }
            }
            // hyper closes the connection unless the rest of the body has arrived, and a client must not
            // reuse it.
            if has_http1_body && !is_read.load(Ordering::Relaxed) {
                response
                    .headers_mut()
                    .insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            response
        }
    };
    response = response::warned(response, &warnings.take());
    if let Some(class) = class {
        class.label(response.headers_mut());
    }
    let code = response.status().as_u16();
    if let Some(trail) = trail {
        if let Ok(id) = HeaderValue::from_str(trail.id()) {
            response.headers_mut().insert("audit-id", id);
        }
        response = trail.ended(response);
    }
    if !response.headers().contains_key("audit-id")
        && let Ok(id) = HeaderValue::from_str(&crate::registry::meta::new_uid())
    {
        response.headers_mut().insert("audit-id", id);
    }
    app.registry
        .metrics()
        .answered(&info, row.as_deref(), code, begun.elapsed());
    tracing::debug!(verb = info.verb, path = info.path, code, "request");
    if is_head {
        *response.body_mut() = Body::empty();
    }
    response
}

/// Authenticates and authorizes a request. Returns it with the id of its sender, if that is a member.
async fn admit(
    app: &Arc<App>,
    mut request: Request<RequestBody>,
    info: Arc<RequestInfo>,
    row: Option<Arc<Resource>>,
    query: Query,
    peer: &Peer,
    trail: Option<&Trail>,
) -> Result<(Call, Option<u64>), Status> {
    if !*app.ready.borrow() {
        authz::learn_roles(app, &info, &query).await?;
    }
    let certificate = peer.user_for(app, &info).await?;
    if let (Some(members), Some(_)) = (&app.members, &peer.certificate.node)
        && request.headers().contains_key(header::UPGRADE)
    {
        let revocation = Revocation(members.clone(), peer.certificate.clone());
        request.extensions_mut().insert(revocation);
    }
    let member = peer.member(app);
    images::prepare(&app.images, &info.path, peer.address.ip(), request.headers_mut())?;
    authn::take_websocket_token(request.headers_mut());
    // A joining node has no identity yet: the join token in the body authenticates it.
    let is_open = join::is_open(&info) || members::is_open(&info);
    // A node whose certificate has expired may still probe the server's health, which it does before it
    // renews.
    let has_credentials = is_open
        || certificate.is_some()
        || peer.is_node()
        || request.headers().contains_key(header::AUTHORIZATION);
    if !has_credentials
        && app
            .oidc
            .as_ref()
            .is_some_and(|oidc| !oidc.allows_anonymous(&info.path))
    {
        return Err(Status::unauthorized());
    }
    let user = authn::authenticate(app, request.headers(), certificate.as_ref()).await?;
    record_user(&user.name);
    if let Some(tap) = trail.and_then(|trail| trail.identified(&user)) {
        request.extensions_mut().insert(tap);
    }
    let impersonated = impersonation::authorize(&app.registry, &user, request.headers(), &info)?;
    let (user, certificate) = match impersonated {
        None => (user, peer.certificate.clone()),
        Some(impersonated) => {
            if let Some(trail) = trail {
                trail.acts_as(&impersonated.user, impersonated.constraint);
            }
            (Arc::new(impersonated.user), Certificate::default())
        }
    };
    if images::is_ours(&info.path) {
        images::authorize(&app.images, &user, &request)?;
    } else if !is_open {
        authz::authorize(app, &user, &info, member)?;
    }
    if is_open {
        request.body_mut().limit = body::OPEN_LIMIT;
    }
    let call = Call {
        info,
        row,
        query,
        budget: app.budgets.for_user(&user),
        user,
        certificate,
        source: peer.address.ip(),
        request,
        warnings: Warnings::default(),
        annotations: trail.map(Trail::annotations).unwrap_or_default(),
    };
    Ok((call, member))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_shows_method_path_and_user_but_no_query_or_token() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::INFO)
            .with_ansi(false)
            .with_writer(log.reopen().unwrap())
            .finish();
        let request = Request::get("/api/v1/pods?token=secret")
            .header(header::AUTHORIZATION, "Bearer secret")
            .body(())
            .unwrap();
        tracing::subscriber::with_default(subscriber, || {
            let _entered = request_span(&request).entered();
            record_user("ada");
            tracing::warn!("trouble");
        });
        let line = std::fs::read_to_string(log.path()).unwrap();
        let span = r#"request{method=GET path="/api/v1/pods" user="ada"}"#;
        assert!(line.contains(span) && !line.contains("secret"), "{line}");
    }

    #[test]
    fn a_long_span_field_is_cut_between_characters() {
        assert_eq!(shortened("/api"), "/api");
        assert_eq!(shortened(&"€".repeat(1000)), "€".repeat(MAX_SPAN_FIELD_BYTES / 3));
    }
}
