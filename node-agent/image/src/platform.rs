//! Chooses the entries of an index that this machine can run. Source: image-spec, image-index.md, "Platform
//! Variants".

use std::fmt;

use serde::Deserialize;

/// The `platform` of an index entry.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

/// The architectures and variants that a machine runs, best first, in Go's names.
#[derive(Clone)]
pub struct Host(Vec<(&'static str, &'static str)>);

impl Host {
    pub fn current() -> Self {
        Self::new(std::env::consts::ARCH, x86_level())
    }

    /// Returns the platforms of this machine, followed by the others that skiff runs on.
    pub fn any() -> Self {
        let hosts = [Self::current(), Self::new("x86_64", 4), Self::new("aarch64", 1)];
        Self(hosts.into_iter().flat_map(|host| host.0).collect())
    }

    /// The baseline variant comes first, as in containerd, so that all nodes of an architecture run the same
    /// image.
    pub fn new(architecture: &'static str, x86_level: usize) -> Self {
        let variants = |architecture, variants: &[&'static str]| -> Vec<_> {
            variants.iter().map(|variant| (architecture, *variant)).collect()
        };
        Self(match architecture {
            "x86_64" => [
                variants("amd64", &["", "v2", "v3", "v4"][..x86_level]),
                variants("386", &[""]),
            ]
            .concat(),
            "aarch64" => [
                variants("arm64", &[""]),
                variants("arm", &["v8", "v7", "", "v6", "v5"]),
            ]
            .concat(),
            other => variants(other, &[""]),
        })
    }

    /// Lower is better; `None` if it cannot run here. An entry without a platform comes last.
    pub fn rank(&self, platform: Option<&Platform>) -> Option<usize> {
        let Some(platform) = platform.filter(|platform| !platform.architecture.is_empty()) else {
            return Some(self.0.len());
        };
        let architecture = platform.architecture.to_lowercase();
        let wanted = match (architecture.as_str(), platform.variant.as_deref().unwrap_or("")) {
            ("amd64" | "x86_64" | "x86-64", "v1") => ("amd64", ""),
            ("x86_64" | "x86-64", variant) => ("amd64", variant),
            ("arm64" | "aarch64", "" | "8" | "v8" | "v8.0") => ("arm64", ""),
            ("i386", _) => ("386", ""),
            other => other,
        };
        let is_linux = platform.os.is_empty() || platform.os.eq_ignore_ascii_case("linux");
        self.0.iter().position(|runs| is_linux && *runs == wanted)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "linux/{}", self.0[0].0)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant
            .iter()
            .try_for_each(|variant| write!(f, "/{variant}"))
    }
}

/// The x86-64 microarchitecture level of this CPU, 1 to 4.
#[cfg(target_arch = "x86_64")]
fn x86_level() -> usize {
    use std::arch::is_x86_feature_detected as has;
    let levels = [
        has!("sse4.2") && has!("popcnt") && has!("cmpxchg16b"),
        has!("avx2") && has!("bmi2") && has!("fma"),
        has!("avx512bw") && has!("avx512cd") && has!("avx512dq") && has!("avx512vl"),
    ];
    1 + levels.iter().take_while(|has_level| **has_level).count()
}

#[cfg(not(target_arch = "x86_64"))]
fn x86_level() -> usize {
    1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank(host: &Host, text: &str) -> Option<usize> {
        let mut parts = text.split('/').map(str::to_owned);
        host.rank(Some(&Platform {
            os: parts.next()?,
            architecture: parts.next()?,
            variant: parts.next(),
        }))
    }

    #[test]
    fn the_baseline_variant_is_best_and_one_beyond_the_cpu_is_refused() {
        let host = Host::new("x86_64", 3);
        let order = ["linux/amd64", "linux/amd64/v2", "linux/amd64/v3", "linux/386"];
        assert_eq!(order.map(|text| rank(&host, text)), [0, 1, 2, 3].map(Some));
        assert_eq!(host.rank(None), Some(4));
        assert_eq!(rank(&host, "linux/x86_64/v1"), Some(0));
        for refused in [
            "linux/amd64/v4",
            "windows/amd64",
            "unknown/unknown",
            "linux/arm64",
        ] {
            assert_eq!(rank(&host, refused), None, "{refused}");
        }
        let host = Host::new("aarch64", 1);
        assert_eq!(rank(&host, "linux/arm64/v8"), Some(0));
        assert!(rank(&host, "linux/arm/v7") > Some(0));
        assert_eq!(rank(&host, "linux/arm64/v9"), None);
    }
}
