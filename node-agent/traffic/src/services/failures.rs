//! Turns the ports of a Service that this node could not open into Events. No I/O.

use std::{io, net::SocketAddr};

use k8s_openapi::api::core::v1::Service;
use skiff_netns_proxy::Reserved;

use crate::{
    events::{Finder, Problem},
    listen_cause,
};

/// Up to this many nodes, each has Events of its own. More would bury the Service's other Events, because
/// most failures happen on all nodes.
const MAX_REPORTING_NODES: usize = 8;

/// The source of the Events that nodes share.
pub(super) const SHARED: Finder = Finder::Shared("skiff-proxy");

/// A port that could not be opened.
#[derive(Clone, Debug)]
pub(crate) struct ListenFailure {
    /// The attempt and its cause, with the names and addresses that are particular to this node.
    pub message: String,
    /// The same in words that all nodes with this failure use.
    shared_message: String,
}

impl ListenFailure {
    /// Describes a failure. `attempt` is the start of the message.
    pub fn new(attempt: &str, address: SocketAddr, error: &io::Error) -> Self {
        let port = address.port();
        let cause = listen_cause(error, port);
        let shared_cause = match error.kind() {
            // The owner of a port may be a different pod on each node.
            io::ErrorKind::AddrInUse => "it is in use, or reserved for another owner",
            _ => cause.as_str(),
        };
        Self {
            message: format!("{attempt}: {cause}"),
            shared_message: format!(
                "some nodes cannot listen on port {port}, as their agents' logs show: {shared_cause}"
            ),
        }
    }

    /// Describes the claims that a Service's namespace has no room for.
    pub fn from_excess(refusal: &Reserved) -> Self {
        let message = format!("listen on some ports of the Service: {refusal}");
        Self {
            shared_message: message.clone(),
            message,
        }
    }
}

/// Returns the faults to report for a Service in a cluster of `nodes` nodes, and their finder.
pub(super) fn problems(
    service: &Service,
    failures: &[ListenFailure],
    nodes: usize,
) -> (Finder, Vec<Problem>) {
    let is_shared = nodes > MAX_REPORTING_NODES;
    let problem = |failure: &ListenFailure| {
        let message = if is_shared {
            &failure.shared_message
        } else {
            &failure.message
        };
        Problem::for_object(service, "FailedToListen", message.clone())
    };
    let finder = if is_shared { SHARED } else { Finder::Node };
    (finder, failures.iter().map(problem).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_nodes_of_a_large_cluster_share_one_event_for_a_failure() {
        let events = |nodes: u8, error: fn(u8) -> io::Error| {
            let mut messages = BTreeSet::new();
            for node in 0..nodes {
                let address = SocketAddr::from(([192, 0, 2, node], 80));
                let failure = ListenFailure::new(&format!("listen on {address}"), address, &error(node));
                let (finder, found) = problems(&Service::default(), &[failure], nodes.into());
                assert_eq!(finder == SHARED, nodes > 8);
                messages.extend(found.into_iter().map(|problem| problem.message));
            }
            messages
        };
        let denied = |_| io::Error::from_raw_os_error(libc::EACCES);
        let reserved = |node| {
            io::Error::from(Reserved {
                owner: format!("the pod {node}"),
            })
        };
        assert_eq!(events(200, reserved).len(), 1);
        for (nodes, count) in [(3, 3), (200, 1)] {
            let messages = events(nodes, denied);
            assert_eq!(messages.len(), count);
            assert!(
                messages
                    .iter()
                    .all(|message| message.contains("ip_unprivileged_port_start=80"))
            );
        }
    }
}
