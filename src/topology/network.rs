//! The network `kind`, which joins the nodes of a user's kind clusters and the containers connected to it.
//!
//! Its addresses are on the machine's loopback, because an ordinary user cannot add routes. Each cluster has
//! a /24 of it. The first /24 has the gateway, which is the machine, and the containers.

use std::{collections::BTreeMap, fs, net::Ipv4Addr, os::unix::net::UnixStream, path::Path};

use anyhow::{Context as _, Result};
use ipnet::{Ipv4AddrRange, Ipv4Net};
use serde::{Deserialize, Serialize};
use skiff_control::{Pool, PoolNetwork};
use skiff_node_agent::lan::{self, Directory, OwnNode};
pub use skiff_node_agent::lan::{Container, MACHINE as GATEWAY, SUBNET};
use skiff_support::versioned::Format;

use super::{Layout, NodeId};
use crate::{
    cluster_lock::{ClusterLock, Mode},
    paths::{Paths, named, names},
    process,
};

/// The last bytes of the containers' addresses in the first /24, and of the load balancers' in a cluster's.
/// They stay below the nodes, and below the addresses that scripts usually give to MetalLB.
const ASSIGNED: [u8; 2] = [2, 99];

/// The file of the containers. It lies among the named clusters, whose names have no dot.
const FILE: &str = "kind-network.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "remove it, and connect the containers to the network kind again",
};

/// Containers by their addresses in the network.
pub type Containers = BTreeMap<Ipv4Addr, Container>;

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    containers: Containers,
}

/// Returns the part of the network that belongs to the named cluster with this number. It is never the first
/// or the last /24, where scripts put their pools.
pub fn subnet_of(number: u8) -> Ipv4Net {
    let first = SUBNET.network() | Ipv4Addr::new(0, 0, number.saturating_add(1), 0);
    Ipv4Net::new_assert(first, 24)
}

/// Returns the first and the last address that skiff gives out in the /24 that starts at `start`.
fn assigned(start: Ipv4Addr) -> [Ipv4Addr; 2] {
    ASSIGNED.map(|last| start | Ipv4Addr::new(0, 0, 0, last))
}

/// Returns the addresses for load balancers, if these are the directories of a node in the network.
pub fn pool_of(node: &Paths) -> Result<Option<Pool>> {
    let Some((_, cluster)) = super::node::locate(&node.data) else {
        return Ok(None);
    };
    Ok(Layout::read(cluster)?.aliases().map(|aliases| {
        let own = aliases.published.network();
        let at = |start: Ipv4Addr, third, last| start | Ipv4Addr::new(0, 0, third, last);
        let all = SUBNET.network();
        let network = PoolNetwork {
            // These lie above the containers, above the cluster's nodes, and above all clusters.
            spare: [
                (at(all, 0, 100), at(all, 0, 255)),
                (at(own, 0, 200), at(own, 0, 255)),
                (at(all, 129, 0), at(all, 255, 254)),
            ],
            nodes: aliases.real,
        };
        let [first, last] = assigned(own);
        Pool::within(network, first..=last)
    }))
}

/// Returns the URL of a cluster's API within the network.
pub fn internal_url(cluster: &Paths) -> Result<String> {
    let name = Layout::load(cluster)?.name(NodeId::FIRST);
    Ok(format!("https://{name}:{}", lan::PUBLISHED_API_PORT))
}

/// Returns the members of the network for a cluster's switch. A damaged file of another cluster is only
/// reported, so that it cannot keep this one from starting.
pub fn directory(cluster: &Paths) -> Result<Directory> {
    let mut directory = Directory::default();
    let layout = Layout::load(cluster)?;
    for (id, member) in &layout.members {
        let node = OwnNode {
            name: layout.name(*id),
            is_server: member.is_server,
        };
        directory.own.insert(id.0, node);
    }
    let Some(base) = named::base(&cluster.data) else {
        return Ok(directory);
    };
    let mut report = |error| {
        directory
            .faults
            .push(format!("the network kind lacks names: {error:#}"))
    };
    match read(base) {
        Ok(containers) => directory.containers = containers,
        Err(error) => report(error),
    }
    for name in named::names(base) {
        let data = named::data_dir(base, &name);
        if data == cluster.data || !Layout::exists(&data) {
            continue;
        }
        match Layout::read(&data) {
            Ok(other) if other.subnet.is_some() => {
                let nodes = other
                    .members
                    .keys()
                    .map(|id| (other.name(*id), other.published_address(*id)));
                directory.others.extend(nodes);
            }
            Ok(_) => {}
            Err(error) => report(error),
        }
    }
    Ok(directory)
}

