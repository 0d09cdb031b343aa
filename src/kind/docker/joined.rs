//! The real engine's other networks, to which `docker network connect` has added a node.
//!
//! The engine does not know the nodes, so the network's containers get records in the network `kind` instead.
//! A container that has its record only for this reason is a *guest*. It is not shown as a member of `kind`,
//! and loses the record when the last node leaves its networks. A guest is marked before it gets the record
//! and unmarked after it has lost it, so that a killed command leaves nothing behind for good.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use super::{Link, engine::RealEngine, network, node::Node};
use crate::{
    cluster_lock::{ClusterLock, Mode},
    paths::{Paths, named},
    topology::network as stored,
};

/// The file lies among the named clusters, whose names have no dot.
const FILE: &str = "kind-joined.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "remove it, and connect the nodes to their other networks again",
};

/// A network is named by its [`key`] here.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct JoinedNetworks {
    /// The IDs of the nodes in each network.
    nodes: BTreeMap<String, BTreeSet<String>>,
    /// The networks of each guest, by its name.
    guests: BTreeMap<String, BTreeSet<String>>,
}

impl JoinedNetworks {
    /// `base` has the directories of the unnamed cluster.
    pub fn read(base: &Paths) -> Result<Self> {
        let found = FORMAT.read(&named::data_dir(&base.data, FILE))?;
        Ok(found.unwrap_or_default())
    }

    pub fn is_guest(&self, name: &str) -> bool {
        self.guests.contains_key(name)
    }

    /// Returns the names of this engine's networks that have a node.
    pub fn networks(&self, real: &RealEngine) -> Vec<&str> {
        let prefix = key(real, "");
        Vec::from_iter(self.nodes.keys().filter_map(|key| key.strip_prefix(&prefix)))
    }

    /// Forgets the nodes that do not exist, and then the networks that have none.
    fn prune(&mut self, exists: impl Fn(&str) -> bool) {
        self.nodes.retain(|_, ids| {
            ids.retain(|id| exists(id));
            !ids.is_empty()
        });
        for networks in self.guests.values_mut() {
            networks.retain(|network| self.nodes.contains_key(network));
        }
    }
}

/// Tells the networks of Docker from those of podman.
fn key(real: &RealEngine, network: &str) -> String {
    format!("{}/{network}", real.kind.program())
}

fn change(base: &Paths, edit: impl FnOnce(&mut JoinedNetworks) -> Result<()>) -> Result<JoinedNetworks> {
    let file = named::data_dir(&base.data, FILE);
    let _lock = ClusterLock::take(file.parent().unwrap_or(&base.data), Mode::Exclusive)?;
    let before = JoinedNetworks::read(base)?;
    let mut joined = before.clone();
    edit(&mut joined)?;
    if joined == before {
        return Ok(joined);
    }
    if joined == JoinedNetworks::default() {
        fs::remove_file(&file).with_context(|| format!("remove {file:?}"))?;
    } else {
        skiff_control::pki::write_private(&file, &FORMAT.encode(&joined))?;
    }
    Ok(joined)
}

/// Returns the name of a network of the engine, which may be given by its ID.
fn name_of(real: &RealEngine, network: &str) -> Result<String> {
    let object = real.inspect(Some("network"), network)?;
    // podman spells the field in lower case.
    let name = object["Name"].as_str().or(object["name"].as_str());
    Ok(name.unwrap_or(network).to_owned())
}

pub fn connect(link: &Link<'_>, network: &str, node: &Node) -> Result<i32> {
    let network = name_of(link.real, network)?;
    ensure!(
        !["host", "none"].contains(&&*network),
        "a node cannot be connected to the network {network}"
    );
    change(&link.base, |joined| {
        let ids = joined.nodes.entry(key(link.real, &network)).or_default();
        ids.insert(node.id.clone());
        Ok(())
    })?;
    adopt(link.real, &link.base).map(|()| 0)
}

pub fn disconnect(link: &Link<'_>, network: &str, node: &Node) -> Result<i32> {
    // The engine may have removed the network, because it saw no node in it.
    let network = name_of(link.real, network).unwrap_or_else(|_| network.to_owned());
    change(&link.base, |joined| {
        let ids = joined.nodes.get_mut(&key(link.real, &network));
        ensure!(
            ids.is_some_and(|ids| ids.remove(&node.id)),
            "container {} is not connected to network {network}",
            node.name
        );
        Ok(())
    })?;
    release(&link.base).map(|()| 0)
}

/// Brings the records up to date with the running containers of the joined networks.
pub fn adopt(real: &RealEngine, base: &Paths) -> Result<()> {
    for name in JoinedNetworks::read(base)?.networks(real) {
        let key = key(real, name);
        let mut present = BTreeSet::new();
        for id in network::running_in(real, name)? {
            let Some(mut container) = network::read_member(real, name, &real.inspect(None, &id)?)? else {
                continue;
            };
            let own = container.names[0].clone();
            container.names.push(format!("{own}.{name}"));
            // An ID tells the container from a removed one of the same name.
            let mut records = stored::containers(base)?.into_values();
            let known = records.find(|known| known.names.starts_with(&container.names[..2]));
            change(base, |joined| {
                if known.is_none() || joined.is_guest(&own) {
                    joined.guests.entry(own.clone()).or_default().insert(key.clone());
                }
                Ok(())
            })?;
            if let Some(known) = &known {
                // The container keeps the aliases of its other networks.
                container.names.retain(|name| !known.names.contains(name));
                container.names.splice(..0, known.names.clone());
            }
            if known.as_ref() != Some(&container) {
                stored::connect(base, container)?;
            }
            present.insert(own);
        }
        change(base, |joined| {
            for (guest, networks) in &mut joined.guests {
                if !present.contains(guest) {
                    networks.remove(&key);
                }
            }
            Ok(())
        })?;
    }
    release(base)
}

/// Removes the records of the guests that share no network with a node any more. It needs no engine.
pub fn release(base: &Paths) -> Result<()> {
    if JoinedNetworks::read(base)? == JoinedNetworks::default() {
        return Ok(());
    }
    let joined = change(base, |joined| {
        let nodes = Node::all(base)?;
        joined.prune(|id| nodes.iter().any(|node| node.id == id));
        Ok(())
    })?;
    for (guest, networks) in &joined.guests {
        if networks.is_empty() {
            stored::disconnect(base, guest)?;
            unmark(base, guest)?;
        }
    }
    Ok(())
}

/// Makes a container no guest any more. Its record, if it has one, then stays.
pub fn unmark(base: &Paths, name: &str) -> Result<()> {
    if JoinedNetworks::read(base)?.is_guest(name) {
        change(base, |joined| {
            joined.guests.remove(name);
            Ok(())
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[(&str, &[&str])]) -> BTreeMap<String, BTreeSet<String>> {
        let set = |items: &[&str]| items.iter().map(|&item| item.to_owned()).collect();
        BTreeMap::from_iter(rows.iter().map(|&(key, items)| (key.to_owned(), set(items))))
    }

    #[test]
    fn a_guest_keeps_a_network_while_any_node_is_in_it() {
        let mut joined = JoinedNetworks {
            nodes: table(&[("a", &["deleted", "node"]), ("b", &["deleted"])]),
            guests: table(&[("both", &["a", "b"]), ("one", &["b"])]),
        };
        joined.prune(|id| id == "node");
        assert_eq!(joined.nodes, table(&[("a", &["node"])]));
        assert_eq!(joined.guests, table(&[("both", &["a"]), ("one", &[])]));
    }
}
