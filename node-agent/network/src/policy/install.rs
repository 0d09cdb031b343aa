//! Installs the rules of network policies, so that a change costs only as much as the lists of allow rules
//! that are new.
//!
//! Each distinct list has a chain and a set of one name, which never change. [`Tables::stage`] creates the
//! missing chains in small transactions, between which other changes pass. [`Tables::activate`] points the
//! pods at their chains in one transaction, and [`Tables::sweep`] removes the unused chains. The kernel
//! refuses to remove a chain or a set that is in use, so no sweep can change the rules in force.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use skiff_netns_proxy::netns::Namespace;
use tracing::debug;

use super::{
    Allow, Direction, PortRange, Rules,
    compact::compact,
    map_shared,
    table::{self, DENY, Extras, FIXED_NAMES, PodChain, TABLE, empty_chain},
};
use crate::{
    Config, Error,
    nftables::{self, Changes, End, Family, Rule},
    run_in,
};

/// The size at which a transaction takes no further rule or range.
const TRANSACTION_BYTES: usize = 64 << 10;
/// The ranges of addresses or ports that are added to a set together.
const RANGES_AT_ONCE: usize = 256;
/// The chains or sets that one transaction removes.
const REMOVALS_AT_ONCE: usize = 128;

/// Rules whose chains are in the kernel. The chains stay for as long as this value exists.
#[derive(Default)]
pub struct Staged {
    chains: Vec<PodChain>,
    /// The addresses that have an entry in the rules.
    addresses: Vec<IpAddr>,
}

/// A chain of a list that this process has begun to create.
struct ListChain {
    family: Family,
    name: String,
    /// The name as [`Staged`] holds it. The chain is unused once that is gone.
    users: Weak<str>,
}

/// The names of chains by their lists.
type Lists<Name> = BTreeMap<Vec<Allow>, Name>;

struct State {
    chains: Vec<ListChain>,
    /// The chains that have all their rules.
    complete: HashMap<(Family, Direction), Lists<Weak<str>>>,
    in_force: Staged,
    /// Whether the last activation has succeeded, so that no other chains than `in_force` can be in use.
    is_active: bool,
    /// The families whose table may have chains or sets that `chains` lacks, such as an earlier agent's.
    with_leftovers: HashSet<Family>,
    /// The number in the last chain's name. It starts at random, because an earlier agent's chains are still
    /// in force.
    number: u64,
}

impl State {
    /// Whether a family has chains that are staged for a later change.
    fn has_staged(&self, family: Family) -> bool {
        let in_force: HashSet<&str> = self.in_force.chains.iter().map(|(.., name)| &**name).collect();
        let mut held = self.chains.iter().filter(|chain| chain.users.strong_count() > 0);
        held.any(|chain| chain.family == family && !in_force.contains(&*chain.name))
    }
}

/// The policy tables of the node namespace, one for each family that has rules.
pub(crate) struct Tables {
    node: Arc<Namespace>,
    config: Config,
    state: Mutex<State>,
    sweeping: tokio::sync::Mutex<()>,
}

impl Tables {
    pub fn new(node: Arc<Namespace>, config: Config) -> Self {
        let state = State {
            chains: Vec::new(),
            complete: HashMap::new(),
            in_force: Staged::default(),
            is_active: false,
            with_leftovers: config.families().iter().copied().collect(),
            number: RandomState::new().hash_one(()),
        };
        Self {
            node,
            config,
            state: Mutex::new(state),
            sweeping: tokio::sync::Mutex::default(),
        }
    }

    /// Creates the chains that these rules need and the kernel lacks. This affects no packet.
    pub async fn stage(&self, rules: &Rules) -> Result<Staged, Error> {
        let mut chains = Vec::new();
        for &family in self.config.families() {
            let mut writer = Writer {
                node: &self.node,
                family,
                pending: None,
            };
            for direction in [Direction::Egress, Direction::Ingress] {
                let mut created = Lists::new();
                let lists = map_shared(rules, |pod| {
                    let list = match direction {
                        Direction::Egress => pod.egress.as_ref()?,
                        Direction::Ingress => pod.ingress.as_ref()?,
                    };
                    Some((list, self.find(family, direction, list)))
                });
                for (address, list) in lists {
                    let Some((list, known)) = list else { continue };
                    if Family::from_ip(address) != family {
                        continue;
                    }
                    let name = match known.or_else(|| created.get(list).cloned()) {
                        Some(name) => name,
                        None => {
                            let name = self.name_chain(family, direction);
                            writer.add_chain(&name, direction, list).await?;
                            created.insert(list.clone(), Arc::clone(&name));
                            name
                        }
                    };
                    chains.push((address, direction, name));
                }
                writer.commit().await?;
                let created = created
                    .into_iter()
                    .map(|(list, name)| (list, Arc::downgrade(&name)));
                let complete = &mut self.state.lock().complete;
                complete.entry((family, direction)).or_default().extend(created);
            }
        }
        Ok(Staged {
            chains,
            addresses: rules.keys().copied().collect(),
        })
    }

