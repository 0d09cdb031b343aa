//! Service links: the variables that tell a container where services are.
//! Source: Kubernetes, "Service", environment variables.

use std::ops::Range;

use k8s_openapi::api::core::v1::Service;
use skiff_objects::ServiceFacts as _;
use skiff_pod_spec::expand::{MAX_BYTES, link_bytes};

/// The variables that Services give to a container. A name may repeat, as for the Services `a` and
/// `a-service`, and then its last value counts.
///
/// Each Service has at least seven, so they share one buffer.
#[derive(Debug, Default)]
pub struct ServiceLinks {
    text: String,
    /// The positions of each name and value in the text.
    variables: Vec<(Range<usize>, Range<usize>)>,
    /// The sum of their [`link_bytes`].
    bytes: usize,
}

impl ServiceLinks {
    /// Returns the links of these Services, or of as many as exceed the size limit of an environment.
    pub fn new<'a>(services: impl IntoIterator<Item = &'a Service>) -> Self {
        let mut links = Self::default();
        for service in services {
            // No container starts with more, so the rest would only take memory.
            if links.bytes > MAX_BYTES {
                break;
            }
            links.add(service);
        }
        links
    }

    /// Returns the names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let variables = self.variables.iter().cloned();
        variables.map(|(name, value)| (&self.text[name], &self.text[value]))
    }

    fn add(&mut self, service: &Service) {
        let Some(spec) = &service.spec else { return };
        let ip = service.cluster_ip();
        let ports = spec.ports.as_deref().unwrap_or_default();
        if ports.is_empty() || ip.is_empty() || service.is_headless() {
            return;
        }
        let name = &upper(service.metadata.name.as_deref().unwrap_or_default());
        let (open, close) = if ip.contains(':') { ("[", "]") } else { ("", "") };
        self.push(name, "_SERVICE_HOST", ip);
        for (index, port) in ports.iter().enumerate() {
            let number = &port.port.to_string();
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            let scheme = &protocol.to_ascii_lowercase();
            let url = &[scheme, "://", open, ip, close, ":", number].concat();
            if index == 0 {
                self.push(name, "_SERVICE_PORT", number);
                self.push(name, "_PORT", url);
            }
            if let Some(port_name) = port.name.as_deref().filter(|name| !name.is_empty()) {
                self.push(name, &format!("_SERVICE_PORT_{}", upper(port_name)), number);
            }
            let prefix = &[name, "_PORT_", number, "_", protocol].concat();
            self.push(prefix, "", url);
            self.push(prefix, "_PROTO", scheme);
            self.push(prefix, "_PORT", number);
            self.push(prefix, "_ADDR", ip);
        }
    }

    fn push(&mut self, prefix: &str, suffix: &str, value: &str) {
        let start = self.text.len();
        self.text.push_str(prefix);
        self.text.push_str(suffix);
        let middle = self.text.len();
        self.bytes += link_bytes(&self.text[start..], value);
        self.text.push_str(value);
        self.variables.push((start..middle, middle..self.text.len()));
    }
}

fn upper(name: &str) -> String {
    name.to_ascii_uppercase().replace('-', "_")
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use kube::ResourceExt as _;
    use serde_json::json;

    use super::{super::Table, *};

    fn service(namespace: &str, name: &str, ip: &str) -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": name, "namespace": namespace},
            "spec": {"clusterIP": ip, "ports": [{"port": 6379, "name": "db", "protocol": "TCP"}]}
        }))
        .expect("service")
    }

    /// Returns the links of a pod in the namespace `n`.
    fn variables(services: &[Service], are_enabled: bool) -> BTreeMap<String, String> {
        let table = Table::default();
        for service in services {
            let key = format!("{}/{}", service.namespace().unwrap(), service.name_any());
            table.services.write().insert(key, Arc::new(service.clone()));
        }
        let pod = json!({"metadata": {"namespace": "n"}, "spec": {"containers": [], "enableServiceLinks": are_enabled}});
        let links = table.links(&serde_json::from_value(pod).unwrap(), None);
        links
            .iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    #[test]
    fn the_links_end_soon_after_the_limit_of_an_environment() {
        let services = Vec::from_iter((0..30_000).map(|n| service("n", &format!("s{n}"), "10.96.0.9")));
        let links = ServiceLinks::new(&services);
        let bytes: usize = links.iter().map(|(name, value)| link_bytes(name, value)).sum();
        assert!((MAX_BYTES + 1..MAX_BYTES + 1000).contains(&bytes), "{bytes}");
    }

    #[test]
    fn links_have_the_documented_names() {
        let services = [
            service("n", "redis-primary", "10.0.0.11"),
            service("n", "headless", "None"),
            service("m", "x", "10.0.0.9"),
        ];
        let variables = variables(&services, true);
        assert_eq!(variables["REDIS_PRIMARY_SERVICE_HOST"], "10.0.0.11");
        assert_eq!(variables["REDIS_PRIMARY_SERVICE_PORT"], "6379");
        assert_eq!(variables["REDIS_PRIMARY_SERVICE_PORT_DB"], "6379");
        assert_eq!(variables["REDIS_PRIMARY_PORT"], "tcp://10.0.0.11:6379");
        assert_eq!(variables["REDIS_PRIMARY_PORT_6379_TCP"], "tcp://10.0.0.11:6379");
        assert_eq!(variables["REDIS_PRIMARY_PORT_6379_TCP_ADDR"], "10.0.0.11");
        assert_eq!(variables["REDIS_PRIMARY_PORT_6379_TCP_PROTO"], "tcp");
        assert_eq!(variables.len(), 8);
    }

    #[test]
    fn the_api_server_is_linked_always() {
        let services = [
            service("default", "kubernetes", "10.0.0.1"),
            service("n", "a", "10.0.0.2"),
        ];
        let variables = variables(&services, false);
        assert_eq!(variables["KUBERNETES_SERVICE_HOST"], "10.0.0.1");
        assert!(!variables.contains_key("A_SERVICE_HOST"));
    }
}
