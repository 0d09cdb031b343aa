//! Access to backup repositories. A node gets the key and permits for a volume that it owns, and a user a
//! list of backups.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use http::Response;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_auth::Attributes;
use skiff_backup_repository::{
    ACCESS_PATH, AccessRequest, Definition, Error, Grant, LIST_PATH, Operation, Owner, REPOSITORIES_PATH,
    SECRET_NAMESPACE, SECRET_PREFIX,
    catalog::{Listing, Shape},
    is_name, rejections,
};
use skiff_formats::json::text;
use skiff_protocol::names::local_volume::NODE_LABEL;
use skiff_protocol::volume::{AWAITS_CONFIRMATION, Origin, PLACEMENT, Placement, RESTORE_FROM, Settings};
use skiff_store::{Entry, key};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

use crate::{
    app::App,
    confirmation, earlier_releases, keyspace,
    request::{Call, RequestInfo, body},
    response::{self, Body},
    status::Status,
    storage::{authz, meta},
};

/// The most concurrent listings of one repository. This bounds their memory, and the threads that a hung
/// filesystem can hold.
const LISTINGS_PER_REPOSITORY: usize = 3;
const LIST_TIMEOUT: Duration = Duration::from_secs(55);

pub(crate) fn is_ours(info: &RequestInfo) -> bool {
    matches!(
        (info.verb, &*info.path),
        ("post", ACCESS_PATH | REPOSITORIES_PATH) | ("get", LIST_PATH)
    )
}

/// Authorizes and answers a request.
pub(crate) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    if call.info.path == LIST_PATH {
        return list(app, call).await;
    }
    let node = call
        .user
        .node()
        .ok_or_else(|| authz::refusal(&call.user, &call.info, "only nodes may use backup repositories"))?;
    let wants_names = call.info.path == REPOSITORIES_PATH;
    let request = serde_json::from_slice(&body::read(call.request.into_body()).await?);
    let request = request.map_err(|error| Status::bad_request(error.to_string()))?;
    access(app, node, request, wants_names).await
}