    fn find(&self, family: Family, direction: Direction, list: &[Allow]) -> Option<Arc<str>> {
        let state = self.state.lock();
        state.complete.get(&(family, direction))?.get(list)?.upgrade()
    }

    /// Returns the name for a new chain, which no sweep removes while the name exists.
    fn name_chain(&self, family: Family, direction: Direction) -> Arc<str> {
        let mut state = self.state.lock();
        state.number = state.number.wrapping_add(1);
        let name = match direction {
            Direction::Egress => format!("out-{:x}", state.number),
            Direction::Ingress => format!("in-{:x}", state.number),
        };
        let shared = Arc::from(name.as_str());
        state.chains.push(ListChain {
            family,
            name,
            users: Arc::downgrade(&shared),
        });
        shared
    }

    /// Puts staged rules in force. It must run on the thread of the node namespace. Without rules there is no
    /// table, and no connection tracking for it. Returns whether the set [`table::DENIALS`] exists, which
    /// `counts` asks for.
    pub fn activate(&self, staged: Staged, counts: bool) -> Result<bool, Error> {
        let mut resolvers = staged.addresses.clone();
        resolvers.retain(|address| self.config.service_cidr.contains(*address));
        let families = self.config.families();
        let (with, without): (Vec<Family>, Vec<Family>) = {
            let mut state = self.state.lock();
            let has_rules = |family| {
                staged
                    .addresses
                    .iter()
                    .any(|address| Family::from_ip(*address) == family)
            };
            let (with, without): (Vec<Family>, _) = families
                .iter()
                .partition(|family| has_rules(**family) || state.has_staged(**family));
            state.chains.retain(|chain| with.contains(&chain.family));
            state.complete.retain(|(family, _), _| with.contains(family));
            state.with_leftovers.retain(|family| with.contains(family));
            (with, without)
        };
        let dispatch = |rejecting: &[Family], counts: bool| {
            let extras = Extras { rejecting, counts };
            let of_family =
                |family: &Family| table::dispatch(&staged.chains, &resolvers, &self.config, *family, extras);
            nftables::commit_all(with.iter().map(of_family)).map(|()| counts && with.contains(&Family::V4))
        };
        let removed = without
            .iter()
            .try_for_each(|family| nftables::remove(TABLE, *family));
        // Each family's `reject` expression is a kernel module that may be missing. The rules must be
        // enforced without it too.
        let outcome = removed.and_then(|()| {
            dispatch(families, counts)
                .or_else(|_| dispatch(&[Family::V4], counts))
                .or_else(|_| dispatch(&[], false))
        });
        let mut state = self.state.lock();
        state.is_active = outcome.is_ok();
        if outcome.is_ok() {
            state.in_force = staged;
        } else {
            // Another program may have removed chains, so a retry recreates all of them.
            state.complete.clear();
            state.with_leftovers.extend(families);
        }
        outcome
    }

    /// Removes the chains and sets that are neither in force nor staged.
    pub async fn sweep(&self) {
        let _sweeping = self.sweeping.lock().await;
        for &family in self.config.families() {
            if let Err(error) = self.sweep_table(family).await {
                debug!(
                    error = skiff_support::chain(&error),
                    "failed to remove unused policy rules"
                );
                self.state.lock().with_leftovers.insert(family);
            }
        }
    }

    async fn sweep_table(&self, family: Family) -> Result<(), Error> {
        let (unused, has_leftovers) = {
            let mut state = self.state.lock();
            let is_unused = |chain: &mut ListChain| chain.family == family && chain.users.strong_count() == 0;
            let unused = Vec::from_iter(state.chains.extract_if(.., is_unused));
            for lists in state.complete.values_mut() {
                lists.retain(|_, name| name.strong_count() > 0);
            }
            (unused, state.is_active && state.with_leftovers.remove(&family))
        };
        for unused in unused.chunks(REMOVALS_AT_ONCE) {
            let mut changes = Changes::within(family, TABLE);
            for ListChain { name, .. } in unused {
                // A failed staging may not have created them, and removing them must not fail.
                changes = changes.chain(&empty_chain(name)).group_set(name);
                changes = changes.remove_chain(name).remove_set(name);
            }
            run_in(&self.node, || changes.commit()).await?;
        }
        if has_leftovers {
            self.remove_leftovers(family).await?;
        }
        Ok(())
    }