/// Makes the other running clusters read the names of this one. It does not wait for them.
pub fn announce(cluster: &Paths) -> Result<()> {
    let Some(base) = named::base(&cluster.data) else {
        return Ok(());
    };
    for other in running(base)?.iter().filter(|other| other.data != cluster.data) {
        // A switch that does not listen yet is about to read the names.
        let _ = UnixStream::connect(other.run.join(names::SWITCH_SOCKET));
    }
    Ok(())
}

/// Returns the connected containers. `base` has the directories of the unnamed cluster.
pub fn containers(base: &Paths) -> Result<Containers> {
    read(&base.data)
}

fn read(base: &Path) -> Result<Containers> {
    let stored: Option<Stored> = FORMAT.read(&named::data_dir(base, FILE))?;
    Ok(stored.unwrap_or_default().containers)
}

/// Connects a container, and returns its address in the network. It replaces one of the same name, and keeps
/// that one's address. The running clusters know it when this returns.
pub fn connect(base: &Paths, container: Container) -> Result<Ipv4Addr> {
    change(base, |containers| {
        let name = container.names.first().context("the container has no name")?;
        let [first, last] = assigned(SUBNET.network());
        let mut free = Ipv4AddrRange::new(first, last);
        let address = address_of(containers, name)
            .or_else(|| free.find(|address| !containers.contains_key(address)))
            .context("the network kind has no free address: disconnect a container")?;
        containers.insert(address, container);
        Ok(address)
    })
}

/// Disconnects the container with this name, and returns whether it was connected.
pub fn disconnect(base: &Paths, name: &str) -> Result<bool> {
    change(base, |containers| {
        let address = address_of(containers, name);
        Ok(address.and_then(|address| containers.remove(&address)).is_some())
    })
}

fn address_of(containers: &Containers, name: &str) -> Option<Ipv4Addr> {
    let mut all = containers.iter();
    all.find(|(_, container)| container.names.first().is_some_and(|own| own == name))
        .map(|(address, _)| *address)
}

fn change<T>(base: &Paths, edit: impl FnOnce(&mut Containers) -> Result<T>) -> Result<T> {
    let file = named::data_dir(&base.data, FILE);
    let lock = ClusterLock::take(file.parent().unwrap_or(&base.data), Mode::Exclusive)?;
    let before = read(&base.data)?;
    let mut containers = before.clone();
    let outcome = edit(&mut containers)?;
    if !containers.is_empty() {
        skiff_control::pki::write_private(&file, &FORMAT.encode(&Stored { containers }))?;
    } else if !before.is_empty() {
        fs::remove_file(&file).with_context(|| format!("remove {file:?}"))?;
    }
    drop(lock);
    for cluster in running(&base.data)? {
        // A switch that starts meanwhile reads the file itself.
        if let Err(error) = lan::sync(&cluster.run.join(names::SWITCH_SOCKET)) {
            let cause = skiff_support::chain(&error);
            eprintln!(
                "skiff: warning: {:?} has missed the change: {cause}",
                cluster.data
            );
        }
    }
    Ok(outcome)
}

/// Returns the named clusters whose switches run.
fn running(base: &Path) -> Result<Vec<Paths>> {
    let mut clusters = Vec::new();
    for name in named::names(base) {
        let data = named::data_dir(base, &name);
        if Layout::exists(&data) {
            clusters.push(Paths::resolve(Some(data), None)?);
        }
    }
    clusters.retain(|cluster| process::is_running(&cluster.run, process::SWITCH));
    Ok(clusters)
}
