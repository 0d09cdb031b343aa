//! The node's part in attaching a volume.
//!
//! The controller detaches only a volume that is not in the Node's `volumesInUse`, and first takes it out of
//! `volumesAttached`. The node writes the former and then reads the latter, so it never stages a volume that
//! is being detached.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use http::Method;
use k8s_openapi::api::core::v1::{Node, NodeStatus};
use serde_json::{Value, json};
use skiff_formats::json;
use skiff_node_client::retry;

use crate::{
    api::{STORAGE, strings},
    context::Context,
    error::Error,
    messages::Map,
    record,
    request::Request,
};

/// How long a pod waits for an attachment before it gets an event.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(15);

fn status(node: &Option<Arc<Node>>) -> Option<&NodeStatus> {
    node.as_ref()?.status.as_ref()
}

/// Keeps the Node's `volumesInUse` equal to [`Context::in_use`].
#[tracing::instrument(name = "csi_volumes_in_use", skip_all)]
pub(crate) async fn report_in_use(context: Arc<Context>) {
    let mut own = context.node.object.subscribe();
    let mut in_use = context.in_use.subscribe();
    let mut backoff = retry::backoff(Duration::from_secs(5));
    drop(own.wait_for(Option::is_some).await);
    loop {
        let listed = status(&own.borrow_and_update()).and_then(|status| status.volumes_in_use.clone());
        let listed: BTreeSet<_> = listed.into_iter().flatten().collect();
        let known = in_use.borrow_and_update().clone();
        // A volume whose record cannot be read may be mounted.
        let is_unknown = |name: &&String| {
            let path = record::path(&context.data_dir, name);
            context
                .unreadable
                .iter()
                .any(|unreadable| path.starts_with(unreadable))
        };
        let wanted: BTreeSet<_> = known
            .keys()
            .chain(listed.iter().filter(is_unknown))
            .cloned()
            .collect();
        if wanted != listed || known.values().any(|is_reported| !is_reported) {
            let patch = json!({"status": {"volumesInUse": (!wanted.is_empty()).then_some(&wanted)}});
            let path = format!("{}/status", context.node_path());
            if let Err(error) = context.api.send(Method::PATCH, &path, patch).await {
                error.log("failed to report the volumes in use");
                tokio::time::sleep(backoff.next_jittered()).await;
                continue;
            }
            backoff.reset();
            context.in_use.send_if_modified(|names| {
                let mut is_changed = false;
                for (name, is_reported) in names {
                    if !*is_reported && wanted.contains(name) {
                        *is_reported = true;
                        is_changed = true;
                    }
                }
                is_changed
            });
        }
        tokio::select! {
            _ = own.changed() => {}
            _ = in_use.changed() => {}
        }
    }
}

/// Reports the volume with the unique `name` as in use, waits until it is attached, and returns its publish
/// context.
pub(crate) async fn wait(context: &Context, name: &str, request: &Request) -> Result<Map, Error> {
    context.in_use.send_modify(|names| {
        names.entry(name.to_owned()).or_default();
    });
    let mut own = context.node.object.subscribe();
    let mut in_use = context.in_use.subscribe();
    let is_listed = |node: &Option<Arc<Node>>| {
        let attached = status(node).and_then(|status| status.volumes_attached.as_ref());
        attached.into_iter().flatten().any(|volume| volume.name == name)
    };
    let listed = tokio::time::timeout(ATTACH_TIMEOUT, async {
        drop(in_use.wait_for(|names| names.get(name) == Some(&true)).await);
        drop(own.wait_for(is_listed).await);
    });
    let is_listed = if listed.await.is_ok() {
        // The Node is read again, because the watch may lag behind the report of `volumesInUse`.
        let node = context.api.get(&context.node_path()).await?;
        json::list(&node, "status.volumesAttached")
            .iter()
            .any(|volume| volume["name"] == name)
    } else {
        false
    };
    let publish_context = publish_context(context, request).await?;
    if is_listed {
        return Ok(publish_context);
    }
    Err(Error::NotAttached {
        name: request.attachment(&context.node.name),
        reason: "the Node's status does not list it yet".into(),
    })
}

/// Returns the publish context of an attached volume.
pub(crate) async fn publish_context(context: &Context, request: &Request) -> Result<Map, Error> {
    let name = request.attachment(&context.node.name);
    let attachment = match context
        .api
        .get(&format!("{STORAGE}/volumeattachments/{name}"))
        .await
    {
        // A node may read only attachments that exist.
        Err(error) if matches!(error.status(), Some(403 | 404)) => Value::Null,
        result => result?,
    };
    let status = &attachment["status"];
    let reason = if attachment.is_null() {
        "it does not exist; the volume may still be attached to another node"
    } else if !attachment["metadata"]["deletionTimestamp"].is_null() {
        "it is being deleted"
    } else if status["attached"] == true {
        return Ok(strings(&status["attachmentMetadata"]));
    } else {
        let silence =
            "no attacher has responded; a driver without one needs a CSIDriver with attachRequired: false";
        status["attachError"]["message"].as_str().unwrap_or(silence)
    };
    Err(Error::NotAttached {
        name,
        reason: reason.to_owned(),
    })
}
