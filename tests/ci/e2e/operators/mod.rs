//! Unmodified operators in pods, rootless.
//!
//! Traefik and Dask are too large for every run: `tests/release-checks/operators` runs them.

mod dask;
mod kopf;
mod traefik;

use std::{ffi::OsString, path::Path};

use anyhow::{Context, Result};
use skiff_tests::{ImageArchive, Namespace, UnmetNeed};

const KOPF: &str = "kopf==1.45.2";

/// Builds an image of Python with one pip package, whose entrypoint is `kopf run ARGUMENTS`.
fn kopf_image(requirement: &str, arguments: &[&str]) -> Result<ImageArchive> {
    if !Path::new("/usr/lib/python3/dist-packages/pip").exists() {
        return Err(UnmetNeed("the package python3-pip is not installed".into()).into());
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../lib/python-image.sh");
    ImageArchive::build(
        Path::new(script),
        &[&[requirement, "kopf", "run"], arguments].concat(),
    )
}

/// Reads a variable that `tests/release-checks/operators` sets, and reports the test as skipped without it.
fn requested(variable: &str) -> Option<OsString> {
    let value = std::env::var_os(variable);
    if value.is_none() {
        skiff_test_skip::unavailable("needs large third-party packages: run tests/release-checks/operators");
    }
    value
}

/// Applies YAML in which `$NAMESPACE` stands for the namespace.
fn apply(ns: &Namespace<'_>, manifest: &str) -> Result<()> {
    let manifest = manifest.replace("$NAMESPACE", ns.name());
    ns.kubectl_with_input("apply -f -", manifest).succeeds().map(drop)
}

/// Adds the namespace's pods, events and pod logs to a failure.
fn explained(ns: &Namespace<'_>, outcome: Result<()>) -> Result<()> {
    outcome.with_context(|| {
        let commands = [
            "get pods",
            "get events",
            "logs --selector=!none --prefix --tail=40",
        ];
        let reports = commands.map(|words| ns.kubectl(words).to_string()).join("\n");
        format!("{reports}\n{}", ns.cluster().last_words())
    })
}
