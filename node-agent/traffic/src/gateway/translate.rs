//! Translates a route into the proxy's model. The server has checked the values; if one is invalid anyway,
//! its requests fail.

use std::{collections::HashMap, sync::Arc};

use http::{HeaderValue, StatusCode};
use skiff_ingress::{
    BackendRef, Conditions, Cors, Filter, HeaderEdits, Host, Limits, Mirror, PathMatch, PathRewrite,
    Redirect, Retry, Route, Rule, Tenancy, Upstream, ValueMatch,
};
use skiff_protocol::gateway::{self as config, Text};

use super::{backends::group_name, compiler::Patterns, tls::Keyring};

const KINDS: [&str; 4] = ["HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"];

/// Returns the proxy's routes for each attachment; none for a UDPRoute. `is_passthrough` takes the key of a
/// listener.
pub(super) fn route(
    route: &config::Route,
    patterns: &Patterns,
    keyring: &mut Keyring,
    is_passthrough: impl Fn(&str) -> bool,
) -> Vec<Vec<Arc<Route>>> {
    let Some(kind) = KINDS.into_iter().find(|kind| *kind == route.kind) else {
        return vec![Vec::new(); route.attachments.len()];
    };
    let matches = route.rules.iter().enumerate().flat_map(|(index, rule)| {
        rule.matches
            .iter()
            .filter_map(move |one| Some((index, conditions(one, patterns)?)))
    });
    let matches: Vec<_> = matches.collect();
    let mut variants = HashMap::new();
    let mut all = Vec::new();
    for attachment in &route.attachments {
        let identity = attachment.identity.as_deref();
        let is_passthrough = is_passthrough(&attachment.listener);
        let rules: &Vec<_> = variants.entry((identity, is_passthrough)).or_insert_with(|| {
            let mut translator = Translator {
                keyring,
                identity,
                is_passthrough,
                is_grpc: kind == "GRPCRoute",
            };
            route
                .rules
                .iter()
                .map(|rule| Arc::new(translator.rule(rule)))
                .collect()
        });
        let entries = attachment.hosts.iter().flat_map(|host| {
            let tenancy = Tenancy {
                yields_to: attachment.yields_to.get(host).into_iter().flatten().collect(),
                ..Tenancy::default()
            };
            matches.iter().map(move |(index, (path, conditions))| Route {
                kind: Some(kind),
                owner: route.owner.clone(),
                uid: route.uid.clone(),
                tenancy: tenancy.clone(),
                host: Host::parse(host),
                path: path.clone(),
                conditions: conditions.clone(),
                rule: Arc::clone(&rules[*index]),
            })
        });
        all.push(entries.map(Arc::new).collect());
    }
    all
}

fn conditions(one: &config::Match, patterns: &Patterns) -> Option<(PathMatch, Conditions)> {
    let value = |text: &Text| match text {
        Text::Exact(text) => Some(ValueMatch::Exact(text.clone())),
        Text::Pattern(text) => patterns.get(text)?.clone().map(ValueMatch::Pattern),
        Text::Prefix(_) => None,
    };
    let path = match &one.path {
        None => PathMatch::Default,
        Some(Text::Exact(path)) => PathMatch::Exact(path.clone()),
        Some(Text::Prefix(path)) => PathMatch::Prefix(path.clone()),
        Some(Text::Pattern(text)) => PathMatch::Pattern(patterns.get(text)?.clone()?),
    };
    let headers = one
        .headers
        .iter()
        .map(|(name, text)| name.parse().ok().zip(value(text)));
    let query = one
        .query
        .iter()
        .map(|(name, text)| Some((name.clone(), value(text)?)));
    let conditions = Conditions {
        method: one.method.as_deref().map(str::parse).transpose().ok()?,
        headers: headers.collect::<Option<_>>()?,
        query: query.collect::<Option<_>>()?,
        ..Conditions::default()
    };
    Some((path, conditions))
}

struct Translator<'a> {
    keyring: &'a mut Keyring,
    identity: Option<&'a str>,
    /// Whether the client's own TLS reaches the backend, in which case no policy adds another layer.
    is_passthrough: bool,
    is_grpc: bool,
}

