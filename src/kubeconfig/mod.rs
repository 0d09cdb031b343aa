//! The administrator's kubeconfig: written by the server on this machine, printed by `skiff kubeconfig`.
//!
//! A single-server cluster has one context. With several servers, the contexts are this machine's server,
//! then the forwarder of an agent on this machine, which leads to any live server, then each other server.
//! The current context is the forwarder, or else a server that responds.

mod additions;
pub mod check;
mod edit;
mod failover;
mod lock;
mod merge;
mod remove;
mod servers;

use std::{
    fs::{File, TryLockError},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use kube::{
    Client, Config,
    config::{KubeConfigOptions, Kubeconfig},
};
use secrecy::ExposeSecret as _;
use skiff_control::{
    members::{identity::Identity, record::Record},
    pki::{self, CLUSTER, Pki, ServerEndpoint, write_private},
};
use tokio::sync::watch;

pub use self::{
    failover::Failover,
    merge::is_generated,
    remove::{remove_merged, remove_merged_from},
    servers::{Servers, cluster_of},
};
use crate::{
    executor, host,
    local_server::{LocalServer, local_url},
    paths::Paths,
    server_url, topology,
};

const USER: &str = "kubernetes-admin";
/// Age at which the administrator's certificate, valid for 90 days, is renewed.
const RENEWAL_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval for checking the certificate's age and whether an agent with a forwarder runs here. The wall
/// clock is polled, and often, because clocks jump and machines sleep for weeks.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a server's readiness check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the administrator's kubeconfig for use elsewhere: for `server`, else for the virtual IP, else with
/// a context that answers.
pub fn export(paths: &Paths, server: Option<&str>) -> Result<String> {
    // The stored file never names the virtual IP: local commands must also work without a quorum.
    let shared = LocalServer::load(paths).and_then(|server| server.shared_address());
    let shared = shared.map(|address| format!("https://{address}"));
    let server = server.or(shared.as_deref());
    let text = current(paths, &read(paths)?, server)?;
    // Several nodes on one machine have a single address, and their own ones lead nowhere outside it.
    if server.is_none_or(server_url::is_loopback) || topology::attachment(paths).is_some() {
        return Ok(text);
    }
    let members = Identity::load(&paths.data)?.map(|identity| identity.members);
    let staying = members.iter().flatten().filter(|member| !member.removing);
    servers::with_list(text, &servers::urls_of(staying.map(|member| member.address)))
}

/// Returns the entries with which the result of [`export`] is merged, as the context `name`.
fn entries(paths: &Paths, server: Option<&str>, name: &str) -> Result<[merge::Entry; 3]> {
    merge::entries_for(paths, &export(paths, server)?, name, server)
}

/// Merges the result of [`export`] into the user's kubeconfig, as the context `name`.
pub fn merge_as(paths: &Paths, server: Option<&str>, name: &str) -> Result<()> {
    merge::run(paths, &entries(paths, server, name)?, name)
}

/// Merges the result of [`export`] into `file` as the context `name`, and makes that the current one.
pub fn merge_and_select(paths: &Paths, server: Option<&str>, name: &str, file: &Path) -> Result<()> {
    merge::write(file, &entries(paths, server, name)?, merge::Select::Always).map(drop)
}

/// Returns the file that [`merge_and_select`] would make of an empty one.
pub fn export_as(paths: &Paths, server: Option<&str>, name: &str) -> Result<String> {
    Ok(merge::merge("", &entries(paths, server, name)?, merge::Select::Always)?.text)
}

/// Returns the end of the administrator's certificate in a client's settings, in seconds since the epoch.
/// Returns `None` for other credentials, whose owners choose their lifetime.
pub fn administrator_expiry(config: &Config) -> Option<i64> {
    let encoded = config.auth_info.client_certificate_data.as_ref()?;
    // A certificate that does not parse is not the administrator's, and the client reports it.
    let (_, pem) = x509_parser::pem::parse_x509_pem(&BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
    (name == USER).then(|| certificate.validity().not_after.timestamp())
}

/// Returns a kubeconfig that anyone may read. It has only a nameless cluster, with the CA and `server`.
pub fn export_public(paths: &Paths, server: &str) -> Result<String> {
    let ca = BASE64_STANDARD.encode(AdminKubeconfig::parse(&read(paths)?)?.ca_pem);
    let cluster = serde_json::json!({"certificate-authority-data": ca, "server": server});
    merge::render(&serde_json::json!({"apiVersion": "v1", "kind": "Config",
        "clusters": [{"name": "", "cluster": cluster}]}))
}

/// Returns the data directory from which [`merge_as`] has written a cluster entry.
pub fn merged_from(cluster: &kube::config::Cluster) -> Option<PathBuf> {
    Some(extension(cluster, merge::OWNER)?["data-dir"].as_str()?.into())
}

/// Returns the extension of a cluster entry that has this name.
fn extension<'a>(cluster: &'a kube::config::Cluster, name: &str) -> Option<&'a serde_json::Value> {
    let mut all = cluster.extensions.iter().flatten();
    Some(&all.find(|named| named.name == name)?.extension)
}

