//! Binds the manifests folder of [`skiff_manifests`] to this machine's directories and kubeconfig.

use std::path::PathBuf;

use prometheus_client::metrics::gauge::Gauge;
use skiff_manifests::{INVENTORY_FILE, REPORT_FILE, Report, StateFiles};

use crate::{kubeconfig, output, paths::Paths};

/// Returns the paths of the report and the inventory.
pub fn state_files(paths: &Paths) -> StateFiles {
    StateFiles {
        report: paths.run.join(REPORT_FILE),
        inventory: paths.data.join(INVENTORY_FILE),
    }
}

/// Applies `dir` as the administrator until the server stops, and keeps `error_count` current.
pub async fn apply(paths: Paths, dir: PathBuf, error_count: Gauge) {
    let config = skiff_manifests::apply::Config {
        dir,
        files: state_files(&paths),
        error_count,
        describe_error: |error| output::error_chain(&error.into()),
    };
    skiff_manifests::apply::run(config, || kubeconfig::client(&paths)).await;
}

/// Returns the server's latest report, if there is one.
pub fn report(paths: &Paths) -> Option<Report> {
    Report::load(&state_files(paths).report)
}

/// Returns the errors in the server's latest report.
pub fn errors(paths: &Paths) -> Vec<String> {
    report(paths).map_or_default(|report| report.errors)
}
