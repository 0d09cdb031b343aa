//! Route counters as a JSON-ready report and as Prometheus metrics.

use std::collections::BTreeMap;

use serde::Serialize;
use sha2::{Digest as _, Sha256};
use skiff_netns_proxy::exposition::{Exposition, HistogramSample, Labels};

use crate::{
    PathMatch, Route,
    stats::{BOUNDS, Counters},
};

/// The longest path in a label. A longer one is cut, and ends with a hash of the whole.
const MAX_PATH_LABEL_BYTES: usize = 200;
/// The memory that a scrape may spend on the series of one namespace, enough for about 8,000 usual routes.
const NAMESPACE_BYTES: usize = 64 << 20;
/// How often a scrape holds the labels of a route: in 30 lines of text, and in the 9 samples that wait to
/// become text.
const LABEL_COPIES: usize = 39;
/// The bytes of one copy of the labels, besides their values.
const COPY_BYTES: usize = 120;

/// The traffic of one route to one Service since it was added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RouteReport {
    /// The kind of the route's owner, unless that is an Ingress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<&'static str>,
    /// The route's owner, `namespace/name`.
    pub ingress: String,
    /// The host condition; empty for any host.
    pub host: String,
    /// The path condition; empty for a default backend.
    pub path: String,
    /// `Exact`, `Prefix`, `RegularExpression`, `Default` or `Passthrough`.
    pub path_type: &'static str,
    /// The Service, `namespace/name`.
    pub service: String,
    /// Requests answered or cancelled.
    pub requests: u64,
    /// 5xx responses, and others whose body the backend broke off.
    pub errors: u64,
    /// Requests whose response or tunnel has not ended.
    pub in_flight: u64,
    /// Median time to the response headers in the last 15 to 30 s, in microseconds. `None` without requests.
    pub latency_p50: Option<u64>,
    /// The 99th percentile of the same.
    pub latency_p99: Option<u64>,
    /// Responses in the last 15 to 30 s.
    pub recent_responses: u64,
    /// Errors in the last 15 to 30 s.
    pub recent_errors: u64,
}

impl RouteReport {
    pub(crate) fn new(labels: RouteLabels, counters: &Counters) -> Self {
        Self {
            kind: labels.kind,
            ingress: labels.owner,
            host: labels.host,
            path: labels.path,
            path_type: labels.path_type,
            service: labels.service,
            requests: counters.requests(),
            errors: counters.errors,
            in_flight: counters.in_flight,
            latency_p50: counters.percentile(50),
            latency_p99: counters.percentile(99),
            recent_responses: counters.recent_responses(),
            recent_errors: counters.recent_errors(),
        }
    }
}

/// Identifies a series. Routes that differ only in other conditions share one.
#[derive(Default, PartialEq, Eq, Hash)]
pub(crate) struct RouteLabels {
    kind: Option<&'static str>,
    owner: String,
    host: String,
    path: String,
    path_type: &'static str,
    service: String,
}

impl RouteLabels {
    /// Returns the labels for each backend of a route, or once if it has none.
    pub fn for_route(route: &Route) -> impl Iterator<Item = Self> {
        let (path, path_type) = match (&route.path, &route.conditions.pattern) {
            (PathMatch::Pattern(pattern), _) | (_, Some(pattern)) => (pattern.as_str(), "RegularExpression"),
            (PathMatch::Exact(path), _) => (path.as_str(), "Exact"),
            (PathMatch::Prefix(path), _) if path.is_empty() => ("/", "Prefix"),
            (PathMatch::Prefix(path), _) => (path.as_str(), "Prefix"),
            (PathMatch::Default, _) => ("", "Default"),
            (PathMatch::Passthrough, _) => ("", "Passthrough"),
            (PathMatch::Reserved, _) => ("", "Reserved"),
        };
        let backends = &route.rule.backends;
        let services = backends.iter().map(|backend| backend.service.clone());
        services
            .chain(backends.is_empty().then(String::new))
            .map(move |service| Self {
                kind: route.kind,
                owner: route.owner.clone(),
                host: route.host.to_string(),
                path: path.to_owned(),
                path_type,
                service,
            })
    }

