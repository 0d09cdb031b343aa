//! Reads the metrics APIs for the autoscaler, from an extension API server or else from the built-in ones.

use std::time::Duration;

use http::Method;
use serde_json::Value;
use skiff_auth::User;

use super::{
    Extensions,
    client::{push_segment, read, timed_out},
};
use crate::{
    request::{
        RequestInfo,
        query::{Query, percent_encode},
    },
    status::Status,
};

/// The timeout of a query. Adapters query other systems, which may be slow, and kube-apiserver allows a
/// request this long.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Best first. The fields that the autoscaler reads are the same in all.
const VERSIONS: [&str; 3] = ["v1", "v1beta2", "v1beta1"];

impl Extensions {
    /// Gets a path below the best served version of a metrics API group, as `user`. Empty parameters are left
    /// out.
    ///
    /// # Errors
    /// 404 for an unknown metric or object; 503 if the group is not served, or its server is unavailable.
    pub async fn metrics(
        &self,
        user: &User,
        group: &str,
        segments: &[&str],
        parameters: &[(&str, &str)],
    ) -> Result<Value, Status> {
        let mut rest = String::new();
        for segment in segments {
            push_segment(&mut rest, segment)?;
        }
        let parameters = parameters.iter().filter(|(_, value)| !value.is_empty());
        let encoded = parameters.map(|(key, value)| format!("{key}={}", percent_encode(value)));
        let query = encoded.collect::<Vec<_>>().join("&");
        let mut failure = None;
        for version in VERSIONS {
            let path = format!("/apis/{group}/{version}{rest}");
            if self.usage.serves(group, version) {
                let query = Query::parse(&query);
                let info = RequestInfo::parse(&Method::GET, &path, &query);
                return self.usage.read(&info, &query).await;
            }
            let Some(service) = self.aggregator.find(&self.storage, group, version) else {
                continue;
            };
            if let Err(status) = service.require_available() {
                failure.get_or_insert(status);
                continue;
            }
            let path = format!("{path}?{query}");
            let path = path.trim_end_matches('?');
            // No circuit breaker: one slow query must not stop the other autoscalers of this API.
            let exchange = async { read(self.send(user, &service, Method::GET, path, None).await?).await };
            let answer = tokio::time::timeout(TIMEOUT, exchange).await;
            return answer.map_err(|_| timed_out(&service))?;
        }
        Err(failure.unwrap_or_else(|| {
            Status::unavailable(format!("{group} is not served: no APIService registers it"))
        }))
    }
}
