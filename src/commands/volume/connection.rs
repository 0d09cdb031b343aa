//! Sends API requests with the caller's credentials, and retries them through the loss of a server or leader.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail};
use futures::{AsyncBufReadExt as _, StreamExt as _};
use http::{Method, Request, header::CONTENT_TYPE};
use kube::Client;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::{
    args::AccessArgs,
    choice::{self, Choice},
    kubeconfig::Failover,
    progress::Steps,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a request is retried once the cluster has answered.
const OUTAGE_LIMIT: Duration = Duration::from_secs(120);
const WATCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The servers of one cluster.
pub struct Connection {
    servers: Failover,
    client: Client,
    has_answered: Cell<bool>,
    /// The value of `--namespace`.
    pub given_namespace: Option<String>,
}

/// Returns the HTTP status of a server's refusal.
pub fn code(error: &anyhow::Error) -> Option<u16> {
    match error.downcast_ref()? {
        kube::Error::Api(status) => Some(status.code),
        _ => None,
    }
}

impl Connection {
    /// Finds the cluster, and checks its release.
    pub async fn open(choice: &Choice, access: &AccessArgs) -> Result<Self> {
        let servers = choice.servers(choice::Client::Volumes).await;
        let servers = servers.context("find the cluster (--kubeconfig names one)")?;
        let servers = servers.connect().await.context("connect to the cluster")?;
        let api = Self {
            client: servers.client(),
            servers,
            has_answered: Cell::new(false),
            given_namespace: access.namespace.clone(),
        };
        let version = api.get("/version").await.context("connect to the cluster")?;
        match version["gitVersion"]
            .as_str()
            .and_then(|text| text.split_once("+skiff"))
        {
            None => bail!("{} is not a skiff server", api.url()),
            Some((_, old)) if old.starts_with("0.1.") || old.starts_with("0.2.") => {
                bail!(
                    "{} runs skiff {old}, which cannot move or copy volumes; upgrade all servers",
                    api.url()
                )
            }
            Some(_) => Ok(api),
        }
    }

    pub fn url(&self) -> &http::Uri {
        self.servers.url()
    }

    /// Returns a client that makes one attempt at each server.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the namespace of `--namespace`, or else of the context.
    pub fn namespace(&self) -> &str {
        self.given_namespace
            .as_deref()
            .unwrap_or(self.client.default_namespace())
    }

    /// Returns the node that the user means. A number that is no node's name stands for that node of
    /// `skiff up --nodes`.
    pub async fn node_name(&self, given: &str) -> String {
        match given.parse::<crate::topology::NodeId>() {
            Ok(id) if id.to_string() != given => match self.get(&format!("/api/v1/nodes/{given}")).await {
                Ok(_) => given.to_owned(),
                // A tenant may not read Nodes. If the guess names no node, the request that uses it is
                // refused.
                Err(_) => id.to_string(),
            },
            _ => given.to_owned(),
        }
    }

    /// Applies [`Self::node_name`] to the value of an optional flag.
    pub async fn optional_node_name(&self, given: Option<&str>) -> Option<String> {
        Some(self.node_name(given?).await)
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, &Value::Null).await
    }

    /// Sends a request that is safe to repeat. A patch is a merge patch.
    pub async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Value> {
        let media = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let body = if body.is_null() {
            Vec::new()
        } else {
            serde_json::to_vec(body)?
        };
        let started = Instant::now();
        let mut steps = Steps::default();
        loop {
            let request = Request::builder()
                .method(&method)
                .uri(path)
                .header(CONTENT_TYPE, media);
            let answer = timeout(REQUEST_TIMEOUT, self.client.request(request.body(body.clone())?)).await;
            let url = self.url();
            if matches!(answer, Ok(Ok(_) | Err(kube::Error::Api(_)))) {
                self.has_answered.set(true);
            }
            let error = match answer.map(|answer| answer.map_err(anyhow::Error::from)) {
                Ok(Err(error)) if matches!(code(&error), Some(429 | 502..=504)) => error,
                Ok(Err(error)) if code(&error).is_none() => {
                    anyhow!("{url} does not answer: {}", error.root_cause())
                }
                Ok(answer) => return answer,
                Err(_) => anyhow!("{url} does not answer"),
            };
            if !self.has_answered.get() || started.elapsed() > OUTAGE_LIMIT {
                return Err(error);
            }
            steps.warn("the API server is unavailable");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the object of a watch's first event, if that is a modification and comes soon. On `None`, the
    /// caller reads the object again.
    pub async fn first_change(&self, path: &str) -> Option<Value> {
        let watch = async {
            let stream = self
                .client()
                .request_stream(Request::get(path).body(Vec::new()).ok()?)
                .await
                .ok()?;
            let mut event: Value =
                serde_json::from_str(&std::pin::pin!(stream).lines().next().await?.ok()?).ok()?;
            (event["type"] == "MODIFIED").then(|| event["object"].take())
        };
        let changed = timeout(WATCH_TIMEOUT, watch).await.ok()?;
        if changed.is_none() {
            sleep(RETRY_INTERVAL).await;
        }
        changed
    }
}
