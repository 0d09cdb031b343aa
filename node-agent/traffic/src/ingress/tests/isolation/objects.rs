//! Generates the Ingresses and Gateway routes of a namespace.

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use skiff_ingress::{BackendRef, PathMatch, Route, Rule, Tenancy, Upstream};
use skiff_protocol::ingress::{
    claims::{ANNOTATION, Claim, Record, RouteRecord, SHARED_WITH_ANNOTATION},
    nginx,
};

use super::*;

const HOSTS: [&str; 5] = ["", "a.test", "a.test", "www.test", "*.test"];
const PATHS: &str =
    "/ / /app /app/ /app/admin /admin /apple /APP /oauth2 /oauth2/auth /app%2Fadmin /app;v /a.* /app(/|$)(.*)
    /(app|x)/admin /admin/.* /x|/app /( /(.*)(.?){200}z";

/// Annotations that belong together, with the values to choose from. Every request has one outcome, so no
/// weight is a fraction.
const ANNOTATIONS: [&str; 26] = [
    "use-regex=true",
    "use-regex=true",
    "rewrite-target=/$2|/new",
    "app-root=/app",
    "from-to-www-redirect=true",
    "ssl-redirect=true|false",
    "force-ssl-redirect=true",
    "permanent-redirect=https://moved.test$request_uri permanent-redirect-code=308",
    "temporal-redirect=/soon temporal-redirect-code=307",
    "x-forwarded-prefix=/p upstream-vhost=inner.test upstream-hash-by=$uri",
    "proxy-redirect-from=http://$host/ proxy-redirect-to=/",
    "backend-protocol=HTTP|HTTPS|GRPC proxy-ssl-secret=users proxy-ssl-verify=off proxy-ssl-name=a proxy-ssl-server-name=on",
    "ssl-passthrough=true",
    "proxy-body-size=1k proxy-buffer-size=128k proxy-connect-timeout=30 proxy-read-timeout=30 proxy-send-timeout=30 proxy-request-buffering=on",
    "whitelist-source-range=10.0.0.0/8|127.0.0.1|office",
    "allowlist-source-range=10.0.0.0/8 satisfy=any|all",
    "denylist-source-range=127.0.0.0/8|10.0.0.0/8",
    "auth-type=basic auth-secret=users|users|gone auth-secret-type=auth-file auth-realm=site",
    "auth-type=basic auth-secret=users",
    "auth-url=http://$host/oauth2/auth auth-response-headers=x-user",
    "auth-url=http://$host/oauth2/auth|http://login.blue.svc/|http://login.red.svc/ auth-method=GET auth-signin=/in
        auth-signin-redirect-param=to auth-request-redirect=$uri auth-always-set-cookie=true",
    "limit-rps=9999 limit-rpm=99999 limit-connections=99 limit-burst-multiplier=9 limit-whitelist=::1 limit-allowlist=::1",
    "enable-cors=true cors-allow-origin=* cors-allow-methods=GET cors-allow-headers=a cors-allow-credentials=true
        cors-expose-headers=a cors-max-age=1",
    "affinity=cookie affinity-mode=balanced session-cookie-name=s session-cookie-path=/ session-cookie-domain=test
        session-cookie-max-age=1 session-cookie-expires=1 session-cookie-samesite=Lax session-cookie-secure=true",
    "canary=true canary-weight=0|100 canary-weight-total=100 canary-by-header=cookie canary-by-header-value=|x
        canary-by-header-pattern=user canary-by-cookie=c affinity-canary-behavior=legacy",
    // These two are not supported, and close routes or a host.
    "auth-tls-secret=ca| enable-modsecurity=true",
];

fn pairs(group: &str) -> impl Iterator<Item = (&str, &str)> {
    group
        .split_ascii_whitespace()
        .filter_map(|word| word.split_once('='))
}

#[test]
fn every_supported_annotation_is_generated() {
    for name in nginx::names() {
        assert!(
            ANNOTATIONS
                .into_iter()
                .flat_map(pairs)
                .any(|(known, _)| known == name),
            "{name}"
        );
    }
}

fn pick<'a>(random: &mut StdRng, words: impl Iterator<Item = &'a str>) -> &'a str {
    words.collect::<Vec<_>>().choose(random).unwrap()
}

