//! Finds the cluster of skiff that a kubeconfig leads to, by its CA. It sends nothing, and runs no login
//! plugin.
//!
//! A file, an address or a directory that cannot be read leads to no cluster.

use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use kube::config::{Cluster, Kubeconfig};
use skiff_control::pki::is_cluster_ca;
use skiff_formats::text_file;

use super::Reach;
use crate::{
    host::local_port,
    kubeconfig,
    output::printable,
    paths::{Paths, is_marked, named},
    topology,
};

const MAX_FILE_BYTES: u64 = 16 << 20;

/// A cluster of skiff.
pub enum KubeconfigTarget {
    /// The cluster has these directories, which belong to this user.
    Local(Paths),
    /// The cluster has this address, and no directories that this user could act on.
    Remote(String),
}

impl KubeconfigTarget {
    /// Returns the cluster of the context, or of the current one. Returns `None` if that is no cluster of
    /// skiff, or if the files do not say. A command that needs such files reads them again, and reports their
    /// faults.
    pub fn find(
        files: &[PathBuf],
        context: Option<&str>,
        selected: &Paths,
        base: &Paths,
        reach: Reach,
    ) -> Option<Self> {
        let cluster = cluster_of(files, context)?;
        let authorities = authorities(&cluster);
        if !authorities.iter().any(|der| is_cluster_ca(der)) {
            return None;
        }
        // A restored backup has the CA of its original, so the origin of the file or the address must agree
        // too.
        let url = cluster.server.clone().unwrap_or_default();
        let shares_ca = |paths: &Paths| {
            let mut own = endpoints(paths)
                .into_iter()
                .flat_map(|own| self::authorities(&own));
            own.any(|der| authorities.contains(&der))
        };
        let origins = files
            .iter()
            .filter_map(|file| Some(file.canonicalize().ok()?.parent()?.to_owned()));
        let origins = origins.chain(kubeconfig::merged_from(&cluster));
        let origins: Vec<_> = origins
            .filter_map(|dir| at(&dir, base))
            .filter(shares_ca)
            .collect();
        let others = named::names(&base.data)
            .into_iter()
            .filter_map(|name| base.named(&name, None).ok());
        let mut candidates = origins
            .iter()
            .cloned()
            .chain([selected.clone(), base.clone()])
            .chain(others);
        let found = candidates.find(|paths| answers_at(paths, &url) && shares_ca(paths));
        if let Some(paths) = found.or(origins.into_iter().next()) {
            return Some(Self::Local(paths));
        }
        // Another machine with the selected cluster's CA may be one of its servers, or a copy. The files do
        // not say which. A command that administers a cluster asks that machine, which suits both cases.
        if reach != Reach::Either && local_port(&url).is_none() && shares_ca(selected) {
            return None;
        }
        Some(Self::Remote(url))
    }

    /// Names the cluster for a person.
    pub fn describe(&self) -> String {
        match self {
            Self::Local(paths) => super::describe(paths),
            Self::Remote(url) => format!("the cluster at {}", printable(url)),
        }
    }
}

/// Returns the file that keeps kubeconfigs from saying which cluster they mean: one that cannot be read, or
/// that lacks its current context. A purge leaves the kubeconfigs of its cluster in that state. The file
/// `own` is known to mean the selected cluster, whatever it holds.
pub fn dangling<'f>(files: &'f [PathBuf], own: &Path) -> Option<&'f PathBuf> {
    let is_own = |file: &Path| {
        let dirs = file.parent().zip(own.parent());
        file.file_name() == own.file_name() && dirs.is_some_and(|(dir, own)| crate::paths::is_same(dir, own))
    };
    let mut without_context = None;
    for file in files.iter().filter(|file| **file != Path::new("/dev/null")) {
        if is_own(file) {
            return None;
        }
        let Some(config) = read(file) else {
            return Some(file);
        };
        if config.current_context.is_some_and(|name| !name.is_empty()) {
            return cluster_of(files, None).is_none().then_some(file);
        }
        without_context = without_context.or(Some(file));
    }
    without_context
}

/// Reads a kubeconfig if it is a regular file. A pipe could not be read a second time.
fn read(file: &Path) -> Option<Kubeconfig> {
    file.metadata()
        .ok()
        .filter(|found| found.is_file() && found.len() <= MAX_FILE_BYTES)?;
    Kubeconfig::read_from(file).ok()
}

/// Returns the cluster entry of a context. As in kubectl, the first file that has a value wins.
fn cluster_of(files: &[PathBuf], context: Option<&str>) -> Option<Cluster> {
    let mut all = Kubeconfig::default();
    for config in files.iter().filter_map(|file| read(file)) {
        all.current_context = all
            .current_context
            .filter(|name| !name.is_empty())
            .or(config.current_context);
        all.contexts.extend(config.contexts);
        all.clusters.extend(config.clusters);
    }
    kubeconfig::cluster_of(&all, context.or(all.current_context.as_deref())?).cloned()
}

/// Returns the CA certificates of a cluster entry, in DER.
fn authorities(cluster: &Cluster) -> Vec<Vec<u8>> {
    let read = || match &cluster.certificate_authority_data {
        Some(data) => BASE64_STANDARD.decode(data).ok(),
        None => {
            let file = cluster.certificate_authority.as_deref().map(Path::new);
            let text = text_file::read(file.filter(|file| file.is_file())?, MAX_FILE_BYTES);
            text.ok().map(String::into_bytes)
        }
    };
    let certificates = read().and_then(|text| pem::parse_many(text).ok());
    Vec::from_iter(certificates.into_iter().flatten().map(pem::Pem::into_contents))
}

/// Returns the cluster entries that skiff has written for a data directory's server and for its node.
fn endpoints(paths: &Paths) -> Vec<Cluster> {
    let admin = kubeconfig::read(paths)
        .ok()
        .and_then(|text| Kubeconfig::from_yaml(&text).ok());
    let configs = admin.into_iter().chain(read(&paths.node_kubeconfig()));
    configs
        .flat_map(|config| config.clusters)
        .filter_map(|named| named.cluster)
        .collect()
}

/// Whether a URL is an address of the cluster with these directories, however it spells this machine.
fn answers_at(paths: &Paths, url: &str) -> bool {
    let known: Vec<_> = endpoints(paths)
        .into_iter()
        .filter_map(|own| own.server)
        .collect();
    // The file exists only where an agent has run. Without it, the kubeconfigs still name the addresses.
    let forwarder = std::fs::read_to_string(paths.forwarder())
        .ok()
        .and_then(|port| port.trim().parse().ok());
    let mut ports = known.iter().filter_map(|own| local_port(own)).chain(forwarder);
    local_port(url).is_some_and(|port| ports.any(|own| own == port)) || known.iter().any(|own| own == url)
}

/// Returns the cluster whose data directory is `dir`, if it belongs to this user.
fn at(dir: &Path, base: &Paths) -> Option<Paths> {
    let is_own = dir.metadata().ok()?.uid() == nix::unistd::getuid().as_raw();
    if !is_own || !is_marked(dir) {
        return None;
    }
    let dir = topology::cluster_of(dir).unwrap_or(dir);
    let own_base = named::base(dir).unwrap_or(dir);
    // The base directory keeps its spelling, because units and merged contexts name it.
    let own_base = if crate::paths::is_same(own_base, &base.data) {
        base.clone()
    } else {
        Paths::resolve(Some(own_base.to_owned()), None).ok()?
    };
    match named::base(dir) {
        Some(_) => own_base.named(dir.file_name()?.to_str()?, None).ok(),
        None => Some(own_base),
    }
}
