//! Checks the matches of HTTPRoutes, and turns those of GRPCRoutes into paths.

use std::collections::HashMap;

use http::{HeaderName, Method};
use serde_json::Value;
use skiff_formats::pattern::Pattern;
use skiff_protocol::gateway::{Match, Text};

use crate::{Fault, Kind, spec};

/// The most regular expressions in a route, which bounds the time that it takes to resolve.
const MAX_PATTERNS: usize = 128;
/// A node's memory for one condition, without its strings.
const CONDITION_BYTES: usize = 96;

/// Remembers which regular expressions of a route are valid, because compiling them is the slow part of
/// resolving it.
#[derive(Default)]
pub struct Patterns {
    validity: HashMap<String, bool>,
    /// The cost of all expressions that have been compiled.
    cost: usize,
}

impl Patterns {
    /// Checks a route's expressions, and subtracts their cost from `slice`. Returns false if `slice` runs out
    /// first.
    pub fn prepare(&mut self, kind: Kind, route: &spec::Route, slice: &mut usize) -> bool {
        for one in route.rules.iter().flat_map(|rule| &rule.matches) {
            if *slice == 0 {
                return false;
            }
            let before = self.cost;
            // A fault is ignored here, because binding the route reports it.
            let _ = resolve(kind, one, self);
            *slice = slice.saturating_sub(self.cost - before);
        }
        true
    }

    fn check(&mut self, text: &str) -> Result<Text, Fault> {
        if self.validity.len() == MAX_PATTERNS && !self.validity.contains_key(text) {
            return Err(Fault::unsupported(format!(
                "a route can have {MAX_PATTERNS} regular expressions"
            )));
        }
        let compiles = || {
            self.cost += Pattern::cost(text);
            Pattern::whole(text).is_ok()
        };
        if *self.validity.entry(text.to_owned()).or_insert_with(compiles) {
            return Ok(Text::Pattern(text.to_owned()));
        }
        Err(Fault::unsupported(format!(
            "the regular expression {text:?} is invalid or too large"
        )))
    }

    fn condition(&mut self, kind: Option<&str>, value: &str) -> Result<Text, Fault> {
        match kind.unwrap_or("Exact") {
            "Exact" => Ok(Text::Exact(value.to_owned())),
            "RegularExpression" => self.check(value),
            other => Err(Fault::unsupported(format!("unknown type of match {other:?}"))),
        }
    }

    /// Resolves header or query conditions. Of entries with the same name, the first counts.
    fn conditions(
        &mut self,
        entries: &[spec::Typed],
        normalize: fn(&str) -> String,
    ) -> Result<Vec<(String, Text)>, Fault> {
        let mut found: Vec<(String, Text)> = Vec::new();
        for entry in entries {
            let name = normalize(&entry.name);
            if found.iter().all(|(known, _)| *known != name) {
                found.push((name, self.condition(entry.r#type.as_deref(), &entry.value)?));
            }
        }
        Ok(found)
    }
}

pub fn resolve(kind: Kind, spec: &spec::Match, patterns: &mut Patterns) -> Result<Match, Fault> {
    let path = match (kind, &spec.path) {
        (Kind::GrpcRoute, _) => grpc_path(&spec.method, patterns)?,
        (Kind::HttpRoute, None) => Text::Prefix("/".to_owned()),
        (Kind::HttpRoute, Some(path)) => match path.r#type.as_deref() {
            None | Some("PathPrefix") => Text::Prefix(path.value.clone()),
            other => patterns.condition(other, &path.value)?,
        },
        _ => return Ok(Match::default()),
    };
    let method = spec.method.as_str();
    if method.is_some_and(|method| method.parse::<Method>().is_err())
        || spec
            .headers
            .iter()
            .any(|header| header.name.parse::<HeaderName>().is_err())
    {
        return Err(Fault::unsupported("a match has an invalid method or header name"));
    }
    Ok(Match {
        path: Some(path),
        method: method.map(str::to_owned),
        headers: patterns.conditions(&spec.headers, str::to_ascii_lowercase)?,
        query: patterns.conditions(&spec.query_params, str::to_owned)?,
    })
}

fn grpc_path(spec: &Value, patterns: &mut Patterns) -> Result<Text, Fault> {
    let [kind, service, method] =
        ["type", "service", "method"].map(|field| spec[field].as_str().filter(|text| !text.is_empty()));
    match (kind.unwrap_or("Exact"), service, method) {
        ("Exact", Some(service), Some(method)) => Ok(Text::Exact(format!("/{service}/{method}"))),
        ("Exact", _, None) => Ok(Text::Prefix(format!("/{}", service.unwrap_or_default()))),
        ("Exact", None, Some(method)) => patterns.check(&format!("/[^/]+/{}", regex_syntax::escape(method))),
        _ => {
            // Anchors are removed, because they would never match in the middle of a path.
            let [service, method] = [service, method].map(|part| {
                part.unwrap_or("[^/]+")
                    .trim_start_matches('^')
                    .trim_end_matches('$')
            });
            patterns.condition(kind, &format!("/(?:{service})/(?:{method})"))
        }
    }
}

/// Estimates a node's memory for the regular expressions of a route, without compiling them.
pub fn cost_of_patterns(route: &spec::Route) -> usize {
    const PATTERN: &str = "RegularExpression";
    let cost = |one: &spec::Match| {
        let conditions = one.path.iter().chain(&one.headers).chain(&one.query_params);
        let patterns = conditions.filter(|condition| condition.r#type.as_deref() == Some(PATTERN));
        let [service, method] =
            ["service", "method"].map(|part| one.method[part].as_str().unwrap_or_default());
        let is_grpc_pattern = one.method["type"] == PATTERN || one.method.is_object() && service.is_empty();
        let grpc = is_grpc_pattern.then(|| Pattern::cost(&format!("/(?:[^/]+{service})/(?:[^/]+{method})")));
        patterns
            .map(|condition| Pattern::cost(&condition.value))
            .chain(grpc)
            .sum::<usize>()
    };
    route.rules.iter().flat_map(|rule| &rule.matches).map(cost).sum()
}

/// Estimates a node's memory for the conditions of a match that it holds `copies` times, apart from regular
/// expressions.
pub fn cost(one: &Match, copies: usize) -> usize {
    let named = one
        .headers
        .iter()
        .chain(&one.query)
        .map(|(name, text)| (name.len(), text));
    let all = named.chain(one.path.iter().map(|text| (0, text)));
    all.map(|(name, text)| match text {
        Text::Exact(text) | Text::Prefix(text) => copies * (CONDITION_BYTES + name + text.len()),
        Text::Pattern(_) => copies * (CONDITION_BYTES + name),
    })
    .sum()
}
