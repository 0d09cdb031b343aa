//! Filters nodes by a pod's PersistentVolumeClaims, as kube-scheduler's VolumeBinding, VolumeRestrictions and
//! VolumeZone do.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, TopologySelectorTerm},
    storage::v1::{CSIStorageCapacity, StorageClass},
};
use skiff_resources::quantity::Quantity;

use super::{
    filter::{Reason, matches_term, resolvable, unresolvable},
    reservations::{Assignment, Reservations},
    snapshot::{PlacedPod, Snapshot},
};
use crate::{
    machinery::{Caches, Key, Object, selector},
    storage::{
        record,
        volume::matching::{self, PodClaim},
    },
};

const NODE_CONFLICT: &str = "node(s) didn't match PersistentVolume's node affinity";
const ZONE_CONFLICT: &str = "node(s) had no available volume zone";
const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
const NO_SPACE: &str = "node(s) did not have enough free storage";
const VOLUME_MISSING: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";
const IN_USE: &str = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";

/// The provisioner of a class that has only static volumes.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Labels that tie a volume to nodes with the same value, in their current and deprecated spellings.
const ZONE_LABELS: [[&str; 2]; 2] = [
    [
        skiff_protocol::names::topology::ZONE,
        "failure-domain.beta.kubernetes.io/zone",
    ],
    [
        "topology.kubernetes.io/region",
        "failure-domain.beta.kubernetes.io/region",
    ],
];

/// A claim that keeps its pod off every node.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("persistentvolumeclaim {0:?} not found")]
    Missing(String),
    #[error("waiting for ephemeral volume controller to create the persistentvolumeclaim {0:?}")]
    EphemeralMissing(String),
    #[error("persistentvolumeclaim {0:?} is being deleted")]
    Terminating(String),
    #[error("persistentvolumeclaim {claim:?} bound to non-existent persistentvolume {volume:?}")]
    Lost { claim: String, volume: String },
    #[error("PVC {claim} was not created for pod {pod} (pod is not owner)")]
    NotOwned { claim: Key, pod: Key },
    #[error("the volume of persistentvolumeclaim {0:?} is being moved or filled")]
    Busy(String),
    #[error("pod has unbound immediate PersistentVolumeClaims")]
    Unbound {
        /// The claim's class may yet be created with `WaitForFirstConsumer`.
        is_class_missing: bool,
    },
}

/// A pod's claims, resolved once for all nodes.
#[derive(Default)]
pub struct PodVolumes {
    /// Volumes of the bound claims; `None` for one that does not exist.
    bound: Vec<Option<Arc<PersistentVolume>>>,
    /// Unbound claims, the smallest first.
    delayed: Vec<DelayedClaim>,
    /// The pod's ReadWriteOncePod claims.
    exclusive: Vec<Key>,
    /// Number of uses of `exclusive` by placed pods.
    exclusive_users: i64,
}

/// An unbound claim of a `WaitForFirstConsumer` class.
struct DelayedClaim {
    claim: Arc<PersistentVolumeClaim>,
    class: Arc<StorageClass>,
    /// The node for which provisioning has already been requested.
    selected_node: Option<String>,
    /// Static volumes that may serve it.
    candidates: Vec<Arc<PersistentVolume>>,
    /// Whether its one candidate is reserved for it, which rules out provisioning.
    is_reserved: bool,
    /// The storage pools with room for the claim, if its driver reports capacity.
    pools: Option<Vec<Arc<CSIStorageCapacity>>>,
}

impl PodVolumes {
    /// Looks up the pod's claims with their volumes and classes.
    pub fn new(
        pod: &Pod,
        caches: &Caches,
        snapshot: &Snapshot,
        reservations: &Reservations,
    ) -> Result<Self, ClaimError> {
        let claims = matching::pod_claims(pod).map(|used| usable_claim(pod, &used, caches));
        let mut claims = claims.collect::<Result<Vec<_>, _>>()?;
        claims.sort_by_cached_key(|claim| (matching::requested(claim), claim.key()));
        claims.dedup_by_key(|claim| claim.key());
        let mut volumes = Self::default();
        for claim in claims {
            let mut modes = claim.spec.iter().flat_map(|s| s.access_modes.iter().flatten());
            if modes.any(|mode| mode == "ReadWriteOncePod") {
                volumes.exclusive_users += snapshot.claim_users(&claim.key());
                volumes.exclusive.push(claim.key());
            }
            if matching::is_bound(&claim) {
                let volume = caches.volumes.get("", matching::volume_name(&claim));
                if volume.as_ref().is_some_and(|volume| !record::admits_pods(volume)) {
                    return Err(ClaimError::Busy(claim.name().into()));
                }
                volumes.bound.push(volume);
            } else {
                volumes
                    .delayed
                    .push(DelayedClaim::new(claim, caches, reservations)?);
            }
        }
        Ok(volumes)
    }

