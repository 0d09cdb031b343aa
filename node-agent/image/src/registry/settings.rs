//! Mirrors, logins and TLS settings for single registries, with the meaning that they have in k3s's
//! `registries.yaml`. Source: K3s, "Private Registry Configuration".

use std::path::PathBuf;

use regex::Regex;

use super::endpoint::{Location, is_mirrored};
use crate::{Keyring, Reference, reference::canonical_host};

/// The name that stands for every registry without an entry of its own.
const ANY: &str = "*";

/// The settings of all registries.
#[derive(Clone, Debug, Default)]
pub struct Registries {
    /// The mirrors, by the registry that they serve or `*`.
    pub mirrors: Vec<(String, Mirrors)>,
    /// The logins of registries and mirrors.
    pub logins: Keyring,
    /// Whether the logins come from kind's configuration, and so count as the node's files do. Otherwise they
    /// are the user's.
    pub are_logins_of_kind: bool,
    /// The TLS settings, by the host of a registry or mirror, or `*`.
    pub tls: Vec<(String, TlsSettings)>,
    /// Messages about the parts of the file that have no effect. The caller of [`Self::read`] shows them.
    pub warnings: Vec<String>,
}

/// The mirrors of one registry.
#[derive(Clone, Debug, Default)]
pub struct Mirrors {
    /// The addresses, in the order in which they are tried. A path in one is the root of the API.
    pub endpoints: Vec<String>,
    /// Patterns and their replacements. The first that matches gives the repository's name at the mirrors.
    pub rewrites: Vec<(Regex, String)>,
}

/// The TLS settings of one host.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// A file of further trusted certificates.
    pub authority: Option<PathBuf>,
    /// The files of a client certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
    /// Whether any certificate is accepted. Plain HTTP stays forbidden.
    pub skips_verification: bool,
}

impl Registries {
    /// Returns the mirrors of an image. Those of `*` apply only to a registry without an entry.
    pub(super) fn mirrors_of(&self, reference: &Reference) -> Option<&Mirrors> {
        entry(&self.mirrors, |registry| is_mirrored(registry, reference))
    }

    /// Returns the TLS settings for a canonical host.
    pub(super) fn tls_of(&self, host: &str) -> TlsSettings {
        let is_same =
            |name: &str| Location::parse(name).is_ok_and(|named| canonical_host(&named.host) == host);
        entry(&self.tls, is_same).cloned().unwrap_or_default()
    }
}

fn entry<T>(entries: &[(String, T)], matches: impl Fn(&str) -> bool) -> Option<&T> {
    let own = entries.iter().find(|(name, _)| name != ANY && matches(name));
    own.or(entries.iter().find(|(name, _)| name == ANY))
        .map(|(_, value)| value)
}

impl Mirrors {
    /// Returns the name of a repository at these mirrors.
    pub(super) fn rewrite(&self, repository: &str) -> String {
        match self
            .rewrites
            .iter()
            .find(|(pattern, _)| pattern.is_match(repository))
        {
            Some((pattern, replacement)) => pattern.replace_all(repository, replacement).into_owned(),
            None => repository.to_owned(),
        }
    }
}