/// The objects of one namespace.
#[derive(Default)]
pub struct Objects {
    pub ingresses: Vec<Value>,
    /// The routes on a listener without a host name, which admits all namespaces and shares the Ingress's
    /// HTTP port.
    pub routes: Vec<Arc<Route>>,
}

impl Objects {
    pub fn generate(namespace: &str, random: &mut StdRng) -> Self {
        let count = random.random_range(1..5);
        Self {
            ingresses: (0..count)
                .map(|number| ingress(namespace, number, random))
                .collect(),
            routes: Vec::new(),
        }
    }

    /// Adds a route, with the record that the API server gives it beside the Ingresses of `senior`.
    pub fn add_route(&mut self, namespace: &str, senior: &Self, random: &mut StdRng) {
        let host = pick(random, HOSTS.into_iter().filter(|host| !host.is_empty()));
        let conflicts = senior.sources().into_iter();
        let conflicts = conflicts.filter(|conflict| {
            conflict
                .claimed_hosts()
                .any(|held| RouteRecord::overlaps(host, held))
        });
        let backend = BackendRef {
            upstream: Upstream::plain(format!("{namespace}/web:80")),
            weight: 1,
            ..BackendRef::default()
        };
        self.routes.push(Arc::new(Route {
            kind: Some("HTTPRoute"),
            owner: format!("{namespace}/route"),
            tenancy: Tenancy {
                yields_to: conflicts.map(|conflict| conflict.namespace).collect(),
                ..Tenancy::default()
            },
            host: Host::parse(host),
            path: PathMatch::Prefix(pick(random, ["/", "/app", "/oauth2"].into_iter()).to_owned()),
            rule: Arc::new(Rule {
                backends: vec![backend],
                ..Rule::default()
            }),
            ..Route::default()
        }));
    }

    pub fn sources(&self) -> Vec<Source> {
        let parse = |ingress: &Value| Source::new(serde_json::from_value(ingress.clone()).unwrap());
        self.ingresses.iter().map(parse).collect()
    }

    pub fn share_with(&mut self, namespace: &str) {
        for ingress in &mut self.ingresses {
            ingress["metadata"]["annotations"][SHARED_WITH_ANNOTATION] = json!(namespace);
        }
    }

    /// Records as late what the API server does, when these Ingresses are written after those of `senior`.
    pub fn rank_behind(&mut self, senior: &Self) {
        let seniors = senior.sources();
        let held: Vec<_> = seniors.iter().flat_map(Source::claimed_hosts).collect();
        let has_default_certificate = seniors.iter().any(|senior| {
            senior.claimed_hosts().any(str::is_empty) && senior.secrets().any(|(_, hosts)| hosts.is_empty())
        });
        let is_late = |host: &str| {
            let overlaps =
                |held: &&str| *held == host || !host.is_empty() && RouteRecord::overlaps(host, held);
            has_default_certificate || held.iter().any(overlaps)
        };
        let sources = self.sources();
        for (rank, (ingress, source)) in (2_000_000_000..).zip(self.ingresses.iter_mut().zip(sources)) {
            let mut record = Record::default();
            record.insert(Claim::DefaultCertificate, rank);
            for host in source.claimed_hosts().filter(|host| is_late(host)) {
                let paths = PATHS.split_ascii_whitespace();
                let claims = paths.flat_map(|path| [Claim::Prefix(host, path), Claim::Exact(host, path)]);
                for claim in claims.chain([Claim::Host(host), Claim::DefaultBackend(host)]) {
                    record.insert(claim, rank);
                }
            }
            ingress["metadata"]["annotations"][ANNOTATION] = json!(record.to_string());
        }
    }

