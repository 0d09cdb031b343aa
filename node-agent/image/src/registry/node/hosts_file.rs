//! Parses containerd's `hosts.toml`. Source: containerd, "Registry Configuration".
//!
//! Unknown keys are ignored, as in containerd. No error quotes a value that may be secret.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use reqwest::{
    Url,
    header::{HeaderMap, HeaderName, HeaderValue},
};
use serde::Deserialize;
use toml::Spanned;

use crate::registry::endpoint::{Endpoint, Location};

/// The most hosts of one file, headers of one host, and CA files of one host.
pub const MAX_ITEMS: usize = 32;

/// A server for the images of a registry.
#[derive(Clone, Debug)]
pub struct Host {
    /// The root of the API, which ends with a slash; `None` for the registry's usual address.
    pub root: Option<Url>,
    /// Whether it may say which digest a tag means.
    pub can_resolve: bool,
    /// Whether it may serve manifests and blobs by their digests.
    pub can_pull: bool,
    pub authorities: Vec<PathBuf>,
    /// The files of a client certificate and its key, which may be the same.
    pub client: Option<(PathBuf, PathBuf)>,
    pub skips_verification: Option<bool>,
    pub headers: HeaderMap,
}

impl Default for Host {
    fn default() -> Self {
        Self {
            root: None,
            can_resolve: true,
            can_pull: true,
            authorities: Vec::new(),
            client: None,
            skips_verification: None,
            headers: HeaderMap::new(),
        }
    }
}

impl Host {
    /// Returns the endpoints of a host with an address. Like containerd, it tries TLS first for a plain URL
    /// that has TLS settings, unless the port is 80.
    pub fn endpoints(&self) -> Option<Vec<Endpoint>> {
        let root = self.root.as_ref()?;
        let has_tls =
            !self.authorities.is_empty() || self.client.is_some() || self.skips_verification.is_some();
        let mut roots = vec![root.clone()];
        let mut secure = root.clone();
        if has_tls && root.scheme() == "http" && root.port().is_some() && secure.set_scheme("https").is_ok() {
            roots.insert(0, secure);
        }
        let endpoints = roots.into_iter().map(|root| Endpoint { root, verify: true });
        Some(endpoints.collect())
    }
}

/// The top level of the file, or the table of one host.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Table {
    server: String,
    host: BTreeMap<Spanned<String>, Table>,
    capabilities: Vec<String>,
    ca: OneOrMany<String>,
    client: OneOrMany<OneOrMany<String>>,
    skip_verify: Option<bool>,
    override_path: bool,
    header: BTreeMap<String, OneOrMany<String>>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
enum OneOrMany<T> {
    Many(Vec<T>),
    One(T),
}

impl<T> Default for OneOrMany<T> {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

impl<T> OneOrMany<T> {
    fn as_slice(&self) -> &[T] {
        match self {
            Self::Many(all) => all,
            Self::One(one) => std::slice::from_ref(one),
        }
    }
}

/// Returns the hosts of a file in `dir` in their order, and then its server.
pub fn parse(text: &str, dir: &Path) -> Result<(Vec<Host>, Host)> {
    let line = |offset: usize| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let top: Table = toml::from_str(text).map_err(|error| match error.span() {
        Some(span) => anyhow!("line {}: {}", line(span.start), error.message()),
        None => anyhow!("{}", error.message()),
    })?;
    ensure!(top.host.len() <= MAX_ITEMS, "it has over {MAX_ITEMS} hosts");
    let mut tables = Vec::from_iter(&top.host);
    tables.sort_by_key(|(address, _)| address.span().start);
    let mut hosts = Vec::new();
    for (address, table) in tables {
        let host = table.to_host(Some(address.get_ref()), dir);
        hosts.push(host.with_context(|| format!("the host in line {}", line(address.span().start)))?);
    }
    let address = Some(top.server.as_str()).filter(|address| !address.is_empty());
    Ok((hosts, top.to_host(address, dir).context("the server")?))
}

impl Table {
    fn to_host(&self, address: Option<&str>, dir: &Path) -> Result<Host> {
        let capabilities = Vec::from_iter(self.capabilities.iter().map(|name| name.to_lowercase()));
        for name in &capabilities {
            let is_known = matches!(name.as_str(), "pull" | "resolve" | "push" | "referrers");
            ensure!(is_known, "unknown capability {name:?}");
        }
        let can = |wanted: &str| capabilities.is_empty() || capabilities.iter().any(|name| name == wanted);
        let authorities = self.ca.as_slice();
        ensure!(authorities.len() <= MAX_ITEMS, "`ca` has over {MAX_ITEMS} files");
        let client = match self.client.as_slice().first().map(OneOrMany::as_slice) {
            None => None,
            Some([both]) => Some((both, both)),
            Some([both, key]) if key.is_empty() => Some((both, both)),
            Some([certificate, key]) => Some((certificate, key)),
            Some(_) => bail!("an entry of `client` must be a file, or a certificate's file and its key's"),
        };
        Ok(Host {
            root: address.map(|address| self.root(address)).transpose()?,
            can_resolve: can("resolve"),
            can_pull: can("pull"),
            authorities: authorities.iter().map(|file| dir.join(file)).collect(),
            client: client.map(|(certificate, key)| (dir.join(certificate), dir.join(key))),
            skips_verification: self.skip_verify,
            headers: self.headers()?,
        })
    }

    fn root(&self, address: &str) -> Result<Url> {
        Location::parse(address)?;
        let default_scheme = if address.contains("://") { "" } else { "https://" };
        let mut url = Url::parse(&format!("{default_scheme}{address}"))?;
        let mut parts = Vec::from_iter(url.path().split('/').filter(|part| !part.is_empty()));
        if !self.override_path && parts.last() != Some(&"v2") {
            parts.push("v2");
        }
        parts.push("");
        url.set_path(&parts.join("/"));
        Ok(url)
    }

    fn headers(&self) -> Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (name, values) in &self.header {
            let invalid = || format!("the header {name:?}");
            for value in values.as_slice() {
                ensure!(headers.len() < MAX_ITEMS, "it has over {MAX_ITEMS} headers");
                let mut value = HeaderValue::try_from(value).with_context(invalid)?;
                value.set_sensitive(true);
                headers.append(HeaderName::try_from(name).with_context(invalid)?, value);
            }
        }
        Ok(headers)
    }
}
