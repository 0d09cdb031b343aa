//! Remembers what registries have answered, so that nodes can get an image from each other while its registry
//! is down.
//!
//! One node's report is enough to record who may read a digest, because that node could hand out the image
//! anyway. A tag is recorded only as `witnesses.rs` confirms it.
//!
//! A *fingerprint* is the SHA-256 of the registry's or mirror's host, the repository, the node's client
//! certificate and one set of credentials, which is empty if the registry asked for none. An image is
//! recalled only for a pod that has one of its digest's fingerprints. Grants belong to digests, so a
//! repository that turns private does not leak its later images. Fingerprints are not encrypted, so the store
//! and its backups allow guessing a weak password offline.
//!
//! A compromised node can withdraw grants and displace records, which only makes pulls fail during an outage.
//! A restore brings back the tags and grants of the backup, until the next pull corrects them.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use skiff_protocol::image::{MAX_FINGERPRINTS, PullReport, Recall, Recalled, is_digest, repository};
use skiff_store::Store;
use skiff_tasks::retention;

use super::{
    ImageService,
    catalog::{self, Edit, Record},
    holders, witnesses,
};
use crate::{keyspace, status::Status};

/// The most records of each kind.
const MAX_RECORDS: usize = 4096;
const MAX_NAME_BYTES: usize = 768;
/// The most digests that are recorded for one pull: those of two indexes and of a manifest.
const MAX_DIGESTS: usize = 3;
const MAX_GRANTS: usize = 16;
const MAX_NODES: usize = 8;
/// How often a full list of nodes takes a new one, so that a rollout to many nodes costs few writes.
const NODE_TURNOVER: SignedDuration = SignedDuration::from_mins(1);

/// The confirmed digest of a tag, stored under the tag's full name.
#[derive(Serialize, Deserialize)]
struct Tag {
    /// The namespace whose pull created the record, and in whose share it counts.
    namespace: String,
    digest: String,
}

impl Record for Tag {
    const PREFIX: &'static str = "/skiff-image-pulls/tags/";
}

/// The readers and holders of an image, stored under `REPOSITORY@DIGEST`. Both lists have their oldest entry
/// first.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct PullRecord {
    /// See [`Tag::namespace`].
    namespace: String,
    /// The fingerprints of the credentials with which a registry has served this digest.
    grants: Vec<String>,
    nodes: Vec<String>,
    /// The time at which the last node was added.
    added: Timestamp,
}

impl Record for PullRecord {
    const PREFIX: &'static str = "/skiff-image-pulls/digests/";
}

impl PullRecord {
    fn add_node(&mut self, node: &str, now: Timestamp) {
        let is_recent = now.duration_since(self.added).abs() < NODE_TURNOVER;
        if (self.nodes.len() < MAX_NODES || !is_recent) && push_new(&mut self.nodes, node, MAX_NODES) {
            self.added = now;
        }
    }
}

/// Appends an entry to a list of at most `limit`, which loses its first. Returns false if the list has the
/// entry already.
fn push_new(list: &mut Vec<String>, entry: &str, limit: usize) -> bool {
    if list.iter().any(|known| known == entry) {
        return false;
    }
    list.push(entry.to_owned());
    list.drain(..list.len().saturating_sub(limit));
    true
}

/// Records the result of a pull by `node`.
pub(super) async fn report(service: &ImageService, node: &str, report: &PullReport) -> Result<(), Status> {
    let PullReport { name, access, .. } = report;
    check(
        name,
        &[&access.denied, &access.not_found, access.granted.as_slice()],
    )?;
    // A cluster's only node keeps no blobs for peers.
    if holders::node_count(service) <= 1 {
        return Ok(());
    }
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let pod = witnesses::pod_of(service, node, report)?;
    revoke(store, report).await?;
    let digests = access.digests.iter().take(MAX_DIGESTS);
    let digests: Vec<&String> = digests.take_while(|digest| is_digest(digest)).collect();
    let note_pull = |edit: &mut Edit| {
        digests.iter().try_for_each(|digest| {
            record_digest(store, edit, report, digest, |pulled| {
                pulled.nodes.retain(|known| holders::exists(service, known));
                pulled.add_node(node, Timestamp::now());
                if let Some(grant) = &access.granted {
                    push_new(&mut pulled.grants, grant, MAX_GRANTS);
                }
            })
        })
    };
    catalog::update(store, note_pull).await?;
    // A pull without a grant came from peers, and says nothing about the registry's tag.
    let (Some(digest), Some(_)) = (digests.first(), &access.granted) else {
        return Ok(());
    };
    if name.contains('@') || digest_of(store, name)?.as_ref() == Some(*digest) {
        return Ok(());
    }
    let Some(confirmed) = witnesses::confirm(service, node, &pod, report, digest).await? else {
        return Ok(());
    };
    catalog::update(store, |edit| {
        let namespace = match edit.get::<Tag>(name)? {
            Some(known) if known.digest == confirmed => return Ok(()),
            Some(known) => known.namespace,
            None => {
                make_room::<Tag>(store, edit)?;
                report.namespace.clone()
            }
        };
        let digest = confirmed.clone();
        edit.put(name, &Tag { namespace, digest })
    })
    .await
}

