//! The network `kind`, which joins the nodes of a user's kind clusters and the containers connected to it.
//!
//! Its addresses are on the machine's loopback, because an ordinary user cannot add routes. Each cluster has
//! a /24 of it. The first /24 has the gateway, which is the machine, and the containers.
//!
//! The names of containers have the TTL 0, but many clients remember an address anyway. So an address that a
//! container has released goes only to a successor with its names, until no unused address is left.
//!
//! The nodes' interfaces keep the layout's range, so every guard against loopback addresses stays in force. A
//! *published* address is an alias with the same last byte, which an agent writes into its Node and
//! translates back when it reads Nodes.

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

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct NetworkFile {
    containers: Containers,
    /// The addresses that containers have released, the earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    released: Vec<ReleasedAddress>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ReleasedAddress {
    address: Ipv4Addr,
    /// The container's name and aliases, without its ID.
    names: Vec<String>,
}

impl NetworkFile {
    fn address_of(&self, name: &str) -> Option<Ipv4Addr> {
        let mut all = self.containers.iter();
        all.find(|(_, container)| container.names.first().is_some_and(|own| own == name))
            .map(|(address, _)| *address)
    }

    /// Adds a container in place of any with its name, and returns its address.
    fn connect(&mut self, container: Container) -> Result<Ipv4Addr> {
        let name = container.names.first().context("the container has no name")?;
        if let Some(address) = self.address_of(name) {
            if self.containers[&address].names.get(1) == container.names.get(1) {
                self.containers.insert(address, container);
                return Ok(address);
            }
            self.release(address);
        }
        let address = self
            .choose_address(&container.names)
            .context("the network kind has no free address: disconnect a container")?;
        self.released.retain(|released| released.address != address);
        self.containers.insert(address, container);
        Ok(address)
    }

    fn choose_address(&self, names: &[String]) -> Option<Ipv4Addr> {
        let is_succeeded =
            |released: &&ReleasedAddress| released.names.iter().all(|name| names.contains(name));
        if let Some(released) = self.released.iter().rfind(is_succeeded) {
            return Some(released.address);
        }
        let is_unused = |address: &Ipv4Addr| {
            !self.containers.contains_key(address)
                && self.released.iter().all(|released| released.address != *address)
        };
        let [first, last] = assigned(SUBNET.network());
        let unused = Ipv4AddrRange::new(first, last).find(is_unused);
        unused.or(self.released.first().map(|released| released.address))
    }

    fn release(&mut self, address: Ipv4Addr) {
        let Some(Container { mut names, .. }) = self.containers.remove(&address) else {
            return;
        };
        // The second name is the ID, which some engines also list among the aliases.
        if let Some(id) = names.get(1).cloned() {
            let aliases = names.split_off(1);
            names.extend(aliases.into_iter().filter(|alias| *alias != id));
        }
        self.released.push(ReleasedAddress { address, names });
    }

    /// Replaces or removes a record, if it still is as `known`.
    fn update(&mut self, known: &Container, current: Option<Container>) {
        let mut all = self.containers.iter();
        let Some((&address, _)) = all.find(|(_, container)| *container == known) else {
            return;
        };
        match current {
            Some(current) => {
                self.containers.insert(address, current);
            }
            None => self.release(address),
        }
    }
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
        Ok(stored) => {
            directory.containers = stored.containers;
            directory.released = stored.released.iter().map(|released| released.address).collect();
        }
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
    Ok(read(&base.data)?.containers)
}

fn read(base: &Path) -> Result<NetworkFile> {
    Ok(FORMAT.read(&named::data_dir(base, FILE))?.unwrap_or_default())
}

/// Connects a container in place of any with its name, and returns its address in the network. The running
/// clusters know it when this returns.
pub fn connect(base: &Paths, container: Container) -> Result<Ipv4Addr> {
    change(base, |stored| stored.connect(container))
}

