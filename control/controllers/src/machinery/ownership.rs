//! Adoption and release: a controller adopts objects that match its selector and have no controller, and
//! releases those that it owns and that no longer match.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::{Cached, Client, Error, Object, selector};

/// The objects that one owner keeps, adopts and releases.
#[derive(Debug)]
pub struct Claims<T> {
    /// Owned and matching.
    pub keep: Vec<Arc<T>>,
    /// Matching, without a controller.
    pub adopt: Vec<Arc<T>>,
    /// Owned, no longer matching.
    pub release: Vec<Arc<T>>,
    /// A finalizer that objects get in the write that adopts them.
    pub finalizer: Option<&'static str>,
}

/// Sorts `candidates` (owned objects and orphans of the namespace).
pub fn claims<O: Object, T: Object>(owner: &O, wanted: &LabelSelector, candidates: Vec<Arc<T>>) -> Claims<T> {
    let mut claims = Claims {
        keep: Vec::new(),
        adopt: Vec::new(),
        release: Vec::new(),
        finalizer: None,
    };
    for object in candidates {
        let matching = selector::matches(wanted, object.labels());
        match object.controller() {
            Some(reference) if reference.uid != owner.uid() => {}
            Some(_) if matching => claims.keep.push(object),
            Some(_) if !owner.is_terminating() => claims.release.push(object),
            Some(_) => {}
            None if owner.is_terminating() || !matching || object.is_terminating() => {}
            None => claims.adopt.push(object),
        }
    }
    claims
}

impl Client {
    /// Adopts and releases objects by `wanted`, and returns those that `owner` then controls. Only `eligible`
    /// orphans are adopted.
    pub async fn claim_selected<O: Cached, T: Cached>(
        &self,
        owner: &O,
        wanted: &LabelSelector,
        eligible: impl Fn(&T) -> bool,
    ) -> Result<Vec<Arc<T>>, Error> {
        let cache = T::cache(&self.caches);
        let mut candidates = cache.orphans(owner.namespace(), |labels| selector::matches(wanted, labels));
        candidates.retain(|orphan| eligible(orphan));
        candidates.extend(cache.owned_by(owner.namespace(), owner.uid()));
        self.claim(owner, claims(owner, wanted, candidates)).await
    }

    /// Applies claims, and returns the objects owned afterwards. Adoption first checks with a live read that
    /// the owner exists: one that was deleted and recreated must not adopt objects that the garbage collector
    /// is deleting.
    pub async fn claim<O: Cached, T: Cached>(
        &self,
        owner: &O,
        claims: Claims<T>,
    ) -> Result<Vec<Arc<T>>, Error> {
        let mut owned = claims.keep;
        for object in claims.release {
            let mut new = (*object).clone();
            if let Some(references) = &mut new.metadata_mut().owner_references {
                references.retain(|reference| reference.uid != owner.uid());
            }
            self.patch_if_exists(&*object, &new, "").await?;
        }
        if claims.adopt.is_empty() {
            return Ok(owned);
        }
        let live = self.live::<O>(owner.namespace(), owner.name()).await?;
        if live.is_none_or(|l| l.uid() != owner.uid() || l.is_terminating()) {
            return Err(Error::Wait("the owner is being deleted"));
        }
        for object in claims.adopt {
            let mut new = (*object).clone();
            new.metadata_mut()
                .owner_references
                .get_or_insert_default()
                .push(owner.controller_reference());
            if let Some(finalizer) = claims.finalizer {
                new.set_finalizer(finalizer, true);
            }
            match self.patch(&*object, &new, "").await {
                Ok(Some(adopted)) => owned.push(adopted),
                Ok(None) => owned.push(object),
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(owned)
    }
}
