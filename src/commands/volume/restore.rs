//! `skiff volume restore` makes a new claim from a backup.

use anyhow::{Context as _, Result, bail, ensure};
use http::Method;
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_backup_repository::{
    catalog::{Backup, Listing, Shape, named},
    is_name,
};
use skiff_formats::json;
use skiff_objects::{Conditions as _, NodeFacts as _};
use skiff_protocol::volume::{BACKUP_REPOSITORY, BACKUP_SCHEDULE, RESTORE_FROM, Relative, Status};
use skiff_support::remedy;
use skiff_volume_plan::{
    inventory::{Inventory, Scope, Sight},
    summary::{SELECTED_NODE, age, describe_relative},
};

use super::{
    adoption, backups,
    claim::{Claim, split},
    class,
    connection::{Connection, code},
    fill,
    inheritance::{self, SettingTexts},
};
use crate::{
    args::RestoreVolumeArgs,
    output::{printable, say},
};

pub async fn restore(api: &Connection, args: &RestoreVolumeArgs) -> Result<()> {
    let given = args.source.claim.as_str();
    let (source, id) = given
        .split_once('@')
        .map_or((given, None), |(claim, id)| (claim, Some(id)));
    ensure!(id != Some(""), "{given} lacks an ID after the @");
    let (namespace, source) = split(api, source)?;
    let name = args.to.strip_prefix(&format!("{namespace}/")).unwrap_or(&args.to);
    ensure!(is_name(name), "--to must name a claim in namespace {namespace}");
    let repository = args.repository.as_deref().unwrap_or_default();
    let listing = backups::find(api, repository, namespace, source).await?;
    let original = match Claim::find(api, &format!("{namespace}/{source}")).await {
        Err(error) if code(&error) == Some(404) => None,
        found => Some(found?),
    };
    let backup = choose(&listing, id, original.as_ref());
    if backup.is_err() {
        adoption::note_foreign(&listing);
    }
    if id.is_none() || backup.is_err() {
        backups::ensure_complete(&listing)?;
    }
    let backup = backup.with_context(|| format!("restore {given}"))?;
    if name == source
        && let Some(existing) = &original
    {
        bail!(
            "claim {existing} already exists; choose another name, or put the backup in its place with {}",
            remedy!("volume recover {existing} --from @{:.8}", backup.id)
        );
    }
    let mut spec = match &original {
        Some(original) => fill::spec_like(original),
        None => spec_of(&backup.shape),
    };
    spec["resources"]["requests"]["storage"] = json!(backup.capacity);
    spec["storageClassName"] = match &args.storage_class {
        Some(class) => json!(class),
        None => json!(class::for_restore(api, original.as_ref(), &backup.shape.storage_class).await?),
    };
    let mut annotations =
        json!({RESTORE_FROM: format!("{source}@{}", backup.id), BACKUP_REPOSITORY: backup.repository});
    let settings = match &original {
        Some(original) => Some(inheritance::settings_of(original)),
        None => recorded_settings(&listing, backup),
    };
    if let Some(settings) = &settings {
        inheritance::apply(&mut annotations, settings);
    }
    let on = api.optional_node_name(args.on.as_deref()).await;
    let node = choose_node(api, on.as_ref(), original.map(|claim| claim.status.owner)).await?;
    if let Some(node) = &node {
        annotations[SELECTED_NODE] = json!(node);
    }
    let mut claim = fill::create(api, namespace, name, annotations, spec).await?;
    let data = data_of(backup.time);
    match node {
        None => say!("created {claim}; it gets {data} on the node of its first pod"),
        Some(_) if args.source.no_wait => say!("created {claim}; it is being filled with {data}"),
        Some(node) => {
            fill::complete(api, &mut claim).await?;
            say!("restored {claim} on {}, with {data}", printable(&node));
        }
    }
    match &settings {
        Some(settings) => inheritance::report(&claim, settings),
        None => eprintln!(
            "skiff: warning: the backup is of an earlier release and records no schedule; unless the class of {claim} has \
             one, set {BACKUP_SCHEDULE}"
        ),
    }
    for relative in &claim.status.relatives {
        if matches!(relative, Relative::Volume { .. }) {
            let text = printable(&describe_relative(relative, &claim.to_string()));
            eprintln!("skiff: warning: later writes may be in {text}");
        }
    }
    if backup.shape.reclaim_policy != "Retain" {
        return Ok(());
    }
    let is_retained = retain(api, &claim).await;
    if !is_retained {
        eprintln!(
            "skiff: warning: the volume of the backup had the reclaim policy Retain, and {claim} may not; unless its class says so, set \
             that in its PersistentVolume"
        );
    }
    Ok(())
}

