//! Publishes states of this node in annotations of its Node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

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

/// Annotations by key; `None` for one that must be absent.
pub(crate) type Annotations = BTreeMap<&'static str, Option<String>>;

/// Renders a state as JSON under `key`, and the default state as no annotation.
pub(crate) fn json<T: Default + PartialEq + Serialize>(key: &'static str) -> impl Fn(&T) -> Annotations {
    move |state| [(key, (*state != T::default()).then(|| json!(state).to_string()))].into()
}

/// Starts a task that keeps annotations of the Node equal to the rendered state. `None` leaves the previous
/// agent's annotations in place.
pub(crate) fn publish<T: Send + Sync + 'static>(
    context: &Arc<Context>,
    state: watch::Receiver<Option<T>>,
    render: impl Fn(&T) -> Annotations + Send + 'static,
) {
    context.tasks.spawn(follow(Arc::clone(context), state, render));
}

async fn follow<T>(
    context: Arc<Context>,
    mut state: watch::Receiver<Option<T>>,
    render: impl Fn(&T) -> Annotations,
) {
    let api: Api<Node> = Api::all(context.node.client.clone());
    let mut node = context.node.object.subscribe();
    loop {
        let current = node.borrow_and_update().clone();
        let wanted = state.borrow_and_update().as_ref().map(&render);
        if let Some((node, wanted)) = current.zip(wanted)
            && wanted
                .iter()
                .any(|(key, value)| node.annotations().get(*key) != value.as_ref())
        {
            let patch = Patch::Merge(json!({"metadata": {"annotations": wanted}}));
            if let Err(error) = api
                .patch(&context.node.name, &PatchParams::default(), &patch)
                .await
            {
                warn!(%error, keys = ?wanted.keys(), "annotating the Node failed");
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
