//! The persistent volumes in a node's directories.

use anyhow::Result;
use skiff_node_agent::volumes::{Store, Volume};

use crate::{
    paths::Paths,
    settings::{FixedSettings, NodeArgs},
};

/// Returns the volume store of this machine's node.
pub fn store(paths: &Paths) -> Store {
    Store::new(&super::agent_config(paths, &NodeArgs::default(), &FixedSettings::default()).dirs())
}

/// Lists the volumes, and warns about directories whose disk is not mounted.
pub fn visible(store: &Store) -> Result<Vec<Volume>> {
    for error in store.unavailable()? {
        eprintln!("skiff: warning: {error}");
    }
    Ok(store.list()?)
}

/// Returns a volume's claim, capacity and path, for a list that the user decides on.
pub fn describe(volume: &Volume) -> String {
    // A volume whose description cannot be read is still listed, by its path.
    let info = volume.info().unwrap_or_default();
    format!("{}  {}  {}", info.claim, info.capacity, volume.path().display())
}
