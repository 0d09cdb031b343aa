//! Image volumes: the files of an OCI image, read-only. Source: Kubernetes, "Volumes", image.

use std::fs;

use k8s_openapi::api::core::v1::Container;
use rustix::mount::{MountFlags, mount_remount};
use skiff_image_pull::{PullFailure, Source};
use skiff_pod_spec::pod;
use skiff_sys::mount_point::is_mount_point;

use crate::{
    error::Error,
    plugin::{ReadyVolume, Request},
};

pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let path = request.scratch_dir();
    let target = path.clone();
    let is_mounted = request.on_pod_dir(move || {
        fs::create_dir_all(&target).map_err(Error::io("create", &target))?;
        is_mount_point(&target).map_err(Error::io("inspect", &target))
    });
    // A pod keeps the image that it started with.
    let image = if is_mounted.await? {
        None
    } else {
        Some(pull(request).await?)
    };
    let dir = request.dirs.data.join("image-volumes").join(&request.volume.name);
    let target = path.clone();
    let userxattr = request.context.config.rootless;
    let mount = move || {
        if let Some(image) = image {
            // overlayfs needs two directories, and an image may have one layer. The upper one stays
            // empty.
            let upper = dir.join("upper");
            let work = dir.join("work");
            fs::create_dir_all(&upper)
                .and_then(|()| fs::create_dir_all(&work))
                .and_then(|()| skiff_runtime::mount_overlay(&target, &image.layers, &upper, &work, userxattr))
                .map_err(Error::io("mount an image at", &target))?;
        }
        let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        mount_remount(&target, flags, "").map_err(|errno| Error::io("remount", &target)(errno.into()))
    };
    request.on_pod_dir(mount).await?;
    let read_only = true;
    Ok(ReadyVolume::new(path, read_only))
}

/// Finds or pulls the image like that of a container. Events name the first container that mounts the volume.
async fn pull(request: &Request<'_>) -> Result<Box<skiff_image::Image>, Error> {
    let source = request.volume.image.clone().unwrap_or_default();
    let invalid = || {
        Error::Image(PullFailure {
            reason: "InvalidImageName",
            message: "an image volume cannot be a bundle".into(),
        })
    };
    // Pod Security allows image volumes, so they must not lead to paths of the node.
    if source
        .reference
        .as_ref()
        .is_some_and(|name| name.starts_with("bundle:/"))
    {
        return Err(invalid());
    }
    let user = pod::each_container(request.pod).find(|(_, container)| {
        let mut mounts = container.volume_mounts.iter().flatten();
        mounts.any(|mount| mount.name == request.volume.name)
    });
    let container = Container {
        name: user
            .map(|(_, container)| container.name.clone())
            .unwrap_or_default(),
        image: source.reference,
        image_pull_policy: source.pull_policy,
        ..Container::default()
    };
    let pulled = request.context.puller.ensure(request.pod, &container);
    match request.leaving.run_until_cancelled(pulled).await {
        Some(Ok(Source::Image(image))) => Ok(image),
        Some(Ok(Source::Bundle { .. })) => Err(invalid()),
        Some(Err(missing)) => Err(Error::Image(missing)),
        None => Err(Error::PodEnded),
    }
}
