//! Stops and removes the services that `skiff install` has installed for a data directory.

use anyhow::{Context as _, Result};

use super::{
    systemctl,
    units::{AGENT, PODS, SERVER},
};
use crate::{output::say, paths::Paths};

/// Stops the installed services. The agent goes first, so that stopping [`PODS`] is not taken for a host
/// shutdown.
pub fn stop(paths: &Paths) -> Result<()> {
    let installed = super::installed(paths);
    for unit in [AGENT, PODS, SERVER]
        .into_iter()
        .filter(|unit| installed.contains(unit))
    {
        systemctl(&["stop", unit])?;
    }
    Ok(())
}

/// Removes the units of stopped services.
pub fn remove(paths: &Paths) -> Result<()> {
    let installed = super::installed(paths);
    for unit in &installed {
        systemctl(&["disable", unit])?;
        let path = super::unit_dir()?.join(unit);
        std::fs::remove_file(&path).with_context(|| format!("remove {path:?}"))?;
        say!("removed {}", path.display());
    }
    if !installed.is_empty() {
        systemctl(&["daemon-reload"])?;
    }
    Ok(())
}

/// Returns the command that starts the installed services, if there are any.
pub fn start_command(paths: &Paths) -> Option<String> {
    let mut units = super::installed(paths);
    units.retain(|unit| *unit != PODS);
    (!units.is_empty()).then(|| format!("{} start {}", super::command_line("systemctl"), units.join(" ")))
}