/// Merges again into each context of the user's kubeconfig that still has an earlier cluster of this data
/// directory, or an earlier port.
pub fn refresh_merged(paths: &Paths) -> Result<()> {
    let own = read(paths)?;
    for name in merge::stale_contexts(paths, &own).iter().flatten() {
        merge::run(paths, &merge::entries_for(paths, &own, name, None)?, name)?;
    }
    Ok(())
}

/// Returns the path of the administrator's kubeconfig, after selecting a context that answers.
pub fn current_path(paths: &Paths) -> Result<PathBuf> {
    let path = paths.admin_kubeconfig();
    let text = additions::with(&current(paths, &read(paths)?, None)?, &path)?;
    if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
        write_private(&path, &text)?;
    }
    Ok(path)
}

/// Returns the administrator's kubeconfig with a context that answers, and without the contexts that the user
/// has added or selected.
pub fn own(paths: &Paths) -> Result<Kubeconfig> {
    Ok(Kubeconfig::from_yaml(&current(paths, &read(paths)?, None)?)?)
}

/// Returns the stored kubeconfig for `server` alone, or with a context that answers.
fn current(paths: &Paths, stored: &str, server: Option<&str>) -> Result<String> {
    let mut admin = AdminKubeconfig::parse(stored)
        .with_context(|| format!("kubeconfig {:?}", paths.admin_kubeconfig()))?;
    if let Some(url) = server {
        server_url::authority(url)?;
        return Ok(admin.text(&[ServerEndpoint::only(url.trim_end_matches('/'))], CLUSTER));
    }
    admin.choose(paths)?;
    Ok(admin.text(&admin.servers, &admin.current))
}

/// Returns a client with the credentials of this machine's node, through the agent's forwarder if it runs.
pub async fn node_client(paths: &Paths) -> Result<Client> {
    let path = paths.node_kubeconfig();
    let kubeconfig = Kubeconfig::read_from(&path).with_context(|| format!("read {path:?}"))?;
    let mut config = config(&kubeconfig, CLUSTER).await?;
    if let Some(port) = forwarder(paths) {
        config.cluster_url = forwarder_endpoint(port).url.parse()?;
    }
    Ok(Client::try_from(config)?)
}

/// Reads the kubeconfig that this machine's server wrote, without the entries of other clusters.
pub fn read(paths: &Paths) -> Result<String> {
    if paths.is_node_only() {
        let port = forwarder(paths).map_or_else(|| "PORT".into(), |port| port.to_string());
        anyhow::bail!(
            "this machine has an agent and no server: `skiff kubeconfig --server https://127.0.0.1:{port}` on a server prints \
             a kubeconfig for it"
        );
    }
    let path = paths.admin_kubeconfig();
    let stored = std::fs::read_to_string(&path).with_context(|| {
        format!(
            "read {path:?} (there is no cluster here yet: start one with {})",
            crate::advice::start(paths)
        )
    })?;
    additions::without(stored).with_context(|| format!("kubeconfig {path:?}"))
}

/// Returns a client of this machine's server or, if that is down, of another one.
pub async fn client(paths: &Paths) -> Result<Client> {
    Ok(own_servers(paths).await?.connect().await?.client())
}

/// Returns the servers of [`client`], this machine's first.
pub async fn own_servers(paths: &Paths) -> Result<Servers> {
    let kubeconfig = Kubeconfig::from_yaml(&read(paths)?).context("parse the kubeconfig")?;
    let local = kubeconfig.contexts.first();
    let local = local.context("the kubeconfig has no context")?;
    Servers::for_own_server(&kubeconfig, &local.name).await
}

/// Returns the name of the current context.
pub fn current_context(kubeconfig: &Kubeconfig) -> Result<&str> {
    let context = kubeconfig.current_context.as_deref();
    context.context("the kubeconfig has no current context")
}

