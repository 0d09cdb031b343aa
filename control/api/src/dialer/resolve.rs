//! Resolves a Service's port to one of its ready endpoints.

use std::fmt;

use rand::seq::IndexedRandom as _;
use serde_json::Value;
use skiff_objects::{PodFacts as _, ServiceFacts as _};
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;
use skiff_resources::value::{list, text};

use super::Remote;
use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// The far end of one connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Backend {
    /// A port at a pod's IP address, reached through its node, which knows that address.
    Pod {
        namespace: String,
        name: String,
        node: String,
        port: u16,
        address: PodAddress,
    },
    /// A name or address that this host can reach.
    Host { host: String, port: u16 },
}

/// The address to use of a pod that has two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PodAddress {
    Primary,
    Ipv6,
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pod { name, port, .. } => write!(f, "pod \"{name}\" port {port}"),
            Self::Host { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

impl Backend {
    /// The name of the pod or host, and the port.
    pub(crate) fn address(&self) -> (&str, u16) {
        let (Self::Pod { name, port, .. } | Self::Host { host: name, port }) = self;
        (name, *port)
    }

    /// A port of a pod.
    ///
    /// # Errors
    /// 400 if the pod has no address yet.
    pub(crate) fn for_pod(pod: &Value, port: u16, address: PodAddress) -> Result<Self, Status> {
        let name = text(pod, "metadata.name");
        let node = pod.node_name();
        if node.is_empty() || text(pod, "status.podIP").is_empty() {
            return Err(Status::bad_request(format!(
                "pod {name} does not have an address yet"
            )));
        }
        Ok(Self::Pod {
            namespace: text(pod, "metadata.namespace").to_owned(),
            name: name.to_owned(),
            node: node.to_owned(),
            port,
            address,
        })
    }
}

/// A backend of a server that an administrator has configured, which may be outside the cluster.
pub(crate) fn remote(storage: &Storage, remote: &Remote) -> Result<Backend, Status> {
    let host = |host: &str| Backend::Host {
        host: host.to_owned(),
        port: remote.port,
    };
    let Some((namespace, name)) = &remote.service else {
        return Ok(host(&remote.host));
    };
    let service = storage.try_peek("", "services", namespace, name)?;
    let service = service.ok_or_else(|| Status::unavailable(format!("service \"{name}\" not found")))?;
    if service.is_external_name() {
        return Ok(host(text(&service, "spec.externalName")));
    }
    let port = remote.port.to_string();
    endpoint(
        storage,
        &service,
        port_name(&service, &port)?,
        Reach::PodsAndHosts,
    )
}

/// The endpoints of a Service that may be dialed.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Reach {
    Pods,
    PodsAndHosts,
}

/// The name of a Service's port that is given by number or name, or not at all.
pub(crate) fn port_name<'a>(service: &'a Value, asked: &'a str) -> Result<&'a str, Status> {
    match (asked.parse::<u64>(), list(service, "spec.ports")) {
        (Ok(number), ports) => {
            let found = ports
                .iter()
                .find(|port| port["port"] == number && port["protocol"] == "TCP");
            let name = text(service, "metadata.name");
            let missing =
                || Status::unavailable(format!("no service port {number} found for service \"{name}\""));
            Ok(text(found.ok_or_else(missing)?, "name"))
        }
        (_, [only]) if asked.is_empty() => Ok(text(only, "name")),
        _ => Ok(asked),
    }
}

/// A random ready endpoint of a Service. Addresses that are not pods count only with [`Reach::PodsAndHosts`]:
/// anyone who can write Endpoints could otherwise reach this server's network.
pub(crate) fn endpoint(
    storage: &Storage,
    service: &Value,
    port_name: &str,
    reach: Reach,
) -> Result<Backend, Status> {
    let namespace = meta::namespace(service);
    let name = meta::name(service);
    // An unreadable slice or pod is no backend, and the others still serve.
    let slices = storage.all(storage.built_in("discovery.k8s.io", "endpointslices")?, namespace)?;
    let slices = slices
        .iter()
        .filter(|slice| slice["metadata"]["labels"][SERVICE_NAME] == *name);
    let is_ipv6 = service["spec"]["ipFamilies"][0] == "IPv6";
    let address = if is_ipv6 {
        PodAddress::Ipv6
    } else {
        PodAddress::Primary
    };
    let backend = |(endpoint, port): (&Value, u16)| match text(endpoint, "targetRef.kind") {
        "Pod" => Backend::for_pod(
            &*storage.peek("", "pods", namespace, text(endpoint, "targetRef.name"))?,
            port,
            address,
        )
        .ok(),
        _ if reach == Reach::PodsAndHosts => Some(Backend::Host {
            host: endpoint["addresses"][0].as_str()?.to_owned(),
            port,
        }),
        _ => None,
    };
    let backends: Vec<Backend> = slices
        .flat_map(|slice| ready(slice, port_name))
        .filter_map(backend)
        .collect();
    let chosen = backends.choose(&mut rand::rng()).cloned();
    let hint = match crate::storage::sleep::condition(service) {
        Some(condition) if condition["status"] == "True" => ": it is asleep; remove skiff.dev/sleep-after",
        _ => "",
    };
    chosen.ok_or_else(|| Status::unavailable(format!("no endpoints available for service \"{name}\"{hint}")))
}

/// The ready endpoints of an EndpointSlice, each with the number of its port of this name.
fn ready<'a>(slice: &'a Value, port_name: &str) -> impl Iterator<Item = (&'a Value, u16)> + use<'a> {
    let port = list(slice, "ports")
        .iter()
        .find(|port| text(port, "name") == port_name);
    let port = port.and_then(|port| u16::try_from(port["port"].as_u64()?).ok());
    let endpoints = list(slice, "endpoints")
        .iter()
        .filter(|endpoint| endpoint["conditions"]["ready"] != false);
    endpoints.filter_map(move |endpoint| Some((endpoint, port?)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ready_endpoints_with_the_port_are_candidates() {
        let slice = json!({"ports": [{"name": "web", "port": 8080}], "endpoints": [
            {"addresses": ["a"], "conditions": {"ready": true}}, {"addresses": ["b"], "conditions": {"ready": false}}, {"addresses": ["c"]}]});
        let found: Vec<_> = ready(&slice, "web")
            .map(|(endpoint, port)| (endpoint["addresses"][0].as_str().unwrap(), port))
            .collect();
        assert_eq!(found, [("a", 8080), ("c", 8080)]);
        assert_eq!(ready(&slice, "other").count(), 0);
    }
}
