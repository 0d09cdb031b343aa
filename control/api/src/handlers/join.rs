//! Node joins (`POST /skiff/v1/join`, with a token) and certificate renewals (`POST /skiff/v1/renew`, with
//! the node's certificate).
//!
//! The JSON requests are `{"token", "node", "csr", "address", "source"}` and `{"csr"}`. The response is
//! `{"certificate", "authorities", "cluster"}`: the node's certificate and the CAs to trust in PEM, and the
//! cluster's settings.

use std::{net::IpAddr, sync::Arc};

use http::Response;
use serde::Deserialize;
use serde_json::Value;
use skiff_objects::{Conditions as _, NodeFacts as _};
use skiff_protocol::release::TooOld;

use crate::{
    JoinError, NODE_KEY,
    app::App,
    members::name_is_taken,
    request::Call,
    request::{RequestInfo, accept::Accepted, body},
    response::Answer,
    response::Body,
    status::Status,
    storage::meta,
};

/// The longest name of a Node.
const MAX_NAME: usize = 253;

#[derive(Deserialize)]
struct JoinRequest {
    token: String,
    node: String,
    csr: String,
    /// The address that the node would register.
    #[serde(default)]
    address: String,
    /// The local address of the node's connection. Only an agent that is too old sends none.
    source: Option<IpAddr>,
}

impl JoinRequest {
    /// Whether the node connected from the address that it would register, and a router translated it.
    fn is_behind_nat(&self, seen_as: IpAddr) -> bool {
        self.source
            .is_some_and(|source| self.address.parse() == Ok(source) && source != seen_as.to_canonical())
    }
}

#[derive(Deserialize)]
struct RenewRequest {
    csr: String,
}

pub(crate) fn is_open(info: &RequestInfo) -> bool {
    info.path == "/skiff/v1/join" && info.verb == "post"
}

pub(crate) fn is_renewal(info: &RequestInfo) -> bool {
    info.path == "/skiff/v1/renew" && info.verb == "post"
}

pub(crate) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    let join = app
        .join
        .clone()
        .ok_or_else(|| Status::unavailable("joining is disabled on this server"))?;
    let renewal = is_renewal(&call.info);
    let node = call.user.node().map(str::to_owned);
    let key = call.certificate.key;
    let (head, incoming) = call.request.into_parts();
    let bytes = body::read(incoming).await?;
    let broken = |e: serde_json::Error| Status::bad_request(format!("invalid request: {e}"));
    let refused = |error: JoinError| match error {
        JoinError::Token => Status::new(401, "Unauthorized", error.to_string()),
        JoinError::Refused(why) => Status::bad_request(why),
    };
    let signed = if renewal {
        let request: RenewRequest = serde_json::from_slice(&bytes).map_err(broken)?;
        let node = node.ok_or_else(Status::unauthorized)?;
        // A different key would outlive the revocation of this one.
        if join.key(&request.csr).map_err(refused)? != key {
            return Err(Status::bad_request(
                "a certificate must be renewed with its current key",
            ));
        }
        join.renew_node(&node, &request.csr).await
    } else {
        let request: JoinRequest = serde_json::from_slice(&bytes).map_err(broken)?;
        if request.node.is_empty() || request.node.len() > MAX_NAME {
            return Err(Status::bad_request(format!(
                "a node name has 1 to {MAX_NAME} characters"
            )));
        }
        if request.source.is_none() {
            return Err(TooOld(format!("the agent of node {}", request.node)).into());
        }
        let signed = join.sign_node(&request.token, &request.node, &request.csr).await;
        // Only a client with a valid token learns about other nodes.
        if signed.is_ok() {
            let nodes = app.registry.built_in("", "nodes")?;
            let nodes = app.registry.list_values(nodes, "").await?;
            let key = join.key(&request.csr).map_err(refused)?;
            if let Some(why) = clash(&nodes, &request, &key, call.source) {
                return Err(Status::bad_request(why));
            }
            if let Some(members) = &app.members {
                members.register_node(&request.node, &key).await?;
            }
        }
        signed
    };
    let certificate = signed.map_err(refused)?;
    let body = serde_json::json!({
        "certificate": certificate, "cluster": join.facts(), "authorities": join.authorities(),
    })
    .to_string();
    Ok(Answer::new(200, body, Accepted::default()).into_response(&head.headers, &call.query))
}

