//! Labels that keep the nodes' proxies from a Service or an EndpointSlice.

use std::collections::BTreeMap;

/// Label of the EndpointSlices of a headless Service.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// Label of a Service, and so of its EndpointSlices: the name of the proxy that serves it.
pub const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";

/// Whether kube-proxy leaves an object with these labels alone. Their values do not matter.
pub fn is_unproxied(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(PROXY_NAME) || labels.contains_key(HEADLESS)
}
