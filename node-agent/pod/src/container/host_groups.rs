//! Lets a container of a rootless node open those hostPath volumes that the node's user opens through a
//! supplementary group.
//!
//! The user's groups are not mapped into the node's user namespace, so a process can only inherit all of
//! them, in place of its own. They are therefore kept only for a pod's own `hostPath`, which Pod Security
//! `baseline` forbids, and never for a claim. As in Kubernetes, the container must also run as root or name
//! `supplementalGroups`.

use std::{
    fs::{self, Metadata},
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{Container, Pod, PodSecurityContext};
use rustix::fs::{Access, access};
use serde_json::Value;
use skiff_devices::KEEP_GROUPS;
use skiff_pod_spec::{path, pod};
use skiff_volume::Bind;

use super::user::User;

/// The most entries of a volume that are searched for device nodes.
const MAX_ENTRIES: usize = 2048;
/// The read and write bits of one class of a file's mode.
const READ_WRITE: u32 = 0o6;
const READ: u32 = 0o4;

/// The result of comparing a container's hostPath volumes with its user.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HostGroups {
    is_kept: bool,
    warnings: Vec<String>,
}

impl HostGroups {
    /// Inspects the hostPath volumes among the `binds` of a container on a rootless node. Blocks.
    pub(super) fn inspect(pod: &Pod, container: &Container, user: &User, binds: &[Bind]) -> Self {
        let mut volumes = Vec::from_iter(host_paths(pod, container, binds));
        if volumes.is_empty() {
            return Self::default();
        }
        let unmapped = unmapped_id("gid");
        volumes.retain(|(_, bind)| volume_needs_groups(bind, user, unmapped));
        let names = volumes.into_iter().map(|(name, _)| name);
        Self::decide(names, &pod::security_context(pod), user)
    }

    /// Decides for the `volumes` that only a group of the node's user can open.
    fn decide<'a>(
        volumes: impl IntoIterator<Item = &'a str>,
        security: &PodSecurityContext,
        user: &User,
    ) -> Self {
        let names_groups = security.supplemental_groups.iter().flatten().next().is_some();
        let needs_fs_group = security.fs_group.is_some_and(|gid| gid != i64::from(user.gid));
        let mut found = Self::default();
        for volume in volumes {
            let remedy = if user.uid != 0 && needs_fs_group {
                "a rootless node cannot give the host's groups beside an fsGroup; set runAsGroup to the fsGroup, and name the \
                 host's group in supplementalGroups"
            } else if user.uid != 0 && !names_groups {
                "it lacks the host's group; name that group in supplementalGroups"
            } else {
                found.is_kept = true;
                continue;
            };
            found.warnings.push(format!(
                "The container may be denied access to the hostPath volume {volume:?}: {remedy}"
            ));
        }
        found
    }

    /// Changes the OCI configuration, to which the allocated devices were added, and returns warnings for the
    /// pod's owner.
    pub(super) fn apply(self, spec: &mut Value) -> Vec<String> {
        if self.is_kept {
            spec["annotations"][KEEP_GROUPS] = "1".into();
        }
        self.warnings
    }
}

/// Returns the names and binds of the container's hostPath volumes.
fn host_paths<'a>(
    pod: &'a Pod,
    container: &'a Container,
    binds: &'a [Bind],
) -> impl Iterator<Item = (&'a str, &'a Bind)> {
    let is_host_path = |name: &str| {
        let mut volumes = pod::volumes(pod);
        volumes.any(|volume| volume.name == name && volume.host_path.is_some())
    };
    let mounts = container.volume_mounts.iter().flatten();
    mounts
        .filter(move |mount| is_host_path(&mount.name))
        .filter_map(move |mount| {
            let target = path::absolute(&mount.mount_path);
            Some((
                mount.name.as_str(),
                binds.iter().find(|bind| bind.target == target)?,
            ))
        })
}

/// Returns the ID that files show for an owner or a group which this user namespace lacks. `kind` is `uid`
/// or `gid`. Falls back to the kernel's default.
pub(super) fn unmapped_id(kind: &str) -> u32 {
    let text = fs::read_to_string(format!("/proc/sys/kernel/overflow{kind}")).unwrap_or_default();
    text.trim().parse().unwrap_or(65_534)
}

/// Returns whether only a group of the node's user gives access to a volume, or to a device in it.
fn volume_needs_groups(bind: &Bind, user: &User, unmapped: u32) -> bool {
    // A path that cannot be inspected gains the container no group. Mounting it reports the error.
    let Ok(top) = fs::metadata(&bind.source) else {
        return false;
    };
    let need = |path: &Path, file: &Metadata| {
        let wanted = match bind.access {
            // A read-only mount does not keep a device from being written.
            _ if is_device(file) => READ_WRITE,
            // The group of a daemon's socket, such as Docker's, often stands for the host's root.
            _ if !file.is_dir() && !file.is_file() => return false,
            skiff_volume::Access::Write => READ_WRITE,
            _ => READ,
        };
        file_needs_groups(path, file, wanted, user, unmapped)
    };
    need(&bind.source, &top)
        || top.is_dir()
            && devices_in(&bind.source)
                .iter()
                .any(|(path, file)| need(path, file))
}

