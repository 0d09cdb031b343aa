//! Namespace: empties a terminating namespace, pods first, and then removes its finalizer.

mod plan;

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Namespace;
use serde_json::json;
use skiff_support::chain;

use crate::{
    lifecycle::garbage::Graph,
    machinery::{
        Client, Context, Error, Key, Object, ObjectController, Outcome, Queue, Wait, client::api_error,
        resource_of,
    },
};
use plan::{Content, Plan, content_failure, plan, report_refusal};

/// The finalizer in `spec.finalizers` that is ours.
const FINALIZER: &str = "kubernetes";
/// The polling interval while objects remain and no deletion is reported.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

pub fn controller(client: Client, graph: &Graph) -> ObjectController<Namespace> {
    let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
    let q = queue.clone();
    client.caches.namespaces.listen(move |old, new| {
        // The text of a failure may differ each time, so its report must not start the next attempt.
        let is_report = old.is_some_and(|old| old.is_terminating())
            && new.is_some_and(|new| content_failure(new).is_some());
        if let Some(namespace) = new.filter(|n| n.is_terminating() && !is_report) {
            q.add(namespace.key());
        }
    });
    let q = queue.clone();
    let caches = Arc::downgrade(&client.caches);
    graph.on_removed(move |namespace| {
        let namespace = caches.upgrade().and_then(|c| c.namespaces.get("", namespace));
        if let Some(namespace) = namespace.filter(|n| n.is_terminating()) {
            q.add(namespace.key());
        }
    });
    ObjectController::new(client, queue, 8, reconcile)
}

async fn reconcile(context: Arc<Context>, namespace: Arc<Namespace>) -> Outcome {
    let Context { client, queue } = &*context;
    let key = namespace.key();
    if !namespace.is_terminating() {
        return Ok(None);
    }
    if !finalizers(&namespace).iter().any(|f| f == FINALIZER) {
        let other = finalizers(&namespace).first();
        let wait = other.map(|name| Wait::for_deletion(&format!("the finalizer {name} in spec.finalizers")));
        client.note_wait(queue, &key, &*namespace, wait);
        return Ok(None);
    }
    let content = content(client, &key.name).await?;
    queue.pace(&key, content.iter().map(|kind| kind.objects.len()).sum());
    let Plan { delete, status, done } = plan(&namespace, &content, client.now());
    let mut new = (*namespace).clone();
    new.status = Some(status);
    let written = client.patch(&*namespace, &new, "status").await?;
    let deleted = client.delete_listed(delete).await;
    let wait = wait_of(&content, deleted.as_ref().err());
    client.note_wait(queue, &key, &*namespace, wait);
    if let Err(error) = &deleted {
        let current = written.as_ref().unwrap_or(&namespace);
        let mut new = (**current).clone();
        report_refusal(&mut new, &chain(error), client.now());
        client.patch(&**current, &new, "status").await?;
    }
    deleted?;
    if done {
        finalize(client, &key.name, namespace.uid()).await?;
        return Ok(None);
    }
    Ok(Some(POLL_INTERVAL))
}

async fn content(client: &Client, namespace: &str) -> Result<Vec<Content>, Error> {
    let kinds = client.api.kinds().into_iter();
    let lists = kinds.filter(|kind| kind.namespaced).map(|kind| async move {
        let objects = client.api.list_metadata(kind.name(), namespace).await;
        let (objects, failure) = match objects {
            Ok(objects) => (objects, None),
            Err(error) if kind.is_aggregated || (kind.is_custom && error.code != 404) => {
                (Vec::new(), Some(error.message))
            }
            Err(error) => return Err(api_error("list", kind.name(), namespace, "")(error)),
        };
        Ok(Content {
            kind,
            objects,
            failure,
        })
    });
    futures::future::try_join_all(lists).await
}

async fn finalize(client: &Client, name: &str, uid: &str) -> Result<(), Error> {
    let r = resource_of::<Namespace>();
    let live = match client.find(r, "", name).await? {
        Some(live) if live["metadata"]["uid"] == uid => live,
        _ => return Ok(()),
    };
    let mut new = (*live).clone();
    let left = skiff_formats::json::list(&live, "spec.finalizers")
        .iter()
        .filter(|f| *f != FINALIZER);
    new["spec"]["finalizers"] = json!(left.collect::<Vec<_>>());
    match client.api.update(r, "finalize", &new).await {
        Err(error) if error.code != 404 => Err(api_error("update", r, "", name)(error)),
        _ => Ok(()),
    }
}

/// Returns what the deletion of a namespace with this content waits for.
fn wait_of(content: &[Content], failure: Option<&Error>) -> Option<Wait> {
    let remaining = content.iter().filter_map(|it| Some((it, it.objects.first()?)));
    // The other objects are deleted only after the pods.
    if let Some((it, object)) = remaining.min_by_key(|(it, _)| !it.is_pods()) {
        return Some(Wait::for_content(&it.kind, object, failure));
    }
    let (kind, failure) = content
        .iter()
        .find_map(|it| Some((&it.kind, it.failure.as_ref()?)))?;
    Some(Wait::for_deletion(&format!(
        "a list of {}.{}, which fails: {failure}",
        kind.plural, kind.group
    )))
}

fn finalizers(namespace: &Namespace) -> &[String] {
    namespace
        .spec
        .as_ref()
        .and_then(|s| s.finalizers.as_deref())
        .unwrap_or_default()
}
