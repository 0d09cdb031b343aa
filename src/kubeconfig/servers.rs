//! Finds the other servers of a kubeconfig's cluster, which must be known before its own server dies.
//!
//! The first of these lists that exists counts:
//! 1. The members that the previous command with this kubeconfig has seen. They are in the user's cache.
//! 2. The extension that `skiff kubeconfig` adds to the cluster entry. kubectl ignores it.
//! 3. The contexts that skiff has written for the other servers.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use http::Uri;
use kube::{Config, config::Kubeconfig};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use skiff_control::pki;

use super::{Failover, USER, merge};
use crate::{host, output, paths, requests, server_url};

/// The extension of a cluster entry that has the `urls` of all servers, and the `server` that the entry had.
const EXTENSION: &str = "skiff.dev/servers";
/// A name in the certificate of every server. Another server must have it, because the cluster's CA also
/// signs the certificates of nodes, and a node may get the address of a former server.
const SERVER_NAME: &str = "kubernetes.default.svc";
/// Bounds the probes of one command.
const MAX_SERVERS: usize = 16;
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The client settings of a context, and the other addresses at which they may be used.
pub struct Servers {
    pub config: Config,
    others: Vec<Uri>,
    /// The file that keeps the list of members for the next command.
    cache: Option<PathBuf>,
}

impl Servers {
    /// Returns the servers of a context in any kubeconfig. It contacts none.
    pub async fn for_context(file: &Kubeconfig, context: &str) -> Result<Self> {
        let config = super::config(file, context).await?;
        let listed = match listed(file, context) {
            Some(listed) => listed,
            None if starts_with_this_machine(file) => urls_in_contexts(file, context),
            None => Vec::new(),
        };
        let cache = cache_path(&config, &listed);
        Ok(Self::with_cache(config, listed, cache))
    }

    /// Takes the other servers from the cache, or from `listed` if the cache does not exist.
    fn with_cache(config: Config, listed: Vec<String>, cache: Option<PathBuf>) -> Self {
        let urls = match cache.as_deref().map(read_cache) {
            None | Some(Ok(None)) => listed,
            Some(Ok(Some(cached))) => cached,
            // The older list may name a removed server that now runs a restored copy. The command goes on
            // with the kubeconfig's own server, whose answer replaces a damaged cache.
            Some(Err(error)) => {
                eprintln!(
                    "skiff: warning: only the kubeconfig's own server is tried: {}",
                    output::error_chain(&error)
                );
                Vec::new()
            }
        };
        Self::new(config, &urls, cache)
    }

    /// Returns the servers of the current context.
    pub async fn for_current_context(file: &Kubeconfig) -> Result<Self> {
        Self::for_context(file, super::current_context(file)?).await
    }

    /// Returns the same servers for an anonymous client, which may not list the members.
    pub fn without_credentials(mut self) -> Self {
        self.config.auth_info = Default::default();
        self.cache = None;
        self
    }

    /// Returns the servers of the kubeconfig that this machine's server keeps up to date.
    pub(super) async fn for_own_server(file: &Kubeconfig, context: &str) -> Result<Self> {
        let config = super::config(file, context).await?;
        Ok(Self::new(config, &urls_in_contexts(file, context), None))
    }

    fn new(config: Config, urls: &[String], cache: Option<PathBuf>) -> Self {
        let mut others = Vec::new();
        if verifies_skiff(&config) {
            // The loopback address of another machine's file may lead to a restored copy here.
            let is_usable = |url: &&String| {
                server_url::authority(url).is_ok()
                    && (is_on_loopback(&config) || !server_url::is_loopback(url))
            };
            let usable = urls
                .iter()
                .filter(is_usable)
                .filter_map(|url| url.parse::<Uri>().ok());
            others.extend(usable.filter(|url| *url != config.cluster_url).take(MAX_SERVERS));
        }
        Self {
            config,
            others,
            cache,
        }
    }

