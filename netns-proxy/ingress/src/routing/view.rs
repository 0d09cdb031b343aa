//! Routes a request within one tenant, in every reading of its path that a backend might use.
//!
//! | path | result |
//! | --- | --- |
//! | has an invalid escape, or `%00` | 400 |
//! | on a host with only routes for `/`, no rewrite and no `auth-url` | unchanged, unless it leaves `/` |
//! | `%2F`, `\` or `;` hides a `..`, or could select another route | 400 |
//! | in another letter case, selects a route with other access rules | 400 |
//! | has `..`, or selects another route if it is read literally | normalized |
//! | starts with `//`, which URL parsers take for a host, and the host has access rules | normalized |
//! | any other | unchanged |
//!
//! `tests/compare/ingress` compares these results with nginx.

use std::sync::Arc;

use http::request::Parts;

use super::{
    RouteMatch, Target,
    paths::{Paths, Query},
};
use crate::{
    path::{self, Reading},
    refusal::Refusal,
};

/// The longest path on a host with regular expressions. nginx has the same limit for a request line.
const MAX_PATTERN_INPUT: usize = 8 * 1024;

/// The routes that one tenant has for a host name.
pub(super) struct View<'a, I> {
    /// The indexes that a request tries, in order.
    hosts: I,
    /// If set, the routes of the tenant's other namespaces are ignored.
    pub namespace: Option<&'a str>,
    pub fallback: Option<Fallback<'a>>,
}

/// The destination of a request that no route of its host matches.
#[derive(Clone, Copy)]
pub(super) struct Fallback<'a> {
    /// The default backend without a host.
    pub default: &'a Arc<Target>,
    /// The routes of the same namespace that the host hides. Hidden routes with access rules still come
    /// before the default backend, which may lead to the same application.
    pub hidden: [Option<&'a Paths>; 2],
}

impl<'a, I: Iterator<Item = &'a Paths> + Clone> View<'a, I> {
    pub fn new(hosts: I) -> Self {
        Self {
            hosts,
            namespace: None,
            fallback: None,
        }
    }

    /// Routes by the normalized path. The backend gets the client's spelling unless it could read that as a
    /// path of another route.
    pub fn route(&self, head: &Parts) -> Result<RouteMatch, Refusal> {
        let query = Query::new(head);
        let routed = self.decide(&query);
        if query.steps.are_exhausted() {
            return Err(Refusal::TooCostly);
        }
        routed
    }

    fn indexes(&self) -> impl Iterator<Item = &'a Paths> {
        let hidden = self.fallback.map_or([None; 2], |fallback| fallback.hidden);
        self.hosts.clone().chain(hidden.into_iter().flatten())
    }

    fn select(&self, query: &Query<'_>, path: &[u8], reading: Reading) -> Option<&'a Arc<Target>> {
        let mut hosts = self.hosts.clone();
        if let Some(target) = hosts.find_map(|paths| paths.select(query, path, reading, self.namespace)) {
            return Some(target);
        }
        let Fallback { default, hidden } = self.fallback?;
        let guarded = hidden.into_iter().flatten().find_map(|paths| {
            let target = paths.select(query, path, reading, Some(default.route.namespace()));
            target.filter(|target| target.route.rule.guards.is_some())
        });
        Some(guarded.unwrap_or(default))
    }

    /// Whether the backend of `target` could read `path` as one that has other access rules.
    fn evades_guards(&self, query: &Query<'_>, path: &str, target: &Target) -> bool {
        self.indexes().filter(|paths| paths.has_guards()).any(|paths| {
            // Other namespaces have other backends, and must not be able to have these requests refused.
            let folded = paths.select(
                query,
                &path::read(path, Reading::Folded),
                Reading::Folded,
                Some(target.route.namespace()),
            );
            let other = folded
                .filter(|other| !Arc::ptr_eq(&other.route, &target.route))
                .map(|other| &other.route.rule.guards);
            path::looks_like_authority(path)
                || other.is_some_and(|guards| guards.is_some() && *guards != target.route.rule.guards)
        })
    }

    fn decide(&self, query: &Query<'_>) -> Result<RouteMatch, Refusal> {
        let select = |path: &[u8], reading| self.select(query, path, reading);
        let original = query.head.uri.path();
        if original.len() > MAX_PATTERN_INPUT && self.hosts.clone().any(Paths::has_patterns) {
            return Err(Refusal::PathTooLong);
        }
        let literal = select(original.as_bytes(), Reading::Strict);
        let is_plain = path::is_plain(original);
        let ignores_paths = || self.indexes().all(|paths| paths.ignores_paths);
        if is_plain && !self.indexes().any(Paths::has_guards)
            || ignores_paths() && (is_plain || path::is_valid(original))
        {
            return Ok((Arc::clone(literal.ok_or(Refusal::NoRoute)?), None));
        }
        let normalized = path::normalize(original).ok_or(Refusal::InvalidPath)?;
        let target =
            select(&path::read(&normalized, Reading::Strict), Reading::Strict).ok_or(Refusal::NoRoute)?;
        let is_target = |other: Option<&Arc<Target>>| other.is_some_and(|other| Arc::ptr_eq(target, other));
        let agrees = |path: &str, reading| is_plain || is_target(select(&path::read(path, reading), reading));
        let is_clear =
            |path: &str| agrees(path, Reading::Lenient) && !self.evades_guards(query, path, target);
        let is_clear_to_servlets =
            || path::normalize(&path::without_parameters(&normalized)).is_some_and(|path| is_clear(&path));
        if !is_clear(&normalized) || normalized.contains(';') && !is_clear_to_servlets() {
            return Err(Refusal::InvalidPath);
        }
        let is_kept = normalized == original
            || is_target(literal)
                && agrees(original, Reading::Strict)
                && !path::has_parent(original)
                && !self.evades_guards(query, original, target);
        Ok((Arc::clone(target), (!is_kept).then_some(normalized)))
    }
}
