//! The part of an Ingress that routing depends on.

use std::{
    collections::{BTreeSet, HashSet},
    sync::{Arc, LazyLock},
};

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressSpec};
use kube::ResourceExt as _;
use skiff_ingress::{Host, HttpsRedirect, Namespaces, PathMatch};
use skiff_protocol::ingress::{
    Size,
    claims::{self, Claim, Record},
    nginx,
    traefik::{self, Fault, Redirect},
};

use super::{
    annotations::Settings,
    budget::{Cost, Substitute},
    class,
    patterns::Patterns,
    secrets::credentials_key,
};
use crate::{access::Restriction, events::Problem};

/// An Ingress without its status and most of its metadata, so that changes to those cause no work.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Source {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub created: Option<Timestamp>,
    pub class: Option<String>,
    /// Empty if the Ingress is too large.
    pub spec: IngressSpec,
    /// The reason why the Ingress is too large to be served, for messages.
    pub exceeded: Option<String>,
    /// The Ingress's access rules, whether they are implemented or not.
    pub restriction: Option<Restriction>,
    /// The access rule that cannot be honoured, for messages. It closes the routes.
    pub closure: Option<String>,
    pub settings: Arc<Settings>,
    /// The Traefik Middlewares that the Ingress names. They close its routes until [`Self::with_middlewares`]
    /// knows better.
    pub middlewares: Option<Box<NamedMiddlewares>>,
    /// The redirect that those Middlewares ask for.
    pub https_redirect: Option<HttpsRedirect>,
    pub patterns: Patterns,
    /// The Services of an Ingress that is too large and has a restriction. Other routes to them must not be
    /// open.
    pub unserved_services: BTreeSet<String>,
    pub shared_with: Namespaces,
    pub cost: Cost,
    pub substitute: Substitute,
    late_claims: Record,
}

/// The annotation that names Middlewares, and the other access rules of its Ingress.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NamedMiddlewares {
    pub annotation: String,
    other_restriction: Option<Restriction>,
    other_closure: Option<String>,
}

/// A path or a default backend of an Ingress.
pub(super) struct SourceRoute<'a> {
    pub host: Host,
    pub path: PathMatch,
    /// The path as it is written; `None` for a default backend.
    pub text: Option<&'a str>,
    pub is_implementation_specific: bool,
    pub backend: &'a IngressBackend,
    pub claim_rank: ClaimRank<'a>,
}

/// The seniority of one claim of an Ingress.
#[derive(Clone, Copy)]
pub(super) struct ClaimRank<'a> {
    pub ingress: &'a Source,
    /// Whether another namespace named an overlapping host when the claim was made.
    pub is_late: bool,
    rank: i64,
}

impl<'a> ClaimRank<'a> {
    /// Orders claims, the senior first.
    pub fn order(self) -> impl Ord + use<'a> {
        (self.is_late, self.rank, self.ingress.seniority())
    }

    /// Whether the claim must leave the requests of a `senior` Ingress alone.
    pub fn yields_to(self, senior: &Source) -> bool {
        self.is_late && !senior.shares_with(self.ingress)
    }
}

impl Source {
    /// Returns a fault of this Ingress.
    pub fn problem(&self, reason: &'static str, message: String) -> Problem {
        Problem::new(&self.namespace, &self.name, &self.uid, reason, message)
    }

    pub fn new(ingress: Ingress) -> Self {
        let exceeded = ingress.spec.as_ref().and_then(exceeded_limit);
        let settings = settings(&ingress);
        let annotation = |key| ingress.annotations().get(key).map_or("", String::as_str);
        let (restriction, closure) = access_rules(&ingress, &settings, |_| true);
        let named = Some(annotation(traefik::ANNOTATION)).filter(|named| !named.trim().is_empty());
        let middlewares = named.map(|named| {
            let (other_restriction, other_closure) =
                access_rules(&ingress, &settings, |key| key != traefik::ANNOTATION);
            Box::new(NamedMiddlewares {
                annotation: named.to_owned(),
                other_restriction,
                other_closure,
            })
        });
        let shared_with = annotation(claims::SHARED_WITH_ANNOTATION)
            .split(',')
            .map(str::trim);
        let source = Self {
            restriction,
            closure,
            middlewares,
            late_claims: Record::parse(annotation(claims::ANNOTATION)),
            shared_with: shared_with.filter(|name| !name.is_empty()).collect(),
            cost: match &ingress.spec {
                Some(spec) if exceeded.is_none() => Cost::estimate(spec, ingress.annotations(), &settings),
                _ => Cost::default(),
            },
            settings,
            class: class::name(&ingress).cloned(),
            namespace: ingress.metadata.namespace.unwrap_or_default(),
            name: ingress.metadata.name.unwrap_or_default(),
            uid: ingress.metadata.uid.unwrap_or_default(),
            created: ingress.metadata.creation_timestamp.map(|time| time.0),
            spec: ingress.spec.unwrap_or_default(),
            ..Self::default()
        };
        match exceeded {
            Some(limit) => source.unserved(format!("it has more than {limit}; split it")),
            None => source,
        }
    }

