//! The router: picks the handler of an authorized request. Handlers do not import it.

use std::sync::Arc;

use http::{Method, Response};
use tracing::Instrument as _;

use crate::{
    app::App,
    handlers::{
        administration, gateway_config, health, join, members, resource, secret_changes, snapshot, stream,
        volume_backups,
    },
    images,
    request::{Call, RequestInfo, accept},
    response::{self, Answer, Body},
    status::Status,
};

/// Answers a request. `member` is the id of its sender, if that is a member.
pub(crate) async fn route(app: &Arc<App>, call: Call, member: Option<u64>) -> Result<Response<Body>, Status> {
    if members::is_ours(&call.info) {
        return Box::pin(members::answer(app, call, member)).await;
    }
    if gateway_config::is_ours(&call.info) {
        return Box::pin(gateway_config::answer(app, call)).await;
    }
    if images::is_ours(&call.info.path) {
        return Box::pin(images::answer(&app.images, call)).await;
    }
    if secret_changes::is_ours(&call.info) {
        return Box::pin(secret_changes::answer(app, call)).await;
    }
    check_timeout(&call)?;
    if let Some(service) = stream::aggregated::service_of(app, &call) {
        return Box::pin(stream::aggregated::answer(app, call, service)).await;
    }
    if !may_take_long(&call.info) {
        return dispatch(app, call).await;
    }
    let same = app.clone();
    let answered = app.shards.aside(Box::pin(
        async move { dispatch(&same, call).await }.in_current_span(),
    ));
    answered
        .await
        .ok_or_else(|| Status::unavailable("the server is shutting down"))?
}

/// Refuses a `timeout` that is no duration. The query of a long-running request may be another server's.
fn check_timeout(call: &Call) -> Result<(), Status> {
    let is_long_running = call.info.verb == "watch" || call.info.is_node_stream();
    match call.query.get("timeout") {
        Some(text) if !is_long_running && skiff_support::duration::parse_nanos(text).is_none() => {
            Err(Status::bad_request(format!(
                "invalid timeout specified in the request URL - {text:?} is not a duration such as 30s"
            )))
        }
        _ => Ok(()),
    }
}

/// Whether a request is about all objects of a kind, or all kinds: more than other connections of its shard
/// should wait for.
fn may_take_long(info: &RequestInfo) -> bool {
    matches!(info.verb, "list" | "watch" | "deletecollection") || info.path.starts_with("/openapi/")
}

async fn dispatch(app: &Arc<App>, call: Call) -> Result<Response<Body>, Status> {
    if call.info.is_resource {
        if app.usage.serves(&call.info.group, &call.info.version) {
            return Box::pin(app.usage.answer(call)).await;
        }
        return resource::answer(app, call).await;
    }
    Box::pin(plain(app, call)).await
}

/// Answers a non-resource path.
async fn plain(app: &Arc<App>, call: Call) -> Result<Response<Body>, Status> {
    let path = call.info.path.trim_end_matches('/').to_owned();
    if join::is_open(&call.info) || join::is_renewal(&call.info) {
        return join::answer(app, call).await;
    }
    if stream::tunnel_node(&call.info).is_some() {
        return stream::accept_tunnel(app, call);
    }
    if stream::peer_stream(&call.info).is_some() {
        return stream::carry_peer_stream(app, call).await;
    }
    if call.info.path == skiff_protocol::sleep::WAKE_PATH {
        return crate::sleep::answer(&app.registry, call).await;
    }
    if call.info.path == skiff_protocol::endpoints::PATH {
        return crate::endpoints::answer(&app.endpoints, call).await;
    }
    if call.info.path == skiff_protocol::mounted_objects::PATH {
        return app.mounted_objects.answer(call).await;
    }
    if volume_backups::is_ours(&call.info) {
        return volume_backups::answer(app, call).await;
    }
    if administration::is_ours(&call.info) {
        return administration::answer(app, call).await;
    }
    if !matches!(*call.request.method(), Method::GET | Method::HEAD) {
        return Err(match path.as_str() {
            "/version" | "/api" | "/apis" | "/healthz" | "/livez" | "/readyz" | "/metrics" => {
                Status::method_not_allowed()
            }
            _ => Status::no_such_path(),
        });
    }
    if let Some(rest) = path.strip_prefix(skiff_protocol::volume::export::SERVER_PREFIX) {
        administration::require_cluster_admin(app, &call.user, &call.info).await?;
        return stream::export::answer(app, &call.user.name, rest).await;
    }
    let headers = call.request.headers();
    let json = |bytes: bytes::Bytes| -> Result<Response<Body>, Status> {
        let accepted = accept::negotiate(headers, accept::PLAIN)?;
        Ok(Answer::new(200, bytes, accepted).into_response(headers, &call.query))
    };
    match path.as_str() {
        "" => json(app.discovery().paths()),
        "/version" => json(crate::discovery::version(app.registry.emulation().version())),
        "/metrics" => {
            let text = app.registry.metrics().text(&app.registry.store().stats());
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            Ok(response::with_type(200, text.into(), kind, headers))
        }
        "/metrics/slis" => {
            let kind = "text/plain; version=0.0.4; charset=utf-8";
            Ok(response::with_type(
                200,
                health::metrics(app).into(),
                kind,
                headers,
            ))
        }
        snapshot::PATH => {
            administration::require_cluster_admin(app, &call.user, &call.info).await?;
            snapshot::answer(app, headers).await
        }
        "/.well-known/openid-configuration" | "/openid/v1/jwks"
            if !app.registry.tokens().is_discoverable() =>
        {
            Err(Status::no_such_path())
        }
        "/.well-known/openid-configuration" => json(app.registry.tokens().discovery().to_string().into()),
        "/openid/v1/jwks" => {
            let text = app.registry.tokens().jwks().to_string();
            Ok(response::with_type(
                200,
                text.into(),
                "application/jwk-set+json",
                headers,
            ))
        }
        _ if health::is_health(&path) => Ok(health::answer(app, &path, &call.query, headers)),
        _ => {
            app.registry.refresh_catalog().await;
            if path.starts_with("/openapi/") {
                return crate::openapi::answer(&app.registry, || app.openapi(), &path, headers, &call.query)
                    .await;
            }
            app.discovery()
                .answer(&path, headers, &call.query)?
                .ok_or_else(Status::no_such_path)
        }
    }
}
