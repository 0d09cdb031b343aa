//! The network `kind`, and the real containers on it.
//!
//! The nodes are on skiff's network of that name, where a container is a record of its names and ports. The
//! real engine gets a network of the same name, on which the containers reach each other.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use skiff_formats::json::{entries, list, text};

use super::{
    Link,
    engine::RealEngine,
    joined::{self, JoinedNetworks},
    node::{CLUSTER_LABEL, SHORT_ID_LENGTH},
};
use crate::{
    args::Engine,
    host,
    paths::Paths,
    topology::network::{self as stored, Container, GATEWAY, SUBNET},
};

pub const NAME: &str = "kind";
/// The IPv6 range that kind gives its network. A real kind needs it there later.
const REAL_IPV6_SUBNET: &str = "fc00:f853:ccd:e793::/64";

/// The full IDs of containers, by their names.
type Ids = BTreeMap<String, String>;

pub fn id() -> String {
    hex::encode(Sha256::digest("skiff's network kind"))
}

pub fn is_named(name: &str) -> bool {
    name == NAME || name.len() >= SHORT_ID_LENGTH && id().starts_with(name)
}

/// Returns the ID of the engine's network `kind`, which `docker network ls` shows.
pub fn real_id(real: &RealEngine) -> Option<String> {
    let object = real.inspect(Some("network"), NAME).ok()?;
    // podman spells the field in lower case.
    object["Id"].as_str().or(object["id"].as_str()).map(str::to_owned)
}

/// Returns a container's entry for this network in `NetworkSettings.Networks`.
pub fn endpoint(address: Ipv4Addr, names: &[String]) -> Value {
    json!({
        "NetworkID": id(),
        "Gateway": GATEWAY,
        "IPAddress": address,
        "IPPrefixLen": SUBNET.prefix_len(),
        "IPv6Gateway": "",
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "Aliases": names,
        "DNSNames": names,
    })
}

/// Returns the network's description; `None` if it is the real program's to give. Without a cluster of skiff
/// that is so if the real network is absent, or has the nodes of a real kind.
pub fn describe(link: &Link<'_>) -> Result<Option<Value>> {
    let real = link.real;
    if link.nodes.is_empty() && real.is_installed() {
        let real_nodes = real.ask(&["ps", "-aq", "--filter", &format!("label={CLUSTER_LABEL}")]);
        if !has_real(real) || real_nodes.is_ok_and(|ids| !ids.trim().is_empty()) {
            return Ok(None);
        }
    }
    // An engine that does not run has no containers to add.
    let mut ids = refresh_all(real, &link.base).unwrap_or_default();
    ids.extend(record_new_members(real, &link.base).unwrap_or_default());
    let _ = joined::adopt(real, &link.base);
    let member = |name: &str, address: Ipv4Addr| {
        let address = format!("{address}/{}", SUBNET.prefix_len());
        json!({"Name": name, "IPv4Address": address, "IPv6Address": ""})
    };
    let mut members = BTreeMap::new();
    for node in link.nodes.iter().filter(|node| node.is_running) {
        members.insert(node.id.clone(), member(&node.name, node.address));
    }
    for (address, known) in stored::containers(&link.base)? {
        if let Some(name) = known.names.first()
            && find(&link.base, name)?.is_some()
            && let Some(id) = ids.remove(name)
        {
            members.insert(id, member(name, address));
        }
    }
    let mut network = json!({
        "Name": NAME,
        "Id": real_id(real).unwrap_or_else(id),
        "Scope": "local",
        "Driver": "bridge",
        "EnableIPv4": true,
        "EnableIPv6": false,
        "IPAM": {"Driver": "default", "Options": {}, "Config": [{"Subnet": SUBNET, "Gateway": GATEWAY}]},
        "Internal": false,
        "Containers": members,
        "Options": {},
        "Labels": {},
    });
    if matches!(real.kind, Engine::Podman) {
        network["name"] = NAME.into();
        network["subnets"] = json!([{"subnet": SUBNET, "gateway": GATEWAY}]);
    }
    Ok(Some(network))
}

/// Returns the real program's description of a connected container, with its address in skiff's network.
/// `None` if the engine's network is on this machine, because its own address then serves everyone.
pub fn describe_container(link: &Link<'_>, name: &str) -> Result<Option<Value>> {
    let Some((address, known)) = find(&link.base, name)? else {
        return Ok(None);
    };
    let Some(mut object) = refresh(link.real, &link.base, &known)? else {
        return Ok(None);
    };
    let gateway = text(&object["NetworkSettings"]["Networks"][NAME], "Gateway").parse();
    if gateway.is_ok_and(|gateway| host::require_bindable(gateway).is_ok()) {
        return Ok(None);
    }
    let names = read_container(link.real, &object, &[])?.names;
    if let Some(settings) = object["NetworkSettings"].as_object_mut() {
        let networks = settings.entry("Networks").or_insert(Value::Null);
        networks[NAME] = endpoint(address, &names);
    }
    Ok(Some(object))
}