/// Disconnects the container with this name, if it is connected.
pub fn disconnect(base: &Paths, name: &str) -> Result<()> {
    change(base, |stored| {
        if let Some(address) = stored.address_of(name) {
            stored.release(address);
        }
        Ok(())
    })
}

/// Replaces the record `known`, or with `None` disconnects its container. It does nothing if another command
/// has changed the record meanwhile, because the name may then be a new container's.
pub fn update(base: &Paths, known: &Container, current: Option<Container>) -> Result<()> {
    change(base, |stored| {
        stored.update(known, current);
        Ok(())
    })
}

/// Forgets the released addresses if no cluster is left whose pods could remember them.
pub fn tidy(base: &Paths) -> Result<()> {
    if !has_clusters(&base.data) && !read(&base.data)?.released.is_empty() {
        change(base, |_| Ok(()))?;
        named::remove_if_empty(&base.data);
    }
    Ok(())
}

fn has_clusters(base: &Path) -> bool {
    !named::names(base).is_empty()
}

fn change<T>(base: &Paths, edit: impl FnOnce(&mut NetworkFile) -> Result<T>) -> Result<T> {
    let file = named::data_dir(&base.data, FILE);
    let lock = ClusterLock::take(file.parent().unwrap_or(&base.data), Mode::Exclusive)?;
    let before = read(&base.data)?;
    let mut stored = before.clone();
    let outcome = edit(&mut stored)?;
    if !has_clusters(&base.data) {
        stored.released.clear();
    }
    if stored != NetworkFile::default() {
        skiff_control::pki::write_private(&file, &FORMAT.encode(&stored))?;
    } else if before != stored {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// `names` are the container's name, its ID and its aliases.
    fn container(names: &str) -> Container {
        Container {
            engine: "docker".into(),
            names: names.split(' ').map(String::from).collect(),
            address: None,
            ports: BTreeMap::new(),
        }
    }

    /// Returns the last byte of the container's address.
    fn connect(stored: &mut NetworkFile, names: &str) -> u8 {
        stored.connect(container(names)).unwrap().octets()[3]
    }

    #[test]
    fn a_released_address_goes_only_to_a_container_with_all_its_names() {
        let mut stored = NetworkFile::default();
        assert_eq!(connect(&mut stored, "a id1 db id1"), 2);
        stored.update(&container("a id1 db id1"), None);
        assert_eq!(connect(&mut stored, "b id2 db"), 3);
        assert_eq!(connect(&mut stored, "a id3"), 4);
        assert_eq!(connect(&mut stored, "a id3 cache"), 4);
        assert_eq!(connect(&mut stored, "a id4 db"), 2);
        assert_eq!(stored.containers.len(), 2);
    }

    #[test]
    fn a_full_network_gives_out_the_address_that_was_released_first() {
        let mut stored = NetworkFile::default();
        for last in ASSIGNED[0]..=ASSIGNED[1] {
            assert_eq!(connect(&mut stored, &format!("c{last} id")), last);
        }
        stored.connect(container("late id")).unwrap_err();
        for names in ["c50 id", "c7 id"] {
            stored.update(&container(names), None);
        }
        assert_eq!(connect(&mut stored, "late id"), 50);
        assert_eq!(connect(&mut stored, "later id"), 7);
    }

    #[test]
    fn a_slow_command_leaves_the_record_of_a_new_container_alone() {
        let mut stored = NetworkFile::default();
        connect(&mut stored, "a new");
        let before = stored.clone();
        stored.update(&container("a old"), Some(container("a old")));
        stored.update(&container("a old"), None);
        assert_eq!(stored, before);
    }

    #[test]
    fn a_file_without_released_addresses_is_read() {
        let text = r#"{"version": 1, "containers": {"127.243.0.2": {"names": ["a", "id"], "ports": {}}}}"#;
        let stored: NetworkFile = serde_json::from_str(text).unwrap();
        assert_eq!(stored.address_of("a"), Some([127, 243, 0, 2].into()));
    }
}
