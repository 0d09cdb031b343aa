//! Logs, exec, attach, port-forward and the proxies of nodes, pods and services. They use the tunnel that
//! each agent keeps open (see [`crate::tunnels`]).

pub(crate) mod aggregated;
pub(crate) mod export;
mod forward;
pub(crate) mod leader;
mod links;
mod peer;
mod proxy;
mod tunnel;

use std::{future::ready, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Method, Response};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use skiff_auth::Attributes;
use skiff_objects::PodFacts as _;
use skiff_resources::Resource;
use tokio_tungstenite::tungstenite::Message;

pub(crate) use forward::relay;
pub(crate) use peer::{answer as carry_peer_stream, peer_stream};
pub(crate) use tunnel::{accept_tunnel, tunnel_node};

use crate::{
    admission::Operation,
    app::App,
    handlers::websocket::Handshake,
    registry::Target,
    request::{
        Call, header_text,
        query::{Query, percent_decode, percent_encode},
    },
    response::Body,
    status::{Status, forbidden_field, invalid_value, qualified},
};

/// Requires a request to ask for an upgrade to `protocol`, in the version that this server speaks.
///
/// # Errors
/// 400, with both versions if the request names another.
pub(crate) fn require_upgrade(headers: &http::HeaderMap, protocol: &str) -> Result<(), Status> {
    let needed = || format!("this path needs an upgrade to {protocol}");
    match header_text(headers, http::header::UPGRADE) {
        Some(asked) if asked.eq_ignore_ascii_case(protocol) => Ok(()),
        Some(asked) => Err(Status::bad_request(format!(
            "{}, not {asked}: run the same version of skiff on both ends",
            needed()
        ))),
        None => Err(Status::bad_request(needed())),
    }
}

/// Whether a sub-resource is served by the node.
pub(crate) fn is_stream(resource: &Resource, subresource: &str) -> bool {
    resource.group.is_empty()
        && match &*resource.plural {
            "pods" => matches!(subresource, "log" | "exec" | "attach" | "portforward" | "proxy"),
            "nodes" | "services" => subresource == "proxy",
            _ => false,
        }
}

/// Sends a request on to the node it concerns.
pub(crate) async fn answer(
    app: &Arc<App>,
    call: Call,
    resource: &Resource,
) -> Result<Response<Body>, Status> {
    if call.info.subresource != "log" {
        admit(app, &call, resource).await?;
    }
    let info = &call.info;
    let method = call.request.method();
    if resource.plural == "nodes" {
        // The agent is reached through its tunnel, whatever scheme and port the name has.
        let (_, node, _) = proxy::parts(&info.name)?;
        let row = app.registry.try_peek("", "nodes", "", node)?;
        row.ok_or_else(|| Status::not_found(resource, node))?;
        let to = percent_decode(info.rest.split('/').next().unwrap_or_default());
        if peer::KINDS.contains(&to.as_str())
            || skiff_protocol::sleep::ACTIVITY_PATH.strip_prefix('/') == Some(info.rest.as_str())
        {
            return Err(Status::no_such_path());
        }
        // Read access to metrics and logs must not give access to every pod.
        let only_reads = matches!(
            to.as_str(),
            "healthz"
                | "configz"
                | "metrics"
                | "stats"
                | "ingress"
                | "services"
                | "listeners"
                | "pods"
                | "containerLogs"
        );
        if !only_reads || call.request.headers().contains_key(http::header::UPGRADE) {
            check_may_create(app, &call)?;
        }
        let path = with_query(format!("/{}", info.rest), call.request.uri().query());
        let node = node.to_owned();
        return forward::send(app, &node, call, &path).await;
    }
    if info.subresource == "proxy" {
        return proxy::answer(app, call, resource).await;
    }
    let connect = info.subresource != "log";
    let fits = if connect {
        matches!(*method, Method::GET | Method::POST)
    } else {
        *method == Method::GET
    };
    if !fits {
        return Err(Status::method_not_allowed());
    }
    // A WebSocket opens with GET, which read-only users may do, so it also requires the permission for a
    // POST.
    if connect && *method == Method::GET {
        check_may_create(app, &call)?;
    }
    let target = Target::new(resource, &info.namespace, &info.name);
    let pod = app.registry.get_value(&target).await?;
    let node = pod.node_name().to_owned();
    let path = path(&target, &info.subresource, &pod, &call.query)?;
    if node.is_empty() {
        if !connect {
            // Nothing has run, so nothing was logged.
            let mut response = Response::new(Body::empty());
            *response.status_mut() = http::StatusCode::NO_CONTENT;
            return Ok(response);
        }
        return Err(Status::bad_request(format!(
            "pod {} does not have a host assigned",
            info.name
        )));
    }
    if connect {
        return forward::send(app, &node, call, &path).await;
    }
    log(app, &node, call, &path).await
}

