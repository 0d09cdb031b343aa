//! The Node's conditions about the host's network. No I/O.

use skiff_pod_network::{DualRange, EgressMode, EgressObstacle, EgressStatus, HostRoutes};

use super::condition::ObservedCondition;

/// The condition that describes how pods reach external networks.
pub(super) const EGRESS: &str = "NodeEgress";
/// The condition that describes how pods reach other nodes.
pub(super) const TUNNEL: &str = "NodeTunnel";
/// True when the cluster's ranges hide a network of the host.
pub(super) const OVERLAP: &str = "NetworkOverlap";

/// `routes` is `None` if they could not be read.
pub(super) fn egress(status: &EgressStatus, routes: Option<&HostRoutes>) -> ObservedCondition {
    let mode = status.mode;
    if let (EgressMode::Masquerade, Some(obstacle)) = (mode, &status.obstacle) {
        let text =
            format!("pods use {mode}, but the host has {obstacle}; --egress sockets needs no forwarding");
        return match obstacle {
            EgressObstacle::ForwardingOff => ObservedCondition::new(EGRESS, false, "ForwardingOff", &text),
            _ => ObservedCondition::new(EGRESS, None, "ForwardingFiltered", &text),
        };
    }
    let mut text = if routes.is_none_or(|routes| routes.has_default) {
        format!("pods reach external networks by {mode}")
    } else {
        format!("the host has no default route; pods reach its own networks by {mode}")
    };
    if let Some(obstacle) = &status.obstacle {
        text.push_str(&format!(", because the agent found {obstacle}"));
    }
    ObservedCondition::new(EGRESS, true, "EgressWorks", &text)
}

pub(super) fn tunnel(tunnel: &Result<String, String>) -> ObservedCondition {
    match tunnel {
        Ok(text) => ObservedCondition::new(TUNNEL, true, "TunnelOpen", text),
        Err(text) => ObservedCondition::new(TUNNEL, false, "TunnelFailed", text),
    }
}

/// There is no condition while nothing overlaps.
pub(super) fn overlap(
    routes: &HostRoutes,
    pods: DualRange,
    services: DualRange,
) -> Option<ObservedCondition> {
    let text = routes.describe_overlap(pods, services)?;
    Some(ObservedCondition::new(
        OVERLAP,
        true,
        "RangesOverlapHostNetwork",
        &text,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn egress_is_true_only_where_nothing_may_block_it() {
        let report = |mode, obstacle| egress(&EgressStatus { mode, obstacle }, None);
        assert_eq!(report(EgressMode::Masquerade, None).is, Some(true));
        assert_eq!(
            report(EgressMode::Masquerade, Some(EgressObstacle::Legacy)).is,
            None
        );
        assert_eq!(
            report(EgressMode::Masquerade, Some(EgressObstacle::ForwardingOff)).is,
            Some(false)
        );
        let moved = report(EgressMode::Sockets, Some(EgressObstacle::Legacy));
        assert!(moved.is == Some(true) && moved.message.contains("iptables-legacy"));
    }

    #[test]
    fn a_host_without_a_default_route_does_not_claim_to_reach_the_world() {
        let status = EgressStatus {
            mode: EgressMode::Sockets,
            obstacle: None,
        };
        let offline = egress(&status, Some(&HostRoutes::default()));
        assert!(
            !offline.message.contains("external networks"),
            "{}",
            offline.message
        );
    }
}
