//! The state of a running cluster, which commands write and the switch reads.

use std::{net::SocketAddr, path::Path};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use skiff_node_agent::lan::{self, Topology};
use skiff_support::{AtomicFile, versioned::Format};

use super::{Layout, Node};
use crate::{
    paths::{Paths, names},
    process,
    settings::Settings,
};

const FORMAT: Format = Format {
    version: 1,
    remedy: "stop the cluster and start it again",
};

#[derive(Default, Serialize, Deserialize)]
pub struct State {
    /// The settings of the running cluster, as [`Settings::arguments`] writes them.
    options: Vec<String>,
    pub topology: Topology,
}

impl State {
    /// Returns the state of a cluster that is about to start with these settings.
    pub fn new(settings: &Settings) -> Self {
        Self {
            options: settings.arguments(),
            topology: Topology::default(),
        }
    }

    /// Returns the settings with which the cluster was started.
    pub fn settings(&self) -> Result<Settings> {
        Settings::from_running(&self.options)
    }

    /// Reads the state. Returns `None` unless the cluster runs, because the file may have outlived a reboot.
    pub fn load(cluster: &Paths) -> Result<Option<Self>> {
        if is_running(cluster) {
            Self::read(&cluster.run)
        } else {
            Ok(None)
        }
    }

    pub fn read(run: &Path) -> Result<Option<Self>> {
        Ok(FORMAT.read(&run.join(names::TOPOLOGY))?)
    }

    pub fn end_partitions(&mut self) {
        for host in self.topology.hosts.values_mut() {
            host.partition = 0;
        }
    }

    pub fn save(&self, cluster: &Paths) -> Result<()> {
        let path = cluster.run.join(names::TOPOLOGY);
        let written = AtomicFile::new(&path)
            .private()
            .unsynced()
            .write(FORMAT.encode(self));
        written.with_context(|| format!("write {path:?}"))
    }

    /// Saves the state, and waits until the switch has applied it.
    pub fn apply(&self, cluster: &Paths) -> Result<()> {
        self.save(cluster)?;
        for warning in lan::sync(&cluster.run.join(names::SWITCH_SOCKET))?.warnings {
            eprintln!("skiff: warning: {warning}");
        }
        Ok(())
    }
}

/// Whether this is a cluster of several nodes of which any process runs.
pub fn is_running(cluster: &Paths) -> bool {
    let runs = |role: &&str| process::is_running(&cluster.run, role);
    Layout::exists(&cluster.data)
        && (process::SWITCH_ROLES.iter().any(runs) || Node::all(cluster).iter().any(Node::is_running))
}

/// Whether any process of a cluster runs on this machine, however many nodes it has.
pub fn has_processes(cluster: &Paths) -> bool {
    process::ROLES
        .iter()
        .any(|role| process::is_running(&cluster.run, role))
        || is_running(cluster)
}

/// Returns the machine's port of the API, if these are the directories of one of several nodes.
pub fn machine_port(node: &Paths) -> Option<u16> {
    machine_address(node).map(|address| address.port())
}

/// Returns the address at which the switch serves the API on the machine, if these are the directories of one
/// of several nodes.
pub fn machine_address(node: &Paths) -> Option<SocketAddr> {
    // Without a readable state, callers use the server's own address. Commands that change nodes report the
    // error.
    let state = State::read(super::attachment(node)?.socket.parent()?).ok()??;
    let server = state.settings().ok()?.server;
    Some(SocketAddr::new(server.listen, server.port))
}
