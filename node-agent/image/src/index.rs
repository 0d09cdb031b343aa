//! The store's index: one small file, replaced as a whole under a lock, so that several processes can use one
//! store.

use std::{collections::BTreeMap, fs::File, path::Path, time::SystemTime};

use serde::{Deserialize, Serialize};
use skiff_support::AtomicFile;

use crate::{Error, ImageProcess, Reader, Reference, repository};

/// `index.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// Format of this file.
    pub version: u32,
    /// Images by id (`sha256:…` of the config).
    pub images: BTreeMap<String, Record>,
}

/// One image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Names, each `registry/repository:tag`.
    pub tags: Vec<String>,
    /// Names with a digest, each `registry/repository@sha256:…`.
    pub digests: Vec<String>,
    /// More names of that form, for the manifest and the nested indexes that those digests lead to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inner_digests: Vec<String>,
    /// The process to run.
    pub process: ImageProcess,
    /// Diff ids, lowest first; then the name of the layer of inherited directories, if the image needs one.
    pub layers: Vec<String>,
    /// Bytes of the unpacked layers.
    #[serde(default)]
    pub size: u64,
    /// The time at which the image was pulled or last seen in use. `None` if it was imported, perhaps from a
    /// source that is gone.
    #[serde(default)]
    pub used: Option<SystemTime>,
    /// Whether the image's last tag has moved to another image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// The origins of the image's tags. A tag from a registry or from 0.2.0 has none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub origins: BTreeMap<String, Origin>,
    /// The repositories whose names only some pods may use, each with its readers. Releases up to 0.4.0
    /// did not write this field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub readers: BTreeMap<String, Vec<Reader>>,
    /// Whether `process` and `readers` are reliable. Releases up to 0.5.0 did not write this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verified: bool,
}

/// The way in which a tag came into the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Origin {
    /// The tag is a copy of the cluster's, which may have moved since.
    Cluster,
    /// The tag was imported for this machine alone, at this time.
    Imported(SystemTime),
}

impl Record {
    /// Returns all names that lead to the image, except its id.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.tags.iter().chain(&self.digests).chain(&self.inner_digests)
    }

    /// Returns the origins of the image's tags. An import by 0.2.0 has none, and counts as very old.
    pub fn tag_origins(&self) -> BTreeMap<String, Origin> {
        if self.used.is_some() || !self.origins.is_empty() {
            return self.origins.clone();
        }
        let origin = Origin::Imported(SystemTime::UNIX_EPOCH);
        self.tags.iter().map(|tag| (tag.clone(), origin)).collect()
    }

    /// Returns whether the image has lost all names that it was pulled or imported with. Its digests may
    /// still lead to it.
    pub fn is_dangling(&self) -> bool {
        self.tags.is_empty() && (self.replaced || self.digests.is_empty())
    }
}

/// The names that a pull or an import gives to an image; see [`Record`].
#[derive(Clone, Default)]
pub struct Names {
    pub origin: Option<Origin>,
    /// The Secret that the pull needed. Without one, every pod may use the names.
    pub reader: Option<Reader>,
    pub tags: Vec<String>,
    pub digests: Vec<String>,
    pub inner_digests: Vec<String>,
}

impl Names {
    /// `digests` lead to the image's manifest, outermost first. A tag beside a digest names nothing.
    pub fn new(references: &[Reference], digests: &[String]) -> Self {
        let mut names = Self::default();
        for reference in references {
            if reference.digest().is_none() {
                names.tags.push(reference.whole());
            }
            let all = reference
                .digest()
                .into_iter()
                .chain(digests.iter().map(String::as_str));
            let mut all = all.map(|digest| format!("{}@{digest}", repository(reference)));
            names.digests.extend(all.next());
            names.inner_digests.extend(all);
        }
        names
    }
}

#[derive(Deserialize)]
struct Header {
    version: u32,
}

/// The only format version.
const VERSION: u32 = 1;

