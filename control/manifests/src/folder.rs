//! Reads the objects of a manifests folder.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::{
    Report,
    trust::{Trust, TrustError},
};

/// The limit on files and directories, including the ignored ones.
const MAX_ENTRIES: usize = 10_000;
const MAX_DEPTH: usize = 8;
const MAX_BYTES: u64 = 32 << 20;
/// The fields of `metadata` that a server sets. An exported object has those of its original.
const SERVER_FIELDS: [&str; 6] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "managedFields",
    "selfLink",
];

/// Why a folder is refused as a whole.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// An untrusted user could write a manifest.
    #[error(transparent)]
    Untrusted(#[from] TrustError),
    /// A directory or one of its entries could not be read.
    #[error("read {path:?}")]
    Read {
        /// The directory or entry.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// This directory is nested too deeply, as in a loop of links.
    #[error("{0:?} is more than {MAX_DEPTH} levels deep")]
    TooDeep(PathBuf),
    /// The folder has too many files and directories.
    #[error("the folder has more than {MAX_ENTRIES} entries")]
    TooManyEntries,
    /// This entry has the name of a manifest, but is a FIFO, a socket or a device.
    #[error("{0:?} is not a regular file")]
    NotRegular(PathBuf),
    /// The files are too large together.
    #[error("the manifests are larger than {} MiB", MAX_BYTES >> 20)]
    TooLarge,
    /// Some files have errors, which are listed as in a [`Report`].
    #[error("{}", .0.join("\n"))]
    InvalidFiles(Vec<String>),
}

/// Why a file yields no object.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Untrusted(#[from] TrustError),
    #[error(transparent)]
    Syntax(#[from] skiff_formats::yaml::Error),
    #[error("{0}; is a line with --- missing?")]
    MissingSeparator(String),
    #[error("object {number}")]
    Object { number: usize, source: ObjectError },
}

/// Why a document does not name an object.
#[derive(Debug, thiserror::Error)]
enum ObjectError {
    #[error("{0} is missing, or is not a string")]
    MissingField(&'static str),
    #[error("{0:?} is not a valid name")]
    InvalidName(String),
}

fn read_failed(path: &Path) -> impl FnOnce(io::Error) -> FolderError {
    move |source| FolderError::Read {
        path: path.to_owned(),
        source,
    }
}

/// Returns the folder's objects. Blocks.
///
/// # Errors
/// Fails if the folder is refused, or with the errors of all files that have one.
pub fn read_whole(dir: &Path) -> Result<Vec<Manifest>, FolderError> {
    let (manifests, errors) = Listing::scan(dir)?.read();
    if !errors.is_empty() {
        return Err(FolderError::InvalidFiles(Report::new(dir, 0, errors).errors));
    }
    Ok(manifests)
}

/// Names an object, whatever its API version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub group: String,
    pub kind: String,
    /// The namespace, or `default` if the file names none, even for a cluster-scoped kind.
    pub namespace: String,
    pub name: String,
}

/// One object of the folder. It is displayed as its file, kind and name.
pub struct Manifest {
    /// The path of the file, relative to the folder.
    file: PathBuf,
    pub(crate) key: Key,
    pub(crate) version: String,
    pub(crate) object: Value,
    /// The SHA-256 of the object as JSON.
    pub(crate) digest: [u8; 32],
    /// The length of the object as JSON.
    bytes: u64,
}

/// The files of a folder. Two listings differ if any file has changed between them.
#[derive(PartialEq, Eq)]
pub struct Listing {
    dir: PathBuf,
    trust: Trust,
    files: BTreeMap<PathBuf, Stamp>,
}

#[derive(PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl Listing {
    /// Finds the `.yaml`, `.yml` and `.json` files in `dir` and below, without hidden ones. Follows symlinks.
    /// Fails if an untrusted user could write any of them.
    pub fn scan(dir: &Path) -> Result<Self, FolderError> {
        let trust = Trust::for_folder(dir)?;
        let mut files = BTreeMap::new();
        let mut count = 0;
        let mut pending = vec![(dir.to_owned(), 0)];
        while let Some((dir, depth)) = pending.pop() {
            if depth > MAX_DEPTH {
                return Err(FolderError::TooDeep(dir));
            }
            trust.check_path(&dir)?;
            for entry in fs::read_dir(&dir).map_err(read_failed(&dir))? {
                count += 1;
                if count > MAX_ENTRIES {
                    return Err(FolderError::TooManyEntries);
                }
                let entry = entry.map_err(read_failed(&dir))?;
                let path = entry.path();
                let name = entry.file_name().to_string_lossy().to_lowercase();
                if name.starts_with('.') {
                    continue;
                }
                // A dangling link is an error: the objects behind it must not count as removed.
                if path.metadata().map_err(read_failed(&path))?.is_dir() {
                    pending.push((path, depth + 1));
                } else if [".yaml", ".yml", ".json"].iter().any(|end| name.ends_with(end)) {
                    // Only a link leads out of the directory, whose ancestors are checked above.
                    let found = match entry.metadata() {
                        Ok(found) if !found.is_symlink() => {
                            trust.check(&path, &found)?;
                            found
                        }
                        _ => trust.check_path(&path)?,
                    };
                    if !found.is_file() {
                        return Err(FolderError::NotRegular(path));
                    }
                    let changed = (found.ctime(), found.ctime_nsec());
                    files.insert(
                        path,
                        Stamp {
                            inode: found.ino(),
                            bytes: found.len(),
                            changed,
                        },
                    );
                }
            }
        }
        let bytes = files
            .values()
            .fold(0, |sum, stamp| stamp.bytes.saturating_add(sum));
        if bytes > MAX_BYTES {
            return Err(FolderError::TooLarge);
        }
        Ok(Self {
            dir: dir.to_owned(),
            trust,
            files,
        })
    }

    /// Returns the objects in the order of their paths, and the errors. A file with an error yields no
    /// object.
    pub fn read(&self) -> (Vec<Manifest>, Vec<String>) {
        let mut manifests = Vec::new();
        let mut errors = Vec::new();
        let mut expanded = 0;
        for path in self.files.keys() {
            let file = path.strip_prefix(&self.dir).unwrap_or(path);
            match read_file(&self.trust, path, file) {
                Ok(found) => {
                    expanded += found.iter().map(|manifest| manifest.bytes).sum::<u64>();
                    if expanded > MAX_BYTES {
                        return (
                            Vec::new(),
                            vec![format!(
                                "the manifests expand to more than {} MiB",
                                MAX_BYTES >> 20
                            )],
                        );
                    }
                    manifests.extend(found);
                }
                Err(error) => errors.push(format!("{}: {}", file.display(), skiff_support::chain(&error))),
            }
        }
        // As with `kubectl apply`, the last definition of an object is the one that stays.
        let mut places = BTreeMap::new();
        let mut unique = Vec::new();
        for manifest in manifests {
            match *places.entry(manifest.key.clone()).or_insert(unique.len()) {
                place if place < unique.len() => unique[place] = manifest,
                _ => unique.push(manifest),
            }
        }
        (unique, errors)
    }
}

