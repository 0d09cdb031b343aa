//! The file in which the holders of ports outlast the agent and the machine's uptime.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::Path,
};

use serde::{Deserialize, Serialize};
use skiff_netns_proxy::Protocol;
use skiff_support::{
    AtomicFile,
    versioned::{Format, FormatError},
};

use super::{
    claim::{Claim, Role},
    registries::Trust,
    table::Table,
};
use crate::earlier_releases::EarlierPorts;

/// The name of the file in the agent's data directory.
pub const FILE: &str = "reserved-ports.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "the agent replaces it",
};

/// The content of the file.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Saved {
    /// The ports of the API servers that were last seen on this machine.
    pub server_ports: BTreeSet<u16>,
    /// The granted claims, by owner. Releases up to 0.4.0 do not write this field.
    holders: Option<BTreeMap<String, Vec<Holding>>>,
    /// The listeners that the agent's pulls trust, for `skiff image pull`.
    #[serde(default)]
    pub trust: Trust,
    #[serde(flatten, skip_serializing)]
    earlier: EarlierPorts,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Holding {
    role: Role,
    address: SocketAddr,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    udp: bool,
}

fn protocol(is_udp: bool) -> Protocol {
    if is_udp { Protocol::Udp } else { Protocol::Tcp }
}

impl Saved {
    /// Describes a table. It leaves out the claims that the next agent derives from its configuration, but
    /// keeps the ports of the Ingress for `skiff image pull`.
    pub fn new(table: &Table, server_ports: &BTreeSet<u16>, trust: Trust) -> Self {
        let mut holders: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for request in table.holdings() {
            let Claim {
                role,
                protocol,
                address,
            } = request.claim;
            let role = role.ingress_greeting().map_or(role, Role::Ingress);
            if !role.is_configured() {
                let udp = protocol == Protocol::Udp;
                holders
                    .entry(request.owner.to_string())
                    .or_default()
                    .push(Holding { role, address, udp });
            }
        }
        for holdings in holders.values_mut() {
            holdings.sort_by_key(|holding| (holding.address, holding.udp));
        }
        Self {
            server_ports: server_ports.clone(),
            holders: Some(holders),
            trust,
            earlier: EarlierPorts::default(),
        }
    }

    /// Reads the file; `None` if it does not exist.
    pub fn read(path: &Path) -> Result<Option<Self>, FormatError> {
        FORMAT.read(path)
    }

    pub fn write(&self, path: &Path) -> io::Result<()> {
        AtomicFile::new(path).private().write(FORMAT.encode(self))
    }

    /// Whether the file lists all holders.
    pub fn has_holders(&self) -> bool {
        self.holders.is_some()
    }

    /// Makes the table remember the holders.
    pub fn restore(&self, table: &mut Table) {
        for (owner, holdings) in self.holders.iter().flatten() {
            let claim = |held: &Holding| {
                Claim::new(
                    held.role,
                    protocol(held.udp),
                    Some(held.address.ip()),
                    held.address.port(),
                )
            };
            table.remember(owner, holdings.iter().map(claim).collect());
        }
        for (owner, claims) in self.earlier.claims() {
            table.remember(owner, claims);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::ports::Policy;

    /// Reads `content` as a file, and returns the file that the restored table writes.
    fn reopened(content: &Value) -> Value {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        std::fs::write(&file, content.to_string()).unwrap();
        let saved = Saved::read(&file).unwrap().unwrap();
        let mut table = Table::new(Policy::default());
        saved.restore(&mut table);
        Saved::new(&table, &saved.server_ports, saved.trust)
            .write(&file)
            .unwrap();
        serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap()
    }

    #[test]
    fn the_file_of_an_earlier_release_keeps_its_ports_and_the_new_one_opens_unchanged() {
        let earlier = json!({
            "version": 1, "serverPorts": [7443], "ingress": {"http": "[::]:8080", "https": null},
            "gateways": [{"address": null, "port": 5353, "udp": true}],
        });
        let mut current = json!({
            "version": 1, "serverPorts": [7443], "trust": {"services": [], "ingressHosts": []},
            "holders": {
                "gateways": [{"role": "poolGateway", "address": "[::]:5353", "udp": true}],
                "ingress:http": [{"role": {"ingress": "http"}, "address": "[::]:8080"}],
            },
        });
        assert_eq!(reopened(&earlier), current);
        current["holders"]["blue/web"] = json!([{"role": "balancer", "address": "192.0.2.1:9000"}]);
        assert_eq!(reopened(&current), current);
    }
}
