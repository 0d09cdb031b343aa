//! Writes statuses, each once.

use std::{collections::HashMap, sync::Arc};

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use serde_json::json;
use skiff_gateway::Update;
use tokio::time::Instant;

use super::{RETRY_DELAY, resource};
use crate::{Api, PatchKind};

const PARALLEL: usize = 8;

struct Attempt {
    update: Arc<Update>,
    /// Set if it failed.
    retry: Option<Instant>,
}

/// Remembers the last attempt for each object, by UID. An update stays in the resolution until the watch shows its result, and for
/// ever if an older CRD prunes one of its fields.
#[derive(Default)]
pub struct Writer(Mutex<HashMap<String, Attempt>>);

impl Writer {
    /// Returns false if a write must be tried again.
    pub async fn write(&self, api: &dyn Api, updates: &[Arc<Update>]) -> bool {
        let mut before = std::mem::take(&mut *self.0.lock());
        let (mut attempts, mut due) = (Vec::new(), Vec::new());
        for update in updates {
            match before.remove(&update.meta.uid) {
                Some(last) if last.update == *update && last.retry.is_none_or(|at| at > Instant::now()) => {
                    attempts.push(last)
                }
                _ => due.push(attempt(api, Arc::clone(update))),
            }
        }
        attempts.extend(
            stream::iter(due)
                .buffer_unordered(PARALLEL)
                .collect::<Vec<_>>()
                .await,
        );
        let is_done = attempts.iter().all(|attempt| attempt.retry.is_none());
        *self.0.lock() = attempts
            .into_iter()
            .map(|attempt| (attempt.update.meta.uid.clone(), attempt))
            .collect();
        is_done
    }
}

async fn attempt(api: &dyn Api, update: Arc<Update>) -> Attempt {
    let Update { kind, meta, status } = &*update;
    let patch = json!({"metadata": {"resourceVersion": meta.resource_version}, "status": status});
    let written = api
        .patch(
            resource(*kind),
            &meta.namespace,
            &meta.name,
            "status",
            PatchKind::Merge,
            &patch,
        )
        .await;
    // After a conflict or a deletion, the next resolution is on its way.
    let failure = written.err().filter(|error| !matches!(error.code, 404 | 409));
    if let Some(error) = &failure {
        tracing::warn!(kind = kind.name(), object = meta.key(), %error, "writing a status failed");
    }
    Attempt {
        update,
        retry: failure.map(|_| Instant::now() + RETRY_DELAY),
    }
}
