//! Images that scripts build from the machine's packages.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};

use crate::{Cluster, need, target_dir};

/// An OCI layout in a tar file, cached under Cargo's target directory.
#[derive(Debug)]
pub struct ImageArchive(PathBuf);

impl ImageArchive {
    /// Runs `script ARCHIVE ARGUMENTS`, unless the same script has run with the same arguments before.
    ///
    /// # Errors
    /// With the script's standard error if it fails.
    pub fn build(script: &Path, arguments: &[&str]) -> Result<Self> {
        need("umoci")?;
        let mut recipe = DefaultHasher::new();
        (fs::read(script)?, arguments).hash(&mut recipe);
        let cache = target_dir().join("test-images");
        let archive = cache.join(format!("{:x}.tar", recipe.finish()));
        if !archive.exists() {
            fs::create_dir_all(&cache)?;
            let work = tempfile::tempdir_in(&cache)?;
            let built = work.path().join("image.tar");
            // Without the timeout of `run`: a script may download packages.
            let output = Command::new(script).arg(&built).args(arguments).output()?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "{}: {stderr}", script.display());
            fs::rename(built, &archive)?;
        }
        Ok(Self(archive))
    }

    /// Imports the image into `cluster`.
    ///
    /// # Errors
    /// Those of `skiff image import`.
    pub fn import(&self, cluster: &Cluster, name: &str) -> Result<()> {
        // The cluster's user may not be able to read Cargo's target directory.
        let copy = cluster.home().join("image.tar");
        fs::copy(&self.0, &copy)?;
        cluster.user().own(&copy)?;
        let imported = cluster.skiff(format!("image import --name {name} {}", copy.display()));
        imported.succeeds().map(drop)
    }
}
