//! Binds the manifests folder of [`skiff_manifests`] to this machine's directories and kubeconfig.

use std::{path::PathBuf, time::Duration};

use prometheus_client::metrics::gauge::Gauge;
pub use skiff_manifests::read_whole;
use skiff_manifests::{INVENTORY_FILE, REPORT_FILE, StateFiles};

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

/// The methods of [`skiff_manifests::Report`] for the report in the run directory.
pub struct Report;

impl Report {
    pub fn load(paths: &Paths) -> Option<skiff_manifests::Report> {
        skiff_manifests::Report::load(&state_files(paths).report)
    }

    pub fn wait(paths: &Paths, timeout: Duration) -> Option<skiff_manifests::Report> {
        skiff_manifests::Report::wait(&state_files(paths).report, timeout)
    }

    pub fn clear(paths: &Paths) {
        skiff_manifests::Report::clear(&state_files(paths).report);
    }
}
