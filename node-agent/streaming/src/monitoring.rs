//! The read-only paths for monitoring, which the tunnel and the kubelet endpoint both serve.

use http::{Response, Uri};

use crate::{
    Node, NodeError,
    query::{self, Query},
    response::typed,
};

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A rendering of resource usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageFormat {
    /// `/stats/summary`.
    Summary,
    /// `/stats/summary?only_cpu_and_memory=true`.
    CpuAndMemory,
    /// `/metrics/resource`.
    Resource,
    /// `/metrics/cadvisor`.
    Cadvisor,
}

/// One of the paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// `/healthz`.
    Health,
    /// `/metrics`.
    Metrics,
    /// `/metrics/probes`.
    Probes,
    /// `/configz`.
    Configuration,
    /// Resource usage.
    Usage(UsageFormat),
}

impl Report {
    /// Returns the report that a URI names.
    pub fn from_uri(uri: &Uri) -> Option<Self> {
        let path = query::unescape(uri.path());
        let query = Query::parse(uri.query().unwrap_or_default());
        Some(match path.strip_suffix('/').unwrap_or(&path) {
            "/healthz" => Self::Health,
            "/metrics" => Self::Metrics,
            "/metrics/probes" => Self::Probes,
            "/configz" => Self::Configuration,
            "/metrics/resource" => Self::Usage(UsageFormat::Resource),
            "/metrics/cadvisor" => Self::Usage(UsageFormat::Cadvisor),
            "/stats/summary" if query.is_set("only_cpu_and_memory") => Self::Usage(UsageFormat::CpuAndMemory),
            "/stats/summary" => Self::Usage(UsageFormat::Summary),
            _ => return None,
        })
    }

    /// Produces the report.
    ///
    /// # Errors
    /// Those of [`Node::usage`].
    pub async fn answer(self, node: &dyn Node) -> Result<Response<String>, NodeError> {
        let (body, content_type) = match self {
            Self::Health => ("ok".into(), "text/plain"),
            Self::Metrics => (node.metrics().await, PROMETHEUS_TEXT),
            Self::Probes => (node.probe_metrics(), PROMETHEUS_TEXT),
            Self::Configuration => (node.configuration(), "application/json"),
            Self::Usage(format @ (UsageFormat::Resource | UsageFormat::Cadvisor)) => {
                (node.usage(format).await?, PROMETHEUS_TEXT)
            }
            Self::Usage(format) => (node.usage(format).await?, "application/json"),
        };
        Ok(typed(content_type, body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_monitoring_paths_are_reports() {
        let parse = |uri| Report::from_uri(&Uri::from_static(uri));
        let usage = |format| Some(Report::Usage(format));
        assert_eq!(parse("/stats/summary/"), usage(UsageFormat::Summary));
        assert_eq!(
            parse("/stats/summary?only_cpu_and_memory=false"),
            usage(UsageFormat::Summary)
        );
        assert_eq!(
            parse("/stats/summary?only_cpu_and_memory=true"),
            usage(UsageFormat::CpuAndMemory)
        );
        for other in [
            "/",
            "/pods",
            "/stats",
            "/metrics/../pods",
            "/exec/ns/p/c",
            "/containerLogs/ns/p/c",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
