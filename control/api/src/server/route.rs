//! One request: who, may they, and who answers it.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use http::{HeaderValue, Method, Request, Response, header};
use hyper::body::Incoming;
use rustls::pki_types::CertificateDer;
use skiff_auth::{Decision, User};
use skiff_resources::Resource;

use super::{
    App,
    body::Body,
    resource,
    respond::{self, Answer},
    timeouts::Hold,
};
use crate::{
    audit::Trail,
    authn, authz, health, join,
    members::{self, Certificate},
    request::{
        RequestInfo, accept,
        body::{self, RequestBody},
        query::Query,
    },
    status::Status,
    stream,
};

/// A request with everything that was found out about it.
pub(crate) struct Call {
    pub(crate) info: Arc<RequestInfo>,
    /// The row of the resource, if there is one of that name.
    pub(crate) row: Option<&'static Resource>,
    pub(crate) query: Query,
    pub(crate) user: Arc<User>,
    /// What the user's certificate is known by.
    pub(crate) certificate: Certificate,
    pub(crate) request: Request<RequestBody>,
}

/// Who is at the other end of a connection.
pub(super) struct Peer {
    /// Where it is.
    pub(super) address: SocketAddr,
    /// The user of its certificate, if it has one. A certificate that verified but names nobody is no identity, and no
    /// reason to treat its owner as anonymous.
    user: Result<Option<Arc<User>>, Status>,
    /// What its certificate is known by.
    certificate: Certificate,
}

impl Peer {
    /// What its certificate is known by.
    pub(super) fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Its id, if it is a member.
    pub(super) fn member(&self, app: &App) -> Option<u64> {
        let user = self.user.as_ref().ok()?.as_ref()?;
        app.members.as_ref()?.member_of(user, &self.certificate.key)
    }

    pub(super) fn of(certificate: Option<&CertificateDer<'_>>, address: SocketAddr) -> Self {
        let Some(leaf) = certificate else {
            return Self {
                address,
                user: Ok(None),
                certificate: Certificate::default(),
            };
        };
        let user = skiff_auth::authn::from_certificate(leaf);
        Self {
            address,
            user: user.map(|user| Some(Arc::new(user))).map_err(|error| {
                tracing::debug!(%address, %error, "client certificate without a user");
                Status::unauthorized()
            }),
            certificate: Certificate {
                key: skiff_auth::authn::key_hash(leaf).unwrap_or_default(),
                issuer: skiff_auth::authn::issuer_key(leaf).unwrap_or_default(),
            },
        }
    }
}

pub(super) async fn handle(
    app: Arc<App>,
    request: Request<Incoming>,
    peer: &Peer,
    hold: &mut Hold,
) -> Response<Body> {
    let begun = Instant::now();
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let info = Arc::new(RequestInfo::parse(request.method(), request.uri().path(), &query));
    let accept = request.headers().get(header::ACCEPT).cloned();
    let is_head = request.method() == Method::HEAD;
    let row = app.registry.resource(&info.group, &info.version, &info.resource);
    let trail = app
        .audit
        .as_ref()
        .map(|audit| audit.begin(&info, request.uri(), request.headers(), peer.address));
    let admitted = admit(&app, request, info.clone(), row, query, peer, trail.as_ref());
    let answered = async {
        let (call, member) = admitted.await?;
        // Anonymous users reach resources only through a role that an administrator has bound to them.
        if call.info.is_resource || !call.user.is_in("system:unauthenticated") {
            hold.engage();
        }
        answer(&app, call, member).await
    };
    let mut response = match answered.await {
        Ok(response) => response,
        Err(status) => {
            let headers = accept.into_iter().map(|value| (header::ACCEPT, value));
            respond::failure(&status, &headers.collect())
        }
    };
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
    app.registry.metrics().answered(&info, row, code, begun.elapsed());
    tracing::debug!(verb = info.verb, path = info.path, code, "request");
    if is_head {
        *response.body_mut() = Body::empty();
    }
    response
}

/// Authenticates and authorizes a request. Returns it with the id of its sender, if that is a member.
async fn admit(
    app: &Arc<App>,
    mut request: Request<Incoming>,
    info: Arc<RequestInfo>,
    row: Option<&'static Resource>,
    query: Query,
    peer: &Peer,
    trail: Option<&Trail>,
) -> Result<(Call, Option<u64>), Status> {
    if !*app.ready.borrow() {
        learn_roles(app, &info, &query).await?;
    }
    let certificate = peer.user.as_ref().map_err(Clone::clone)?;
    if let (Some(members), Some(_)) = (&app.members, certificate)
        && let Some(why) = members.refused(&peer.certificate)
    {
        let mut status = Status::unauthorized();
        status.message = why;
        return Err(status);
    }
    let member = peer.member(app);
    let user = authn::authenticate(
        &app.registry,
        &app.tokens,
        request.headers(),
        certificate.as_ref(),
    )
    .await?;
    if let Some(tap) = trail.and_then(|trail| trail.identified(&user)) {
        request.extensions_mut().insert(tap);
    }
    let acting_as = authn::impersonate(&app.registry, user.clone(), request.headers())?;
    let certificate = if Arc::ptr_eq(&user, &acting_as) {
        peer.certificate.clone()
    } else {
        if let Some(trail) = trail {
            trail.acts_as(&acting_as);
        }
        Certificate::default()
    };
    let user = acting_as;
    // Joining nodes have no identity yet: the join token in the body is theirs.
    let is_open = join::is_open(&info) || members::is_open(&info);
    if !is_open {
        authorize(app, &user, &info, member)?;
    }
    let request = request.map(|incoming| RequestBody {
        incoming,
        limit: if is_open { body::OPEN_LIMIT } else { body::LIMIT },
        timeout: app.timeouts.request_body,
    });
    let call = Call {
        info,
        row,
        query,
        user,
        certificate,
        request,
    };
    Ok((call, member))
}

