//! StorageVersionMigration: rewrites the objects of a custom resource in its storage version, then drops the
//! other versions from `status.storedVersions` of its definition. A built-in resource has only one stored
//! version, so its migration succeeds at once.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::{
    api::storagemigration::v1::StorageVersionMigration as Migration,
    apimachinery::pkg::apis::meta::v1::Condition,
};
use serde_json::{Value, json};
use skiff_resources::value::{flag, list, text};

use crate::{
    ResourceKind,
    lifecycle::crd::Definition,
    machinery::{
        Client, Context, Error, Object as _, ObjectController, Outcome, Wait, client::api_error, listen,
        resource_of,
    },
};

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// Objects that are rewritten at once.
const PARALLEL: usize = 16;
/// The retry interval until the catalog has the new storage version.
const RETRY: Duration = Duration::from_secs(1);

pub fn controller(client: Client) -> ObjectController<Migration> {
    let queue = listen::queue::<Migration>(&client.caches);
    ObjectController::new(client, queue, 2, reconcile)
}

async fn reconcile(context: Arc<Context>, migration: Arc<Migration>) -> Outcome {
    let Context { client, queue } = &*context;
    if is_true(&migration, SUCCEEDED) || is_true(&migration, FAILED) {
        return Ok(None);
    }
    let Some(wanted) = migration.spec.as_ref().map(|spec| &spec.resource) else {
        return Ok(None);
    };
    let mut kinds = client.api.kinds().into_iter();
    let kind = kinds.find(|kind| kind.group == wanted.group && kind.plural == wanted.resource);
    let Some(kind) = kind.filter(|kind| !kind.is_aggregated) else {
        return report(client, &migration, FAILED, "this server stores no such resource").await;
    };
    if !is_true(&migration, RUNNING) {
        // The change queues it again.
        return report(client, &migration, RUNNING, "objects are being rewritten").await;
    }
    if kind.is_custom {
        let migrated = migrate(client, &kind).await;
        let wait = Wait::from_failure("MigrationFailed", "rewrite the objects", &migrated);
        client.note_wait(queue, &migration.key(), &*migration, wait);
        if !migrated? {
            return Ok(Some(RETRY));
        }
    }
    report(
        client,
        &migration,
        SUCCEEDED,
        "all objects are in the storage version",
    )
    .await
}

/// Returns false if `kind` is not in the current storage version.
async fn migrate(client: &Client, kind: &ResourceKind) -> Result<bool, Error> {
    let api = &client.api;
    let definitions = resource_of::<Definition>();
    let name = format!("{}.{}", kind.plural, kind.group);
    let definition = api.get(definitions, "", &name).await;
    let definition = definition.map_err(api_error("get", definitions, "", &name))?;
    let mut versions = list(&definition, "spec.versions").iter();
    if !versions.any(|version| flag(version, "storage") && version["name"] == kind.version) {
        return Ok(false);
    }
    let objects = api.list(kind.name(), "").await;
    let objects = objects.map_err(api_error("list", kind.name(), "", ""))?;
    let writes: Vec<_> = objects
        .iter()
        .map(|object| rewrite(client, kind, object))
        .collect();
    stream::iter(writes)
        .buffer_unordered(PARALLEL)
        .try_collect::<()>()
        .await?;
    // If the definition has changed meanwhile, this conflicts and the migration starts again.
    let patch = json!({"metadata": {"resourceVersion": definition["metadata"]["resourceVersion"]},
        "status": {"storedVersions": [kind.version]}});
    let patched = api.patch(definitions, "", &name, "status", &patch).await;
    patched.map_err(api_error("patch", definitions, "", &name))?;
    Ok(true)
}

/// An empty patch stores a custom object in the storage version.
async fn rewrite(client: &Client, kind: &ResourceKind, object: &Value) -> Result<(), Error> {
    let namespace = text(object, "metadata.namespace");
    let name = text(object, "metadata.name");
    client.merge(kind.name(), namespace, name, &json!({})).await
}

/// Makes `phase` the only true one of the three conditions.
async fn report(client: &Client, old: &Migration, phase: &str, message: &str) -> Outcome {
    let mut new = old.clone();
    let status = new.status.get_or_insert_default();
    // All kinds share one sequence of revisions, so the migration covers every write up to its own.
    if phase == RUNNING && status.resource_version.is_none() {
        status.resource_version.clone_from(&old.metadata.resource_version);
    }
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != phase);
    for running in conditions
        .iter_mut()
        .filter(|condition| condition.type_ == RUNNING)
    {
        running.status = "False".into();
        running.message.clear();
        running.last_transition_time = client.time();
    }
    conditions.push(Condition {
        type_: phase.into(),
        status: "True".into(),
        reason: format!("StorageVersionMigration{phase}"),
        message: message.into(),
        last_transition_time: client.time(),
        observed_generation: None,
    });
    client.patch(old, &new, "status").await?;
    Ok(None)
}

fn is_true(migration: &Migration, type_: &str) -> bool {
    let mut conditions = migration
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == type_ && condition.status == "True")
}