    /// Returns the same Ingress with the effect of its Middlewares.
    pub fn with_middlewares(&self, effect: &Result<Redirect, Fault>) -> Self {
        let mut source = Self {
            substitute: Substitute::default(),
            ..self.clone()
        };
        let Some(named) = source.middlewares.take() else {
            return source;
        };
        match effect {
            Ok(Redirect { is_permanent, port }) => {
                source.restriction = named.other_restriction;
                source.closure = named.other_closure;
                source.https_redirect = Some(HttpsRedirect::Traefik {
                    is_permanent: *is_permanent,
                    port: *port,
                });
            }
            Err(_) if named.other_closure.is_some() => {}
            Err(fault) => source.closure = Some(format!("{:?}: {fault}", traefik::ANNOTATION)),
        }
        source
    }

    /// Returns the same Ingress without its routes, claims and Secrets. `excess` says why it is too large.
    pub fn unserved(&self, excess: String) -> Self {
        Self {
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            uid: self.uid.clone(),
            created: self.created,
            class: self.class.clone(),
            exceeded: Some(excess),
            restriction: self.restriction.clone(),
            settings: Arc::clone(&NO_SETTINGS),
            unserved_services: match self.restriction {
                Some(_) => service_names(&self.spec),
                None => BTreeSet::new(),
            },
            ..Self::default()
        }
    }

    /// Returns `namespace/name` of an object in the Ingress's namespace.
    pub fn qualify(&self, name: &str) -> String {
        format!("{}/{name}", self.namespace)
    }

    /// Returns `namespace/name` of the Ingress.
    pub fn key(&self) -> String {
        self.qualify(&self.name)
    }

    /// Orders Ingresses oldest first, and those of the same second by namespace and name.
    pub fn seniority(&self) -> (Option<Timestamp>, &str, &str) {
        (self.created, &self.namespace, &self.name)
    }

    /// Returns the seniority of one of its claims. The server derives the same claims
    /// (`admission/ingress_claims`).
    pub fn claim_rank(&self, claim: Claim<'_>) -> ClaimRank<'_> {
        let created = self.created.map_or(0, Timestamp::as_second);
        let late = self.late_claims.get(claim);
        ClaimRank {
            ingress: self,
            is_late: late.is_some(),
            rank: late.unwrap_or(created),
        }
    }

    /// Whether `other` is in the same namespace, or in one that this Ingress shares its hosts with.
    pub fn shares_with(&self, other: &Self) -> bool {
        self.namespace == other.namespace || self.shared_with.contains(&other.namespace)
    }

    /// Returns the hosts of the rules as they are spelled, or an empty one if there are no rules.
    pub fn host_names(&self) -> impl Iterator<Item = &str> {
        let rules = self.spec.rules.as_deref().unwrap_or_default();
        let names = rules.iter().map(|rule| rule.host.as_deref().unwrap_or_default());
        names.chain((rules.is_empty() && self.exceeded.is_none()).then_some(""))
    }

    /// Returns the hosts of the rules, or [`Host::Any`] if there are none.
    pub fn hosts(&self) -> Vec<Host> {
        self.host_names().map(Host::parse).collect()
    }

    /// Returns the hosts of the rules, and of the `tls` entries that name a Secret.
    pub fn claimed_hosts(&self) -> impl Iterator<Item = &str> {
        let entries = self.spec.tls.iter().flatten();
        let entries = entries.filter(|tls| tls.secret_name.as_ref().is_some_and(|name| !name.is_empty()));
        let hosts = entries.flat_map(|tls| tls.hosts.iter().flatten());
        self.host_names().chain(hosts.map(String::as_str))
    }

    /// Returns the hosts that the Ingress's access rules apply to.
    pub fn restricted_hosts(&self) -> Vec<Host> {
        match &self.restriction {
            Some(restriction) if restriction.covers_hosts => self.claimed_hosts().map(Host::parse).collect(),
            Some(_) => self.hosts(),
            None => Vec::new(),
        }
    }

    /// Returns every path of every rule, then the default backend once for each host.
    pub fn routes(&self) -> Vec<SourceRoute<'_>> {
        let mut routes = Vec::new();
        for (host, rule) in self.host_names().zip(self.spec.rules.iter().flatten()) {
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let text = path
                    .path
                    .as_deref()
                    .filter(|text| !text.is_empty())
                    .unwrap_or("/");
                let (condition, claim) = match path.path_type.as_str() {
                    "Exact" => (PathMatch::Exact(text.to_owned()), Claim::Exact(host, text)),
                    _ => (PathMatch::Prefix(text.to_owned()), Claim::Prefix(host, text)),
                };
                routes.push(SourceRoute {
                    host: Host::parse(host),
                    path: condition,
                    text: Some(text),
                    is_implementation_specific: path.path_type == "ImplementationSpecific",
                    backend: &path.backend,
                    claim_rank: self.claim_rank(claim),
                });
            }
        }
        if let Some(backend) = &self.spec.default_backend {
            routes.extend(self.host_names().map(|host| SourceRoute {
                host: Host::parse(host),
                path: PathMatch::Default,
                text: None,
                is_implementation_specific: false,
                backend,
                claim_rank: self.claim_rank(Claim::DefaultBackend(host)),
            }));
        }
        routes
    }

    /// Returns `namespace/name` of each Service that the Ingress may name.
    pub fn services(&self, cluster_domain: &str) -> impl Iterator<Item = String> {
        let auth = self.settings.access.auth_service(&self.namespace, cluster_domain);
        service_names(&self.spec)
            .into_iter()
            .map(|name| self.qualify(&name))
            .chain(auth.map(|(key, _)| key))
    }

    /// Returns the keys of all Secrets that the Ingress needs.
    pub fn secret_keys(&self) -> impl Iterator<Item = String> {
        let credentials = self
            .settings
            .secrets()
            .map(|name| credentials_key(self.qualify(name)));
        self.secrets()
            .map(|(name, _)| self.qualify(name))
            .chain(credentials)
    }

    /// Returns the hosts that a `tls` entry applies to, also without a Secret.
    pub fn tls_hosts(&self) -> impl Iterator<Item = &str> {
        let entries = self
            .spec
            .tls
            .iter()
            .flatten()
            .map(|tls| tls.hosts.as_deref().unwrap_or_default());
        let implied = entries.clone().any(<[_]>::is_empty).then(|| self.host_names());
        entries
            .flatten()
            .map(String::as_str)
            .chain(implied.into_iter().flatten())
    }

    /// Returns the name of each Secret with the hosts of its entry. Repeated entries are skipped.
    pub fn secrets(&self) -> impl Iterator<Item = (&str, Vec<Host>)> {
        let mut seen = HashSet::new();
        self.spec.tls.iter().flatten().filter_map(move |tls| {
            let name = tls.secret_name.as_deref().filter(|name| !name.is_empty())?;
            let hosts = tls.hosts.as_deref().unwrap_or_default();
            if !seen.insert((name, hosts)) {
                return None;
            }
            Some((name, hosts.iter().map(|host| Host::parse(host)).collect()))
        })
    }
}

