//! The queries for the files of a server's machine, and their answers. No query changes anything, so each can
//! be repeated.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use anyhow::{Context as _, Result, bail};
use http::{Method, Request};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};
use skiff_control::{
    Status,
    administration::{ADMIN_PATH, Administration, SERVER_PATH},
    pki::{
        Pki,
        join_token::{self, Role},
    },
};
use skiff_node_agent::Upgrades as _;

use crate::{
    backup::{BackupStatus, Manifest},
    health::Announcement,
    local_server::LocalServer,
    manifests,
    output::error_chain,
    paths::Paths,
    settings::{FixedSettings, Record},
    topology::{self, Layout},
    upgrade::Daemon,
};

/// A request, with the type of its answer. All but the first are for cluster administrators only.
#[derive(Debug, PartialEq)]
pub enum Query {
    /// [`ServerStatus`].
    Server,
    /// [`JoinInfo`].
    Join,
    /// [`JoinInfo`] and the token.
    PermanentToken(Role),
    /// [`NewToken`].
    NewToken(Role, TokenRequest),
    /// A backup's [`Manifest`], without volumes.
    Manifest,
    /// The machine's part of a support bundle.
    Logs,
}

/// The state of the tasks that each server runs for itself.
#[derive(Deserialize, Serialize)]
pub struct ServerStatus {
    pub backup: BackupStatus,
    pub manifests: Option<skiff_manifests::Report>,
    /// The virtual IP that the server competes for.
    #[serde(rename = "virtualIP")]
    pub virtual_ip: Option<IpAddr>,
}

/// The facts that decide whether and where a machine can join.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinInfo {
    /// The server's time, by which tokens expire. A laptop's clock must not end or extend them.
    pub now: Timestamp,
    /// The pin of the current CA.
    pub pin: String,
    /// The virtual IP, or else the server's address; `None` while the server is stopped.
    pub address: Option<SocketAddr>,
    /// Whether the server listens only on loopback.
    pub is_closed: bool,
    /// Whether the cluster is one of several nodes on one machine.
    pub has_local_nodes: bool,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub struct TokenRequest {
    /// `None`: never.
    pub expires: Option<Timestamp>,
    pub description: String,
}

/// A token that is valid once the client has stored its Secret.
#[derive(Deserialize, Serialize)]
pub struct NewToken {
    pub token: String,
    pub secret: Secret,
}

impl Query {
    pub(super) fn to_request(&self) -> Result<Request<Vec<u8>>> {
        let get = |name: &str| Request::get(format!("{ADMIN_PATH}/{name}")).body(Vec::new());
        Ok(match self {
            Self::Server => Request::get(SERVER_PATH).body(Vec::new()),
            Self::Join => get("join"),
            Self::PermanentToken(role) => get(&format!("tokens/{}", role.name())),
            Self::NewToken(role, request) => Request::post(format!("{ADMIN_PATH}/tokens/{}", role.name()))
                .body(serde_json::to_vec(request)?),
            Self::Manifest => get("backup"),
            Self::Logs => get("logs"),
        }?)
    }

    fn parse(method: &Method, path: &str, body: &[u8]) -> Result<Self, Status> {
        let rest = path.strip_prefix(ADMIN_PATH);
        let role = rest.and_then(|rest| Role::from_name(rest.strip_prefix("/tokens/")?));
        match (method, rest, role) {
            (&Method::GET, ..) if path == SERVER_PATH => Ok(Self::Server),
            (&Method::GET, Some("/join"), _) => Ok(Self::Join),
            (&Method::GET, Some("/backup"), _) => Ok(Self::Manifest),
            (&Method::GET, Some("/logs"), _) => Ok(Self::Logs),
            (&Method::GET, _, Some(role)) => Ok(Self::PermanentToken(role)),
            (&Method::POST, _, Some(role)) => serde_json::from_slice(body)
                .map(|request| Self::NewToken(role, request))
                .map_err(|error| Status::bad_request(format!("invalid request: {error}"))),
            _ => Err(Status::no_such_path()),
        }
    }
}

impl ServerStatus {
    pub fn load(paths: &Paths) -> Self {
        let virtual_address = LocalServer::load(paths).and_then(|server| server.virtual_address);
        Self {
            backup: BackupStatus::load(paths),
            manifests: manifests::report(paths),
            virtual_ip: virtual_address.map(|address| address.ip()),
        }
    }
}

