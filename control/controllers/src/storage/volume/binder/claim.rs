//! The next step for one claim.

use std::sync::Arc;

use k8s_openapi::{
    api::{
        core::v1::{ModifyVolumeStatus, PersistentVolume, PersistentVolumeClaim},
        storage::v1::StorageClass,
    },
    apimachinery::pkg::api::resource,
};
use skiff_resources::{
    kinds::{persistent_volume::CLASS_ANNOTATION, storage_class::is_default},
    local_volume::PROVISIONER,
    quantity::Quantity,
};

use super::{Event, Write, volume::has_provisioner};
use crate::{
    machinery::Object,
    storage::volume::matching::{
        self, BETA_STORAGE_PROVISIONER, BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE,
        STORAGE_PROVISIONER, claim_class, claim_phase, claim_ref, is_reserved_for, volume_name,
    },
};

/// The annotation in which a CSI resizer records the size of a filesystem that no node has grown yet. A new
/// claim starts with that size, so that a node grows the filesystem.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// The state that a claim's next step depends on.
pub struct ClaimState<'a> {
    pub claim: &'a PersistentVolumeClaim,
    /// The volume that the claim names, if it exists. All volumes if the claim names none.
    pub volumes: &'a [Arc<PersistentVolume>],
    pub classes: &'a [Arc<StorageClass>],
    /// The class that the claim names, or the one that stands in for it.
    pub class: Option<&'a StorageClass>,
    /// Whether the claim's data source has its data in a volume of the built-in provisioner.
    pub has_local_source: bool,
    /// Lists the unscheduled pods that use the claim.
    pub unscheduled_pods: &'a dyn Fn() -> Vec<String>,
}

/// A write, and an event to record once it has succeeded.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub(super) write: Option<Write>,
    pub(super) event: Option<Event>,
}

impl From<Write> for Plan {
    fn from(write: Write) -> Self {
        Self {
            write: Some(write),
            event: None,
        }
    }
}

impl From<Event> for Plan {
    fn from(event: Event) -> Self {
        Self {
            write: None,
            event: Some(event),
        }
    }
}

/// Plans the next step.
pub fn plan(observed: &ClaimState<'_>) -> Plan {
    let claim = observed.claim;
    let was_bound = claim.annotations().contains_key(BIND_COMPLETED);
    match (volume_name(claim), observed.volumes.first()) {
        ("", _) if was_bound => mark_lost(
            claim,
            "ClaimLost",
            "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
        ),
        ("", _) => find_volume(observed),
        (_, None) if was_bound => mark_lost(
            claim,
            "ClaimLost",
            "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
        ),
        (name, None) => {
            let message = format!("Waiting for the PersistentVolume {name}, which does not exist.");
            Event::normal("FailedBinding", message).into()
        }
        (_, Some(volume)) if is_reserved_for(volume, claim) => bind(claim, volume),
        (_, Some(volume)) if claim_ref(volume).is_some() && was_bound => mark_lost(
            claim,
            "ClaimMisbound",
            "Two claims are bound to the same volume, this one is bound incorrectly",
        ),
        (name, Some(volume)) if claim_ref(volume).is_some() => {
            let message = format!("volume {name:?} already bound to a different claim.");
            Event::warning("FailedBinding", message).into()
        }
        (name, Some(volume)) => match matching::check_fit(volume, claim) {
            Err(mismatch) if !was_bound => {
                let message = format!("Cannot bind to requested volume {name:?}: {mismatch}");
                Event::warning("VolumeMismatch", message).into()
            }
            _ => bind(claim, volume),
        },
    }
}

