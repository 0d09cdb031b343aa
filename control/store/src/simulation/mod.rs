//! Deterministic simulation: three to five members with the real core, state machine and checkpoints, on a
//! simulated network, disk and clock, under faults. Every response is checked. A seed repeats a run exactly.
//!
//! - `world/`: time, network, faults. `member.rs`: the core on a simulated disk (`disk.rs`, `torn.rs`).
//! - `client.rs`: writes, reads, watches. `truth.rs`: the actual history, and the checks against it.
//!
//! `SKIFF_SIM_SEEDS=100000 cargo test -p skiff -p skiff-store --lib
//! simulation` runs more seeds than by default, `SKIFF_SIM_SEED=7` one.

mod client;
mod disk;
mod member;
mod torn;
mod truth;
mod world;

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::{AtomicU64, Ordering},
    thread::{available_parallelism, scope},
};

use disk::SimDisk;
use member::Member;
use skiff_raft::{
    Position,
    core::{LogDisk, Record},
    eraftpb::Entry,
};
use truth::Truth;
use world::{Sabotage, Summary, World};

use crate::{checkpoint::Image, machine::CheckpointStorage, state::State};

/// Simulated seconds with faults.
const SECONDS: u64 = 8;

/// Seeds that are run by default. The release check runs ten times as many.
const SEEDS: u64 = 300;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn run(seed: u64, sabotage: Sabotage) -> Result<Summary, Box<dyn std::any::Any + Send>> {
    catch_unwind(AssertUnwindSafe(|| World::new(seed, sabotage).run(SECONDS)))
}

#[test]
fn nothing_acknowledged_is_lost_and_nobody_is_told_what_did_not_happen() {
    let seeds = match number("SKIFF_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SKIFF_SIM_SEEDS").unwrap_or(SEEDS),
    };
    let next = AtomicU64::new(seeds.start);
    let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| seeds.contains(seed));
    let work = || {
        let mut total = Summary::default();
        while let Some(seed) = take() {
            match run(seed, Sabotage::None) {
                Ok(summary) => total.add(&summary),
                Err(panic) => {
                    eprintln!("SKIFF_SIM_SEED={seed}");
                    // Stop the other threads too.
                    next.store(seeds.end, Ordering::Relaxed);
                    resume_unwind(panic);
                }
            }
        }
        total
    };
    let mut total = Summary::default();
    scope(|scope| {
        let processors = available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            total.add(&worker.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
    });
    println!("{total:?}");
    assert!(total.torn > 0 || seeds.count() < 100, "no record was torn");
}

/// Each write takes up to 1 s, three times the configured election timeout, on all disks, and clients go on
/// writing.
#[test]
fn on_slow_disks_a_leader_is_elected_and_stays() {
    for seed in 0..30 {
        let terms = World::new(seed, Sabotage::None).run_on_slow_disks(1_000_000, &[20, 80]);
        assert!(terms[0].is_some(), "seed {seed}: nobody leads after 20 s");
        assert_eq!(terms[0], terms[1], "seed {seed}: another term after a minute");
    }
}

/// Two simultaneous candidates split the vote and wait for the timeout, at least 0.7 s. That must be rare.
#[test]
fn when_the_leaders_process_has_ended_the_next_one_leads_within_half_a_second() {
    let times: Vec<_> = (0..50)
        .map(|seed| World::new(seed, Sabotage::None).run_to_succession())
        .collect();
    let soon = times.iter().filter(|time| **time < 500_000).count();
    assert!(soon >= 45, "{times:?}");
}

/// A leader that receives nothing hands over, and one that cannot send is replaced by an election. The
/// isolated member refuses the requests that it cannot serve, so that clients try another.
#[test]
fn after_a_one_way_cut_another_one_leads_soon_and_two_seconds_later_nobody_waits_in_vain() {
    for is_heard in [true, false] {
        let (mut successions, waits): (Vec<_>, Vec<_>) = (0..100)
            .map(|seed| World::new(seed, Sabotage::None).run_to_one_way_cut(is_heard))
            .unzip();
        // Election timeouts are between 0.3 and 0.6 s. Two simultaneous candidates retry soon.
        successions.sort_unstable();
        assert!(successions[95] < 600_000, "heard: {is_heard}: {successions:?}");
        let soon = waits.iter().filter(|wait| **wait < 300_000).count();
        assert!(soon >= 36, "heard: {is_heard}: {waits:?}");
    }
}

#[test]
fn a_log_that_does_not_lead_to_the_snapshot_taken_in_before_a_crash_is_dropped() {
    let disk = SimDisk::for_voter(&[1, 2, 3], false);
    let entry = |index| Entry {
        index,
        term: 2,
        data: bytes::Bytes::from_static(b"of a leader that lost"),
        ..Entry::default()
    };
    let entries = (2..7).map(entry).collect();
    disk.append(&Record { entries, hard: None }).unwrap();
    let at = Position {
        index: 4,
        term: 3,
        members: disk.base().unwrap().unwrap().members,
    };
    let image = Image::from_state(&State::default(), at.clone());
    disk.replace(&|out| image.write(out)).unwrap();
    Member::new(1, disk.clone()).start(1, &mut Truth::default());
    assert_eq!(disk.base().unwrap(), Some(at));
    assert_eq!(disk.span(), None);
}

/// Asserts that the checks detect a deliberately broken store.
fn is_found_out(sabotage: Sabotage, seeds: u64) {
    let found = (0..seeds).find(|seed| run(*seed, sabotage).is_err());
    println!("{sabotage:?}: found by seed {found:?}");
    assert!(found.is_some(), "{sabotage:?} goes unnoticed for {seeds} seeds");
}

#[test]
fn an_acknowledgement_before_the_fsync_is_found_out() {
    is_found_out(Sabotage::AckBeforeFsync, 100);
}

#[test]
fn a_read_without_a_barrier_is_found_out() {
    is_found_out(Sabotage::CarelessReads, 100);
}

#[test]
fn a_proposal_applied_twice_is_found_out() {
    is_found_out(Sabotage::RepeatProposals, 100);
}

#[test]
fn an_event_that_a_watcher_misses_is_found_out() {
    is_found_out(Sabotage::DropEvent, 100);
}
