//! A map from exact, wildcard and catch-all hosts to values.

use std::borrow::Cow;

use foldhash::fast::RandomState;

use crate::Host;

/// A map with a fast hasher. Keys are fixed when a map is built, so clients cannot make them collide.
pub(super) type Map<K, V> = std::collections::HashMap<K, V, RandomState>;

/// Returns a name as the maps know it: in lowercase, and without a trailing dot.
pub(crate) fn canonical_name(name: &str) -> Cow<'_, str> {
    let mut name = Cow::Borrowed(name.strip_suffix('.').unwrap_or(name));
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        name.to_mut().make_ascii_lowercase();
    }
    name
}

/// Values by host. Lookups by name take a [`canonical_name`].
pub(super) struct HostMap<T> {
    exact: Map<String, T>,
    wildcard: Map<String, T>,
    pub any: Option<T>,
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self {
            exact: Map::default(),
            wildcard: Map::default(),
            any: None,
        }
    }
}

impl<T> HostMap<T> {
    pub fn get_or_insert(&mut self, host: &Host, value: T) -> &mut T {
        match host {
            Host::Any => self.any.get_or_insert(value),
            Host::Exact(name) => self.exact.entry(name.to_ascii_lowercase()).or_insert(value),
            Host::Wildcard(domain) => self.wildcard.entry(domain.to_ascii_lowercase()).or_insert(value),
        }
    }

    pub fn get(&self, host: &Host) -> Option<&T> {
        match host {
            Host::Any => self.any.as_ref(),
            Host::Exact(name) => self.exact.get(&*canonical_name(name)),
            Host::Wildcard(domain) => self.wildcard.get(&*canonical_name(domain)),
        }
    }

    /// Returns the entries for `name` and for its one-label wildcard.
    pub fn named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        let wildcard = std::iter::once_with(move || self.wildcard.get(parent(name)?));
        self.exact.get(name).into_iter().chain(wildcard.flatten())
    }

    /// Returns the entries that cover `name` as in an Ingress, the most specific first.
    pub fn nested<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        self.named(name).chain(&self.any)
    }

    /// Returns the entries that cover `name` as in the Gateway API, the most specific first.
    pub fn covering<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> + Clone {
        let domains = std::iter::successors(parent(name), |domain| parent(domain));
        let wildcards = domains.filter_map(|domain| self.wildcard.get(domain));
        self.exact.get(name).into_iter().chain(wildcards).chain(&self.any)
    }
}

fn parent(name: &str) -> Option<&str> {
    name.split_once('.')
        .filter(|(label, _)| !label.is_empty())
        .map(|(_, domain)| domain)
}
