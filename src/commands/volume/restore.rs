//! `skiff volume restore` makes a new claim from a backup, and `recover` refills the volumes of existing claims.

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_backup_repository::{catalog::choose, is_name};
use skiff_volume_protocol::{Action, BACKUP_REPOSITORY, RESTORE_FROM};
use skiff_volume_summary::{SELECTED_NODE, age};

use super::{
    backups,
    claim::{Claim, collection, split},
    connection::{Connection, code},
    fill, interruptible,
};
use crate::{
    cli::{RecoverVolumeArgs, RestoreVolumeArgs},
    output::{confirm, error_chain, printable, say},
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
    let listing = backups::find(
        api,
        args.repository.as_deref().unwrap_or_default(),
        namespace,
        source,
    )
    .await?;
    let backup = choose(&listing.backups, id);
    if id.is_none() || backup.is_err() {
        backups::ensure_complete(&listing)?;
    }
    let backup = backup.with_context(|| format!("restore {given}"))?;

    let original = match Claim::find(api, &format!("{namespace}/{source}")).await {
        Err(error) if code(&error) == Some(404) => None,
        found => Some(found?),
    };
    let mut spec = original
        .as_ref()
        .map_or(json!({"accessModes": ["ReadWriteOnce"]}), fill::spec_like);
    spec["resources"]["requests"]["storage"] = json!(backup.capacity);
    if let Some(class) = &args.storage_class {
        spec["storageClassName"] = json!(class);
    }
    let mut annotations =
        json!({RESTORE_FROM: format!("{source}@{}", backup.id), BACKUP_REPOSITORY: backup.repository});
    let node = choose_node(api, args.on.as_ref(), original.map(|claim| claim.status.owner)).await?;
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
    Ok(())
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
    let is_ready = |node: &&Value| {
        items(&node["status"]["conditions"]).any(|it| it["type"] == "Ready" && it["status"] == "True")
    };
    let usable = items(&nodes["items"])
        .filter(is_ready)
        .filter(|node| node["spec"]["unschedulable"] != true);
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

/// Recovers each volume that it can, and then fails if there were others.
pub async fn recover(api: &Connection, args: &RecoverVolumeArgs) -> Result<()> {
    let claims = match &args.claim {
        Some(claim) => vec![Claim::find_bound(api, claim).await?],
        None => claims_with_backups(api).await?,
    };
    let (total, mut failed) = (claims.len(), 0);
    let mut fail = |claim: &Claim, error: anyhow::Error| {
        eprintln!("skiff: {claim}: {}", printable(&error_chain(&error)));
        failed += 1;
    };
    let (mut planned, mut ordered) = (Vec::new(), Vec::new());
    for claim in claims {
        match show_latest(api, &claim).await {
            Ok(latest) => planned.push((claim, latest)),
            Err(error) => fail(&claim, error),
        }
    }
    let question = "A volume that a ready node still has stays as it is. Return the others to their backups?";
    ensure!(
        planned.is_empty() || args.yes || confirm(question)?,
        "nothing was changed"
    );
    for (mut claim, latest) in planned {
        match claim
            .request(
                api,
                Action::Recover {
                    node: args.on.clone(),
                },
            )
            .await
        {
            Ok(_) if args.no_wait => say!("ordered the recovery of {claim}"),
            Ok(_) => ordered.push((claim, latest)),
            Err(error) => fail(&claim, error),
        }
    }
    interruptible("the recovery goes on: see `skiff volume status -A`", async {
        for (mut claim, latest) in ordered {
            follow(api, &mut claim, latest)
                .await
                .unwrap_or_else(|error| fail(&claim, error));
        }
        Ok(())
    })
    .await?;
    ensure!(failed == 0, "{failed} of {total} volumes were not recovered");
    Ok(())
}

async fn claims_with_backups(api: &Connection) -> Result<Vec<Claim>> {
    let path = api
        .given_namespace
        .as_deref()
        .map_or("/api/v1/persistentvolumeclaims".into(), collection);
    let listed = api.get(&path).await.context("list the claims")?;
    let claims = items(&listed["items"]).cloned().map(Claim::new);
    let claims =
        claims.filter(|claim| claim.is_bound() && claim.text("/metadata/deletionTimestamp").is_empty());
    let (with, without): (Vec<_>, _) =
        claims.partition(|claim| claim.status.placement.settings.backup_repository.is_some());
    for claim in without {
        eprintln!("skiff: warning: {claim} has no backup repository, and is left out");
    }
    ensure!(!with.is_empty(), "no claim has a backup repository");
    Ok(with)
}

/// Prints the backup that a recovery would use. Without one it would only fence the owner, which may have the last copy.
async fn show_latest(api: &Connection, claim: &Claim) -> Result<Option<Timestamp>> {
    let (placement, owner) = (&claim.status.placement, printable(&claim.status.owner));
    if placement.fill.is_some() {
        say!("{claim} on {owner}: its unfinished restore starts again");
        return Ok(None);
    }
    let repository = placement
        .settings
        .backup_repository
        .as_deref()
        .filter(|name| is_name(name));
    let listing = backups::find(
        api,
        repository.context("it has no backup repository")?,
        claim.namespace(),
        claim.name(),
    )
    .await?;
    backups::ensure_complete(&listing)?;
    let mut own = listing.backups;
    own.retain(|backup| backup.volume == claim.text("/spec/volumeName"));
    ensure!(
        !own.is_empty(),
        "its volume has no backup; see `skiff volume backups`"
    );
    let latest = choose(&own, None)?;
    say!(
        "{claim} on {owner}: backup {:.8} has {}",
        latest.id,
        data_of(latest.time)
    );
    Ok(Some(latest.time))
}

async fn follow(api: &Connection, claim: &mut Claim, latest: Option<Timestamp>) -> Result<()> {
    let order = claim.status.placement.fill.as_ref().map(|fill| fill.id);
    claim.reload(api).await?;
    if let Some(reason) = fill::wait(api, claim).await? {
        bail!("{reason}; the node keeps trying until `skiff volume move {claim} --cancel`");
    }
    let node = &claim.status.owner;
    let installed = claim.status.reports.get(node).and_then(|report| report.installed);
    let installed = installed.filter(|installed| order.is_none_or(|id| id == installed.id));
    match installed.map(|installed| installed.seal.time) {
        None => bail!("the recovery was cancelled or replaced; see `skiff volume status {claim}`"),
        // A volume that the node had already is dated now.
        Some(time) if latest.is_none_or(|latest| time <= latest) => {
            say!("recovered {claim} on {}, with {}", printable(node), data_of(time))
        }
        _ => say!(
            "{claim} is on {}, with newer data than that backup",
            printable(node)
        ),
    }
    Ok(())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn data_of(time: Timestamp) -> String {
    format!("the data of {time:.0} ({} old)", age(time, Timestamp::now()))
}