/// The settings that all Ingresses without ingress-nginx annotations share.
static NO_SETTINGS: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);

fn settings(ingress: &Ingress) -> Arc<Settings> {
    let annotations = ingress.annotations();
    if !annotations.keys().any(|key| key.starts_with(nginx::PREFIX)) {
        return Arc::clone(&NO_SETTINGS);
    }
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    Arc::new(Settings::parse(annotations, namespace))
}

/// Returns the [`Source::restriction`] and the [`Source::closure`] that follow from the annotations whose key
/// `counts` accepts.
fn access_rules(
    ingress: &Ingress,
    settings: &Settings,
    counts: fn(&str) -> bool,
) -> (Option<Restriction>, Option<String>) {
    let unsupported = Restriction::find(&ingress.metadata, |key| {
        counts(key) && !nginx::is_implemented(key)
    });
    let closure = unsupported
        .map(|rule| format!("{}, which is not supported", rule.annotations))
        .or_else(|| settings.closure.clone());
    let restricts = closure.is_some() || settings.access.restricts();
    (
        Restriction::find(&ingress.metadata, |key| restricts && counts(key)),
        closure,
    )
}

fn exceeded_limit(spec: &IngressSpec) -> Option<String> {
    let rules = spec.rules.as_deref().unwrap_or_default();
    let tls = spec.tls.as_deref().unwrap_or_default();

    let tls_hosts = tls.iter().flat_map(|entry| &entry.hosts).flatten();
    let size = Size {
        rules: rules.len(),
        paths: paths(spec).count(),
        tls_entries: tls.len(),
        tls_hosts: tls_hosts.count(),
    };
    size.exceeded_limit()
}

fn paths(spec: &IngressSpec) -> impl Iterator<Item = &HTTPIngressPath> {
    let rules = spec.rules.iter().flatten();
    rules.flat_map(|rule| &rule.http).flat_map(|http| &http.paths)
}

fn service_names(spec: &IngressSpec) -> BTreeSet<String> {
    let backends = paths(spec).map(|path| &path.backend).chain(&spec.default_backend);
    backends
        .filter_map(|backend| Some(backend.service.as_ref()?.name.clone()))
        .collect()
}
