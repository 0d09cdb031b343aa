//! Checks and ranks nodes as locations for a volume.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Node;
use sha2::{Digest as _, Sha256};
use skiff_objects::{Conditions as _, NodeFacts as _};
use skiff_protocol::names::local_volume::VOLUME_DIR;

use super::{obstacle::Obstacle, pass::Pass};
use crate::{
    lifecycle::{
        node::plan::{NOT_READY, UNREACHABLE},
        podgc::plan::is_out_of_service,
    },
    machinery::{Caches, Object},
    scheduler::{
        filter::{matches_node, untolerated},
        volumes::can_provision,
    },
    storage::volume::matching,
};

/// The time after which an unready node is not just restarting: its standby copies are replaced, and
/// deletions do not wait for it.
pub const NODE_ABSENCE_LIMIT: Duration = Duration::from_secs(10 * 60);

/// Whether a change of a node may change a plan. Heartbeats do not.
pub fn differs(old: &Node, new: &Node) -> bool {
    old.spec != new.spec
        || old.labels() != new.labels()
        || old.annotations() != new.annotations()
        || old.is_ready() != new.is_ready()
}

/// Returns whether a node is ready, or `None` if it does not exist.
pub fn readiness(caches: &Caches, name: &str) -> Option<bool> {
    caches.nodes.get("", name).map(|node| node.is_ready())
}

impl Pass<'_> {
    pub fn is_ready(&self, name: &str) -> bool {
        readiness(self.caches, name) == Some(true)
    }

    pub fn is_cordoned(&self, name: &str) -> bool {
        self.caches
            .nodes
            .get("", name)
            .is_some_and(|node| node.is_cordoned())
    }

    /// Returns a node, unless it is deleted or marked as out of service.
    pub fn in_service(&self, name: &str) -> Result<Arc<Node>, Obstacle> {
        match self.caches.nodes.get("", name) {
            None => Err(Obstacle::NoNode(name.into())),
            Some(node) if is_out_of_service(&node) => Err(Obstacle::OutOfService(name.into())),
            Some(node) => Ok(node),
        }
    }

    /// Whether a node is deleted or out of service, or has not been ready for `limit`.
    pub fn is_gone(&mut self, name: &str, limit: Duration) -> bool {
        self.in_service(name).is_err()
            || (!self.is_ready(name) && self.timers.has_lasted(format!("{name} is down"), limit))
    }

    /// Returns a node whose agent can work on volumes now.
    pub fn working_node(&self, name: &str) -> Result<Arc<Node>, Obstacle> {
        let node = self.in_service(name)?;
        // The taints outlast the node's condition by a moment, in which no pod would fit.
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        let is_tainted = taints.any(|taint| taint.key == NOT_READY || taint.key == UNREACHABLE);
        if is_tainted || !node.is_ready() {
            return Err(Obstacle::NotReady(name.into()));
        }
        if !node.annotations().contains_key(VOLUME_DIR) {
            return Err(Obstacle::OldAgent(name.into()));
        }
        Ok(node)
    }

    /// Returns a node that may get a new copy of the volume.
    pub fn target(&self, index: usize, name: &str) -> Result<Arc<Node>, Obstacle> {
        let node = self.working_node(name)?;
        let class = matching::class_holding(self.caches, &self.volumes[index].stored);
        if node.is_cordoned() {
            Err(Obstacle::Cordoned(name.into()))
        } else if node.has_condition("DiskPressure", "True") {
            Err(Obstacle::DiskPressure(name.into()))
        } else if class.is_some_and(|class| !can_provision(&class, &node)) {
            Err(Obstacle::Topology(name.into()))
        } else {
            Ok(node)
        }
    }

    /// Lists the nodes that may get all of these volumes, except the first volume's owner. The best come
    /// first; a hash breaks ties.
    pub fn candidates(&self, group: &[usize]) -> Vec<Arc<Node>> {
        let first = &self.volumes[group[0]];
        let pods = self.live_pods(group);
        let mut nodes = self.caches.nodes.all();
        nodes.retain(|node| {
            node.name() != first.status.owner
                && group.iter().all(|&index| self.target(index, node.name()).is_ok())
        });
        nodes.sort_by_cached_key(|node| {
            let suits_pods = pods.iter().filter_map(|pod| pod.spec.as_ref()).all(|spec| {
                matches_node(spec, node)
                    && untolerated(node, spec.tolerations.as_deref().unwrap_or_default()).is_none()
            });
            let volumes = || group.iter().map(|&index| &self.volumes[index]);
            let has_failed = volumes()
                .flat_map(|volume| &volume.notes.setback)
                .any(|setback| setback.node == node.name());
            let has_peer = volumes().any(|volume| volume.status.owner == node.name());
            // A move to the node of the standby copy would leave a single copy for a while.
            let has_standby = volumes()
                .flat_map(|volume| &volume.status.placement.standbys)
                .any(|standby| standby.node == node.name());
            let hash = Sha256::digest([first.stored.name(), node.name()].concat()).to_vec();
            (
                !suits_pods,
                has_failed,
                !has_peer,
                untolerated(node, &[]).is_some(),
                has_standby,
                hash,
            )
        });
        nodes
    }
}