/// Brings a container's record up to date, and returns its description. `None` if the engine does not have it
/// under that name any more.
fn refresh(real: &RealEngine, base: &Paths, known: &Container) -> Result<Option<Value>> {
    let [name, _, aliases @ ..] = &known.names[..] else {
        return Ok(None);
    };
    if known.engine != real.identity() {
        return Ok(None);
    }
    // The record stays, because the engine may only be stopped.
    let Ok(object) = real.inspect(None, name) else {
        return Ok(None);
    };
    let current = read_container(real, &object, aliases)?;
    if current.names != known.names {
        // This is a new container with the name of a removed one.
        stored::update(base, known, None)?;
        return Ok(None);
    }
    if current != *known {
        stored::update(base, known, Some(current))?;
    }
    Ok(Some(object))
}

/// Brings all records of an engine up to date, and forgets the containers that it has removed or renamed.
/// Returns the others.
pub fn refresh_all(real: &RealEngine, base: &Paths) -> Result<Ids> {
    // The records are read first, so that one which another command adds meanwhile is not taken for removed.
    let mut records = stored::containers(base)?;
    records.retain(|_, known| known.engine == real.identity());
    let mut ids = Ids::new();
    if records.is_empty() {
        return Ok(ids);
    }
    let existing = real.ask(&["ps", "-a", "--format", "{{.Names}}"])?;
    for known in records.values() {
        let Some(name) = known.names.first() else {
            continue;
        };
        if !existing.split([',', '\n']).any(|listed| listed == name) {
            stored::update(base, known, None)?;
        } else if let Some(object) = refresh(real, base, known)? {
            ids.insert(name.clone(), text(&object, "Id").to_owned());
        }
    }
    Ok(ids)
}

/// Finds a connected container by its name or its ID. A [guest](joined) is not connected.
fn find(base: &Paths, name: &str) -> Result<Option<(Ipv4Addr, Container)>> {
    let name = name.trim_start_matches('/');
    let joined = JoinedNetworks::read(base)?;
    Ok(stored::containers(base)?
        .into_iter()
        .find(|(_, known)| match &known.names[..] {
            [own, id, ..] => (own == name || name.starts_with(id)) && !joined.is_guest(own),
            _ => false,
        }))
}

/// Returns the record for the output of `docker inspect`. Its names are the container's, its short ID and
/// then the aliases.
fn read_container(real: &RealEngine, object: &Value, aliases: &[String]) -> Result<Container> {
    let name = text(object, "Name").trim_start_matches('/');
    ensure!(
        !name.is_empty() && object["NetworkSettings"].is_object(),
        "this is not a container"
    );
    let id = text(object, "Id");
    let mut names = vec![
        name.to_owned(),
        id.get(..SHORT_ID_LENGTH).unwrap_or(name).to_owned(),
    ];
    names.extend_from_slice(aliases);
    let networks = &object["NetworkSettings"]["Networks"];
    let others = entries(networks, "").map(|(_, endpoint)| endpoint);
    let mut endpoints = [&networks[NAME]].into_iter().chain(others);
    let ports = entries(object, "NetworkSettings.Ports").filter_map(|(port, bindings)| {
        let addresses = bindings.as_array()?.iter().filter_map(published_address);
        Some((port.strip_suffix("/tcp")?.parse().ok()?, addresses.min()?))
    });
    Ok(Container {
        engine: real.identity().to_owned(),
        names,
        address: endpoints.find_map(|endpoint| text(endpoint, "IPAddress").parse().ok()),
        ports: ports.collect(),
    })
}

fn published_address(binding: &Value) -> Option<SocketAddr> {
    let address = match text(binding, "HostIp").parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => address,
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    Some(SocketAddr::new(address, text(binding, "HostPort").parse().ok()?))
}

pub fn has_real(real: &RealEngine) -> bool {
    real.ask(&["network", "inspect", NAME]).is_ok()
}

/// Gives the engine a network `kind`, unless it has one.
pub fn ensure_real(real: &RealEngine) -> Result<()> {
    let with_ipv6 = ["network", "create", "--ipv6", "--subnet", REAL_IPV6_SUBNET, NAME];
    if !has_real(real) && real.ask(&with_ipv6).is_err() {
        real.ask(&["network", "create", NAME])?;
    }
    Ok(())
}

/// Records a container as a member of the network `kind`.
fn record_member(base: &Paths, container: Container) -> Result<()> {
    joined::unmark(base, &container.names[0])?;
    stored::connect(base, container).map(drop)
}