/// Returns the client settings of one context.
pub async fn config(kubeconfig: &Kubeconfig, context: &str) -> Result<Config> {
    let options = KubeConfigOptions {
        context: Some(context.to_owned()),
        ..KubeConfigOptions::default()
    };
    let mut config = Config::from_custom_kubeconfig(kubeconfig.clone(), &options).await?;
    // A proxy in the environment is for external traffic, such as image pulls; servers are reached directly.
    config.proxy_url = None;
    // kube would silently retry fifteen times. A server that cannot serve, for example without a quorum,
    // gives the reason, and the user can decide when to retry.
    config.default_retry = false;
    Ok(config)
}

struct AdminKubeconfig {
    ca_pem: String,
    user: String,
    identity: pki::Identity,
    servers: Vec<ServerEndpoint>,
    current: String,
    parsed: Kubeconfig,
}

impl AdminKubeconfig {
    fn parse(text: &str) -> Result<Self> {
        let parsed = Kubeconfig::from_yaml(text)?;
        let decode = |base64: Option<&str>, field: &str| -> Result<String> {
            let base64 = base64.with_context(|| format!("the kubeconfig has no {field}"))?;
            Ok(String::from_utf8(BASE64_STANDARD.decode(base64)?)?)
        };
        let mut ca_pem = String::new();
        let mut servers = Vec::new();
        for named in &parsed.clusters {
            let cluster = named.cluster.clone().unwrap_or_default();
            ca_pem = decode(cluster.certificate_authority_data.as_deref(), "CA certificate")?;
            servers.push(ServerEndpoint {
                name: named.name.clone(),
                url: cluster.server.context("the kubeconfig has no server")?,
            });
        }
        let user = parsed.auth_infos.first().context("the kubeconfig has no user")?;
        let keys = user.auth_info.clone().unwrap_or_default();
        let key = keys.client_key_data.as_ref().map(|key| key.expose_secret());
        Ok(Self {
            ca_pem,
            user: user.name.clone(),
            identity: pki::Identity {
                certificate_pem: decode(keys.client_certificate_data.as_deref(), "client certificate")?,
                key_pem: decode(key, "client key")?,
            },
            servers,
            current: parsed.current_context.clone().unwrap_or_default(),
            parsed,
        })
    }

    fn text(&self, servers: &[ServerEndpoint], current: &str) -> String {
        pki::kubeconfig(&self.ca_pem, servers, current, &self.user, &self.identity)
    }

    /// Makes the forwarder the current server or, without one, the first server that responds. A single
    /// server is not probed.
    fn choose(&mut self, paths: &Paths) -> Result<()> {
        if self.servers.len() > 1 {
            self.servers.retain(|server| server.name != CLUSTER);
        }
        if self.servers.len() < 2 {
            return Ok(());
        }
        if let Some(port) = forwarder(paths) {
            self.servers.insert(1, forwarder_endpoint(port));
            self.current = CLUSTER.into();
            return Ok(());
        }
        let first_ready = async {
            for server in &self.servers {
                if is_ready(&self.parsed, &server.name).await {
                    return Some(server.name.clone());
                }
            }
            None
        };
        // The probes get a thread of their own, because the caller's may be in a runtime already.
        let probe = || anyhow::Ok(executor::runtime()?.block_on(first_ready));
        let probed = std::thread::scope(|scope| scope.spawn(probe).join());
        let answers = probed.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        self.current = answers.unwrap_or_else(|| {
            eprintln!("skiff: no server is ready");
            self.servers[0].name.clone()
        });
        Ok(())
    }
}

/// Whether this machine's server is known to run and to be ready.
pub fn is_own_server_ready(paths: &Paths) -> bool {
    let probe = || {
        let kubeconfig = Kubeconfig::from_yaml(&read(paths).ok()?).ok()?;
        let probe = is_ready(&kubeconfig, &kubeconfig.contexts.first()?.name);
        Some(executor::runtime().ok()?.block_on(probe))
    };
    crate::process::running(&paths.run, "server").next().is_some() && probe() == Some(true)
}

async fn is_ready(kubeconfig: &Kubeconfig, context: &str) -> bool {
    let asked = async {
        let config = config(kubeconfig, context).await?;
        let request = http::Request::get("/readyz").body(Vec::new())?;
        Ok::<_, anyhow::Error>(Client::try_from(config)?.request_text(request).await?)
    };
    matches!(tokio::time::timeout(PROBE_TIMEOUT, asked).await, Ok(Ok(_)))
}

/// Returns the forwarder port of the local agent, whose file is locked while it listens.
fn forwarder(paths: &Paths) -> Option<u16> {
    // The forwarder of one of several local nodes is in another network namespace, so the switch takes its
    // place.
    if topology::attachment(paths).is_some() {
        return topology::machine_port(paths);
    }
    let path = paths.forwarder();
    // Without a readable port, clients connect to a server directly.
    let file = File::open(&path).ok()?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => std::fs::read_to_string(path).ok()?.trim().parse().ok(),
        _ => None,
    }
}

