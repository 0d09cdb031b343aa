//! Deletes the objects of a terminating CustomResourceDefinition, waits for their finalizers, and then
//! removes its own.
//!
//! The API creates no object once the deletion has begun, so an empty list is final.

use std::{sync::Arc, time::Duration};

use skiff_resources::kinds::custom_resource_definition::CLEANUP_FINALIZER;
use skiff_support::chain;

use super::Definition;
use crate::machinery::{
    Client, Context, Error, Key, Object, ObjectController, Outcome, Queue, Wait, client::api_error, listen,
};

/// How often remaining objects are listed again.
const RECHECK: Duration = Duration::from_secs(1);

pub fn controller(client: Client) -> ObjectController<Definition> {
    let queue = listen::queue::<Definition>(&client.caches);
    ObjectController::new(client, queue, 8, reconcile)
}

async fn reconcile(context: Arc<Context>, crd: Arc<Definition>) -> Outcome {
    let Context { client, queue } = &*context;
    if !crd.is_terminating() || !crd.has_finalizer(CLEANUP_FINALIZER) {
        return Ok(None);
    }
    let outcome = delete_objects(client, queue, &crd).await;
    let mut new = (*crd).clone();
    if let Ok(0) = outcome {
        new.set_finalizer(CLEANUP_FINALIZER, false);
        client.patch_if_exists(&*crd, &new, "").await?;
        return Ok(None);
    }
    let (reason, message) = match &outcome {
        Ok(_) => (
            "InstanceDeletionInProgress",
            "CustomResource deletion is in progress".to_owned(),
        ),
        Err(error) => (
            "InstanceDeletionFailed",
            format!("could not issue all deletes: {}", chain(error)),
        ),
    };
    new.status
        .set("Terminating", true, reason, &message, &client.time());
    client.patch(&*crd, &new, "status").await?;
    outcome.map(|_| Some(RECHECK))
}

/// Deletes the objects of a definition, and returns how many there were.
async fn delete_objects(client: &Client, queue: &Queue<Key>, crd: &Definition) -> Result<usize, Error> {
    let kinds = client.api.kinds();
    let mut custom = kinds.iter().filter(|kind| kind.is_custom);
    // One that was never established has none.
    let Some(kind) = custom.find(|kind| kind.group == crd.spec.group && kind.plural == crd.spec.names.plural)
    else {
        return Ok(0);
    };
    let objects = client.api.list_metadata(kind.name(), "").await;
    let objects = objects.map_err(api_error("list", kind.name(), "", ""))?;
    let fresh = objects
        .iter()
        .filter(|object| object["metadata"]["deletionTimestamp"].is_null());
    let fresh = fresh.map(|object| (kind.clone(), object.clone())).collect();
    let deleted = client.delete_listed(fresh).await;
    let failure = deleted.as_ref().err();
    let wait = objects
        .first()
        .map(|object| Wait::for_content(kind, object, failure));
    client.note_wait(queue, &crd.key(), crd, wait);
    deleted.map(|()| objects.len())
}
