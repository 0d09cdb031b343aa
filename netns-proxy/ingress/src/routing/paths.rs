//! The routes of one tenant on one host, indexed by path.

use std::{cell::RefCell, cmp::Reverse, collections::BTreeMap, sync::Arc};

use http::request::Parts;
use percent_encoding::percent_decode_str;
use skiff_formats::pattern::Steps;

use super::{Target, host_map::Map};
use crate::{
    Conditions, Filter, PathMatch, Pattern, Route, headers,
    path::{self, Reading},
};

/// An exact path or a prefix in both readings. Prefixes have no trailing slash.
pub(super) struct PathKey {
    strict: Arc<[u8]>,
    lenient: Arc<[u8]>,
}

impl PathKey {
    pub fn new(condition: &PathMatch) -> Option<Self> {
        let (text, is_prefix) = match condition {
            PathMatch::Exact(text) => (text, false),
            PathMatch::Prefix(text) => (text, true),
            _ => return None,
        };
        let normalized = path::normalize(text);
        let [strict, lenient] = [Reading::Strict, Reading::Lenient].map(|reading| {
            let mut bytes = path::read(normalized.as_ref().unwrap_or(text), reading).into_owned();
            bytes.pop_if(|last| is_prefix && *last == b'/');
            bytes.into()
        });
        Some(Self { strict, lenient })
    }

    fn is_ambiguous(&self) -> bool {
        self.strict != self.lenient
    }
}

impl PathMatch {
    /// Returns the bytes that requests are compared with, and whether backends could read them as another
    /// path. Exact paths or prefixes with the same bytes are the same. A prefix has no trailing slash, and
    /// other conditions are empty.
    pub fn canonical(&self) -> (Vec<u8>, bool) {
        PathKey::new(self).map_or_else(Default::default, |key| (key.strict.to_vec(), key.is_ambiguous()))
    }
}

/// Routes in order of precedence.
type Candidates = Vec<Arc<Target>>;

/// The exact paths and prefixes in one reading.
#[derive(Default)]
struct Index {
    exact: Map<Arc<[u8]>, Candidates>,
    prefixes: Map<Arc<[u8]>, Candidates>,
    /// The lengths of the prefixes, the longest first.
    lengths: Vec<usize>,
}

impl Index {
    fn new(targets: &[&Arc<Target>], reading: fn(&PathKey) -> Arc<[u8]>) -> Self {
        let mut index = Self::default();
        for target in targets {
            let Some(key) = &target.key else { continue };
            let map = match target.route.path {
                PathMatch::Exact(_) => &mut index.exact,
                _ => &mut index.prefixes,
            };
            map.entry(reading(key)).or_default().push(Arc::clone(target));
        }
        index.lengths = index.prefixes.keys().map(|prefix| prefix.len()).collect();
        index.lengths.sort_unstable_by_key(|length| Reverse(*length));
        index.lengths.dedup();
        index
    }
}

/// Returns the routes up to the first that takes all requests.
fn unshadowed(candidates: &Candidates) -> &[Arc<Target>] {
    candidates
        .split_inclusive(|target| target.route.conditions == Conditions::default())
        .next()
        .unwrap_or_default()
}

/// A request that is being routed, and the work that its regular expressions may still cost.
pub(super) struct Query<'a> {
    pub head: &'a Parts,
    pub steps: Steps,
    /// Caches whether the headers and the query meet a route's conditions, by their address. The result is
    /// the same for every path reading.
    checked: RefCell<BTreeMap<usize, bool>>,
}

impl<'a> Query<'a> {
    pub fn new(head: &'a Parts) -> Self {
        Self {
            head,
            steps: Steps::default(),
            checked: RefCell::default(),
        }
    }

    fn meets(&self, conditions: &Conditions) -> bool {
        if conditions.headers.is_empty() && conditions.query.is_empty() {
            return conditions.hold(self);
        }
        let mut checked = self.checked.borrow_mut();
        *checked
            .entry(std::ptr::from_ref(conditions).addr())
            .or_insert_with(|| conditions.hold(self))
    }
}

#[derive(Default)]
pub(super) struct Paths {
    strict: Index,
    /// The index for the lenient reading, set only if it differs from the strict one.
    lenient: Option<Box<Index>>,
    /// The index for the folded reading, set only if a route has access rules.
    folded: Option<Box<Index>>,
    patterns: Candidates,
    /// The prefixes that have a pattern.
    confined: Candidates,
    defaults: Candidates,
    pub passthrough: Option<Arc<Target>>,
    /// Whether no spelling of a path can change what happens to a request.
    pub ignores_paths: bool,
}

impl Paths {
    pub fn new(targets: &[&Arc<Target>]) -> Self {
        let mut ranked = targets.to_vec();
        ranked.sort_by_key(|&target| Reverse(rank(&target.route)));
        let is_ambiguous = targets
            .iter()
            .any(|target| target.key.as_ref().is_some_and(PathKey::is_ambiguous));
        let has_guards = targets.iter().any(|target| target.route.rule.guards.is_some());
        let mut paths = Self {
            strict: Index::new(&ranked, |key| Arc::clone(&key.strict)),
            lenient: is_ambiguous.then(|| Box::new(Index::new(&ranked, |key| Arc::clone(&key.lenient)))),
            ignores_paths: targets.iter().all(|target| ignores_path(target)),
            folded: has_guards
                .then(|| Box::new(Index::new(&ranked, |key| key.lenient.to_ascii_lowercase().into()))),
            ..Self::default()
        };
        for target in ranked {
            match target.route.path {
                PathMatch::Pattern(_) => paths.patterns.push(Arc::clone(target)),
                PathMatch::Default => paths.defaults.push(Arc::clone(target)),
                PathMatch::Passthrough => {
                    paths.passthrough.get_or_insert_with(|| Arc::clone(target));
                }
                PathMatch::Prefix(_) if target.route.pattern().is_some() => {
                    paths.confined.push(Arc::clone(target))
                }
                PathMatch::Exact(_) | PathMatch::Prefix(_) | PathMatch::Reserved => {}
            }
        }
        paths
    }