    /// Whether an Ingress has `name`, or the wildcard of it.
    pub fn names(&self, name: &str) -> bool {
        let sources = self.sources();
        let mut hosts = sources.iter().flat_map(Source::claimed_hosts);
        hosts.any(|host| RouteRecord::overlaps(name, host))
    }

    /// Whether a route has `name`. That holds only on the port of its listener.
    pub fn has_route_for(&self, name: &str) -> bool {
        let mut hosts = self.routes.iter().map(|route| route.host.to_string());
        hosts.any(|host| RouteRecord::overlaps(&host, name))
    }

    /// Whether the Ingresses have `name` itself, or have its wildcard and routes that serve the names under
    /// it.
    pub fn owns(&self, name: &str) -> bool {
        let sources = self.sources();
        let mut routes = sources.iter().flat_map(Source::routes).map(|route| route.host);
        let has_broad_route = routes.any(|host| !matches!(host, Host::Exact(_)));
        let has_wildcard = sources
            .iter()
            .flat_map(Source::claimed_hosts)
            .any(|host| host == "*.test");
        self.has_name(name) || name.ends_with(".test") && has_wildcard && has_broad_route
    }

    pub fn has_name(&self, name: &str) -> bool {
        self.sources()
            .iter()
            .flat_map(Source::claimed_hosts)
            .any(|host| host == name)
    }
}

fn ingress(namespace: &str, number: usize, random: &mut StdRng) -> Value {
    let mut annotations = json!({});
    for _ in 0..random.random_range(0..3) {
        for (name, values) in pairs(ANNOTATIONS.choose(random).unwrap()) {
            annotations[format!("{}{name}", nginx::PREFIX)] = json!(pick(random, values.split('|')));
        }
    }
    if random.random_bool(0.2) {
        // Sharing its hosts with others gives a namespace no rights itself.
        annotations[SHARED_WITH_ANNOTATION] = json!(if namespace == "red" { "*" } else { "green" });
    }
    let service = |random: &mut StdRng| backend(pick(random, ["web", "web", "other"].into_iter()), json!(80));
    let rules = (0..random.random_range(0..3)).map(|_| {
        let host = pick(random, HOSTS.into_iter());
        let paths = (0..random.random_range(0..3)).map(|_| {
            let kind = pick(
                random,
                ["Prefix", "Prefix", "Exact", "ImplementationSpecific"].into_iter(),
            );
            let path = pick(random, PATHS.split_ascii_whitespace());
            if path.starts_with("/oauth2") {
                (kind, path, backend("login", json!(80)))
            } else {
                (kind, path, service(random))
            }
        });
        rule(host, &paths.collect::<Vec<_>>())
    });
    let mut spec = json!({"rules": rules.collect::<Vec<_>>()});
    if annotations
        .get(format!("{}from-to-www-redirect", nginx::PREFIX))
        .is_some()
    {
        let pair = [
            rule("test", &[("Prefix", "/", service(random))]),
            json!({"host": "www.test"}),
        ];
        spec["rules"].as_array_mut().unwrap().extend(pair);
    }
    if spec["rules"] == json!([]) || random.random_bool(0.15) {
        spec["defaultBackend"] = service(random);
    }
    if random.random_bool(0.4) {
        let hosts = Vec::from_iter(Some(pick(random, HOSTS.into_iter())).filter(|host| !host.is_empty()));
        spec["tls"] =
            json!([{"secretName": pick(random, ["tls", "tls", "gone"].into_iter()), "hosts": hosts}]);
    }
    if random.random_bool(0.2) {
        spec["ingressClassName"] = json!("nginx");
    }
    // An old Ingress can be edited, so its age says nothing about its claims.
    let created = format!("{}-01-01T00:00:00Z", random.random_range(2000..2020));
    let metadata = json!({"namespace": namespace, "name": format!("i{number}"), "uid": format!("{namespace}{number}"),
        "annotations": annotations, "creationTimestamp": created});
    json!({"metadata": metadata, "spec": spec})
}