/// Returns the image that a name has led to, if the registry has served it for one of the credentials.
pub(super) async fn recall(service: &ImageService, recall: &Recall) -> Result<Option<Recalled>, Status> {
    check(&recall.name, &[&recall.fingerprints])?;
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let Some(digest) = digest_of(store, &recall.name)? else {
        return Ok(None);
    };
    let pulled = catalog::get::<PullRecord>(store, &with_digest(&recall.name, &digest))?;
    let is_granted = |pulled: &PullRecord| {
        pulled
            .grants
            .iter()
            .any(|grant| recall.fingerprints.contains(grant))
    };
    let Some(PullRecord { mut nodes, .. }) = pulled.filter(is_granted) else {
        return Ok(None);
    };
    nodes.retain(|node| !holders::is_lost(service, node));
    nodes.shuffle(&mut rand::rng());
    Ok(Some(Recalled { digest, nodes }))
}

fn check(name: &str, fingerprints: &[&[String]]) -> Result<(), Status> {
    let is_valid = |list: &&[String]| list.len() <= MAX_FINGERPRINTS && list.iter().all(|one| is_digest(one));
    if name.len() > MAX_NAME_BYTES || !name.contains('/') || !fingerprints.iter().all(is_valid) {
        return Err(Status::bad_request("invalid image name or fingerprints"));
    }
    Ok(())
}

fn with_digest(name: &str, digest: &str) -> String {
    format!("{}@{digest}", repository(name))
}

/// Returns the digest that a name contains, or the confirmed one of its tag.
fn digest_of(store: &Store, name: &str) -> Result<Option<String>, Status> {
    match name.split_once('@') {
        Some((_, digest)) => Ok(Some(digest.to_owned())),
        None => Ok(catalog::get::<Tag>(store, name)?.map(|tag| tag.digest)),
    }
}

/// Changes or creates the record of a digest in the report's repository.
fn record_digest(
    store: &Store,
    edit: &mut Edit,
    report: &PullReport,
    digest: &str,
    change: impl FnOnce(&mut PullRecord),
) -> Result<(), Status> {
    let name = with_digest(&report.name, digest);
    let known = edit.get::<PullRecord>(&name)?;
    if known.is_none() {
        make_room::<PullRecord>(store, edit)?;
    }
    let mut pulled = known.clone().unwrap_or_else(|| PullRecord {
        namespace: report.namespace.clone(),
        ..PullRecord::default()
    });
    change(&mut pulled);
    if known.as_ref() != Some(&pulled) {
        edit.put(&name, &pulled)?;
    }
    Ok(())
}

/// Withdraws the grants of refused credentials: after a 401 or 403 in the whole repository, and after a 404
/// for the requested image.
async fn revoke(store: &Store, PullReport { name, access, .. }: &PullReport) -> Result<(), Status> {
    if access.denied.is_empty() && access.not_found.is_empty() {
        return Ok(());
    }
    catalog::update(store, |edit| {
        let requested = digest_of(store, name)?.map(|digest| with_digest(name, &digest));
        for (image, listed) in catalog::list::<PullRecord>(store, &with_digest(name, ""))? {
            let is_refused = |grant: &String| {
                access.denied.contains(grant)
                    || (requested.as_ref() == Some(&image) && access.not_found.contains(grant))
            };
            if listed.grants.iter().any(is_refused)
                && let Some(mut pulled) = edit.get::<PullRecord>(&image)?
            {
                pulled.grants.retain(|grant| !is_refused(grant));
                edit.put(&image, &pulled)?;
            }
        }
        Ok(())
    })
    .await
}

/// The field that both kinds of records have.
#[derive(Deserialize)]
struct RecordOwner {
    namespace: String,
}

/// Deletes some records of a kind that has reached its limit.
fn make_room<R: Record>(store: &Store, edit: &mut Edit) -> Result<(), Status> {
    if store.count(R::PREFIX.as_bytes()) < retention::capacity(MAX_RECORDS) {
        return Ok(());
    }
    let mut entries = keyspace::entries(store, R::PREFIX)?;
    entries.sort_by_key(|entry| entry.mod_revision);
    let owned = entries.iter().map(|entry| {
        // An unreadable record is of no use to any pull. It counts for no namespace, so it displaces no
        // tenant's.
        let owner = serde_json::from_slice(&entry.value).map(|owned: RecordOwner| owned.namespace);
        (owner.unwrap_or_default(), &entry.key[R::PREFIX.len()..])
    });
    for name in surplus(owned) {
        edit.delete::<R>(&String::from_utf8_lossy(name));
    }
    Ok(())
}

/// Selects the oldest sixteenth of the records of the namespace that has the most, so that a tenant displaces
/// only its own. `records` come with their namespaces, oldest first.
fn surplus<T>(records: impl Iterator<Item = (String, T)>) -> Vec<T> {
    let mut by_namespace: BTreeMap<String, Vec<T>> = BTreeMap::new();
    for (namespace, record) in records {
        by_namespace.entry(namespace).or_default().push(record);
    }
    let mut largest = by_namespace
        .into_values()
        .max_by_key(Vec::len)
        .unwrap_or_default();
    largest.truncate(largest.len().div_ceil(16));
    largest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_with_many_records_displaces_only_its_own_oldest() {
        let namespace = |number| if number < 3 { "small" } else { "large" };
        let records = (0..35).map(|number| (namespace(number).to_owned(), number));
        assert_eq!(surplus(records), [3, 4]);
    }

    #[test]
    fn a_full_list_takes_a_new_node_only_now_and_then() {
        let mut pulled = PullRecord::default();
        let now = Timestamp::now();
        for node in 0..100 {
            pulled.add_node(&node.to_string(), now);
        }
        assert_eq!(pulled.nodes.concat(), "01234567");
        pulled.add_node("3", now + NODE_TURNOVER);
        pulled.add_node("a", now + NODE_TURNOVER);
        pulled.add_node("b", now + NODE_TURNOVER);
        assert_eq!(pulled.nodes.concat(), "1234567a");
    }
}
