//! Graceful restarts and upgrades of a cluster's agents.

use std::fs;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::{Cluster, Role, eventually};

impl Cluster {
    /// Sends SIGTERM to the agents, and waits until their successors have taken over.
    pub fn restart_agents(&self) -> Result<()> {
        self.replace_agents(|| {
            self.processes_with(Role::Agent)
                .iter()
                .for_each(|agent| agent.signal(Signal::TERM));
            Ok(())
        })
    }

    /// Replaces the binary of [`Self::install_current`], runs `skiff up` or else restarts the agent of a
    /// joined node, and waits until the new agents have taken over.
    pub fn upgrade(&self) -> Result<()> {
        self.install_current()?;
        if self.processes_with(Role::Server).is_empty() {
            self.restart_agents()
        } else {
            self.replace_agents(|| self.up("").succeeds().map(drop))
        }
    }

    fn replace_agents(&self, replace: impl FnOnce() -> Result<()>) -> Result<()> {
        let before = self.takeovers();
        replace()?;
        eventually("the new agents to take over", || {
            let now = self.takeovers();
            ensure!(
                now.iter().zip(&before).all(|(now, before)| now > before),
                "{}",
                self.last_words()
            );
            Ok(())
        })
    }

    /// Counts the takeovers by a new agent in the log of each node.
    fn takeovers(&self) -> Vec<usize> {
        let others = fs::read_dir(self.data_dir().join("nodes"))
            .into_iter()
            .flatten()
            .flatten();
        let nodes = others.map(|node| node.path()).chain([self.data_dir()]);
        let logs = nodes.map(|node| fs::read_to_string(node.join("logs/agent.log")).unwrap_or_default());
        logs.map(|log| log.matches("took over from the previous process").count())
            .collect()
    }
}
