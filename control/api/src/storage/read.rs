//! Get and list.

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_resources::Resource;
use skiff_store::{Entry, Page, Range, Revision, StoredEntry};

use super::{
    List, Object, Storage, Target, key, prefix, selected_node,
    unreadable::{self, Location},
};
use crate::{
    budget::{Reservation, SMALL},
    earlier_releases,
    request::query::{ListOptions, VersionMatch},
    selector::Selector,
    status::Status,
};

/// The part of an object that [`Storage::list_metadata`] returns.
#[derive(Serialize, Deserialize)]
struct DeletionView {
    metadata: DeletionMetadata,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeletionMetadata {
    namespace: Option<String>,
    name: Option<String>,
    uid: Option<String>,
    finalizers: Option<Vec<String>>,
    deletion_timestamp: Option<String>,
}

/// The content of a continue token.
#[derive(Serialize, Deserialize)]
struct Continue {
    /// The revision of the first page; -1: the newest, whatever it is.
    rv: i64,
    /// The key after which to resume, relative to the prefix.
    start: String,
    /// The time of the first page, in seconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<i64>,
}

/// How long a list can be continued at its revision. Kubernetes compacts a revision after five to ten
/// minutes.
const CONTINUE_SECONDS: i64 = 450;

impl Continue {
    fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    fn decode(token: &str) -> Result<Self, Status> {
        let bytes = URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).ok();
        bytes
            .and_then(|b| serde_json::from_slice(&b).ok())
            .ok_or_else(|| {
                Status::bad_request("continue key is not valid: encoded token could not be decoded")
            })
    }
}

/// A list lets other tasks run after this many objects, since it shares its threads with Raft and the
/// controllers.
const YIELD_EVERY: usize = 256;
/// How long a reader waits for a future revision. Kubernetes: 3 s.
const FUTURE_REVISION_TIMEOUT: Duration = Duration::from_secs(3);

impl Storage {
    /// Reads one object. Without a revision the read is linearizable.
    ///
    /// # Errors
    /// 404; 504 when `at_least` lies in the future.
    pub async fn get(&self, target: &Target<'_>, at_least: Option<Revision>) -> Result<Object, Status> {
        self.fresh(at_least).await?;
        let entry = self.presented(target.resource, self.entry(target)?).await?;
        let bytes = match self.codec().bytes(target.resource, &entry, entry.mod_revision) {
            Err(_) if earlier_releases::is_readable_alone(target.resource, &entry) => entry.value.clone(),
            read => read?,
        };
        Ok(Object { entry, bytes })
    }

    /// Reads one object as [`Storage::get`] does, and parses it.
    ///
    /// # Errors
    /// See [`Storage::get`].
    pub async fn get_value(&self, target: &Target<'_>) -> Result<Arc<Value>, Status> {
        self.fresh(None).await?;
        self.parse(&self.presented(target.resource, self.entry(target)?).await?)
    }

    /// Returns the entry of an object as this member has it, or 404.
    pub(crate) fn entry(&self, target: &Target<'_>) -> Result<Entry, Status> {
        let entry = self.store().get(&target.key());
        entry.ok_or_else(|| Status::not_found(target.resource, target.name))
    }

    /// Every object of a resource in a namespace (empty: everywhere), parsed. The read is linearizable.
    ///
    /// An unreadable object is represented by a placeholder with its type and name, so that callers do not
    /// take it for absent and can delete it. Custom objects come as they are stored, so that a broken
    /// conversion webhook cannot stall the caller.
    ///
    /// # Errors
    /// 503 without a quorum.
    pub async fn list_values(&self, resource: &Resource, namespace: &str) -> Result<Vec<Arc<Value>>, Status> {
        self.list_as(resource, namespace, |entry| self.parse(entry).ok())
            .await
    }

    /// Like [`list_values`](Self::list_values), with only the metadata that deleting an object takes.
    ///
    /// # Errors
    /// 503 without a quorum.
    pub async fn list_metadata(
        &self,
        resource: &Resource,
        namespace: &str,
    ) -> Result<Vec<Arc<Value>>, Status> {
        let read = |entry: &Entry| {
            let json = self.codec().plain(entry, entry.mod_revision).ok()?;
            let object: DeletionView = serde_json::from_slice(&json).ok()?;
            serde_json::to_value(object).ok().map(Arc::new)
        };
        self.list_as(resource, namespace, read).await
    }

    async fn list_as(
        &self,
        resource: &Resource,
        namespace: &str,
        read: impl Fn(&Entry) -> Option<Arc<Value>>,
    ) -> Result<Vec<Arc<Value>>, Status> {
        self.fresh(None).await?;
        let page = self.scan_stored(prefix(resource, namespace))?;
        let mut values = Vec::with_capacity(page.entries.len());
        for (index, entry) in page.entries.into_iter().map(StoredEntry::into_entry).enumerate() {
            if (index + 1) % YIELD_EVERY == 0 {
                tokio::task::yield_now().await;
            }
            values.extend(read(&entry).or_else(|| unreadable::placeholder(resource, &entry).map(Arc::new)));
        }
        Ok(values)
    }

