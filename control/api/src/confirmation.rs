//! Tells whether a restored cluster has been confirmed as the successor of its original.
//!
//! The original may still run, or may be started again after a drill. Until the confirmation, the copy
//! therefore writes nothing to the places that both have in their settings: the repositories of volume
//! backups, the destination of scheduled backups, the audit log and the ACME account. Nor does it announce
//! the virtual IP or the addresses of the load balancer pool, which would draw the original's clients.

use std::time::Duration;

use bytes::Bytes;
use skiff_protocol::volume::json_awaits_confirmation;
use skiff_store::{Store, key};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

fn record_key() -> Bytes {
    key::object("", "namespaces", "", "kube-system")
}

/// Whether the cluster awaits its confirmation. It does if the record cannot be read.
pub fn is_pending(store: &Store) -> bool {
    let namespace = store.get(&record_key());
    namespace.is_some_and(|entry| json_awaits_confirmation(&entry.value))
}

/// Returns once the cluster awaits no confirmation.
pub async fn wait(store: &Store) {
    loop {
        let revision = store.revision();
        if !is_pending(store) {
            return;
        }
        let has_changed = match store.watch_key(&record_key(), revision) {
            Ok(mut watch) => watch.next().await.is_ok(),
            Err(_) => false,
        };
        // A watch that fails is opened again after a delay.
        if !has_changed {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures::FutureExt as _;
    use serde_json::json;
    use skiff_protocol::volume::UNCONFIRMED_RESTORE;
    use skiff_store::Op;

    use super::*;
    use crate::keyspace;

    pub(crate) async fn set_pending(store: &Store, is_pending: bool) {
        let annotations = is_pending.then(|| json!({UNCONFIRMED_RESTORE: "true"}));
        let value = skiff_store::Value {
            bytes: json!({"metadata": {"annotations": annotations}})
                .to_string()
                .into(),
            revision_at: None,
        };
        keyspace::commit(store, None, Op::Put(record_key(), value))
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn the_wait_ends_with_the_confirmation() {
        let store = Store::in_memory().await.unwrap();
        assert!(!is_pending(&store));
        set_pending(&store, true).await;
        let mut waiting = std::pin::pin!(wait(&store));
        assert!(waiting.as_mut().now_or_never().is_none());
        set_pending(&store, false).await;
        waiting.await;
    }
}