    async fn remove_leftovers(&self, family: Family) -> Result<(), Error> {
        let (chains, sets) = self.list_unknown(family).await?;
        // A chain can refer only to older ones.
        for names in chains.rchunks(REMOVALS_AT_ONCE) {
            let changes = Changes::within(family, TABLE);
            let changes = names
                .iter()
                .rfold(changes, |changes, name| changes.remove_chain(name));
            run_in(&self.node, || changes.commit()).await?;
        }
        for names in sets.chunks(REMOVALS_AT_ONCE) {
            let changes = Changes::within(family, TABLE);
            let changes = names
                .iter()
                .fold(changes, |changes, name| changes.remove_set(name));
            run_in(&self.node, || changes.commit()).await?;
        }
        Ok(())
    }

    /// Returns the names of the table's chains and of its sets that this process does not know.
    async fn list_unknown(&self, family: Family) -> Result<(Vec<String>, Vec<String>), Error> {
        let list = move || {
            let chains = nftables::chain_names(family, TABLE);
            let both = chains.and_then(|chains| Ok((chains, nftables::set_names(family, TABLE)?)));
            both.map_err(Error::during("list the rules of network policies"))
        };
        let (mut chains, mut sets) = run_in(&self.node, list).await?;
        // A chain is known before it is created, so the known ones are read after the list.
        let mut known = HashSet::from(FIXED_NAMES.map(String::from));
        known.extend(self.state.lock().chains.iter().map(|chain| chain.name.clone()));
        chains.retain(|name| !known.contains(name));
        sets.retain(|name| !known.contains(name));
        Ok((chains, sets))
    }
}

/// Adds chains to the table of one family, in transactions of a bounded size.
struct Writer<'a> {
    node: &'a Namespace,
    family: Family,
    pending: Option<Changes<'static>>,
}

impl Writer<'_> {
    async fn add_chain(&mut self, name: &str, direction: Direction, list: &[Allow]) -> Result<(), Error> {
        let family = self.family;
        self.add(|changes| changes.table().chain(&empty_chain(DENY)))
            .await?;
        self.add(|changes| changes.group_set(name).chain(&empty_chain(name)))
            .await?;
        let other_end = match direction {
            Direction::Egress => End::To,
            Direction::Ingress => End::From,
        };
        let mut group = 0;
        for allow in compact(list, family) {
            let mut rule = Rule::new();
            if let Some(others) = &allow.others {
                group += 1;
                for ranges in others.chunks(RANGES_AT_ONCE) {
                    let ranges = Vec::from_iter(ranges.iter().map(|range| (range.first, range.last)));
                    self.add(|changes| changes.group_ranges(name, group, ranges.into_iter()))
                        .await?;
                }
                rule = rule.in_group(family, other_end, name, group);
            }
            let Some(ports) = &allow.ports else {
                self.add(|changes| changes.rules(name, &[rule.back()])).await?;
                continue;
            };
            for ports in ports.chunk_by(|one, next| one.protocol == next.protocol) {
                group += 1;
                let rule = self.match_ports(rule.clone(), ports, name, group).await?;
                self.add(|changes| changes.rules(name, &[rule.back()])).await?;
            }
        }
        self.add(|changes| changes.rules(name, &[Rule::new().goto(DENY)]))
            .await
    }

    /// Narrows a rule to ports of one protocol. Several ranges become the `group` of `set`.
    async fn match_ports(
        &mut self,
        rule: Rule,
        ports: &[PortRange],
        set: &str,
        group: u32,
    ) -> Result<Rule, Error> {
        let rule = rule.protocol(ports[0].protocol);
        if let [only] = ports {
            return Ok(rule.port_between(only.first, only.last));
        }
        for ranges in ports.chunks(RANGES_AT_ONCE) {
            let ranges = Vec::from_iter(ranges.iter().map(|range| (range.first, range.last)));
            self.add(|changes| changes.group_ports(set, group, ranges.into_iter()))
                .await?;
        }
        Ok(rule.port_in_group(self.family, set, group))
    }

    async fn add(&mut self, add: impl FnOnce(Changes<'static>) -> Changes<'static>) -> Result<(), Error> {
        let pending = self.pending.take();
        let changes = add(pending.unwrap_or_else(|| Changes::within(self.family, TABLE)));
        let is_full = changes.size() >= TRANSACTION_BYTES;
        self.pending = Some(changes);
        if is_full {
            self.commit().await?;
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), Error> {
        match self.pending.take() {
            Some(changes) => run_in(self.node, || changes.commit()).await,
            None => Ok(()),
        }
    }
}