fn forwarder_endpoint(port: u16) -> ServerEndpoint {
    ServerEndpoint::only(format!("https://127.0.0.1:{port}"))
}

/// Keeps the administrator's kubeconfig up to date.
pub struct Updater {
    paths: Paths,
    pki: Arc<Pki>,
    /// Changes of the CA. The subscription begins at the start, because a server that missed a key rotation
    /// may adopt it before [`Self::run`].
    ca: watch::Receiver<String>,
    local: ServerEndpoint,
    /// The loopback port of the switch, if the cluster has several local nodes. Their servers are reachable
    /// only there.
    switch_port: Option<u16>,
    me: u64,
    issued: (SystemTime, pki::Identity),
    written: String,
}

impl Updater {
    /// Writes the kubeconfig from what this machine's server knows before it runs.
    ///
    /// # Errors
    /// Fails if no certificate can be issued, or the file cannot be written.
    pub fn start(paths: &Paths, pki: Arc<Pki>, address: SocketAddr, identity: &Identity) -> Result<Self> {
        let mut updater = Self {
            paths: paths.clone(),
            ca: pki.follow_ca(),
            issued: issue(&pki)?,
            pki,
            local: ServerEndpoint {
                name: host::host_name()?,
                url: local_url(address),
            },
            switch_port: topology::machine_port(paths),
            me: identity.id,
            written: String::new(),
        };
        keep_old_on_full_disk(updater.write(&identity.members), &paths.admin_kubeconfig())?;
        Ok(updater)
    }

    /// Rewrites the kubeconfig when the members or the CA change, well before the certificate expires, and
    /// when a local agent with a forwarder starts or stops.
    pub async fn run(mut self, mut members: watch::Receiver<Vec<Record>>) {
        loop {
            let known = members.borrow_and_update().clone();
            if let Err(error) = self.write(&known) {
                tracing::error!(error = format!("{error:#}"), "writing the kubeconfig failed");
            }
            let is_new = tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => false,
                Ok(()) = self.ca.changed() => true,
                Ok(()) = members.changed() => false,
            };
            let age = SystemTime::now()
                .duration_since(self.issued.0)
                .unwrap_or(RENEWAL_AGE);
            if age >= RENEWAL_AGE || is_new {
                match issue(&self.pki) {
                    Ok(issued) => self.issued = issued,
                    Err(error) => {
                        tracing::error!(error = format!("{error:#}"), "renewing the kubeconfig failed")
                    }
                }
            }
        }
    }

    fn write(&mut self, members: &[Record]) -> Result<()> {
        let (servers, current) = match self.switch_port {
            Some(port) => (vec![forwarder_endpoint(port)], CLUSTER.into()),
            None => endpoints(&self.local, self.me, members, forwarder(&self.paths)),
        };
        let text = pki::kubeconfig(&self.pki.ca_pem(), &servers, &current, USER, &self.issued.1);
        if text != self.written {
            let path = self.paths.admin_kubeconfig();
            write_private(&path, &additions::with(&text, &path)?)?;
            self.written = text;
        }
        Ok(())
    }
}

/// Ignores the failure to renew the kubeconfig at `path` if the disk is full and an earlier one is there. The
/// cluster must start then: only through it can the pod or volume that filled the disk be deleted.
pub fn keep_old_on_full_disk(renewed: Result<()>, path: &Path) -> Result<()> {
    match renewed {
        Err(error) if path.exists() && skiff_support::error_chain::is_disk_full(&*error) => {
            tracing::warn!(?path, "the disk is full; keeping the previous kubeconfig");
            Ok(())
        }
        other => other,
    }
}

fn issue(pki: &Pki) -> Result<(SystemTime, pki::Identity)> {
    Ok((SystemTime::now(), pki.issue_client(USER, &["system:masters"])?))
}

