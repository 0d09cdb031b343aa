//! Reads the version of Kubernetes from the name of a node image.

use anyhow::{Result, ensure};
use skiff_control::KubernetesVersion;

use crate::settings::values::kubernetes_minor;

/// Returns the tag of an image, which is empty if the name has none.
pub fn tag(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or_default();
    let last = name.rsplit('/').next().unwrap_or_default();
    last.split_once(':').map_or("", |(_, tag)| tag)
}

/// Returns the version that stands for a text, and whether it is the one that the text names.
pub fn nearest(text: &str) -> (KubernetesVersion, bool) {
    let Ok(minor) = kubernetes_minor(text) else {
        return (KubernetesVersion::LATEST, false);
    };
    let version = KubernetesVersion::nearest(minor);
    (version, u32::from(version.minor()) == minor)
}

/// `kind build node-image`: fails unless a cluster with `image` gets the version that stands for `release`.
pub fn build(release: &str, image: &str) -> Result<()> {
    ensure!(
        kubernetes_minor(release).is_ok(),
        "skiff runs none of Kubernetes' own code, so it takes only a release such as v1.34.0, and not {release:?}"
    );
    let (version, _) = nearest(release);
    ensure!(
        nearest(tag(image)).0 == version,
        "skiff takes the version from an image's tag: give --image the tag {release}"
    );
    eprintln!(
        "Built no image: for skiff, the name {image:?} already chooses the API of Kubernetes {version}"
    );
    Ok(())
}
