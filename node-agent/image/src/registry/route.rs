//! Lists the mirrors and servers that a pull tries, and prepares the logins and certificates for each.
//!
//! Pods can write the files of a kind node, and so lead any name to a server of theirs and have it trusted.
//! A source is therefore approached in one of two ways that never mix: with the user's own logins and none of
//! the node's files, or with those files and none of the user's logins.

use std::sync::Arc;

use reqwest::header::HeaderMap;
use skiff_http::outside::Hosts;
use skiff_protocol::image::Access;
use skiff_support::remedy;

use super::{
    ListenerCheck, Pull,
    access::Source,
    endpoint::{self, Endpoint, Location},
    node::{Host, NodeSettings},
    tls::TlsFiles,
};
use crate::{
    Credentials, Error, ImageStore, LoginSharing, Reader,
    credentials::node_logins,
    reference::{canonical_host, serving_host},
};

/// A mirror of an image, or its registry.
pub struct Route<'a> {
    pub address: String,
    /// Whether a path in the address is the root of the API.
    is_root: bool,
    /// The name of the image's repository there.
    pub repository: String,
    /// Whether the server stands in for the registry.
    is_mirror: bool,
    /// Whether the user's settings or the image's name give this address, and not only a file of the node.
    pub is_users: bool,
    /// The route's entry in the node's `certs.d`.
    host: Option<&'a Host>,
}

impl Route<'_> {
    pub fn can_resolve(&self) -> bool {
        self.host.is_none_or(|host| host.can_resolve)
    }

    pub fn can_pull(&self) -> bool {
        self.host.is_none_or(|host| host.can_pull)
    }
}

/// The tries at one mirror, or at the registry itself.
pub struct SourceAttempts<'a> {
    pub endpoints: Vec<Endpoint>,
    pub source: Source,
    /// The name of the repository at this source.
    pub repository: &'a str,
    pub tls: TlsFiles,
    pub names: Hosts,
    pub headers: HeaderMap,
    pub listeners: Option<Arc<dyn ListenerCheck>>,
    /// For a mirror, the registry that it stands in for.
    pub upstream: Option<&'a str>,
    /// The credentials to try, each with its reader unless every pod of the node has them.
    pub credentials: Vec<(Credentials, Option<Reader>)>,
    /// Whether the tries have a login or a client certificate of the user.
    pub has_users_login: bool,
    /// The end of the message if access is denied. It is empty, or starts with a separator.
    pub advice: String,
    pub access: Access,
}