fn read_file(trust: &Trust, path: &Path, file: &Path) -> Result<Vec<Manifest>, FileError> {
    // The path may lead elsewhere since it was listed, even to a FIFO, so the open must not block and the
    // file is checked again.
    let opened = File::options()
        .read(true)
        .custom_flags(OFlag::O_NONBLOCK.bits())
        .open(path)?;
    trust.check(path, &opened.metadata()?)?;
    let mut bytes = Vec::new();
    opened.take(MAX_BYTES).read_to_end(&mut bytes)?;
    // As in kubectl, the last value of a repeated key counts.
    let (documents, repeated_keys) = skiff_formats::yaml::parse_all(&separate_json_objects(bytes))?;
    // kubectl would drop the first of two objects without a separator, and here a prune would then delete it.
    if let Some(repeated) = repeated_keys
        .iter()
        .find(|key| key.contains("\"apiVersion\"") || key.contains("\"kind\""))
    {
        return Err(FileError::MissingSeparator(repeated.clone()));
    }
    let objects = documents.into_iter().flat_map(objects_of);
    let manifest =
        |(object, number)| Manifest::new(file, object).map_err(|source| FileError::Object { number, source });
    objects.zip(1..).map(manifest).collect()
}

/// Turns JSON objects that follow each other, as `jq` prints them, into YAML documents. Returns any other
/// text unchanged.
fn separate_json_objects(bytes: Vec<u8>) -> Vec<u8> {
    let mut values = serde_json::Deserializer::from_slice(&bytes).into_iter::<IgnoredAny>();
    let mut documents = Vec::new();
    let mut start = 0;
    while let Some(Ok(_)) = values.next() {
        documents.push(&bytes[start..values.byte_offset()]);
        start = values.byte_offset();
        if documents.len() > MAX_ENTRIES {
            break;
        }
    }
    if documents.len() < 2 || !bytes[start..].trim_ascii().is_empty() {
        return bytes;
    }
    documents.join(&b"\n---\n"[..])
}

/// Returns the items of a list, or else the document itself. The items of a list from the API have no type of
/// their own.
fn objects_of(mut document: Value) -> Vec<Value> {
    let item_kind = document["kind"]
        .as_str()
        .and_then(|kind| kind.strip_suffix("List"));
    let (Some(kind), Some(Value::Array(_) | Value::Null)) =
        (item_kind.map(str::to_owned), document.get("items"))
    else {
        return vec![document];
    };
    let Value::Array(mut items) = document["items"].take() else {
        return Vec::new();
    };
    if !kind.is_empty() {
        for item in items.iter_mut().filter_map(Value::as_object_mut) {
            item.entry("kind").or_insert_with(|| kind.as_str().into());
            item.entry("apiVersion")
                .or_insert_with(|| document["apiVersion"].clone());
        }
    }
    items.into_iter().flat_map(objects_of).collect()
}

