//! Leaves a Service to another controller, in a cluster whose pool is part of a larger network. Scripts
//! install MetalLB into kind clusters, and give their Services no class. No I/O.
//!
//! The condition [`FROM_POOL`] names the address that this controller has given. Any other address in the
//! status is another controller's, and so is the removal of this one.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Service;
use skiff_protocol::names::load_balancer::FROM_POOL;

use super::{Network, pool, status};

/// The reason of the condition [`FROM_POOL`] once another controller has written the status.
pub(super) const REASON: &str = "ManagedElsewhere";

/// Whether another controller has set or removed the address of a Service.
pub(super) fn is_managed_elsewhere(service: &Service, network: &Network) -> bool {
    let address = pool::address(service);
    if status::stored(service, FROM_POOL, "True").is_some() {
        return address.is_none_or(|address| !status::is_assigned(service, address));
    }
    // Release 0.5.0 showed the real addresses of the nodes.
    let is_of_node = |address: Ipv4Addr| network.nodes.contains(&address);
    status::stored(service, FROM_POOL, "False").is_some_and(|refused| refused.reason == REASON)
        || pool::ingress(service).is_some() && !address.is_some_and(is_of_node)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn any_change_of_the_address_by_another_controller_counts() {
        let network = Network {
            spare: [(Ipv4Addr::BROADCAST, Ipv4Addr::BROADCAST); 3],
            nodes: "10.243.0.0/24".parse().unwrap(),
        };
        let condition = |status: &str, reason: &str| {
            let message = status::assigned_message([127, 243, 1, 2].into());
            json!([{"type": FROM_POOL, "status": status, "reason": reason, "message": message,
                "lastTransitionTime": "2026-01-01T00:00:00Z"}])
        };
        let shows = |ip: &str| json!([{"ip": ip}]);
        for (conditions, ingress, expected) in [
            (Value::Null, Value::Null, false),
            (Value::Null, shows("10.243.0.101"), false),
            (Value::Null, shows("127.243.255.200"), true),
            (Value::Null, json!([{"hostname": "example.test"}]), true),
            (condition("True", "Allocated"), shows("127.243.1.2"), false),
            (condition("True", "Allocated"), shows("127.243.1.20"), true),
            (condition("True", "Allocated"), Value::Null, true),
            (condition("False", "PoolExhausted"), Value::Null, false),
            (condition("False", "AddressNotInPool"), shows("192.0.2.1"), true),
            (condition("False", REASON), Value::Null, true),
        ] {
            let service = json!({"status": {"conditions": conditions, "loadBalancer": {"ingress": ingress}}});
            let found = is_managed_elsewhere(&serde_json::from_value(service.clone()).unwrap(), &network);
            assert_eq!(found, expected, "{service}");
        }
    }
}
