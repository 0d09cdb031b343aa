//! Converts a Service to its DNS record.

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use skiff_netns_proxy::dns::{self, NamedPort, ServiceRecord};

use super::spec::{cluster_ips, protocol};

/// Returns the DNS record of a Service.
pub(crate) fn record(service: &Service, slices: &[&EndpointSlice]) -> ServiceRecord {
    let spec = service.spec.clone().unwrap_or_default();
    if spec.type_.as_deref() == Some("ExternalName") {
        return ServiceRecord {
            external_name: spec.external_name,
            ..ServiceRecord::default()
        };
    }
    let addresses = cluster_ips(service);
    let headless = addresses.is_empty();
    let unready = spec.publish_not_ready_addresses.unwrap_or(false);
    let named = |name: &Option<String>, kind: &Option<String>, port: i32| -> Option<NamedPort> {
        let number = u16::try_from(port).ok()?;
        Some((
            name.clone().unwrap_or_default(),
            protocol(kind.as_deref())?,
            number,
        ))
    };
    let mut endpoints: Vec<dns::Endpoint> = Vec::new();
    let mut ports = Vec::new();
    if headless {
        for slice in slices {
            let of_slice = slice.ports.iter().flatten();
            let of_slice: Vec<NamedPort> = of_slice
                .filter_map(|port| named(&port.name, &port.protocol, port.port?))
                .collect();
            for endpoint in slice.endpoints.iter().flatten() {
                let ready = endpoint
                    .conditions
                    .as_ref()
                    .and_then(|conditions| conditions.ready)
                    .unwrap_or(true);
                if !ready && !unready {
                    continue;
                }
                let host = endpoint.hostname.clone().filter(|name| !name.is_empty());
                for address in endpoint.addresses.iter().filter_map(|text| text.parse().ok()) {
                    let is_same = |known: &&mut dns::Endpoint| known.address == address && known.host == host;
                    // An endpoint may be in two slices, each with some of its ports.
                    if let Some(known) = endpoints.iter_mut().find(is_same) {
                        let new = of_slice.iter().filter(|port| !known.ports.contains(port));
                        let new: Vec<_> = new.cloned().collect();
                        known.ports.extend(new);
                        continue;
                    }
                    endpoints.push(dns::Endpoint {
                        host: host.clone(),
                        address,
                        ports: of_slice.clone(),
                    });
                }
            }
        }
    } else {
        ports = spec
            .ports
            .iter()
            .flatten()
            .filter_map(|port| named(&port.name, &port.protocol, port.port))
            .collect();
    }
    ServiceRecord {
        addresses,
        external_name: None,
        endpoints,
        ports,
        fetch: None,
    }
}
