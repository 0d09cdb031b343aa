//! Finds all directories of a claim on this node. The admission of pods and the volume's worker both read
//! this.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use sha2::{Digest as _, Sha256};
use skiff_protocol::volume::{Gap, Id, Orphan, Ownership, Predecessor, SourceKind, UnknownSource};
use skiff_volume_plan::node::Disk;

use super::{CopyKind, Info, Owner, Role, Store, StoreError, Volume};

/// The volume that a scan is for.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The name of the PersistentVolume.
    pub name: String,
    /// The description that the PersistentVolume implies.
    pub info: Info,
    /// See [`skiff_protocol::volume::Status::gaps`].
    pub gaps: Vec<Gap>,
    /// The namespace of the claim.
    pub ownership: Option<Ownership>,
    /// Whether the claim is gone. The volume then has no part in the later volumes of the claim's name.
    pub is_released: bool,
    /// See [`Volume::held`].
    pub role: Role,
    /// The placement's epoch.
    pub epoch: u64,
}

/// A node's directories for one volume.
#[derive(Debug)]
pub struct Scan {
    /// The description of the directories.
    pub disk: Disk,
    /// The directory that has the volume's name.
    pub volume: Option<Volume>,
    /// The other directories, by their ID in [`Self::disk`].
    pub others: BTreeMap<Id, Volume>,
}

/// The directories that a node has for one volume, and whether each has its files.
pub type Presence = BTreeSet<(PathBuf, bool)>;

impl Volume {
    /// Returns the name of the PersistentVolume that this is the directory or a copy of.
    pub fn volume_name(&self) -> &str {
        self.copy_of().map_or(&self.name, |(name, ..)| name)
    }

    /// Returns whether an owner may still be sending to this copy.
    pub fn is_updated(&self) -> bool {
        self.copy_of().is_some_and(|(_, kind, _)| kind != CopyKind::Aside)
    }
}

impl Store {
    /// Reads a volume, its copies, and the directories of later volumes of its claim's name.
    ///
    /// # Errors
    /// Fails if the volume is another node's, or if one of its directories cannot be read.
    pub fn scan(&self, subject: &Subject) -> Result<Scan, StoreError> {
        let listed = self.list_separated()?;
        let volume = self.find_assigned(&subject.name)?;
        let mut disk = Disk {
            installed: volume.as_ref().map_or(Ok(None), Volume::installed)?,
            closed: volume.as_ref().map_or(Ok(None), Volume::closed)?,
            staged: self.staged(&subject.name)?.map(|(id, _)| id),
            is_held: self.is_in_use(&subject.name),
            unknown: self.unknown_dirs()?,
            ..Disk::default()
        };
        if let Some(volume) = &volume {
            disk.copies.push(volume.held(subject.role, subject.epoch)?);
        }
        let mut others = BTreeMap::new();
        let mut unreadable = None;
        for found in listed {
            let held = match found.copy_of() {
                Some((name, kind, id)) if name == subject.name => {
                    if kind == CopyKind::Aside && !self.is_own(&found)? {
                        continue;
                    }
                    let mut held = found.held(subject.role, subject.epoch)?;
                    if found.is_updated()
                        && let Some(label) = found.label()?
                    {
                        disk.sealed.insert(id, label.seal);
                    }
                    if kind == CopyKind::Aside && is_of_other_namespace(&found, subject)? {
                        held.content = None;
                    }
                    held
                }
                _ => match self.later_predecessor(&found, subject) {
                    Ok(Some(predecessor)) => {
                        let mut held = found.held(Role::Other, u64::MAX)?;
                        held.kind = CopyKind::Aside;
                        held.id = id_of(&found);
                        held.provenance.predecessor = Some(predecessor);
                        held
                    }
                    Ok(None) => continue,
                    // The directory may be of any claim, so it fails no scan but that of its own volume.
                    // Only the first is named, because a report has room for few unknown sources.
                    Err(error) => {
                        unreadable.get_or_insert_with(|| unknown_source(&found.dir, &error));
                        continue;
                    }
                },
            };
            others.insert(held.id, found);
            disk.copies.push(held);
        }
        disk.unknown.extend(unreadable);
        Ok(Scan { disk, volume, others })
    }

    /// Fails unless the agent may rename and delete the directories that a scan has found.
    pub fn check_changeable(&self, scan: &Scan) -> Result<(), StoreError> {
        for found in scan.volume.iter().chain(scan.others.values()) {
            if self.is_borrowed(found)? || self.owner(found)? == Owner::OtherNode {
                self.check_own(found)?;
            }
        }
        Ok(())
    }

    fn later_predecessor(
        &self,
        found: &Volume,
        subject: &Subject,
    ) -> Result<Option<Predecessor>, StoreError> {
        if subject.is_released || found.volume_name() == subject.name {
            return Ok(None);
        }
        let Some(orphan) = read_orphan(found)? else {
            return Ok(None);
        };
        let is_later = orphan.claim == subject.info.claim
            && orphan.disputes(subject.info.succession, &subject.gaps, subject.ownership.as_ref());
        Ok((is_later && self.is_own(found)?).then_some(orphan.predecessor))
    }