/// Returns the IDs of the running containers in a network of the engine.
pub fn running_in(real: &RealEngine, network: &str) -> Result<Vec<String>> {
    let ids = real.ask(&["ps", "-q", "--filter", &format!("network={network}")])?;
    Ok(ids.split_whitespace().map(str::to_owned).collect())
}

/// Returns the record for the output of `docker inspect`, with the aliases in a network of the engine. `None`
/// for the node of a real kind, which must not take the name of one of skiff's.
pub fn read_member(real: &RealEngine, network: &str, object: &Value) -> Result<Option<Container>> {
    if !object["Config"]["Labels"][CLUSTER_LABEL].is_null() {
        return Ok(None);
    }
    let aliases = list(&object["NetworkSettings"]["Networks"][network], "Aliases");
    let aliases = Vec::from_iter(aliases.iter().map(|alias| text(alias, "").to_owned()));
    read_container(real, object, &aliases).map(Some)
}

/// Brings the records up to date, and adds the containers that have joined the engine's network `kind`, or
/// another one with a node.
pub fn adopt(real: &RealEngine, base: &Paths) -> Result<()> {
    refresh_all(real, base)?;
    record_new_members(real, base)?;
    joined::adopt(real, base)
}

/// Records the containers that have joined the engine's network `kind`, and returns them.
fn record_new_members(real: &RealEngine, base: &Paths) -> Result<Ids> {
    let mut ids = Ids::new();
    for id in running_in(real, NAME)? {
        if find(base, &id)?.is_some() {
            continue;
        }
        let object = real.inspect(None, &id)?;
        if let Some(container) = read_member(real, NAME, &object)? {
            ids.insert(container.names[0].clone(), text(&object, "Id").to_owned());
            record_member(base, container)?;
        }
    }
    Ok(ids)
}

/// Adopts containers before a command that configures a node's registries. ctlptl connects its registry
/// through the engine's API, and this command is the only sign of that. Other commands wait for no engine.
pub fn adopt_for_registries(link: &Link<'_>, command: &[OsString]) {
    if command
        .iter()
        .any(|word| word.to_string_lossy().contains("/etc/containerd"))
    {
        // The command needs no engine, and the installed one may not be running.
        let _ = adopt(link.real, &link.base);
    }
}

pub fn connect(link: &Link<'_>, name: &str, aliases: &[String]) -> Result<i32> {
    ensure!(
        link.node(name).is_none(),
        "endpoint with name {name} already exists in network {NAME}"
    );
    // The nodes reach the published ports anyway, and rootless podman cannot connect most containers.
    let _ = ensure_real(link.real).and_then(|()| link.real.ask(link.words));
    let object = link.real.inspect(None, name)?;
    let container =
        read_container(link.real, &object, aliases).with_context(|| format!("connect {name:?}"))?;
    refresh_all(link.real, &link.base)?;
    record_member(&link.base, container)?;
    // The new record lacks the aliases of the container's other networks.
    joined::adopt(link.real, &link.base).map(|()| 0)
}

pub fn disconnect(link: &Link<'_>, name: &str) -> Result<i32> {
    if link.node(name).is_some() {
        bail!("skiff's nodes cannot leave their network: use `skiff node partition` to cut one off");
    }
    let Some((_, known)) = find(&link.base, name)? else {
        return link.pass_on();
    };
    // The container may be gone, or have never been on the engine's network.
    let _ = link.real.ask(link.words);
    stored::disconnect(&link.base, &known.names[0])?;
    // The container may share another network with a node. An engine that does not run has none to add.
    let _ = joined::adopt(link.real, &link.base);
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_reached_at_its_published_tcp_ports() {
        let object = json!({
            "Id": "0123456789abcdef",
            "Name": "/registry",
            "NetworkSettings": {
                "Networks": {"bridge": {"IPAddress": "172.17.0.2"}, "kind": {"IPAddress": "172.18.0.2"}},
                "Ports": {
                    "5000/tcp": [
                        {"HostIp": "0.0.0.0", "HostPort": "5001"},
                        {"HostIp": "::", "HostPort": "5001"},
                    ],
                    "53/udp": [{"HostIp": "", "HostPort": "53"}],
                    "80/tcp": null,
                },
            },
        });
        let real = &RealEngine::find(Engine::Docker);
        let expected = Container {
            engine: real.identity().into(),
            names: ["registry", "0123456789ab", "alias"].map(String::from).into(),
            address: Some([172, 18, 0, 2].into()),
            ports: [(5000, ([127, 0, 0, 1], 5001).into())].into(),
        };
        assert_eq!(
            read_container(real, &object, &["alias".into()]).unwrap(),
            expected
        );
        assert!(read_container(real, &json!({"Id": "an image"}), &[]).is_err());
    }
}