impl Index {
    /// Reads the index; an absent file is an empty one.
    pub fn read(dir: &Path) -> Result<Self, Error> {
        let path = dir.join("index.json");
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(e) => return Err(Error::store("read", &path, e)),
        };
        let corrupt = |error| {
            let remedy = "the index is corrupt; move it away, then pull or import the images again";
            Error::store("parse", &path, anyhow::Error::new(error).context(remedy))
        };
        // First the version alone: a newer format may have any layout.
        let Header { version } = serde_json::from_slice(&bytes).map_err(corrupt)?;
        if version > VERSION {
            let text = format!(
                "it has format version {version}, but this skiff reads only version {VERSION}; run the newer skiff that wrote it"
            );
            return Err(Error::store("read", &path, anyhow::anyhow!(text)));
        }
        serde_json::from_slice(&bytes).map_err(corrupt)
    }

    /// Changes the index under the lock and writes it.
    pub fn update<T>(dir: &Path, change: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let _lock = lock(dir)?;
        let mut index = Self::read(dir)?;
        let before = index.clone();
        let result = change(&mut index)?;
        if index != before {
            index.write(dir)?;
        }
        Ok(result)
    }

    /// Replaces the file; the caller holds the lock.
    pub fn write(&mut self, dir: &Path) -> Result<(), Error> {
        self.version = VERSION;
        let path = dir.join("index.json");
        let write = || AtomicFile::new(&path).private().write(serde_json::to_vec(self)?);
        write().map_err(|e| Error::store("write", &path, e))
    }

    /// The image with this canonical name.
    pub fn find(&self, name: &str) -> Option<(&String, &Record)> {
        let mut images = self.images.iter();
        images.find(|(id, record)| *id == name || record.names().any(|known| known == name))
    }

    /// The image that a user means: by name, or by at least 12 hex digits that only its id starts with.
    pub fn lookup(&self, reference: &str) -> Result<Option<(&String, &Record)>, Error> {
        let by_id = || {
            let prefix = format!("sha256:{}", reference.trim_start_matches("sha256:"));
            let mut matching = self.images.iter().filter(|(id, _)| id.starts_with(&prefix));
            let first = matching.next()?;
            (prefix.len() >= "sha256:".len() + 12 && matching.next().is_none()).then_some(first)
        };
        Ok(self.find(&crate::name(reference)?).or_else(by_id))
    }

    /// Returns whether one of these references leads to the image `id`.
    pub fn is_named_by(&self, id: &str, references: &[String]) -> bool {
        let leads_there = |name: &String| matches!(self.lookup(name), Ok(Some((found, _))) if found == id);
        references.iter().any(leads_there)
    }

    /// Returns the imported images that were replaced, and then the pulled ones that are unused since
    /// `before`, least recently used first.
    pub fn unused(&self, before: SystemTime) -> Vec<String> {
        let images = self.images.iter();
        let mut unused: Vec<_> = images
            .filter(|(_, record)| record.used.map_or(record.replaced, |used| used < before))
            .map(|(id, record)| (record.used, id))
            .collect();
        unused.sort();
        unused.into_iter().map(|(_, id)| id.clone()).collect()
    }

    /// Gives an image these names, taking them from any image that had them.
    pub fn add_names(&mut self, id: &str, names: &Names) {
        if let Some(record) = self.images.get_mut(id) {
            record.note_reader(names);
        }
        for (other, record) in &mut self.images {
            for (known, given) in [
                (&mut record.digests, &names.digests),
                (&mut record.inner_digests, &names.inner_digests),
            ] {
                if other != id {
                    known.retain(|name| !names.digests.contains(name) && !names.inner_digests.contains(name));
                    continue;
                }
                for name in given {
                    if !known.contains(name) {
                        known.push(name.clone());
                    }
                }
            }
        }
        names.tags.iter().for_each(|tag| self.tag(id, tag));
        if let Some(record) = self.images.get_mut(id) {
            record.replaced = false;
            record.origins.extend(
                names
                    .tags
                    .iter()
                    .filter_map(|tag| Some((tag.clone(), names.origin?))),
            );
        }
    }

    /// Takes a tag from the image that has it.
    pub fn untag(&mut self, name: &str) {
        for record in self.images.values_mut() {
            record.replaced |= record.tags == [name];
            record.tags.retain(|t| t != name);
            record.origins.remove(name);
        }
    }

    /// Gives an image a name, taking it from any image that had it.
    pub fn tag(&mut self, id: &str, name: &str) {
        self.untag(name);
        if let Some(record) = self.images.get_mut(id) {
            record.tags.push(name.to_owned());
        }
    }
}

/// Locks the file `lock` in `dir` until the result is dropped.
pub fn lock(dir: &Path) -> Result<File, Error> {
    let path = dir.join("lock");
    let locked = skiff_support::open_private(&path).and_then(|file| file.lock().map(|()| file));
    locked.map_err(|e| Error::store("lock", &path, e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_belongs_to_one_image_only() {
        let mut index = Index::default();
        index.images.insert("sha256:a".into(), Record::default());
        index.images.insert("sha256:b".into(), Record::default());
        index.tag("sha256:a", "r/x:1");
        index.tag("sha256:b", "r/x:1");
        assert_eq!(index.find("r/x:1").unwrap().0, "sha256:b");
        assert!(index.images["sha256:a"].tags.is_empty());
    }

    #[test]
    fn pulled_images_go_in_the_order_of_their_last_use_and_current_imports_stay() {
        let at = |seconds| Some(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds));
        let mut index = Index::default();
        for (id, used) in [
            ("a", at(30)),
            ("b", at(10)),
            ("imported", None),
            ("young", at(50)),
        ] {
            let record = Record {
                used,
                ..Record::default()
            };
            index.images.insert(id.into(), record);
        }
        assert_eq!(index.unused(at(50).unwrap()), ["b", "a"]);
    }

    #[test]
    fn a_newer_or_corrupt_index_is_refused_and_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("index.json");
        for (content, remedy) in [
            (r#"{"version":2,"images":[]}"#, "run the newer skiff"),
            (r#"{"version":1,"images":[]}"#, "move it away"),
            ("", "move it away"),
        ] {
            std::fs::write(&path, content).unwrap();
            let error = Index::update(dir.path(), |index| {
                Ok(index.images.insert("a".into(), Record::default()))
            });
            let message = format!("{:#}", anyhow::Error::new(error.unwrap_err()));
            assert!(
                message.contains("index.json") && message.contains(remedy),
                "{message}"
            );
            assert_eq!(std::fs::read_to_string(&path).unwrap(), content);
        }
    }
}
