//! Opens the cluster of `skiff why`, `skiff dashboard` and completions, which may be any that a kubeconfig
//! leads to.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use kube::Client;
use skiff_diagnosis::{api::Api, cache::Cache};

use crate::{
    choice::{self, Choice},
    kubeconfig::Servers,
    local_server::LocalServer,
    manifests,
    paths::Paths,
};

/// A chosen context.
pub struct Access {
    pub context: String,
    pub servers: Servers,
    /// The cluster's directories, if its server runs on this machine.
    pub local: Option<Paths>,
}

impl Access {
    /// Loads the chosen context.
    pub async fn open(choice: &Choice, context: Option<&str>) -> Result<Self> {
        let kubeconfig = choice.kubeconfig(choice::Client::Diagnosis, context).await?;
        let context = context.map(str::to_owned).or(kubeconfig.current_context.clone());
        let context = context.context("the kubeconfig has no current context; pass --context")?;
        let servers = Servers::for_context(&kubeconfig, &context)
            .await
            .with_context(|| format!("load context {context:?}"))?;
        let is_chosen = |cluster: &Paths| {
            LocalServer::load(cluster).is_some_and(|server| servers.config.cluster_url == *server.url)
        };
        let local = Some(choice.paths.clone()).filter(is_chosen);
        Ok(Self {
            context,
            servers,
            local,
        })
    }

    /// Names the cluster for a person. The contexts of all clusters that skiff starts have the same name, so
    /// the address follows.
    pub fn title(&self) -> String {
        let name = self.local.as_ref().and_then(Paths::name).unwrap_or(&self.context);
        let authority = self.servers.config.cluster_url.authority();
        let address = authority.map_or("", |authority| authority.as_str());
        format!("{name} · {address}")
    }

    /// Returns a cache of the cluster's objects.
    pub async fn cache(&self) -> Result<Cache> {
        Ok(cache(self.servers.connect().await?.client(), self.local.clone()))
    }
}

/// Returns a cache of a cluster's objects. With the `local` directories of the cluster, a diagnosis also has
/// the errors of its manifests.
pub fn cache(client: Client, local: Option<Paths>) -> Cache {
    let mut cache = Cache::new(Api::new(client));
    if let Some(paths) = local {
        cache.manifest_errors = Some(Arc::new(move || manifests::errors(&paths)));
    }
    cache
}
