//! Verifies ServiceAccount tokens, for authentication and for TokenReviews.

mod secret;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde_json::Value;
use skiff_auth::token::VerifiedToken;
use skiff_tasks::shares::Cache;

use self::secret::{UseRecorder, is_marked_invalid};
use crate::{
    admission::account_token,
    status::Status,
    storage::{Storage, meta},
};

/// Caches tokens with a verified signature, because verifying costs more than the rest of a small request.
/// The key is the whole token: hashing it would cost a tenth of such a request.
pub(crate) struct TokenCache {
    known: Mutex<Cache<Box<[u8]>, Arc<VerifiedToken>>>,
    pub(crate) uses: UseRecorder,
}

impl Default for TokenCache {
    fn default() -> Self {
        Self {
            known: Mutex::new(Cache::new(MAX_CACHED_TOKENS, TOKEN_IDLE_TIME)),
            uses: UseRecorder::default(),
        }
    }
}

const MAX_CACHED_TOKENS: usize = 4096;
/// A token that is not used for this long may be evicted by any tenant.
const TOKEN_IDLE_TIME: Duration = Duration::from_secs(600);
/// The seconds for which a bound token outlives the `deletionTimestamp` of one of its objects. Source:
/// `pkg/serviceaccount/claims.go` in Kubernetes.
const DELETION_LEEWAY_SECONDS: i64 = 60;

impl TokenCache {
    /// Verifies a token's signature and validity period, and that nothing has revoked it. Only the signature
    /// is cached.
    pub(crate) async fn verify(&self, storage: &Storage, token: &[u8]) -> Result<Arc<VerifiedToken>, Status> {
        let now = meta::now();
        let verified = self.verify_signature(storage, token, now)?;
        if !self.is_in_force(storage, &verified, now) {
            // Another member may have just created or changed the object.
            storage.fresh(None).await?;
            if !self.is_in_force(storage, &verified, now) {
                tracing::debug!(user = verified.user.name, "a revoked token was refused");
                return Err(Status::unauthorized());
            }
        }
        Ok(verified)
    }

    fn verify_signature(
        &self,
        storage: &Storage,
        token: &[u8],
        now: i64,
    ) -> Result<Arc<VerifiedToken>, Status> {
        let known = self.known.lock().get(token).cloned();
        let still = |v: &Arc<VerifiedToken>| v.expires_at > now && storage.tokens().has_key(&v.key_id);
        if let Some(verified) = known.filter(still) {
            return Ok(verified);
        }
        let text = std::str::from_utf8(token).map_err(|_| Status::unauthorized())?;
        let verified = storage.tokens().verify(text, now).map_err(|error| {
            tracing::debug!(%error, "a token was refused");
            Status::unauthorized()
        })?;
        let verified = Arc::new(verified);
        let tenant = crate::budget::tenant(&verified.user);
        self.known.lock().insert(tenant, token.into(), verified.clone());
        Ok(verified)
    }

    /// Whether no deletion, replacement or label has revoked a token. Records the use of a token that a
    /// Secret holds, even of one that is marked invalid.
    fn is_in_force(&self, storage: &Storage, verified: &VerifiedToken, now: i64) -> bool {
        let request = &verified.request;
        // A token that is bound to an unreadable object is refused.
        let find = |plural: &str, namespace: &str, name: &str, uid: &str| {
            let found = storage.peek("", plural, namespace, name)?;
            let is_same = uid.is_empty() || meta::uid(&found) == uid;
            (is_same && !is_past_deletion(&found, now)).then_some(found)
        };
        let namespace = request.namespace.as_str();
        let Some(account) = find(
            "serviceaccounts",
            namespace,
            &request.service_account,
            &request.service_account_uid,
        ) else {
            return false;
        };
        // The node in a pod-bound token is only informational.
        let has_owner = match (&request.pod, &request.node) {
            (Some((name, uid)), _) => find("pods", namespace, name, uid).is_some(),
            (None, Some((name, uid))) => find("nodes", "", name, uid).is_some(),
            (None, None) => true,
        };
        if !has_owner {
            return false;
        }
        let Some((name, uid)) = &request.secret else {
            return true;
        };
        let Some(secret) = find("secrets", namespace, name, uid) else {
            return false;
        };
        if secret["type"] != account_token::TYPE || !account_token::is_of_secret(request) {
            return true;
        }
        // The token of a Secret has no leeway. Source: `pkg/serviceaccount/legacy.go` in Kubernetes.
        if meta::deleting(&account) || meta::deleting(&secret) {
            return false;
        }
        // Tokens are compared by ID, because a key rotation gives the Secret a successor with the same one.
        let held = account_token::held(&secret)
            .and_then(|held| self.verify_signature(storage, held.as_bytes(), now).ok());
        if held.is_none_or(|held| held.id != verified.id) {
            return false;
        }
        self.uses.record(&secret, now);
        !is_marked_invalid(&secret)
    }
}

/// Whether an object's `deletionTimestamp` is older than the leeway. One that does not parse counts as old.
fn is_past_deletion(object: &Value, now: i64) -> bool {
    let deleted = meta::text(object, "metadata.deletionTimestamp");
    let is_recent = |deleted: jiff::Timestamp| deleted.as_second() + DELETION_LEEWAY_SECONDS >= now;
    meta::deleting(object) && !deleted.parse().is_ok_and(is_recent)
}
