//! Lists the backups in a repository. `skiff-volume-plan` compares them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    time::{Duration, Instant},
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use skiff_protocol::volume::{
    Ancestry, Content, CopyKind, Generation, HeldCopy, Lineage, Predecessor, Provenance, SourceKind,
    Succession, UnknownSource,
};
use skiff_volume_plan::inventory::{Backups, backup_id};

use crate::{
    ClaimKey, Definition, Depth, Error, ForeignBackups, MAX_RECORD_BYTES, Owner, Store, UNRECORDED, is_name,
    rejections,
};

/// The prefix of the snapshot tag that holds [`Backup::volume`].
pub const VOLUME_TAG: &str = "volume=";
/// The prefix of the snapshot tag that holds [`Backup::capacity`].
pub const CAPACITY_TAG: &str = "capacity=";
/// The prefix of the snapshot tag that holds [`Backup::bytes`].
pub const BYTES_TAG: &str = "bytes=";
/// The prefix of the snapshot tag that holds [`Backup::namespace_uid`].
pub const NAMESPACE_TAG: &str = "namespace-uid=";

const PARALLEL_READS: usize = 16;
const MAX_LISTED: usize = 20_000;
const MAX_PROBLEMS: usize = 20;
/// The time after which a listing starts on no further claim.
const LIST_TIME: Duration = Duration::from_secs(40);

/// A restic snapshot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Backup {
    /// The name of the repository, in a [`Listing`].
    pub repository: String,
    /// The claim, as `NAMESPACE/CLAIM`.
    pub claim: String,
    /// The UID of the claim's namespace. Releases up to 0.5.0 recorded none.
    #[serde(default, rename = "namespaceUID", skip_serializing_if = "Option::is_none")]
    pub namespace_uid: Option<String>,
    /// The snapshot's ID: 64 hexadecimal digits.
    pub id: String,
    /// The time of the data. The backup has every write before it.
    pub time: Timestamp,
    /// The PersistentVolume, which tells apart the claims that had the same name.
    pub volume: String,
    /// The volume's capacity.
    pub capacity: String,
    /// The size of the backup's files without their holes.
    pub bytes: u64,
    /// The settings of the claim. Release 0.3.0 recorded none.
    #[serde(flatten)]
    pub shape: Shape,
    /// The history of the backup's files. A [`Listing`] of several claims leaves it out for a superseded
    /// backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// Whether another backup of the same volume continues this one.
    #[serde(default)]
    pub superseded: bool,
    /// Whether a recovery of the volume has given this backup up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rejected: bool,
    /// See [`Description::succession`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succession: Option<Succession>,
    /// See [`Description::earlier`].
    #[serde(skip)]
    pub earlier: Vec<Generation>,
}

/// The settings that a claim which is restored from a backup should have again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Shape {
    /// The name of the StorageClass.
    pub storage_class: String,
    /// The access modes of the claim.
    pub access_modes: Vec<String>,
    /// The reclaim policy of the volume.
    pub reclaim_policy: String,
    /// The volume's settings, such as its schedule, by their keys. Releases up to 0.5.0 recorded none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<BTreeMap<String, String>>,
}

/// The JSON in a snapshot's field `description`, which restic does not show.
#[derive(Serialize, Deserialize)]
pub struct Description {
    /// See [`Backup::lineage`].
    pub lineage: Lineage,
    /// The generations of earlier backups that this one continues, and that are further back than its lineage
    /// reaches.
    pub earlier: Vec<Generation>,
    /// See [`Backup::shape`].
    pub shape: Shape,
    /// The volume's place among those that have had the claim's name. Release 0.4.0 recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succession: Option<Succession>,
}

impl Backup {
    /// Returns the UID of the backup's namespace, or [`UNRECORDED`].
    pub fn owner(&self) -> &str {
        self.namespace_uid.as_deref().unwrap_or(UNRECORDED)
    }

    /// Returns the lineage of the backup's files. That of a backup of release 0.3.0 follows from its time.
    pub fn history(&self) -> Lineage {
        self.lineage
            .clone()
            .unwrap_or_else(|| Lineage::for_old_copy(self.time))
    }

    /// Describes the backup for the inventory of the claim whose present volume is `volume`.
    pub fn held(&self, volume: &str) -> HeldCopy {
        let predecessor = (self.volume != volume).then(|| Predecessor {
            volume: self.volume.clone(),
            succession: self.succession,
        });
        HeldCopy {
            kind: CopyKind::Backup,
            id: backup_id(&self.id),
            content: Some(Content {
                lineage: self.history(),
                time: self.time,
            }),
            provenance: Provenance {
                repository: Some(self.repository.clone()).filter(|name| !name.is_empty()),
                predecessor,
                is_rejected: self.rejected,
                is_superseded: self.superseded,
            },
        }
    }

    fn add_to(&self, ancestry: &mut Ancestry) {
        ancestry.add_lineage(&self.history());
        ancestry.add(self.earlier.iter().copied());
    }
}

