//! Raw block volumes, which containers get as device nodes.

use std::{
    fs,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{Container, PersistentVolumeSpec};
use skiff_pod_spec::{path, pod};

use crate::{
    error::Error,
    mounted::{BindError, Mounted},
    plugin::Request,
};

/// The reason that a volume cannot be used in the way that the pod asks for.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum BlockError {
    #[error("raw block volumes need a node that runs as root: a user namespace cannot create device nodes")]
    Rootless,
    #[error("raw block volumes need a CSI or local PersistentVolume")]
    Source,
    #[error("the volume has volumeMode Block, but is listed in volumeMounts")]
    Mounted,
    #[error("the volume has volumeMode Filesystem, but is listed in volumeDevices")]
    Filesystem,
    #[error("{0:?} is not a block device")]
    NoDevice(PathBuf),
}

/// One of a container's `volumeDevices`.
#[derive(Debug)]
pub struct BlockDevice {
    /// The device on the node.
    pub source: PathBuf,
    /// The path in the container.
    pub target: String,
    /// The access for the device cgroup.
    pub access: &'static str,
}

/// Returns the `volumeDevices` of a container.
pub fn block_devices(mounted: &Mounted, container: &Container) -> Result<Vec<BlockDevice>, BindError> {
    let devices = container.volume_devices.iter().flatten().map(|wanted| {
        let volume = mounted.volume(&wanted.name)?;
        Ok(BlockDevice {
            source: volume.path.clone(),
            target: path::absolute(&wanted.device_path),
            access: if volume.read_only { "r" } else { "rwm" },
        })
    });
    devices.collect()
}

/// Returns whether a PersistentVolume is a raw block volume, after checking that the node and the containers
/// agree with its mode.
pub(super) fn check_mode(request: &Request<'_>, spec: &PersistentVolumeSpec) -> Result<bool, BlockError> {
    let containers: Vec<_> = pod::each_container(request.pod).collect();
    let name = &request.volume.name;
    let containers = || containers.iter().map(|(_, container)| container);
    let is_mounted = containers()
        .flat_map(|one| one.volume_mounts.iter().flatten())
        .any(|mount| mount.name == *name);
    let is_device = containers()
        .flat_map(|one| one.volume_devices.iter().flatten())
        .any(|device| device.name == *name);
    match spec.volume_mode.as_deref() {
        Some("Block") if request.context.config.rootless => Err(BlockError::Rootless),
        Some("Block") if spec.csi.is_none() && spec.local.is_none() => Err(BlockError::Source),
        Some("Block") if is_mounted => Err(BlockError::Mounted),
        Some("Block") => Ok(true),
        _ if is_device => Err(BlockError::Filesystem),
        _ => Ok(false),
    }
}

/// Returns the device of a `local` PersistentVolume. It may be a symlink, such as one in `/dev/disk/by-id`.
pub(super) async fn local_device(request: &Request<'_>, named: &str) -> Result<PathBuf, Error> {
    let check = |path: &Path| {
        let found = fs::metadata(path).map_err(Error::io("find the local volume's device", path))?;
        if !found.file_type().is_block_device() {
            return Err(BlockError::NoDevice(path.to_owned()).into());
        }
        Ok(())
    };
    let path = PathBuf::from(path::absolute(named));
    request.on_host_path(&path, check).await?;
    Ok(path)
}
