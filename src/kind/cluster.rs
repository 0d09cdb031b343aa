//! Tells kind's clusters from the user's others. kind's cluster `NAME` is the named cluster `kind-NAME`, if
//! its data directory has a file with `NAME`.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::Write as _,
    os::fd::AsFd as _,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::OFlags;
use skiff_control::{KubernetesVersion, pki::write_private};
use skiff_node_agent::HostPaths;
use skiff_sys::path::{Kind, make_in_root, open_in_root};

use crate::{
    cluster_lock::{ClusterLock, Mode},
    paths::{Paths, is_unfinished, list, named, names, read_if_present},
    process,
    settings::values::dns_label,
    topology::{self, Layout, Node},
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

    /// Takes the cluster's lock, which the commands that create and delete it need.
    pub fn lock(self) -> Result<LockedCluster> {
        let lock = ClusterLock::take(&self.paths.data, Mode::Exclusive)?;
        self.paths.sweep();
        Ok(LockedCluster { cluster: self, lock })
    }

    /// Returns the names of the nodes; none if the cluster does not exist, or has never started.
    pub fn nodes(&self) -> Result<Vec<String>> {
        if !self.exists()? || !Layout::exists(&self.paths.data) {
            return Ok(Vec::new());
        }
        let layout = Layout::load(&self.paths)?;
        Ok(layout.members.keys().map(|id| layout.name(*id)).collect())
    }

    /// Gives each node the file from which kind's Go library reads the version of Kubernetes.
    pub fn write_version(&self, version: KubernetesVersion) -> Result<()> {
        let path = Path::new(skiff_node_agent::machine::KIND_VERSION);
        for node in Node::all(&self.paths) {
            let write = || {
                let root = File::open(HostPaths::new(&node.paths.data.join("agent")).root())?;
                make_in_root(root.as_fd(), path, Kind::File)?;
                let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::NONBLOCK;
                let file = open_in_root(root.as_fd(), path, flags, rustix::fs::Mode::empty())?;
                write!(File::from(file), "v{version}.0")
            };
            write().with_context(|| format!("write {path:?} in {}", node.id))?;
        }
        Ok(())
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

/// A cluster that no other command changes.
pub struct LockedCluster {
    pub cluster: Cluster,
    lock: ClusterLock,
}

/// The cluster that a `kind create` is about to start.
#[derive(Debug, PartialEq, Eq)]
pub enum Claim {
    New,
    /// An interrupted `kind create` has begun the cluster. It may have been used since.
    Resumed,
}

impl LockedCluster {
    /// Gives the cluster its name, and marks it as unfinished until [`Self::finish`]. `arguments` are those
    /// of its first start. This never adopts another cluster, nor an unfinished one with other arguments.
    pub fn claim(&self, arguments: &[String]) -> Result<Claim> {
        let Cluster { name, paths } = &self.cluster;
        let mark = paths.data.join(names::KIND_CREATING);
        let arguments = arguments.join("\n");
        if self.is_vacant()? {
            write_private(&paths.data.join(names::KIND), name)?;
            write_private(&mark, &arguments)?;
            return Ok(Claim::New);
        }
        ensure!(
            self.cluster.exists()?,
            "{:?} belongs to another cluster of skiff: choose another name, or see `skiff clusters`",
            paths.data
        );
        let begun = read_if_present(&mark)?;
        ensure!(
            begun == Some(arguments),
            "node(s) already exist for a cluster with the name {name:?}"
        );
        Ok(Claim::Resumed)
    }

    /// Marks the cluster as created, so that the next claim fails.
    pub fn finish(&self) -> Result<()> {
        let mark = self.cluster.paths.data.join(names::KIND_CREATING);
        fs::remove_file(&mark).with_context(|| format!("remove {mark:?}"))
    }

    /// Whether the data directory holds no more than an interrupted claim of this name leaves.
    pub fn is_vacant(&self) -> Result<bool> {
        let paths = &self.cluster.paths;
        let has_name = self.cluster.exists()?;
        let is_leftover = |entry: &fs::DirEntry| match &*entry.file_name().to_string_lossy() {
            names::KIND | names::KIND_CREATING => has_name,
            // The purge of release 0.5.0 overlooked a node that had never started.
            topology::DIR => Node::others(paths).is_empty(),
            other => is_unfinished(other, &[names::KIND, names::KIND_CREATING]),
        };
        Ok(list(&paths.data)?.iter().all(is_leftover))
    }

    /// Runs a command of skiff for this cluster, under this lock.
    pub fn run(&self, arguments: &[impl AsRef<OsStr>]) -> Result<()> {
        run(self.cluster.skiff().args(arguments).stdin(self.lock.lend()?))
    }
}

/// Runs a command of [`Cluster::skiff`], which prints the reason of a failure itself.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command.status().context("run skiff")?;
    ensure!(status.success(), "skiff failed ({status})");
    Ok(())
}