    /// Returns the routes that can get requests.
    pub fn reachable(&self) -> impl Iterator<Item = &Arc<Target>> {
        let lists = self.strict.exact.values().chain(self.strict.prefixes.values());
        lists
            .chain([&self.defaults])
            .flat_map(unshadowed)
            .chain(&self.patterns)
            .chain(&self.passthrough)
    }

    pub fn default_route(&self) -> Option<&Arc<Target>> {
        self.defaults.first()
    }

    pub fn has_guards(&self) -> bool {
        self.folded.is_some()
    }

    pub fn has_patterns(&self) -> bool {
        !self.patterns.is_empty() || !self.confined.is_empty()
    }

    /// Selects the route for `path` among all routes, or among those of `namespace`.
    pub fn select(
        &self,
        query: &Query<'_>,
        path: &[u8],
        reading: Reading,
        namespace: Option<&str>,
    ) -> Option<&Arc<Target>> {
        let index = match reading {
            Reading::Strict => None,
            Reading::Lenient => self.lenient.as_deref(),
            Reading::Folded => self.folded.as_deref(),
        };
        let index = index.unwrap_or(&self.strict);
        let matches = |pattern: &Pattern| {
            let literal = pattern.as_str().as_bytes();
            let is_folded_prefix = || {
                path.get(..literal.len())
                    .is_some_and(|start| start.eq_ignore_ascii_case(literal))
            };
            pattern.matches(path, &query.steps) || matches!(reading, Reading::Folded) && is_folded_prefix()
        };
        let holds = |target: &&Arc<Target>| {
            namespace.is_none_or(|namespace| namespace == target.route.namespace())
                && target.route.pattern().is_none_or(matches)
                && query.meets(&target.route.conditions)
        };
        if let Some(exact) = index
            .exact
            .get(path)
            .and_then(|candidates| candidates.iter().find(holds))
        {
            return Some(exact);
        }
        let prefix = index
            .lengths
            .iter()
            .find_map(|&length| match path.split_at_checked(length)? {
                (prefix, [] | [b'/', ..]) => Some((length, index.prefixes.get(prefix)?.iter().find(holds)?)),
                _ => None,
            });
        let is_longer =
            |target: &&Arc<Target>| prefix.is_none_or(|(length, _)| rank(&target.route).0 >= length);
        if let Some(pattern) = self.patterns.iter().take_while(is_longer).find(holds) {
            return Some(pattern);
        }
        let best = prefix
            .map(|(_, target)| target)
            .or_else(|| self.defaults.iter().find(holds));
        // A prefix confines a pattern only towards other namespaces.
        let beats = |other: &&Arc<Target>| {
            best.is_some_and(|best| {
                other.route.namespace() == best.route.namespace() && rank(&other.route) > rank(&best.route)
            })
        };
        self.confined
            .iter()
            .take_while(is_longer)
            .filter(beats)
            .find(holds)
            .or(best)
    }
}

/// Returns the precedence of a route; higher wins. ingress-nginx breaks a tie between patterns by their text,
/// which puts `/docs` before `/(.*)`.
fn rank(route: &Route) -> (usize, Option<&str>, bool, usize, usize) {
    let Conditions {
        method,
        headers,
        query,
        ..
    } = &route.conditions;
    let text = route.pattern().map(Pattern::as_str);
    (
        text.map_or(0, str::len),
        if route.kind.is_none() { text } else { None },
        method.is_some(),
        headers.len(),
        query.len(),
    )
}

/// Whether a route matches every path, and neither rewrites it nor has an authentication server judge it.
fn ignores_path(target: &Target) -> bool {
    let Route {
        path,
        conditions,
        rule,
        ..
    } = &*target.route;
    let matches_all = match path {
        PathMatch::Prefix(_) => target.key.as_ref().is_some_and(|key| key.strict.is_empty()),
        PathMatch::Default | PathMatch::Passthrough | PathMatch::Reserved => true,
        PathMatch::Exact(_) | PathMatch::Pattern(_) => false,
    };
    let mut filters = rule.all_filters();
    matches_all
        && conditions.pattern.is_none()
        && rule
            .guards
            .as_ref()
            .is_none_or(|guards| guards.external.is_none())
        && !filters.any(|filter| matches!(filter, Filter::RewritePath(_)))
}

impl Conditions {
    /// Whether a request meets all conditions other than the pattern.
    fn hold(&self, Query { head, steps, .. }: &Query<'_>) -> bool {
        self.method.as_ref().is_none_or(|method| *method == head.method)
            && self.headers.iter().all(|(name, wanted)| {
                headers::joined(&head.headers, name, b",").is_some_and(|value| wanted.matches(&value, steps))
            })
            && self.query.iter().all(|(name, wanted)| {
                parameter(head, name).is_some_and(|value| wanted.matches(&value, steps))
            })
    }
}

/// Returns the first value of a query parameter.
fn parameter(head: &Parts, wanted: &str) -> Option<Vec<u8>> {
    let mut pairs = head
        .uri
        .query()?
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(name, _)| percent_decode_str(name).eq(wanted.bytes()))?;
    Some(percent_decode_str(&value.replace('+', " ")).collect())
}
