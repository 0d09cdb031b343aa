//! Reads the version of Kubernetes from the name of a node image.

use anyhow::{Result, ensure};
use skiff_control::KubernetesVersion;

use crate::settings::values::kubernetes_minor;

/// The starts of the digests of the images that kind 0.33 has published, and their tags. Source: its release
/// notes.
const PUBLISHED: [(&str, &str); 4] = [
    ("sha256:44e222ee2132", "v1.34.11"),
    ("sha256:07b2536e30b8", "v1.35.8"),
    ("sha256:099e049362a1", "v1.36.4"),
    ("sha256:a1ed56cfb0e7", "v1.37.0"),
];

/// Returns the tag of an image. It is empty if the name has none, and its digest is unknown.
pub fn tag(image: &str) -> &str {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    let last = name.rsplit('/').next().unwrap_or_default();
    if let Some((_, tag)) = last.split_once(':') {
        return tag;
    }
    let published = PUBLISHED.iter().find(|(start, _)| digest.starts_with(start));
    published.map_or("", |(_, tag)| tag)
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
