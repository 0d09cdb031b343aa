//! Opens paths that an attacker may have prepared.

use std::{
    collections::VecDeque,
    ffi::OsString,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStringExt,
    },
    path::{Component, Path, PathBuf},
};

use rustix::fs::{Mode, OFlags, ResolveFlags};

/// Opens `path` as if `root` were `/`: neither `..` nor a symbolic link, absolute or not, leads out of it,
/// and magic links of procfs are refused. Source: openat2(2), Linux 5.6.
///
/// # Errors
/// Those of openat2(2). `EAGAIN` (a racing rename) is retried.
pub fn open_in_root(root: BorrowedFd<'_>, path: &Path, flags: OFlags, mode: Mode) -> io::Result<OwnedFd> {
    open(root, path, flags, mode, ResolveFlags::NO_MAGICLINKS)
}

fn open(
    root: BorrowedFd<'_>,
    path: &Path,
    flags: OFlags,
    mode: Mode,
    links: ResolveFlags,
) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | links;
    loop {
        match rustix::fs::openat2(root, path, flags | OFlags::CLOEXEC, mode, resolve) {
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => (),
            other => return Ok(other?),
        }
    }
}

/// Like [`open_in_root`], but a symbolic link anywhere in `path` is an error, so the opened file is really at
/// that path.
///
/// # Errors
/// As [`open_in_root`], and `ELOOP` for a link.
pub fn open_without_symlinks(root: BorrowedFd<'_>, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    open(root, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
}

/// Returns the directory `path` without empty components, if it is absolute and contains no symlink and no
/// `..`. This takes one system call; [`Path::canonicalize`] gives the same result with one per component.
pub fn symlink_free_directory(path: &Path) -> Option<PathBuf> {
    let is_plain = |part| matches!(part, Component::RootDir | Component::Normal(_));
    if !path.is_absolute() || !path.components().all(is_plain) {
        return None;
    }
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::NO_SYMLINKS;
    rustix::fs::openat2(rustix::fs::CWD, path, flags, Mode::empty(), resolve).ok()?;
    Some(path.components().collect())
}

/// Creates and opens (`O_PATH`) the directory `path` in the common case that its parent exists and the path
/// has no symlinks; `None` otherwise.
pub fn make_without_symlinks(root: BorrowedFd<'_>, path: &Path) -> Option<OwnedFd> {
    let name = path.file_name()?;
    let parent = open_without_symlinks(root, path.parent()?, OFlags::PATH | OFlags::DIRECTORY).ok()?;
    rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755)).ok()?;
    open_without_symlinks(parent.as_fd(), Path::new(name), OFlags::PATH).ok()
}

/// The type of the last component that [`make_in_root`] creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A directory.
    Directory,
    /// An empty file.
    File,
}

/// Opens `path` below `root` (`O_PATH`), creating missing components: directories with mode 0755, and last a
/// directory or an empty file. Existing files are unchanged. A dangling symlink is followed inside the root,
/// and its target is created.
///
/// # Errors
/// `NotADirectory` when a component in between is a file; `ELOOP`, `EACCES` and so on from the kernel.
pub fn make_in_root(root: BorrowedFd<'_>, path: &Path, kind: Kind) -> io::Result<OwnedFd> {
    match open_in_root(root, path, OFlags::PATH, Mode::empty()) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => (),
        done => return done,
    }
    let mut left: VecDeque<OsString> = names(path).collect();
    // `done` is the prefix of the path that exists, and `parent` is that directory once it is open.
    let mut done = PathBuf::from("/");
    let mut parent = None;
    let mut links = 0;
    while let Some(name) = left.pop_front() {
        let next = done.join(&name);
        // The whole path is known not to exist; usually only the last component is missing.
        if !left.is_empty() || links > 0 {
            match open_in_root(root, &next, OFlags::PATH, Mode::empty()) {
                Ok(found) => {
                    done = next;
                    parent = Some(found);
                    continue;
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => (),
                Err(e) => return Err(e),
            }
        }
        let within = match parent.take() {
            Some(parent) => parent,
            None => open_in_root(root, &done, OFlags::PATH | OFlags::DIRECTORY, Mode::empty())?,
        };
        // A single component, which neither call follows: nothing below can leave the root.
        let made = if left.is_empty() && kind == Kind::File {
            rustix::fs::openat(
                within.as_fd(),
                &name,
                OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW,
                Mode::from_raw_mode(0o644),
            )
            .map(drop)
        } else {
            rustix::fs::mkdirat(within.as_fd(), &name, Mode::from_raw_mode(0o755))
        };
        match made {
            Ok(()) => (),
            Err(rustix::io::Errno::EXIST) => {
                if let Ok(target) = rustix::fs::readlinkat(within.as_fd(), &name, Vec::new()) {
                    links += 1;
                    if links > MAX_SYMLINKS {
                        return Err(io::Error::from_raw_os_error(libc::ELOOP));
                    }
                    let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
                    if target.is_absolute() {
                        done = PathBuf::from("/");
                    } else {
                        parent = Some(within);
                    }
                    names(&target).rev().for_each(|name| left.push_front(name));
                    continue;
                }
                // Another process created the component first; the final open shows what is there.
            }
            Err(e) => return Err(e.into()),
        }
        done = next;
    }
    open_in_root(root, &done, OFlags::PATH, Mode::empty())
}