/// Returns the conflict between a joining node and the existing ones.
fn clash(nodes: &[Arc<Value>], request: &JoinRequest, key: &str, seen_as: IpAddr) -> Option<String> {
    let own = nodes.iter().find(|node| meta::name(node) == request.node);
    let known_key = own.and_then(|node| node["metadata"]["annotations"][NODE_KEY].as_str());
    if known_key.is_some_and(|known| known != key) {
        return Some(name_is_taken(&request.node).message);
    }
    // A node behind NAT may share its address: private addresses repeat from site to site, and peers identify
    // a node by its key.
    if request.is_behind_nat(seen_as) {
        return None;
    }
    let has_address = |node: &&Arc<Value>| {
        let mut addresses = node
            .node_addresses("InternalIP")
            .chain(node.node_addresses("ExternalIP"));
        addresses.any(|address| address == request.address)
    };
    let mut others = nodes.iter().filter(|node| meta::name(node) != request.node);
    // A node without a recent heartbeat may have lost its address to this one.
    let other = others.find(|node| has_address(node) && node.is_ready())?;
    Some(format!(
        "the address {} is already used by node {}: each node needs a unique address that the other nodes can reach; set it with --node-ip",
        request.address,
        meta::name(other)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PUBLIC: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    fn request(node: &str, address: &str) -> JoinRequest {
        JoinRequest {
            token: String::new(),
            node: node.into(),
            csr: String::new(),
            address: address.into(),
            source: None,
        }
    }

    fn node(name: &str, address: &str, ready: &str) -> Arc<Value> {
        Arc::new(json!({
            "metadata": {"name": name, "annotations": {NODE_KEY: format!("key of {name}")}},
            "status": {
                "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}],
                "conditions": [{"type": "Ready", "status": ready}],
            },
        }))
    }

    #[test]
    fn a_name_belongs_to_the_key_that_came_first() {
        let nodes = [node("a", "10.0.0.1", "True")];
        let why = clash(&nodes, &request("a", "10.0.0.1"), "another", PUBLIC).expect("a reason");
        assert!(
            why.contains("name a is taken") && why.contains("kubectl delete node a"),
            "{why}"
        );
        assert_eq!(clash(&nodes, &request("a", "10.0.0.1"), "key of a", PUBLIC), None);
        assert_eq!(clash(&nodes, &request("b", "10.0.0.2"), "another", PUBLIC), None);
    }

    #[test]
    fn an_address_belongs_to_one_node_that_is_alive() {
        let alive = [node("a", "10.0.0.1", "True")];
        let why = clash(&alive, &request("b", "10.0.0.1"), "k", PUBLIC).expect("a reason");
        assert!(
            why.contains("10.0.0.1 is already used by node a") && why.contains("--node-ip"),
            "{why}"
        );
        let lost = [node("a", "10.0.0.1", "Unknown")];
        assert_eq!(clash(&lost, &request("b", "10.0.0.1"), "k", PUBLIC), None);
    }

    #[test]
    fn only_a_node_behind_nat_may_repeat_an_address() {
        let nodes = [node("a", "10.0.0.1", "True")];
        let joins = |name: &str, source: &str, seen_as: &str| {
            let mut request = request(name, "10.0.0.1");
            request.source = source.parse().ok();
            clash(&nodes, &request, "k", seen_as.parse().unwrap()).is_none()
        };
        assert!(joins("b", "10.0.0.1", "192.0.2.1"));
        assert!(!joins("a", "10.0.0.1", "192.0.2.1"));
        assert!(!joins("b", "10.0.0.1", "::ffff:10.0.0.1"));
        assert!(!joins("b", "10.0.0.2", "192.0.2.1"));
    }
}