/// Returns the `backups` of one volume that content with this lineage provably continues, the latest first.
pub fn ancestors<'a>(backups: impl Iterator<Item = &'a Backup>, lineage: &Lineage) -> Vec<&'a Backup> {
    let mut backups = Vec::from_iter(backups);
    let mut ancestry = Ancestry::default();
    backups.sort_by_cached_key(|backup| Reverse(backup.history().depth()));
    ancestry.add_lineage(lineage);
    backups.retain(|backup| {
        let is_ancestor = ancestry.covers(&backup.history());
        if is_ancestor {
            backup.add_to(&mut ancestry);
        }
        is_ancestor
    });
    backups
}

fn mark_superseded(backups: &mut [Backup]) {
    let mut latest_first = Vec::from_iter(backups.iter_mut().rev());
    latest_first.sort_by_cached_key(|backup| Reverse(backup.history().depth()));
    let mut by_volume = HashMap::<String, Ancestry>::new();
    for backup in latest_first {
        let ancestry = by_volume.entry(backup.volume.clone()).or_default();
        backup.superseded = ancestry.covers(&backup.history());
        backup.add_to(ancestry);
    }
}

/// The backups that could be read.
#[derive(Default, Serialize, Deserialize)]
pub struct Listing {
    /// The backups, ordered by repository and claim, oldest first.
    pub backups: Vec<Backup>,
    /// The name of a repository, and the reason why some of its backups are left out.
    pub problems: Vec<(String, String)>,
    /// The backups that are left out because no present namespace owns them.
    #[serde(default)]
    pub foreign: Vec<ForeignBackups>,
    /// The present namespaces that the listing covers, by name. A command needs them to add a repository that
    /// only its own machine can read.
    #[serde(default)]
    pub owners: BTreeMap<String, Owner>,
}

impl Listing {
    /// Describes a listing of one claim for the inventory of that claim, whose present volume is `volume`.
    pub fn held(&self, volume: &str) -> Backups {
        let unknown = |(name, cause): &(String, String)| UnknownSource {
            kind: SourceKind::Repository,
            name: name.clone(),
            cause: cause.clone(),
        };
        Backups {
            found: self.backups.iter().map(|backup| backup.held(volume)).collect(),
            unknown: self.problems.iter().map(unknown).collect(),
        }
    }

    /// Adds the backups of a repository that belong to [`Self::owners`], and summarizes the others. An empty
    /// `namespace` or `claim` means all.
    pub fn add(&mut self, repository: &str, definition: &Definition, namespace: &str, claim: &str) {
        if let Err(error) = self.try_add(repository, definition, namespace, claim) {
            self.note(repository, &error);
        }
    }

    fn add_foreign(&mut self, repository: &str, (namespace, claim): (&str, &str), backup: &Backup) {
        let is_same = |known: &ForeignBackups| {
            known.repository == repository && known.namespace == namespace && known.owner == backup.owner()
        };
        let index = self.foreign.iter().rposition(is_same).unwrap_or_else(|| {
            self.foreign.push(ForeignBackups {
                repository: repository.into(),
                namespace: namespace.into(),
                owner: backup.owner().into(),
                count: 0,
                latest: backup.time,
                claims: BTreeSet::new(),
            });
            self.foreign.len() - 1
        });
        let summary = &mut self.foreign[index];
        summary.count += 1;
        summary.latest = summary.latest.max(backup.time);
        summary.claims.insert(claim.into());
    }

    fn note(&mut self, repository: &str, error: &Error) {
        if self.problems.len() < MAX_PROBLEMS {
            self.problems
                .push((repository.into(), skiff_support::chain(error)));
        }
    }

    fn try_add(
        &mut self,
        repository: &str,
        definition: &Definition,
        namespace: &str,
        claim: &str,
    ) -> Result<(), Error> {
        let root = definition.root_key()?;
        let store = definition.store()?;
        let start = Instant::now();
        store.check_marker(&root.marker())?;
        let is_one_claim = !claim.is_empty();
        let names = |dir: &str, only: &str| {
            let mut found = if only.is_empty() {
                store.list(dir, Depth::Shallow)?
            } else {
                vec![(only.into(), 0)]
            };
            found.sort();
            Ok::<_, Error>(
                found
                    .into_iter()
                    .map(|(name, _)| name)
                    .filter(|name| is_name(name)),
            )
        };
        for namespace in names("", namespace)?.filter(|name| name != crate::MARKER && definition.admits(name))
        {
            for claim in names(&namespace, claim)? {
                if self.backups.len() + self.foreign.len() > MAX_LISTED || start.elapsed() > LIST_TIME {
                    return Err(Error::TooMany);
                }
                let dir = format!("{namespace}/{claim}");
                let (backups, corrupt) = backups(&store, &dir, &root.claim_key(&dir))?;
                let owner = self.owners.get(&namespace);
                let is_owned = |backup: &Backup| owner.is_some_and(|owner| owner.owns(backup));
                let (owned, foreign): (Vec<_>, Vec<_>) = backups.into_iter().partition(is_owned);
                for backup in &foreign {
                    self.add_foreign(repository, (&namespace, &claim), backup);
                }
                for mut backup in owned {
                    backup.repository = repository.into();
                    backup.earlier = Vec::new();
                    if backup.superseded && !is_one_claim {
                        backup.lineage = None;
                    }
                    self.backups.push(backup);
                }
                if let Some(error) = corrupt {
                    self.note(repository, &error);
                }
            }
        }
        Ok(())
    }
}

