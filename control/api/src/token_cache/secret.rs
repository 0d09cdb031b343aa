//! The labels of a Secret that holds a long-lived ServiceAccount token: the day of the token's last use, and
//! the mark that suspends it (Kubernetes, "Well-Known Labels, Annotations and Taints").

use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_resources::Part;
use skiff_tasks::shares::{Backlog, Cache, Limits};

use crate::{
    RequestContext,
    registry::{Patch, Registry, Target},
    status::Status,
    storage::meta,
};

const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

const DAY_SECONDS: i64 = 24 * 3600;
/// The least time between two attempts to label one Secret, whose write a webhook may refuse for ever.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The limit on the waiting writes, and on the remembered attempts.
const MAX_SECRETS: usize = 1024;
const CONCURRENT_WRITES: usize = 4;

/// Whether a label suspends the token of a Secret.
pub(crate) fn is_marked_invalid(secret: &Value) -> bool {
    !label(secret, INVALID_SINCE).is_empty()
}

fn label<'a>(secret: &'a Value, key: &str) -> &'a str {
    secret["metadata"]["labels"][key].as_str().unwrap_or_default()
}

/// Returns the UTC date of a time in seconds since the epoch.
fn date(seconds: i64) -> String {
    let mut time = meta::rfc3339(seconds);
    time.truncate("YYYY-MM-DD".len());
    time
}

/// The use of a token on a day that its Secret does not show yet.
struct Use {
    namespace: String,
    name: String,
    uid: String,
    date: String,
}

/// Writes the day of a token's use on its Secret. The writes run in the background, so that a request waits
/// neither for a quorum nor for a webhook. A write that is lost is repeated at a later use.
pub(crate) struct UseRecorder {
    waiting: Backlog<Use>,
    /// The time of the last attempt in seconds since the epoch, by the Secret's UID.
    attempts: Mutex<Cache<String, i64>>,
}

impl Default for UseRecorder {
    fn default() -> Self {
        Self {
            waiting: Backlog::new(MAX_SECRETS, Limits::new(CONCURRENT_WRITES)),
            attempts: Mutex::new(Cache::new(MAX_SECRETS, RETRY_INTERVAL)),
        }
    }
}

impl UseRecorder {
    /// Queues a write of the label, unless it is up to date.
    pub(crate) fn record(&self, secret: &Value, now: i64) {
        if !self.claim_attempt(secret, now) {
            return;
        }
        let namespace = meta::namespace(secret);
        let used = Use {
            namespace: namespace.to_owned(),
            name: meta::name(secret).to_owned(),
            uid: meta::uid(secret).to_owned(),
            date: date(now),
        };
        self.waiting.push(namespace, used);
    }

    /// Returns whether a write of the label is due, and if so counts it as attempted.
    fn claim_attempt(&self, secret: &Value, now: i64) -> bool {
        let recorded = label(secret, LAST_USED);
        // Tomorrow's date is that of a member whose clock is ahead, and the two must not undo each other.
        if recorded == date(now) || recorded == date(now + DAY_SECONDS) {
            return false;
        }
        let uid = meta::uid(secret);
        let mut attempts = self.attempts.lock();
        let is_recent = |last: &mut i64| now.abs_diff(*last) < RETRY_INTERVAL.as_secs();
        if attempts.get(uid).is_some_and(is_recent) {
            return false;
        }
        attempts.insert(meta::namespace(secret), uid.to_owned(), now);
        true
    }

    /// Writes the queued labels until the future is dropped.
    pub(crate) async fn run(&self, registry: &Registry) {
        self.waiting.run(|used| write_or_log(registry, used)).await;
    }
}

async fn write_or_log(registry: &Registry, used: Use) {
    if let Err(error) = write(registry, &used).await {
        tracing::debug!(%error, used.namespace, used.name, "failed to label a token Secret");
    }
}

async fn write(registry: &Registry, used: &Use) -> Result<(), Status> {
    let secrets = registry.built_in("", "secrets")?;
    let target = Target::new(secrets, &used.namespace, &used.name);
    // The UID keeps the label off a newer Secret of the same name.
    let change = json!({"metadata": {"uid": used.uid, "labels": {LAST_USED: used.date}}});
    let patch = Patch::merge(&change);
    registry
        .patch(&RequestContext::server(), &target, Part::Main, &patch)
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_label_is_written_at_most_once_a_minute() {
        let noon = "2030-01-02T12:00:00Z"
            .parse::<jiff::Timestamp>()
            .unwrap()
            .as_second();
        let secret = |date: &str| json!({"metadata": {"uid": "u", "labels": {LAST_USED: date}}});
        let recorder = UseRecorder::default();
        for (date, seconds, is_due) in [
            ("2030-01-02", 0, false),
            ("2030-01-03", 0, false),
            ("2030-01-01", 0, true),
            ("2030-01-01", 59, false),
            ("2030-01-01", 60, true),
        ] {
            let claimed = recorder.claim_attempt(&secret(date), noon + seconds);
            assert_eq!(claimed, is_due, "{date} {seconds}");
        }
    }
}
