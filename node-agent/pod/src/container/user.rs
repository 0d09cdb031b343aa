//! The user a container runs as: ids given in the pod, or names looked up in the image's own files.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::File,
    io::{self, Read as _},
    os::fd::OwnedFd,
    path::{Component, PathBuf},
};

use k8s_openapi::api::core::v1::{ContainerUser, LinuxContainerUser};
use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat, readlinkat},
    sys::stat::{Mode, SFlag, fstatat},
};
use oci_spec::runtime::Process;
use rustix::fs::fgetxattr;
use skiff_protocol::messages::StartFailure;

/// User and groups of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    /// User id.
    pub uid: u32,
    /// Primary group.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Home directory by `/etc/passwd`.
    pub home: Option<String>,
}

/// The most groups in a container's status.
const MAX_REPORTED_GROUPS: usize = 1024;

/// Returns the user of a process as a container's status shows it. Returns `None` for a user that the API
/// would refuse, together with the whole status: an image can name IDs beyond the API's range.
pub(crate) fn status(process: &Process) -> Option<ContainerUser> {
    let user = process.user();
    let groups = user.additional_gids().as_deref().unwrap_or_default();
    let mut ids = groups.iter().copied().chain([user.uid(), user.gid()]);
    if groups.len() > MAX_REPORTED_GROUPS || ids.any(|id| i32::try_from(id).is_err()) {
        return None;
    }
    let groups: Vec<i64> = groups.iter().copied().map(i64::from).collect();
    let linux = LinuxContainerUser {
        uid: user.uid().into(),
        gid: user.gid().into(),
        supplemental_groups: Some(groups).filter(|groups| !groups.is_empty()),
    };
    Some(ContainerUser { linux: Some(linux) })
}

/// The most symlinks in one lookup, as in the kernel.
const MAX_SYMLINKS: usize = 40;

/// Reads a file of an image as overlayfs would show it: directories merge down to the first opaque one, and
/// otherwise the topmost entry wins. Symlinks resolve inside the image.
///
/// Returns `None` if the image has no such file. Any failure to tell is an error, because a user whom the
/// image does not know gets the group of root.
pub(crate) fn read(layers: &[PathBuf], path: &str) -> io::Result<Option<String>> {
    let file = match open(layers, path) {
        Ok(file) => file,
        // A file of a bundle that is closed to the agent is closed to the container too.
        Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ENAMETOOLONG | Errno::EACCES) => return Ok(None),
        Err(errno) => return Err(errno.into()),
    };
    let mut bytes = Vec::new();
    file.take(4 << 20).read_to_end(&mut bytes)?;
    // A full name in Latin-1 must not hide the other lines.
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Opens a regular file of an image. Fails with `ENOENT` if `path` leads to anything else.
fn open(layers: &[PathBuf], path: &str) -> nix::Result<File> {
    // The directory of a bundle may be a link itself.
    let open = |layer: &PathBuf| nix::fcntl::open(layer, DIRECTORY, Mode::empty());
    let root: Vec<OwnedFd> = layers.iter().rev().map(open).collect::<Result<_, _>>()?;
    // `ancestors` holds the directories from the root to the current one.
    let mut ancestors: Vec<Vec<OwnedFd>> = Vec::new();
    let mut remaining = PathBuf::from(path);
    let mut links = 0;
    loop {
        let mut components = remaining.components();
        let component = components.next().ok_or(Errno::ENOENT)?;
        let rest = components.as_path().to_owned();
        match component {
            Component::Normal(name) => match lookup(ancestors.last().unwrap_or(&root), name)? {
                Entry::Directory(layers) => ancestors.push(layers),
                Entry::Link(target) => {
                    links += 1;
                    if links > MAX_SYMLINKS {
                        return Err(Errno::ENOENT);
                    }
                    remaining = target.join(rest);
                    continue;
                }
                Entry::File(file) if rest.as_os_str().is_empty() => return Ok(file),
                Entry::File(_) => return Err(Errno::ENOTDIR),
            },
            Component::RootDir => ancestors.clear(),
            Component::ParentDir => {
                ancestors.pop();
            }
            Component::CurDir | Component::Prefix(_) => {}
        }
        remaining = rest;
    }
}