impl JoinInfo {
    fn load(paths: &Paths, pki: &Pki) -> Result<Self> {
        let has_local_nodes = Layout::exists(topology::cluster_of(&paths.data).unwrap_or(&paths.data));
        Ok(Self {
            now: Timestamp::now(),
            pin: pki.pins().swap_remove(0),
            address: LocalServer::load(paths)
                .map(|server| server.shared_address().unwrap_or(server.advertise)),
            // Opening a cluster of several nodes on one machine would not let another join.
            is_closed: !has_local_nodes && Record::load(paths)?.is_server_closed(),
            has_local_nodes,
        })
    }
}

/// Answers a query from a server's directories and keys.
pub(super) fn answer(paths: &Paths, pki: &Pki, query: &Query) -> Result<Value> {
    Ok(match query {
        Query::Server => to_value(ServerStatus::load(paths)),
        Query::Join => to_value(JoinInfo::load(paths, pki)?),
        Query::PermanentToken(role) => {
            let token = match role {
                Role::Agent => pki.join_token(),
                Role::Server => pki.server_token(),
            };
            to_value((JoinInfo::load(paths, pki)?, token))
        }
        Query::NewToken(role, request) => {
            let (token, record) =
                join_token::create(pki, *role, request.expires, request.description.clone());
            let secret = record.to_secret();
            to_value(NewToken { token, secret })
        }
        Query::Manifest => {
            let cluster = FixedSettings::read(&paths.data)?.context("cluster.json is missing")?;
            serde_json::from_str(&Manifest::encode(paths, cluster, pki)?)
        }
        Query::Logs => bail!("only a running server sends its logs"),
    }?)
}

/// Answers the queries that reach a running server.
pub struct Responder {
    paths: Paths,
    pki: Arc<Pki>,
    /// Answers [`Query::Logs`].
    collect_logs: fn(&Paths) -> Value,
    daemon: Daemon,
}

impl Responder {
    pub fn new(paths: &Paths, pki: Arc<Pki>, collect_logs: fn(&Paths) -> Value, daemon: Daemon) -> Self {
        Self {
            paths: paths.clone(),
            pki,
            collect_logs,
            daemon,
        }
    }
}

impl Administration for Responder {
    fn answer(&self, method: &Method, path: &str, body: &[u8]) -> Result<Value, Status> {
        let query = Query::parse(method, path, body)?;
        if query == Query::Logs {
            return Ok((self.collect_logs)(&self.paths));
        }
        answer(&self.paths, &self.pki, &query).map_err(|error| Status::internal(error_chain(&error)))
    }

    fn upgrade(&self, operation: &str, body: &[u8]) -> Result<Value, String> {
        self.daemon.carry_out(operation, body)
    }

    fn is_stopping(&self) -> std::io::Result<bool> {
        Announcement::exists(&self.paths)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_query_reaches_the_server_and_only_the_status_is_outside_the_administrators_path() {
        let request = TokenRequest {
            expires: Some(Timestamp::UNIX_EPOCH),
            description: "rack 2".into(),
        };
        for query in [
            Query::Server,
            Query::Join,
            Query::PermanentToken(Role::Agent),
            Query::PermanentToken(Role::Server),
            Query::NewToken(Role::Server, request),
            Query::Manifest,
            Query::Logs,
        ] {
            let sent = query.to_request().unwrap();
            let path = sent.uri().path();
            assert_eq!(Query::parse(sent.method(), path, sent.body()).unwrap(), query);
            assert_eq!(path.starts_with(ADMIN_PATH), query != Query::Server);
        }
    }

    #[test]
    fn an_unknown_path_or_a_malformed_body_is_refused() {
        let code = |method, rest: &str| {
            let refused = Query::parse(&method, &format!("{ADMIN_PATH}{rest}"), b"{}");
            refused.unwrap_err().code
        };
        assert_eq!(code(Method::GET, "/tokens/root"), 404);
        assert_eq!(code(Method::DELETE, "/backup"), 404);
        assert_eq!(code(Method::POST, "/tokens/agent"), 400);
    }
}
