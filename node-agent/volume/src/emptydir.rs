//! emptyDir volumes, on disk, in memory or in huge pages.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use skiff_pod_spec::{huge_pages, quantity, resources};
use tracing::warn;

use crate::{
    error::Error,
    fs::{mount_in_memory, resident_tmpfs},
    fsgroup::FsGroup,
    plugin::{ReadyVolume, Request},
};

pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let source = request.volume.empty_dir.clone().unwrap_or_default();
    let path = request.scratch_dir();
    let medium = Medium::parse(request, source.medium.as_deref().unwrap_or_default())?;
    let group = FsGroup::from_pod(request.pod).map(|group| group.gid);
    let dir = path.clone();
    request
        .on_pod_dir(move || empty_dir(&dir, &source, group, medium))
        .await?;
    let path = crate::propagation::confine(request, path).await?;
    let read_only = false;
    Ok(ReadyVolume::new(path, read_only))
}

/// The storage behind an emptyDir.
#[derive(Clone, Copy)]
enum Medium {
    Disk,
    Memory { max_bytes: i64 },
    HugePages { page_size: i64 },
}

impl Medium {
    fn parse(request: &Request<'_>, name: &str) -> Result<Self, Error> {
        let config = &request.context.config;
        match name {
            "" => Ok(Self::Disk),
            "Memory" => {
                let limit = resources::memory_limit(request.pod).unwrap_or(i64::MAX);
                let max_bytes = limit.min(config.capacity.allocatable_memory());
                Ok(Self::Memory { max_bytes })
            }
            _ if !name.starts_with(huge_pages::MEDIUM) => Err(Error::UnsupportedMedium(name.into())),
            _ if config.rootless => Err(Error::RootlessHugePages),
            _ => match huge_pages::page_size(request.pod, name) {
                Some(page_size) => Ok(Self::HugePages { page_size }),
                None => Err(Error::HugePageSize(name.into())),
            },
        }
    }
}

/// Creates an emptyDir, for all users and the pod's group. A group that is not mapped here is skipped, so the
/// files stay root's.
///
/// The mode is set last, so mode 0 marks an interrupted creation. Any other mode is left alone, because the
/// pod may change it.
fn empty_dir(
    path: &Path,
    wanted: &EmptyDirVolumeSource,
    group: Option<u32>,
    medium: Medium,
) -> Result<(), Error> {
    let failed = |error| Error::io("create", path)(error);
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(failed)?;
    match fs::DirBuilder::new().mode(0o0).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(error)),
        _ => {}
    }
    let limit = wanted.size_limit.as_ref().and_then(quantity::value);
    let limit = limit.filter(|bytes| *bytes > 0);
    let default_mode = match medium {
        Medium::Disk => 0o777,
        Medium::Memory { max_bytes } => {
            let size = limit.unwrap_or(max_bytes).min(max_bytes);
            resident_tmpfs(path, Some(size), 0).map_err(Error::io("mount tmpfs at", path))?;
            // The kubelet keeps the sticky bit of a new tmpfs, without which some programs refuse a directory
            // for temporary files.
            0o1777
        }
        Medium::HugePages { page_size } => {
            mount_in_memory("hugetlbfs", path, limit, format!("mode=0,pagesize={page_size}"))
                .map_err(Error::io("mount hugetlbfs at", path))?;
            0o777
        }
    };
    if fs::metadata(path).map_err(failed)?.mode() & 0o777 != 0 {
        return Ok(());
    }
    let mut mode = wanted
        .mode
        .map_or(default_mode, |mode| mode.cast_unsigned() & 0o1777);
    if let Some(group) = group {
        match std::os::unix::fs::chown(path, None, Some(group)) {
            Ok(()) => mode |= 0o2770,
            Err(error) => warn!(?path, group, %error, "failed to apply fsGroup to a volume"),
        }
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_dir_is_open_at_first_and_then_as_its_pod_leaves_it() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("volumes/v");
        let make = || empty_dir(&path, &EmptyDirVolumeSource::default(), None, Medium::Disk).expect("made");
        let mode = || fs::metadata(&path).expect("there").mode() & 0o7777;
        let set = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("its mode");
        make();
        assert_eq!(mode(), 0o777);
        set(0o700);
        make();
        assert_eq!(mode(), 0o700);
        // An agent exited before it set the mode.
        set(0);
        make();
        assert_eq!(mode(), 0o777);
    }
}