    /// Counts the ReadWriteOncePod claims that another pod uses too.
    pub fn exclusive_uses(&self, other: &PlacedPod) -> i64 {
        let is_exclusive = |name: &String| {
            self.exclusive
                .iter()
                .any(|key| key.name == *name && key.namespace == other.namespace)
        };
        other
            .claims
            .iter()
            .map(|name| i64::from(is_exclusive(name)))
            .sum()
    }

    /// Checks that no other pod uses a ReadWriteOncePod claim, given `delta` more uses.
    pub fn check_exclusive(&self, delta: i64) -> Result<(), Vec<Reason>> {
        if self.exclusive_users + delta > 0 {
            return Err(resolvable(IN_USE));
        }
        Ok(())
    }

    /// Checks that the node reaches every bound volume, and chooses a static volume or provisioning for each
    /// unbound claim.
    pub fn assign(&self, node: &Node) -> Result<Vec<Assignment>, Vec<Reason>> {
        for volume in &self.bound {
            match volume {
                None => return Err(unresolvable(VOLUME_MISSING)),
                Some(volume) if !is_reachable(volume, node) => return Err(unresolvable(NODE_CONFLICT)),
                Some(volume) if !is_in_zone(volume, node) => return Err(unresolvable(ZONE_CONFLICT)),
                Some(_) => {}
            }
        }
        let mut assignments = Vec::new();
        for delayed in &self.delayed {
            assignments.push(delayed.assign(node, &assignments)?);
        }
        Ok(assignments)
    }
}

fn usable_claim(
    pod: &Pod,
    used: &PodClaim<'_>,
    caches: &Caches,
) -> Result<Arc<PersistentVolumeClaim>, ClaimError> {
    let name = used.name.to_string();
    let is_ephemeral = used.template.is_some();
    match caches.claims.get(pod.namespace(), &name) {
        None if is_ephemeral => Err(ClaimError::EphemeralMissing(name)),
        None => Err(ClaimError::Missing(name)),
        Some(claim) if matching::claim_phase(&claim) == "Lost" => Err(ClaimError::Lost {
            claim: name,
            volume: matching::volume_name(&claim).to_owned(),
        }),
        Some(claim) if claim.is_terminating() => Err(ClaimError::Terminating(name)),
        Some(claim) if is_ephemeral && !matching::is_controlled_by(&claim, pod) => {
            Err(ClaimError::NotOwned {
                claim: claim.key(),
                pod: pod.key(),
            })
        }
        Some(claim) => Ok(claim),
    }
}

impl DelayedClaim {
    fn new(
        claim: Arc<PersistentVolumeClaim>,
        caches: &Caches,
        reservations: &Reservations,
    ) -> Result<Self, ClaimError> {
        let class_name = matching::claim_class(&claim);
        let class = matching::class_named(caches, class_name);
        let is_class_missing = class.is_none() && !class_name.is_empty();
        // A claim that names its volume is bound by the binder alone.
        let class = class
            .filter(|class| matching::waits_for_consumer(class) && matching::volume_name(&claim).is_empty());
        let class = class.ok_or(ClaimError::Unbound { is_class_missing })?;
        let requested = reservations.selected_node(&claim);
        let selected_node = selected_node(&claim).or(requested).map(str::to_owned);
        let volumes = caches.volumes.all().into_iter();
        let mut candidates: Vec<_> = volumes.map(|volume| reservations.apply_to(volume)).collect();
        let reserved = matching::reserved_match(&claim, &candidates).cloned();
        let is_reserved = reserved.is_some();
        match reserved {
            Some(volume) => candidates = vec![volume],
            None => candidates.retain(|volume| matching::claim_ref(volume).is_none()),
        }
        Ok(Self {
            pools: pools_with_room(&claim, &class, caches),
            claim,
            class,
            selected_node,
            candidates,
            is_reserved,
        })
    }

