//! Resolves the filters and backends of rules. A part that cannot be honoured makes its requests fail; it is
//! never skipped.

use std::{collections::BTreeSet, time::Duration};

use http::{HeaderName, HeaderValue};
use skiff_protocol::gateway::{Backend, Filter, HeaderEdits, Match, Retry, Rule, Target, Text, UrlEdits};

use super::{Patterns, Scope, matches};
use crate::{
    Fault, Kind,
    objects::Object,
    spec::{self, Reference},
};

/// The faults and dependencies of a route's rules.
#[derive(Default)]
pub struct Findings {
    /// The fault of the first invalid reference.
    pub unresolved: Option<Fault>,
    /// The fault of the first invalid rule.
    pub invalid: Option<Fault>,
    pub has_valid_rule: bool,
    /// A warning about a setting that has no effect.
    pub warning: Option<&'static str>,
    /// The keys of the Services that were looked for, and of their policies.
    pub services: BTreeSet<String>,
    pub policies: BTreeSet<String>,
}

struct RuleResolver<'a> {
    scope: Scope<'a>,
    kind: Kind,
    namespace: &'a str,
    findings: Findings,
}

pub fn resolve(
    scope: Scope<'_>,
    kind: Kind,
    route: &Object<spec::Route>,
    patterns: &mut Patterns,
) -> (Vec<Rule>, Findings) {
    let mut resolver = RuleResolver {
        scope,
        kind,
        namespace: &route.meta.namespace,
        findings: Findings::default(),
    };
    let mut rules = Vec::new();
    let everything = [spec::Match::default()];
    let mut has_lost_guard = false;
    for (index, spec) in route.spec.rules.iter().enumerate() {
        let specs = if spec.matches.is_empty() {
            &everything[..]
        } else {
            &spec.matches
        };
        let results: Vec<_> = specs
            .iter()
            .map(|one| matches::resolve(kind, one, patterns))
            .collect();
        let matches: Vec<_> = results.iter().flatten().cloned().collect();
        let fault = results.into_iter().find_map(Result::err);
        if fault.is_some() {
            has_lost_guard |= resolver.may_restrict_access(spec);
        }
        let resolved = match fault {
            Some(fault) => Err(fault),
            None => resolver.rule(spec, &matches),
        };
        let rule = match resolved {
            Ok(rule) => {
                resolver.findings.has_valid_rule = true;
                rule
            }
            Err(Fault { reason, message }) => {
                // The specification prescribes the first two words.
                resolver
                    .findings
                    .invalid
                    .get_or_insert(Fault::new(reason, format!("Dropped Rule {index}: {message}")));
                Rule {
                    filters: vec![Filter::Fail],
                    ..Rule::default()
                }
            }
        };
        if !matches.is_empty() {
            rules.push(Rule { matches, ..rule });
        }
    }
    // If a dropped match belonged to an access rule, all rules fail. They would otherwise serve the requests
    // that it was meant to stop.
    if has_lost_guard {
        resolver.findings.has_valid_rule = false;
        rules
            .iter_mut()
            .for_each(|rule| rule.filters = vec![Filter::Fail]);
    }
    (rules, resolver.findings)
}

