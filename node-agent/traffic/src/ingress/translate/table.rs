//! The routes so far, indexed to find conflicts.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState},
    mem::{Discriminant, discriminant},
    sync::Arc,
};

use skiff_ingress::{Conditions, Guards, Host, PathMatch, Pattern, Route, Rule};

use crate::ingress::source::Source;

/// The paths of a route.
pub(super) struct Condition {
    /// What it claims. For a pattern, that is its literal prefix.
    pub path: PathMatch,
    pub pattern: Option<Pattern>,
    /// Whether the pattern competes with other namespaces only as its prefix, because they have rights on the host.
    pub is_confined: bool,
    /// Whether it is no regular expression. A literal pattern conflicts with the prefix of the same text.
    pub is_literal: bool,
}

impl From<PathMatch> for Condition {
    fn from(path: PathMatch) -> Self {
        Self {
            path,
            pattern: None,
            is_confined: false,
            is_literal: true,
        }
    }
}

impl Condition {
    /// Returns the path or prefix without a trailing slash.
    pub fn prefix(&self) -> &str {
        match &self.path {
            PathMatch::Exact(path) | PathMatch::Prefix(path) => path.trim_end_matches('/'),
            _ => "",
        }
    }

    fn key(&self, host: &Host) -> Key {
        match &self.pattern {
            Some(pattern) if !self.is_literal => (host.clone(), None, pattern.as_str().into()),
            _ => (
                host.clone(),
                Some(discriminant(&self.path)),
                self.path.canonical().0,
            ),
        }
    }
}

type Key = (Host, Option<Discriminant<PathMatch>>, Vec<u8>);

/// A route that can still change.
pub(super) struct Draft<'a> {
    pub ingress: &'a Source,
    pub host: Host,
    pub condition: Condition,
    pub rule: Rule,
}

impl Draft<'_> {
    /// Makes it answer 403, and returns whether it did not before.
    pub fn close(&mut self) -> bool {
        self.rule
            .backends
            .iter_mut()
            .for_each(|backend| backend.upstream.group.clear());
        let old = self.rule.guards.replace(Arc::new(Guards::closed()));
        !old.is_some_and(|guards| guards.is_closed)
    }

    pub fn finish(self) -> Arc<Route> {
        let (path, pattern) = match self.condition {
            Condition {
                pattern: Some(pattern),
                is_confined: false,
                ..
            } => (PathMatch::Pattern(pattern), None),
            Condition { path, pattern, .. } => (path, pattern),
        };
        Arc::new(Route {
            kind: None,
            owner: self.ingress.key(),
            host: self.host,
            path,
            conditions: Conditions {
                pattern,
                ..Conditions::default()
            },
            rule: Arc::new(self.rule),
        })
    }
}

#[derive(Default)]
pub(super) struct Table<'a> {
    pub routes: Vec<Draft<'a>>,
    by_condition: HashMap<Key, usize>,
    /// By a keyed hash of host and path elements, so that all prefixes of a path are looked up in one pass over it.
    by_prefix: HashMap<u64, usize>,
    keys: RandomState,
}

impl<'a> Table<'a> {
    /// Returns the index of the route with the same condition.
    pub fn same(&self, host: &Host, condition: &Condition) -> Option<usize> {
        self.by_condition.get(&condition.key(host)).copied()
    }

    pub fn default_backend(&self, host: &Host) -> Option<usize> {
        self.same(host, &PathMatch::Default.into())
    }

    /// Returns the index of the prefix, pattern or default backend of `host` that may now get the requests for `path`.
    pub fn broader(&self, host: &Host, path: &PathMatch) -> Option<usize> {
        let bytes = path.canonical().0;
        let hashes = self.prefix_hashes(host, &bytes);
        let longest = hashes
            .filter_map(|hash| self.by_prefix.get(&hash).copied())
            .last();
        longest
            .filter(|_| *path != PathMatch::Default)
            .or_else(|| self.default_backend(host))
    }

    fn prefix_hashes(&self, host: &Host, path: &[u8]) -> impl Iterator<Item = u64> {
        let mut hasher = self.keys.build_hasher();
        host.hash(&mut hasher);
        path.split(|byte| *byte == b'/').map(move |element| {
            element.hash(&mut hasher);
            hasher.finish()
        })
    }

    pub fn push(&mut self, ingress: &'a Source, host: Host, condition: Condition, rule: Rule) {
        let index = self.routes.len();
        if let PathMatch::Prefix(_) = condition.path {
            let hash = self.prefix_hashes(&host, &condition.path.canonical().0).last();
            self.by_prefix.entry(hash.unwrap_or_default()).or_insert(index);
        }
        self.by_condition.insert(condition.key(&host), index);
        self.routes.push(Draft {
            ingress,
            host,
            condition,
            rule,
        });
    }

    /// Adds a route that answers 403.
    pub fn push_closed(&mut self, ingress: &'a Source, host: Host, path: PathMatch) {
        self.push(
            ingress,
            host,
            path.into(),
            Rule {
                guards: Some(Arc::new(Guards::closed())),
                ..Rule::default()
            },
        );
    }
}
