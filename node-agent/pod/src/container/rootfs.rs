//! The root filesystem of a container instance.

use std::{fs, path::Path};

use skiff_image_pull::Source;
use skiff_runtime::supervisor::RootFs;

use crate::context::Context;

/// Returns a bundle's directory, or an overlay of an image with an empty writable layer in `instance`. Blocks.
pub(super) fn create(context: &Context, source: &Source, instance: &Path) -> Result<RootFs, String> {
    match source {
        Source::Bundle { rootfs, .. } => Ok(RootFs::Dir(rootfs.clone())),
        Source::Image(image) => {
            let (upper, work) = (instance.join("upper"), instance.join("work"));
            for dir in [&upper, &work] {
                // A writable layer belongs to one instance; what is there is of one that never ran.
                skiff_sys::tree::remove(dir).map_err(|error| error.to_string())?;
                fs::create_dir_all(dir).map_err(|error| format!("create {dir:?}: {error}"))?;
            }
            Ok(RootFs::Overlay {
                lower: image.layers.clone(),
                upper,
                work,
                userxattr: context.config.rootless,
            })
        }
    }
}