async fn answer(app: &Arc<App>, call: Call, member: Option<u64>) -> Result<Response<Body>, Status> {
    if members::is_ours(&call.info) {
        return Box::pin(members::answer(app, call, member)).await;
    }
    if !may_take_long(&call.info) {
        return dispatch(app, call).await;
    }
    let same = app.clone();
    let answered = app
        .shards
        .aside(Box::pin(async move { dispatch(&same, call).await }));
    answered
        .await
        .ok_or_else(|| Status::unavailable("the server is ending"))?
}

/// Whether a request is about all objects of a kind, or all kinds: more than other connections of its shard should wait for.
fn may_take_long(info: &RequestInfo) -> bool {
    matches!(info.verb, "list" | "watch" | "deletecollection") || info.path.starts_with("/openapi/")
}

async fn dispatch(app: &Arc<App>, call: Call) -> Result<Response<Body>, Status> {
    if call.info.is_resource {
        return resource::answer(app, call).await;
    }
    Box::pin(plain(app, call)).await
}

/// A member that has just started may not have heard yet of what was changed while it was off. Until it has, who may do what is judged by
/// roles as new as what is asked for: reads of what is here by those that are here, everything else by those that hold now.
async fn learn_roles(app: &App, info: &RequestInfo, query: &Query) -> Result<(), Status> {
    let is_read = matches!(info.verb, "get" | "list" | "watch") && info.subresource.is_empty();
    let at_least = match info.is_resource {
        true if is_read => query.number("resourceVersion")?,
        true => None,
        // Health, and what members say to each other so that there is a majority again.
        false => Some(0),
    };
    app.registry.fresh(at_least).await?;
    app.registry.rebuild_policy()
}

fn authorize(app: &App, user: &User, info: &RequestInfo, member: Option<u64>) -> Result<(), Status> {
    if members::is_ours(info) {
        if member.is_some() {
            return Ok(());
        }
        if members::is_for_members(info) {
            return Err(authz::refusal(user, info, "only members may ask for this"));
        }
    }
    if let Some(node) = stream::tunnel_node(info) {
        return match user.node() {
            Some(name) if name == node => Ok(()),
            _ => Err(authz::refusal(
                user,
                info,
                "only the node itself may open its tunnel",
            )),
        };
    }
    if stream::packets_node(info).is_some() {
        return match user.node() {
            Some(_) => Ok(()),
            None => Err(authz::refusal(user, info, "only nodes may have packets carried")),
        };
    }
    if join::is_renewal(info) && user.node().is_some() {
        return Ok(());
    }
    match app.registry.authorize(user, &info.attributes()) {
        Decision::Allow(_) => Ok(()),
        Decision::NoOpinion(why) => Err(authz::refusal(user, info, &why)),
    }
}

/// Paths that are not for a resource.
async fn plain(app: &Arc<App>, call: Call) -> Result<Response<Body>, Status> {
    let path = call.info.path.trim_end_matches('/').to_owned();
    if join::is_open(&call.info) || join::is_renewal(&call.info) {
        return join::answer(app, call).await;
    }
    if stream::tunnel_node(&call.info).is_some() {
        return stream::accept_tunnel(app, call);
    }
    if stream::packets_node(&call.info).is_some() {
        return stream::carry_packets(app, call).await;
    }
    if !matches!(*call.request.method(), Method::GET | Method::HEAD) {
        return Err(match path.as_str() {
            "/version" | "/api" | "/apis" | "/healthz" | "/livez" | "/readyz" | "/metrics" => {
                Status::method_not_allowed()
            }
            _ => Status::no_such_path(),
        });
    }
    let headers = call.request.headers();
    let json = |bytes: bytes::Bytes| -> Result<Response<Body>, Status> {
        let accepted = accept::negotiate(headers, accept::PLAIN)?;
        Ok(Answer::new(200, bytes, accepted).into_response(headers, &call.query))
    };
    match path.as_str() {
        "" => json(app.discovery.paths()),
        "/version" => json(crate::discovery::version()),
        "/metrics" => {
            let text = app.registry.metrics().text(&app.registry.store().stats());
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            Ok(respond::with_type(200, text.into(), kind, headers))
        }
        crate::snapshot::PATH => crate::snapshot::answer(app, headers).await,
        "/.well-known/openid-configuration" => json(app.registry.tokens().discovery().to_string().into()),
        "/openid/v1/jwks" => {
            let text = app.registry.tokens().jwks().to_string();
            Ok(respond::with_type(
                200,
                text.into(),
                "application/jwk-set+json",
                headers,
            ))
        }
        _ if path.starts_with("/openapi/") => app.openapi.answer(&path, headers, &call.query),
        _ if health::is_health(&path) => Ok(health::answer(app, &path, &call.query, headers)),
        _ => match app.discovery.answer(&path, headers, &call.query)? {
            Some(response) => Ok(response),
            None => Err(Status::no_such_path()),
        },
    }
}
