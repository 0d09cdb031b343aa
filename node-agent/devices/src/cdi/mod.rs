//! The devices in the host's CDI files. Source: Container Device Interface, SPEC.md.

mod file;
mod physical;
#[cfg(test)]
pub(crate) mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use skiff_support::chain;

pub use self::file::is_resource_name;
pub(crate) use self::physical::PhysicalDevice;
use crate::edits::Edits;

/// The reason that a CDI name gives no device.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// No valid CDI file defines the device.
    #[error(
        "no CDI file defines the device {0}; generate one with the vendor's toolkit, and see the Node's events"
    )]
    Unknown(String),
    /// The device needs a field that skiff does not support.
    #[error("the CDI device {0} needs {1}, which skiff does not support")]
    Unsupported(String, &'static str),
}

#[derive(Debug, PartialEq)]
struct Entry {
    edits: Edits,
    /// The edits that apply to all devices of the entry's file.
    common: Arc<Edits>,
}

/// The content of all CDI files at one moment.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// The devices by `KIND=NAME`.
    entries: BTreeMap<String, Entry>,
    /// The parsed files, each with the hash of its content.
    files: BTreeMap<PathBuf, (u64, Arc<file::Spec>)>,
    pub physical: Vec<PhysicalDevice>,
    pub problems: BTreeSet<String>,
}

impl Catalog {
    /// Reads the directories, of which later ones take precedence. Blocks.
    pub fn read(dirs: &[PathBuf], rootless: bool, previous: &Self) -> Self {
        let mut catalog = Self::default();
        for dir in dirs {
            if let Err(error) = catalog.read_dir(dir, previous) {
                catalog
                    .problems
                    .insert(format!("Cannot read the CDI directory {dir:?}: {error}"));
            }
        }
        catalog.physical = physical::find(&catalog.entries, rootless, &mut catalog.problems);
        catalog
    }

    fn read_dir(&mut self, dir: &Path, previous: &Self) -> std::io::Result<()> {
        let is_spec = |path: &PathBuf| {
            path.extension().is_some_and(|end| {
                ["json", "yaml", "yml"]
                    .iter()
                    .any(|known| end.eq_ignore_ascii_case(known))
            })
        };
        let paths: BTreeSet<_> = dir
            .read_dir()?
            .flatten()
            .map(|entry| entry.path())
            .filter(is_spec)
            .collect();
        let mut origins = BTreeMap::new();
        for path in &paths {
            let (hash, spec) = match file::read(path, previous.files.get(path)) {
                Ok(read) => read,
                Err(error) => {
                    self.problems
                        .insert(format!("Ignoring the CDI file {path:?}: {}", chain(&error)));
                    continue;
                }
            };
            let common = Arc::new(spec.container_edits.clone());
            self.files.insert(path.clone(), (hash, Arc::clone(&spec)));
            for device in &spec.devices {
                let name = format!("{}={}", spec.kind, device.name);
                let entry = Entry {
                    edits: device.container_edits.clone(),
                    common: Arc::clone(&common),
                };
                match origins.insert(name.clone(), path) {
                    Some(other) if self.entries.get(&name) != Some(&entry) => {
                        self.entries.remove(&name);
                        self.problems.insert(format!("Ignoring the devices that {other:?} and {path:?} define differently; remove one file"));
                    }
                    _ => {
                        self.entries.insert(name, entry);
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the `KIND=NAME` of all entries of a kind.
    pub fn names_of(&self, kind: &str) -> Vec<String> {
        self.entries
            .keys()
            .filter(|name| name.split('=').next() == Some(kind))
            .cloned()
            .collect()
    }

    /// Returns the edits of the devices `KIND=NAME`.
    pub fn resolve(&self, names: &[String]) -> Result<Edits, ResolveError> {
        let mut edits = Edits::default();
        let mut seen = Vec::new();
        for name in names {
            let entry = self
                .entries
                .get(name)
                .ok_or_else(|| ResolveError::Unknown(name.clone()))?;
            for part in [&*entry.common, &entry.edits] {
                if let Some(field) = part.unsupported() {
                    return Err(ResolveError::Unsupported(name.clone(), field));
                }
                if !seen.contains(&part) {
                    seen.push(part);
                    edits.merge(part.clone());
                }
            }
        }
        Ok(edits)
    }
}
