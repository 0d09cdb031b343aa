//! The volumes that an image declares with `VOLUME`. As in containerd, each instance gets a writable copy of
//! the directory.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use skiff_image::Image;
use skiff_image_pull::Source;
use skiff_volume::{Access, Bind};

use super::{CreateError, private_bind};

/// Directory in the instance's directory that holds the copies.
pub(crate) const DIR: &str = "volumes";

/// The runtime mounts these itself.
const SYSTEM: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Creates the volumes of an instance and puts their mounts before the pod's `binds`. Blocks.
pub(super) fn add(source: &Source, instance: &Path, binds: &mut Vec<Bind>) -> Result<(), CreateError> {
    if let Source::Image(image) = source
        && !image.process.volumes.is_empty()
    {
        let volumes = create(image, &instance.join(DIR), binds)?;
        binds.splice(..0, volumes);
    }
    Ok(())
}

fn create(image: &Image, dir: &Path, binds: &[Bind]) -> Result<Vec<Bind>, CreateError> {
    let declared = resolve_all(image, image.process.volumes.iter().map(String::as_str))?;
    let mounted = resolve_all(image, binds.iter().map(|bind| bind.target.as_str()).chain(SYSTEM))?;
    // Existing files belong to an instance that never ran.
    skiff_sys::tree::remove(dir).map_err(CreateError::RemoveStale)?;
    fs::create_dir(dir).map_err(CreateError::file(dir))?;
    let mut volumes = Vec::new();
    for (number, path) in uncovered(declared.into_iter(), &mounted).into_iter().enumerate() {
        let source = dir.join(number.to_string());
        match image.copy_directory(&path, &source) {
            Ok(()) => volumes.push(private_bind(source, &path.to_string_lossy(), Access::Write)),
            // A file cannot be a volume, and stays as it is.
            Err(error) if error.kind() == ErrorKind::NotADirectory => {}
            Err(source) => return Err(CreateError::CopyVolume { path, source }),
        }
    }
    Ok(volumes)
}

/// Follows the image's symlinks in `paths`, and leaves out those at which nothing can be mounted.
fn resolve_all<'a>(image: &Image, paths: impl Iterator<Item = &'a str>) -> Result<Vec<PathBuf>, CreateError> {
    let mut resolved = Vec::new();
    for path in paths.map(Path::new) {
        match image.resolve(path) {
            Ok(path) => resolved.push(path),
            Err(error) if is_unusable_path(&error) => {}
            Err(source) => {
                let path = path.to_owned();
                return Err(CreateError::CopyVolume { path, source });
            }
        }
    }
    Ok(resolved)
}

/// Returns whether an error comes from the path or the image's content, and not from a failed read.
fn is_unusable_path(error: &std::io::Error) -> bool {
    use ErrorKind::{InvalidFilename, InvalidInput, NotADirectory};
    matches!(error.kind(), NotADirectory | InvalidFilename | InvalidInput)
        || error.raw_os_error() == Some(libc::ELOOP)
}

/// Returns the declared paths that are not at or below a mount. containerd also mounts those below, which
/// hides that part of a persistent volume behind a directory that is lost at the next restart.
fn uncovered(declared: impl Iterator<Item = PathBuf>, mounted: &[PathBuf]) -> BTreeSet<PathBuf> {
    let is_covered = |path: &PathBuf| mounted.iter().any(|mount| path.starts_with(mount));
    declared
        .filter(|path| path.parent().is_some() && !is_covered(path))
        .collect()
}
