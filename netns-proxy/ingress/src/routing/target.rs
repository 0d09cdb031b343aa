//! A route with its backend groups and counters, and the choice among its backends.

use std::{net::SocketAddr, sync::Arc};

use http::HeaderMap;
use skiff_formats::pattern::Steps;

use super::{Registry, paths::PathKey};
use crate::{
    AuthServer, Filter, Route, Upstream, backend::Group, headers, report::RouteLabels, stats::RouteStats,
};

pub(crate) struct Target {
    pub route: Arc<Route>,
    /// The index key, set for an exact path or a prefix.
    pub(super) key: Option<PathKey>,
    /// The group of each of the rule's backends.
    pub groups: Vec<Arc<Group>>,
    /// The counters of each of the rule's backends, or one set if the rule has none.
    pub stats: Vec<Arc<RouteStats>>,
    /// The groups of mirrors and of the authentication server.
    side_groups: Vec<(String, Arc<Group>)>,
}

/// The backend for a request.
#[derive(Clone, Copy)]
pub(crate) struct Choice {
    /// An index into the rule's backends.
    pub index: usize,
    /// The endpoint that the client's cookie names.
    pub endpoint: Option<SocketAddr>,
}

impl Target {
    pub(super) fn new(route: Arc<Route>, registry: &mut Registry) -> Self {
        let rule = &route.rule;
        let mirrors = rule.all_filters().filter_map(|filter| match filter {
            Filter::Mirror(mirror) => Some(&mirror.upstream),
            _ => None,
        });
        let auth = rule
            .guards
            .as_ref()
            .and_then(|guards| match &guards.external.as_ref()?.server {
                AuthServer::Group(upstream, _) => Some(upstream),
                AuthServer::SameHost => None,
            });
        Self {
            key: PathKey::new(&route.path),
            groups: rule
                .backends
                .iter()
                .map(|backend| registry.group(&backend.upstream.group))
                .collect(),
            stats: RouteLabels::for_route(&route)
                .map(|labels| registry.stats(labels))
                .collect(),
            side_groups: mirrors
                .chain(auth)
                .map(|upstream| (upstream.group.clone(), registry.group(&upstream.group)))
                .collect(),
            route,
        }
    }

    /// Returns the group of a mirror or of the authentication server.
    pub fn side_group(&self, upstream: &Upstream) -> Option<&Arc<Group>> {
        self.side_groups
            .iter()
            .find_map(|(name, group)| (*name == upstream.group).then_some(group))
    }

    /// Returns the filters of the rule, then those of the chosen backend.
    pub fn filters(&self, choice: Option<Choice>) -> impl Iterator<Item = &Filter> {
        let rule = &self.route.rule;
        rule.filters
            .iter()
            .chain(choice.map_or(&[][..], |choice| &rule.backends[choice.index].filters))
    }

    /// Waits for endpoints that the node lacks, if [`Self::choose`] depends on them.
    pub async fn fetch_endpoints(&self) {
        let rule = &self.route.rule;
        if rule.affinity.is_some() || rule.falls_back {
            for group in &self.groups {
                if let Some(fetch) = group.fetch() {
                    // The wait is boxed to keep the future of every request small.
                    Box::pin(fetch.wait()).await;
                }
            }
        }
    }

    /// Chooses by overrides, then by the affinity cookie, then by weight. `None` if the weights total zero.
    pub fn choose(&self, headers: &HeaderMap) -> Option<Choice> {
        let rule = &self.route.rule;
        let token = rule
            .affinity
            .as_ref()
            .and_then(|affinity| headers::cookie(headers, &affinity.cookie));
        let endpoint = |index: usize| self.groups[index].endpoint_of(token?);
        let overridden = rule.overrides.iter().find(|one| {
            let value = one.field.value_in(headers);
            value.is_some_and(|value| one.value.matches(value, &Steps::default()))
        });
        let pinned = || {
            rule.affinity.as_ref().filter(|affinity| affinity.pins_backend)?;
            (0..self.groups.len())
                .find(|index| rule.backends[*index].weight > 0 && endpoint(*index).is_some())
        };
        let mut index = overridden
            .map(|one| one.backend)
            .or_else(pinned)
            .or_else(|| self.draw())?;
        let group = self.groups.get(index)?;
        if rule.falls_back && group.is_empty() && !group.may_sleep() {
            index = 0;
        }
        Some(Choice {
            index,
            endpoint: endpoint(index),
        })
    }

    fn draw(&self) -> Option<usize> {
        let mut weights = self
            .route
            .rule
            .backends
            .iter()
            .map(|backend| u64::from(backend.weight));
        let ticket = match weights.clone().sum::<u64>() {
            0 | 1 => 0,
            total => rand::random_range(0..total),
        };
        let mut sum = 0;
        weights.position(|weight| {
            sum += weight;
            ticket < sum
        })
    }
}
