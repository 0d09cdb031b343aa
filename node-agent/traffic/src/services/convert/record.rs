//! Converts a Service to its DNS record.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use skiff_netns_proxy::dns::{self, NamedPort, ServiceRecord};
use skiff_objects::ServiceFacts as _;

use super::spec::protocol;

/// Returns the DNS record of a Service.
pub(crate) fn record(service: &Service, slices: &[&EndpointSlice]) -> ServiceRecord {
    let Some(spec) = &service.spec else {
        return ServiceRecord::default();
    };
    if service.is_external_name() {
        return ServiceRecord {
            external_name: spec.external_name.clone(),
            ..ServiceRecord::default()
        };
    }
    let addresses = service.cluster_ips();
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
        let mut positions: HashMap<(IpAddr, Option<&str>), usize> = HashMap::new();
        for slice in slices {
            let of_slice = slice.ports.iter().flatten();
            let of_slice: Arc<[NamedPort]> = of_slice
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
                let host = endpoint.hostname.as_deref().filter(|name| !name.is_empty());
                for address in endpoint.addresses.iter().filter_map(|text| text.parse().ok()) {
                    let position = *positions.entry((address, host)).or_insert_with(|| {
                        endpoints.push(dns::Endpoint {
                            host: host.map(str::to_owned),
                            address,
                            ports: Vec::new(),
                        });
                        endpoints.len() - 1
                    });
                    // An endpoint may be in two slices, each with some of its ports.
                    let lists = &mut endpoints[position].ports;
                    if lists.last().is_none_or(|last| !Arc::ptr_eq(last, &of_slice)) {
                        lists.push(Arc::clone(&of_slice));
                    }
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