    /// Chooses how the claim gets a volume on this node, without the volumes of the pod's `other` claims.
    fn assign(&self, node: &Node, other: &[Assignment]) -> Result<Assignment, Vec<Reason>> {
        let assignment = |volume: Option<&Arc<PersistentVolume>>| Assignment {
            claim: self.claim.clone(),
            volume: volume.cloned(),
        };
        if !self.is_reserved
            && let Some(selected) = &self.selected_node
        {
            if selected != node.name() {
                return Err(unresolvable(NO_VOLUME));
            }
            return Ok(assignment(None));
        }
        let usable = |volume: &PersistentVolume| {
            let mut taken = other.iter().filter_map(|a| a.volume.as_ref());
            is_reachable(volume, node)
                && is_in_zone(volume, node)
                && !taken.any(|t| t.name() == volume.name())
        };
        let reaches = |pool: &Arc<CSIStorageCapacity>| {
            pool.node_topology
                .as_ref()
                .is_some_and(|nodes| selector::matches(nodes, node.labels()))
        };
        match matching::best_match(&self.claim, &self.candidates, usable) {
            None if self.is_reserved || !can_provision(&self.class, node) => Err(unresolvable(NO_VOLUME)),
            None if self
                .pools
                .as_ref()
                .is_some_and(|pools| !pools.iter().any(reaches)) =>
            {
                Err(unresolvable(NO_SPACE))
            }
            volume => Ok(assignment(volume)),
        }
    }
}

/// Returns the storage pools with room for a claim, if its driver reports capacity. Other claims in progress
/// are not subtracted, because only the driver knows their size. A driver that runs out asks for another
/// node.
fn pools_with_room(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    caches: &Caches,
) -> Option<Vec<Arc<CSIStorageCapacity>>> {
    let driver = caches.csi_drivers.get("", &class.provisioner)?;
    if driver.spec.storage_capacity != Some(true) {
        return None;
    }
    let mut pools = caches.csi_capacities.all();
    let requested = matching::requested(claim);
    pools.retain(|pool| {
        let largest = pool.maximum_volume_size.as_ref().or(pool.capacity.as_ref());
        // A pool without a readable size has no room.
        pool.storage_class_name == class.name()
            && largest.and_then(|size| size.0.parse::<Quantity>().ok()) >= Some(requested)
    });
    Some(pools)
}

/// Returns the node in a claim's `selected-node` annotation.
pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim
        .annotations()
        .get(matching::SELECTED_NODE)
        .map(String::as_str)
}

/// Whether the node matches the volume's node affinity.
pub fn is_reachable(volume: &PersistentVolume, node: &Node) -> bool {
    let required = volume
        .spec
        .as_ref()
        .and_then(|s| s.node_affinity.as_ref()?.required.as_ref());
    required.is_none_or(|r| r.node_selector_terms.iter().any(|term| matches_term(term, node)))
}

/// Whether the node is in a zone and region of the volume's labels. A node without any such label is in all.
fn is_in_zone(volume: &PersistentVolume, node: &Node) -> bool {
    let labels = node.labels();
    let agrees = |keys: &[&str; 2]| {
        let actual = keys.iter().find_map(|key| labels.get(*key));
        let mut wanted = keys.iter().filter_map(|key| volume.labels().get(*key));
        wanted.all(|zones| actual.is_some_and(|actual| zones.split("__").any(|zone| zone == actual)))
    };
    ZONE_LABELS.iter().all(agrees) || !ZONE_LABELS.iter().flatten().any(|key| labels.contains_key(*key))
}

/// Whether the class can have volumes on the node.
pub fn can_provision(class: &StorageClass, node: &Node) -> bool {
    let is_allowed = |term: &TopologySelectorTerm| {
        let requirements = term.match_label_expressions.as_deref().unwrap_or_default();
        !requirements.is_empty()
            && requirements.iter().all(|r| {
                node.labels()
                    .get(&r.key)
                    .is_some_and(|value| r.values.contains(value))
            })
    };
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    class.provisioner != NO_PROVISIONER && (terms.is_empty() || terms.iter().any(is_allowed))
}