impl Translator<'_> {
    /// Returns the filter that fails a request. gRPC clients read 503 as `UNAVAILABLE`, which the
    /// specification asks for.
    fn failure(&self) -> Vec<Filter> {
        vec![Filter::Respond(if self.is_grpc {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        })]
    }

    fn rule(&mut self, rule: &config::Rule) -> Rule {
        Rule {
            filters: self.filters(&rule.filters).unwrap_or_else(|| self.failure()),
            backends: rule
                .backends
                .iter()
                .map(|backend| self.backend(backend))
                .collect(),
            limits: Limits {
                request: rule.request_timeout,
                attempt: rule.attempt_timeout,
                ..Limits::default()
            },
            retry: rule.retry.as_ref().map(|retry| Retry {
                codes: retry
                    .codes
                    .iter()
                    .flat_map(|code| StatusCode::from_u16(*code))
                    .collect(),
                attempts: retry.attempts,
                backoff: retry.backoff,
            }),
            ..Rule::default()
        }
    }

    fn backend(&mut self, backend: &config::Backend) -> BackendRef {
        let target = backend.target.as_ref();
        let both = target
            .and_then(|target| self.upstream(target))
            .zip(self.filters(&backend.filters));
        let (upstream, filters) = both.unwrap_or_else(|| (Upstream::default(), self.failure()));
        BackendRef {
            service: target.map_or_default(|target| target.service.clone()),
            weight: backend.weight,
            upstream,
            filters,
        }
    }

    fn upstream(&mut self, target: &config::Target) -> Option<Upstream> {
        let tls = match &target.tls {
            Some(tls) if !self.is_passthrough => Some(self.keyring.backend(tls, self.identity)?),
            _ => None,
        };
        Some(Upstream {
            group: group_name(&target.service, target.port),
            http2: self.is_grpc,
            tls,
        })
    }

    fn filters(&mut self, all: &[config::Filter]) -> Option<Vec<Filter>> {
        let mut filters = Vec::new();
        for filter in all {
            match filter {
                config::Filter::RequestHeaders(edits) => {
                    filters.push(Filter::RequestHeaders(header_edits(edits)?))
                }
                config::Filter::ResponseHeaders(edits) => {
                    filters.push(Filter::ResponseHeaders(header_edits(edits)?))
                }
                config::Filter::Redirect(url) => filters.push(Filter::Redirect(Redirect {
                    status: StatusCode::from_u16(url.status_code.unwrap_or(302)).ok()?,
                    https: url.scheme.as_ref().map(|scheme| scheme == "https"),
                    host: url.hostname.clone(),
                    port: url.port,
                    path: path_rewrite(url),
                })),
                config::Filter::Rewrite(url) => {
                    let host = url.hostname.as_deref().map(str::parse).transpose().ok()?;
                    filters.extend(host.map(Filter::RewriteHost));
                    filters.extend(path_rewrite(url).map(Filter::RewritePath));
                }
                config::Filter::Cors(settings) => filters.push(Filter::Cors(Arc::new(cors(settings)))),
                &config::Filter::Mirror { ref target, fraction } => {
                    if let Some(upstream) = self.upstream(target) {
                        filters.push(Filter::Mirror(Mirror { upstream, fraction }));
                    }
                }
                config::Filter::Fail => return None,
            }
        }
        Some(filters)
    }
}

fn header_edits(edits: &config::HeaderEdits) -> Option<HeaderEdits> {
    let pair = |header: &config::Header| {
        let value = HeaderValue::from_bytes(header.value.as_bytes());
        header.name.parse().ok().zip(value.ok())
    };
    Some(HeaderEdits {
        remove: edits
            .remove
            .iter()
            .map(|name| name.parse().ok())
            .collect::<Option<_>>()?,
        set: edits.set.iter().map(pair).collect::<Option<_>>()?,
        add: edits.add.iter().map(pair).collect::<Option<_>>()?,
    })
}

fn path_rewrite(url: &config::UrlEdits) -> Option<PathRewrite> {
    let path = url.path.clone()?;
    path.replace_full_path
        .map(PathRewrite::Full)
        .or(path.replace_prefix_match.map(PathRewrite::Prefix))
}

fn cors(settings: &config::Cors) -> Cors {
    let join = |names: &[String]| {
        HeaderValue::try_from(names.join(", "))
            .ok()
            .filter(|value| !value.is_empty())
    };
    Cors {
        origins: settings.allow_origins.clone(),
        is_nginx: false,
        credentials: settings.allow_credentials,
        methods: join(&settings.allow_methods),
        headers: join(&settings.allow_headers),
        expose: join(&settings.expose_headers),
        max_age: settings.max_age.unwrap_or(5),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_backend_whose_ca_is_missing_fails_unless_tls_is_passed_through() {
        let tls = json!({"hostname": "b.test", "roots": "absent", "dns_names": [], "uris": []});
        let backend =
            json!({"target": {"service": "n/s", "port": 443, "tls": tls}, "weight": 1, "filters": []});
        let source = json!({"kind": "TLSRoute", "owner": "n/r", "created": "",
            "attachments": [{"listener": "terminate", "hosts": [""]}, {"listener": "pass", "hosts": [""]}],
            "rules": [{"matches": [{"headers": [], "query": []}], "filters": [], "backends": [backend]}]});
        let entries = route(
            &serde_json::from_value(source).unwrap(),
            &Patterns::new(),
            &mut Keyring::default(),
            |key| key == "pass",
        );
        let [terminated, passed] = [0, 1].map(|index| &entries[index][0].rule.backends[0]);
        assert_eq!(
            terminated.filters,
            [Filter::Respond(StatusCode::INTERNAL_SERVER_ERROR)]
        );
        assert_eq!(passed.upstream, Upstream::plain("gateway:n/s:443"));
    }
}
