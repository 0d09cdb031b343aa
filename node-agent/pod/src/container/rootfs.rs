//! The root filesystem of a container instance.

use std::{fs, path::Path};

use k8s_openapi::api::core::v1::Container;
use skiff_image_pull::Source;
use skiff_runtime::supervisor::RootFs;

use super::{CreateError, mount_points::Layer};
use crate::context::Context;

/// Returns a bundle's directory, or an overlay of an image with an empty writable layer in `instance`.
/// Blocks.
pub(super) fn create(
    context: &Context,
    container: &Container,
    source: &Source,
    instance: &Path,
) -> Result<RootFs, CreateError> {
    match source {
        Source::Bundle { rootfs, .. } => Ok(RootFs::Dir(rootfs.clone())),
        Source::Image(image) => {
            let upper = instance.join("upper");
            let work = instance.join("work");
            for dir in [&upper, &work] {
                // A writable layer belongs to one instance; existing files are from one that never ran.
                skiff_sys::tree::remove(dir).map_err(CreateError::RemoveStale)?;
                fs::create_dir_all(dir).map_err(CreateError::file(dir))?;
            }
            let mut lower = image.layers.clone();
            if let Some(layer) = Layer::for_container(container, |path| image.resolve(path)) {
                match layer.ensure(&context.config.dirs.data) {
                    Ok(dir) => lower.insert(0, dir),
                    Err(error) => {
                        tracing::warn!(%error, ?layer, "cannot create the layer of mount points; continuing without it")
                    }
                }
            }
            Ok(RootFs::Overlay {
                lower,
                upper,
                work,
                userxattr: context.config.rootless,
            })
        }
    }
}
