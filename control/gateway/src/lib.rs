//! Resolves the objects of the Gateway API into the configuration of nodes, and into statuses. No I/O.
//!
//! The main path is [`Resolver::resolve`] in `resolver.rs`. The crate's terms:
//! - An *item* is one keyed entry of the nodes' configuration: a listener, a route, a certificate or a set of
//!   CAs.
//! - A *fault* is the reason and message of a condition that reports a problem.
//! - A *claim* is a listener's request for a host name on a port, and a *reservation* is a claim that has
//!   been granted.
//! - A *binding* is a resolved route.
//! - A *stall* says what a Gateway or a route waits for.
//!
//! ```text
//! JSON ─► objects ─► gateways, policies (certificates) ─► routes ─► Resolution ─┬─► feed ───► nodes
//!                                                                               └─► status ─► the leader's writes
//! ```
//!
//! Every server runs a resolver, and nodes watch none of the Gateway API's kinds. So statuses and traffic
//! follow from the same decision, status writes never reach nodes, limits apply before a node holds anything,
//! and a node gets only the keys that served Gateways use.
//!
//! | change | work |
//! | --- | --- |
//! | a route | it is resolved and sent |
//! | a Service's ports, a namespace's labels | the routes that depend on it are resolved |
//! | a listener, grant or policy | all routes are resolved, and those that differ are sent |
//! | endpoints | none, because nodes follow them |

mod certificates;
mod feed;
mod gateways;
#[cfg(test)]
mod growth;
#[cfg(test)]
mod histories;
mod hostname;
mod kind;
mod listeners;
mod objects;
mod policies;
mod ports;
mod reservations;
mod resolver;
mod routes;
mod spec;
mod stalls;
mod status;
#[cfg(test)]
mod tests;

pub use self::{
    feed::feed,
    gateways::Gateway,
    hostname::covers,
    kind::Kind,
    objects::Meta,
    resolver::{Resolution, Resolutions, Resolver},
    stalls::{Awaited, Stall},
    status::{Fault, NodeState, Update},
};

/// The API group.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// The `controllerName` of the GatewayClasses that skiff serves.
pub const CONTROLLER: &str = skiff_protocol::gateway::CONTROLLER;
/// The GatewayClass that skiff creates.
pub const BUILT_IN_CLASS: &str = "skiff";
