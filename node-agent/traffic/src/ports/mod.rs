//! The one table that says who owns each address, protocol and port of the host.
//!
//! ```text
//! configuration, Services, pods, Ingress, Gateways ──claims──► table ─► rules ─► results ──┬─► the proxy's listeners, and its events
//!                                                                ▲▼                        ├─► the status of load balancers
//!                                                               file                       └─► registries: whom a pull trusts
//! ```
//!
//! An *owner* is the name under which a listener is known to the proxy. It *holds* a port from the moment its
//! claim is granted until it withdraws the claim, whether or not it listens. After a restart the holdings of
//! the earlier process are *remembered*, until their owners claim them again or turn out to be gone.

mod claim;
mod file;
pub(crate) mod notice;
pub(crate) mod own;
mod registries;
mod rules;
mod table;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

use k8s_openapi::api::{core::v1::Node, discovery::v1::EndpointSlice};
use parking_lot::Mutex;
use skiff_netns_proxy::{PortDecision, PortError, PortGuard, Protocol, Proxy, Reserved, Service};
use skiff_node_client::NodeContext;
use skiff_support::chain;
use tokio::sync::Notify;
use tracing::warn;

pub use self::{
    claim::{Claim, Greeting, Purpose, Role},
    file::FILE,
    own::for_programs,
    registries::{UntrustedRegistry, check_saved_registry},
    rules::{Policy, RegistryServices},
};
use self::{file::Saved, registries::Trust, table::Table};
pub(crate) use self::{registries::check_registry, rules::MAX_CLAIMS};
use crate::{config::Config, earlier_releases::EarlierPorts, services};

/// The owner of the claims that do not change while the process runs.
const OWN: &str = "skiff";
/// The owner of the ports of the API servers that were last seen on this machine.
const SERVERS: &str = "servers";

/// Returns the owner of a port of the built-in Ingress.
pub(crate) fn ingress_owner(greeting: Greeting) -> &'static str {
    if greeting == Greeting::Tls {
        "ingress:https"
    } else {
        "ingress:http"
    }
}

/// The table of one network namespace, with its file. It is the proxy's guard.
#[derive(Debug)]
pub struct Ports {
    state: Mutex<State>,
    file: PathBuf,
    /// The table's revision that the file has. The lock is held while the file is written.
    saved: tokio::sync::Mutex<Option<u64>>,
    /// Is notified when [`Self::take_affected`] may have news.
    pub(crate) changed: Notify,
}

#[derive(Debug)]
struct State {
    table: Table,
    server_ports: BTreeSet<u16>,
    /// The hosts of the Ingress whose owners may be registries.
    ingress_hosts: BTreeSet<String>,
    /// Whether the holders under the earlier process are known. The file is not written before that.
    knows_holders: bool,
}

impl State {
    fn set_server_ports(&mut self, ports: BTreeSet<u16>) {
        let claims = ports.iter().map(|port| own::tcp(None, *port, Purpose::Api));
        self.table.set(SERVERS, claims.collect());
        self.server_ports = ports;
    }

    fn trust(&self) -> Trust {
        Trust {
            services: self.table.policy.registry_services.clone(),
            ingress_hosts: self.ingress_hosts.clone(),
        }
    }
}

impl Ports {
    /// Opens a table that has the claims `own`, and remembers the holders in `file`. Blocks.
    pub fn open(file: PathBuf, policy: Policy, own: Vec<Claim>) -> Self {
        let ports = Self::read(file, policy, vec![(OWN, own)]);
        ports.state.lock().knows_holders = true;
        ports
    }

    /// Opens the table of a node. Blocks.
    pub(crate) fn for_agent(config: &Config, node: &NodeContext, kubelet_port: u16) -> Self {
        let mut claims = vec![(OWN, own::for_agent(config, node, kubelet_port))];
        for greeting in [Greeting::Http, Greeting::Tls] {
            claims.push((
                ingress_owner(greeting),
                Vec::from_iter(own::for_ingress(config, greeting)),
            ));
        }
        Self::read(config.data_dir.join(FILE), own::policy(config), claims)
    }