async fn access(
    app: &App,
    node: &str,
    request: AccessRequest,
    wants_names: bool,
) -> Result<Response<Body>, Status> {
    // A stale member would still serve a fenced owner.
    app.registry.fresh(None).await?;
    let volume = app
        .registry
        .try_peek("", "persistentvolumes", "", &request.volume)?
        .unwrap_or_default();
    let namespace = text(&volume, "spec.claimRef.namespace");
    let own_name = text(&volume, "spec.claimRef.name");
    let own_claim = app
        .registry
        .try_peek("", "persistentvolumeclaims", namespace, own_name)?
        .unwrap_or_default();
    let (placement, claim) = assignment(&volume, &own_claim, node, request.is_backup).ok_or_else(|| {
        Status::denied(format!(
            "node {node} has no order to back up or restore this volume"
        ))
    })?;
    if wants_names {
        let names = usable_repositories(app, namespace)
            .await?
            .into_iter()
            .map(|(name, _)| name);
        return response::json(&Vec::from_iter(names));
    }
    let is_change = matches!(
        request.operation,
        Some((_, Operation::Write(_) | Operation::Delete(_)))
    );
    if (request.is_backup || is_change) && confirmation::is_pending(app.registry.store()) {
        return Err(Status::denied(AWAITS_CONFIRMATION));
    }
    if placement.fill.is_some() && request.operation.is_none() {
        earlier_releases::require_owner_check(node, request.checks_owner)?;
    }
    let name = repository(&placement, &request).ok_or_else(|| {
        Status::denied(format!(
            "node {node} may use only the repository that the volume's order names"
        ))
    })?;
    let definition = definition(app, &name, namespace)?;
    let dir = format!("{namespace}/{claim}");
    let scope = format!(
        "{} {} {}/{dir}",
        placement.epoch,
        definition.id.as_deref().unwrap_or_default(),
        definition.location
    );
    if let Some((granted, operation)) = request.operation {
        if granted != scope {
            return Err(Status::conflicting(
                "the volume's owner or backup repository has changed",
            ));
        }
        // An owner without a backup order may still record which of its volume's backups a user has given up.
        let is_own_record = placement.fill.is_none()
            && matches!(&operation, Operation::Write(path) if *path == rejections::path(&dir, &request.volume));
        if !operation.is_within(&dir, request.is_backup || is_own_record) {
            return Err(Status::denied(format!(
                "the operation is outside the node's access to {dir}"
            )));
        }
        let permit = definition.permit(&operation, request.checksum.as_deref());
        return response::json(&permit.map_err(Status::internal)?);
    }
    let location = definition.location.clone();
    let root = spawn_blocking(move || definition.root_key())
        .await
        .map_err(Status::internal)?;
    let root = root.map_err(|error| unusable(&name, &error))?;
    let restore_from = meta::annotation(&own_claim, RESTORE_FROM);
    let owner = owners(app, namespace)?.remove(namespace);
    let owner = owner.ok_or_else(|| Status::denied(format!("namespace {namespace} does not exist")))?;
    let setting = |key: &str| {
        let [own, inherited] =
            [&own_claim, &volume].map(|object| object["metadata"]["annotations"][key].as_str());
        own.or(inherited)
    };
    let settings = Settings::texts(&setting);
    response::json(&Grant {
        scope,
        repository: name,
        location,
        marker: root.marker(),
        key: root.claim_key(&dir),
        namespace: namespace.into(),
        owner: Some(owner),
        is_recovery: claim == own_name && restore_from.trim() != claim,
        claim,
        claim_uid: text(&own_claim, "metadata.uid").into(),
        capacity: text(&volume, "spec.capacity.storage").into(),
        shape: Shape {
            storage_class: text(&volume, "spec.storageClassName").into(),
            access_modes: serde_json::from_value(own_claim["spec"]["accessModes"].clone())
                .unwrap_or_default(),
            reclaim_policy: text(&volume, "spec.persistentVolumeReclaimPolicy").into(),
            settings: Some(settings),
        },
    })
}

/// Returns the namespace of this name if it exists, or all namespaces if the name is empty.
fn owners(app: &App, name: &str) -> Result<BTreeMap<String, Owner>, Status> {
    let store = app.registry.store();
    let cluster = app.registry.try_peek("", "namespaces", "", "kube-system")?;
    let cluster = cluster.ok_or_else(|| Status::unavailable("namespace kube-system does not exist yet"))?;
    let entries = if name.is_empty() {
        keyspace::entries(store, key::prefix("", "namespaces", None))?
    } else {
        Vec::from_iter(store.get(&key::object("", "namespaces", "", name)))
    };
    let describe = |entry: &Entry| {
        let namespace = app.registry.parse(entry)?;
        let owner = Owner::new(&namespace, entry.create_revision, text(&cluster, "metadata.uid"));
        Ok((text(&namespace, "metadata.name").to_owned(), owner))
    };
    entries.iter().map(describe).collect()
}

/// Returns the placement, and the claim whose backups `node` may use for a volume.
fn assignment(volume: &Value, claim: &Value, node: &str, is_backup: bool) -> Option<(Placement, String)> {
    let placement: Placement =
        serde_json::from_str(volume["metadata"]["annotations"][PLACEMENT].as_str()?).ok()?;
    let name = match placement.fill.as_ref().map(|fill| &fill.origin) {
        // A backup that ended during a failover would be newer than the copy that takes over.
        None if !is_backup || (placement.backup.is_some() && !placement.is_replacing()) => {
            text(claim, "metadata.name").to_owned()
        }
        Some(Origin::Backup { claim, .. }) if !is_backup => claim.clone(),
        _ => return None,
    };
    // A released volume gives no access to the backups of a later claim of the same name.
    let is_claimed = claim["metadata"]["uid"].as_str()? == text(volume, "spec.claimRef.uid");
    (volume["metadata"]["labels"][NODE_LABEL] == node && is_claimed && is_name(&name))
        .then_some((placement, name))
}

