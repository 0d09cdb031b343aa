//! Decides which attachments a node loses, and which its status reports.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::{
    core::v1::{AttachedVolume, Node},
    storage::v1::VolumeAttachment,
};
use skiff_objects::Conditions as _;
use tokio::time::Instant;

use super::demand::Demand;
use crate::{lifecycle::podgc::plan::has_out_of_service_taint, machinery::Object, storage::csi::VolumeId};

/// How long a node that is not ready keeps a volume that it may still have mounted, as in Kubernetes.
pub const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(6 * 60);

/// The times at which attachments are detached by force, by their UID.
pub type Deadlines = HashMap<String, Instant>;

/// The changes for one node.
#[derive(Default)]
pub struct Plan<'a> {
    /// The CSI volumes to list in `status.volumesAttached`.
    pub reported: BTreeSet<VolumeId>,
    /// The attachments to delete once the status is written, each with whether it may still be mounted.
    pub detach: Vec<(&'a VolumeAttachment, bool)>,
    pub deadlines: Deadlines,
}

/// Plans the changes to a node's `attachments`, none of which is being deleted. `node` is `None` if the Node
/// was deleted; the machine may still run, with any volume mounted.
pub fn plan<'a>(
    node: Option<&Node>,
    demand: &Demand,
    attachments: &'a [Arc<VolumeAttachment>],
    deadlines: &Deadlines,
    now: Instant,
) -> Plan<'a> {
    // The names alone identify the attachments, even if their PersistentVolumes are gone.
    let used = node.into_iter().flat_map(|node| {
        let ids = in_use(node).iter().filter_map(|name| VolumeId::parse(name));
        ids.map(|id| (id.attachment_name(node.name()), id))
    });
    let used: HashMap<_, _> = used.collect();
    let mut plan = Plan::default();
    for attachment in attachments {
        let needed = demand.needs.get(attachment.name());
        let mounted = used.get(attachment.name());
        let may_be_mounted = mounted.is_some() || node.is_none();
        let stays = match node {
            _ if needed.is_some() => true,
            Some(node) if !may_be_mounted || has_out_of_service_taint(node) => false,
            Some(node) if node.is_ready() => true,
            _ => {
                let deadline = deadlines
                    .get(attachment.uid())
                    .copied()
                    .unwrap_or(now + UNMOUNT_TIMEOUT);
                plan.deadlines.insert(attachment.uid().into(), deadline);
                now < deadline
            }
        };
        if !stays {
            plan.detach.push((attachment, may_be_mounted));
        } else if attachment.status.as_ref().is_some_and(|status| status.attached) {
            plan.reported
                .extend(needed.map(|need| &need.id).or(mounted).cloned());
        }
    }
    plan
}

/// Returns `status.volumesInUse`.
pub fn in_use(node: &Node) -> &[String] {
    node.status
        .as_ref()
        .and_then(|s| s.volumes_in_use.as_deref())
        .unwrap_or_default()
}

pub fn attached(node: &Node) -> &[AttachedVolume] {
    node.status
        .as_ref()
        .and_then(|s| s.volumes_attached.as_deref())
        .unwrap_or_default()
}

/// Returns the node with these CSI volumes in `status.volumesAttached`.
pub fn with_attached(node: &Node, ids: &BTreeSet<VolumeId>) -> Node {
    let mut volumes = attached(node).to_vec();
    volumes.retain(|volume| VolumeId::parse(&volume.name).is_none());
    volumes.extend(ids.iter().map(|id| AttachedVolume {
        name: id.status_name(),
        device_path: String::new(),
    }));
    let mut new = node.clone();
    new.status.get_or_insert_default().volumes_attached = (!volumes.is_empty()).then_some(volumes);
    new
}
