//! Finds and reads the files of volumes for `skiff backup`.
//!
//! A running agent exports a volume, because only it can pause the pods. The command reads the disk only for
//! a node of this machine whose agent is stopped.

use std::{
    cell::{OnceCell, RefCell},
    collections::BTreeMap,
    io::{self, Write},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use skiff_control::members::identity::Identity;
use skiff_node_agent::volumes::{END_MARKER, Info, StoreError};
use skiff_support::remedy;

use super::{
    backup_volumes::{INCOMPLETE_EXPORT, label, locate, step},
    volume::download::{LocalAgent, Outcome, RemoteAgents},
};
use crate::{
    backup::{Builder, SavedVolume, coverage::Coverage, parts},
    choice::Choice,
    join::NodeCredentials,
    node::volumes::store,
    output::{error_chain, printable},
    paths::Paths,
    process, topology,
};

/// How often a volume is followed to another node. A user may move it while the backup runs.
const MAX_MOVES: usize = 3;
/// The duration from which a failed request counts as a timeout.
const SLOW_FAILURE: Duration = Duration::from_secs(5);

/// The nodes of a cluster, as the sources of its volumes' files.
pub struct Sources<'a> {
    choice: &'a Choice,
    remote: OnceCell<RemoteAgents>,
    /// A line for each claim whose files are inconsistent or incomplete.
    defects: RefCell<Vec<String>>,
}

impl<'a> Sources<'a> {
    pub fn new(choice: &'a Choice) -> Self {
        Self {
            choice,
            remote: OnceCell::new(),
            defects: RefCell::default(),
        }
    }

    fn remote(&self) -> Result<&RemoteAgents> {
        if let Some(remote) = self.remote.get() {
            return Ok(remote);
        }
        let connected = RemoteAgents::connect(self.choice)?;
        Ok(self.remote.get_or_init(|| connected))
    }

    /// Returns the directories of a node, if it is on this machine.
    fn local(&self, name: &str) -> Result<Option<Paths>> {
        let Some(cluster) = self.choice.server_paths() else {
            return Ok(None);
        };
        let node = locate(cluster, name)?;
        let is_here = match NodeCredentials::load_unless_corrupt(&node)? {
            Some(own) => own.node == name,
            // Between a restore and the first start, the files are here although no node is. Once a server
            // has run without a node, they may be out of date.
            None => {
                store(&node).may_have_volumes()
                    && Identity::load(&cluster.data)?.is_some_and(|own| own.recovered)
                    && process::running(&cluster.run, "server").next().is_none()
                    && topology::serving_server(cluster)?.is_none()
            }
        };
        Ok(is_here.then_some(node))
    }

    /// Returns the volumes whose files belong in a backup. Fails, naming the claims, if any is out of reach
    /// and has no backup of its own.
    pub fn select(&self, all: &[Coverage]) -> Result<Vec<SavedVolume>> {
        let mut selected = Vec::new();
        let mut unreachable = String::new();
        let mut silent = BTreeMap::new();
        for volume in all {
            let local = self.local(&volume.node)?;
            // A stopped agent takes no scheduled backups.
            let is_stopped = |node: &Paths| process::running(&node.run, "agent").next().is_none();
            if volume.is_current && !local.as_ref().is_some_and(is_stopped) {
                continue;
            }
            let name = &volume.name;
            let found = match local {
                _ if volume.is_created => {
                    self.follow(name, &volume.node, |node| self.describe(node, name, &mut silent))
                }
                // No pod has written to the volume, but an import may have.
                Some(node) => match store(&node).describe_files(name) {
                    Err(StoreError::Unavailable(_)) => Ok(None),
                    described => described.map_err(Into::into),
                },
                None => self.describe(&volume.node, name, &mut silent).or_else(|error| {
                    let line = printable(&format!("{}: {}", volume.claim, error_chain(&error)));
                    eprintln!("skiff: warning: left out a volume that no pod has used: {line}");
                    Ok(None)
                }),
            };
            match found {
                Ok(info) => selected.extend(info.map(|info| SavedVolume {
                    name: name.clone(),
                    node: volume.node.clone(),
                    info,
                })),
                Err(error) => {
                    let line = printable(&format!("{}: {}", volume.claim, error_chain(&error)));
                    if volume.backed_up.is_some() {
                        eprintln!(
                            "skiff: warning: no schedule keeps the backup of a volume current, and it is out of reach: {line}"
                        );
                    } else {
                        unreachable.push_str(&format!("\n  {line}"));
                    }
                }
            }
        }
        ensure!(
            unreachable.is_empty(),
            "nothing was saved, because these claims have no backup and their volumes are out of reach:{unreachable}\n\
             Bring their nodes and files back ({} shows how), or pass --objects-only to save no volume",
            remedy!("volume status -A")
        );
        Ok(selected)
    }

