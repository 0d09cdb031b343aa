//! Chooses the version of Kubernetes that the stand-in for kube-apiserver emulates.

use std::path::Path;

use skiff_control::{KubernetesVersion, first_version_with_gate};

use crate::settings::values::kubernetes_minor;

/// Returns the version that is nearest to the project's choice, and has the feature gates that it turns on.
pub fn choose(flag: Option<u32>, gates: &[&str]) -> KubernetesVersion {
    let mut version = KubernetesVersion::LATEST;
    if let Some(minor) = flag.or_else(minor_of_assets) {
        version = KubernetesVersion::nearest(minor);
        if u32::from(version.minor()) != minor {
            eprintln!("skiff: emulating Kubernetes {version}, which is the nearest to 1.{minor}");
        }
    }
    for gate in gates {
        let (name, value) = gate.split_once('=').unwrap_or((gate, ""));
        let needed = first_version_with_gate(name.trim().trim_start_matches("kube:"));
        if skiff_support::boolean::parse(value.trim()) == Some(true) && needed > version {
            eprintln!("skiff: emulating Kubernetes {needed} instead of {version}, for the gate {gate}");
            version = needed;
        }
    }
    version
}

/// Returns the minor version in the name of this program's directory, or else in that of the directory that
/// the project has chosen. setup-envtest names them as in `1.34.1-linux-amd64`.
fn minor_of_assets() -> Option<u32> {
    let minor = |dir: &Path| kubernetes_minor(dir.file_name()?.to_str()?).ok();
    let program = std::env::args_os().next()?;
    let own = Path::new(&program).parent().and_then(minor);
    own.or_else(|| minor(std::env::var_os("KUBEBUILDER_ASSETS")?.as_ref()))
}