    /// Returns a client of all these servers, and notes the current members for the next command.
    pub async fn connect(&self) -> Result<Failover> {
        let others = self.others.iter().map(|url| {
            let mut other = self.config.clone();
            other.cluster_url = url.clone();
            other.tls_server_name = Some(SERVER_NAME.into());
            other
        });
        let failover = Failover::new(self.config.clone(), others)?;
        if let Some(cache) = &self.cache {
            let client = failover.client_of_one().await?;
            // The command does not depend on the list. A tenant may not read it, and a home may be read-only.
            let _ = tokio::time::timeout(MEMBERS_TIMEOUT, remember_members(&client, cache)).await;
        }
        Ok(failover)
    }
}

/// Returns the URLs in a cache file; `None` if the file does not exist.
fn read_cache(path: &Path) -> Result<Option<Vec<String>>> {
    let Some(json) = paths::if_present(fs::read(path)).with_context(|| format!("read {path:?}"))? else {
        return Ok(None);
    };
    let urls = serde_json::from_slice(&json).with_context(|| format!("parse {path:?}"))?;
    Ok(Some(urls))
}

async fn remember_members(client: &kube::Client, cache: &Path) -> Result<()> {
    let answer: Value = requests::get(client, skiff_control::members::MEMBERS_PATH).await?;
    let members = answer["members"].as_array().filter(|all| !all.is_empty());
    let staying = members
        .context("no members")?
        .iter()
        .filter(|member| member["removing"] != true);
    let urls = urls_of(staying.filter_map(|member| member["address"].as_str()?.parse().ok()));
    write_cache(cache, &urls)
}

/// Replaces a cache file that has other URLs or cannot be read.
fn write_cache(path: &Path, urls: &[String]) -> Result<()> {
    if !matches!(read_cache(path), Ok(Some(cached)) if cached == urls) {
        fs::create_dir_all(path.parent().context("no directory")?)?;
        pki::write_private(path, &json!(urls).to_string())?;
    }
    Ok(())
}

/// Returns the URLs of the members with these addresses. A sole member has none, because no other can stand
/// in.
pub(super) fn urls_of(members: impl Iterator<Item = SocketAddr>) -> Vec<String> {
    let urls = Vec::from_iter(members.map(|address| format!("https://{address}")));
    if urls.len() > 1 { urls } else { Vec::new() }
}

/// Adds a list of servers to a kubeconfig with one cluster entry.
pub(super) fn with_list(text: String, urls: &[String]) -> Result<String> {
    if urls.is_empty() {
        return Ok(text);
    }
    let mut file = merge::parse(&text)?;
    let cluster = &mut file["clusters"][0]["cluster"];
    let list = json!({"server": cluster["server"], "urls": urls});
    cluster["extensions"] = json!([{"name": EXTENSION, "extension": list}]);
    merge::render(&file)
}

/// Whether the settings verify servers, and with the CA of a skiff cluster.
fn verifies_skiff(config: &Config) -> bool {
    let is_skiff =
        |roots: &Vec<Vec<u8>>| !roots.is_empty() && roots.iter().all(|der| pki::is_cluster_ca(der));
    !config.accept_invalid_certs && config.root_cert.as_ref().is_some_and(is_skiff)
}

fn is_on_loopback(config: &Config) -> bool {
    server_url::is_loopback(&config.cluster_url.to_string())
}

/// Returns the cache file of a context; `None` for one on loopback, where the server's own file, a forwarder
/// or a tunnel leads to the cluster.
fn cache_path(config: &Config, listed: &[String]) -> Option<PathBuf> {
    if !verifies_skiff(config) || is_on_loopback(config) {
        return None;
    }
    // A restored cluster has the CA of its original, and perhaps its address. Its kubeconfig differs in the
    // certificate, and so inherits none of the original's servers.
    let certificate = &config.auth_info.client_certificate_data;
    let url = config.cluster_url.to_string();
    let key = json!([url, config.root_cert, certificate, listed]);
    let dir = paths::xdg_dir("XDG_CACHE_HOME", ".cache").filter(|dir| dir.is_absolute())?;
    let name = hex::encode(Sha256::digest(key.to_string()));
    Some(dir.join("skiff/servers").join(name))
}