impl Manifest {
    fn new(file: &Path, mut object: Value) -> Result<Self, ObjectError> {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.retain(|field, _| !SERVER_FIELDS.contains(&field.as_str()));
        }
        let text = |value: &Value, field: &'static str| {
            let text = value.as_str().filter(|text| !text.is_empty());
            text.map(str::to_owned).ok_or(ObjectError::MissingField(field))
        };
        let api_version = text(&object["apiVersion"], "apiVersion")?;
        let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
        let key = Key {
            group: group.to_owned(),
            kind: text(&object["kind"], "kind")?,
            name: text(&object["metadata"]["name"], "metadata.name")?,
            namespace: match &object["metadata"]["namespace"] {
                unset if unset.is_null() || unset == "" => "default".into(),
                namespace => text(namespace, "metadata.namespace")?,
            },
        };
        // These names become segments of a URL.
        for part in [group, version, &key.namespace, &key.name] {
            if part.contains(['/', '%', '?', '#']) {
                return Err(ObjectError::InvalidName(part.to_owned()));
            }
        }
        let json = object.to_string();
        Ok(Self {
            file: file.to_owned(),
            key,
            version: version.to_owned(),
            object,
            digest: Sha256::digest(&json).into(),
            bytes: json.len() as u64,
        })
    }
}

impl std::fmt::Display for Manifest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {} {}", self.file.display(), self.key.kind, self.key.name)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn map(name: &str) -> String {
        format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}\n")
    }

    #[test]
    fn a_bad_file_is_reported_and_the_others_are_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("b")).unwrap();
        for (file, text) in [
            (
                "a.yaml",
                format!("---\n# empty\n---\n{}---\n{}", map("one"), map("two")),
            ),
            (
                "b/list.YML",
                format!("kind: List\nitems:\n- {}- {}", map("three"), map("one")),
            ),
            ("c.yaml", format!("{}---\n{}", map("four"), map("5"))),
            ("d.yaml", map("two, labels: {a: b}")),
            ("e.yaml", map("a/status")),
            ("f.yaml", "kind: A\nkind: B\n".into()),
            (".hidden.yaml", "[".into()),
            ("README.md", "[".into()),
        ] {
            fs::write(dir.path().join(file), text).unwrap();
        }
        let (manifests, errors) = Listing::scan(dir.path()).unwrap().read();
        let names: Vec<_> = manifests.iter().map(|manifest| &manifest.key.name).collect();
        assert_eq!(names, ["one", "two", "three"]);
        assert_eq!(manifests[1].object["metadata"]["labels"]["a"], "b");
        assert_eq!(
            errors,
            [
                "c.yaml: object 2: metadata.name is missing, or is not a string",
                "e.yaml: object 1: \"a/status\" is not a valid name",
                "f.yaml: line 2: key \"kind\" already set in map; is a line with --- missing?",
            ]
        );
    }

    #[test]
    fn every_form_that_kubectl_accepts_yields_the_same_objects() {
        let json = |name: &str| {
            format!(r#"{{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {{"name": "{name}"}}}}"#)
        };
        let read = |text: &str| {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("a.yaml"), text).unwrap();
            let (manifests, errors) = Listing::scan(dir.path()).unwrap().read();
            assert_eq!(errors, [""; 0], "{text}");
            Vec::from_iter(manifests.into_iter().map(|manifest| manifest.object))
        };
        let expected = read(&format!("{}---\n{}", map("a"), map("b")));
        for text in [
            format!("{}\n{}\n", json("a"), json("b")),
            format!(
                "{}---\n{}",
                map("a, uid: u, resourceVersion: '7', managedFields: [{}]"),
                map("x, name: b")
            ),
            "{apiVersion: v1, kind: ConfigMapList, items: [{metadata: {name: a}}, {metadata: {name: b}}]}"
                .into(),
            format!(
                "kind: List\nitems: null\n---\nkind: List\nitems:\n- {}- {}",
                map("a"),
                map("b")
            ),
        ] {
            assert_eq!(read(&text), expected, "{text}");
        }
    }

    #[test]
    fn an_unsafe_or_unbounded_folder_is_refused() {
        let refusal = |prepare: fn(&Path)| {
            let dir = tempfile::tempdir().unwrap();
            prepare(dir.path());
            Listing::scan(dir.path()).err().unwrap().to_string()
        };
        assert!(
            refusal(|dir| fs::set_permissions(dir, fs::Permissions::from_mode(0o777)).unwrap())
                .contains("chmod")
        );
        fn create_writable(path: PathBuf) {
            File::create(path)
                .unwrap()
                .set_permissions(fs::Permissions::from_mode(0o666))
                .unwrap();
        }
        assert!(refusal(|dir| create_writable(dir.join("a.yaml"))).contains("chmod"));
        let link_to_writable = |dir: &Path| {
            create_writable(dir.join("target"));
            symlink("target", dir.join("a.yaml")).unwrap();
        };
        assert!(refusal(link_to_writable).contains("chmod"));
        assert!(refusal(|dir| symlink(".", dir.join("loop")).unwrap()).contains("levels deep"));
        assert!(refusal(|dir| symlink("nowhere", dir.join("gone")).unwrap()).contains("gone"));
        assert!(
            refusal(|dir| File::create(dir.join("a.yaml"))
                .unwrap()
                .set_len(1 << 30)
                .unwrap())
            .contains("32 MiB")
        );
    }
}
