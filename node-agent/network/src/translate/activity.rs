//! Finds out when the translated connections of Services that may sleep have ended.
//!
//! Conntrack lists the open connections. The table `skiff-activity` records when the others ended, and exists
//! while a frontend is watched:
//!
//! ```text
//! forward (after policies)   FIN or RST: mark of the connection ─map watched─► ends-A
//! ends-A                     excluded client: accept     a refusal: drop     else: note the time for F in the set `ended`
//! ```
//! The frontends `F` of one address `A` share a chain.
//!
//! This table is independent of the slots, so it also sees connections that outlast their endpoints or an
//! agent.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::{IpAddr, Ipv4Addr},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use ipnet::IpNet;
use rustix::thread::{MembarrierCommand, membarrier};
use skiff_netns_proxy::Frontend;

use super::{Translation, conntrack, table::number};
use crate::{
    nftables::{self, ASSURED, Chain, Changes, Direction, Family, Hook, Key, Rule},
    tunnel::offload::{FIN, RST},
};

pub(super) const TABLE: &str = "skiff-activity";
const WATCHED: &str = "watched";
const ENDED: &str = "ended";

/// The watched frontends.
#[derive(Clone, Default)]
pub(super) struct WatchedFrontends {
    by_number: HashMap<u32, Frontend>,
    by_address: HashMap<Ipv4Addr, WatchedAddress>,
}

/// The state that the watched frontends of one address share.
#[derive(Clone, Default)]
struct WatchedAddress {
    /// The number of those frontends.
    frontends: usize,
    /// The clients whose connections do not count.
    excluded: Vec<IpNet>,
}

impl WatchedFrontends {
    pub fn frontend(&self, number: u32) -> Option<Frontend> {
        self.by_number.get(&number).copied()
    }
}

fn chain_name(address: Ipv4Addr) -> String {
    format!("ends-{address}")
}

fn new_table() -> Changes<'static> {
    let ends = Rule::new()
        .other_tcp_flags(FIN | RST, 0)
        .by_connection_mark(WATCHED);
    Changes::recreate(TABLE)
        .map(WATCHED, Key::Mark(0))
        .ageing_set(ENDED)
        .chain(&Chain::at(Hook::LateForward, "forward", vec![ends]))
}

fn rules(excluded: &[IpNet]) -> Vec<Rule> {
    let [original, reply] =
        [Direction::Original, Direction::Reply].map(|direction| move || Rule::new().direction(direction));
    let skip = |range: &IpNet| [original().from(*range).accept(), reply().to(*range).accept()];
    let mut rules: Vec<_> = excluded
        .iter()
        .filter(|range| range.addr().is_ipv4())
        .flat_map(skip)
        .collect();
    // This rule drops refusals. `skiff-services` does that too, but misses one that is under way when the
    // frontend loses its slots.
    rules.push(reply().tcp_flags(RST, RST).connection_status(ASSURED, 0).drop());
    rules.push(Rule::new().note_connection_mark(ENDED));
    rules
}

impl Translation {
    pub(super) async fn set_watched(
        &self,
        frontends: &[Frontend],
        excluded: Option<Vec<IpNet>>,
    ) -> io::Result<()> {
        let mut watched = self.watched.lock().await;
        for frontends in frontends.chunk_by(|one, other| one.address.ip() == other.address.ip()) {
            let address = *frontends[0].address.ip();
            let frontends = frontends
                .iter()
                .map(|frontend| (number(*frontend), *frontend))
                .collect();
            match &excluded {
                Some(excluded) => {
                    self.start_watching(&mut watched, address, frontends, excluded)
                        .await?
                }
                None => self.stop_watching(&mut watched, address, frontends).await?,
            }
        }
        Ok(())
    }

