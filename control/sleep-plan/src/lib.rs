//! The decisions of scale to zero, which the leader's controller and every API server share. No I/O and no
//! clock.
//!
//! `idle` decides when a Service may sleep, `machine` has all other transitions, and `record` the stored
//! data. The crate's terms:
//! - A *withdrawal* keeps a Service's pods out of its EndpointSlices while they are being put to sleep.
//! - A *demand* is a node's request to wake a Service for a connection that it holds.

mod idle;
mod machine;
mod record;
#[cfg(test)]
mod simulation;

use serde_json::Value;

pub use idle::{Idleness, Questions, Reports, idleness};
pub use machine::{Facts, Step, on_demand, step};
pub use record::{PodSample, RECORD, Record, ServiceChange, Transition, Workload, WorkloadRef};

/// Returns why a Service with this `spec` never sleeps.
pub fn unsupported(spec: &Value) -> Option<&'static str> {
    let mut ports = spec["ports"].as_array().into_iter().flatten();
    if spec["type"] == "ExternalName" {
        Some("an ExternalName Service has no pods")
    } else if spec["clusterIP"] == "None" {
        Some("clients of a headless Service connect to its pods directly")
    } else if spec["selector"]
        .as_object()
        .is_none_or(|selector| selector.is_empty())
    {
        Some("a Service without a selector has no workload")
    } else if ports.any(|port| {
        port["protocol"]
            .as_str()
            .is_some_and(|protocol| protocol != "TCP")
    }) {
        Some("UDP and SCTP traffic cannot wait for a pod")
    } else if spec["internalTrafficPolicy"] == "Local" {
        Some("with internalTrafficPolicy Local, a pod may wake on a node that its client cannot use")
    } else {
        None
    }
}