const DIRECTORY: OFlag = OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);

enum Entry {
    /// The directory in each visible layer, topmost first.
    Directory(Vec<OwnedFd>),
    Link(PathBuf),
    File(File),
}

/// Looks up a name in a merged directory. Source: Linux, Documentation/filesystems/overlayfs.rst, "whiteouts
/// and opaque directories".
fn lookup(layers: &[OwnedFd], name: &OsStr) -> nix::Result<Entry> {
    let mut directories = Vec::new();
    for layer in layers {
        let stat = match fstatat(layer, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => continue,
            stat => stat?,
        };
        match SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits()) {
            SFlag::S_IFDIR => {
                let directory = openat(layer, name, DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty())?;
                let is_opaque = ["trusted.overlay.opaque", "user.overlay.opaque"]
                    .iter()
                    .any(|mark| fgetxattr(&directory, *mark, &mut [0_u8; 1]) == Ok(1));
                directories.push(directory);
                if is_opaque {
                    break;
                }
            }
            _ if !directories.is_empty() => break,
            SFlag::S_IFLNK => return Ok(Entry::Link(readlinkat(layer, name)?.into())),
            SFlag::S_IFREG => {
                let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
                return Ok(Entry::File(openat(layer, name, flags, Mode::empty())?.into()));
            }
            // A whiteout hides the lower layers.
            _ => return Err(Errno::ENOENT),
        }
    }
    if directories.is_empty() {
        return Err(Errno::ENOENT);
    }
    Ok(Entry::Directory(directories))
}

/// The user and group settings of the security contexts.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunAs {
    /// `runAsUser`.
    pub uid: Option<i64>,
    /// `runAsGroup`.
    pub gid: Option<i64>,
    /// `supplementalGroups` and `fsGroup`.
    pub groups: Vec<i64>,
    /// `supplementalGroupsPolicy: Strict`: groups of the image don't count.
    pub strict: bool,
    /// `runAsNonRoot`.
    pub non_root: bool,
}

/// The reason that the user of a container cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    NonRoot(NonRootError),
    #[error("user {0}: bad id")]
    BadUserId(String),
    #[error("{}", StartFailure::UnknownUser(.0))]
    UnknownUser(String),
    #[error("bad group id {0}")]
    BadGroupId(i64),
    #[error("{}", StartFailure::UnknownGroup(.0))]
    UnknownGroup(String),
}

/// A violation of `runAsNonRoot`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NonRootError {
    #[error("{}", StartFailure::NonNumericUser(.0))]
    NonNumericUser(String),
    #[error("{}", StartFailure::RunAsRoot)]
    RunAsRoot,
    #[error("{}", StartFailure::RootImage)]
    RootImage,
}

/// Resolves the user that a process runs as. `image_user` is the image's `USER`.
pub(crate) fn resolve(run_as: &RunAs, image_user: &str, passwd: &str, group: &str) -> Result<User, Error> {
    let (user_part, group_part) = match image_user.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (image_user, None),
    };
    let entry = |name: &str| {
        passwd
            .lines()
            .map(|line| line.split(':').collect::<Vec<_>>())
            .find(|fields| {
                fields.len() >= 6 && (fields[0] == name || (name.parse::<u32>().is_ok() && fields[2] == name))
            })
    };
    let by_name = user_part.parse::<u32>().is_err() && !user_part.is_empty();
    let user_name = match run_as.uid {
        Some(uid) => uid.to_string(),
        None if user_part.is_empty() => "0".into(),
        None => user_part.to_owned(),
    };
    if run_as.non_root && run_as.uid.is_none() && by_name {
        return Err(Error::NonRoot(NonRootError::NonNumericUser(user_part.to_owned())));
    }
    let known = entry(&user_name);
    let uid = match (&known, user_name.parse::<u32>()) {
        (_, Ok(uid)) => uid,
        (Some(fields), Err(_)) => fields[2]
            .parse()
            .map_err(|_| Error::BadUserId(user_name.clone()))?,
        (None, Err(_)) => return Err(Error::UnknownUser(user_name)),
    };
    if run_as.non_root && uid == 0 {
        return Err(Error::NonRoot(match run_as.uid {
            Some(_) => NonRootError::RunAsRoot,
            None => NonRootError::RootImage,
        }));
    }
    let account_gid = known.as_ref().and_then(|fields| fields[3].parse::<u32>().ok());
    let gid = match (run_as.gid, group_part) {
        (Some(gid), _) => u32::try_from(gid).map_err(|_| Error::BadGroupId(gid))?,
        (None, Some(name)) if run_as.uid.is_none() => group_id(group, name)?,
        _ => account_gid.unwrap_or(0),
    };
    let mut groups: BTreeSet<u32> = BTreeSet::new();
    if !run_as.strict
        && let Some(fields) = &known
    {
        groups.extend(member_of(group, fields[0]));
    }
    groups.extend(run_as.groups.iter().filter_map(|gid| u32::try_from(*gid).ok()));
    groups.remove(&gid);
    Ok(User {
        uid,
        gid,
        groups: std::iter::once(gid).chain(groups).collect(),
        home: known
            .map(|fields| fields[5].to_owned())
            .filter(|home| !home.is_empty()),
    })
}

