//! `pods/{name}/proxy` and `services/{name}/proxy`: an HTTP request to a port of a pod, or of one of a
//! service's ready pods. Names are `name`, `name:port` or `scheme:name:port`. Source:
//! `pkg/registry/core/{pod,service}` of Kubernetes, `ResourceLocation`.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header};
use serde_json::Value;
use skiff_formats::json::list;
use skiff_resources::Resource;

use super::{forward, links::Links, with_query};
use crate::{
    app::App,
    dialer::{Backend, Trust, resolve},
    registry::Target,
    request::{Call, accept},
    response::Body,
    status::Status,
};

/// The number of path segments before the pod's own path: `api v1 namespaces {ns} pods {name} proxy`.
const OWN_SEGMENTS: usize = 7;
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// Forwards a request to the pod's port, and rewrites the links in the response.
pub(super) async fn answer(
    app: &Arc<App>,
    call: Call,
    resource: &Resource,
) -> Result<Response<Body>, Status> {
    let uri = call.request.uri().clone();
    let (own, path) = split(uri.path());
    let is_upgrade = call.request.headers().contains_key(header::UPGRADE);
    // Clients would turn any other method into a GET.
    let may_redirect = matches!(*call.request.method(), Method::GET | Method::HEAD);
    if path.is_empty() && may_redirect && !is_upgrade {
        // So that relative links of the page lead back here.
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
        let location = with_query(format!("{own}/"), uri.query());
        let location = HeaderValue::from_str(&location).map_err(Status::internal)?;
        response.headers_mut().insert(header::LOCATION, location);
        return Ok(response);
    }
    let (scheme, name, port) = parts(&call.info.name)?;
    let target = Target::new(resource, &call.info.namespace, name);
    let object = app.registry.get_value(&target).await?;
    let backend = if resource.is("", "services") {
        Box::pin(crate::sleep::endpoint(
            &app.registry,
            &object,
            resolve::port_name(&object, port)?,
        ))
        .await?
    } else {
        Backend::for_pod(&object, port_of_pod(&object, port)?, resolve::PodAddress::Primary)?
    };
    let (host, port) = backend.address();
    let tls = (scheme == "https").then_some((host, &Trust::Anyone));
    let (stream, refusal) = app.dialer.connect(&backend, tls, None).await?;
    let mut request = call.request;
    let forwarded = HeaderValue::from_str(&format!("{own}{path}")).map_err(Status::internal)?;
    request.headers_mut().insert(FORWARDED_URI, forwarded);
    // A page must come uncompressed for its links to be rewritten.
    if accept::header(request.headers()).contains("text/html") {
        request.headers_mut().remove(header::ACCEPT_ENCODING);
    }
    let path = with_query(if path.is_empty() { "/" } else { path }.to_owned(), uri.query());
    let authority = format!("{host}:{port}");
    let host = HeaderValue::from_str(&authority).map_err(Status::internal)?;
    let answered = forward::exchange(app, stream, &backend.to_string(), host, request, &path).await;
    let response = answered.map_err(|status| refusal.or(status))?;
    Ok(Links::new(own, authority).rewrite(response))
}

/// The path up to the proxy, and what comes after it, both as sent.
fn split(path: &str) -> (&str, &str) {
    let mut slashes = path.match_indices('/').map(|(at, _)| at);
    match slashes.nth(OWN_SEGMENTS) {
        Some(at) => path.split_at(at),
        None => (path, ""),
    }
}

/// Scheme, name and port of `name`, `name:port` or `scheme:name:port`. Source: apimachinery
/// `SplitSchemeNamePort`.
pub(super) fn parts(id: &str) -> Result<(&str, &str, &str), Status> {
    let pieces: Vec<&str> = id.split(':').collect();
    match pieces.as_slice() {
        [name] if !name.is_empty() => Ok(("", name, "")),
        [name, port] if !name.is_empty() => Ok(("", name, port)),
        [scheme @ ("" | "http" | "https"), name, port] if !name.is_empty() => Ok((scheme, name, port)),
        _ => Err(Status::bad_request(format!(
            "invalid proxy target \"{id}\": expected NAME, NAME:PORT or SCHEME:NAME:PORT"
        ))),
    }
}

/// The port asked for, or the first one the pod names, or 80.
fn port_of_pod(pod: &Value, asked: &str) -> Result<u16, Status> {
    if !asked.is_empty() {
        let port: Option<u16> = asked.parse().ok().filter(|p| *p > 0);
        return port.ok_or_else(|| Status::bad_request(format!("invalid port \"{asked}\"")));
    }
    let containers = list(pod, "spec.containers").iter();
    let first = containers
        .flat_map(|c| list(c, "ports"))
        .find_map(|p| p["containerPort"].as_u64());
    Ok(first.and_then(|p| u16::try_from(p).ok()).unwrap_or(80))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_carry_scheme_and_port() {
        assert_eq!(parts("web").unwrap(), ("", "web", ""));
        assert_eq!(parts("web:80").unwrap(), ("", "web", "80"));
        assert_eq!(parts("https:web:tls").unwrap(), ("https", "web", "tls"));
        assert_eq!(parts("ftp:web:21").unwrap_err().code, 400);
        assert_eq!(parts(":80").unwrap_err().code, 400);
    }

    #[test]
    fn what_follows_the_proxy_is_the_pods_as_it_was_sent() {
        let own = "/api/v1/namespaces/default/pods/web:80/proxy";
        assert_eq!(split(own), (own, ""));
        assert_eq!(split(&format!("{own}/")), (own, "/"));
        assert_eq!(split(&format!("{own}/a%2Fb//c/")), (own, "/a%2Fb//c/"));
    }

    #[test]
    fn a_pods_own_port_is_the_first_it_names() {
        let pod = json!({"spec": {"containers": [{}, {"ports": [{"containerPort": 8080}]}]}});
        assert_eq!(port_of_pod(&pod, "").unwrap(), 8080);
        assert_eq!(port_of_pod(&pod, "81").unwrap(), 81);
        assert_eq!(port_of_pod(&json!({}), "").unwrap(), 80);
        assert_eq!(port_of_pod(&pod, "http").unwrap_err().code, 400);
    }
}
