//! Finds the credentials for the chosen cluster.

use std::{path::PathBuf, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use kube::config::Kubeconfig;
use tokio::time::timeout;

use super::{Choice, KubeconfigUse};
use crate::{
    kubeconfig::{self, Servers},
    paths::Paths,
};

/// The probe's timeout is short, because the user's current context may be any cluster, even one on a machine
/// that is off.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The kinds of API clients. They differ in whose credentials they prefer, and in the clusters that they can
/// work with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// A diagnosis works with any cluster, and shows it as kubectl's user sees it.
    Diagnosis,
    /// The commands on claims act as kubectl's user, in that user's namespace.
    Volumes,
    /// The commands on images act as the administrator on a server, whose store they change too.
    Images,
    /// The commands that administer a cluster act as the administrator on a server. Without a cluster on this
    /// machine they ignore `~/.kube/config`, so that `skiff status` still says that none runs here.
    Administration,
}

impl Choice {
    /// Returns the kubeconfig whose current context leads to the chosen cluster. With `context`, the caller
    /// uses that one instead.
    pub async fn kubeconfig(&self, client: Client, context: Option<&str>) -> Result<Kubeconfig> {
        let paths = &self.paths;
        let prefers_ambient = match (&self.kubeconfig_use, client) {
            (KubeconfigUse::Flag(file), _) => {
                return Kubeconfig::read_from(file).with_context(|| format!("read {file:?}"));
            }
            _ if context.is_some() || self.remote.is_some() => true,
            (_, Client::Images | Client::Administration) => false,
            (KubeconfigUse::Followed, _) => true,
            (KubeconfigUse::Overruled, Client::Diagnosis) => !paths.is_server() && paths.name().is_none(),
            (_, Client::Diagnosis) => paths.name().is_none(),
            (_, Client::Volumes) => !self.has_selector,
        };
        if prefers_ambient
            && let Some(ambient) = Kubeconfig::from_env().context("read the files of KUBECONFIG")?
        {
            return Ok(ambient);
        }
        if context.is_some() {
            let path = kubeconfig::current_path(paths)?;
            return Kubeconfig::read_from(&path).with_context(|| format!("read {path:?}"));
        }
        if paths.is_server() || client == Client::Diagnosis {
            return kubeconfig::own(paths);
        }
        self.kubeconfig_of_kubectl().await
    }

    /// Returns the servers of [`Self::kubeconfig`]'s current context.
    pub async fn servers(&self, client: Client) -> Result<Servers> {
        let is_own = match client {
            // This machine's own server comes first, because it has the images that the command has stored.
            Client::Images => !self.is_api_only() && self.paths.is_server(),
            Client::Administration => self.server_paths().is_some(),
            Client::Diagnosis | Client::Volumes => false,
        };
        if is_own {
            return kubeconfig::own_servers(&self.paths).await;
        }
        Servers::for_current_context(&self.kubeconfig(client, None).await?).await
    }

    /// Returns the directories in which a command that administers the cluster may look for its server.
    /// Returns `None` if the command must use the API of a kubeconfig.
    pub fn server_paths(&self) -> Option<&Paths> {
        (!self.is_api_only() && !self.paths.is_node_only()).then_some(&self.paths)
    }

    /// Returns a command that runs kubectl on the chosen cluster. A kubeconfig of the user stays as it is,
    /// with its contexts, user and namespace.
    pub fn kubectl(&self, find_program: impl FnOnce() -> Result<PathBuf>) -> Result<Command> {
        // A cluster that does not exist is reported before kubectl is downloaded.
        let (flag, variable) = match &self.kubeconfig_use {
            KubeconfigUse::Flag(file) => (Some(file), None),
            KubeconfigUse::Followed => (None, None),
            KubeconfigUse::Overruled | KubeconfigUse::Selected => {
                (None, Some(kubeconfig::current_path(&self.paths)?))
            }
        };
        let mut kubectl = Command::new(find_program()?);
        if let Some(file) = flag {
            kubectl.arg("--kubeconfig").arg(file);
        }
        kubectl.envs(variable.map(|file| ("KUBECONFIG", file)));
        Ok(kubectl)
    }

    /// Returns kubectl's kubeconfig on a machine without a server. On a node, its current context must belong
    /// to the node's cluster. On other machines, `~/.kube/config` is ignored if the user has chosen a data
    /// directory.
    async fn kubeconfig_of_kubectl(&self) -> Result<Kubeconfig> {
        let node = self.paths.node_kubeconfig();
        // The parser's error may quote a private key, so a kubeconfig that cannot be read is reported as
        // none.
        let found = if self.has_selector && !node.exists() {
            Kubeconfig::from_env().ok().flatten()
        } else {
            Kubeconfig::read().ok()
        };
        let found = found.context("there is no kubeconfig of a user")?;
        let servers = Servers::for_current_context(&found).await?;
        if node.exists() {
            let own = Kubeconfig::read_from(node)?;
            let own = kubeconfig::config(&own, kubeconfig::current_context(&own)?).await?;
            let mut roots = servers.config.root_cert.iter().flatten();
            ensure!(
                roots.any(|root| own.root_cert.iter().flatten().any(|own| own == root)),
                "kubectl's current context is not this node's cluster"
            );
        } else {
            check_is_skiff(servers)
                .await
                .context("kubectl's current context")?;
        }
        Ok(found)
    }
}

/// Fails unless a skiff server answers. Sends no credentials, so that no login plugin of an unrelated cluster
/// runs.
async fn check_is_skiff(servers: Servers) -> Result<()> {
    let url = servers.config.cluster_url.clone();
    let client = servers.without_credentials().connect().await?.client();
    let version = timeout(PROBE_TIMEOUT, client.apiserver_version()).await;
    ensure!(
        matches!(version, Ok(Ok(version)) if version.git_version.contains("skiff")),
        "no skiff server answers at {url}"
    );
    Ok(())
}