/// Returns the servers, this machine's first, and the name of the current one.
fn endpoints(
    local: &ServerEndpoint,
    me: u64,
    members: &[Record],
    forwarder: Option<u16>,
) -> (Vec<ServerEndpoint>, String) {
    let is_other = |member: &&Record| member.id != me && !member.removing;
    let others = Vec::from_iter(members.iter().filter(is_other));
    if others.is_empty() {
        return (vec![ServerEndpoint::only(&local.url)], CLUSTER.into());
    }
    let name = |name: &str, id: u64| {
        let names = others.iter().map(|other| (other.id, other.name.as_str()));
        let mut all = names.chain([(me, local.name.as_str())]);
        if name == CLUSTER || all.any(|(other, taken)| other != id && taken == name) {
            return format!("{name}-{id}");
        }
        name.to_owned()
    };
    let own = name(&local.name, me);
    let mut servers = vec![ServerEndpoint {
        name: own.clone(),
        url: local.url.clone(),
    }];
    servers.extend(forwarder.map(forwarder_endpoint));
    servers.extend(others.iter().map(|other| ServerEndpoint {
        name: name(&other.name, other.id),
        url: format!("https://{}", other.address),
    }));
    let current = if forwarder.is_some() { CLUSTER.into() } else { own };
    (servers, current)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Record {
        Record {
            id,
            name: name.into(),
            address: SocketAddr::from(([10, 0, 0, id as u8], 6443)),
            key: String::new(),
            removing: false,
            version: Default::default(),
        }
    }

    fn names(servers: &[ServerEndpoint]) -> Vec<&str> {
        servers.iter().map(|server| server.name.as_str()).collect()
    }

    #[test]
    fn each_server_has_a_name_of_its_own_and_the_forwarder_is_preferred() {
        let local = ServerEndpoint {
            name: "a".into(),
            url: "https://127.0.0.1:6443".into(),
        };
        let (alone, current) = endpoints(&local, 1, &[member(1, "a")], Some(6440));
        assert_eq!((names(&alone), current.as_str()), (vec!["skiff"], "skiff"));
        assert_eq!(alone[0].url, local.url);

        let three = [member(1, "a"), member(2, "b"), member(3, "c")];
        let (servers, current) = endpoints(&local, 1, &three, None);
        assert_eq!((names(&servers), current.as_str()), (vec!["a", "b", "c"], "a"));
        assert_eq!(servers[2].url, "https://10.0.0.3:6443");
        let (servers, current) = endpoints(&local, 1, &three, Some(6440));
        assert_eq!(
            (names(&servers), current.as_str()),
            (vec!["a", "skiff", "b", "c"], "skiff")
        );
        assert_eq!(servers[1].url, "https://127.0.0.1:6440");

        let mut same = [member(1, "a"), member(2, "a"), member(3, "skiff"), member(4, "d")];
        same[3].removing = true;
        let (servers, current) = endpoints(&local, 1, &same, None);
        assert_eq!(
            (names(&servers), current.as_str()),
            (vec!["a-1", "a-2", "skiff-3"], "a-1")
        );
    }

    #[tokio::test]
    async fn servers_are_reached_without_a_proxy() {
        let text = "{clusters: [{name: a, cluster: {server: 'https://127.0.0.1:6443', proxy-url: 'http://proxy:3128'}}], \
                    contexts: [{name: a, context: {cluster: a, user: u}}], users: [{name: u, user: {}}]}";
        let config = config(&Kubeconfig::from_yaml(text).unwrap(), "a").await.unwrap();
        assert_eq!(config.proxy_url, None);
    }

    #[tokio::test]
    async fn a_key_rotation_before_the_updater_runs_renews_the_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        let pki = Arc::new(Pki::open(&dir.path().join("pki")).unwrap());
        let certificate = || {
            AdminKubeconfig::parse(&read(&paths).unwrap())
                .unwrap()
                .identity
                .certificate_pem
        };
        let updater = Updater::start(
            &paths,
            Arc::clone(&pki),
            member(1, "a").address,
            &Identity::first(),
        )
        .unwrap();
        let before = certificate();

        pki.adopt(&pki.renewed(SystemTime::now()).unwrap()).unwrap();
        pki.announce();
        let (_sender, members) = watch::channel(Vec::new());
        assert!(futures::poll!(Box::pin(updater.run(members))).is_pending());
        assert_ne!(certificate(), before);
    }

    #[test]
    fn what_is_written_is_read_as_it_was() {
        let identity = pki::Identity {
            certificate_pem: "certificate".into(),
            key_pem: "key".into(),
        };
        // Host names may look like YAML numbers or booleans.
        let servers: Vec<ServerEndpoint> = ["0123", "on", "skiff"]
            .map(|name| ServerEndpoint {
                name: name.into(),
                url: format!("https://{name}:6443"),
            })
            .into();
        let text = pki::kubeconfig("ca", &servers, "0123", USER, &identity);
        let read = AdminKubeconfig::parse(&text).unwrap();
        assert_eq!((&read.servers, read.current.as_str()), (&servers, "0123"));
        assert_eq!(read.text(&read.servers, &read.current), text);
    }
}
