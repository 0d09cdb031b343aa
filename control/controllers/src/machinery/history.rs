//! The template history of a StatefulSet or DaemonSet: one ControllerRevision per distinct pod template.
//!
//! A revision's `data` is a strategic merge patch that replaces the owner's template; `kubectl rollout undo`
//! sends it unchanged. Templates are compared decoded, never by hash, so a revision that another
//! implementation named is reused.

use std::sync::Arc;

use k8s_openapi::{
    api::{apps::v1::ControllerRevision, core::v1::PodTemplateSpec},
    apimachinery::pkg::{
        apis::meta::v1::{LabelSelector, ObjectMeta},
        runtime::RawExtension,
    },
};
use serde::Deserialize as _;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{Cached, Client, Error, Key, Object, Outcome, Queue, Wait, replica::Replica, selector};
use crate::{DeleteOptions, earlier_releases::comparable};

/// Pod label that identifies the revision a pod was created from.
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// The longest part of the owner's name in a revision's name, which leaves room for the hash.
const MAX_PREFIX: usize = 223;

/// Letters that can't form words, and no digit that looks like a letter (Kubernetes, "safe encoding").
const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// The template's hash, as 10 safe characters.
pub fn hash(template: &PodTemplateSpec, collisions: Option<i32>) -> String {
    let mut hasher = Sha256::new();
    // Field order is fixed by the type and maps are sorted, so equal templates give equal text.
    // A template always serialises.
    hasher.update(serde_json::to_vec(template).unwrap_or_default());
    hasher.update(collisions.unwrap_or(0).to_le_bytes());
    let digest = hasher.finalize();
    digest
        .iter()
        .take(10)
        .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]))
        .collect()
}

/// A workload that keeps its templates in ControllerRevisions.
pub trait Revisioned: Cached {
    /// Label of a revision that holds the template's hash.
    const HASH_LABEL: &'static str;

    fn selector(&self) -> &LabelSelector;
    fn template(&self) -> &PodTemplateSpec;
    /// `spec.revisionHistoryLimit`.
    fn history_limit(&self) -> Option<i32>;
    fn collision_count(&self) -> Option<i32>;
}

/// The revisions of one owner.
pub struct History {
    /// The revision of the owner's template; it has the highest number.
    pub latest: Arc<ControllerRevision>,
    /// The others, oldest first.
    pub older: Vec<Arc<ControllerRevision>>,
    /// The value for `status.collisionCount`.
    pub collision_count: Option<i32>,
}

pub fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    PodTemplateSpec::deserialize(revision.data.0.pointer("/spec/template")?)
        .inspect_err(|error| tracing::debug!(revision = %revision.key(), %error, "cannot decode a template"))
        .ok()
}

fn holds_template(revision: &ControllerRevision, owner: &impl Revisioned) -> bool {
    let wanted = owner.template();
    let form = |t: &PodTemplateSpec| comparable(t.metadata.as_ref(), t.spec.as_ref());
    template_of(revision).is_some_and(|held| held == *wanted || form(&held) == form(wanted))
}

fn new_revision<O: Revisioned>(owner: &O, number: i64, collisions: Option<i32>) -> ControllerRevision {
    let hash = hash(owner.template(), collisions);
    let prefix: String = owner.name().chars().take(MAX_PREFIX).collect();
    let name = format!("{}-{hash}", prefix.trim_end_matches('.'));
    let metadata = owner.template().metadata.as_ref();
    let mut labels = metadata.and_then(|m| m.labels.clone()).unwrap_or_default();
    labels.insert(O::HASH_LABEL.to_owned(), hash);
    let mut template = json!(owner.template());
    template["$patch"] = json!("replace");
    ControllerRevision {
        metadata: ObjectMeta {
            namespace: owner.metadata().namespace.clone(),
            name: Some(name),
            labels: Some(labels),
            // `kubectl rollout history` reads the change cause from here.
            annotations: owner.metadata().annotations.clone(),
            owner_references: Some(vec![owner.controller_reference()]),
            ..ObjectMeta::default()
        },
        data: RawExtension(json!({"spec": {"template": template}})),
        revision: Some(number),
    }
}