/// Returns the cluster entry of a context.
pub fn cluster_of<'a>(file: &'a Kubeconfig, context: &str) -> Option<&'a kube::config::Cluster> {
    let named = file.contexts.iter().find(|named| named.name == context)?;
    let name = &named.context.as_ref()?.cluster;
    let named = file.clusters.iter().find(|named| named.name == *name)?;
    named.cluster.as_ref()
}

/// Returns the list in the extension of a context's cluster. It is empty if the user has pointed the entry at
/// an unknown address, which may be a restored copy's.
fn listed(file: &Kubeconfig, context: &str) -> Option<Vec<String>> {
    let cluster = cluster_of(file, context)?;
    let list = super::extension(cluster, EXTENSION)?;
    let urls: Vec<String> = serde_json::from_value(list["urls"].clone()).ok()?;
    let server = cluster.server.as_ref()?;
    if list["server"] != *server && !urls.contains(server) {
        return Some(Vec::new());
    }
    Some(urls)
}

/// Whether the first cluster entry leads to this machine, as in the file that a server writes. In a copy of
/// that file, the user may have pointed it at a restored cluster.
fn starts_with_this_machine(file: &Kubeconfig) -> bool {
    let first = file.clusters.first().and_then(|named| named.cluster.as_ref());
    let url = first.and_then(|cluster| cluster.server.as_deref());
    url.and_then(host::local_port).is_some()
}