impl<'a> Pull<'a> {
    /// Returns the mirrors of the flags, those of the registries file, those of the node's files, and then
    /// the registry or the server that replaces it.
    pub(super) fn routes(&self) -> Vec<Route<'a>> {
        let config = &self.store.inner.config;
        let repository = self.reference.repository();
        let mirror = |address: &str| Route {
            address: address.to_owned(),
            is_root: false,
            repository: repository.to_owned(),
            is_mirror: true,
            is_users: true,
            host: None,
        };
        let mut routes = Vec::new();
        for (registry, address) in &config.mirrors {
            if endpoint::is_mirrored(registry, self.reference) {
                routes.push(mirror(address));
            }
        }
        if let Some(mirrors) = config.registries.mirrors_of(self.reference) {
            routes.extend(mirrors.endpoints.iter().map(|address| Route {
                is_root: true,
                repository: mirrors.rewrite(repository),
                ..mirror(address)
            }));
        }
        let registry = serving_host(self.reference);
        let usual = |host| Route {
            is_mirror: false,
            host,
            ..mirror(&registry)
        };
        let Some(node) = self.node else {
            routes.push(usual(None));
            return routes;
        };
        let is_registry = |url| canonical_host(&super::http::authority(url)) == canonical_host(&registry);
        for host in node.mirrors.iter().chain([&node.server]) {
            routes.push(match &host.root {
                Some(root) if !is_registry(root) => Route {
                    is_users: false,
                    host: Some(host),
                    ..mirror(root.as_str())
                },
                _ => usual(Some(host)),
            });
        }
        routes
    }

    /// Parses the address of a route.
    pub(super) fn locate(&self, route: &Route<'_>) -> Result<Location, Error> {
        let mut location = Location::parse(&route.address).map_err(|error| self.bad_address(error))?;
        location.is_root = route.is_root;
        Ok(location)
    }

    /// Returns the tries of a route without any credentials, certificates or files, and the name by which
    /// logins know the repository there.
    fn bare_attempts<'r>(&'r self, route: &'r Route<'_>) -> Result<(SourceAttempts<'r>, String), Error> {
        let location = self.locate(route)?;
        let endpoints = location.endpoints(&self.store.inner.config.insecure_registries);
        let tries = SourceAttempts {
            endpoints: endpoints.map_err(|error| self.bad_address(error))?,
            source: Source {
                host: canonical_host(&location.host),
                repository: crate::repository(self.reference),
                certificate: Vec::new(),
            },
            repository: &route.repository,
            tls: TlsFiles::default(),
            names: Hosts::default(),
            headers: HeaderMap::new(),
            listeners: self.store.listeners.clone(),
            upstream: route.is_mirror.then_some(self.reference.registry()),
            credentials: Vec::new(),
            has_users_login: false,
            advice: String::new(),
            access: Access::default(),
        };
        Ok((tries, location.repository(&route.repository)))
    }

    /// Prepares the tries of a route with the user's logins, and without the node's files.
    pub(super) async fn users_attempts<'r>(
        &'r self,
        route: &'r Route<'_>,
    ) -> Result<SourceAttempts<'r>, Error> {
        let (mut tries, scope) = self.bare_attempts(route)?;
        let host = tries.source.host.clone();
        let (sharing, logins) = node_logins(self.store, &host, &scope).await;
        let registries = &self.store.inner.config.registries;
        let mut from_node = registries.logins.lookup(&host, &scope);
        tries.has_users_login =
            !logins.credentials.is_empty() || (!from_node.is_empty() && !registries.are_logins_of_kind);
        from_node.extend(logins.credentials);
        tries.credentials = self.credentials(&[(&host, &scope)], from_node);
        for problem in logins.problems {
            tries.advice += &format!("; cannot use the login in {problem}");
        }
        // The advice is the same with and without a login, so that it tells a tenant nothing.
        if sharing == LoginSharing::Nothing && tries.credentials.len() == 1 {
            let lend = remedy!("image login --lend {host}/{scope}");
            tries.advice +=
                &format!("; a private image needs imagePullSecrets, or a login that is lent with {lend}");
        }
        let read = move |store: &ImageStore| {
            let files = TlsFiles::find(&store.inner.config, &host, sharing);
            let certificate = match &files.client {
                // The connection reads the file again, and reports a failure. If that read succeeds, what the
                // certificate was granted must not be recorded for the nodes that have none.
                Some((file, _)) => std::fs::read(file).unwrap_or_else(|_| b"unreadable".to_vec()),
                None => Vec::new(),
            };
            (files, certificate)
        };
        (tries.tls, tries.source.certificate) = self.store.on_disk(read).await;
        tries.has_users_login |= tries.tls.client.is_some();
        Ok(tries)
    }

    /// Prepares the tries of a route with the node's files, and without the user's logins.
    pub(super) async fn nodes_attempts<'r>(
        &'r self,
        route: &'r Route<'_>,
        node: &NodeSettings,
    ) -> Result<SourceAttempts<'r>, Error> {
        let (mut tries, scope) = self.bare_attempts(route)?;
        let host = route.host.cloned().unwrap_or_default();
        if let Some(endpoints) = host.endpoints() {
            tries.endpoints = endpoints;
            // Scripts name the registries that they run in the cluster in this way.
            tries.listeners = None;
        }
        let name = tries.source.host.clone();
        let mut scopes = vec![(name.as_str(), scope.as_str())];
        if !route.is_users {
            // containerd gives the credentials for an image to each of its hosts.
            scopes.insert(0, (self.reference.registry(), self.reference.repository()));
        }
        let from_kubelet = scopes
            .iter()
            .flat_map(|(host, scope)| node.logins.lookup(host, scope));
        let mut from_node = Vec::from_iter(from_kubelet);
        let registries = &self.store.inner.config.registries;
        if registries.are_logins_of_kind {
            from_node.extend(registries.logins.lookup(&name, &scope));
        }
        tries.credentials = self.credentials(&scopes, from_node);
        tries.names = node.names.clone();
        tries.headers = host.headers.clone();
        let files = node.files.clone();
        let read = move |store: &ImageStore| -> anyhow::Result<_> {
            let from_user = TlsFiles::find(&store.inner.config, &name, LoginSharing::Nothing);
            Ok(from_user.for_node(host.read_tls(files)?, host.skips_verification == Some(true)))
        };
        let tls = self.store.on_disk(read).await;
        tries.tls = tls.map_err(|error| self.pull_error("set up TLS", error))?;
        tries.source.certificate = tries.tls.certificate_of_node();
        Ok(tries)
    }

    /// Returns the credentials for a source: those of the pod for any of `scopes`, then those of the node,
    /// then none. A scope is a host and a repository.
    fn credentials(
        &self,
        scopes: &[(&str, &str)],
        from_node: Vec<Credentials>,
    ) -> Vec<(Credentials, Option<Reader>)> {
        let repository = crate::repository(self.reference);
        let mut all = Vec::new();
        for login in scopes
            .iter()
            .flat_map(|(host, scope)| self.keyring.matching(host, scope))
        {
            let reader = Reader::new(&login.secret, &repository, &login.credentials);
            let is_from_pod = !from_node.contains(&login.credentials);
            all.push((login.credentials.clone(), is_from_pod.then_some(reader)));
        }
        for login in from_node.into_iter().chain([Credentials::Anonymous]) {
            all.push((login, None));
        }
        let mut distinct: Vec<(Credentials, Option<Reader>)> = Vec::new();
        for one in all {
            if distinct.iter().all(|known| known.0 != one.0) {
                distinct.push(one);
            }
        }
        distinct
    }
}
