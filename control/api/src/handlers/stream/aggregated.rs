//! Proxies the group and version of an APIService to its extension API server.

use std::time::Duration;

use http::{HeaderValue, Method, Request, Response, header};

use super::{forward, with_query};
use crate::{
    aggregation::{ApiService, headers},
    app::App,
    dialer::Remote,
    request::{Call, body::RequestBody, query::percent_decode},
    response::{self, Body},
    status::Status,
};

/// For the connection and the head of the response. The body of a watch has no limit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The APIService that a request belongs to, if another server serves it.
pub(crate) fn service_of(app: &App, call: &Call) -> Option<ApiService> {
    if call.row.as_ref().is_some_and(|row| row.custom.is_none()) {
        return None;
    }
    let path = openapi_path(call).unwrap_or(&call.info.path);
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    match (segments.next()?, segments.next()?, segments.next()?) {
        ("apis", group, version) => app.aggregator.find(&app.registry, group, version),
        _ => None,
    }
}

/// The rest of the path, if the request is for the OpenAPI v3 document of one group and version.
fn openapi_path(call: &Call) -> Option<&str> {
    let rest = call.info.path.strip_prefix("/openapi/v3/")?;
    (rest.split('/').count() == 3).then_some(rest)
}

/// Sends an authorized request on, in the name of its user.
pub(crate) async fn answer(app: &App, call: Call, service: ApiService) -> Result<Response<Body>, Status> {
    service.require_available()?;
    let is_openapi = openapi_path(&call).is_some();
    let mut request = call.request;
    if !call.info.is_resource
        && !is_openapi
        && request.method() == Method::GET
        && let Some(document) = app.aggregator.resources(service.name())
    {
        return Ok(response::with_type(
            200,
            document.to_string().into(),
            "application/json",
            request.headers(),
        ));
    }
    // The other server could resolve these to a path that was not authorized.
    if percent_decode(&call.info.path)
        .split('/')
        .any(|segment| matches!(segment, "." | ".."))
    {
        return Err(Status::bad_request("the path may not contain '.' or '..'"));
    }
    if call.info.path.contains("/namespaces//") && !call.info.name.is_empty() {
        return Err(Status::bad_request(
            "the namespace in the path of an object may not be empty",
        ));
    }
    headers::identify(request.headers_mut(), &call.user)?;
    // The server would answer an outdated `?hash=` with a redirect.
    let query = if is_openapi { None } else { request.uri().query() };
    let path = with_query(call.info.path.clone(), query);
    let remote = service.remote(&app.registry);
    let failed = |code, reason, why: &str| {
        Status::new(code, reason, format!("APIService \"{}\": {why}", service.name()))
    };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, send(app, &remote, request, &path))
        .await
        .map_err(|_| failed(504, "Timeout", "its server timed out"))?
        .map_err(|status| failed(503, "ServiceUnavailable", &status.message))?;
    // A client would follow it with its credentials.
    if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
        return Err(failed(
            502,
            "InternalError",
            "its server answered with a redirect, which is not allowed",
        ));
    }
    Ok(response)
}

/// An upgrade gets a connection of its own; other requests share the pool.
async fn send(
    app: &App,
    remote: &Remote,
    request: Request<RequestBody>,
    path: &str,
) -> Result<Response<Body>, Status> {
    if request.headers().contains_key(header::UPGRADE) {
        let (stream, refusal) = app.dialer.open(&app.registry, remote).await?;
        let peer = remote.authority();
        let host = HeaderValue::from_str(&peer).map_err(Status::internal)?;
        let answered = forward::exchange(app, stream, &peer, host, request, path).await;
        return answered.map_err(|status| refusal.or(status));
    }
    let (head, body) = request.into_parts();
    let mut onward = Request::new(Body::Incoming(body.incoming));
    *onward.method_mut() = head.method;
    *onward.uri_mut() = path.parse().map_err(Status::internal)?;
    *onward.headers_mut() = forward::without_hops(&head.headers);
    let response = app.dialer.send(&app.registry, remote, onward).await?;
    Ok(forward::pass_back(response))
}