    /// Makes sure that this member has applied what the reader may expect: everything acknowledged (`None`),
    /// anything (`Some(0)`), or a revision.
    pub(crate) async fn fresh(&self, at_least: Option<Revision>) -> Result<(), Status> {
        match at_least {
            None => {
                self.store().read_barrier().await?;
            }
            Some(revision) if revision > self.store().revision() => {
                // The revision comes from a member that is ahead of this one, or does not exist.
                let current =
                    tokio::time::timeout(FUTURE_REVISION_TIMEOUT, self.store().read_barrier()).await;
                // After a timeout, the revision is refused below unless it has arrived meanwhile.
                let current = current.unwrap_or(Ok(self.store().revision()))?;
                if revision > current {
                    return Err(Status::too_large_version(revision, current));
                }
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Lists objects in a namespace, or with an empty one everywhere.
    ///
    /// # Errors
    /// 400 for selectors and tokens that can't be read, 410 when the revision is no longer retained.
    pub async fn list(
        &self,
        resource: &Resource,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<List, Status> {
        self.list_within(resource, namespace, options, &mut Reservation::default())
            .await
    }

    /// Lists objects as [`list`](Self::list) does, but first reserves the memory for the objects that have to
    /// be converted, decrypted or expanded.
    pub(crate) async fn list_within(
        &self,
        resource: &Resource,
        namespace: &str,
        options: &ListOptions,
        reservation: &mut Reservation,
    ) -> Result<List, Status> {
        let selector = Selector::parse(&options.label_selector, &options.field_selector, resource)?;
        let prefix = prefix(resource, namespace);
        let mut range = Range {
            prefix: narrowed(resource, namespace, &selector),
            ..Range::default()
        };
        let mut since = super::meta::now();
        match &options.continue_token {
            Some(token) => {
                let token = Continue::decode(token)?;
                self.fresh(None).await?;
                range.revision = u64::try_from(token.rv).ok();
                range.after = Some([&prefix[..], token.start.as_bytes()].concat().into());
                if token
                    .since
                    .is_some_and(|first| since.saturating_sub(first) > CONTINUE_SECONDS)
                {
                    return Err(expired_token(&range, &prefix));
                }
                since = token.since.unwrap_or(since);
            }
            None => {
                self.fresh(options.resource_version).await?;
                // A limit without a match has always meant exactly this revision.
                let exact = options.version_match == Some(VersionMatch::Exact)
                    || (options.version_match.is_none() && options.limit > 0);
                range.revision = options.resource_version.filter(|v| exact && *v > 0);
            }
        }
        let mut unreadable = Vec::new();
        let mut items: Vec<Object> = Vec::new();
        let limit = options.limit;
        loop {
            // With a selector a page is filled from as many pages of the store as it takes.
            range.limit = match (limit, selector.is_empty()) {
                (0, _) => 0,
                (limit, true) => limit,
                (limit, false) => (limit - items.len()).max(500),
            };
            // The index covers only the current revision.
            let mut page = match selected_node(resource, &selector) {
                Some(node) if range.revision.is_none() && range.after.is_none() => {
                    self.store().indexed(&range.prefix, node).map(StoredEntry::from)
                }
                _ => {
                    let page = self.store().stored_range(&range);
                    page.map_err(|error| expired_page(error, &range, &prefix, options))?
                }
            };
            if resource.custom.is_some() || super::is_secret(resource) {
                page = self.copied(resource, page, reservation).await?;
            }
            let expansion: usize = page.entries.iter().map(StoredEntry::expansion).sum();
            if expansion >= SMALL {
                let held: usize = items.iter().map(|item| item.bytes.len()).sum();
                reservation.reserve(held + expansion).await?;
            }
            let revision = page.revision;
            let more = page.remaining;
            let total = page.entries.len();
            for (index, entry) in page.entries.into_iter().map(StoredEntry::into_entry).enumerate() {
                if (index + 1) % YIELD_EVERY == 0 {
                    tokio::task::yield_now().await;
                }
                let Ok(bytes) = self.codec().bytes(resource, &entry, entry.mod_revision) else {
                    range.after = Some(entry.key.clone());
                    if Location::parse(&entry.key).is_some_and(|at| selector.may_match(at.namespace, at.name))
                    {
                        unreadable.push(entry);
                    }
                    continue;
                };
                let parsed = || self.codec().verified_value(&entry, entry.mod_revision);
                if !selector.matches(resource, &bytes, parsed) {
                    range.after = Some(entry.key);
                    continue;
                }
                let key = entry.key.clone();
                items.push(Object { entry, bytes });
                if limit > 0 && items.len() == limit {
                    let left = more + (total - index - 1);
                    let token = (left > 0).then(|| next_token(&prefix, &key, revision, since));
                    return Ok(List {
                        revision,
                        items,
                        remaining: (token.is_some() && selector.is_empty()).then_some(left),
                        continue_token: token,
                        unreadable,
                    });
                }
                range.after = Some(key);
            }
            if more == 0 {
                return Ok(List {
                    revision,
                    items,
                    continue_token: None,
                    remaining: None,
                    unreadable,
                });
            }
            range.revision = Some(revision);
        }
    }

    /// Adds the memory for a copy of each entry to a reservation, and converts custom objects to the version
    /// of `resource`.
    pub(crate) async fn copied(
        &self,
        resource: &Resource,
        page: Page<StoredEntry>,
        reservation: &mut Reservation,
    ) -> Result<Page<StoredEntry>, Status> {
        let mut page = page.map(StoredEntry::into_entry);
        let size: usize = page.entries.iter().map(|entry| entry.value.len()).sum();
        if size >= SMALL {
            reservation.reserve(reservation.amount() + size).await?;
        }
        if resource.custom.is_some() {
            self.present(resource, page.entries.iter_mut().collect()).await?;
        }
        Ok(page.map(StoredEntry::from))
    }

    /// Returns all entries below a key prefix, as this member has applied them.
    pub(crate) fn scan(&self, prefix: Bytes) -> Result<Page, skiff_store::Error> {
        Ok(self.scan_stored(prefix)?.map(StoredEntry::into_entry))
    }

    /// Returns the entries of [`scan`](Self::scan) as they are stored. A reader that may meet Events must not
    /// expand them all at once.
    pub(crate) fn scan_stored(&self, prefix: Bytes) -> Result<Page<StoredEntry>, skiff_store::Error> {
        self.store().stored_range(&Range {
            prefix,
            ..Range::default()
        })
    }

    /// Returns every readable object of a resource as applied here, parsed. The codec reports the others.
    /// Use [`all_or_error`](Self::all_or_error) where a missing object would permit something.
    pub(crate) fn all(&self, resource: &Resource, namespace: &str) -> Result<Vec<Arc<Value>>, Status> {
        let page = self.scan(prefix(resource, namespace))?;
        let values = page.entries.iter().filter_map(|entry| self.parse(entry).ok());
        Ok(values.collect())
    }

    /// Returns every object as [`all`](Self::all) does, but fails on an unreadable one. Checks need this,
    /// because leaving out a rule would lift it.
    pub(crate) fn all_or_error(
        &self,
        resource: &Resource,
        namespace: &str,
    ) -> Result<Vec<Arc<Value>>, Status> {
        let page = self.scan(prefix(resource, namespace))?;
        page.entries.iter().map(|entry| self.parse(entry)).collect()
    }
}

/// The prefix of the keys that a selector can match: a single name makes it the object's key (and of names
/// that begin with it, which the selector refuses).
pub(crate) fn narrowed(resource: &Resource, namespace: &str, selector: &Selector) -> Bytes {
    match selector.fields.exact("metadata.name") {
        Some(name) if !namespace.is_empty() || !resource.namespaced => key(resource, namespace, name),
        _ => prefix(resource, namespace),
    }
}

fn next_token(prefix: &[u8], key: &[u8], revision: Revision, since: i64) -> String {
    Continue {
        since: Some(since),
        rv: revision as i64,
        start: String::from_utf8_lossy(&key[prefix.len()..]).into_owned(),
    }
    .encode()
}

/// Returns the error for a page at a compacted revision.
fn expired_page(error: skiff_store::Error, range: &Range, prefix: &[u8], options: &ListOptions) -> Status {
    let skiff_store::Error::Compacted { .. } = error else {
        return error.into();
    };
    if options.continue_token.is_none() {
        return Status::expired("The resourceVersion for the provided list is too old.");
    }
    expired_token(range, prefix)
}

/// Returns a 410 with a token that resumes at the newest revision.
fn expired_token(range: &Range, prefix: &[u8]) -> Status {
    let start = range
        .after
        .as_deref()
        .map(|k| &k[prefix.len()..])
        .unwrap_or_default();
    let mut status = Status::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list \
         without the continue parameter, or use the continue token in this response to retrieve the remainder of \
         the results. Continuing with the provided token results in an inconsistent list - objects that were \
         created, modified, or deleted between the time the first chunk was returned and now may show up in the list.",
    );
    status.continue_token = Some(
        Continue {
            rv: -1,
            since: None,
            start: String::from_utf8_lossy(start).into_owned(),
        }
        .encode()
        .into(),
    );
    status
}
