//! Calls the image API of a cluster.

use std::time::Duration;

use anyhow::{Result, bail};
use http::{Method, Request, Response, StatusCode};
use kube::{Client, Config, client::Body};
use serde_json::Value;
use skiff_protocol::image::{IMAGES, Listed, Pruned, REGISTRY, Usage, UsageQuery, repository};
use tokio::time::timeout;

use crate::{kubeconfig::Servers, requests};

const API_TIMEOUT: Duration = Duration::from_secs(15);

/// An error status from a server.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub code: StatusCode,
    message: String,
}

/// Returns the HTTP status behind an error.
pub fn status(error: &anyhow::Error) -> Option<u16> {
    error
        .downcast_ref::<Refusal>()
        .map(|refusal| refusal.code.as_u16())
}

/// A connection to a cluster that has a registry of its own.
#[derive(Clone)]
pub struct Remote {
    pub client: Client,
    pub config: Config,
}

impl Remote {
    /// Connects, and checks that the server answers and accepts these credentials.
    pub async fn connect(mut servers: Servers) -> Result<Self> {
        // The read timeout is off because the server answers an upload only at its end.
        servers.config.read_timeout = None;
        let remote = Self {
            client: servers.connect().await?.client(),
            config: servers.config,
        };
        let url = &remote.config.cluster_url;
        match timeout(API_TIMEOUT, remote.send(Method::GET, REGISTRY, Body::empty())).await {
            Ok(Ok(_)) => Ok(remote),
            Ok(Err(error)) if status(&error) == Some(404) => bail!("{url} is not a skiff server"),
            Ok(Err(error)) if status(&error) == Some(401) => {
                bail!("{url} refuses the kubeconfig's credentials")
            }
            Ok(Err(error)) if status(&error).is_some() => Err(error),
            Ok(Err(error)) => bail!("{url} does not answer: {}", error.root_cause()),
            Err(_) => bail!("{url} does not answer"),
        }
    }

    /// Sends a request. Any status but success is a [`Refusal`].
    pub async fn send(&self, method: Method, path: &str, body: Body) -> Result<Response<Body>> {
        let response = self
            .client
            .send(Request::builder().method(method).uri(path).body(body)?)
            .await?;
        let code = response.status();
        if code.is_success() {
            return Ok(response);
        }
        // If the body is not JSON, the HTTP status is the message.
        let body: Value =
            serde_json::from_slice(&response.into_body().collect_bytes().await?).unwrap_or_default();
        let message = body["errors"][0]["message"].as_str().or(body["message"].as_str());
        Err(Refusal {
            code,
            message: message.map_or(code.to_string(), str::to_owned),
        }
        .into())
    }

    /// Removes a full name, and returns whether the cluster had it.
    pub async fn remove(&self, name: &str) -> Result<bool> {
        match self
            .send(Method::DELETE, &manifest_path(name), Body::empty())
            .await
        {
            Err(error) if matches!(status(&error), Some(400 | 404)) => Ok(false),
            removed => removed.map(|_| true),
        }
    }

    pub async fn prune(&self, all: bool) -> Result<Pruned> {
        let request = Request::post(format!("{IMAGES}/prune?all={all}")).body(Vec::new())?;
        Ok(self.client.request(request).await?)
    }
}

/// Asks about the images of a node's store, with that node's credentials.
pub async fn usage(client: &Client, query: &UsageQuery) -> Result<Usage> {
    let request = Request::post(format!("{IMAGES}/usage")).body(serde_json::to_vec(query)?)?;
    Ok(timeout(API_TIMEOUT, client.request(request)).await??)
}

/// Lists the cluster's images. A node's credentials suffice.
pub async fn list(client: &Client) -> Result<Vec<Listed>> {
    Ok(timeout(API_TIMEOUT, requests::get(client, IMAGES)).await??)
}

/// Returns the path of the manifest with this full name.
pub fn manifest_path(name: &str) -> String {
    let repository = repository(name);
    format!(
        "{REGISTRY}/{repository}/manifests/{}",
        name.get(repository.len() + 1..).unwrap_or_default()
    )
}
