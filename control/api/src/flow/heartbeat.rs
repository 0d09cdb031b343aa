//! Gives each node its own seats for its heartbeat. Unlike kubelets, agents list all Nodes, and the default
//! FlowSchemas would queue heartbeats behind those lists.

use std::{collections::HashSet, sync::Arc};

use parking_lot::Mutex;

use crate::request::Call;

/// A seat of the node with this name.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Seat {
    Lease(String),
    /// The seat for reading the Node, which an agent does before its first renewal and after a failed one.
    Node(String),
}

impl Call {
    /// Whether a node reads or renews its own lease.
    pub(crate) fn is_for_own_lease(&self) -> bool {
        let info = &self.info;
        self.user.node().is_some_and(|node| *node == *info.name)
            && matches!(info.verb, "get" | "patch" | "update")
            && &*info.namespace == "kube-node-lease"
            && (self.row.as_ref()).is_some_and(|resource| resource.is("coordination.k8s.io", "leases"))
    }
}

/// The occupied seats.
#[derive(Clone, Default)]
pub(super) struct Seats(Arc<Mutex<HashSet<Seat>>>);

impl Seats {
    /// Occupies the seat for this request, if there is one and it is free.
    pub fn enter(&self, call: &Call) -> Option<Seat> {
        let info = &call.info;
        let resource = call.row.as_ref()?;
        let node = call.user.node().filter(|node| **node == *info.name)?;
        let seat = match info.verb {
            _ if call.is_for_own_lease() => Seat::Lease(node.to_owned()),
            "get" if resource.is("", "nodes") => Seat::Node(node.to_owned()),
            _ => return None,
        };
        let was_free = self.0.lock().insert(seat.clone());
        was_free.then_some(seat)
    }

    pub fn leave(&self, seat: &Seat) {
        self.0.lock().remove(seat);
    }
}