/// Returns the repository of a request. Only an owner that reads its own claim's backups may choose one.
fn repository(placement: &Placement, request: &AccessRequest) -> Option<String> {
    let configured = placement.settings.backup_repository.as_ref();
    let name = match (
        placement.fill.as_ref().map(|fill| &fill.origin),
        &request.repository,
    ) {
        (Some(Origin::Backup { repository, .. }), None) => repository.as_ref().or(configured),
        (_, None) => configured,
        (None, Some(wanted)) if !request.is_backup => Some(wanted),
        (_, Some(_)) => return None,
    };
    Some(name.cloned().unwrap_or_default())
}

/// Returns the repositories that a namespace may use. One whose Secret is invalid has no definition.
async fn usable_repositories(
    app: &App,
    namespace: &str,
) -> Result<Vec<(String, Option<Definition>)>, Status> {
    let secrets = app.registry.built_in("", "secrets")?;
    let mut found = Vec::new();
    for secret in app
        .registry
        .list_metadata(secrets, SECRET_NAMESPACE)
        .await?
        .iter()
    {
        if let Some(name) = text(secret, "metadata.name").strip_prefix(SECRET_PREFIX) {
            match definition(app, name, namespace) {
                Err(status) if status.code == 403 => {}
                defined => found.push((name.to_owned(), defined.ok())),
            }
        }
    }
    Ok(found)
}

/// Returns a repository's definition. Fails unless it admits `namespace`, or `namespace` is empty.
fn definition(app: &App, name: &str, namespace: &str) -> Result<Definition, Status> {
    let secret = app
        .registry
        .try_peek("", "secrets", SECRET_NAMESPACE, &format!("{SECRET_PREFIX}{name}"))?;
    let Some(secret) = secret else {
        let message = format!("there is no backup repository {name:?}; see `skiff volume repository`");
        return Err(Status::new(422, "Invalid", message));
    };
    let definition = Definition::from_secret(&secret).map_err(|error| unusable(name, &error))?;
    if !namespace.is_empty() && !definition.admits(namespace) {
        let message = format!("namespace {namespace} may not use backup repository {name}");
        return Err(Status::denied(message));
    }
    Ok(definition)
}

async fn list(app: &App, call: Call) -> Result<Response<Body>, Status> {
    let [only, namespace, claim] =
        ["repository", "namespace", "claim"].map(|key| call.query.get(key).unwrap_or_default().to_owned());
    let may_list_claims = |namespace: &str| {
        let wanted = Attributes {
            verb: "list",
            resource: "persistentvolumeclaims",
            namespace,
            ..Default::default()
        };
        app.registry.authorize(&call.user, &wanted).is_allowed()
    };
    let sees_all = may_list_claims("");
    if !may_list_claims(&namespace) {
        return Err(authz::refusal(
            &call.user,
            &call.info,
            "listing backups needs permission to list their namespace's claims",
        ));
    }
    app.registry.fresh(None).await?;
    let mut listing = Listing {
        owners: owners(app, &namespace)?,
        ..Listing::default()
    };
    let mut definitions = Vec::new();
    if only.is_empty() {
        for (name, definition) in usable_repositories(app, &namespace).await? {
            match definition {
                Some(definition) => definitions.push((name, definition)),
                None => listing.problems.push((name, "its Secret is invalid".into())),
            }
        }
    } else {
        definitions.push((only.clone(), definition(app, &only, &namespace)?));
    }
    let parts = definitions.iter().map(|(name, definition)| {
        tokio::time::timeout(
            LIST_TIMEOUT,
            list_one(
                name.clone(),
                definition.clone(),
                namespace.clone(),
                claim.clone(),
                listing.owners.clone(),
            ),
        )
    });
    let parts = futures::future::join_all(parts).await;
    for (part, (name, _)) in parts.into_iter().zip(definitions) {
        let Ok(part) = part else {
            listing.problems.push((name, "it did not answer in time".into()));
            continue;
        };
        let part = part?;
        listing.backups.extend(part.backups);
        listing.problems.extend(part.problems);
        listing.foreign.extend(part.foreign);
    }
    if !sees_all {
        for foreign in &mut listing.foreign {
            foreign.claims.clear();
        }
    }
    response::json(&listing)
}