    fn unknown_dirs(&self) -> Result<Vec<UnknownSource>, StoreError> {
        let unknown = |dir: PathBuf| Some(unknown_source(&dir, &self.check_available(&dir).err()?));
        Ok(self.dirs()?.into_iter().filter_map(unknown).collect())
    }

    /// Returns the directories of this node by their volume's name. It reads no file, so it can be called
    /// often.
    pub fn presence(&self) -> Result<BTreeMap<String, Presence>, StoreError> {
        let mut all = BTreeMap::<_, Presence>::new();
        if self.may_have_volumes() {
            for found in self.list_separated()? {
                let entry = all.entry(found.volume_name().to_owned()).or_default();
                // Files that cannot be inspected count as missing, which makes the volume's worker scan them.
                entry.insert((found.dir.clone(), found.path().is_dir()));
            }
        }
        Ok(all)
    }

    /// Returns the volumes of which this node has any directory of its own, each with its last claim if that
    /// is known. A directory whose description cannot be read is included, so that the worker of its volume
    /// reports the error.
    pub fn own_volumes(&self) -> Result<BTreeMap<String, Option<Orphan>>, StoreError> {
        let mut all = BTreeMap::new();
        if self.may_have_volumes() {
            for found in self
                .list()?
                .iter()
                .filter(|found| self.is_own(found).unwrap_or(true))
            {
                let known = all.entry(found.volume_name().to_owned()).or_insert(None);
                if known.is_none() {
                    *known = read_orphan(found).unwrap_or(None);
                }
            }
        }
        Ok(all)
    }

    /// Lists the directories, after it has set aside the second of any two that have one name.
    fn list_separated(&self) -> Result<Vec<Volume>, StoreError> {
        let listed = self.list()?;
        if listed.windows(2).all(|pair| pair[0].name != pair[1].name) {
            return Ok(listed);
        }
        self.separate_twins(None)?;
        self.list()
    }

    /// Sets aside all but one of this node's directories that have the same name, as after a disk has come
    /// back. The inventory then compares them as it does any other copies, so it is safe whichever keeps the
    /// name.
    ///
    /// A directory in `newcomer` gives way. Otherwise the one that was used last keeps the name.
    pub fn separate_twins(&self, newcomer: Option<&Path>) -> Result<(), StoreError> {
        let _lock = self.lock()?;
        let mut listed = self.list()?;
        // A directory whose owner cannot be read keeps its name, and `find` fails for that name.
        listed.retain(|found| self.check_own(found).is_ok());
        for twins in listed.chunk_by(|one, other| one.name == other.name) {
            if twins.len() == 1 {
                continue;
            }
            let mut ranked = Vec::new();
            for twin in twins {
                let content = twin.held(Role::Other, u64::MAX)?.content;
                ranked.push((twin, content));
            }
            ranked.sort_by_key(|(twin, content)| {
                let last_use = content.as_ref().map(|content| content.time);
                (twin.dir.parent() == newcomer, std::cmp::Reverse(last_use))
            });
            for (twin, content) in &ranked[1..] {
                // A copy that reads the directory would go on in its twin. It ends, and the next scan comes
                // back here.
                if twin.check_unpinned().is_err() {
                    continue;
                }
                if twin.is_updated() {
                    twin.set_content(content.as_ref())?;
                }
                let aside = twin.rename_aside()?;
                tracing::warn!(
                    volume = twin.name,
                    path = ?aside.dir,
                    "set aside a second directory of a volume"
                );
            }
        }
        Ok(())
    }
}

