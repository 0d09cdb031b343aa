//! Route counters as a JSON-ready report and as Prometheus text.

use std::fmt;

use serde::Serialize;

use crate::{
    PathMatch, Route,
    stats::{BOUNDS, Counters},
};

/// The traffic of one route since it was added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RouteReport {
    /// The route's owner, `namespace/name`.
    pub ingress: String,
    /// The host condition; empty for any host.
    pub host: String,
    /// The path condition; empty for a default backend.
    pub path: String,
    /// `Exact`, `Prefix` or `Default`.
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
}

impl RouteReport {
    pub(crate) fn new(route: &Route, counters: &Counters) -> Self {
        let (path, path_type) = path_labels(route);
        Self {
            ingress: route.owner.clone(),
            host: route.host.to_string(),
            path: path.to_owned(),
            path_type,
            service: route.service.clone(),
            requests: counters.requests(),
            errors: counters.errors,
            in_flight: counters.in_flight,
            latency_p50: counters.percentile(50),
            latency_p99: counters.percentile(99),
        }
    }
}

fn path_labels(route: &Route) -> (&str, &'static str) {
    match &route.path {
        PathMatch::Exact(path) => (path, "Exact"),
        PathMatch::Prefix(path) if path.is_empty() => ("/", "Prefix"),
        PathMatch::Prefix(path) => (path, "Prefix"),
        PathMatch::Default => ("", "Default"),
    }
}

/// Formats a route's Prometheus labels.
pub(crate) fn labels(route: &Route) -> String {
    let (path, path_type) = path_labels(route);
    let pairs = [
        ("ingress", route.owner.as_str()),
        ("host", &route.host.to_string()),
        ("path", path),
        ("path_type", path_type),
        ("service", &route.service),
    ]
    .map(|(name, value)| {
        let escaped = value
            .replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('\n', r"\n");
        format!("{name}=\"{escaped}\"")
    });
    pairs.join(",")
}

/// The Prometheus text of routes, each given as its labels and counters.
pub(crate) struct Exposition {
    pub routes: Vec<(String, Counters)>,
    pub unrouted: u64,
}

impl Exposition {
    fn write_simple(
        &self,
        f: &mut fmt::Formatter<'_>,
        [name, kind, help]: [&str; 3],
        value: fn(&Counters) -> u64,
    ) -> fmt::Result {
        write_header(f, name, kind, help)?;
        for (labels, counters) in &self.routes {
            writeln!(f, "{name}{{{labels}}} {}", value(counters))?;
        }
        Ok(())
    }

    fn write_requests(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = "skiff_ingress_requests_total";
        write_header(f, name, "counter", "Requests by status class")?;
        for (labels, counters) in &self.routes {
            let codes = ["1xx", "2xx", "3xx", "4xx", "5xx", "cancelled"];
            for (code, count) in codes
                .iter()
                .zip(counters.responses.iter().chain([&counters.cancelled]))
            {
                writeln!(f, "{name}{{{labels},code=\"{code}\"}} {count}")?;
            }
        }
        Ok(())
    }

    fn write_latency(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = "skiff_ingress_request_duration_seconds";
        write_header(f, name, "histogram", "Time to the response headers")?;
        for (labels, counters) in &self.routes {
            let mut total = 0;
            for (bucket, count) in counters.latency.iter().enumerate() {
                total += count;
                write!(f, "{name}_bucket{{{labels},le=\"")?;
                match BOUNDS.get(bucket) {
                    Some(micros) => write!(f, "{}", *micros as f64 / 1e6)?,
                    None => f.write_str("+Inf")?,
                }
                writeln!(f, "\"}} {total}")?;
            }
            writeln!(f, "{name}_sum{{{labels}}} {}", counters.latency_sum.as_secs_f64())?;
            writeln!(f, "{name}_count{{{labels}}} {total}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Exposition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_requests(f)?;
        let errors = [
            "skiff_ingress_errors_total",
            "counter",
            "5xx and truncated responses",
        ];
        self.write_simple(f, errors, |counters| counters.errors)?;
        let retries = [
            "skiff_ingress_retries_total",
            "counter",
            "Attempts after a request's first",
        ];
        self.write_simple(f, retries, |counters| counters.retries)?;
        let in_flight = [
            "skiff_ingress_requests_in_flight",
            "gauge",
            "Open requests and tunnels",
        ];
        self.write_simple(f, in_flight, |counters| counters.in_flight)?;
        self.write_latency(f)?;
        let name = "skiff_ingress_unrouted_requests_total";
        write_header(
            f,
            name,
            "counter",
            "Requests that were invalid or matched no route",
        )?;
        writeln!(f, "{name} {}", self.unrouted)
    }
}

fn write_header(f: &mut fmt::Formatter<'_>, name: &str, kind: &str, help: &str) -> fmt::Result {
    writeln!(f, "# HELP {name} {help}.\n# TYPE {name} {kind}")
}