async fn list_one(
    name: String,
    definition: Definition,
    namespace: String,
    claim: String,
    owners: BTreeMap<String, Owner>,
) -> Result<Listing, Status> {
    // A namespace has one place in the repository's queue, however often it asks.
    let permits = (
        acquire_permit(format!("{name}/{namespace}"), 1).await?,
        acquire_permit(name.clone(), LISTINGS_PER_REPOSITORY).await?,
    );
    let listed = spawn_blocking(move || {
        let _permits = permits;
        let mut listing = Listing {
            owners,
            ..Listing::default()
        };
        listing.add(&name, &definition, &namespace, &claim);
        listing
    });
    listed.await.map_err(Status::internal)
}

async fn acquire_permit(queue: String, places: usize) -> Result<OwnedSemaphorePermit, Status> {
    static QUEUES: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());
    QUEUES.lock().retain(|_, queue| Arc::strong_count(queue) > 1);
    let queue = Arc::clone(
        QUEUES
            .lock()
            .entry(queue)
            .or_insert_with(|| Semaphore::new(places).into()),
    );
    queue.acquire_owned().await.map_err(Status::internal)
}

fn unusable(name: &str, error: &Error) -> Status {
    Status::new(422, "Invalid", format!("backup repository {name}: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_chooses_the_repository_only_to_read_its_own_claim() {
        let chosen = |fill: Value, is_backup, wanted: Option<&str>| {
            let placement = json!({"settings": {"backupRepository": "own"}, "fill": fill});
            let request = json!({"volume": "v", "isBackup": is_backup, "repository": wanted});
            let placement = serde_json::from_value(placement).unwrap();
            repository(&placement, &serde_json::from_value(request).unwrap())
        };
        let fill = || json!({"id": "1", "origin": {"backup": {"claim": "old", "repository": "far"}}});
        assert_eq!(chosen(Value::Null, true, None).unwrap(), "own");
        assert_eq!(chosen(Value::Null, false, Some("other")).unwrap(), "other");
        assert_eq!(chosen(fill(), false, None).unwrap(), "far");
        assert_eq!(chosen(Value::Null, true, Some("other")), None);
        assert_eq!(chosen(fill(), false, Some("other")), None);
    }

    #[test]
    fn only_the_owner_of_a_claimed_volume_gets_access_and_writes_only_for_its_order() {
        let granted = |placement: &Value, uid: &str, node, is_backup| {
            let metadata =
                json!({"labels": {NODE_LABEL: "a"}, "annotations": {PLACEMENT: placement.to_string()}});
            let volume = json!({"metadata": metadata, "spec": {"claimRef": {"uid": "1"}}});
            let claim = json!({"metadata": {"name": "own", "uid": uid}});
            assignment(&volume, &claim, node, is_backup).map(|(_, claim)| claim)
        };
        let backup = json!({"backup": {"id": "1", "time": "2026-01-01T00:00:00Z"}});
        let fill = |claim: &str| json!({"backup": backup["backup"], "fill": {"id": "1", "origin": {"backup": {"claim": claim}}}});
        assert_eq!(granted(&backup, "1", "a", true).unwrap(), "own");
        assert_eq!(granted(&fill("old"), "1", "a", false).unwrap(), "old");
        assert_eq!(granted(&backup, "1", "b", true), None);
        assert_eq!(granted(&backup, "2", "a", true), None);
        assert_eq!(granted(&backup, "1", "a", false).unwrap(), "own");
        assert_eq!(granted(&backup, "1", "b", false), None);
        assert_eq!(granted(&json!({}), "1", "a", true), None);
        assert_eq!(granted(&fill("old"), "1", "a", true), None);
        assert_eq!(granted(&fill("../other/old"), "1", "a", false), None);
    }
}