    fn into_prometheus(mut self) -> Labels {
        if self.path.len() > MAX_PATH_LABEL_BYTES {
            let hash = Sha256::digest(&self.path);
            let hash: String = hash[..8].iter().map(|byte| format!("{byte:02x}")).collect();
            let start = &self.path[..self.path.floor_char_boundary(MAX_PATH_LABEL_BYTES)];
            self.path = format!("{start}...{hash}");
        }
        let mut labels = vec![
            ("ingress", self.owner),
            ("host", self.host),
            ("path", self.path),
            ("path_type", self.path_type.to_owned()),
            ("service", self.service),
        ];
        labels.extend(self.kind.map(|kind| ("kind", kind.to_owned())));
        labels
    }
}

/// Returns the series of a scrape. The routes that exceed the share of their namespace are added up in one
/// series for it.
pub(crate) fn bounded_series(routes: Vec<(RouteLabels, Counters)>) -> Vec<(Labels, Counters)> {
    let mut series = Vec::new();
    let mut namespaces = BTreeMap::<String, (usize, Option<Counters>)>::new();
    for (labels, counters) in routes {
        let namespace = labels.owner.split('/').next().unwrap_or_default();
        let (spent, rest) = namespaces.entry(namespace.to_owned()).or_default();
        let labels = labels.into_prometheus();
        *spent += LABEL_COPIES * (COPY_BYTES + labels.iter().map(|(_, value)| value.len()).sum::<usize>());
        if *spent <= NAMESPACE_BYTES {
            series.push((labels, counters));
        } else {
            rest.get_or_insert_default().add_totals(&counters);
        }
    }
    for (namespace, (_, rest)) in namespaces {
        let labels = RouteLabels {
            owner: format!("{namespace}/"),
            path_type: "Other",
            ..RouteLabels::default()
        };
        series.extend(rest.map(|counters| (labels.into_prometheus(), counters)));
    }
    series
}

/// Returns the metrics of routes, each given as its labels and counters.
pub(crate) fn metrics(routes: &[(Labels, Counters)], unrouted: u64) -> Exposition {
    let by_route = |value: fn(&Counters) -> u64| {
        routes
            .iter()
            .map(move |(labels, counters)| (labels.clone(), value(counters)))
    };
    let by_code = routes.iter().flat_map(|(labels, counters)| {
        let codes = ["1xx", "2xx", "3xx", "4xx", "5xx", "cancelled"];
        let counts = counters.responses.into_iter().chain([counters.cancelled]);
        codes.into_iter().zip(counts).map(move |(code, count)| {
            let mut labels = labels.clone();
            labels.push(("code", code.to_owned()));
            (labels, count)
        })
    });
    let latencies = routes.iter().map(|(labels, counters)| latency(labels, counters));
    let mut metrics = Exposition::default();
    metrics.counters(
        "skiff_ingress_requests_total",
        "Requests by status class",
        by_code,
    );
    metrics.counters(
        "skiff_ingress_errors_total",
        "5xx and truncated responses",
        by_route(|counters| counters.errors),
    );
    metrics.counters(
        "skiff_ingress_retries_total",
        "Attempts after a request's first",
        by_route(|counters| counters.retries),
    );
    metrics.gauges(
        "skiff_ingress_requests_in_flight",
        "Open requests and tunnels",
        by_route(|counters| counters.in_flight),
    );
    metrics.histograms(
        "skiff_ingress_request_duration_seconds",
        "Time to the response headers",
        latencies,
    );
    metrics.counter(
        "skiff_ingress_unrouted_requests_total",
        "Requests that were invalid or matched no route",
        unrouted,
    );
    metrics
}

fn latency(labels: &Labels, counters: &Counters) -> HistogramSample {
    let bounds = BOUNDS
        .iter()
        .map(|micros| *micros as f64 / 1e6)
        .chain([f64::INFINITY]);
    let totals = counters.latency.iter().scan(0, |total, count| {
        *total += count;
        Some(*total)
    });
    HistogramSample {
        labels: labels.clone(),
        buckets: bounds.zip(totals).collect(),
        sum: counters.latency_sum.as_secs_f64(),
    }
}
