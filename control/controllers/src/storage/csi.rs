//! The identity of a CSI volume, shared by the attach/detach controller and the scheduler.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use sha2::{Digest as _, Sha256};

use super::volume::matching;
use crate::machinery::Caches;

const STATUS_PREFIX: &str = "kubernetes.io/csi/";

/// A volume as its driver knows it. Several PersistentVolumes may name the same one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeId {
    pub driver: String,
    pub handle: String,
}

impl VolumeId {
    /// Returns the ID of a CSI volume, or `None` for a volume of another type.
    pub fn from_volume(volume: &PersistentVolume) -> Option<Self> {
        let source = volume.spec.as_ref()?.csi.as_ref()?;
        Some(Self {
            driver: source.driver.clone(),
            handle: source.volume_handle.clone(),
        })
    }

    /// Parses a [`status_name`](Self::status_name).
    pub fn parse(name: &str) -> Option<Self> {
        let (driver, handle) = name.strip_prefix(STATUS_PREFIX)?.split_once('^')?;
        Some(Self {
            driver: driver.into(),
            handle: handle.into(),
        })
    }

    /// Returns the volume's name in a Node's `volumesAttached` and `volumesInUse`.
    pub fn status_name(&self) -> String {
        format!("{STATUS_PREFIX}{}^{}", self.driver, self.handle)
    }

    /// Returns the name of the volume's VolumeAttachment on a node. The node computes the same name.
    pub fn attachment_name(&self, node: &str) -> String {
        let digest = Sha256::digest([&self.handle, &self.driver, node].concat());
        digest
            .iter()
            .fold("csi-".into(), |name: String, byte| name + &format!("{byte:02x}"))
    }
}

/// Whether a name has the form of [`VolumeId::attachment_name`].
pub fn is_attachment_name(name: &str) -> bool {
    name.strip_prefix("csi-").is_some_and(|digest| digest.len() == 64)
}

/// Returns the volume of a claim if each names the other. A tenant can put any `volumeName` in a claim.
pub fn bound_volume(caches: &Caches, claim: &PersistentVolumeClaim) -> Option<Arc<PersistentVolume>> {
    let volume = caches.volumes.get("", matching::volume_name(claim))?;
    (matching::claim_ref(&volume)?.uid == claim.metadata.uid).then_some(volume)
}