    fn read(file: PathBuf, policy: Policy, configured: Vec<(&str, Vec<Claim>)>) -> Self {
        // Without the file, the Node and the statuses of Services still tell most holders.
        let saved = Saved::read(&file).unwrap_or_else(|error| {
            warn!(error = %chain(&error), "ignoring the saved holders of ports");
            None
        });
        let saved = saved.unwrap_or_default();
        let mut state = State {
            table: Table::new(policy),
            server_ports: BTreeSet::new(),
            ingress_hosts: BTreeSet::new(),
            knows_holders: saved.has_holders(),
        };
        for (owner, claims) in configured {
            state.table.set(owner, claims);
        }
        state.set_server_ports(saved.server_ports.clone());
        saved.restore(&mut state.table);
        Self {
            state: Mutex::new(state),
            file,
            saved: tokio::sync::Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Replaces the claims of `owner`. [`Self::commit`] must follow before the owner listens.
    pub fn claim(&self, owner: &str, claims: Vec<Claim>) {
        self.state.lock().table.set(owner, claims);
    }

    /// Releases the claims of `owner` that are not `is_kept`.
    pub(crate) fn retain(&self, owner: &str, is_kept: impl Fn(&Claim) -> bool) {
        let table = &mut self.state.lock().table;
        let known = table.claims_of(owner);
        if !known.iter().all(&is_kept) {
            let kept = known.iter().copied().filter(is_kept).collect();
            table.set(owner, kept);
        }
    }

    /// Whether `owner` has the address and port that `claim` asks for.
    pub fn holds(&self, owner: &str, claim: &Claim) -> bool {
        self.state.lock().table.holds(owner, claim)
    }

    /// Returns the refusal that `owner` would get for some of `count` claims, if its namespace has no room
    /// for that many.
    pub(crate) fn ask_for_room(&self, owner: &str, count: usize) -> Result<(), Reserved> {
        if count > self.state.lock().table.room(owner) {
            return Err(rules::Refusal::OverBudget.explain(owner));
        }
        Ok(())
    }

    /// Returns the refusal of the claims that the namespace of `owner` had no room for, if there are any. The
    /// owner must claim them again to get them.
    pub fn excess(&self, owner: &str) -> Option<Reserved> {
        self.state.lock().table.excess(owner)
    }

    /// Returns the addresses at which `owner` has claims.
    pub(crate) fn claimed_addresses(&self, owner: &str) -> BTreeSet<IpAddr> {
        let state = self.state.lock();
        state
            .table
            .claims_of(owner)
            .iter()
            .map(|claim| claim.address.ip())
            .collect()
    }

    /// Returns the result that `claim` has, or would get if `owner` made it now.
    pub(crate) fn ask(&self, owner: &str, claim: Claim) -> Result<(), Reserved> {
        self.state.lock().table.ask(owner, claim)
    }

    /// Releases the remembered claims of each owner that `is_gone`, which gets its name and one of its roles.
    pub fn forget(&self, is_gone: impl Fn(&str, Role) -> bool) {
        self.state.lock().table.forget(is_gone);
    }

    /// Whether a claim with this role is still only remembered.
    pub(crate) fn remembers(&self, role: Role) -> bool {
        self.state
            .lock()
            .table
            .remembered()
            .any(|(_, known)| known == role)
    }

    /// Whether the holders under the earlier agent are known. If not, [`Self::infer_holders`] must precede
    /// the claims of Services.
    pub(crate) fn knows_holders(&self) -> bool {
        self.state.lock().knows_holders
    }

    /// Remembers the ports that `node` lists for the Ingress and Gateways, and those that `services` are
    /// taken to have held.
    pub(crate) fn infer_holders<'a>(
        &self,
        node: &Node,
        services: impl Iterator<Item = (&'a str, Vec<Claim>)>,
    ) {
        let mut state = self.state.lock();
        for (owner, claims) in EarlierPorts::from_node(node).claims() {
            state.table.remember(owner, claims);
        }
        for (owner, claims) in services {
            state.table.remember(owner, claims);
        }
        state.knows_holders = true;
    }

    /// Reserves the ports of the API servers on this machine. A server that has stopped is no longer listed,
    /// and keeps its port.
    pub(crate) fn note_servers(&self, slices: &[&EndpointSlice], own_addresses: &[IpAddr]) {
        let ports = own::server_ports(slices, own_addresses);
        if !ports.is_empty() {
            self.state.lock().set_server_ports(ports);
        }
    }

    /// Returns the ports that are reserved for a registry, and that no Service, pod or Gateway has without
    /// being allowed.
    pub(crate) fn registry_ports(&self) -> BTreeSet<u16> {
        let table = &self.state.lock().table;
        let claims = [OWN, own::REGISTRIES]
            .into_iter()
            .flat_map(|owner| table.claims_of(owner));
        let reserved = claims
            .filter(|claim| claim.role == Role::Registry)
            .map(|claim| claim.address.port());
        let is_tenants = |held: &rules::Request| {
            let role = held.claim.role;
            !role.is_configured()
                && role.ingress_greeting().is_none()
                && !table.policy.registry_services.allows(&held.owner, role)
        };
        reserved
            .filter(|port| !table.granted_on(*port).any(is_tenants))
            .collect()
    }

    /// Sets the hosts of the Ingress that pulls trust.
    pub(crate) fn trust_ingress_hosts(&self, hosts: BTreeSet<String>) {
        let mut state = self.state.lock();
        if state.ingress_hosts != hosts {
            state.ingress_hosts = hosts;
            state.table.revision += 1;
        }
    }

    /// Returns the owners whose results have changed through the claims of others.
    pub fn take_affected(&self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.state.lock().table.changes.affected)
    }

    /// Closes the listeners that have lost their ports, and saves the holders.
    pub async fn commit(&self, proxy: &Proxy) {
        self.close_revoked(proxy).await;
        self.save().await;
    }

    /// Closes the listeners of revoked claims, and wakes the owners whose results have changed.
    pub(crate) async fn close_revoked(&self, proxy: &Proxy) {
        let (has_revoked, has_affected) = {
            let changes = &mut self.state.lock().table.changes;
            (
                std::mem::take(&mut changes.has_revoked),
                !changes.affected.is_empty(),
            )
        };
        if has_revoked {
            proxy.close_revoked().await;
        }
        if has_affected {
            self.changed.notify_one();
        }
    }

    /// Writes the file if it is outdated. A failed write is repeated by the next call, and listeners open
    /// without it.
    async fn save(&self) {
        let mut saved = self.saved.lock().await;
        let (content, revision) = {
            let state = self.state.lock();
            if !state.knows_holders || *saved == Some(state.table.revision) {
                return;
            }
            (
                Saved::new(&state.table, &state.server_ports, state.trust()),
                state.table.revision,
            )
        };
        let file = self.file.clone();
        let written = tokio::task::spawn_blocking(move || content.write(&file)).await;
        match written.map_err(std::io::Error::from).flatten() {
            Ok(()) => *saved = Some(revision),
            Err(error) => warn!(%error, path = ?self.file, "failed to save the holders of ports"),
        }
    }

    /// Sets a service of the proxy. A spare address that another program has is left to it, and is not tried
    /// again, because the service would otherwise take the port of a program that restarts.
    ///
    /// # Errors
    /// As [`Proxy::set`], for a listener that is not a spare one.
    pub async fn listen(&self, proxy: &Proxy, service: Service) -> Result<(), PortError> {
        let owner = services::owner_of(&service.name);
        loop {
            match proxy.set(service.clone()).await {
                Err(error) if self.state.lock().table.cede(owner, error.address) => {}
                outcome => return outcome,
            }
        }
    }
}

impl PortGuard for Ports {
    fn rule(&self, name: &str, protocol: Protocol, address: SocketAddr) -> PortDecision {
        self.state
            .lock()
            .table
            .rule(services::owner_of(name), protocol, address)
    }

    fn retain_claimed(&self, name: &str, addresses: &mut Vec<IpAddr>) {
        if !addresses.is_empty() {
            let claimed = self.claimed_addresses(services::owner_of(name));
            addresses.retain(|ip| claimed.contains(&ip.to_canonical()));
        }
    }
}