/// Finds or requests a volume for a claim that names none.
fn find_volume(observed: &ClaimState<'_>) -> Plan {
    let claim = observed.claim;
    if let Some(volume) = matching::reserved_match(claim, observed.volumes) {
        return bind(claim, volume);
    }
    // Binding a terminating claim would use up a volume that no pod can mount.
    if claim.is_terminating() {
        return Plan::default();
    }
    let class_name = claim_class(claim);
    let class = observed.class;
    let is_alias = class.is_some() && !observed.classes.iter().any(|class| class.name() == class_name);
    let waits = class.is_some_and(matching::waits_for_consumer);
    let has_node = claim.annotations().contains_key(SELECTED_NODE);
    // A claim whose class does not exist takes a matching volume at once, and an alias does not change that.
    let binds_now = !waits || is_alias && !has_node;
    if binds_now && let Some(volume) = matching::best_match(claim, observed.volumes, |_| true) {
        return bind(claim, volume);
    }
    if waits && !has_node {
        return waiting_event(&(observed.unscheduled_pods)()).into();
    }
    match class {
        Some(class) => provision(observed, &class.provisioner),
        None if class_name.is_empty() => assign_default_class(claim, observed.classes),
        None => {
            let message = format!("storageclass.storage.k8s.io {class_name:?} not found");
            Event::warning("ProvisioningFailed", message).into()
        }
    }
}

fn waiting_event(pods: &[String]) -> Event {
    let message = match pods {
        [] => {
            let message = "waiting for first consumer to be created before binding";
            return Event::normal("WaitForFirstConsumer", message);
        }
        [pod] => format!("waiting for pod {pod} to be scheduled"),
        pods => format!("waiting for pods {} to be scheduled", pods.join(",")),
    };
    Event::normal("WaitForPodScheduled", message)
}

/// Gives the newest default class to a claim that was created while there was none. An empty class name opts
/// out.
fn assign_default_class(claim: &PersistentVolumeClaim, classes: &[Arc<StorageClass>]) -> Plan {
    let is_unset = claim.spec.as_ref().is_none_or(|s| s.storage_class_name.is_none())
        && !claim.annotations().contains_key(CLASS_ANNOTATION);
    let defaults = classes
        .iter()
        .filter(|class| is_default(|key| class.annotations().get(key).map(String::as_str)));
    // `max_by_key` returns the last of equals, and the first name is to win.
    let newest = defaults
        .rev()
        .max_by_key(|class| &class.metadata.creation_timestamp);
    match newest {
        Some(class) if is_unset => {
            let mut new = Box::new(claim.clone());
            new.spec.get_or_insert_default().storage_class_name = class.metadata.name.clone();
            Write::Claim(new).into()
        }
        _ => {
            let message = "no persistent volumes available for this claim and no storage class is set";
            Event::normal("FailedBinding", message).into()
        }
    }
}

/// Asks a provisioner for a volume.
fn provision(observed: &ClaimState<'_>, provisioner: &str) -> Plan {
    let claim = observed.claim;
    // The prefix is reserved for in-tree plugins, of which there are none here, and for
    // `kubernetes.io/no-provisioner`.
    if provisioner.starts_with("kubernetes.io/") {
        let message = format!("no volume plugin matched name: {provisioner}");
        return Event::warning("ProvisioningFailed", message).into();
    }
    if matching::is_restore(claim) && provisioner != PROVISIONER {
        return Event::warning(
            "ProvisioningFailed",
            format!("{provisioner} cannot restore a backup of skiff"),
        )
        .into();
    }
    // A provisioner that ignores the data source would give the claim an empty volume.
    if observed.has_local_source && provisioner != PROVISIONER {
        let message =
            format!("{provisioner} cannot copy the data source, which is a volume of {PROVISIONER}");
        return Event::warning("ProvisioningFailed", message).into();
    }
    let mut new = Box::new(claim.clone());
    for key in [STORAGE_PROVISIONER, BETA_STORAGE_PROVISIONER] {
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.insert(key.into(), provisioner.into());
    }
    if *new != *claim {
        return Write::Claim(new).into();
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system administrator. \
         If volume creation is delayed, please verify that the provisioner is running and correctly registered."
    );
    Event::normal("ExternalProvisioning", message).into()
}