/// Returns the backups under a claim's name, oldest first, and the error of a corrupt one. The caller selects
/// those of an [`Owner`].
pub fn backups(
    store: &Store,
    claim_dir: &str,
    key: &ClaimKey,
) -> Result<(Vec<Backup>, Option<Error>), Error> {
    #[derive(Deserialize)]
    struct Snapshot {
        time: Timestamp,
        tags: Option<Vec<String>>,
        description: Option<String>,
    }
    let mut backups = Vec::new();
    let dir = format!("{claim_dir}/snapshots");
    let corrupt = read_records(store, &dir, key, |id, snapshot: Snapshot| {
        // A snapshot that restic itself made may have free text as its description. Like a backup of release
        // 0.3.0, it then gets a lineage from its time.
        let description = snapshot
            .description
            .and_then(|text| serde_json::from_str::<Description>(&text).ok());
        let (lineage, earlier, shape, succession) = match description {
            Some(found) => (Some(found.lineage), found.earlier, found.shape, found.succession),
            None => Default::default(),
        };
        // Tags are checked, because nodes write them and terminals show them.
        let tags = snapshot
            .tags
            .iter()
            .flatten()
            .filter(|tag| tag.len() < 300 && !tag.contains(char::is_control));
        let tag = |start| {
            tags.clone()
                .find_map(|tag| tag.strip_prefix(start))
                .unwrap_or_default()
        };
        backups.push(Backup {
            repository: String::new(),
            claim: claim_dir.into(),
            namespace_uid: Some(tag(NAMESPACE_TAG).to_owned()).filter(|uid| !uid.is_empty()),
            id: id.into(),
            time: snapshot.time,
            volume: tag(VOLUME_TAG).into(),
            capacity: tag(CAPACITY_TAG).into(),
            // A backup without a valid tag has an unknown size, which is 0.
            bytes: tag(BYTES_TAG).parse().unwrap_or(0),
            shape,
            lineage,
            superseded: false,
            rejected: false,
            succession,
            earlier,
        });
    })?;
    backups.sort_by_key(|backup| backup.time);
    mark_superseded(&mut backups);
    let corrupt_rejection = rejections::mark(store, claim_dir, key, &mut backups)?;
    Ok((backups, corrupt.or(corrupt_rejection)))
}

/// Passes each file of a directory to `found`, and returns the error of a corrupt one.
pub(crate) fn read_records<T: DeserializeOwned>(
    store: &Store,
    dir: &str,
    key: &ClaimKey,
    mut found: impl FnMut(&str, T),
) -> Result<Option<Error>, Error> {
    let mut files = store.list(dir, Depth::Shallow)?;
    files.retain(|(id, _)| id.len() == 64 && is_name(id));
    let mut corrupt = None;
    for batch in files.chunks(PARALLEL_READS) {
        let contents = in_parallel(batch, |(id, size)| match size {
            1..=MAX_RECORD_BYTES => store.read(&format!("{dir}/{id}"), MAX_RECORD_BYTES),
            _ => Ok(Default::default()),
        });
        for ((id, _), content) in batch.iter().zip(contents) {
            match content.map(|bytes| key.open(&bytes)) {
                Ok(Some(record)) => found(id, record),
                Ok(None) => corrupt = Some(Error::UnreadableRecord(format!("{dir}/{id}"))),
                // The record was deleted after the directory was listed.
                Err(Error::Missing(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(corrupt)
}

/// Maps a few items, each on a thread of its own, to overlap the latency of reads.
pub fn in_parallel<T: Sync, U: Send>(items: &[T], map: impl Fn(&T) -> U + Sync) -> Vec<U> {
    std::thread::scope(|scope| {
        let others: Vec<_> = items
            .iter()
            .skip(1)
            .map(|item| scope.spawn(|| map(item)))
            .collect();
        let others = others.into_iter().map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        items.first().map(&map).into_iter().chain(others).collect()
    })
}

/// Returns the only backup whose ID starts with `id`.
pub fn named<'a>(backups: &'a [Backup], id: &str) -> Result<&'a Backup, Error> {
    let mut matching = backups.iter().filter(|backup| backup.id.starts_with(id));
    let first = matching.next().ok_or(Error::NoBackup)?;
    if matching.any(|other| other.id != first.id) {
        return Err(Error::Ambiguous);
    }
    Ok(first)
}
