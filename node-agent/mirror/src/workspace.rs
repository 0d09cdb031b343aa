//! The directories and files of a replica during one pass.
//!
//! | in `mirror/`, beside `data/` | content |
//! | --- | --- |
//! | `state.json` | the version, the seed, the label, and whether an update is committed |
//! | `index`, `hashes/` | a cache of stamps and digests by path, and of the block hashes of large files |
//! | `listing` | the latest listing |
//! | `plan`, `journal`, `stage/`, `ballast` | the update in progress |

use std::{
    fs::{self, File},
    io::ErrorKind,
    os::{fd::AsFd as _, unix::fs::DirBuilderExt as _},
    path::{Path, PathBuf},
};

use crate::{
    entry::{Entry, Kind, Seed},
    error::{Context as _, Result},
    node::Node,
    record::{Reader, Writer},
    tree::Tree,
};

pub const DATA: &str = "data";
pub const MIRROR: &str = "mirror";
// The names from here on are below `MIRROR`.
pub const LISTING: &str = "listing";
pub const INDEX: &str = "index";
pub const HASHES: &str = "hashes";
pub const PLAN: &str = "plan";
pub const JOURNAL: &str = "journal";
pub const STAGE: &str = "stage";
pub const BALLAST: &str = "ballast";
/// The file that is being written, before it gets its name.
pub const SCRATCH: &str = "scratch";

/// The way in which a pass changes the tree.
#[derive(Clone, Copy, PartialEq)]
pub enum Update {
    InPlace,
    Atomic,
}

pub struct Workspace {
    pub tree: Tree,
    pub seed: Seed,
    pub stage: File,
    /// Whether the tree stays untouched until the update is committed.
    pub is_atomic: bool,
    mirror: PathBuf,
}

impl Workspace {
    pub fn open(dir: &Path, seed: Seed, update: Update) -> Result<Self> {
        let data = dir.join(DATA);
        let mirror = dir.join(MIRROR);
        let stage = mirror.join(STAGE);
        for dir in [&data, &stage, &mirror.join(HASHES)] {
            make_dir(dir)?;
        }
        let stage = File::open(&stage).on("open", &stage)?;
        Ok(Self {
            tree: Tree::open(&data, seed)?,
            seed,
            stage,
            is_atomic: update == Update::Atomic,
            mirror,
        })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.mirror.join(name)
    }

    pub fn reader(&self, name: &str) -> Result<Reader> {
        Reader::open(self.path(name))
    }

    pub fn writer(&self, name: &str) -> Result<Writer> {
        Writer::create(self.path(name))
    }

    /// Returns the file with the block hashes of some content.
    pub fn hashes(&self, digest: u128) -> PathBuf {
        self.path(&format!("{HASHES}/{digest:032x}"))
    }

    /// Returns an entry's place in the stage, which is the same in every pass. `name` is a buffer.
    pub fn staged<'a>(&'a self, entry: &'a Entry, name: &'a mut String) -> Node<'a> {
        let kind = if entry.kind == Kind::File { "file" } else { "node" };
        *name = format!("{:032x}.{kind}", self.seed.hash(&entry.path));
        Node {
            dir: self.stage.as_fd(),
            name: name.as_bytes(),
            path: &entry.path,
        }
    }

    /// Removes the entries of one of the directories, except those that `keep` selects.
    pub fn prune(&self, name: &str, keep: impl Fn(&str) -> bool) -> Result<()> {
        let dir = self.path(name);
        for entry in fs::read_dir(&dir).on("list", &dir)? {
            crate::crash_point();
            let entry = entry.on("list", &dir)?;
            if !entry.file_name().to_str().is_some_and(&keep) {
                skiff_sys::tree::remove(entry.path()).on("clean", &dir)?;
            }
        }
        Ok(())
    }

    pub fn remove(&self, names: &[&str]) -> Result<()> {
        names
            .iter()
            .try_for_each(|name| skiff_sys::tree::remove(self.path(name)).on("clean", &self.mirror))
    }
}

pub fn make_dir(path: &Path) -> Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made.on("create", path),
    }
}