/// Plans the first write that the binding of a claim to a volume still lacks.
fn bind(claim: &PersistentVolumeClaim, volume: &Arc<PersistentVolume>) -> Plan {
    let reserved = matching::reserve(volume, claim);
    if reserved != **volume {
        if matching::is_released(volume) {
            return Plan::default();
        }
        return Write::Volume(volume.clone(), Box::new(reserved)).into();
    }
    let mut new = Box::new(claim.clone());
    if !matching::is_bound(claim) {
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.insert(BIND_COMPLETED.into(), "yes".into());
        if volume_name(claim).is_empty() {
            annotations.insert(BOUND_BY_CONTROLLER.into(), "yes".into());
            new.spec.get_or_insert_default().volume_name = volume.metadata.name.clone();
        }
        return Write::Claim(new).into();
    }
    let spec = volume.spec.clone().unwrap_or_default();
    let status = new.status.get_or_insert_default();
    let requested = matching::requested(claim);
    let is_growing = matching::storage(status.capacity.as_ref()) < requested;
    status.access_modes = spec.access_modes;
    if claim_phase(claim) != "Bound" {
        status.phase = Some("Bound".into());
        status.capacity = spec.capacity;
        if let Some(size) = volume
            .annotations()
            .get(PRE_RESIZE_CAPACITY)
            .filter(|size| size.parse::<Quantity>().is_ok())
        {
            status.capacity = Some([("storage".into(), resource::Quantity(size.clone()))].into());
        }
        status.current_volume_attributes_class_name = spec.volume_attributes_class_name;
    } else if is_growing && !has_provisioner(volume) && matching::capacity(volume) >= requested {
        // A static volume has no resizer: its administrator has raised the capacity.
        status.capacity = spec.capacity;
    }
    if *new != *claim {
        Write::ClaimStatus(new).into()
    } else if is_growing {
        let message = "waiting for an external controller to expand this PVC";
        Event::normal("ExternalExpanding", message).into()
    } else {
        report_attributes(claim, spec.csi.as_ref().map(|source| source.driver.as_str()))
    }
}

/// Tells a bound claim why it lacks the VolumeAttributesClass that it asks for. `driver` is that of a CSI
/// volume, whose resizer applies the class and writes the status.
fn report_attributes(claim: &PersistentVolumeClaim, driver: Option<&str>) -> Plan {
    let Some(status) = &claim.status else {
        return Plan::default();
    };
    let wanted = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_attributes_class_name.as_ref());
    let current = status.current_volume_attributes_class_name.as_ref();
    let lacking = wanted.filter(|name| !name.is_empty() && current != Some(*name));
    if let Some(driver) = driver {
        let (Some(name), None) = (lacking, &status.modify_volume_status) else {
            return Plan::default();
        };
        let message = format!("waiting for the resizer of {driver} to apply VolumeAttributesClass {name:?}");
        return Event::normal("ExternalModifying", message).into();
    }
    let outcome = lacking.map(|name| ModifyVolumeStatus {
        status: "Infeasible".into(),
        target_volume_attributes_class_name: Some(name.clone()),
    });
    if outcome == status.modify_volume_status {
        return Plan::default();
    }
    let mut new = Box::new(claim.clone());
    new.status.get_or_insert_default().modify_volume_status = outcome;
    let event = lacking.map(|name| {
        let message = format!(
            "VolumeAttributesClass {name:?} has no effect, because only a CSI driver can apply one, and this claim's volume has \
             none. Remove volumeAttributesClassName from the claim, or use the StorageClass of a CSI driver"
        );
        Event::warning("VolumeModifyFailed", message)
    });
    Plan {
        write: Some(Write::ClaimStatus(new)),
        event,
    }
}

/// Marks a claim as Lost.
fn mark_lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str) -> Plan {
    if claim_phase(claim) == "Lost" {
        return Plan::default();
    }
    let mut new = Box::new(claim.clone());
    let status = new.status.get_or_insert_default();
    status.phase = Some("Lost".into());
    status.access_modes = None;
    status.capacity = None;
    status.current_volume_attributes_class_name = None;
    Plan {
        write: Some(Write::ClaimStatus(new)),
        event: Some(Event::warning(reason, message)),
    }
}