/// Returns the backup with this ID, or else the latest in the inventory of the claim that was backed up.
fn choose<'a>(listing: &'a Listing, id: Option<&str>, original: Option<&Claim>) -> Result<&'a Backup> {
    if let Some(id) = id {
        return Ok(named(&listing.backups, id)?);
    }
    if let Some(original) = original {
        original.check_status()?;
    }
    let no_records = Status::default();
    let status = original.map_or(&no_records, |claim| &claim.status);
    let backups = listing.held(original.map_or("", |claim| claim.text("spec.volumeName")));
    let inventory = Inventory::new(status, Sight::Listing(&backups));

    let latest = inventory.latest_backup(Scope::Name, Timestamp::now())?;
    if original.is_some()
        && let Some(volume) = latest.predecessor()
    {
        eprintln!(
            "skiff: warning: the backup {} is not of the claim's present volume, but of {}, which had its name",
            latest.name(),
            printable(volume)
        );
    }
    if let Some(later) = inventory
        .backups()
        .find(|other| other.is_given_up && other.continues(latest))
    {
        eprintln!(
            "skiff: the later backup {} is not used, because a recovery gave it up",
            later.name()
        );
    }
    Ok(named(&listing.backups, &latest.id.to_string())?)
}

/// Returns the last settings that the volume of a backup is known to have had.
fn recorded_settings(listing: &Listing, backup: &Backup) -> Option<SettingTexts> {
    let of_volume = listing
        .backups
        .iter()
        .filter(|other| other.volume == backup.volume);
    let recording = of_volume.filter(|other| other.shape.settings.is_some());
    recording.max_by_key(|other| other.time)?.shape.settings.clone()
}

/// Returns the spec of a claim that no longer exists, without its class and size.
fn spec_of(shape: &Shape) -> Value {
    let mut spec = json!({"accessModes": ["ReadWriteOnce"]});
    if !shape.access_modes.is_empty() {
        spec["accessModes"] = json!(shape.access_modes);
    }
    spec
}

/// Gives the volume of a new claim the policy `Retain`, unless its class does. Returns whether the volume is
/// known to have that policy.
async fn retain(api: &Connection, claim: &Claim) -> bool {
    if class::is_known_to_retain(api, claim).await {
        return true;
    }
    let path = format!("/api/v1/persistentvolumes/pvc-{}", claim.uid());
    let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    api.send(Method::PATCH, &path, &patch).await.is_ok()
}

/// Returns the node of a restored volume, or `None` to leave that to the scheduler.
async fn choose_node(
    api: &Connection,
    wanted: Option<&String>,
    original: Option<String>,
) -> Result<Option<String>> {
    let nodes = match api.get("/api/v1/nodes").await {
        Err(error) if code(&error) == Some(403) => return Ok(wanted.cloned()),
        nodes => nodes?,
    };
    let usable = json::list(&nodes, "items")
        .iter()
        .filter(|node| node.is_ready() && !node.is_cordoned());
    let mut usable: Vec<_> = usable
        .filter_map(|node| node["metadata"]["name"].as_str().map(String::from))
        .collect();
    Ok(match wanted {
        Some(name) if !usable.contains(name) => bail!("there is no ready, schedulable node {name}"),
        Some(name) => Some(name.clone()),
        None if usable.len() == 1 => usable.pop(),
        None => original.filter(|name| usable.contains(name)),
    })
}

pub fn data_of(time: Timestamp) -> String {
    format!("the data of {time:.0} ({} old)", age(time, Timestamp::now()))
}