impl RuleResolver<'_> {
    /// Whether a rule forwards nothing, or has a filter that may be an access rule.
    fn may_restrict_access(&mut self, spec: &spec::Rule) -> bool {
        let Ok(rule) = self.rule(spec, &[]) else {
            return true;
        };
        let of_backends = rule.backends.iter().flat_map(|backend| &backend.filters);
        rule.backends.is_empty()
            || of_backends
                .chain(&rule.filters)
                .any(|filter| *filter == Filter::Fail)
    }

    fn rule(&mut self, spec: &spec::Rule, matches: &[Match]) -> Result<Rule, Fault> {
        if spec.session_persistence.is_some() {
            self.findings.warning = Some("sessionPersistence is not supported, and has no effect");
        }
        let mut rule = Rule {
            filters: self.filters(&spec.filters, matches)?,
            request_timeout: duration(spec.timeouts.request.as_deref())?,
            attempt_timeout: duration(spec.timeouts.backend_request.as_deref())?,
            ..Rule::default()
        };
        if let Some(retry) = &spec.retry {
            let backoff = duration(retry.backoff.as_deref())?.unwrap_or_default();
            rule.retry = Some(Retry {
                codes: retry.codes.clone(),
                attempts: retry.attempts.unwrap_or(1),
                backoff,
            });
        }
        for backend in &spec.backend_refs {
            rule.backends.push(Backend {
                target: self.target(&backend.reference),
                weight: backend.weight.unwrap_or(1),
                filters: self.filters(&backend.filters, matches)?,
            });
        }
        Ok(rule)
    }

    fn filters(&mut self, specs: &[spec::Filter], matches: &[Match]) -> Result<Vec<Filter>, Fault> {
        let is_valid_url = |edits: &UrlEdits| is_valid_url(edits, matches);
        let mut filters = Vec::new();
        for spec in specs.iter().cloned() {
            let filter = match (&*spec.r#type, spec.request_mirror) {
                ("RequestHeaderModifier", _) => spec
                    .request_header_modifier
                    .filter(are_valid_headers)
                    .map(Filter::RequestHeaders),
                ("ResponseHeaderModifier", _) => spec
                    .response_header_modifier
                    .filter(are_valid_headers)
                    .map(Filter::ResponseHeaders),
                ("RequestRedirect", _) => spec.request_redirect.filter(is_valid_url).map(Filter::Redirect),
                ("URLRewrite", _) => spec.url_rewrite.filter(is_valid_url).map(Filter::Rewrite),
                ("CORS", _) => spec.cors.map(Filter::Cors),
                ("RequestMirror", Some(mirror)) => {
                    // An invalid mirror is skipped, the one exception that the specification makes: requests
                    // go on without their copies.
                    let Some(target) = self.target(&mirror.backend_ref) else {
                        continue;
                    };
                    let (part, whole) = match mirror.fraction {
                        Some(fraction) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
                        None => (mirror.percent.unwrap_or(100), 100),
                    };
                    (whole > 0 && part <= whole).then(|| Filter::Mirror {
                        target,
                        fraction: f64::from(part) / f64::from(whole),
                    })
                }
                ("ExtensionRef", _) => {
                    self.findings.unresolved.get_or_insert(Fault::new(
                        "InvalidKind",
                        "skiff has no extension filters; their requests fail",
                    ));
                    Some(Filter::Fail)
                }
                (other, _) => return Err(Fault::unsupported(format!("the filter {other} is not supported"))),
            };
            filters.push(filter.ok_or_else(|| {
                Fault::unsupported(format!("the filter {} has an invalid value", spec.r#type))
            })?);
        }
        Ok(filters)
    }

    fn target(&mut self, reference: &Reference) -> Option<Target> {
        self.try_target(reference).unwrap_or_else(|fault| {
            self.findings.unresolved.get_or_insert(fault);
            None
        })
    }

    /// Resolves a backend. Returns `None` if the port's TLS policy is invalid, which the status of the policy
    /// reports.
    fn try_target(&mut self, reference: &Reference) -> Result<Option<Target>, Fault> {
        let Scope {
            objects, policies, ..
        } = self.scope;
        if reference.kind_or(Kind::Service) != Some(Kind::Service) {
            return Err(Fault::new(
                "InvalidKind",
                format!("backend {} is not a Service", reference.name),
            ));
        }
        let key = objects.permit((self.kind, self.namespace), Kind::Service, reference)?;
        self.findings.services.insert(key.clone());
        let missing = |what: &str| Fault::new("BackendNotFound", format!("Service {key} {what}"));
        let service = objects
            .services
            .get(&key)
            .ok_or_else(|| missing("does not exist"))?;
        if service.spec.r#type == "ExternalName" {
            return Err(missing("is of type ExternalName, which is not supported"));
        }
        let protocol = if self.kind == Kind::UdpRoute { "UDP" } else { "TCP" };
        let number = reference.port.unwrap_or_default();
        let mut ports = service.spec.ports.iter();
        let port =
            ports.find(|port| port.port == number && port.protocol.as_deref().unwrap_or("TCP") == protocol);
        let port = port.ok_or_else(|| missing(&format!("has no {protocol} port {number}")))?;
        let mut tls = Ok(None);
        if !matches!(self.kind, Kind::TcpRoute | Kind::UdpRoute) {
            self.findings.policies.extend(policies.for_service(&key).cloned());
            tls = policies
                .for_port(&key, &port.name)
                .map(|policy| policy.tls.clone())
                .transpose();
        }
        // A backend whose TLS policy is invalid gets no target, so it is never reached without TLS.
        Ok(tls.ok().map(|tls| Target {
            service: key,
            port: number,
            tls,
        }))
    }
}

fn are_valid_headers(edits: &HeaderEdits) -> bool {
    let written = || edits.set.iter().chain(&edits.add);
    let mut names = written().map(|header| &header.name).chain(&edits.remove);
    names.all(|name| name.parse::<HeaderName>().is_ok())
        && written().all(|header| HeaderValue::from_bytes(header.value.as_bytes()).is_ok())
}

fn is_valid_url(edits: &UrlEdits, matches: &[Match]) -> bool {
    let is_printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_path = |text: &str| is_printable(text) && (text.is_empty() || text.starts_with('/'));
    matches!(edits.scheme.as_deref(), None | Some("http" | "https"))
        && matches!(edits.status_code, None | Some(301..=303 | 307 | 308))
        && edits.hostname.as_deref().is_none_or(is_printable)
        && edits.path.as_ref().is_none_or(|path| {
            match (&path.replace_full_path, &path.replace_prefix_match) {
                (Some(full), None) => is_path(full),
                (None, Some(prefix)) => {
                    is_path(prefix)
                        && matches
                            .iter()
                            .all(|one| matches!(one.path, Some(Text::Prefix(_))))
                }
                _ => false,
            }
        })
}

/// Parses a duration such as `1m30s`. GEP-2257 limits Go's syntax to integers of five digits, and to units of
/// a millisecond or more.
fn duration(text: Option<&str>) -> Result<Option<Duration>, Fault> {
    let Some(text) = text else {
        return Ok(None);
    };
    let is_allowed = |number: &str| number.len() <= 5 && number.bytes().all(|byte| byte.is_ascii_digit());
    match skiff_support::duration::parse(text) {
        Some(duration) if text != "0" && text.split(['h', 'm', 's']).all(is_allowed) => Ok(Some(duration)),
        _ => Err(Fault::unsupported(format!("{text:?} is not a duration"))),
    }
}
