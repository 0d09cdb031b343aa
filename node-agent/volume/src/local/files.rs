//! Reads and writes the store's JSON files, and defines its errors.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, RenameFlags, renameat_with},
    io::Errno,
};
use serde::{Serialize, de::DeserializeOwned};
use skiff_support::versioned::{Format, FormatError};
use skiff_support::{Temporary, remedy};

/// The format version of all these files, and of the layout that they describe.
pub(super) const FORMAT: Format = Format {
    version: 1,
    remedy: "restore it",
};

/// Why the volume store refused or failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A purge has found data at a staging or publish path.
    #[error("a CSI driver has left a mount or files at {0:?}; move or delete them, and purge again")]
    CsiRemains(PathBuf),
    /// A file operation failed.
    #[error("{action} {path:?}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file that the operation was for.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Files could not be deleted.
    #[error(transparent)]
    Remove(io::Error),
    /// A directory could not be listed. The cause names it.
    #[error("list a directory")]
    List(#[source] io::Error),
    /// The state of an incoming or standby copy could not be read.
    #[error(transparent)]
    Replica(skiff_mirror::Error),
    /// One of the store's own files is corrupt or newer.
    #[error(transparent)]
    Format(FormatError),
    /// A volume directory lacks its marker file.
    #[error(
        "the volume directory {0:?} is not available; mount its disk. If that is gone for good, create the directory \
         and run {adopt} on this node", adopt = adoption(.0)
    )]
    Unavailable(PathBuf),
    /// `--volume-dir` is inside one of the agent's directories.
    #[error("the volume directory {dir:?} must not be inside {parent:?}, where skiff deletes files")]
    Nested {
        /// The directory.
        dir: PathBuf,
        /// The agent's directory.
        parent: PathBuf,
    },
    /// `--volume-dir` has the marker of another node.
    #[error(
        "the volume directory {0:?} belongs to another node and cannot be shared; give each node its own. If that node is gone \
         for good, take the directory over with {adopt}", adopt = adoption(.0)
    )]
    Shared(PathBuf),
    /// This data directory is a copy, and its original still uses the volume directory.
    #[error(
        "the volume directory {0:?} belongs to the data directory of which this one is a copy. If that original is not needed \
         any more, stop it and run {adopt}", adopt = adoption(.0)
    )]
    OfOriginal(PathBuf),
    /// A volume's description names another node.
    #[error(
        "volume {name} belongs to another node; if that node is gone for good, take over {dir:?} with {}", adoption(.dir)
    )]
    Foreign {
        /// The volume.
        name: String,
        /// The directory that holds the volume.
        dir: PathBuf,
    },
    /// A volume's description names no node.
    #[error(
        "volume {name} may belong to another node; start the agent, which marks the volumes that the cluster assigns to it, or \
         take over {dir:?} with {} if no other node uses it", adoption(.dir)
    )]
    Unproven {
        /// The volume.
        name: String,
        /// The directory that holds the volume.
        dir: PathBuf,
    },
    /// The PersistentVolume is older than the volume's description.
    #[error(
        "the data of volume {0} is kept, because its reclaim policy or claim changed after the state that the cluster was \
         restored to. To use the volume as before, set its policy to Retain, and afterwards to Delete if you want that. If it is \
         Terminating already, save the data with `skiff volume export` and delete it with `skiff volume delete` on its node"
    )]
    RolledBack(String),
    /// A volume that was created earlier is in none of the directories.
    #[error(
        "the data of volume {0} is missing on this node. `skiff volume status` shows its copies and backups, and the way out"
    )]
    Missing(String),
    /// Another copy or a backup has writes that the volume lacks.
    #[error(
        "another copy of volume {0} has writes that this one lacks; `skiff volume status` shows the copies, and `skiff volume recover` \
         chooses one"
    )]
    Disputed(String),
    /// Several directories have the volume's name, and none could be set aside.
    #[error(
        "several directories have the name of volume {0}; {list} shows them. If one is not marked as this node's, take over \
         its disk with {adopt}", list = remedy!("volume list"), adopt = remedy!("volume adopt DIR")
    )]
    Twins(String),
    /// A pod on this node uses the volume.
    #[error("volume {0} is in use by a pod; stop the pod or run {down} first", down = remedy!("down"))]
    InUse(String),
    /// A pod on this node uses the volume, and only the agent can pause it for an export.
    #[error(
        "a pod uses volume {0}, and no agent of this release runs that could pause it; start the agent, or run {down} first",
        down = remedy!("down")
    )]
    Unpaused(String),
    /// The agent reads or updates the volume.
    #[error("volume {0} is being moved, copied or backed up; try again when that has ended")]
    Copying(String),
    /// A copy would replace a volume.
    #[error("volume {0} exists on this node already")]
    Exists(String),
    /// An import would overwrite files.
    #[error("volume {0} is not empty; pass --replace to discard its files")]
    NotEmpty(String),
    /// Another process imports into the volume.
    #[error("another import into volume {0} is running")]
    Importing(String),
    /// An archive could not be unpacked.
    #[error("cannot unpack the archive (uncompressed tar is expected); the volume is unchanged")]
    Archive(#[source] io::Error),
    /// The name is not that of a PersistentVolume.
    #[error("{0:?} is not a valid volume name")]
    Name(String),
}

/// Returns the command that takes over a volume directory.
fn adoption(dir: &Path) -> remedy::Remedy {
    remedy!("volume adopt {}", remedy::shell_word(&dir.to_string_lossy()))
}

impl StoreError {
    /// Returns a function that adds the action and the path to an I/O error.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }
}

/// Reads a file. Returns `None` if it does not exist.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, StoreError> {
    FORMAT.read(path).map_err(StoreError::Format)
}

/// Replaces a file atomically and durably.
pub(crate) fn write(path: &Path, content: &impl Serialize) -> Result<(), StoreError> {
    let replaced = stage(path, content).and_then(|file| fs::rename(file.path(), path));
    replaced.map_err(StoreError::io("write", path))?;
    sync_dir(path.parent().unwrap_or(path))
}

/// Creates a file atomically and durably, unless it exists. Of several writers, also on different machines,
/// one wins.
pub(crate) fn write_new(path: &Path, content: &impl Serialize) -> Result<(), StoreError> {
    match stage(path, content).and_then(|file| rename_new(file.path(), path)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || path.is_symlink() => {
            Err(StoreError::io("write", path)(error))
        }
        _ => sync_dir(path.parent().unwrap_or(path)),
    }
}

fn stage(path: &Path, content: &impl Serialize) -> io::Result<Temporary> {
    let mut json = serde_json::to_value(content)?;
    json["version"] = FORMAT.version.into();
    let mut file = Temporary::file(path.parent().unwrap_or(path), 0o600)?;
    file.as_file_mut().write_all(format!("{json:#}\n").as_bytes())?;
    file.as_file_mut().sync_all()?;
    Ok(file)
}

/// Gives a file the name `to`, unless that exists. NFS has no such rename, and other filesystems no links.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL | Errno::NOSYS) => fs::hard_link(from, to),
        renamed => Ok(renamed?),
    }
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(StoreError::io("sync", dir))
}

/// Creates a directory with exactly this mode, whatever the umask.
pub(crate) fn make_dir(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}
