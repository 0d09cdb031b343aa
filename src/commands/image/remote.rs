//! Finds the cluster that an image command acts on, and calls its image API.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use http::{Method, Request, Response, StatusCode};
use kube::{Client, Config, client::Body, config::Kubeconfig};
use serde_json::Value;
use skiff_protocol::image::{IMAGES, Listed, Pruned, REGISTRY, repository};
use tokio::time::timeout;

use crate::{kubeconfig, paths::Paths};

/// The probe's timeout is short, because the user's current context may be any cluster, even one on a machine that is off.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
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
pub struct Remote {
    pub client: Client,
    pub config: Config,
}

impl Remote {
    /// Connects, and checks that the server answers and accepts these credentials.
    pub async fn connect(config: Config) -> Result<Self> {
        let remote = Self::new(config)?;
        let url = &remote.config.cluster_url;
        match timeout(API_TIMEOUT, remote.send(Method::GET, REGISTRY, Body::empty())).await {
            Ok(Ok(_)) => Ok(remote),
            Ok(Err(error)) if status(&error) == Some(404) => {
                bail!("{url} has no registry; upgrade that server")
            }
            Ok(Err(error)) if status(&error) == Some(401) => {
                bail!("{url} refuses the kubeconfig's credentials")
            }
            Ok(Err(error)) if status(&error).is_some() => Err(error),
            Ok(Err(error)) => bail!("{url} does not answer: {}", error.root_cause()),
            Err(_) => bail!("{url} does not answer"),
        }
    }

    fn new(mut config: Config) -> Result<Self> {
        // The read timeout is off because the server answers an upload only at its end.
        (config.read_timeout, config.default_retry) = (None, false);
        Ok(Self {
            client: config.clone().try_into()?,
            config,
        })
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
        Ok(self
            .client
            .request(Request::post(format!("{IMAGES}/prune?all={all}")).body(Vec::new())?)
            .await?)
    }
}

/// Lists the cluster's images. A node's credentials suffice.
pub async fn list(client: &Client) -> Result<Vec<Listed>> {
    Ok(timeout(
        API_TIMEOUT,
        client.request(Request::get(IMAGES).body(Vec::new())?),
    )
    .await??)
}

/// Returns the path of the manifest with this full name.
pub fn manifest_path(name: &str) -> String {
    let repository = repository(name);
    format!(
        "{REGISTRY}/{repository}/manifests/{}",
        name.get(repository.len() + 1..).unwrap_or_default()
    )
}

/// Finds a user's credentials: those of `file`, else of this machine's server, else of kubectl's current context. On a node, that context
/// must belong to the node's cluster. On other machines, `~/.kube/config` is ignored if the user has chosen a data directory.
pub async fn choose(paths: &Paths, file: Option<&Path>, has_data_dir: bool) -> Result<Config> {
    if let Some(file) = file {
        return current_context(Kubeconfig::read_from(file)?).await;
    }
    if is_server(paths) {
        return kubeconfig::admin_config(paths).await;
    }
    let is_node = paths.node_kubeconfig().exists();
    let found = if has_data_dir && !is_node {
        Kubeconfig::from_env().ok().flatten()
    } else {
        Kubeconfig::read().ok()
    };
    let config = current_context(found.context("there is no kubeconfig of a user")?).await?;
    if is_node {
        let own = current_context(Kubeconfig::read_from(paths.node_kubeconfig())?)
            .await?
            .root_cert
            .unwrap_or_default();
        ensure!(
            config.root_cert.iter().flatten().any(|root| own.contains(root)),
            "kubectl's current context is not this node's cluster"
        );
    } else {
        check_is_skiff(&config)
            .await
            .context("kubectl's current context")?;
    }
    Ok(config)
}

pub fn is_server(paths: &Paths) -> bool {
    paths.admin_kubeconfig().exists() && !paths.is_node_only()
}

pub async fn current_context(kubeconfig: Kubeconfig) -> Result<Config> {
    let context = kubeconfig
        .current_context
        .clone()
        .context("the kubeconfig has no current context")?;
    kubeconfig::config(&kubeconfig, &context).await
}

/// Fails unless a skiff server answers. Sends no credentials, so that no login plugin of an unrelated cluster runs.
async fn check_is_skiff(config: &Config) -> Result<()> {
    let (url, mut anonymous) = (&config.cluster_url, config.clone());
    anonymous.auth_info = Default::default();
    let version = timeout(PROBE_TIMEOUT, Client::try_from(anonymous)?.apiserver_version()).await;
    ensure!(
        matches!(version, Ok(Ok(version)) if version.git_version.contains("skiff")),
        "no skiff server answers at {url}"
    );
    Ok(())
}
