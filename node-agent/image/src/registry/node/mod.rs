//! The files with which scripts configure the pulls of a kind node: containerd's `certs.d`, the trusted CAs,
//! the kubelet's `config.json` and `/etc/hosts`. Each pull reads them again.
//!
//! Pods can write these files, so one connection has either them or the user's logins, never both.

mod files;
mod hosts_file;
#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use rustls::pki_types::{PrivateKeyDer, pem::PemObject as _};
use skiff_http::outside::Hosts;

pub use self::{files::NodeFiles, hosts_file::Host};
use self::{
    files::{has_extension, named},
    hosts_file::MAX_ITEMS,
};
use super::tls::{self, NodeTls};
use crate::Keyring;

const CERTS_DIR: &str = "/etc/containerd/certs.d";
const KUBELET_LOGINS: &str = "/var/lib/kubelet/config.json";
const HOSTS: &str = "/etc/hosts";

/// The settings that the node's files have for the images of one registry.
pub struct NodeSettings {
    pub files: NodeFiles,
    pub names: Hosts,
    pub logins: Keyring,
    /// The hosts that are tried before the server.
    pub mirrors: Vec<Host>,
    pub server: Host,
}

impl NodeSettings {
    /// Reads the settings for a registry, as an image's name has it. Blocks.
    pub fn read(files: NodeFiles, registry: &str) -> Result<Self> {
        let mut logins = Keyring::default();
        let text = files.text(KUBELET_LOGINS.as_ref())?;
        if !text.trim().is_empty() {
            let added = logins.add_docker_config(text.as_bytes());
            added.with_context(|| named(KUBELET_LOGINS.as_ref()))?;
        }
        let (mirrors, server) = read_hosts(&files, registry)?;
        Ok(Self {
            names: Hosts::parse(&files.text(HOSTS.as_ref())?),
            files,
            logins,
            mirrors,
            server,
        })
    }
}

/// Reads the first directory in `certs.d` that exists for a registry.
fn read_hosts(files: &NodeFiles, registry: &str) -> Result<(Vec<Host>, Host)> {
    let escaped = registry
        .rsplit_once(':')
        .map(|(name, port)| format!("{name}_{port}_"));
    for name in escaped.as_deref().into_iter().chain([registry, "_default"]) {
        let dir = Path::new(CERTS_DIR).join(name);
        if !files.exists(&dir)? {
            continue;
        }
        let path = dir.join("hosts.toml");
        let text = files.text(&path)?;
        if text.is_empty() {
            return Ok((Vec::new(), read_docker_layout(files, &dir)?));
        }
        return hosts_file::parse(&text, &dir).with_context(|| named(&path));
    }
    Ok((Vec::new(), Host::default()))
}

/// Finds the CAs `*.crt` in a directory, and a client certificate `NAME.cert`, whose key is in `NAME.key` or
/// in the same file.
fn read_docker_layout(files: &NodeFiles, dir: &Path) -> Result<Host> {
    let paths = files.list(dir)?;
    let mut host = Host::default();
    for path in &paths {
        if has_extension(path, "crt") {
            host.authorities.push(path.clone());
        } else if has_extension(path, "cert") && host.client.is_none() {
            let key = path.with_extension("key");
            let key = if paths.contains(&key) { key } else { path.clone() };
            host.client = Some((path.clone(), key));
        }
    }
    ensure!(
        host.authorities.len() <= MAX_ITEMS,
        "{} has over {MAX_ITEMS} CA files",
        named(dir)
    );
    Ok(host)
}

impl Host {
    /// Reads the host's certificates. Blocks.
    pub fn read_tls(&self, files: NodeFiles) -> Result<NodeTls> {
        let mut authorities = Vec::new();
        for path in &self.authorities {
            authorities.extend(files.parse(path, tls::certificates)?);
        }
        let mut client = None;
        if let Some((certificate, key)) = &self.client {
            let parse_key = |pem: &[u8]| PrivateKeyDer::from_pem_slice(pem).context("read a private key");
            let chain = files.parse(certificate, tls::certificates)?;
            client = Some((named(certificate), chain, files.parse(key, parse_key)?));
        }
        Ok(NodeTls {
            files,
            authorities,
            client,
        })
    }
}
