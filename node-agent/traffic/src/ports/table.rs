//! The claims on a node, each with its result. No I/O.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::SocketAddr,
    sync::Arc,
};

use skiff_netns_proxy::{PortDecision, Protocol, Reserved};

use super::{
    claim::{Claim, Role, object_of},
    rules::{ClaimResult, MAX_CLAIMS, Policy, Refusal, Request, decide},
};

type Port = (Protocol, u16);

fn port_of(claim: &Claim) -> Port {
    (claim.protocol, claim.address.port())
}

#[derive(Debug)]
struct Entry {
    request: Request,
    /// `None` for a spare address that was left to another program of the machine. Such an entry takes no
    /// part in decisions.
    result: Option<ClaimResult>,
}

impl Entry {
    fn is_granted(&self) -> bool {
        self.result == Some(Ok(()))
    }
}

/// The consequences of the changes since they were last taken.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The owners whose results another owner's claims have changed.
    pub affected: BTreeSet<Arc<str>>,
    /// Whether a grant has ended, so that a listener may have to close.
    pub has_revoked: bool,
}

/// All claims, by port and in the order in which they were made.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub policy: Policy,
    ports: HashMap<Port, Vec<Entry>>,
    owners: HashMap<Arc<str>, Vec<Claim>>,
    /// The number of claims of each namespace that has any.
    counts: HashMap<String, usize>,
    /// The owners that lack claims which they need, because their namespaces have no room for them.
    over_budget: HashSet<Arc<str>>,
    /// The owners whose claims are an earlier process's, and have not been made again.
    remembered: BTreeSet<Arc<str>>,
    pub changes: Changes,
    /// Counts the changes of [`Self::holdings`].
    pub revision: u64,
}

