//! Pods that have a node and wait for their claims to be bound.
//!
//! The choices are held here from the moment they are made, so that the next pod sees them before they are
//! written. They are then written as a volume's `claimRef` or a claim's `selected-node` annotation, where the
//! binder, provisioners and the next leader find them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use tokio::time::Instant;

use super::{
    volumes::{is_reachable, selected_node},
    write::modify,
};
use crate::{
    machinery::{Caches, Client, Object, podcontrol::api_message},
    storage::{record, volume::matching},
};

/// How long a pod holds its node while its claims are unbound, as in kube-scheduler.
pub const BIND_TIMEOUT: Duration = Duration::from_secs(600);

/// The way in which an unbound claim gets its volume.
#[derive(Clone)]
pub struct Assignment {
    pub claim: Arc<PersistentVolumeClaim>,
    /// A static volume; `None` asks for provisioning on the pod's node.
    pub volume: Option<Arc<PersistentVolume>>,
}

/// The reason why a pod gives up its node.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("{0}")]
    Write(String),
    #[error("persistentvolumeclaim {0:?} not found")]
    ClaimGone(String),
    #[error("persistentvolume {0:?} is no longer available")]
    VolumeTaken(String),
    #[error("provisioning failed for PVC {0:?}")]
    Provisioning(String),
    #[error("pv {volume:?} node affinity doesn't match node {node:?}")]
    NodeAffinity { volume: String, node: String },
    #[error("node {0:?} not found")]
    NodeGone(String),
    #[error("context deadline exceeded")]
    Timeout,
}

/// One pod's node and assignments.
#[derive(Clone)]
pub struct Reservation {
    pub pod: Arc<Pod>,
    pub node: String,
    pub assignments: Vec<Assignment>,
    /// Identifies the attempt too.
    pub deadline: Instant,
    /// Whether [`Reservation::write`] has succeeded.
    pub is_written: bool,
}

impl Reservation {
    /// Pre-binds the static volumes and asks for provisioning of the other claims.
    pub async fn write(&self, client: &Client) -> Result<(), BindError> {
        for Assignment { claim, volume } in &self.assignments {
            // A write that is declined shows in `check`.
            let written = match volume {
                Some(volume) => {
                    let reserve = |current: &PersistentVolume| {
                        let is_free = matching::claim_ref(current).is_none()
                            && matching::check_fit(current, claim).is_ok();
                        (is_free || matching::is_reserved_for(current, claim))
                            .then(|| matching::reserve(current, claim))
                    };
                    modify(client, &**volume, "", reserve).await
                }
                None => modify(client, &**claim, "", |current| self.select_node(current)).await,
            };
            written.map_err(|error| BindError::Write(api_message(&error)))?;
        }
        Ok(())
    }

    fn select_node(&self, claim: &PersistentVolumeClaim) -> Option<PersistentVolumeClaim> {
        (selected_node(claim).is_none() && matching::volume_name(claim).is_empty()).then(|| {
            let mut new = claim.clone();
            let annotations = new.metadata.annotations.get_or_insert_default();
            annotations.insert(matching::SELECTED_NODE.to_owned(), self.node.clone());
            new
        })
    }

    /// Returns whether every claim is bound to a volume that the node reaches, or an error if that will not
    /// happen.
    pub fn check(&self, caches: &Caches, now: Instant) -> Result<bool, BindError> {
        let mut is_ready = self.is_written;
        if self.is_written {
            for assignment in &self.assignments {
                is_ready &= self.check_claim(assignment, caches)?;
            }
        }
        if !is_ready && now >= self.deadline {
            return Err(BindError::Timeout);
        }
        Ok(is_ready)
    }

    fn check_claim(&self, assignment: &Assignment, caches: &Caches) -> Result<bool, BindError> {
        let node = caches.nodes.get("", &self.node);
        let node = node.ok_or_else(|| BindError::NodeGone(self.node.clone()))?;
        let name = || assignment.claim.name().to_owned();
        let claim = caches.claims.get_key(&assignment.claim.key());
        let claim = claim.filter(|claim| claim.uid() == assignment.claim.uid() && !claim.is_terminating());
        let claim = claim.ok_or_else(|| BindError::ClaimGone(name()))?;
        if matching::is_bound(&claim) {
            return match caches.volumes.get("", matching::volume_name(&claim)) {
                Some(volume) if !record::admits_pods(&volume) => Ok(false),
                Some(volume) if !is_reachable(&volume, &node) => Err(BindError::NodeAffinity {
                    volume: volume.name().to_owned(),
                    node: self.node.clone(),
                }),
                volume => Ok(volume.is_some()),
            };
        }
        match &assignment.volume {
            Some(volume) => match caches.volumes.get_key(&volume.key()) {
                Some(current) if matching::is_reserved_for(&current, &claim) => Ok(false),
                _ => Err(BindError::VolumeTaken(volume.name().to_owned())),
            },
            None if selected_node(&claim) == Some(&self.node) => Ok(false),
            // A provisioner removes the annotation to ask for another node.
            None => Err(BindError::Provisioning(name())),
        }
    }
}

#[derive(Default)]
pub struct Reservations {
    /// By the pod's UID.
    pods: HashMap<String, Reservation>,
    /// Volume name → its claim, once for each pod that waits for it.
    volumes: HashMap<String, Vec<Arc<PersistentVolumeClaim>>>,
    /// Claim UID → its selected node, once for each pod that waits for it.
    nodes: HashMap<String, Vec<String>>,
}

impl Reservations {
    /// Holds a pod's assignments.
    pub fn insert(&mut self, reservation: Reservation) {
        for Assignment { claim, volume } in &reservation.assignments {
            match volume {
                Some(volume) => self
                    .volumes
                    .entry(volume.name().to_owned())
                    .or_default()
                    .push(claim.clone()),
                None => self
                    .nodes
                    .entry(claim.uid().to_owned())
                    .or_default()
                    .push(reservation.node.clone()),
            }
        }
        self.pods.insert(reservation.pod.uid().to_owned(), reservation);
    }

    /// Releases a pod's assignments. Those that were written stay in the API.
    pub fn remove(&mut self, uid: &str) -> Option<Reservation> {
        let reservation = self.pods.remove(uid)?;
        for Assignment { claim, volume } in &reservation.assignments {
            match volume {
                Some(volume) => pop(&mut self.volumes, volume.name()),
                None => pop(&mut self.nodes, claim.uid()),
            }
        }
        Some(reservation)
    }

    /// Looks up a pod's reservation.
    pub fn get_mut(&mut self, uid: &str) -> Option<&mut Reservation> {
        self.pods.get_mut(uid)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Reservation> {
        self.pods.values()
    }

    /// Returns the node chosen for provisioning a claim.
    pub fn selected_node(&self, claim: &PersistentVolumeClaim) -> Option<&str> {
        self.nodes.get(claim.uid())?.first().map(String::as_str)
    }

    /// Returns the volume as it is once its reservation, if any, is written.
    pub fn apply_to(&self, volume: Arc<PersistentVolume>) -> Arc<PersistentVolume> {
        match self.volumes.get(volume.name()).and_then(|claims| claims.first()) {
            Some(claim) if matching::claim_ref(&volume).is_none() => {
                Arc::new(matching::reserve(&volume, claim))
            }
            _ => volume,
        }
    }
}

fn pop<T>(index: &mut HashMap<String, Vec<T>>, key: &str) {
    if let Some(entries) = index.get_mut(key) {
        entries.pop();
        if entries.is_empty() {
            index.remove(key);
        }
    }
}
