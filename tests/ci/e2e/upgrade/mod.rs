//! Upgrades from an earlier release.
//!
//! `SKIFF_OLD_BIN` names that release's binary; `tests/release-checks/upgrade` sets it. Without it, the tests
//! that need one start from a copy of the binary under test, which still checks rolling restarts, and report
//! the upgrade itself as skipped. A running cluster upgrades only from the previous release, so only the
//! tests in [`stopped`] take an earlier one.
//!
//! The golden files in `tests/golden` were written by the binaries of these commits. The header of each
//! script lists what it records. `tests/release-checks/upgrade` covers the files of a run directory, which
//! matter only while its processes run.
//!
//! | release | commit | script |
//! | --- | --- | --- |
//! | 0.1.0 (folder `v1`) | 48353b6 | `record` |
//! | 0.2.0 | ae37835 | `record-node` |
//! | 0.3.0 | 0b21d544 | `record-clusters` |
//! | 0.4.0 | f06f8a10 | `record-lineage` |
//! | 0.5.0 | 9df70cb6 | `record-settings` |

mod cluster_files;
mod command;
mod inventory;
mod node_files;
mod protections;
mod rolling;
mod state_files;
mod stopped;
mod supervisors;
mod volumes;
mod workload;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use skiff_tests::{run, skiff_binary};
use tempfile::TempDir;

/// A file under `tests/golden`.
fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../golden").join(name)
}

/// Copies of the old and the new binary that any user can run and that [`skiff_tests::Cluster::install`] can
/// link.
struct Releases {
    old: PathBuf,
    new: PathBuf,
    _dir: TempDir,
}

impl Releases {
    /// Whether the old release is `0.MINOR.0` or a later one. Volumes came with 0.2.0, their copies with
    /// 0.3.0, and only 0.5.0 may run beside this release.
    fn old_is_at_least(&self, minor: u32) -> Result<bool> {
        let version = run(Command::new(&self.old).arg("--version"))?.succeeds()?;
        let found: u32 = version.split('.').nth(1).context("a version")?.parse()?;
        Ok(found >= minor)
    }

    fn copy() -> Result<Self> {
        let old = std::env::var_os("SKIFF_OLD_BIN").map_or_else(
            || {
                skiff_test_skip::unavailable(
                    "ran without an older release's binary: run tests/release-checks/upgrade",
                );
                skiff_binary()
            },
            PathBuf::from,
        );
        let dir = tempfile::Builder::new()
            .prefix("skiff-releases-")
            .tempdir_in("/tmp")?;
        let copy = |from: &Path, name: &str| {
            let to = dir.path().join(name);
            // In a child: a file that this process has open for writing is inherited by the forks of other
            // tests, and cannot be executed until they exec (ETXTBSY).
            run(Command::new("cp").arg(from).arg(&to))?.succeeds()?;
            fs::set_permissions(&to, fs::Permissions::from_mode(0o755)).context("make it executable")?;
            anyhow::Ok(to)
        };
        Ok(Self {
            old: copy(&old, "old")?,
            new: copy(&skiff_binary(), "new")?,
            _dir: dir,
        })
    }
}