    /// Calls `ask` with the node of a volume, until one has its files. Returns `None` if a user has deleted
    /// the volume since the snapshot, which must not fail the backup.
    fn follow<T>(
        &self,
        volume: &str,
        node: &str,
        mut ask: impl FnMut(&str) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let mut node = node.to_owned();
        for _ in 0..=MAX_MOVES {
            if let Some(found) = ask(&node)? {
                return Ok(Some(found));
            }
            // If no server can tell, the files count as lost.
            match self.remote().and_then(|remote| remote.owner(volume)) {
                Ok(None) => return Ok(None),
                Ok(Some(owner)) if owner != node => node = owner,
                Ok(Some(_)) | Err(_) => break,
            }
        }
        bail!("its files are missing on the node {node}")
    }

    /// Returns the description of a volume, if the node has its files and can export them. `silent` has the
    /// errors of the nodes that have timed out, so that each is waited for only once.
    fn describe(
        &self,
        node: &str,
        volume: &str,
        silent: &mut BTreeMap<String, String>,
    ) -> Result<Option<Info>> {
        if let Some(paths) = self.local(node)? {
            let store = store(&paths);
            if store.is_in_use(volume) && LocalAgent::connect(&paths)?.is_none() {
                return Err(StoreError::Unpaused(volume.into()).into());
            }
            return Ok(store.describe_files(volume)?);
        }
        if let Some(error) = silent.get(node) {
            bail!("{error}");
        }
        let asked = Instant::now();
        let described = self.remote().and_then(|remote| remote.describe(node, volume));
        described.map_err(|error| {
            let text = format!(
                "cannot get its files from the node {node}: {}",
                error_chain(&error)
            );
            if asked.elapsed() >= SLOW_FAILURE {
                silent.insert(node.into(), text.clone());
            }
            anyhow!(text)
        })
    }

    /// Appends the files of a volume to a backup. Returns `false` if the volume has been deleted meanwhile,
    /// and so has an empty export.
    pub fn append(&self, archive: &mut Builder<'_>, volume: &SavedVolume) -> Result<bool> {
        let mut out = parts::Writer::new(archive, &volume.name);
        let claim = label(volume);
        let found = self.follow(&volume.name, &volume.node, |node| {
            match self.download(node, volume, &mut out)? {
                Outcome::Missing => return Ok(None),
                Outcome::Complete => {}
                // The volume's tenant can cause both defects, and must not keep the others from their backup.
                Outcome::Incomplete => {
                    let line = format!("\n  {claim} lacks the data that the warnings name");
                    self.defects.borrow_mut().push(line);
                }
                Outcome::Inconsistent(reason) => {
                    let line = format!("\n  {claim} may be inconsistent: {reason}");
                    self.defects.borrow_mut().push(line);
                    out.write_all(&END_MARKER)?;
                }
            }
            Ok(Some(()))
        });
        let found = found.with_context(|| format!("export the files of {claim}"))?;
        out.finish()?;
        Ok(found.is_some())
    }

    /// Fails, naming the claims, unless each appended volume is complete and of one instant.
    pub fn check_exact(&self) -> Result<()> {
        let claims = self.defects.borrow().concat();
        ensure!(
            claims.is_empty(),
            "the backup was saved, but it has no exact copy of these claims:{claims}"
        );
        Ok(())
    }

    fn download(&self, node: &str, volume: &SavedVolume, out: &mut impl Write) -> Result<Outcome> {
        let Some(paths) = self.local(node)? else {
            return self.remote()?.download(node, &volume.name, out);
        };
        if let Some(agent) = LocalAgent::connect(&paths)? {
            return agent.download(&volume.name, out);
        }
        let mut command = step(&paths, "export", volume)?;
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let mut child = child.context("run skiff")?;
        let mut export = child.stdout.take().context("the export has no output")?;
        let copied = io::copy(&mut export, out);
        drop(export);
        let status = child.wait().context("wait for the export")?;
        copied?;
        match status.code() {
            Some(0) => Ok(Outcome::Complete),
            Some(INCOMPLETE_EXPORT) => Ok(Outcome::Incomplete),
            _ => bail!("the export failed ({status})"),
        }
    }
}