impl Table {
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            ..Self::default()
        }
    }

    /// Replaces the claims of `owner`. It goes on holding the addresses and ports that it claims again.
    pub fn set(&mut self, owner: &str, claims: Vec<Claim>) {
        self.remembered.remove(owner);
        self.replace(owner, claims, false);
    }

    /// Records that `owner` held `claims` under an earlier process. It keeps them until it sets its claims,
    /// or is forgotten.
    pub fn remember(&mut self, owner: &str, claims: Vec<Claim>) {
        if !claims.is_empty() && !self.owners.contains_key(owner) {
            self.replace(owner, claims, true);
            self.over_budget.remove(owner);
            if self.owners.contains_key(owner) {
                self.remembered.insert(owner.into());
            }
        }
    }

    /// Removes the remembered claims of each owner that `is_gone`, which gets its name and one of its roles.
    pub fn forget(&mut self, is_gone: impl Fn(&str, Role) -> bool) {
        let gone = self.remembered().filter(|(owner, role)| is_gone(owner, *role));
        let gone: Vec<_> = gone.map(|(owner, _)| Arc::clone(owner)).collect();
        for owner in gone {
            self.set(&owner, Vec::new());
        }
    }

    /// Returns the owners of remembered claims, each with one of its roles.
    pub fn remembered(&self) -> impl Iterator<Item = (&Arc<str>, Role)> {
        let with_role = |owner| Some((owner, self.owners.get(owner)?.first()?.role));
        self.remembered.iter().filter_map(with_role)
    }

    /// Returns how many claims `owner` may have beside the other owners of its namespace.
    pub fn room(&self, owner: &str) -> usize {
        let Some((namespace, _)) = object_of(owner) else {
            return usize::MAX;
        };
        let used = self.counts.get(namespace).copied().unwrap_or(0);
        MAX_CLAIMS - (used - self.claims_of(owner).len())
    }

    /// Returns the refusal of the claims that `owner` had no room for, if there are any.
    pub fn excess(&self, owner: &str) -> Option<Reserved> {
        let is_over = self.over_budget.contains(owner);
        is_over.then(|| Refusal::OverBudget.explain(owner))
    }

    /// Drops the claims that exceed the budget of the owner's namespace. The claims that the owner has
    /// already come first, and among the new ones the spare ones come last. Those never use the second half
    /// of the budget.
    fn fit(&mut self, owner: &str, claims: &mut Vec<Claim>) {
        self.over_budget.remove(owner);
        let room = self.room(owner);
        let is_spare = |claim: &mut Claim| claim.role == Role::Spare;
        let needed = claims.iter().filter(|claim| claim.role != Role::Spare).count();
        let spare_room = room.saturating_sub(MAX_CLAIMS / 2 + needed);
        if claims.len() - needed > spare_room {
            let spare = Vec::from_iter(claims.extract_if(.., is_spare));
            claims.extend(&spare[..spare_room]);
        }
        if claims.len() <= room {
            return;
        }
        let known: HashSet<_> = self.claims_of(owner).iter().collect();
        claims.sort_by_key(|claim| (!known.contains(claim), claim.role == Role::Spare));
        if claims.drain(room..).any(|claim| claim.role != Role::Spare) {
            self.over_budget.insert(owner.into());
        }
        claims.shrink_to_fit();
    }

    fn replace(&mut self, owner: &str, mut claims: Vec<Claim>, is_assumed_held: bool) {
        self.fit(owner, &mut claims);
        if self.claims_of(owner) == claims {
            return;
        }
        if let Some((namespace, _)) = object_of(owner) {
            let others = MAX_CLAIMS - self.room(owner);
            match others + claims.len() {
                0 => self.counts.remove(namespace),
                count => self.counts.insert(namespace.to_owned(), count),
            };
        }
        let owner: Arc<str> = owner.into();
        let mut by_port: HashMap<Port, Vec<Claim>> = HashMap::new();
        for old in self.owners.remove(&owner).into_iter().flatten() {
            by_port.entry(port_of(&old)).or_default();
        }
        for claim in &claims {
            by_port.entry(port_of(claim)).or_default().push(*claim);
        }
        for (port, wanted) in by_port {
            let entries = self
                .ports
                .entry(port)
                .or_insert_with(|| Vec::with_capacity(wanted.len()));
            let is_dropped =
                |entry: &mut Entry| entry.request.owner == owner && !wanted.contains(&entry.request.claim);
            let mut dropped: Vec<_> = entries.extract_if(.., is_dropped).collect();
            dropped.retain(Entry::is_granted);
            for claim in wanted {
                if entries
                    .iter()
                    .any(|entry| entry.request.owner == owner && entry.request.claim == claim)
                {
                    continue;
                }
                // A changed claim comes last among the holders, so that a change never displaces one of them.
                let is_held =
                    is_assumed_held || dropped.iter().any(|old| old.request.claim.is_same_place(&claim));
                let request = Request {
                    owner: Arc::clone(&owner),
                    claim,
                    is_held,
                };
                // A holder under the earlier process comes first, because a claim of this one may have
                // preceded the news of it.
                let place = if is_assumed_held { 0 } else { entries.len() };
                let result = Some(Ok(()));
                entries.insert(place, Entry { request, result });
            }
            if !dropped.is_empty() {
                self.changes.has_revoked = true;
                self.revision += 1;
            }
            self.decide_port(port, &owner);
        }
        if !claims.is_empty() {
            self.owners.insert(owner, claims);
        }
    }

    /// Updates the results on a port after a change of the claims of `cause`.
    fn decide_port(&mut self, port: Port, cause: &str) {
        let Some(entries) = self.ports.get_mut(&port).filter(|entries| !entries.is_empty()) else {
            self.ports.remove(&port);
            return;
        };
        let mut deciding: Vec<_> = entries
            .iter_mut()
            .filter(|entry| entry.result.is_some())
            .collect();
        let requests: Vec<_> = deciding.iter().map(|entry| entry.request.clone()).collect();
        for (entry, result) in deciding.iter_mut().zip(decide(&requests, &self.policy)) {
            let is_of_cause = *entry.request.owner == *cause;
            if !is_of_cause && entry.result.as_ref() != Some(&result) {
                self.changes.affected.insert(Arc::clone(&entry.request.owner));
            }
            if is_of_cause || entry.request.is_held != result.is_ok() {
                self.revision += 1;
            }
            self.changes.has_revoked |= entry.request.is_held && result.is_err();
            entry.request.is_held = result.is_ok();
            entry.result = Some(result);
        }
    }

    /// Leaves the spare claims of `owner` on `address` to another program, until they are withdrawn. Returns
    /// whether there were any.
    pub fn cede(&mut self, owner: &str, address: SocketAddr) -> bool {
        let mut has_ceded = false;
        for port in [Protocol::Tcp, Protocol::Udp].map(|protocol| (protocol, address.port())) {
            for entry in self.ports.get_mut(&port).into_iter().flatten() {
                let Request {
                    owner: holder, claim, ..
                } = &entry.request;
                if **holder == *owner
                    && claim.role == Role::Spare
                    && claim.covers(address.ip())
                    && entry.is_granted()
                {
                    entry.result = None;
                    entry.request.is_held = false;
                    has_ceded = true;
                }
            }
            self.decide_port(port, owner);
        }
        self.changes.has_revoked |= has_ceded;
        self.revision += u64::from(has_ceded);
        has_ceded
    }

    fn entries(&self, port: Port) -> impl Iterator<Item = &Entry> {
        self.ports.get(&port).into_iter().flatten()
    }

    /// Whether `owner` has the place that `claim` asks for.
    pub fn holds(&self, owner: &str, claim: &Claim) -> bool {
        let mut own = self
            .entries(port_of(claim))
            .filter(|entry| *entry.request.owner == *owner);
        own.any(|entry| entry.is_granted() && entry.request.claim.is_same_place(claim))
    }

    /// Returns the claims of `owner`.
    pub fn claims_of(&self, owner: &str) -> &[Claim] {
        self.owners.get(owner).map_or(&[], Vec::as_slice)
    }

    /// Returns the result that `claim` would get if `owner` made it now.
    pub fn ask(&self, owner: &str, claim: Claim) -> Result<(), Reserved> {
        let others = self
            .entries(port_of(&claim))
            .filter(|entry| entry.result.is_some());
        let mut requests: Vec<_> = others.map(|entry| entry.request.clone()).collect();
        let known = requests
            .iter()
            .position(|known| *known.owner == *owner && known.claim == claim);
        if known.is_none() && self.room(owner) <= self.claims_of(owner).len() && !self.holds(owner, &claim) {
            return Err(Refusal::OverBudget.explain(owner));
        }
        let index = known.unwrap_or_else(|| {
            requests.push(Request {
                owner: owner.into(),
                claim,
                is_held: self.holds(owner, &claim),
            });
            requests.len() - 1
        });
        let result = decide(&requests, &self.policy).swap_remove(index);
        result.map_err(|refusal| refusal.explain(owner))
    }

    /// Rules on a listener of `owner`. One that nothing claims stays closed, and so does a spare one that is
    /// refused.
    pub fn rule(&self, owner: &str, protocol: Protocol, address: SocketAddr) -> PortDecision {
        let mut decision = None;
        for Entry { request, result } in self.entries((protocol, address.port())) {
            if *request.owner != *owner || !request.claim.covers(address.ip()) {
                continue;
            }
            match result {
                Some(Ok(())) => return PortDecision::Granted,
                Some(Err(refusal)) if request.claim.role != Role::Spare => {
                    decision = Some(PortDecision::Refused(refusal.explain(owner)))
                }
                _ => decision = decision.or(Some(PortDecision::Omitted)),
            }
        }
        // The listener's claim may be one of those that the namespace had no room for.
        decision.unwrap_or_else(|| {
            self.excess(owner)
                .map_or(PortDecision::Omitted, PortDecision::Refused)
        })
    }

    /// Returns the granted claims on a TCP port.
    pub fn granted_on(&self, port: u16) -> impl Iterator<Item = &Request> {
        let entries = self.entries((Protocol::Tcp, port));
        entries
            .filter(|entry| entry.is_granted())
            .map(|entry| &entry.request)
    }

    /// Returns the granted claims.
    pub fn holdings(&self) -> impl Iterator<Item = &Request> {
        let entries = self.ports.values().flatten();
        entries
            .filter(|entry| entry.is_granted())
            .map(|entry| &entry.request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(role: Role, last: u8, ports: std::ops::Range<usize>) -> Vec<Claim> {
        let ip = Some([192, 0, 2, last].into());
        let claim = |port: usize| Claim::new(role, Protocol::Tcp, ip, port.try_into().unwrap());
        ports.map(claim).collect()
    }

    fn decision(table: &Table, owner: &str, last: u8, port: usize) -> PortDecision {
        let address = SocketAddr::from(([192, 0, 2, last], port.try_into().unwrap()));
        table.rule(owner, Protocol::Tcp, address)
    }

    #[test]
    fn claims_beyond_the_budget_are_refused_and_displace_nobody() {
        let mut table = Table::new(Policy::default());
        table.set("blue/web", claims(Role::ExternalIp, 1, 20_000..20_001));
        table.set("red/old", claims(Role::ExternalIp, 1, 1..101));
        // A granted claim with this role would take the port from blue.
        let wide = claims(Role::Assigned, 1, 101..30_000);
        table.set("red/wide", wide.clone());
        assert_eq!(table.holdings().count(), 1 + MAX_CLAIMS);
        for (owner, port) in [("blue/web", 20_000), ("red/old", 1), ("red/wide", MAX_CLAIMS)] {
            assert_eq!(decision(&table, owner, 1, port), PortDecision::Granted);
        }
        let refusal = table.excess("red/wide").unwrap();
        assert_eq!(
            decision(&table, "red/wide", 1, 20_000),
            PortDecision::Refused(refusal.clone())
        );
        let next = claims(Role::HostPort, 2, 80..81);
        assert_eq!(table.ask("red/pod:hostport", next[0]), Err(refusal));
        assert_eq!(table.ask("blue/pod:hostport", next[0]), Ok(()));

        // A repeated or reordered wish keeps what the owner holds.
        let revision = table.revision;
        table.set("red/wide", wide.clone());
        assert_eq!(table.revision, revision);
        table.set("red/wide", wide.into_iter().rev().collect());
        assert_eq!(decision(&table, "red/wide", 1, 101), PortDecision::Granted);

        table.set("red/wide", Vec::new());
        assert_eq!(table.ask("red/pod:hostport", next[0]), Ok(()));
        for owner in ["red/old", "blue/web"] {
            table.set(owner, Vec::new());
        }
        assert!(table.counts.is_empty() && table.over_budget.is_empty() && table.ports.is_empty());
    }

    #[test]
    fn spare_claims_give_way_first_and_are_no_fault() {
        let mut table = Table::new(Policy::default());
        let spare = claims(Role::Spare, 2, 1..MAX_CLAIMS);
        table.set(
            "red/wide",
            [spare, claims(Role::Balancer, 1, 1..MAX_CLAIMS)].concat(),
        );
        assert_eq!(
            decision(&table, "red/wide", 1, MAX_CLAIMS - 1),
            PortDecision::Granted
        );
        assert_eq!(
            decision(&table, "red/wide", 2, MAX_CLAIMS - 1),
            PortDecision::Omitted
        );
        assert_eq!(table.excess("red/wide"), None);
    }

    #[test]
    fn spare_claims_leave_room_for_the_namespaces_other_owners() {
        let mut table = Table::new(Policy::default());
        table.set("red/wide", claims(Role::Spare, 2, 1..20_000));
        table.set("red/next", claims(Role::Balancer, 1, 1..MAX_CLAIMS / 2));
        assert_eq!(table.excess("red/next"), None);
    }

    #[test]
    fn an_earlier_agents_holdings_are_remembered_only_within_the_budget() {
        let mut table = Table::new(Policy::default());
        table.remember("red/wide", claims(Role::Balancer, 1, 1..47_000));
        table.remember("red/next", claims(Role::HostPort, 2, 1..2));
        assert_eq!(table.holdings().count(), MAX_CLAIMS);
        table.forget(|_, _| true);
        assert!(table.remembered.is_empty() && table.counts.is_empty());
    }
}
