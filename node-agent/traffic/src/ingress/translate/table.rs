//! The route table under construction, indexed to find conflicts.
//!
//! While the claims are judged, a lookup sees the routes of all namespaces. Later its [`Scope`] narrows, so
//! that the routes which skiff derives for a namespace do not depend on a stranger's.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState},
    mem::{Discriminant, discriminant},
    sync::Arc,
};

use skiff_ingress::{Conditions, Guards, Host, PathMatch, Pattern, Route, Rule, Tenancy};

use crate::ingress::source::Source;

/// The paths of a route.
pub(super) struct Condition {
    /// The path that the route claims. For a pattern, that is its literal prefix.
    pub path: PathMatch,
    pub pattern: Option<Pattern>,
    /// Whether the pattern competes with other namespaces only as its prefix, because they have rights on the
    /// host.
    pub is_confined: bool,
    /// Whether the path is not a regular expression. A literal pattern conflicts with the prefix of the same
    /// text.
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

    fn key<'a>(&self, host: &Host, scope: &'a str) -> Key<'a> {
        let (kind, text) = match &self.pattern {
            Some(pattern) if !self.is_literal => (None, pattern.as_str().into()),
            _ => (Some(discriminant(&self.path)), self.path.canonical().0),
        };
        (host.clone(), scope, kind, text)
    }
}

type Key<'a> = (Host, &'a str, Option<Discriminant<PathMatch>>, Vec<u8>);

/// The place of a claim in the order of all claims. A derived route has the rank of the claim that caused it.
pub(super) type Rank = usize;

/// A route that can still change.
pub(super) struct Draft<'a> {
    pub ingress: &'a Source,
    pub host: Host,
    pub condition: Condition,
    pub rule: Rule,
    pub rank: Rank,
}

impl<'a> Draft<'a> {
    /// Returns a route without a backend.
    pub fn empty(ingress: &'a Source, host: Host, path: PathMatch, rank: Rank) -> Self {
        Self {
            ingress,
            host,
            condition: path.into(),
            rule: Rule::default(),
            rank,
        }
    }

    /// Returns a route that answers 403.
    pub fn closed(ingress: &'a Source, host: Host, path: PathMatch, rank: Rank) -> Self {
        let mut draft = Self::empty(ingress, host, path, rank);
        draft.close();
        draft
    }

    /// Makes the route answer 403, and returns whether it did not before.
    pub fn close(&mut self) -> bool {
        for backend in &mut self.rule.backends {
            backend.upstream.group.clear();
        }
        let old = self.rule.guards.replace(Arc::new(Guards::closed()));
        !old.is_some_and(|guards| guards.is_closed)
    }

    fn finish(self, tenant: &str) -> Arc<Route> {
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
            uid: self.ingress.uid.clone(),
            tenancy: Tenancy {
                tenant: tenant.to_owned(),
                shared_with: self.ingress.shared_with.clone(),
                ..Tenancy::default()
            },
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

/// The routes that a lookup sees.
#[derive(Clone, Copy, Default)]
pub(super) enum Scope {
    #[default]
    All,
    /// The routes of the tenant that asks.
    Tenant,
    /// The routes of the namespace that asks.
    Namespace,
}

#[derive(Default)]
pub(super) struct Table<'a> {
    pub routes: Vec<Draft<'a>>,
    by_condition: HashMap<Key<'a>, usize>,
    /// Route indexes by a keyed hash of host, scope and path elements, so that one pass over a path looks up
    /// all its prefixes.
    by_prefix: HashMap<u64, usize>,
    keys: RandomState,
    /// The namespace whose tenant each namespace has joined, by host.
    joined: HashMap<&'a str, HashMap<Host, &'a str>>,
    scope: Scope,
}

impl<'a> Table<'a> {
    /// Makes the namespaces of two Ingresses one tenant of a host, so that their routes compete by their
    /// paths.
    pub fn join(&mut self, host: &Host, guest: &'a Source, senior: &'a Source) {
        let guest = self.tenant(host, guest);
        let senior = self.tenant(host, senior);
        if guest != senior {
            self.joined.entry(guest).or_default().insert(host.clone(), senior);
        }
    }

    fn tenant(&self, host: &Host, ingress: &'a Source) -> &'a str {
        let mut tenant = ingress.namespace.as_str();
        while let Some(joined) = self.joined.get(tenant).and_then(|hosts| hosts.get(host)) {
            tenant = joined;
        }
        tenant
    }

    /// Sets the scope of all further lookups.
    pub fn narrow(&mut self, scope: Scope) {
        self.scope = scope;
        self.by_condition.clear();
        self.by_prefix.clear();
        for draft in std::mem::take(&mut self.routes) {
            self.push(draft);
        }
    }

    fn scope(&self, host: &Host, asking: &'a Source) -> &'a str {
        match self.scope {
            Scope::All => "",
            Scope::Tenant => self.tenant(host, asking),
            Scope::Namespace => &asking.namespace,
        }
    }

    /// Returns the index of the route with the same condition.
    pub fn same(&self, asking: &'a Source, host: &Host, condition: &Condition) -> Option<usize> {
        let key = condition.key(host, self.scope(host, asking));
        self.by_condition.get(&key).copied()
    }

    pub fn default_backend(&self, asking: &'a Source, host: &Host) -> Option<usize> {
        self.same(asking, host, &PathMatch::Default.into())
    }

    /// Returns the index of the prefix, pattern or default backend of `host` that may now get the requests
    /// for `path`.
    pub fn broader(&self, asking: &'a Source, host: &Host, path: &PathMatch) -> Option<usize> {
        if *path == PathMatch::Default {
            return self.default_backend(asking, host);
        }
        let bytes = path.canonical().0;
        let hashes = self.prefix_hashes(host, self.scope(host, asking), &bytes);
        let longest = hashes
            .filter_map(|hash| self.by_prefix.get(&hash).copied())
            .last();
        longest.or_else(|| self.default_backend(asking, host))
    }

    fn prefix_hashes(&self, host: &Host, scope: &str, path: &[u8]) -> impl Iterator<Item = u64> {
        let mut hasher = self.keys.build_hasher();
        (host, scope).hash(&mut hasher);
        path.split(|byte| *byte == b'/').map(move |element| {
            element.hash(&mut hasher);
            hasher.finish()
        })
    }

    pub fn push(&mut self, draft: Draft<'a>) {
        let Draft { host, condition, .. } = &draft;
        let index = self.routes.len();
        let scope = self.scope(host, draft.ingress);
        if let PathMatch::Prefix(_) = condition.path {
            let hash = self
                .prefix_hashes(host, scope, &condition.path.canonical().0)
                .last();
            self.by_prefix.entry(hash.unwrap_or_default()).or_insert(index);
        }
        self.by_condition.insert(condition.key(host, scope), index);
        self.routes.push(draft);
    }

    /// Returns the routes in the order of their claims, by which the proxy decides between tenants.
    pub fn finish(mut self) -> Vec<Arc<Route>> {
        let mut drafts = std::mem::take(&mut self.routes);
        drafts.sort_by_key(|draft| draft.rank);
        let finish = |draft: Draft<'a>| {
            let tenant = self.tenant(&draft.host, draft.ingress);
            draft.finish(tenant)
        };
        drafts.into_iter().map(finish).collect()
    }
}
