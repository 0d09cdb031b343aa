//! Connects the commands that administer a cluster, and asks a server for what only its machine has: keys,
//! settings and logs.
//!
//! [`answer`] is the only implementation of each [`Query`]. A server runs it for the API. A command on a
//! server's machine runs it itself if the API gives no answer.

mod answer;

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use kube::Client;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

pub use self::answer::{JoinInfo, NewToken, Query, Responder, ServerStatus, TokenRequest};
use crate::{
    backup::rotation,
    choice::{self, Choice},
    earlier_releases::UnknownQuery,
    kubeconfig::Failover,
    paths::Paths,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The logs of a server can have many megabytes.
const LOGS_TIMEOUT: Duration = Duration::from_secs(120);

/// Connects to the chosen cluster. Fails if a user's kubeconfig leads to no server of skiff.
pub async fn connect(choice: &Choice) -> Result<Failover> {
    let mut servers = choice.servers(choice::Client::Administration).await;
    if !choice.is_api_only() && choice.paths.is_node_only() {
        servers = servers.context(
            "this machine has an agent and no server: run this command on a server, or pass --kubeconfig",
        );
    }
    let servers = servers?.connect().await?;
    if choice.server_paths().is_some() {
        return Ok(servers);
    }
    let version = timeout(REQUEST_TIMEOUT, servers.client().apiserver_version()).await;
    let address = servers.address();
    let version = version.map_err(|_| anyhow!("{address} does not answer"))?;
    let version = version.with_context(|| format!("ask {address}"))?;
    ensure!(
        version.git_version.contains("+skiff"),
        "{address} is not a skiff server"
    );
    if let Some(skipped) = servers.skipped() {
        eprintln!("skiff: {skipped} is not ready; using {address}");
    }
    Ok(servers)
}

/// Asks a server. On a server's own machine, its files answer instead if it is stopped, has no quorum, or is
/// of an earlier release.
pub async fn ask<T: DeserializeOwned>(choice: &Choice, client: &Client, query: &Query) -> Result<T> {
    let limit = match query {
        Query::Logs => LOGS_TIMEOUT,
        _ => REQUEST_TIMEOUT,
    };
    // kube's own decoding would log an answer that it cannot parse, with the keys in it.
    let answered = timeout(limit, client.request_text(query.to_request()?)).await;
    match (answered, choice.server_paths()) {
        (Ok(Ok(text)), _) => serde_json::from_str(&text).context("parse the server's answer"),
        (_, Some(paths)) => ask_offline(paths, query),
        (Ok(Err(kube::Error::Api(status))), None) if status.code == 404 => Err(UnknownQuery.into()),
        (Ok(Err(error)), None) => Err(error.into()),
        (Err(_), None) => Err(anyhow!("the server has not answered within {limit:?}")),
    }
}

/// Answers from the files of this machine's server.
pub fn ask_offline<T: DeserializeOwned>(paths: &Paths, query: &Query) -> Result<T> {
    let answer = answer::answer(paths, &rotation::latest_keys(paths)?, query)?;
    Ok(serde_json::from_value(answer)?)
}
