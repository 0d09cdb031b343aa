//! Decides whose files a manifests folder may hold. Manifests are applied as cluster-admin, so no untrusted
//! user may be able to write one.
//!
//! The trusted users are root, skiff's user, and those to whom root has given the folder or a directory above
//! it. Every file, directory and symbolic link on the way to a manifest must belong to one of them.

use std::{
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Component, Path, PathBuf},
};

/// The most symbolic links that Linux follows in one path.
const MAX_LINKS: usize = 40;
const GROUP_WRITE: u32 = 0o020;
const OTHER_WRITE: u32 = 0o002;

/// Why a path is not trusted.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// An entry could not be inspected.
    #[error("read {path:?}")]
    Read {
        /// The entry.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Every user can write to the entry.
    #[error("every user can write to {0:?}: check its content, and run `chmod o-w` on it")]
    WorldWritable(PathBuf),
    /// An untrusted user may have made this hard link.
    #[error(
        "{0:?} is a hard link that another user may have made: check its content, and replace it with a copy"
    )]
    HardLink(PathBuf),
    /// An untrusted user owns an entry.
    #[error(
        "{path:?} belongs to user {owner}, who must not administer the cluster: remove it, or check it and \
         replace it with a copy"
    )]
    UntrustedOwner {
        /// The entry.
        path: PathBuf,
        /// The user's ID.
        owner: u32,
    },
    /// The path has more symbolic links than the kernel follows.
    #[error("{0:?} leads through more than {MAX_LINKS} links")]
    TooManyLinks(PathBuf),
}

type Result<T> = std::result::Result<T, TrustError>;

fn read_failed(path: &Path) -> impl FnOnce(io::Error) -> TrustError {
    move |source| TrustError::Read {
        path: path.to_owned(),
        source,
    }
}

/// The users whose files may be applied from one folder.
#[derive(Clone, PartialEq, Eq)]
pub struct Trust {
    users: Vec<u32>,
    /// The owner of `/`. In a user namespace that is the overflow ID, which all unmapped users have too, so
    /// it is not among `users`.
    system: u32,
    /// Whether the kernel lets users make hard links only to files that they may write.
    protects_hard_links: bool,
}

impl Trust {
    /// Finds the trusted users of a folder. Fails if an untrusted user has put the folder, or a directory
    /// above it, in its place.
    pub fn for_folder(folder: &Path) -> Result<Self> {
        // If the setting cannot be read, hard links count as unprotected, which trusts fewer files.
        let setting = fs::read_to_string("/proc/sys/fs/protected_hardlinks");
        let mut trust = Self {
            users: vec![0, nix::unistd::geteuid().as_raw()],
            system: inspect(Path::new("/"))?.uid(),
            protects_hard_links: setting.is_ok_and(|value| value.trim() == "1"),
        };
        walk(folder, |path, entry, parent| {
            if !trust.is_owned_by_root(parent) {
                return trust.check_owner(path, entry);
            }
            if entry.uid() != trust.system {
                trust.users.push(entry.uid());
            }
            Ok(())
        })?;
        Ok(trust)
    }

    /// Checks a path with all directories and links that lead to it, and returns the metadata of its target.
    pub fn check_path(&self, path: &Path) -> Result<Metadata> {
        let target = walk(path, |path, entry, parent| {
            if self.is_owned_by_root(parent) && entry.uid() == self.system {
                return Ok(());
            }
            self.check_owner(path, entry)
        })?;
        let found = inspect(&target)?;
        self.check(&target, &found)?;
        Ok(found)
    }

    /// Checks a file or directory by itself.
    pub fn check(&self, path: &Path, found: &Metadata) -> Result<()> {
        if found.mode() & OTHER_WRITE != 0 {
            return Err(TrustError::WorldWritable(path.to_owned()));
        }
        self.check_owner(path, found)?;
        // A hard link does not show who made it.
        let may_be_planted = found.mode() & GROUP_WRITE != 0 || !self.protects_hard_links;
        if !found.is_dir() && found.nlink() > 1 && may_be_planted {
            return Err(TrustError::HardLink(path.to_owned()));
        }
        Ok(())
    }

    fn check_owner(&self, path: &Path, found: &Metadata) -> Result<()> {
        if !self.users.contains(&found.uid()) {
            return Err(TrustError::UntrustedOwner {
                path: path.to_owned(),
                owner: found.uid(),
            });
        }
        Ok(())
    }

    /// Whether a directory belongs to the host's root and is not writable by all users.
    fn is_owned_by_root(&self, directory: &Metadata) -> bool {
        directory.uid() == self.system && directory.mode() & OTHER_WRITE == 0
    }
}

fn inspect(path: &Path) -> Result<Metadata> {
    path.symlink_metadata().map_err(read_failed(path))
}