/// Returns the addresses of the contexts that skiff has written together with `context`. A context that the
/// user has made may lead to a restored copy, which has the same CA and accepts the same user.
fn urls_in_contexts(file: &Kubeconfig, context: &str) -> Vec<String> {
    let is_own = |named: &&kube::config::NamedContext| {
        let entry = named.context.as_ref();
        entry.is_some_and(|entry| entry.cluster == named.name && entry.user.as_deref() == Some(USER))
    };
    let own = file.contexts.iter().filter(is_own);
    if !own.clone().any(|named| named.name == context) {
        return Vec::new();
    }
    let Some(chosen) = cluster_of(file, context) else {
        return Vec::new();
    };
    own.filter_map(|named| cluster_of(file, &named.name))
        .filter(|other| other.certificate_authority_data == chosen.certificate_authority_data)
        .filter_map(|other| other.server.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use skiff_control::pki::{CLUSTER, Pki, ServerEndpoint};

    use super::*;

    /// Returns a kubeconfig with a context for each URL. The first is the current one.
    fn kubeconfig(urls: &[&str]) -> String {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let mut servers = Vec::from_iter(urls.iter().map(|url| ServerEndpoint::only(*url)));
        for (number, server) in servers.iter_mut().enumerate().skip(1) {
            server.name = format!("host-{number}");
        }
        let identity = pki.issue_client(USER, &[]).unwrap();
        pki::kubeconfig(&pki.ca_pem(), &servers, CLUSTER, USER, &identity)
    }

    async fn others(text: &str) -> Vec<String> {
        let servers = Servers::for_context(&Kubeconfig::from_yaml(text).unwrap(), CLUSTER)
            .await
            .unwrap();
        Vec::from_iter(servers.others.iter().map(|url| url.host().unwrap().to_owned()))
    }

    #[tokio::test]
    async fn listed_servers_count_only_with_tls_that_the_clusters_ca_verifies() {
        let urls = ["https://a:1", "https://b:1", "http://c:1", "https://127.0.0.1:1"].map(str::to_owned);
        let text = with_list(kubeconfig(&["https://a:1"]), &urls).unwrap();
        assert_eq!(others(&text).await, ["b"]);
        let mut unverified = merge::parse(&text).unwrap();
        unverified["clusters"][0]["cluster"]["insecure-skip-tls-verify"] = true.into();
        assert!(others(&merge::render(&unverified).unwrap()).await.is_empty());
    }

    #[tokio::test]
    async fn a_file_that_was_pointed_at_an_unknown_address_has_no_other_servers() {
        let urls = ["https://a:1", "https://b:1"].map(str::to_owned);
        let with_extension = with_list(kubeconfig(&["https://name:1"]), &urls).unwrap();
        let with_contexts = kubeconfig(&["https://127.0.0.1:1", "https://b:1"]);
        let pointed = async |text: &str, url: &str| {
            let mut file = merge::parse(text).unwrap();
            file["clusters"][0]["cluster"]["server"] = url.into();
            others(&merge::render(&file).unwrap()).await
        };
        assert_eq!(pointed(&with_extension, "https://name:1").await, ["a", "b"]);
        assert_eq!(pointed(&with_extension, "https://b:1").await, ["a"]);
        assert!(pointed(&with_extension, "https://copy:1").await.is_empty());
        assert!(pointed(&with_contexts, "https://copy:1").await.is_empty());
    }

    #[tokio::test]
    async fn only_a_missing_cache_leaves_the_older_list_of_the_kubeconfig() {
        let file = Kubeconfig::from_yaml(&kubeconfig(&["https://a:1"])).unwrap();
        let config = crate::kubeconfig::config(&file, CLUSTER).await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let cache = dir.path().join("servers/list");
        let others = || {
            let listed = vec!["https://removed:1".into()];
            let servers = Servers::with_cache(config.clone(), listed, Some(cache.clone()));
            String::from_iter(servers.others.iter().map(|url| url.host().unwrap()))
        };
        assert_eq!(others(), "removed");
        fs::create_dir_all(&cache).unwrap();
        assert_eq!(others(), "");
        fs::remove_dir(&cache).unwrap();
        for damaged in [&b""[..], b"[\"https://b", b"{}", b"\xff"] {
            fs::write(&cache, damaged).unwrap();
            assert_eq!(others(), "");
            write_cache(&cache, &["https://b:1".into()]).unwrap();
            assert_eq!(others(), "b");
        }
    }

    #[tokio::test]
    async fn a_client_knows_the_end_of_the_administrators_certificate() {
        let file = Kubeconfig::from_yaml(&kubeconfig(&["https://127.0.0.1:1"])).unwrap();
        let servers = Servers::for_current_context(&file).await.unwrap();
        let end = crate::kubeconfig::administrator_expiry(&servers.config).unwrap();
        let days = (end - jiff::Timestamp::now().as_second()) / (24 * 3600);
        assert!((89..=90).contains(&days), "{days}");
        assert_eq!(
            crate::kubeconfig::administrator_expiry(&servers.without_credentials().config),
            None
        );
    }

    #[test]
    fn a_merged_cluster_keeps_its_list() {
        let text = with_list(kubeconfig(&["https://a:1"]), &["https://b:1".into()]).unwrap();
        let [(_, cluster), ..] = merge::entries(&merge::parse(&text).unwrap(), "name", "/data".as_ref());
        assert_eq!(cluster["cluster"]["extensions"][1]["name"], EXTENSION);
    }

    #[tokio::test]
    async fn only_the_contexts_that_skiff_has_written_are_other_servers() {
        let text = kubeconfig(&["https://127.0.0.1:1", "https://b:1", "https://copy:1"]);
        assert_eq!(others(&text).await, ["b", "copy"]);
        let mut edited = merge::parse(&text).unwrap();
        edited["contexts"][2]["name"] = "drill".into();
        assert_eq!(others(&merge::render(&edited).unwrap()).await, ["b"]);
    }
}
