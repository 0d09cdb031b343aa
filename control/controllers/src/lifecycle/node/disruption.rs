//! Limits the rate at which unhealthy nodes get their NoExecute taint. No I/O.
//!
//! When many nodes fail at once, the network or the control plane is the likelier cause, and evicting would
//! overload the rest. Source of the rules and numbers: Kubernetes, "Nodes", rate limits on eviction.
//!
//! | zone | time between two nodes |
//! | --- | --- |
//! | mostly healthy, or all unhealthy while another zone is not | [`NORMAL`] |
//! | 55% and at least three nodes unhealthy | [`SLOW`] if it is large, else none is tainted |
//! | no healthy node in any zone | none is tainted, and the taints are removed |

use std::{collections::HashMap, time::Duration};

use k8s_openapi::api::core::v1::Node;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::machinery::Object as _;

const NORMAL: Duration = Duration::from_secs(10);
const SLOW: Duration = Duration::from_secs(100);
const UNHEALTHY_PERCENT: usize = 55;
/// A zone with more nodes is large.
const LARGE: usize = 50;
/// Counting reads all nodes, so a count is used for this long.
const RECOUNT: Duration = Duration::from_secs(1);

/// Nodes with this label are not counted.
const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";

/// Region and zone; empty without the labels.
type ZoneName = [String; 2];

#[derive(Clone, Copy, Default)]
struct Count {
    all: usize,
    unhealthy: usize,
}

impl Count {
    /// `None`: no node is tainted.
    fn interval(self) -> Option<Duration> {
        let Self { all, unhealthy } = self;
        if unhealthy == all || unhealthy < 3 || unhealthy * 100 < all * UNHEALTHY_PERCENT {
            Some(NORMAL)
        } else {
            (all > LARGE).then_some(SLOW)
        }
    }
}

/// Whether an unhealthy node may have a NoExecute taint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaintDecision {
    Taint,
    /// Not now; ask again after this time.
    Wait(Duration),
}

pub struct Limiter {
    /// How long nodes have to report again after all were unhealthy.
    grace: Duration,
    counts: HashMap<ZoneName, Count>,
    counted_at: Option<Instant>,
    tainted_at: HashMap<ZoneName, Instant>,
    is_all_unhealthy: bool,
    /// When that last ended.
    recovered_at: Option<Instant>,
}

impl Limiter {
    pub fn new(grace: Duration) -> Self {
        Self {
            grace,
            counts: HashMap::new(),
            counted_at: None,
            tainted_at: HashMap::new(),
            is_all_unhealthy: false,
            recovered_at: None,
        }
    }

    pub fn needs_count(&self, now: Instant) -> bool {
        self.counted_at.is_none_or(|at| now - at >= RECOUNT)
    }

    /// Takes all nodes, each with whether it is healthy.
    pub fn count<'a>(&mut self, nodes: impl Iterator<Item = (&'a Node, bool)>, now: Instant) {
        let mut counts: HashMap<ZoneName, Count> = HashMap::new();
        for (node, is_healthy) in nodes.filter(|(node, _)| !node.labels().contains_key(EXCLUDED)) {
            let count = counts.entry(zone(node)).or_default();
            count.all += 1;
            count.unhealthy += usize::from(!is_healthy);
        }
        for (zone, count) in &counts {
            let before = self.counts.get(zone).copied().unwrap_or_default();
            let zone = &zone[1];
            let nodes = count.all;
            let unhealthy = count.unhealthy;
            match count.interval() {
                same if same == before.interval() => {}
                None => warn!(
                    zone,
                    nodes, unhealthy, "most nodes are unhealthy; evictions are paused"
                ),
                Some(SLOW) => warn!(
                    zone,
                    nodes, unhealthy, "most nodes are unhealthy; evictions are slowed"
                ),
                Some(_) => info!(zone, nodes, unhealthy, "evictions run at the normal rate"),
            }
        }
        let is_all_unhealthy =
            !counts.is_empty() && counts.values().all(|count| count.unhealthy == count.all);
        if self.is_all_unhealthy && !is_all_unhealthy {
            // Counting stops when all nodes are healthy, so the recovery may be long ago.
            self.recovered_at = self.counted_at.map(|at| now.min(at + NORMAL));
        }
        self.tainted_at.retain(|zone, _| counts.contains_key(zone));
        self.counts = counts;
        self.counted_at = Some(now);
        self.is_all_unhealthy = is_all_unhealthy;
    }

    /// Decides for an unhealthy node. One that `is_tainted` was admitted before.
    pub fn admit(&mut self, node: &Node, is_tainted: bool, now: Instant) -> TaintDecision {
        if self.is_all_unhealthy {
            return TaintDecision::Wait(NORMAL);
        }
        if is_tainted {
            return TaintDecision::Taint;
        }
        let zone = zone(node);
        let Some(interval) = self.counts.get(&zone).copied().unwrap_or_default().interval() else {
            return TaintDecision::Wait(NORMAL);
        };
        let allowed_at = self.tainted_at.get(&zone).map(|at| *at + interval);
        match allowed_at.max(self.recovered_at.map(|at| at + self.grace)) {
            Some(allowed_at) if allowed_at > now => TaintDecision::Wait((allowed_at - now).min(NORMAL)),
            _ => {
                self.tainted_at.insert(zone, now);
                TaintDecision::Taint
            }
        }
    }
}

/// Returns the node's region and zone. A deprecated label comes first. Source: `GetZoneKey` in Kubernetes.
fn zone(node: &Node) -> ZoneName {
    [
        [
            "failure-domain.beta.kubernetes.io/region",
            "topology.kubernetes.io/region",
        ],
        [
            "failure-domain.beta.kubernetes.io/zone",
            skiff_protocol::names::topology::ZONE,
        ],
    ]
    .map(|keys| {
        let value = keys.into_iter().find_map(|key| node.labels().get(key));
        value.cloned().unwrap_or_default()
    })
}
