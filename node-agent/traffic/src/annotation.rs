//! Publishes a state of this node in an annotation of its Node.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde::Serialize;
use serde_json::json;
use skiff_support::backoff::jittered;
use tokio::sync::watch;
use tracing::warn;

use crate::context::Context;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps a Node annotation equal to the state's JSON, and absent for the default. `None` leaves the previous
/// agent's annotation in place.
pub(crate) async fn publish<T: Clone + Default + PartialEq + Serialize>(
    context: Arc<Context>,
    key: &'static str,
    mut state: watch::Receiver<Option<T>>,
) {
    let api: Api<Node> = Api::all(context.node.client.clone());
    let mut node = context.node.object.subscribe();
    loop {
        let current = node
            .borrow_and_update()
            .clone()
            .zip(state.borrow_and_update().clone());
        if let Some((node, state)) = current {
            let wanted = (state != T::default()).then(|| json!(state).to_string());
            let patch = Patch::Merge(json!({"metadata": {"annotations": {key: wanted}}}));
            if node.annotations().get(key) != wanted.as_ref()
                && let Err(error) = api
                    .patch(&context.node.name, &PatchParams::default(), &patch)
                    .await
            {
                warn!(%error, key, "annotating the Node failed");
                tokio::time::sleep(jittered(RETRY_INTERVAL)).await;
                continue;
            }
        }
        tokio::select! {
            Ok(()) = state.changed() => {}
            Ok(()) = node.changed() => {}
            else => return,
        }
    }
}
