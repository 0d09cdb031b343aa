//! Tells kind's clusters from the user's others. kind's cluster `NAME` is the named cluster `kind-NAME`, if
//! its data directory has a file with `NAME`.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};

use crate::{
    paths::{Paths, is_unfinished, list, named, names},
    process,
    settings::values::dns_label,
    topology::Layout,
};

/// The length at which `NAME-control-plane2` is still a host name.
const MAX_NAME_BYTES: usize = 48;

/// A cluster that has a name of kind. It need not exist.
pub struct Cluster {
    pub name: String,
    pub paths: Paths,
}

impl Cluster {
    /// `base` has the directories of the unnamed cluster.
    pub fn new(base: &Paths, name: &str) -> Result<Self> {
        ensure!(
            name.len() <= MAX_NAME_BYTES && name.split('.').all(|part| dns_label(part).is_ok()),
            "{name:?} is not a valid cluster name: use at most {MAX_NAME_BYTES} lower-case letters and digits, with '-' or '.' between them"
        );
        // The names of skiff's clusters have no dots.
        let own = format!("kind-{}", name.replace('.', "--"));
        ensure!(
            dns_label(&own).is_ok(),
            "{name:?} is too long for a name with so many dots"
        );
        Ok(Self {
            name: name.to_owned(),
            paths: base.named(&own, None)?,
        })
    }

    /// Returns a cluster that exists.
    pub fn find(base: &Paths, name: &str) -> Result<Self> {
        let cluster = Self::new(base, name)?;
        ensure!(
            cluster.exists()?,
            "unknown cluster {name:?}; see `kind get clusters`"
        );
        Ok(cluster)
    }

    /// Returns the clusters that exist, sorted.
    pub fn all(base: &Paths) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for own in named::names(&base.data) {
            if own.starts_with("kind-")
                && let Some(name) = base.named(&own, None)?.kind_name()?
            {
                all.push(Self::new(base, &name)?);
                // A copy of a cluster's directory has the file too.
                all.pop_if(|cluster| cluster.paths.name() != Some(&own));
            }
        }
        Ok(all)
    }

    pub fn exists(&self) -> Result<bool> {
        Ok(self.paths.kind_name()?.is_some_and(|name| name == self.name))
    }

    pub fn context(&self) -> String {
        format!("kind-{}", self.name)
    }

    /// Creates the data directory with the name in it. This never adopts another cluster, and only one of two
    /// concurrent calls succeeds.
    pub fn claim(&self) -> Result<()> {
        let data = &self.paths.data;
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(data);
        created.with_context(|| format!("create {data:?}"))?;
        // The data directory's own lock may be held for long, by a command that uses the cluster.
        let parent = data.parent().context("the cluster has no name")?;
        let lock = fs::File::open(parent).with_context(|| format!("open {parent:?}"))?;
        lock.lock().with_context(|| format!("lock {parent:?}"))?;
        ensure!(
            !self.exists()?,
            "node(s) already exist for a cluster with the name {:?}",
            self.name
        );
        self.paths.sweep();
        // A claim that was killed has left at most its temporary file.
        let is_of_claim =
            |entry: &fs::DirEntry| is_unfinished(&entry.file_name().to_string_lossy(), &[names::KIND]);
        ensure!(
            list(data)?.iter().all(is_of_claim),
            "{data:?} belongs to another cluster of skiff: choose another name, or see `skiff clusters`"
        );
        Ok(skiff_control::pki::write_private(
            &data.join(names::KIND),
            &self.name,
        )?)
    }

    /// Returns the names of the nodes; none if the cluster does not exist, or has never started.
    pub fn nodes(&self) -> Result<Vec<String>> {
        if !self.exists()? || !Layout::exists(&self.paths.data) {
            return Ok(Vec::new());
        }
        let layout = Layout::load(&self.paths)?;
        Ok(layout.members.keys().map(|id| layout.name(*id)).collect())
    }

    /// Returns a command of skiff for this cluster. Each runs in a process of its own, because several of
    /// them enter the cluster's namespaces. Its standard output is about skiff's commands, and is dropped.
    pub fn skiff(&self) -> Command {
        let mut command = Command::new(process::own_program());
        command
            .arg("--name")
            .args(self.paths.name())
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        // A `kind create` that is killed must not go on starting the cluster that the next command deletes.
        skiff_sys::process::end_with_thread(&mut command);
        command
    }
}

/// Runs a command of [`Cluster::skiff`], which prints the reason of a failure itself.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command.status().context("run skiff")?;
    ensure!(status.success(), "skiff failed ({status})");
    Ok(())
}