impl Client {
    /// Makes the owner's template its latest revision: creates one, or renumbers an older one after a
    /// rollback.
    ///
    /// Returns `None` if the revision is missing and the owner or its namespace is being deleted.
    pub async fn sync_history<O: Revisioned>(
        &self,
        queue: &Queue<Key>,
        owner: &O,
    ) -> Result<Option<History>, Error> {
        let mut older: Vec<Arc<ControllerRevision>> =
            self.claim_selected(owner, owner.selector(), |_| true).await?;
        older.sort_by(|a, b| (a.revision, a.name()).cmp(&(b.revision, b.name())));
        let highest = older.last().and_then(|r| r.revision).unwrap_or(0);
        let next = highest.saturating_add(1);
        let mut collision_count = owner.collision_count();
        let latest = match older.iter().rposition(|r| holds_template(r, owner)) {
            Some(index) if index + 1 == older.len() => older.remove(index),
            Some(index) => {
                let old = older.remove(index);
                let mut new = (*old).clone();
                new.revision = Some(next);
                self.patch(&*old, &new, "").await?.unwrap_or(old)
            }
            None if owner.is_terminating() => return Ok(None),
            None => match self.create_revision(owner, next, &mut collision_count).await {
                Err(error) if error.is_namespace_terminating() => return Ok(None),
                created => {
                    if let Some(wait) =
                        Wait::from_failure("FailedCreate", "create a ControllerRevision", &created)
                    {
                        self.note_wait(queue, &owner.key(), owner, Some(wait));
                    }
                    created?
                }
            },
        };
        Ok(Some(History {
            latest,
            older,
            collision_count,
        }))
    }

    /// Creates a revision, and counts up `collisions` while its name belongs to another owner or template.
    async fn create_revision<O: Revisioned>(
        &self,
        owner: &O,
        number: i64,
        collisions: &mut Option<i32>,
    ) -> Result<Arc<ControllerRevision>, Error> {
        loop {
            let revision = new_revision(owner, number, *collisions);
            match self.create(&revision).await {
                Err(error) if error.is_already_exists() => {}
                result => return result,
            }
            let existing = self
                .live::<ControllerRevision>(revision.namespace(), revision.name())
                .await?;
            let is_usable = |existing: Arc<ControllerRevision>| {
                existing.controller().is_none_or(|c| c.uid == owner.uid())
                    && selector::matches(owner.selector(), existing.labels())
                    && holds_template(&existing, owner)
            };
            if existing.is_none_or(is_usable) {
                return Err(Error::Wait("the cache of revisions is behind"));
            }
            *collisions = Some(collisions.unwrap_or(0).wrapping_add(1));
        }
    }

    /// Ends a reconcile whose step had the outcome `stepped`: writes the status of `new`, truncates the
    /// history, and returns when to run again. The status is written even if the step failed.
    pub async fn finish_reconcile<O: Revisioned>(
        &self,
        (old, new): (&O, &O),
        history: &History,
        in_use: impl Fn(&ControllerRevision) -> bool,
        replicas: &[&Replica],
        stepped: Outcome,
    ) -> Outcome {
        match self.patch(old, new, "status").await {
            Err(error) if error.is_not_found() => return Ok(None),
            written => written?,
        };
        self.truncate_history(old, history, in_use).await?;
        match stepped {
            Err(error) if error.is_namespace_terminating() => Ok(None),
            stepped => Ok(replicas
                .iter()
                .filter_map(|r| r.available_in)
                .chain(stepped?)
                .min()),
        }
    }

    /// Deletes the oldest revisions that are not `in_use`, down to the owner's limit. A negative limit keeps
    /// all.
    async fn truncate_history(
        &self,
        owner: &impl Revisioned,
        history: &History,
        in_use: impl Fn(&ControllerRevision) -> bool,
    ) -> Result<(), Error> {
        let limit = usize::try_from(owner.history_limit().unwrap_or(10)).unwrap_or(usize::MAX);
        let mut unused: Vec<&Arc<ControllerRevision>> = history.older.iter().collect();
        unused.retain(|r| !in_use(r) && !self.caches.controller_revisions.is_deleting(r));
        unused.truncate(unused.len().saturating_sub(limit));
        for revision in unused {
            self.delete(&**revision, DeleteOptions::default()).await?;
        }
        Ok(())
    }
}
