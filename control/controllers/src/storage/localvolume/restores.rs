//! Keeps a new volume from starting empty if a restore of the cluster has made it forget the claim's data.
//! [`skiff_volume_plan::gaps`] has the rules.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use skiff_formats::json::text;
use skiff_protocol::names::backup_repository::{SECRET_NAMESPACE, SECRET_PREFIX};
use skiff_protocol::volume::{
    GAPS, Gap, INVENTORY_PENDING, InvalidRecord, Origin, Orphan, RESTORES, SURVEY, Status, decode, encode,
};
use skiff_volume_plan::{
    gaps::Restores,
    inventory::{Inventory, Sight},
};

use crate::{
    ResourceName,
    machinery::{Caches, Client, Error, Object, client::api_error},
    storage::{record, volume::matching},
};

/// Returns the value of the annotation [`RESTORES`] after a restore. `earlier` is its restored value.
pub fn record_restore(earlier: Option<&str>, mut gap: Gap) -> String {
    let mut restores = match earlier.map(serde_json::from_str) {
        Some(Ok(restores)) => restores,
        None => Restores::default(),
        // The earlier gaps are unknown, so the new one covers them all.
        Some(Err(_)) => {
            gap.after = 0;
            Restores::default()
        }
    };
    restores.add(gap);

    encode(&restores)
}

/// Returns the cluster's record of its restores, with the namespace that has it.
fn read(caches: &Caches) -> Result<Option<(Arc<Namespace>, Restores)>, InvalidRecord> {
    let Some(namespace) = caches.namespaces.get("", "kube-system") else {
        return Ok(None);
    };
    let restores = decode(namespace.annotations(), RESTORES)?;
    Ok(restores.map(|restores| (namespace, restores)))
}

/// Whether the cluster has been restored, and has a backup repository now.
pub async fn has_repository(client: &Client) -> Result<bool, Error> {
    if matches!(read(&client.caches), Ok(None)) {
        return Ok(false);
    }
    let secrets = ResourceName {
        group: "",
        version: "v1",
        plural: "secrets",
    };
    let listed = client.api.list_metadata(secrets, SECRET_NAMESPACE).await;
    let listed = listed.map_err(api_error("list", secrets, SECRET_NAMESPACE, ""))?;
    Ok(listed
        .iter()
        .any(|secret| text(secret, "metadata.name").starts_with(SECRET_PREFIX)))
}

/// Gives a new volume its gaps, and makes its pods wait for the places that may have data of its claim's
/// name. A node may even have the volume itself, if a restore has taken the claim back to before it was
/// provisioned.
pub fn guard(
    volume: &mut PersistentVolume,
    claim: &PersistentVolumeClaim,
    caches: &Caches,
    has_repository: bool,
) -> Result<(), InvalidRecord> {
    let name = format!("{}/{}", claim.namespace(), claim.name());
    let mut status = Status::from_annotations(record::owner(volume), volume.annotations())?;
    if let Some((_, restores)) = read(caches)?
        && expects_earlier_data(claim, &status)
    {
        status.gaps = restores.gaps_of(&name);
    }
    let is_relevant = |word: &str| match Orphan::parse(word) {
        Some(orphan) => orphan.claim == name && record::is_disputed_by(volume, &status, &orphan),
        None => word == volume.name() || word == INVENTORY_PENDING,
    };
    let nodes = caches.nodes.all();
    let is_surveyed = nodes.iter().any(|node| record::inventory(node).any(is_relevant));
    if is_surveyed {
        volume.annotations_mut().insert(SURVEY.into(), String::new());
    }
    if !status.gaps.is_empty() {
        volume.annotations_mut().insert(GAPS.into(), encode(&status.gaps));
        // The survey makes the owner read the repositories, even if the claim names none.
        status.placement.survey = (has_repository || is_surveyed).then(record::new_id);
        let notes = record::notes(volume.annotations());
        record::store(volume, &status, &notes);
    }
    Ok(())
}

/// Whether the user of a new claim may count on the data that its name had. That is not so for a snapshot or
/// a pod's ephemeral claim, nor if the user has chosen one of that name's backups.
fn expects_earlier_data(claim: &PersistentVolumeClaim, status: &Status) -> bool {
    let origin = status.placement.fill.as_ref().map(|fill| &fill.origin);
    let is_chosen = matches!(origin, Some(Origin::Backup { claim: source, .. }) if source == claim.name());
    !is_chosen && !status.placement.is_snapshot && !matching::is_ephemeral(claim)
}

/// Returns the namespace with the cluster's record, and its next state, if a volume settles a gap.
pub fn settled(volume: &PersistentVolume, caches: &Caches) -> Option<(Arc<Namespace>, Namespace)> {
    if !record::is_placed(volume) {
        return None;
    }
    // An invalid record settles nothing. The provisioner and the placement controller report it.
    let (old, before) = read(caches).ok()??;
    let status = Status::from_annotations(record::owner(volume), volume.annotations()).ok()?;
    let name = matching::claim_key(volume)?.to_string();
    let mut restores = before.clone();
    restores.settle(&name, &Inventory::new(&status, Sight::Records));
    if restores == before {
        return None;
    }
    let mut new = (*old).clone();
    new.annotations_mut().insert(RESTORES.into(), encode(&restores));
    Some((old, new))
}