    /// Watches frontends of one address, in one transaction.
    async fn start_watching(
        &self,
        watched: &mut WatchedFrontends,
        address: Ipv4Addr,
        mut frontends: HashMap<u32, Frontend>,
        excluded: &[IpNet],
    ) -> io::Result<()> {
        // After a hash collision the second frontend stays unknown, and so never idle.
        frontends.retain(|number, _| !watched.by_number.contains_key(number));
        let known = watched.by_address.get(&address);
        if frontends.is_empty() && known.is_none_or(|known| known.excluded == excluded) {
            return Ok(());
        }
        let name = chain_name(address);
        let mut changes = if watched.by_number.is_empty() {
            new_table()
        } else {
            Changes::ipv4(TABLE)
        };
        changes = match known {
            None => changes.chain(&Chain::regular(&name, rules(excluded))),
            Some(known) if known.excluded != excluded => changes.flush(&name).rules(&name, &rules(excluded)),
            Some(_) => changes,
        };
        for number in frontends.keys() {
            changes = changes.put(WATCHED, Key::Mark(*number), &name);
        }
        let committed = self.node.run(|| changes.commit()).await?;
        committed.map_err(|refused| refused.source)?;
        let known = watched.by_address.entry(address).or_default();
        known.frontends += frontends.len();
        known.excluded = excluded.to_vec();
        watched.by_number.extend(frontends);
        Ok(())
    }

    /// Stops watching frontends of one address, in one transaction.
    async fn stop_watching(
        &self,
        watched: &mut WatchedFrontends,
        address: Ipv4Addr,
        mut frontends: HashMap<u32, Frontend>,
    ) -> io::Result<()> {
        frontends.retain(|number, frontend| watched.by_number.get(number) == Some(frontend));
        let Some(known) = watched.by_address.get_mut(&address) else {
            return Ok(());
        };
        if frontends.is_empty() {
            return Ok(());
        }
        let mut changes = Changes::ipv4(TABLE);
        for key in frontends.keys().map(|number| Key::Mark(*number)) {
            changes = changes.take(WATCHED, key).discard(ENDED, key);
        }
        if known.frontends == frontends.len() {
            changes = changes.remove_chain(&chain_name(address));
        }
        // The whole table is removed with its last frontend.
        let is_last = watched.by_number.len() == frontends.len();
        let commit = move || {
            if is_last {
                nftables::remove(TABLE, Family::V4)
            } else {
                changes.commit()
            }
        };
        self.node.run(commit).await?.map_err(|refused| refused.source)?;
        known.frontends -= frontends.len();
        if known.frontends == 0 {
            watched.by_address.remove(&address);
        }
        for number in frontends.keys() {
            watched.by_number.remove(number);
        }
        Ok(())
    }

    pub(super) async fn idle_frontends(&self) -> io::Result<HashMap<Frontend, Duration>> {
        let WatchedFrontends {
            by_number: mut idle,
            by_address,
        } = self.watched.lock().await.clone();
        let withdrawn: HashSet<u32> = {
            let frontends = self.frontends.lock().await;
            if self.is_earlier.load(Relaxed) {
                return Ok(HashMap::new());
            }
            idle.keys()
                .copied()
                .filter(|number| !frontends.contains_key(number))
                .collect()
        };
        if !withdrawn.is_empty() {
            // A SYN that another CPU has translated by the old rules is not in conntrack yet. The barrier
            // waits for an RCU grace period, and so for that packet. Kernels with `nohz_full` refuse the
            // barrier, which leaves a window of microseconds.
            let _ = tokio::task::spawn_blocking(|| membarrier(MembarrierCommand::Global)).await;
        }
        self.in_node(move || {
            conntrack::forget(|entry| {
                let excludes = |range: &IpNet| range.contains(&IpAddr::V4(entry.client));
                if entry.is_alive()
                    && idle.get(&entry.mark).is_some_and(|frontend| {
                        !by_address[frontend.address.ip()].excluded.iter().any(excludes)
                    })
                {
                    idle.remove(&entry.mark);
                }
                // A reset entry is deleted, because a SYN from the same port would revive it with its old
                // backend.
                entry.was_reset() && withdrawn.contains(&entry.mark)
            })?;
            // The ages are read after conntrack, so that a connection which ends in between shows in one of
            // the two.
            let ages = nftables::ages(TABLE, ENDED)?;
            let age = |number| ages.get(&number).copied().unwrap_or(Duration::MAX);
            Ok(idle
                .into_iter()
                .map(|(number, frontend)| (frontend, age(number)))
                .collect())
        })
        .await
    }
}