/// The number of symlinks that the kernel follows in one path. Source: path_resolution(7).
const MAX_SYMLINKS: usize = 40;

/// Returns the significant components of a path.
fn names(path: &Path) -> impl DoubleEndedIterator<Item = OsString> + '_ {
    path.components().filter_map(|c| match c {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    fn root(dir: &Path) -> OwnedFd {
        rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY, Mode::empty()).unwrap()
    }

    #[test]
    fn a_missing_path_is_made_with_its_parents() {
        let dir = tempfile::tempdir().unwrap();
        make_in_root(root(dir.path()).as_fd(), Path::new("/a/b/file"), Kind::File).unwrap();
        assert!(dir.path().join("a/b/file").is_file());
        make_in_root(root(dir.path()).as_fd(), Path::new("c/d"), Kind::Directory).unwrap();
        assert!(dir.path().join("c/d").is_dir());
    }

    #[test]
    fn only_the_last_part_is_made_and_behind_no_link() {
        let dir = tempfile::tempdir().unwrap();
        let fd = root(dir.path());
        fs::create_dir(dir.path().join("dev")).unwrap();
        symlink("dev", dir.path().join("link")).unwrap();
        assert!(make_without_symlinks(fd.as_fd(), Path::new("/dev/pts")).is_some());
        assert!(dir.path().join("dev/pts").is_dir());
        for other in ["/dev/pts", "/link/shm", "/dev/a/b", "/", "/dev/.."] {
            assert!(
                make_without_symlinks(fd.as_fd(), Path::new(other)).is_none(),
                "{other}"
            );
        }
        assert_eq!(fs::read_dir(dir.path().join("dev")).unwrap().count(), 1);
    }

    #[test]
    fn a_directory_is_straight_when_its_path_is_the_canonical_one() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("a/b")).unwrap();
        fs::write(top.join("file"), "").unwrap();
        symlink("a", top.join("link")).unwrap();
        let found = symlink_free_directory(&top.join("a//./b/")).unwrap();
        assert_eq!(
            found.as_os_str(),
            top.join("a/b").canonicalize().unwrap().as_os_str()
        );
        for other in ["link/b", "link", "a/../a", "file", "missing"] {
            assert!(symlink_free_directory(&top.join(other)).is_none(), "{other}");
        }
        assert!(symlink_free_directory(Path::new("src")).is_none());
    }

    #[test]
    fn a_symbolic_link_to_the_outside_stays_inside() {
        let dir = tempfile::tempdir().unwrap();
        let inside = dir.path().join("root");
        fs::create_dir_all(inside.join("etc")).unwrap();
        fs::create_dir(dir.path().join("secret")).unwrap();
        symlink(dir.path().join("secret"), inside.join("abs")).unwrap();
        symlink("../../../../secret", inside.join("etc/rel")).unwrap();
        let fd = root(&inside);
        let _ = make_in_root(fd.as_fd(), Path::new("/abs/x"), Kind::Directory);
        let _ = make_in_root(fd.as_fd(), Path::new("/etc/rel/x"), Kind::Directory);
        let _ = make_in_root(fd.as_fd(), Path::new("/../../secret/x"), Kind::Directory);
        assert_eq!(fs::read_dir(dir.path().join("secret")).unwrap().count(), 0);
    }

    #[test]
    fn what_a_link_to_nothing_names_is_made_inside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let inside = dir.path().join("root");
        fs::create_dir_all(inside.join("etc")).unwrap();
        symlink("../foo/bar/file", inside.join("etc/rel")).unwrap();
        symlink("/etc/rel2", inside.join("abs")).unwrap();
        symlink("../../../../made", inside.join("etc/rel2")).unwrap();
        symlink("loop-b", inside.join("loop-a")).unwrap();
        symlink("loop-a", inside.join("loop-b")).unwrap();
        let fd = root(&inside);
        make_in_root(fd.as_fd(), Path::new("/etc/rel"), Kind::File).unwrap();
        assert!(inside.join("foo/bar/file").is_file());
        make_in_root(fd.as_fd(), Path::new("/abs"), Kind::Directory).unwrap();
        assert!(inside.join("made").is_dir() && !dir.path().join("made").exists());
        assert!(make_in_root(fd.as_fd(), Path::new("/loop-a/x"), Kind::Directory).is_err());
    }

    #[test]
    fn a_file_in_the_middle_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("f"), "").unwrap();
        assert!(make_in_root(root(dir.path()).as_fd(), Path::new("/f/x"), Kind::Directory).is_err());
    }
}
