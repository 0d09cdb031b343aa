//! The versions of Kubernetes whose API a cluster can have.

use std::{fmt, str::FromStr};

use crate::{KUBERNETES_MAJOR, KUBERNETES_MINOR};

/// A minor version of Kubernetes between [`OLDEST`](Self::OLDEST) and [`LATEST`](Self::LATEST). It is written
/// as in `1.34`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KubernetesVersion(u8);

impl KubernetesVersion {
    /// The oldest version that can be emulated.
    pub const OLDEST: Self = Self(34);
    /// The version that the types are from.
    pub const LATEST: Self = match u8::from_str_radix(KUBERNETES_MINOR, 10) {
        Ok(minor) => Self(minor),
        Err(_) => panic!("KUBERNETES_MINOR is not a number"),
    };

    /// Returns every version, the oldest first.
    pub fn all() -> impl Iterator<Item = Self> {
        (Self::OLDEST.0..=Self::LATEST.0).map(Self)
    }

    /// Returns the version that is nearest to Kubernetes 1.`minor`.
    pub fn nearest(minor: u32) -> Self {
        let found = Self::all().find(|version| u32::from(version.0) >= minor);
        found.unwrap_or(Self::LATEST)
    }

    /// Returns the number after the dot.
    pub fn minor(self) -> u8 {
        self.0
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KUBERNETES_MAJOR}.{}", self.0)
    }
}

/// A text that names no [`KubernetesVersion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a version from {} to {}, without a patch number",
    KubernetesVersion::OLDEST,
    KubernetesVersion::LATEST
)]
pub struct UnknownVersion;

impl FromStr for KubernetesVersion {
    type Err = UnknownVersion;

    /// Also takes the other spellings of kube-apiserver's `--emulated-version`: `v1.34` and `kube=1.34`.
    fn from_str(text: &str) -> Result<Self, UnknownVersion> {
        let text = text.strip_prefix("kube=").unwrap_or(text);
        let text = text.strip_prefix('v').unwrap_or(text);
        let found = Self::all().find(|version| version.to_string() == text);
        found.ok_or(UnknownVersion)
    }
}