/// Resolves a path as the kernel does, and returns its target. `visit` gets each entry on the way, links
/// included: its path, its metadata, and that of its directory.
fn walk(path: &Path, mut visit: impl FnMut(&Path, &Metadata, &Metadata) -> Result<()>) -> Result<PathBuf> {
    let mut rest = std::path::absolute(path).map_err(read_failed(path))?;
    let mut reached = PathBuf::new();
    let mut links = 0;
    loop {
        let mut components = rest.components();
        let Some(component) = components.next() else {
            return Ok(reached);
        };
        let mut next = components.as_path().to_owned();
        match component {
            Component::Normal(name) => {
                let entry = reached.join(name);
                let found = inspect(&entry)?;
                visit(&entry, &found, &inspect(&reached)?)?;
                if found.is_symlink() {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(TrustError::TooManyLinks(path.to_owned()));
                    }
                    next = entry.read_link().map_err(read_failed(&entry))?.join(next);
                } else {
                    reached = entry;
                }
            }
            Component::ParentDir => {
                reached.pop();
            }
            Component::RootDir => reached = "/".into(),
            Component::CurDir | Component::Prefix(_) => {}
        }
        rest = next;
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;
    use crate::read_whole;

    const OWNER: u32 = 47_001;
    const STRANGER: u32 = 47_002;
    const MANIFEST: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}";

    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    /// Makes a folder in `home` whose one manifest is behind random directories and links. Returns the
    /// folder, and all entries on the way.
    fn generate(rng: &mut StdRng, home: &Path) -> (PathBuf, Vec<PathBuf>) {
        let mut entries = Vec::new();
        let mut place = |parent: &Path, name: &str, is_dir: bool| {
            let mut at = parent.join(name);
            while rng.random_bool(0.4) {
                let aside = home.join(entries.len().to_string());
                fs::create_dir(&aside).unwrap();
                chmod(&aside, 0o755);
                let target = aside.join("target");
                let depth = at.parent().unwrap().strip_prefix(home).unwrap().iter().count();
                let relative = Path::new(&"../".repeat(depth)).join(target.strip_prefix(home).unwrap());
                symlink(if rng.random() { &relative } else { &target }, &at).unwrap();
                entries.extend([at, aside]);
                at = target;
            }
            if is_dir {
                fs::create_dir(&at)
            } else {
                fs::write(&at, MANIFEST)
            }
            .unwrap();
            chmod(&at, 0o755);
            entries.push(at.clone());
            at
        };
        let above = place(home, "above", true);
        let folder = place(&above, "folder", true);
        let below = place(&folder, "below", true);
        place(&below, "a.yaml", false);
        (home.join("above/folder"), entries)
    }

    #[test]
    fn a_manifest_is_refused_if_a_stranger_owns_anything_on_the_way_to_it() {
        if !nix::unistd::geteuid().is_root() {
            return skiff_test_skip::unmet("needs root, to make files of other users");
        }
        for seed in 0..50 {
            let dir = tempfile::tempdir().unwrap();
            let home = dir.path().join("home");
            fs::create_dir(&home).unwrap();
            chmod(dir.path(), 0o755);
            chmod(&home, 0o755);
            let (folder, entries) = generate(&mut StdRng::seed_from_u64(seed), &home);
            let give = |path: &Path, user| lchown(path, Some(user), None).unwrap();
            entries.iter().chain([&home]).for_each(|entry| give(entry, OWNER));
            assert_eq!(read_whole(&folder).unwrap().len(), 1, "seed {seed}");
            for entry in &entries {
                give(entry, STRANGER);
                let error = read_whole(&folder).err().map(|error| error.to_string());
                assert!(
                    error.is_some_and(|error| error.contains("user 47002")),
                    "seed {seed}: {entry:?}"
                );
                give(entry, OWNER);
            }
            // An entry of a world-writable directory, such as /tmp, does not count as given by root.
            chmod(dir.path(), 0o1777);
            assert!(read_whole(&folder).is_err(), "seed {seed}");
        }
    }

    #[test]
    fn a_hard_link_is_refused_if_another_user_could_have_made_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a.yaml");
        fs::write(&file, MANIFEST).unwrap();
        fs::hard_link(&file, dir.path().join("other")).unwrap();
        let mut trust = Trust::for_folder(dir.path()).unwrap();
        for (mode, is_protected, is_accepted) in
            [(0o644, true, true), (0o664, true, false), (0o644, false, false)]
        {
            chmod(&file, mode);
            trust.protects_hard_links = is_protected;
            assert_eq!(
                trust.check_path(&file).is_ok(),
                is_accepted,
                "{mode:o} {is_protected}"
            );
        }
    }
}