/// Gets a log from the node, and passes it on over WebSocket if the client asks for that.
async fn log(app: &Arc<App>, node: &str, mut call: Call, path: &str) -> Result<Response<Body>, Status> {
    const BASE64: &str = "base64.binary.k8s.io";
    let handshake = Handshake::take(&mut call.request, &["binary.k8s.io", BASE64])?;
    let response = forward::send(app, node, call, path).await?;
    let handshake = match handshake {
        Some(handshake) if response.status().is_success() => handshake,
        _ => return Ok(response),
    };
    let is_base64 = handshake.protocol == Some(BASE64);
    let message = move |bytes: Bytes| {
        if is_base64 {
            Message::text(STANDARD.encode(bytes))
        } else {
            Message::binary(bytes)
        }
    };
    // The response has begun, so a failed read can only end the stream.
    let pieces = response
        .into_body()
        .into_data_stream()
        .take_while(|piece| ready(piece.is_ok()))
        .filter_map(|piece| ready(piece.ok()));
    // Kubernetes opens the stream with an empty message.
    handshake.send(
        stream::iter([Bytes::new()]).chain(pieces).map(message),
        app.stop.clone(),
    )
}

/// Lets webhooks and policies refuse a connection.
async fn admit(app: &App, call: &Call, resource: &Resource) -> Result<(), Status> {
    let info = &call.info;
    let query = &call.query;
    let mut options = json!({});
    match info.subresource.as_str() {
        "proxy" => options["path"] = json!(format!("/{}", info.rest)),
        "portforward" => {
            let ports = query.all("ports").flat_map(|ports| ports.split(','));
            options["ports"] = ports.filter_map(|port| port.parse::<u16>().ok()).collect();
        }
        subresource => {
            for stream in ["stdin", "stdout", "stderr", "tty"]
                .into_iter()
                .filter(|stream| query.flag(stream))
            {
                options[stream] = json!(true);
            }
            if let Some(container) = query.get("container") {
                options["container"] = json!(container);
            }
            if subresource == "exec" {
                options["command"] = query.all("command").collect();
            }
        }
    }
    let target = Target::new(resource, &info.namespace, &info.name);
    let ctx = call.context();
    let operation = (Operation::Connect, info.subresource.as_str());
    app.registry
        .admit_payload(&ctx, &target, operation, &mut options, None)
        .await
        .map(drop)
}

/// Refuses a user who would not be allowed the same request as a POST.
fn check_may_create(app: &App, call: &Call) -> Result<(), Status> {
    let what = Attributes {
        verb: "create",
        ..call.info.attributes()
    };
    app.registry.require(&call.user, &what)
}

fn with_query(path: String, query: Option<&str>) -> String {
    match query {
        Some(query) if !query.is_empty() => format!("{path}?{query}"),
        _ => path,
    }
}

/// The node's path for a sub-resource of a pod.
fn path(target: &Target<'_>, subresource: &str, pod: &Value, query: &Query) -> Result<String, Status> {
    let namespace = target.namespace;
    let name = target.name;
    let mut out = Parameters::default();
    if subresource == "portforward" {
        for key in ["port", "ports"] {
            for value in query.all(key) {
                out.add(key, value);
            }
        }
        return Ok(out.after(format!("/portForward/{namespace}/{name}")));
    }
    if subresource == "log" {
        log_options(name, query)?;
    }
    let container = container(target, pod, query.get("container"))?;
    if subresource == "log" {
        for key in [
            "follow",
            "previous",
            "timestamps",
            "sinceSeconds",
            "sinceTime",
            "tailLines",
            "limitBytes",
            "stream",
        ] {
            if let Some(value) = query.get(key) {
                out.add(key, value);
            }
        }
        return Ok(out.after(format!("/containerLogs/{namespace}/{name}/{container}")));
    }
    // The kubelet calls the streams input, output and error; clients of the API stdin, stdout and stderr.
    for (key, kubelet) in [
        ("stdin", "input"),
        ("stdout", "output"),
        ("stderr", "error"),
        ("tty", "tty"),
    ] {
        if query.flag(key) {
            out.add(key, "1");
            if kubelet != key {
                out.add(kubelet, "1");
            }
        }
    }
    for value in query.all("command") {
        out.add("command", value);
    }
    Ok(out.after(format!("/{subresource}/{namespace}/{name}/{container}")))
}

