//! Sub-paths of volumes. A hostile container may write to the volume, so the kernel resolves the path inside
//! the volume, and the resolved file (not the path) is bound in a directory that only the agent writes to.

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, AsRawFd as _, OwnedFd},
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{Mode, OFlags, ResolveFlags, fchmod, fstat, mkdirat, open, openat2},
    mount::MountPropagationFlags,
};
use skiff_pod_spec::path;
use skiff_sys::path::open_in_root;

use crate::fs::{attach, clone_tree};

/// Binds `sub` of the volume at `volume` to `at` and returns `at`. A missing sub-path is created as a
/// directory.
///
/// # Errors
/// When the path leads out of the volume, or the kernel refuses.
pub(super) fn bind(
    volume: &Path,
    sub: &str,
    at: &Path,
    propagation: Option<MountPropagationFlags>,
) -> io::Result<PathBuf> {
    if Path::new(sub)
        .components()
        .any(|component| !matches!(component, Component::Normal(_) | Component::CurDir))
    {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{sub:?} is not a path below a volume"),
        ));
    }
    let root = open(
        volume,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let sub = path::relative(sub);
    let found = match resolve(&root, &format!("./{sub}")) {
        // An absolute symlink may still end inside a hostPath volume. The kernel checks the result again.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            // A path that cannot be resolved is refused.
            let target = volume.join(&sub).canonicalize().ok();
            let inside = target
                .as_deref()
                .and_then(|target| target.strip_prefix(volume.canonicalize().ok()?).ok());
            resolve(&root, &format!("./{}", inside.ok_or(error)?.display()))?
        }
        found => found?,
    };
    bind_opened(&found, at, propagation)
}

/// Binds `path` to `at` and returns `at`. The path is resolved as if `root` were `/`.
pub(super) fn bind_in_root(
    root: &Path,
    path: &Path,
    at: &Path,
    propagation: Option<MountPropagationFlags>,
) -> io::Result<PathBuf> {
    let found = open_in_root(File::open(root)?.as_fd(), path, OFlags::PATH, Mode::empty())?;
    bind_opened(&found, at, propagation)
}

fn bind_opened(
    found: &OwnedFd,
    at: &Path,
    propagation: Option<MountPropagationFlags>,
) -> io::Result<PathBuf> {
    let source = format!("/proc/self/fd/{}", found.as_raw_fd());
    // The bind of an earlier instance.
    super::unmount(at)?;
    skiff_sys::tree::remove(at)?;
    attach(&clone_tree(source.as_ref(), propagation)?, at)?;
    Ok(at.to_owned())
}

/// Opens `sub` below `root`. Missing directories get the volume's mode, as with a kubelet, so the volume's
/// writers can write in them.
fn resolve(root: &OwnedFd, sub: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    match openat2(root, sub, flags, Mode::empty(), resolve) {
        Err(rustix::io::Errno::NOENT) => {}
        other => return Ok(other?),
    }
    let mut dir = openat2(root, ".", flags, Mode::empty(), resolve)?;
    let mode = Mode::from_raw_mode(fstat(&dir)?.st_mode);
    let mut so_far = PathBuf::new();
    for component in Path::new(sub).components() {
        so_far.push(component);
        match mkdirat(&dir, component.as_os_str(), Mode::from_raw_mode(0o755)) {
            Ok(()) => {
                let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
                fchmod(openat2(root, &so_far, flags, Mode::empty(), resolve)?, mode)?;
            }
            Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        dir = openat2(root, &so_far, flags, Mode::empty(), resolve)?;
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    };

    use super::*;
    use crate::remove::tests::{enter_mount_namespace, unable_to_unmount};

    fn bind(volume: &Path, sub: &str, at: &Path) -> io::Result<PathBuf> {
        super::bind(volume, sub, at, Some(MountPropagationFlags::PRIVATE))
    }

    #[test]
    fn a_file_that_cannot_be_unmounted_is_not_truncated() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = tempfile::tempdir().expect("temporary directory");
        let file = dir.path().join("file");
        let at = dir.path().join("at");
        fs::write(&file, "data").expect("write");
        bind(dir.path(), "file", &at).expect("bound");
        assert!(unable_to_unmount(|| bind(dir.path(), "file", &at)).is_err());
        bind(dir.path(), "file", &at).expect("bound again");
        assert_eq!(fs::read_to_string(&at).expect("read"), "data");
        crate::unmount(&at).expect("unmounted");
    }

    #[test]
    fn a_sub_path_that_leads_out_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let volume = dir.path().join("volume");
        fs::create_dir(&volume).expect("directory");
        std::os::unix::fs::symlink("/etc", volume.join("out")).expect("link");
        let root = open(&volume, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).expect("open");
        assert!(resolve(&root, "out/passwd").is_err());
        assert!(bind(&volume, "../x", &dir.path().join("at")).is_err());
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o2777)).expect("mode");
        resolve(&root, "new/deep").expect("made");
        let made = fs::metadata(volume.join("new/deep")).expect("made");
        assert!(made.is_dir() && made.mode() & 0o7777 == 0o2777);
    }

    #[test]
    fn every_spelling_of_a_sub_path_inside_the_volume_is_bound() {
        if !enter_mount_namespace() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        let at = dir.path().join("at");
        fs::create_dir_all(volume.join("a")).unwrap();
        fs::write(volume.join("a/file"), "data").unwrap();
        std::os::unix::fs::symlink(volume.join("a"), volume.join("absolute")).unwrap();
        std::os::unix::fs::symlink(dir.path(), volume.join("out")).unwrap();
        for sub in ["a/file", "./a//file/", "a/./file/.", "absolute/file"] {
            bind(&volume, sub, &at).unwrap();
            assert_eq!(fs::read_to_string(&at).unwrap(), "data", "{sub}");
        }
        assert!(bind(&volume, "out", &at).is_err());
        bind(&volume, "./new/", &at).unwrap();
        bind(&volume, ".", &at).unwrap();
        assert!(at.join("new").is_dir());
        crate::unmount(&at).unwrap();
    }
}
