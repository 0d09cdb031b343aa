//! The next step for one volume: its phase, and its reclaim policy.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use super::Event;
use crate::{
    machinery::Object,
    storage::volume::matching::{
        self, BOUND_BY_CONTROLLER, Mismatch, PROVISIONED_BY, claim_ref, is_released, reclaim_policy,
        volume_name, volume_phase,
    },
};

/// A write, and an event to record once it has succeeded.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// The changed volume and the subresource to write it to.
    pub write: Option<(PersistentVolume, &'static str)>,
    pub(super) event: Option<Event>,
}

/// Returns the UID in a volume's `claimRef`. A volume that its user reserved by name has none until it is
/// bound.
pub fn claim_uid(volume: &PersistentVolume) -> Option<&str> {
    claim_ref(volume)?.uid.as_deref().filter(|uid| !uid.is_empty())
}

/// Whether a provisioner or CSI driver deletes and expands the volume.
pub fn has_provisioner(volume: &PersistentVolume) -> bool {
    let provisioner = volume.annotations().get(PROVISIONED_BY);
    provisioner.is_some_and(|name| !name.starts_with("kubernetes.io/"))
        || volume.spec.as_ref().is_some_and(|s| s.csi.is_some())
}

/// Plans the next step. `claim` is the claim with the name in the volume's `claimRef`.
pub fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    let Some(uid) = claim_uid(volume) else {
        return set_phase(volume, "Available");
    };
    let Some(claim) = claim.filter(|claim| claim.uid() == uid) else {
        return release(volume);
    };
    match volume_name(claim) {
        // The claim's reconcile completes the binding, unless the volume does not fit.
        "" => match matching::check_fit(volume, claim) {
            Ok(()) | Err(Mismatch::Class) => Plan::default(),
            Err(mismatch) => {
                let message = format!(
                    "Cannot bind PersistentVolume to requested PersistentVolumeClaim {:?}: {mismatch}",
                    claim.name()
                );
                Plan {
                    write: None,
                    event: Some(Event::warning("VolumeMismatch", message)),
                }
            }
        },
        name if name == volume.name() => set_phase(volume, "Bound"),
        // The claim got another volume while this one was being provisioned for it.
        _ if volume.annotations().contains_key(PROVISIONED_BY) && reclaim_policy(volume) == "Delete" => {
            release(volume)
        }
        _ => unbind(volume),
    }
}

fn set_phase(volume: &PersistentVolume, phase: &str) -> Plan {
    Plan {
        write: (volume_phase(volume) != phase).then(|| (with_phase(volume, phase, None), "status")),
        event: None,
    }
}

fn with_phase(volume: &PersistentVolume, phase: &str, message: Option<String>) -> PersistentVolume {
    let mut new = volume.clone();
    let status = new.status.get_or_insert_default();
    status.phase = Some(phase.into());
    status.message = message;
    new
}

/// Marks a volume as Released, which tells its provisioner to apply the reclaim policy, and then as Failed if
/// nothing can apply it.
fn release(volume: &PersistentVolume) -> Plan {
    if !is_released(volume) {
        return set_phase(volume, "Released");
    }
    if volume_phase(volume) == "Failed" || volume.is_terminating() {
        return Plan::default();
    }
    let event = match reclaim_policy(volume) {
        "Recycle" => Event::warning("VolumeFailedRecycle", "No recycler plugin found for the volume!"),
        "Delete" if !has_provisioner(volume) => {
            let message = format!(
                "error getting deleter volume plugin for volume {:?}: no deletable volume plugin matched",
                volume.name()
            );
            Event::warning("VolumeFailedDelete", message)
        }
        _ => return Plan::default(),
    };
    Plan {
        write: Some((
            with_phase(volume, "Failed", Some(event.message.clone())),
            "status",
        )),
        event: Some(event),
    }
}

/// Undoes a reservation for a claim that is bound elsewhere. A reservation by the volume's user stays,
/// without the UID.
fn unbind(volume: &PersistentVolume) -> Plan {
    let mut new = volume.clone();
    let annotations = new.metadata.annotations.as_mut();
    let by_controller = annotations.and_then(|a| a.remove(BOUND_BY_CONTROLLER)).is_some();
    let reference = &mut new.spec.get_or_insert_default().claim_ref;
    match reference {
        Some(reference) if !by_controller => reference.uid = None,
        _ => *reference = None,
    }
    Plan {
        write: Some((new, "")),
        event: None,
    }
}
