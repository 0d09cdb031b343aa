//! Finds out when the translated connections of Services that may sleep have ended.
//!
//! Conntrack lists the open connections. The table `skiff-activity` records when the others ended, and exists
//! while a front is watched:
//!
//! ```text
//! forward (after policies)   FIN or RST: mark of the connection ─map watched─► ends-F
//! ends-F                     excluded client: accept     a refusal: drop     else: note the time for F in the set `ended`
//! ```
//! This table is independent of the turns, so it also sees connections that outlast their endpoints or an
//! agent.

use std::{collections::HashMap, io, net::IpAddr, sync::atomic::Ordering::Relaxed, time::Duration};

use ipnet::IpNet;
use rustix::thread::{MembarrierCommand, membarrier};
use skiff_netns_proxy::Front;

use super::{
    Translation, conntrack,
    packet::{FIN, RST},
    table::number,
};
use crate::nftables::{self, ASSURED, Chain, Changes, Direction, Family, Hook, Key, Rule};

pub(super) const TABLE: &str = "skiff-activity";
const WATCHED: &str = "watched";
const ENDED: &str = "ended";

/// The watched fronts by their numbers, each with its excluded clients.
pub(super) type WatchedFronts = HashMap<u32, (Front, Vec<IpNet>)>;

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
    // front loses its turns.
    rules.push(reply().tcp_flags(RST, RST).connection_status(ASSURED, 0).drop());
    rules.push(Rule::new().note_connection_mark(ENDED));
    rules
}

impl Translation {
    pub(super) async fn set_watched(&self, front: Front, excluded: Option<Vec<IpNet>>) -> io::Result<()> {
        let mut watched = self.watched.lock().await;
        let number = number(front);
        let name = format!("ends-{number:08x}");
        let key = Key::Mark(number);
        let table = if watched.is_empty() {
            new_table
        } else {
            || Changes::of(TABLE)
        };
        let changes = match (watched.get(&number), &excluded) {
            (None, None) => return Ok(()),
            // After a hash collision the second front stays unknown, and so never idle.
            (Some((known, before)), after) if *known != front || Some(before) == after.as_ref() => {
                return Ok(());
            }
            (None, Some(excluded)) => {
                let chain = Chain {
                    name,
                    hook: None,
                    rules: rules(excluded),
                };
                Some(table().chain(&chain).put(WATCHED, key, &chain.name))
            }
            (Some(_), Some(excluded)) => Some(table().flush(&name).rules(&name, &rules(excluded))),
            // The whole table is removed with its last front.
            (Some(_), None) if watched.len() == 1 => None,
            (Some(_), None) => Some(table().take(WATCHED, key).remove_chain(&name).discard(ENDED, key)),
        };
        let commit = || match changes {
            Some(changes) => changes.commit(),
            None => nftables::remove(TABLE, Family::V4),
        };
        self.node.run(commit).await?.map_err(|refused| refused.source)?;
        match excluded {
            Some(excluded) => watched.insert(number, (front, excluded)),
            None => watched.remove(&number),
        };
        Ok(())
    }

    pub(super) async fn idle_fronts(&self) -> io::Result<HashMap<Front, Duration>> {
        let mut idle = self.watched.lock().await.clone();
        let withdrawn: Vec<u32> = {
            let fronts = self.fronts.lock().await;
            if self.is_earlier.load(Relaxed) {
                return Ok(HashMap::new());
            }
            idle.keys()
                .copied()
                .filter(|number| !fronts.contains_key(number))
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
                    && idle
                        .get(&entry.mark)
                        .is_some_and(|(_, excluded)| !excluded.iter().any(excludes))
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
                .map(|(number, (front, _))| (front, age(number)))
                .collect())
        })
        .await
    }
}