/// Returns a directory's last claim. A directory that has just been deleted has none.
fn read_orphan(found: &Volume) -> Result<Option<Orphan>, StoreError> {
    let info = match found.info() {
        Ok(info) if !info.claim.is_empty() => info,
        Ok(_) | Err(StoreError::Missing(_)) => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(Some(Orphan {
        claim: info.claim,
        namespace_uid: info.namespace_uid,
        predecessor: Predecessor {
            volume: found.volume_name().into(),
            succession: info.succession,
        },
    }))
}

fn unknown_source(dir: &Path, error: &StoreError) -> UnknownSource {
    UnknownSource {
        kind: SourceKind::Directory,
        name: dir.display().to_string(),
        cause: skiff_support::chain(error),
    }
}

/// Returns whether a copy was set aside while its volume belonged to another namespace than now.
fn is_of_other_namespace(copy: &Volume, subject: &Subject) -> Result<bool, StoreError> {
    let earlier = copy.info()?;
    if let (Some(uid), Some(ownership)) = (&earlier.namespace_uid, &subject.ownership)
        && !ownership.includes(uid)
    {
        return Ok(true);
    }
    let namespaces = earlier
        .claim
        .split_once('/')
        .zip(subject.info.claim.split_once('/'));
    Ok(namespaces.is_some_and(|(earlier, current)| earlier.0 != current.0))
}

/// Returns the ID by which a report names a directory of another volume.
fn id_of(found: &Volume) -> Id {
    Id::from_digest(Sha256::digest(&found.name).into())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use serde_json::json;
    use skiff_protocol::volume::Succession;

    use super::*;
    use crate::local::tests::{NAME, filled};

    fn subject(name: &str, revision: u64) -> Subject {
        Subject {
            name: name.into(),
            info: Info {
                claim: "n/c".into(),
                succession: Some(Succession {
                    cluster: Id(1),
                    revision,
                }),
                ..Info::default()
            },
            gaps: Vec::new(),
            ownership: None,
            is_released: false,
            role: Role::Owner,
            epoch: 0,
        }
    }

    #[test]
    fn a_second_directory_of_one_name_is_set_aside_and_stays_in_the_inventory() {
        for is_adopted in [true, false] {
            let (dir, store, first) = filled();
            let disk = dir.path().join("disk");
            store.use_dir(&disk).unwrap();
            let hidden = dir.path().join("hidden");
            fs::rename(first.dir(), &hidden).unwrap();
            store.create(NAME, &Info::default()).unwrap();
            fs::rename(&hidden, first.dir()).unwrap();
            assert_eq!(store.list().unwrap().len(), 2);
            assert!(matches!(store.find(NAME), Err(StoreError::Twins(_))));
            if is_adopted {
                store.adopt(&disk).unwrap();
                assert_eq!(store.find(NAME).unwrap().unwrap().dir(), first.dir());
            }
            let kinds = store.scan(&subject(NAME, 1)).unwrap().disk.copies;
            let kinds = Vec::from_iter(kinds.iter().map(|copy| (copy.kind, copy.content.is_some())));
            assert_eq!(kinds, [(CopyKind::Volume, true), (CopyKind::Aside, true)]);
        }
    }

    #[test]
    fn a_scan_finds_the_later_volumes_of_a_bound_claim_and_no_others() {
        let (_dir, store, _) = filled();
        let mut stranger = subject("pvc-stranger", 9);
        stranger.info.claim = "m/c".into();
        for other in [subject("pvc-earlier", 1), subject("pvc-later", 9), stranger] {
            store.create(&other.name, &other.info).unwrap();
        }
        let mut own = subject(NAME, 5);
        let found = store.scan(&own).unwrap().others;
        assert_eq!(
            Vec::from_iter(found.values().map(|found| &found.name)),
            ["pvc-later"]
        );
        own.gaps.push(Gap { after: 0, until: 2 });
        assert_eq!(store.scan(&own).unwrap().others.len(), 2);
        own.is_released = true;
        assert!(store.scan(&own).unwrap().others.is_empty());
    }

    #[test]
    fn the_directories_of_another_namespace_of_the_same_name_have_no_content_until_they_are_handed_over() {
        let (_dir, store, _) = filled();
        let mut own = subject("pvc-2", 5);
        for mut earlier in [subject("pvc-later", 9), own.clone()] {
            earlier.info.namespace_uid = Some("other".into());
            let created = store.create(&earlier.name, &earlier.info).unwrap();
            store.set_aside(&created).unwrap();
        }
        for (uid, from, expected) in [("own", "", 0), ("own", "other", 2), ("other", "", 2)] {
            own.ownership = serde_json::from_value(json!({"uid": uid, "from": [from]})).unwrap();
            let copies = store.scan(&own).unwrap().disk.copies;
            assert_eq!(
                copies.iter().filter(|copy| copy.content.is_some()).count(),
                expected
            );
        }
    }

    #[test]
    fn a_directory_whose_description_cannot_be_read_is_unknown_and_stays_in_the_inventory() {
        let (dir, store, _) = filled();
        store.use_dir(&dir.path().join("disk")).unwrap();
        let later = subject("pvc-later", 9);
        let description = store
            .create(&later.name, &later.info)
            .unwrap()
            .dir()
            .join("volume.json");
        fs::remove_file(&description).unwrap();
        symlink(&description, &description).unwrap();
        let scan = store.scan(&subject(NAME, 5)).unwrap();
        assert!(matches!(&scan.disk.unknown[..], [source] if source.name.ends_with("pvc-later")));
        assert!(store.own_volumes().unwrap().contains_key("pvc-later"));
    }

    #[test]
    fn a_copy_that_was_set_aside_is_not_overlooked_if_its_description_is_corrupt() {
        let (dir, store, _) = filled();
        store.use_dir(&dir.path().join("disk")).unwrap();
        let own = subject("pvc-2", 5);
        let aside = store
            .set_aside(&store.create(&own.name, &own.info).unwrap())
            .unwrap();
        assert_eq!(store.scan(&own).unwrap().others.len(), 1);
        fs::write(aside.dir().join("volume.json"), "corrupt").unwrap();
        assert!(matches!(store.scan(&own), Err(StoreError::Format(_))));
    }
}