/// Compares the `wanted` bits of a file's mode with what the container's user and the node's user have.
fn file_needs_groups(path: &Path, file: &Metadata, wanted: u32, user: &User, unmapped: u32) -> bool {
    let group_bits = file.mode() >> 3 & wanted;
    let other_bits = file.mode() & wanted;
    let is_owner = file.uid() == user.uid && file.uid() != unmapped;
    if is_owner || file.gid() != unmapped {
        return false;
    }
    let extra = group_bits & !other_bits;
    let tested = if extra & READ != 0 {
        Access::READ_OK
    } else {
        Access::WRITE_OK
    };
    extra != 0 && access(path, tested).is_ok()
}

pub(super) fn is_device(file: &Metadata) -> bool {
    file.file_type().is_char_device() || file.file_type().is_block_device()
}

/// Returns the device nodes in a directory. Subdirectories are searched only in `/dev`, as for
/// `/dev/bus/usb`. Entries that cannot be read are left out, and so gain the container no group.
fn devices_in(top: &Path) -> Vec<(PathBuf, Metadata)> {
    let mut dirs = vec![top.to_owned()];
    let mut found = Vec::new();
    let mut budget = MAX_ENTRIES;
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().take(budget).flatten() {
            budget -= 1;
            let Ok(kind) = entry.file_type() else { continue };
            if kind.is_char_device() || kind.is_block_device() {
                found.extend(entry.metadata().map(|file| (entry.path(), file)));
            } else if kind.is_dir() && top.starts_with("/dev") && entry.path() != Path::new("/dev/shm") {
                dirs.push(entry.path());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::PermissionsExt as _, net::UnixListener};

    use serde_json::json;
    use skiff_volume::Propagation;

    use super::*;

    fn user(uid: u32, gid: u32) -> User {
        User {
            uid,
            gid,
            ..User::default()
        }
    }

    fn bind(source: &Path, target: &str, access: skiff_volume::Access) -> Bind {
        Bind {
            source: source.to_owned(),
            target: target.into(),
            access,
            recursive: true,
            propagation: Propagation::None,
            restrictions: Vec::new(),
        }
    }

    #[test]
    fn groups_are_kept_for_root_and_on_request_but_never_in_place_of_an_fs_group() {
        for (uid, security, remedy) in [
            (0, json!({"fsGroup": 5}), None),
            (7, json!({"supplementalGroups": [20]}), None),
            (7, json!({"supplementalGroups": [20], "fsGroup": 9}), None),
            (
                7,
                json!({"supplementalGroups": [20], "fsGroup": 5}),
                Some("runAsGroup"),
            ),
            (7, json!({}), Some("supplementalGroups")),
        ] {
            let security = serde_json::from_value(security).unwrap();
            let found = HostGroups::decide(["b"], &security, &user(uid, 9));
            assert_eq!(found.is_kept, remedy.is_none(), "{security:?}");
            assert_eq!(found.warnings.len(), usize::from(remedy.is_some()));
            assert!(found.warnings.concat().contains(remedy.unwrap_or_default()));
        }
    }

    #[test]
    fn only_a_mode_that_favours_a_group_of_the_host_needs_the_groups() {
        use skiff_volume::Access::{Read, Write};
        let dir = tempfile::tempdir().unwrap();
        let owner = fs::metadata(dir.path()).unwrap();
        // The directory's own group stands in for an unmapped one.
        let stranger = user(owner.uid() + 1, 0);
        let unmapped = owner.gid();
        let need = |path: &Path, mode, access, unmapped| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
            volume_needs_groups(&bind(path, "/v", access), &stranger, unmapped)
        };
        assert!(need(dir.path(), 0o770, Write, unmapped));
        assert!(need(dir.path(), 0o750, Read, unmapped));
        assert!(need(dir.path(), 0o775, Write, unmapped));
        assert!(!need(dir.path(), 0o775, Read, unmapped));
        assert!(!need(dir.path(), 0o755, Write, unmapped));
        assert!(!need(dir.path(), 0o770, Write, unmapped + 1));
        let socket = dir.path().join("docker.sock");
        let _listener = UnixListener::bind(&socket).unwrap();
        assert!(!need(&socket, 0o660, Write, unmapped));
        assert!(!need(dir.path(), 0o755, Write, unmapped));
    }

    #[test]
    fn a_claim_or_another_containers_host_path_gives_no_groups() {
        let mounts = json!([{"name": "claim", "mountPath": "/a"}, {"name": "host", "mountPath": "/b/"}]);
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": {
            "volumes": [{"name": "claim", "persistentVolumeClaim": {"claimName": "c"}}, {"name": "host", "hostPath": {"path": "/x"}}],
            "containers": [{"name": "both", "volumeMounts": mounts}, {"name": "other", "volumeMounts": [mounts[0]]}],
        }}))
        .unwrap();
        let binds = ["/a", "/b"].map(|target| bind(Path::new("/x"), target, skiff_volume::Access::Write));
        let containers = &pod.spec.as_ref().unwrap().containers;
        let names = |index: usize| -> Vec<&str> {
            let found = host_paths(&pod, &containers[index], &binds);
            found.map(|(name, _)| name).collect()
        };
        assert_eq!((names(0), names(1)), (vec!["host"], vec![]));
    }
}