fn group_id(group: &str, name: &str) -> Result<u32, Error> {
    if let Ok(gid) = name.parse() {
        return Ok(gid);
    }
    group
        .lines()
        .map(|line| line.split(':').collect::<Vec<_>>())
        .find(|fields| fields.len() >= 3 && fields[0] == name)
        .and_then(|fields| fields[2].parse().ok())
        .ok_or_else(|| Error::UnknownGroup(name.to_owned()))
}

fn member_of(group: &str, user: &str) -> Vec<u32> {
    group
        .lines()
        .map(|line| line.split(':').collect::<Vec<_>>())
        .filter(|fields| fields.len() >= 4 && fields[3].split(',').any(|member| member == user))
        .filter_map(|fields| fields[2].parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/srv:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nextra:x:77:web,other\n";

    #[test]
    fn a_file_is_read_as_the_container_will_see_it() {
        use std::os::unix::fs::symlink;
        let dir = tempfile::tempdir().unwrap();
        let layers = ["base", "middle", "top"].map(|name| dir.path().join(name));
        std::fs::create_dir(dir.path().join("elsewhere")).unwrap();
        symlink("elsewhere", &layers[0]).unwrap();
        for (at, text) in [
            (0, "etc/passwd"),
            (0, "etc/group"),
            (0, "hidden/file"),
            (1, "usr/share/accounts/passwd"),
            (1, "hidden/other"),
            (2, "etc/motd"),
        ] {
            let file = layers[at].join(text);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, format!("{at}")).unwrap();
        }
        std::fs::write(dir.path().join("outside"), "outside").unwrap();
        std::fs::create_dir(layers[1].join("etc")).unwrap();
        symlink("../usr/./lib/accounts/passwd", layers[1].join("etc/passwd")).unwrap();
        symlink("/usr/share", layers[2].join("lib")).unwrap();
        std::fs::create_dir(layers[2].join("usr")).unwrap();
        symlink("../../../lib", layers[2].join("usr/lib")).unwrap();
        symlink("/../outside", layers[2].join("out")).unwrap();
        symlink("loop", layers[2].join("loop")).unwrap();
        let read = |path| read(&layers, path).unwrap();
        assert_eq!(read("etc/passwd").as_deref(), Some("1"));
        assert_eq!(read("etc/group").as_deref(), Some("0"));
        assert_eq!(read("etc/motd").as_deref(), Some("2"));
        for nothing in ["out", "loop", "etc", "etc/motd/x", "absent"] {
            assert_eq!(read(nothing), None, "{nothing}");
        }
        // A file deleted in a higher layer, and an opaque directory.
        std::fs::remove_file(layers[1].join("etc/passwd")).unwrap();
        assert_eq!(read("etc/passwd").as_deref(), Some("0"));
        let whiteout = layers[1].join("etc/passwd");
        nix::sys::stat::mknod(&whiteout, SFlag::S_IFCHR, Mode::empty(), 0).unwrap();
        assert_eq!(read("etc/passwd"), None);
        assert_eq!(read("hidden/file").as_deref(), Some("0"));
        let hidden = layers[1].join("hidden");
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(&hidden, "user.overlay.opaque", b"y", flags).unwrap();
        assert_eq!(read("hidden/file"), None);
        assert_eq!(read("hidden/other").as_deref(), Some("1"));
    }

    #[test]
    fn a_layer_that_cannot_be_read_is_not_taken_for_one_without_users() {
        let dir = tempfile::tempdir().unwrap();
        let layer = dir.path().join("layer");
        std::os::unix::fs::symlink("layer", &layer).unwrap();
        read(&[layer], "etc/passwd").unwrap_err();
    }

    #[test]
    fn a_name_is_looked_up_in_the_image() {
        let user = resolve(&RunAs::default(), "web", PASSWD, GROUP).expect("user");
        assert_eq!((user.uid, user.gid, user.groups), (33, 34, vec![34, 77]));
        assert_eq!(user.home.as_deref(), Some("/srv"));
    }

    #[test]
    fn the_pod_decides_over_the_image() {
        let run_as = RunAs {
            uid: Some(1000),
            gid: Some(5),
            groups: vec![9],
            ..RunAs::default()
        };
        let user = resolve(&run_as, "web:extra", PASSWD, GROUP).expect("user");
        assert_eq!((user.uid, user.gid, user.groups), (1000, 5, vec![5, 9]));
    }

    #[test]
    fn a_group_after_the_colon_is_the_primary_one() {
        let user = resolve(&RunAs::default(), "33:extra", PASSWD, GROUP).expect("user");
        assert_eq!((user.uid, user.gid), (33, 77));
    }

    #[test]
    fn run_as_non_root_refuses_root_and_names() {
        let run_as = RunAs {
            non_root: true,
            ..RunAs::default()
        };
        assert!(
            resolve(&run_as, "", PASSWD, GROUP)
                .expect_err("root")
                .to_string()
                .contains("will run as root")
        );
        assert!(
            resolve(&run_as, "web", PASSWD, GROUP)
                .expect_err("name")
                .to_string()
                .contains("non-numeric")
        );
        assert!(resolve(&run_as, "33", PASSWD, GROUP).is_ok());
    }

    #[test]
    fn an_unknown_name_is_an_error_and_an_unknown_number_is_not() {
        assert!(resolve(&RunAs::default(), "nobody", PASSWD, GROUP).is_err());
        assert_eq!(
            resolve(&RunAs::default(), "4242", PASSWD, GROUP)
                .expect("user")
                .gid,
            0
        );
    }

    #[test]
    fn the_settings_of_a_pod_hold_unless_the_container_has_its_own() {
        use serde_json::{from_value, json};
        let pod =
            json!({"runAsNonRoot": true, "supplementalGroups": [9], "supplementalGroupsPolicy": "Strict"});
        let groups = |container, image_user: &str| {
            let run_as =
                crate::container::run_as(&from_value(pod.clone()).unwrap(), &from_value(container).unwrap());
            resolve(&run_as, image_user, PASSWD, GROUP)
                .ok()
                .map(|user| user.groups)
        };
        assert_eq!(groups(json!({}), "33"), Some(vec![34, 9]));
        assert_eq!(groups(json!({}), "0"), None);
        assert_eq!(groups(json!({"runAsNonRoot": false}), "0"), Some(vec![0, 9]));
    }

    #[test]
    fn a_user_that_the_api_would_refuse_is_not_reported() {
        let is_reported = |uid: u32, groups: Vec<u32>| {
            let process =
                serde_json::json!({"cwd": "/", "user": {"uid": uid, "gid": 0, "additionalGids": groups}});
            status(&serde_json::from_value(process).unwrap()).is_some()
        };
        assert!(is_reported((1 << 31) - 1, vec![1]));
        assert!(!is_reported(1 << 31, vec![1]));
        assert!(!is_reported(1, vec![1 << 31]));
        assert!(!is_reported(1, (0..65_536).collect()));
    }
}
