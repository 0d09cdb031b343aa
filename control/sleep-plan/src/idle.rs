//! Decides from the nodes' reports whether a Service is idle.

use std::{collections::BTreeMap, time::Duration};

use skiff_protocol::sleep::Activity;

/// Service UIDs, each with the withdrawal that a node should apply before it counts.
pub type Questions = BTreeMap<String, Option<String>>;
/// One node's reports, by Service UID.
pub type Reports = BTreeMap<String, Activity>;

/// The use of a Service on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Idleness<N> {
    /// No node has used the Service for the idle time.
    Idle,
    /// The Service cannot be idle before this much more time has passed.
    Busy(Duration),
    /// This node gave no report, or has not applied the withdrawal.
    Unknown(N),
}

/// Combines the reports of all nodes. With a `withdrawal`, [`Idleness::Idle`] means that no connection can
/// reach a pod any more.
pub fn idleness<'a, N>(
    reports: impl IntoIterator<Item = (N, Option<&'a Activity>)>,
    sleep_after: Duration,
    withdrawal: Option<&str>,
) -> Idleness<N> {
    let mut left = Duration::ZERO;
    let mut unknown = None;
    for (node, report) in reports {
        if let Some(report) = report {
            let idle = Duration::from_millis(report.idle_millis.unwrap_or(0));
            left = left.max(sleep_after.saturating_sub(idle));
        }
        if report.is_none_or(|report| withdrawal.is_some() && report.withdrawal.as_deref() != withdrawal) {
            unknown.get_or_insert(node);
        }
    }
    match unknown {
        _ if !left.is_zero() => Idleness::Busy(left),
        Some(node) => Idleness::Unknown(node),
        None => Idleness::Idle,
    }
}