/// Validates the log options. The node would refuse invalid ones too, but with less detail.
fn log_options(pod: &str, query: &Query) -> Result<(), Status> {
    let mut errors = Vec::new();
    for (field, least, words) in [
        ("tailLines", 0, "must be greater than or equal to 0"),
        ("limitBytes", 1, "must be greater than 0"),
        ("sinceSeconds", 1, "must be greater than 0"),
    ] {
        if let Some(number) = query.number::<i64>(field)?.filter(|n| *n < least) {
            errors.push(invalid_value(field, format!("{number}: {words}")));
        }
    }
    if query.get("sinceSeconds").is_some() && query.get("sinceTime").is_some() {
        let why = "at most one of `sinceTime` or `sinceSeconds` may be specified";
        errors.push(forbidden_field("", why));
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Status::invalid_kind("", "PodLogOptions", pod, &errors))
    }
}

/// Returns the container that a request refers to. Source: `pkg/registry/core/pod/strategy.go`,
/// `LogLocation`.
fn container(target: &Target<'_>, pod: &Value, asked: Option<&str>) -> Result<String, Status> {
    let names = |list: &str| -> Vec<String> {
        let containers = pod["spec"][list].as_array().into_iter().flatten();
        containers
            .filter_map(|c| c["name"].as_str().map(str::to_owned))
            .collect()
    };
    let containers = names("containers");
    let init = names("initContainers");
    match asked {
        Some(name) => {
            let known = containers
                .iter()
                .chain(&init)
                .chain(&names("ephemeralContainers"))
                .any(|n| n == name);
            if known {
                return Ok(name.to_owned());
            }
            Err(Status::bad_request(format!(
                "container {name} is not valid for pod {}",
                target.name
            )))
        }
        None => match containers.as_slice() {
            [one] => Ok(one.clone()),
            many => {
                let default = &pod["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"];
                if let Some(name) = default.as_str().filter(|n| many.iter().any(|m| m == n)) {
                    return Ok(name.to_owned());
                }
                let mut text = format!(
                    "a container name must be specified for {} {}, choose one of: [{}]",
                    qualified(target.resource).trim_end_matches('s'),
                    target.name,
                    many.join(" ")
                );
                if !init.is_empty() {
                    text.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
                }
                Err(Status::bad_request(text))
            }
        },
    }
}

/// A builder of query parameters.
#[derive(Default)]
struct Parameters(Vec<String>);

impl Parameters {
    fn add(&mut self, key: &str, value: &str) {
        self.0.push(format!("{key}={}", percent_encode(value)));
    }

    fn after(self, path: String) -> String {
        with_query(path, Some(&self.0.join("&")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path_of(subresource: &str, pod: &Value, query: &str) -> Result<String, Status> {
        let resource = skiff_resources::find("", "v1", "pods").expect("a row");
        let target = Target {
            resource,
            namespace: "ns",
            name: "web",
        };
        path(&target, subresource, pod, &Query::parse(query))
    }

    #[test]
    fn commands_arrive_as_they_were_sent() {
        let pod = json!({"spec": {"containers": [{"name": "c"}]}});
        let path = path_of(
            "exec",
            &pod,
            "command=sh&command=-c&command=echo%20a%26b&stdout=true&tty=false",
        );
        let expected = "/exec/ns/web/c?stdout=1&output=1&command=sh&command=-c&command=echo%20a%26b";
        assert_eq!(path.unwrap(), expected);
    }

    #[test]
    fn a_pod_with_two_containers_needs_a_name() {
        let mut pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
        let error = path_of("log", &pod, "").unwrap_err();
        assert_eq!(
            error.message,
            "a container name must be specified for pod web, choose one of: [a b]"
        );
        let path = path_of("log", &pod, "container=b&follow=true").unwrap();
        assert_eq!(path, "/containerLogs/ns/web/b?follow=true");
        assert_eq!(path_of("log", &pod, "container=x").unwrap_err().code, 400);
        pod["metadata"] = json!({"annotations": {"kubectl.kubernetes.io/default-container": "a"}});
        assert_eq!(path_of("log", &pod, "").unwrap(), "/containerLogs/ns/web/a");
    }
}
